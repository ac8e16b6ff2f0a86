/** A limit follows changes of its rules and of the tasks that wait for it at once. */
import { equal } from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import type { LimitRule, LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Op, type TaskName } from "./ops.ts";

const [tenant, name] = ["acme", "api"];
const hourly = { rate: 100, periodSeconds: 3600 };

/** Two queues under one limit. The shard restarts before every claim. */
async function begin(settings: LimitSettings) {
  const engine = new Engine({ readAhead: { dueRows: 64, readyRows: 64 }, evictBytes: 1e9 });
  let [nowMs, blocks] = [1_000_000, 0];
  const run = async (op: Op) => (await engine.run(nowMs, [op]))[0];
  const queueOfBlock = new Map<string, string>();
  const env = {
    run,
    queueOfBlock,
    wait(ms: number) {
      nowMs += ms;
    },
    set: (to: LimitSettings) => run({ kind: "setLimit", tenant, name, settings: to }),
    override: (rule: LimitRule | null, forMs = 0) =>
      run({ kind: "setLimitKey", tenant, name, key: "ann", rule, forMs }),
    async create(queue: string, count: number, rules: TaskFields, priority = 0): Promise<TaskName> {
      const key = blockKeyOf(blocks++, false);
      queueOfBlock.set(key, queue);
      const tasks = Array(count).fill({ payload: "1", max: 1, delayMs: 0, runAtMs: 0 });
      await run({ kind: "create", tenant, queue, priority, key, tasks, rules });
      return { key, offset: 0 };
    },
    async claim(queue = "a"): Promise<number> {
      engine.checkpoint();
      await engine.crash(true);
      const how = { count: 200, bytesMax: 1e6, leaseMs: 1e8, worker: "w" };
      const result = await run({ kind: "claim", tenant, queues: [queue], ...how });
      engine.check();
      return result?.kind === "claimed" ? result.grants.length : -1;
    },
  };
  await env.set(settings);
  for (const queue of ["a", "b"])
    await run({ kind: "setQueue", tenant, queue, settings: { limits: [name] } });
  return env;
}

type Env = Awaited<ReturnType<typeof begin>>;

const inA = (task: TaskName) => ({ tenant, queue: "a", ids: [task] });
const removals: Record<string, (env: Env, task: TaskName) => Promise<unknown>> = {
  "is canceled": (env, task) => env.run({ kind: "cancel", tenant, ...task }),
  "is purged": (env, task) => env.run({ kind: "purge", ...inA(task), states: 0x1ff }),
  "is rescheduled": (env, task) => env.run({ kind: "reschedule", ...inA(task), atMs: 9e9 }),
  "loses its priority": (env, task) => env.run({ kind: "setPriority", ...inA(task), priority: 0 }),
  "is paused": (env) => env.run({ kind: "pause", tenant, queue: "a", paused: true }),
  "leaves the limit": (env) => env.run({ kind: "setQueue", tenant, queue: "a", settings: null }),
  "is overtaken": (env) => env.create("a", 1, { fairnessKey: "ann" }, 9),
  async "is overtaken by a queue that joins the limit"(env) {
    await env.create("c", 1, { fairnessKey: "ann" }, 6);
    await env.run({ kind: "setQueue", tenant, queue: "c", settings: { limits: [name] } });
  },
  expires(env) {
    env.wait(61_000);
    return env.run({ kind: "expire", limit: 100 });
  },
};

for (const [what, remove] of Object.entries(removals)) {
  test(`a limit stops saving up for a costly task that ${what}`, async () => {
    for (const settings of [hourly, { perKey: hourly }]) {
      const env = await begin(settings);
      await env.create("a", 1, { fairnessKey: "ann" });
      equal(await env.claim(), 1);
      const costly = await env.create(
        "a",
        1,
        { fairnessKey: "ann", cost: 500, startWithinSeconds: 60 },
        5,
      );
      equal(await env.claim(), 0);
      await env.create("b", 1, { fairnessKey: "ann" }, 5);
      await env.create("d", 1, { fairnessKey: "ann" }, 5);
      await env.run({ kind: "setQueue", tenant, queue: "d", settings: { limits: [name] } });
      equal(await env.claim("b"), 0);
      await remove(env, costly);
      equal(await env.claim("b"), 1);
    }
  });
}

test("a shorter or longer period applies to the permits in use", async () => {
  for (const wrap of [(rule: LimitRule) => rule, (perKey: LimitRule) => ({ perKey })]) {
    const env = await begin(wrap({ rate: 2, periodSeconds: 3600 }));
    await env.create("a", 20, { fairnessKey: "ann" });
    equal(await env.claim(), 2);
    await env.set(wrap({ rate: 2 }));
    equal(await env.claim(), 0);
    env.wait(1_010);
    equal(await env.claim(), 2);
    await env.set(wrap({ rate: 3, periodSeconds: 60 }));
    env.wait(30_000);
    equal(await env.claim(), 1);
  }
});

test("an override's period applies to the permits in use", async () => {
  const env = await begin({ perKey: { rate: 2, periodSeconds: 3600 } });
  await env.create("a", 20, { fairnessKey: "ann" });
  equal(await env.claim(), 2);
  await env.override({ rate: 2, periodSeconds: 1 });
  env.wait(1_010);
  equal(await env.claim(), 2);
});

test("excess cost is paid off at a raised rate", async () => {
  const env = await begin({ rate: 1 });
  await env.create("a", 2, { cost: 1000 });
  equal(await env.claim(), 1);
  await env.set({ rate: 1000 });
  env.wait(2_100);
  equal(await env.claim(), 1);
});

test("a temporary override neither ends nor lifts a permanent pause", async () => {
  const env = await begin({ concurrency: 10 });
  await env.create("a", 3, { fairnessKey: "ann" });
  await env.override({ concurrency: 0 });
  await env.override({ concurrency: 2 }, 1_000);
  equal(await env.claim(), 0);
  await env.override({ concurrency: 0 }, 1_000);
  env.wait(2_000);
  equal(await env.claim(), 0);
  await env.override(null);
  equal(await env.claim(), 3);
});

test("temporary overrides do not shorten each other, and outlast a later permanent one", async () => {
  const env = await begin({ concurrency: 10 });
  await env.create("a", 9, { fairnessKey: "ann" });
  await env.override({ concurrency: 1 }, 9_000);
  await env.override({ concurrency: 0 }, 5_000);
  await env.override({ concurrency: 0 }, 1_000);
  await env.override({ concurrency: 4 });
  for (const started of [0, 1, 3]) {
    env.wait(3_500);
    equal(await env.claim(), started);
  }
});

test("an override keeps the fields that it does not name", async () => {
  const env = await begin({ perKey: { concurrency: 1, rate: 3, periodSeconds: 60 } });
  await env.create("a", 20, { fairnessKey: "ann" });
  await env.override({ concurrency: 5 });
  equal(await env.claim(), 3);
  await env.override({ rate: 9 });
  equal(await env.claim(), 2);
});

test("a key has a bounded number of temporary overrides", async () => {
  const env = await begin({ concurrency: 10 });
  for (let i = 0; i <= constants.limitTemporaryOverrides; i++) {
    const result = await env.override({ concurrency: i }, 1_000);
    const code = i < constants.limitTemporaryOverrides ? 0 : errorCodes.overloaded.number;
    equal(result?.kind === "limitSet" && result.code, code);
  }
});

/** Claims from all queues, and returns the queue of each task. */
async function claimAny(env: Env, count: number, queues: string[] | null = null): Promise<string> {
  const how = { count, bytesMax: 1e6, leaseMs: 1e8, worker: "w" };
  const result = await env.run({ kind: "claim", tenant, queues, ...how });
  const grants = result?.kind === "claimed" ? result.grants : [];
  return grants.map(({ key }) => env.queueOfBlock.get(key)).join();
}

/** Adds a queue without a limit at the priority of the limited ones, and one at a lower priority. */
async function addUnlimited(env: Env): Promise<void> {
  await env.create("same", 1, {}, 5);
  await env.create("lower", 1, {}, 0);
}

test("a lower priority does not pass a queue behind one whose task is too costly", async () => {
  for (const settings of [hourly, { perKey: hourly }]) {
    const env = await begin(settings);
    await env.create("a", 1, { fairnessKey: "ann" });
    equal(await env.claim(), 1);
    await env.create("a", 1, { fairnessKey: "ann", cost: 100 }, 5);
    await addUnlimited(env);
    equal(await claimAny(env, 1), "same");
  }
});

test("a lower priority does not pass a queue behind those that share the last permit", async () => {
  for (const queues of [null, ["a", "b", "same", "lower"]]) {
    const env = await begin({ concurrency: 1 });
    for (const queue of ["a", "b"]) await env.create(queue, 1, {}, 5);
    await addUnlimited(env);
    equal(await claimAny(env, 2, queues), "a,same");
  }
});

test("a claim skips any number of queues whose limit it has used up", async () => {
  const env = await begin({ concurrency: 1 });
  for (let i = 0; i < 100; i++) {
    await env.run({ kind: "setQueue", tenant, queue: `q${i}`, settings: { limits: [name] } });
    await env.create(`q${i}`, 1, {}, 5);
  }
  await addUnlimited(env);
  equal(await claimAny(env, 2), "q0,same");
});
