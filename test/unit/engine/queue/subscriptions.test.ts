/**
 * Subscriptions expire unless they are renewed, survive checkpoints and crashes, and are bounded.
 */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import {
  type SubscribeCommand,
  type SubscriptionTerms,
  subscriptionModule,
  viewSubscriptions,
} from "../../../../src/server/features/webhooks/subscription-commands.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { Driver } from "./driver.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf } from "./ops.ts";

const tenant = "acme";
const terms: SubscriptionTerms = {
  url: "http://a.example/é",
  queues: ["mail"],
  mode: "fanout",
  group: "",
  intervalMs: 5_000,
};

function set(id: string, ttlMs: number, own: SubscriptionTerms | null = terms): SubscribeCommand {
  return { kind: "subscribe", tenant, id, terms: own, ttlMs };
}

async function runScenario(seed: number): Promise<void> {
  const random = createSeededRandom(seed);
  const below = (max: number) => Math.floor(random.unit() * max);
  const engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  let now = 1_000_000;
  const ends = new Map<string, number>();
  for (let i = 0; i < 60; i++) {
    now += below(400);
    const id = `s${below(5)}`;
    const [ttlMs, own] = [below(4) * 300, below(2) === 0 ? terms : null];
    const [outcome] = await engine.run(now, [set(id, ttlMs, own)]);
    ok(outcome?.kind === "subscribed");
    const isKnown = ends.has(id);
    const isFine = isKnown || (own !== null && ttlMs > 0);
    equal(outcome.code, isFine ? 0 : errorCodes.not_found.number);
    if (ttlMs === 0) ends.delete(id);
    else if (isFine) ends.set(id, now + ttlMs);
    const { wait, command } = subscriptionModule.leaderJob;
    // The leader job is due at the right time, and not again right afterwards.
    const time = { queueMs: now, wallMs: now };
    if (wait(engine.state, time) <= 0) await engine.run(now, [command(engine.state, time)]);
    ok(wait(engine.state, time) > 0);
    for (const [name, endsMs] of ends) if (endsMs <= now) ends.delete(name);
    const event = below(8);
    if (event === 0) engine.checkpoint();
    if (event === 1) engine.beginCheckpoint();
    if (event === 2 || event === 3) await engine.crash(event === 3);
    const found = viewSubscriptions(engine.state).map(({ name, endsMs }) => [name, endsMs]);
    deepEqual(found.sort(), [...ends].sort());
  }
  engine.check();
}

test("subscriptions last for their TTL", async () => {
  for (let seed = 0; seed < 30; seed++) {
    await runScenario(seed).catch((error: unknown) => {
      throw new Error(`subscriptions, seed ${seed}: ${String(error)}`, { cause: error });
    });
  }
});

test("the number of subscriptions per tenant is bounded", async () => {
  const engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  const all = Array.from({ length: constants.subscriptionsPerTenant + 1 }, (_, i) =>
    set(`${i}`, 1000),
  );
  const outcomes = await engine.run(1, [...all, set("0", 1000)]);
  const refused = outcomes.filter((one) => one.kind === "subscribed" && one.code !== 0);
  equal(refused.length, 1);
});

for (const [setting, held] of [
  ["keyBreakerFailures", 2],
  ["breakerFailures", 3],
] as const) {
  test(`with ${setting}, tasks count as held only until a probe can start`, async () => {
    const driver = new Driver();
    const queue = { tenant: "acme", queue: "mail" };
    await driver.setQueue("mail", { [setting]: 1, breakerSeconds: 60 });
    const tasks = [{ payload: "", max: 1, delayMs: 0, runAtMs: 0 }];
    for (const [i, key] of [..."aaab"].entries()) {
      const block = {
        key: blockKeyOf(i + 1, false),
        tasks,
        rules: { fairnessKey: key },
      };
      await driver.run({ kind: "create", ...queue, priority: 0, ...block });
    }
    const limiter = driver.engine.state.findQueue("acme", "mail")?.limiter;
    await driver.settle((await driver.claim("mail"))[0], "fail");
    equal(limiter?.heldByBreakers, held);
    await driver.advance(60_000);
    equal(limiter?.heldByBreakers, 0);
  });
}
