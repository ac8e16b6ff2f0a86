/**
 * Per-key limits for tasks in several shards (multi-shard.ts). Despite lost messages and restarts,
 * a key never exceeds its rule, every task eventually runs, and all permits return to the home
 * shard.
 */

import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type { LimitRule } from "../../../../src/common/base/limit-rules.ts";
import { homeShardOfKey, homeShardOfQueue } from "../../../../src/common/base/task/home-shard.ts";
import {
  KeyAllocations,
  noPermits,
} from "../../../../src/server/features/limits/allocation/key-state.ts";
import { homeOfLimit, limitKey } from "../../../../src/server/features/limits/limiter.ts";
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

/** Sets up two shards, with waiting tasks in the second whose key's home is the first. */
async function beginRemote(perKey: LimitRule): Promise<{ env: MultiShardEnv; key: string }> {
  const key = keys.find((one) => homeShardOfKey(one, 2) === 0) ?? "";
  const env = new MultiShardEnv(1, 2);
  const settings = { limits: [name] };
  await env.run(1, { kind: "setQueue", tenant, queue: "q", settings });
  await env.run(1, { kind: "setLimit", tenant, name, settings: { perKey }, shards: 2 });
  const part = { key, version: 9, tasks: 1, permits: 1 };
  await env.run(1, { kind: "setKeyAllocations", tenant, name, keys: [part] });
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
  const shards = env.engines.length;
  const settings = { limits: [name], singleShard: true };
  for (let shard = 0; shard < shards; shard++) {
    await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings });
    await env.run(shard, { kind: "setLimit", tenant, name, settings: { perKey }, shards });
  }
  return homeShardOfQueue(tenant, "q", shards);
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
  const setOther = async (settings: { limits: string[] } | null) => {
    for (const shard of env.engines.keys())
      await env.run(shard, { kind: "setQueue", tenant, queue: "other", settings });
  };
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
  await setOther({ limits: [name] });
  await env.create(keyHome, 1, key, "other");
  await settleDown();
  deepEqual(await env.claim(keyHome, 1), []);
  await setOther(null);
  await settleDown();
  deepEqual(await env.claim(home, 1), []);
  await env.settle(home, 1);
  deepEqual(await env.claim(home, 1), [key]);
  for (const { state } of env.engines) {
    const shares = limitersOf(state).limits.get(limitKey(tenant, name))?.keyAllocations;
    deepEqual([shares?.parts.size, shares?.ledgers.size], [0, 0]);
  }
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
  const home = homeOfLimit(tenant, name, shards);
  const perKey = rules[seed % rules.length] as LimitRule;
  for (const shard of all) {
    const settings = { limits: [name] };
    await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings });
  }
  const set = { kind: "setLimit", tenant, name, settings: { perKey }, shards } as const;
  await env.run(home, set);
  const id =
    limitersOf((env.engines[home] as Engine).state).limits.get(limitKey(tenant, name))?.allocation
      ?.id ?? 0;
  for (const shard of all) if (shard !== home) await env.run(shard, { ...set, id });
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
