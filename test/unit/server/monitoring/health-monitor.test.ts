/** Health warnings that follow from the state of real shards. */
import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import type { Grant } from "../../../../src/common/base/task/grant.ts";
import { systemTenant } from "../../../../src/common/base/webhooks.ts";
import { createMetrics } from "../../../../src/common/platform/metrics.ts";
import { createClock } from "../../../../src/common/platform/system.ts";
import type { NodeEffects } from "../../../../src/server/config/node-environment.ts";
import { WebhookFailures } from "../../../../src/server/features/webhooks/delivery/failures.ts";
import { HealthMonitor } from "../../../../src/server/monitoring/health-monitor.ts";
import type { SettleBatch } from "../../../../src/server/router/router.ts";
import { quietLogger } from "../../engine/transport/tcp-environment.ts";
import { openShards, type Shards } from "../router/shards.ts";

let node: Shards;

beforeEach(async () => {
  node = await openShards(1);
});
afterEach(() => node.close());

async function claim(tenant: string, queue: string): Promise<Grant> {
  const [grant] = await node.claim(tenant, queue, 1, 30_000);
  assert.ok(grant);
  return grant;
}

/** Returns a function that lets the monitor poll until its warnings are stable. */
function startMonitor(unreadyReason = () => "", logger = quietLogger): () => Promise<string[]> {
  let scheduled: (poll: () => void) => void = () => undefined;
  const nextPoll = () => new Promise<() => void>((resolve) => (scheduled = resolve));
  let poll = nextPoll();
  const timers = { after: (_ms: number, run: () => void) => scheduled(run) };
  const effects = { clock: createClock(), metrics: createMetrics(), logger, timers };
  const monitor = new HealthMonitor({
    effects: effects as unknown as NodeEffects,
    nodeId: "n1",
    shards: () => node.shards,
    peers: () => [],
    unreachable: () => [],
    space: () => null,
    queryClock: () => undefined,
    unreadyReason,
  });
  return async () => {
    for (let i = 0; i < 7; i++) {
      const run = await poll;
      poll = nextPoll();
      run();
    }
    return monitor.warnings.map(({ kind }) => kind);
  };
}

test("a long task is hung unless it reports progress, and it does not hide another that is", async () => {
  const warnings = startMonitor();
  const [shard] = node.shards;
  assert.ok(shard);
  const settle = ({ ids, leaseToken }: Grant, verb: "renew" | "report") =>
    node.settle("t", (batch: SettleBatch) => {
      if (verb === "report") batch.nextProgress({ progress: 0.5 });
      batch.heartbeat(ids, 0, leaseToken, 86_400_000);
    });
  const { leaderClock } = shard as unknown as { leaderClock: { observe(ms: number): void } };
  const wait20Minutes = () => leaderClock.observe(shard.now() + 1_200_000);
  await node.create("t", [{}, {}]);
  const [first, second] = [await claim("t", "q"), await claim("t", "q")];
  for (const grant of [first, second]) await settle(grant, "renew");
  wait20Minutes();
  await settle(first, "report");
  assert.deepEqual(await warnings(), ["hung_worker"]);
  await settle(second, "report");
  assert.deepEqual(await warnings(), []);
  wait20Minutes();
  await settle(first, "report");
  assert.deepEqual(await warnings(), ["hung_worker"], "the second has stopped reporting");
  await node.router.cancel("t", second.ids);
  assert.deepEqual(await warnings(), []);
});

test("webhooks are reported while a call fails repeatedly or has failed", async () => {
  const failures = new WebhookFailures({ router: node.router, replicas: () => node.shards });
  const warnings = async () => (await failures.check()).map(({ text }) => text).join();
  const url = "https://hooks.example/secret";
  async function attempt(why: string | null, isOwn = true): Promise<void> {
    const { ids: id, leaseToken } = await claim(systemTenant, "acme");
    if (isOwn) failures.record({ tenant: "acme", id, url }, why);
    await node.settle(systemTenant, (batch) => {
      if (why === null) batch.complete(id, 0, leaseToken, null);
      else batch.nack(id, 0, leaseToken, 0, why);
    });
  }
  await node.create(systemTenant, [{ queue: "acme" }]);
  await attempt("HTTP 500");
  assert.equal(await warnings(), "", "one failure");
  await attempt("HTTP 502");
  assert.match(await warnings(), /tenant acme: calls to hooks.example fail \(HTTP 502\)/);
  await attempt(null, false);
  assert.equal(await warnings(), "", "delivered by another node");
  await node.create(systemTenant, [{ queue: "acme", maxAttempts: 1 }]);
  await attempt("HTTP 500");
  assert.match(await warnings(), /calls have failed/);
});

test("a node that stays unready logs each reason once, and its recovery", async () => {
  const reasons = ["brief", "", "no leader", "no leader", "no leader", "behind"];
  const lines: unknown[] = [];
  const write = (text: string, fields?: { reason?: unknown }) => lines.push(fields?.reason ?? text);
  await startMonitor(() => reasons.shift() ?? "", { ...quietLogger, info: write, warn: write })();
  assert.deepEqual(lines, ["no leader", "behind", "node is ready"]);
});
