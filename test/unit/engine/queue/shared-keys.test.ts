/**
 * Per-key limits for tasks in several shards (multi-shard.ts). Despite lost messages and restarts,
 * a key never exceeds its rule, every task eventually runs, and all permits return to the home
 * shard.
 */

import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type { LimitRule } from "../../../../src/common/base/limit-rules.ts";
import { homeShardOfKey, homeShardOfQueue } from "../../../../src/common/base/task/home-shard.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import {
  KeyAllocations,
  noPermits,
  ruleTagOf,
} from "../../../../src/server/features/limits/allocation/key-state.ts";
import {
  homeOfLimit,
  limiterPrefixes,
  limitKey,
  totalPermitsOf,
} from "../../../../src/server/features/limits/limiter.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import { iterations } from "../../../prerequisites.ts";
import type { Engine } from "./engine.ts";
import { MultiShardEnv, name, tenant } from "./multi-shard.ts";

const rules: readonly LimitRule[] = [
  { concurrency: 1 },
  { concurrency: 3 },
  { rate: 6 },
  { concurrency: 2, rate: 8 },
];
const keys = ["ann", "bob", "cid", "dot"];

test("a late allocation does not restore permits that a shard has returned", () => {
  const key = keys.find((one) => homeShardOfKey(one, 2) === 0) ?? "";
  const shares = new KeyAllocations({ shard: 1, shards: 2 });
  const total = { tasks: 5, permits: Number.POSITIVE_INFINITY };
  const loan = { version: 8, tasks: 2, permits: 0 };
  shares.accept(key, loan, false);
  equal(shares.localPermits(key, total)?.tasks, 2);
  shares.accept(key, { version: 9, ...noPermits }, true);
  shares.accept(key, loan, true);
  deepEqual(shares.localPermits(key, total), noPermits);
  equal(shares.parts.size, 1, "what still runs is known");
  shares.accept(key, { version: 9, ...noPermits }, false);
  equal(shares.parts.size, 0);
  shares.accept(key, loan, false);
  deepEqual(shares.localPermits(key, total), noPermits);
});

test("the permits that the home shard uses beyond its target go to no other shard", () => {
  const shares = new KeyAllocations({ shard: 0, shards: 3 });
  const total = { tasks: 3, permits: Number.POSITIVE_INFINITY };
  const own = { used: { tasks: 2, permits: 0 }, waiting: 0, need: 1 };
  const targets = () =>
    [...(shares.ledgers.get("k")?.entries.values() ?? [])].map(({ target }) => target.tasks);
  function ask(shard: number, waiting: number, version: number): void {
    const demands = [{ shard, waiting, need: 1 }];
    const reports = [1, 2].map((i) => ({
      shard: i,
      version: version - 1,
      target: { tasks: targets()[i] ?? 0, permits: 0 },
      used: noPermits,
      waiting: i === shard ? waiting : 0,
      need: 1,
    }));
    shares.allocate({ key: "k", reports, demands, spareTo: 0 }, own, version, total);
  }
  ask(1, 1, 1);
  deepEqual(targets(), [2, 1, 0]);
  // The second shard may still use its permit, and the home shard still uses two.
  ask(2, 2, 2);
  deepEqual(targets(), [1, 0, 0]);
});

/** Sets up two shards, with waiting tasks in the second whose key's home is the first. */
async function beginRemote(
  perKey: LimitRule,
  permits = 1,
): Promise<{ env: MultiShardEnv; key: string }> {
  const key = keys.find((one) => homeShardOfKey(one, 2) === 0) ?? "";
  const env = new MultiShardEnv(1, 2);
  const settings = { limits: [name] };
  await env.run(1, { kind: "setQueue", tenant, queue: "q", settings });
  await env.run(1, { kind: "setLimit", tenant, name, settings: { perKey }, shards: 2 });
  const limit = limitersOf((env.engines[1] as Engine).state).limits.get(limitKey(tenant, name));
  const { allocation, recount = 0 } = limit ?? {};
  await env.run(1, {
    kind: "endRecount",
    tenant,
    name,
    id: allocation?.id ?? 0,
    recount,
    keys: [],
  });
  const part = { key, rule: ruleTagOf(totalPermitsOf(perKey)), version: 9, tasks: 1, permits };
  await env.run(1, { kind: "setKeyAllocations", tenant, name, queueHome: -1, keys: [part] });
  await env.create(1, 4, key);
  return { env, key };
}

test("a restart does not change when the next task starts under a remote allocation", async () => {
  // The window of a permit that is used slightly late starts when the permit became free.
  const { env, key } = await beginRemote({ rate: 10, burst: 1 });
  deepEqual(await env.claim(1, 1), [key]);
  env.now += 150;
  await env.run(1, { kind: "openLimits" });
  env.engines[1]?.checkpoint();
  await env.engines[1]?.crash(true);
  env.now += 10;
  deepEqual(await env.claim(1, 1), [key]);
  env.now += 50;
  deepEqual(await env.claim(1, 1), [key]);
});

for (const rule of [{ rate: 5 }, { rate: 10, burst: 5 }]) {
  test(`a restart does not change when an idle pool and its row are dropped: ${JSON.stringify(rule)}`, async () => {
    const { env, key } = await beginRemote(rule, 5);
    const engine = env.engines[1] as Engine;
    const hasRow = () =>
      engine.exported().has(`${limiterPrefixes.pool}${limitKey(tenant, name)}\0${key}`);
    equal((await env.claim(1, 4)).length, 4);
    await env.settle(1, 4);
    // The permits have expired, but their pool is not due yet.
    env.now += 1_500;
    await env.run(1, { kind: "openLimits" });
    engine.checkpoint();
    await engine.crash(true);
    ok(hasRow());
    env.now += 2_000;
    await env.run(1, { kind: "openLimits" });
    ok(!hasRow());
  });
}

test("a deleted limit blocks no key, and leaves no rows", async () => {
  const { env, key } = await beginRemote({ concurrency: 1 });
  deepEqual(await env.claim(1, 1), [key]);
  const rule = { concurrency: 0 };
  await env.run(1, { kind: "setLimitKey", tenant, name, key, rule, forMs: 0 });
  deepEqual(await env.claim(1, 1), []);
  await env.run(1, { kind: "setLimit", tenant, name, settings: null, shards: 2 });
  deepEqual(await env.claim(1, 1), [key]);
  await env.run(1, { kind: "setQueue", tenant, queue: "q", settings: null });
  await env.settle(1, 2);
  await env.claim(1, 2);
  await env.settle(1, 2);
  env.engines[1]?.check();
  equal(limitersOf((env.engines[1] as Engine).state).limits.size, 0);
});

/** Sets up a single-shard queue "q" with a per-key limit. Returns its home shard. */
async function beginSingleShard(env: MultiShardEnv, perKey: LimitRule): Promise<number> {
  await setQueue(env, "q", { limits: [name], singleShard: true });
  await setLimit(env, name, perKey);
  return homeShardOfQueue(tenant, "q", env.engines.length);
}

for (const shards of [4, 12]) {
  test(`a single-shard queue among ${shards} shards has its keys' permits without allocation`, async () => {
    const env = new MultiShardEnv(1, shards);
    const home = await beginSingleShard(env, { concurrency: 1 });
    for (let i = 0; i < 60; i++) await env.create(home, 2, `key-${i}`);
    equal(new Set(await env.claim(home, 1000)).size, 60);
    const engine = env.engines[home] as Engine;
    engine.checkpoint();
    await engine.crash(true);
    deepEqual(await env.claim(home, 1000), []);
    equal(limitersOf(engine.state).limits.get(limitKey(tenant, name))?.remotePools.size, 0);
    await env.settle(home, 60);
    equal((await env.claim(home, 1000)).length, 60);
    engine.check();
  });
}

test("a key's running tasks still count when another queue joins a single-shard queue's limit", async () => {
  const env = new MultiShardEnv(1, 4);
  env.isGood = true;
  const home = await beginSingleShard(env, { concurrency: 1 });
  const key = keys.find((one) => homeShardOfKey(one, 4) !== home) ?? "";
  const keyHome = homeShardOfKey(key, 4);
  const settleDown = async () => {
    for (let round = 0; round < 5; round++) await env.allocate();
    for (const engine of env.engines) {
      engine.checkpoint();
      await engine.crash(true);
      engine.check();
    }
  };
  await env.create(home, 2, key);
  deepEqual(await env.claim(home, 2), [key]);
  await setQueue(env, "other", { limits: [name] });
  await env.create(keyHome, 1, key, "other");
  await settleDown();
  deepEqual(await env.claim(keyHome, 1), []);
  await setQueue(env, "other", null);
  await settleDown();
  deepEqual(await env.claim(home, 1), []);
  await env.settle(home, 1);
  deepEqual(await env.claim(home, 1), [key]);
  for (const { state } of env.engines) {
    const shares = limitersOf(state).limits.get(limitKey(tenant, name))?.keyAllocations;
    deepEqual([shares?.parts.size, shares?.ledgers.size], [0, 0]);
  }
});

/** Sets a limit in its home shard and then in the others. */
async function setLimit(env: MultiShardEnv, limit: string, perKey: LimitRule): Promise<void> {
  const shards = env.engines.length;
  const home = homeOfLimit(tenant, limit, shards);
  const set = { kind: "setLimit", tenant, name: limit, settings: { perKey }, shards } as const;
  await env.run(home, set);
  const { limits } = limitersOf((env.engines[home] as Engine).state);
  const id = limits.get(limitKey(tenant, limit))?.allocation?.id ?? 0;
  for (const shard of env.engines.keys()) {
    if (shard !== home) await env.run(shard, { ...set, id });
  }
}

async function setQueue(env: MultiShardEnv, queue: string, settings: QueueSettings | null) {
  for (const shard of env.engines.keys())
    await env.run(shard, { kind: "setQueue", tenant, queue, settings });
}

/** Runs the allocator, and then claims in every shard. Returns the number of tasks that start. */
async function claimAll(env: MultiShardEnv, count = 10): Promise<number> {
  env.now += 50;
  await env.allocate();
  let started = 0;
  for (const shard of env.engines.keys()) started += (await env.claim(shard, count)).length;
  return started;
}

test("no task starts while a key runs more tasks than its lowered concurrency", async () => {
  for (let seed = 1; seed <= iterations(10); seed++) {
    const env = new MultiShardEnv(seed, 3);
    const key = keys[seed % keys.length] as string;
    await setQueue(env, "q", { limits: [name] });
    await setLimit(env, name, { concurrency: 9 });
    for (const shard of env.engines.keys()) await env.create(shard, 20, key);
    while (env.running(key) < 9) await claimAll(env);
    const lower = async (shard: number) => {
      const rule = { concurrency: 3 };
      await env.run(shard, { kind: "setLimitKey", tenant, name, key, rule, forMs: 0 });
      for (let round = env.below(4); round > 0; round--) await env.allocate();
    };
    for (const shard of env.engines.keys()) await lower((shard + seed) % 3);
    for (let step = 0; env.ended < 12; step++) {
      ok(step < 500, `seed ${seed}: tasks wait for ever`);
      if (step % 3 === 0) await env.settle(env.below(3), 2);
      const started = await claimAll(env);
      ok(started === 0 || env.running(key) <= 3, `seed ${seed}: ${env.running(key)} at a time`);
    }
  }
});

for (const costs of [
  [4, 4, 4],
  [1, 4, 3],
]) {
  test(`tasks that cost ${costs.join(", ")} start under two rates of 4 per key`, async () => {
    const env = new MultiShardEnv(1, 3);
    env.isGood = true;
    await setQueue(env, "q", { limits: [name, "other"] });
    await setLimit(env, name, { rate: 4 });
    await setLimit(env, "other", { rate: 4, periodSeconds: 2 });
    for (const [shard, cost] of costs.entries())
      await env.create(shard, cost === 1 ? 200 : 2, "ann", "q", 0, cost);
    for (let step = 0; env.held.some(({ length }) => length < 2); step++) {
      ok(step < 600, `only ${env.held.map(({ length }) => length).join(", ")} have started`);
      await claimAll(env, 1);
    }
  });
}

test("a key's permits are not kept for tasks that another limit holds back", async () => {
  const env = new MultiShardEnv(1, 3);
  env.isGood = true;
  await setQueue(env, "q", { limits: [name, "other"] });
  await setQueue(env, "free", { limits: [name] });
  await setLimit(env, name, { concurrency: 1 });
  await setLimit(env, "other", { rate: 1, periodSeconds: 3600 });
  for (const shard of [0, 1]) await env.create(shard, 2, "ann");
  await env.create(2, 20, "ann", "free");
  for (let step = 0; env.ended < 21; step++) {
    ok(step < 60, `only ${env.ended} tasks have run`);
    await claimAll(env);
    for (const shard of env.engines.keys()) await env.settle(shard, 1);
  }
});

test("misplaced tasks of a single-shard queue count toward their key, also while queues join and leave", async () => {
  const env = new MultiShardEnv(1, 4);
  env.isGood = true;
  const home = homeShardOfQueue(tenant, "q", 4);
  const key = keys.find((one) => homeShardOfKey(one, 4) !== home) ?? "";
  for (const shard of env.engines.keys()) await env.create(shard, 3, key);
  await beginSingleShard(env, { concurrency: 1 });
  for (let step = 0; env.ended < env.created; step++) {
    ok(step < 400, `${env.created - env.ended} tasks wait for ever`);
    if (step % 7 === 6) await setQueue(env, "other", step % 2 === 0 ? { limits: [name] } : null);
    for (const [shard, engine] of env.engines.entries()) {
      if (step % 21 === 6) {
        engine.checkpoint();
        await engine.crash(true);
      }
      await env.claim(shard, 10);
    }
    await claimAll(env);
    ok(env.running(key) <= 1, `${env.running(key)} at a time`);
    if (step % 5 === 4) for (const shard of env.engines.keys()) await env.settle(shard, 1);
  }
  for (const engine of env.engines) engine.check();
});

async function claim(
  env: MultiShardEnv,
  [shard, count]: readonly [number, number],
  rule: LimitRule,
): Promise<void> {
  for (const key of new Set(await env.claim(shard, count))) {
    const running = env.running(key);
    ok(running <= (rule.concurrency ?? running), `${running} of ${key} at a time`);
    const sum = env.started(0, key);
    ok(sum <= (rule.rate ?? sum), `${sum} of ${key} in a second`);
  }
}

async function runScenario(seed: number): Promise<void> {
  const shards = 2 + (seed % 3);
  const env = new MultiShardEnv(seed, shards);
  const all = env.engines.map((_, i) => i);
  const perKey = rules[seed % rules.length] as LimitRule;
  await setQueue(env, "q", { limits: [name] });
  await setLimit(env, name, perKey);
  for (let step = 0; step < 300; step++) {
    env.now += env.below(60);
    const shard = env.below(shards);
    const act = env.below(24);
    if (act < 7) await env.allocate();
    else if (act < 10) await env.create(shard, 1 + env.below(3), keys[env.below(4)]);
    else if (act < 16) await claim(env, [shard, 1 + env.below(5)], perKey);
    else if (act < 22) await env.settle(shard, 1 + env.below(3));
    else if (act === 22 && step % 3 === 0) await env.run(shard, { kind: "raiseTokens" });
    else if (act === 23) {
      env.engines[shard]?.beginCheckpoint();
      await env.engines[shard]?.crash(step % 2 === 0);
    }
  }
  env.isGood = true;
  // With slow disks or distant nodes, moving a permit takes longer than a turn.
  const roundMs = seed % 2 === 0 ? 20 : 300;
  for (let step = 0; env.ended < env.created; step++) {
    ok(step < 1000, `${env.created - env.ended} tasks wait for ever`);
    env.now += roundMs;
    await env.allocate();
    for (const shard of all) {
      await env.settle(shard, 10);
      await claim(env, [shard, 10], perKey);
    }
  }
  for (let step = 0; step < 100; step++) {
    env.now += 50;
    await env.allocate();
    for (const shard of all) await env.claim(shard, 1);
  }
  for (const engine of env.engines) {
    engine.check();
    const shares = limitersOf(engine.state).limits.get(limitKey(tenant, name))?.keyAllocations;
    deepEqual([shares?.parts.size, shares?.ledgers.size], [0, 0], "all permits are at home");
  }
}

test("a key never exceeds its rule across several shards", async () => {
  for (let seed = 1; seed <= iterations(12); seed++) {
    await runScenario(seed).catch((error: unknown) => {
      throw new Error(`shared keys, seed ${seed}: ${String(error)}`, { cause: error });
    });
  }
});
