/** Permits go to the shards in which workers claim. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type { LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { planStopSaving } from "../../../../src/server/features/limits/demand-job.ts";
import { homeOfLimit } from "../../../../src/server/features/limits/limiter.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import type { Engine } from "./engine.ts";
import { MultiShardEnv, name, tenant } from "./multi-shard.ts";
import { blockKeyOf, type Op } from "./ops.ts";

const shards = [0, 1, 2, 3];
const keyIn = (shard: number) =>
  [..."abcdefghijklmnop"].find((key) => homeShardOfKey(key, 4) === shard) ?? "";

/** Four shards with the queues "a" and "b" under one limit. @param slots - each queue's workers */
async function begin(settings: LimitSettings, slots: Record<string, number>) {
  const env = new MultiShardEnv(1, 4);
  env.isGood = true;
  const everywhere = async (op: Op) => {
    for (const shard of shards) await env.run(shard, op);
  };
  const setLimit = (name: string, settings: LimitSettings) =>
    env.run(homeOfLimit(tenant, name, 4), { kind: "setLimit", tenant, name, settings, shards: 4 });
  for (const queue of ["a", "b"])
    await everywhere({ kind: "setQueue", tenant, queue, settings: { limits: [name] } });
  await setLimit(name, settings);
  await env.allocate();
  const started: Record<string, number> = { a: 0, b: 0 };
  const free = { ...slots };
  env.demandOf = (queue) => ({
    waiting: free[queue] ?? 0,
    idleMs: queue in free ? 0 : Number.POSITIVE_INFINITY,
  });
  /** Runs rounds of 100 ms. @param finishes - whether a task ends in the round after it starts */
  const work = async (rounds: number, finishes = false) => {
    for (let i = 0; i < rounds; i++) {
      env.now += 100;
      await everywhere({ kind: "openLimits" });
      await env.allocate();
      for (const shard of shards) {
        if (finishes) await env.settle(shard, 100);
        for (const [queue, count] of Object.entries(free)) {
          const { length } = count > 0 ? await env.claim(shard, count, [queue]) : [];
          (started[queue] as number) += length;
          if (!finishes) free[queue] = count - length;
        }
      }
    }
    return started;
  };
  return { env, everywhere, setLimit, work };
}

const eights: readonly LimitSettings[] = [
  { concurrency: 8 },
  { rate: 8, periodSeconds: 3600 },
  { perKey: { concurrency: 8 } },
  { perKey: { rate: 8, periodSeconds: 3600 } },
];

for (const settings of eights) {
  const key = settings.perKey ? keyIn(0) : "";

  test(`a queue without workers keeps no permits of ${JSON.stringify(settings)}`, async () => {
    const { env, work } = await begin(settings, { b: 20 });
    for (const shard of [0, 1, 2]) await env.create(shard, 20, key, "a");
    await work(10);
    await env.create(3, 20, key, "b");
    deepEqual(await work(15), { a: 0, b: 8 });
  });

  test(`a queue whose workers are busy keeps no more of ${JSON.stringify(settings)}`, async () => {
    const { env, work } = await begin(settings, { a: 3, b: 20 });
    await env.create(0, 20, key, "a", 9);
    await work(10);
    await env.create(3, 20, key, "b");
    deepEqual(await work(15), { a: 3, b: 5 });
  });
}

type Setup = Awaited<ReturnType<typeof begin>>;

const obstacles: Record<string, (setup: Setup) => Promise<unknown>> = {
  "a paused queue": ({ everywhere }) =>
    everywhere({ kind: "pause", tenant, queue: "a", paused: true }),
  "a held key": ({ everywhere }) =>
    everywhere({
      kind: "setLimitKey",
      tenant,
      name,
      key: keyIn(0),
      rule: { concurrency: 0 },
      forMs: 0,
    }),
  async "a queue that another limit blocks"({ everywhere, setLimit, env }) {
    await setLimit("off", { concurrency: 0 });
    await env.allocate();
    await everywhere({ kind: "setQueue", tenant, queue: "a", settings: { limits: [name, "off"] } });
  },
  async "an open breaker"({ everywhere }) {
    const settings = { limits: [name], breakerFailures: 1 };
    await everywhere({ kind: "setQueue", tenant, queue: "a", settings });
    const move = { from: "closed", untilMs: 0, to: "open", forMs: 60_000 } as const;
    await everywhere({ kind: "moveBreaker", tenant, queue: "a", ...move });
  },
};

for (const [what, obstruct] of Object.entries(obstacles)) {
  test(`${what} keeps no permits, although claims wait for it`, async () => {
    const setup = await begin({ concurrency: 8 }, { a: 20, b: 20 });
    await obstruct(setup);
    await setup.env.create(0, 20, keyIn(0), "a", 9);
    await setup.env.create(3, 20, "", "b");
    deepEqual(await setup.work(15), { a: 0, b: 8 });
  });
}

for (const settings of [{ concurrency: 1 }, { concurrency: 4 }, { rate: 5 }]) {
  test(`queues in different shards share ${JSON.stringify(settings)} fairly`, async () => {
    const { env, work } = await begin(settings, { a: 4, b: 4 });
    for (const shard of [0, 1, 2]) await env.create(shard, 100, "", "a");
    await env.create(3, 200, "", "b");
    const { a = 0, b = 0 } = await work(50, true);
    ok(a + b >= 10 && Math.abs(a - b) <= (a + b) / 4, `${a} and ${b}`);
    await env.create(3, 200, "", "b", 9);
    await work(3, true);
    const { a: lowBefore, b: highBefore = 0 } = await work(0);
    const { a: low, b: high = 0 } = await work(20, true);
    equal(low, lowBefore, "priority comes first");
    ok(high > highBefore);
  });
}

test("a limit stops saving up for a task whose worker has left, if others wait", async () => {
  const { env, work } = await begin({ rate: 100, periodSeconds: 3600 }, { a: 5 });
  await env.create(0, 1, "", "a");
  const tasks = [{ payload: "1", max: 1, delayMs: 0, runAtMs: 0 }];
  const costly = { key: blockKeyOf(99, false), tasks, rules: { cost: 500 } };
  await env.run(0, { kind: "create", tenant, queue: "a", priority: 0, ...costly });
  await work(10);
  await env.create(0, 1, "", "b");
  const plan = (idleMs: number) =>
    planStopSaving(limitersOf((env.engines[0] as Engine).state), (_, queue) =>
      queue === "a" ? { waiting: 0, idleMs } : { waiting: 1, idleMs: 0 },
    );
  deepEqual(plan(100), []);
  deepEqual(await env.claim(0, 1, ["b"]), []);
  for (const command of plan(5_000)) await env.run(0, command);
  deepEqual(await env.claim(0, 1, ["b"]), [""]);
});

test("two limits of a queue give their permits to one shard while another queue runs there", async () => {
  const { env, everywhere, setLimit, work } = await begin({ concurrency: 2 }, { a: 1, b: 1 });
  await setLimit("single", { concurrency: 1 });
  await everywhere({
    kind: "setQueue",
    tenant,
    queue: "b",
    settings: { limits: [name, "single"] },
  });
  await env.create(0, 1, "", "a");
  await work(5);
  await env.create(0, 1, "", "b", 9);
  await env.create(1, 1, "", "b");
  deepEqual(await work(15), { a: 1, b: 1 });
});
