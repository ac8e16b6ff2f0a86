/** Limits while shards are lost, and after one of them is recovered on its own. */
import { equal } from "node:assert/strict";
import { test } from "node:test";
import { present } from "../../../../src/common/base/assert.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { resumeShards } from "../../../../src/engine/shard/rebuild/resume.ts";
import { copySettings } from "../../../../src/engine/shard/rebuild/settings-copy.ts";
import { homeOfLimit } from "../../../../src/server/features/limits/limiter.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { Engine } from "./engine.ts";
import { MultiShardEnv, name, tenant } from "./multi-shard.ts";

const shards = 3;
/** The home of both the limit and the key. */
const home = homeOfLimit(tenant, name, shards);
const [other, third] = [(home + 1) % shards, (home + 2) % shards];
const key = present(
  [..."abcdefghij"].find((one) => homeShardOfKey(one, shards) === home),
  "a key",
);

async function allocate(env: MultiShardEnv): Promise<void> {
  for (let round = 0; round < 10; round++) {
    env.now += 20;
    await env.allocate();
  }
}

async function begin(settings: LimitSettings): Promise<MultiShardEnv> {
  const env = new MultiShardEnv(1, shards);
  env.isGood = true;
  for (const shard of env.engines.keys())
    await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings: { limits: [name] } });
  await env.run(home, { kind: "setLimit", tenant, name, settings, shards });
  await allocate(env);
  return env;
}

/** Creates tasks, and returns how many tasks start once the permits have moved. */
async function start(env: MultiShardEnv, shard: number, count: number): Promise<number> {
  await env.create(shard, count, key);
  const atOnce = await env.claim(shard, 100);
  await allocate(env);
  return atOnce.length + (await env.claim(shard, 100)).length;
}

/** Replaces a shard with the first entries of its log. */
async function recover(env: MultiShardEnv, shard: number, entries: number): Promise<void> {
  const { log, options } = present(env.engines[shard], "a shard");
  const engine = new Engine(options);
  engine.state.home = { shard, shards };
  for (const { data } of log.slice(0, entries)) await engine.append(data);
  const { state } = present(env.engines[shard === home ? other : home], "a shard");
  const settings = { ...copySettings(moduleRegistry, state), version: 1 };
  const applied = { index: engine.index, term: 1 };
  const resumed = [{ state: engine.state, applied, isRebuilt: false }];
  resumeShards(moduleRegistry, resumed, { nowMs: env.now, minToken: 0 }, { settings });
  engine.checkpoint();
  await engine.crash(true);
  engine.check();
  env.engines[shard] = engine;
  env.held[shard] = [];
}

const limits = { overall: { concurrency: 2 }, "per-key": { perKey: { concurrency: 2 } } };

for (const [kind, settings] of Object.entries(limits)) {
  for (const source of ["backup", "empty"]) {
    const entriesOf = (env: MultiShardEnv, shard: number) =>
      source === "empty" ? 0 : present(env.engines[shard], "a shard").index;

    for (const down of [[], [third]]) {
      test(`a recovered home counts the ${kind} permits in use (${source}, ${down.length} lost)`, async () => {
        const env = await begin(settings);
        const entries = entriesOf(env, home);
        equal(await start(env, other, 2), 2);
        for (const shard of down) env.down.add(shard);
        await recover(env, home, entries);
        equal(await start(env, home, 2), 0);
        env.now += constants.allocationLostMs;
        equal(await start(env, home, 2), 0);
        await env.settle(other, 2);
        equal(await start(env, home, 2), 2);
      });
    }

    test(`the ${kind} permits of a lost incarnation are reclaimed (${source})`, async () => {
      const env = await begin(settings);
      const entries = entriesOf(env, other);
      equal(await start(env, other, 2), 2);
      equal(await start(env, home, 2), 0);
      await recover(env, other, entries);
      equal(await start(env, home, 2), 2);
    });
  }

  test(`a recovered home waits for the ${kind} permits of a shard that elects a leader`, async () => {
    const env = await begin(settings);
    equal(await start(env, other, 2), 2);
    env.down.add(other);
    await recover(env, home, 0);
    equal(await start(env, home, 2), 0);
  });
}

test("a shard without a leader collects no spare permits", async () => {
  const env = await begin({ concurrency: 30 });
  equal(await start(env, home, 30), 30);
  env.down.add(third);
  await env.settle(home, 30);
  equal(await start(env, other, 1), 1);
  equal(await start(env, home, 29), 29);
});
