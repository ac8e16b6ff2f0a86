/** Sessions on a cluster with four shards, through the death of their queue's leader. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HttpRequester } from "../../../src/clients/typescript/http/request.ts";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { createClientEffects } from "../../../src/clients/typescript/system.ts";
import { binaryFormat } from "../../../src/clients/typescript/transactions/binary-format.ts";
import { QueueSession } from "../../../src/clients/typescript/transactions/session.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { homeShardOfQueue } from "../../../src/common/base/task/home-shard.ts";
import { until } from "../shard-processes.ts";
import { Cluster } from "./cluster.ts";

const rounds = 6;
/** Enough for two requests in flight. */
const perRound = 2 * constants.sessionOverlapWrites;
const hourMs = 3_600_000;

async function runThroughFailover(t: TestContext, routing: "forward" | "redirect") {
  const cluster = await Cluster.start({ shards: 4, env: { QUORUMQ_ROUTING: routing } });
  t.after(() => cluster.stop());
  const home = homeShardOfQueue("default", "q", 4);
  const nodes = [...(await cluster.followers(home)), await cluster.leader(home)];
  const real = createClientEffects();
  // Round trips take no time, so a session overlaps its requests whatever the machine.
  const effects = { ...real, clock: { wallMs: () => real.clock.wallMs(), monotonicMs: () => 0 } };
  const endpoints = nodes.map(({ url }) => url);
  const connect = () => new HttpRequester({ endpoints, effects, timeoutMs: 120_000 });
  const worker = new QueueSession(connect(), "q", {});
  await worker.read();
  // Without a declaration, the first request that meets a follower is one with writes.
  const binary = new QueueSession(connect(), "q", undefined, binaryFormat);
  const json = new QueueSession(connect(), "q");
  await Promise.all([binary, json].map((session) => session.transact({ operations: [] })));
  const claim = { count: perRound, leaseSeconds: 600, workerId: "w" };
  const [counts, claimed]: [unknown[], unknown[]] = [[], []];
  const client = createClient(endpoints.join(), { transport: "http", timeoutMs: 120_000 });
  t.after(() => client.close());
  // A repeat of the same shard stays due through the failover, because its queue is closed.
  const names = Array.from({ length: 64 }, (_, i) => `r${i}`);
  const repeating = names.find((name) => homeShardOfQueue("default", name, 4) === home) ?? "";
  const scheduler = client.queues.openSession(repeating, {});
  const timing = { atMs: Date.now() + hourMs, everyMs: hourMs };
  const [first, second] = [timing.atMs, timing.atMs + hourMs].map((atMs) => `repeat:r:${atMs}`);
  const pending = { externalId: first ?? "" };
  await scheduler.transact({
    operations: [
      { op: "create", ...pending, payload: 0, delaySeconds: 3600 },
      { op: "repeat", externalId: "repeat:r", payload: 0, value: "{}", timing },
    ],
  });
  await client.queues.close(repeating);
  await scheduler.transact({ operations: [{ op: "remove", ...pending }] });
  for (let round = 0; round < rounds; round++) {
    const producer = round % 2 === 0 ? json : binary;
    const victim = round === rounds / 2 ? await cluster.leader(home) : null;
    const creating = Array.from({ length: perRound }, (_, i) => {
      const payload = round * perRound + i;
      const create = { op: "create", externalId: `${payload}`, payload } as const;
      return producer.transact({ operations: [{ op: "increment", key: "n", by: 1 }, create] });
    });
    const claiming = producer.claim(claim);
    // Both requests are on their way when the leader dies.
    await new Promise(setImmediate);
    await new Promise(setImmediate);
    await victim?.kill();
    for (const { outputs } of await Promise.all(creating)) counts.push(outputs?.[0]?.count);
    const { tasks, leaseToken = "" } = await claiming;
    claimed.push(...tasks.map(({ payloadText }) => Number(payloadText)));
    const operations = tasks.map(({ id }) => ({ op: "complete", id, leaseToken }) as const);
    assert.deepEqual(await worker.transact({ operations }), {});
  }
  const all = Array.from({ length: rounds * perRound }, (_, i) => i);
  assert.deepEqual([claimed, counts], [all, all.map((i) => i + 1)]);
  assert.equal((await worker.read()).counts.completed, all.length);
  await client.queues.open(repeating);
  await until("the repeat has its next task", async () => {
    return (await scheduler.read({ tasks: [{ externalId: second ?? "" }] })).tasks[0] !== null;
  });
  assert.equal((await scheduler.read()).counts.delayed, 1);
}

test("forwarded transactions and claims take effect once and in order", (t) =>
  runThroughFailover(t, "forward"));

test("redirected transactions and claims take effect once and in order", (t) =>
  runThroughFailover(t, "redirect"));
