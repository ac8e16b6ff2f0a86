/**
 * Limits across several shards (multi-shard.ts). Despite lost messages the limit is never exceeded,
 * and once the network is reliable every task runs.
 */

import { equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { finishSlices } from "../../../../src/common/base/fair-scheduler.ts";
import type { LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import { Ledger, type Permits } from "../../../../src/server/features/limits/allocation/state.ts";
import { homeOfLimit } from "../../../../src/server/features/limits/limiter.ts";
import { viewAllocations } from "../../../../src/server/features/limits/queries.ts";
import { iterations } from "../../../prerequisites.ts";
import type { Engine } from "./engine.ts";
import { MultiShardEnv, name, tenant } from "./multi-shard.ts";

const rules: readonly LimitSettings[] = [
  { concurrency: 5 },
  { concurrency: 1 },
  { rate: 10 },
  { concurrency: 4, rate: 12 },
];
const smooth: LimitSettings = { rate: 20, burst: 5 };

function ruleOf(number: number): LimitSettings {
  return number % 8 === 7 ? smooth : (rules[number % rules.length] as LimitSettings);
}

async function claim(
  env: MultiShardEnv,
  [shard, count]: readonly [number, number],
  rule: LimitSettings,
  setMs = 0,
): Promise<void> {
  const isNew = (await env.claim(shard, count)).length > 0;
  const running = env.running();
  ok(!isNew || running <= (rule.concurrency ?? running), `${running} at a time`);
  const { rate = Number.POSITIVE_INFINITY, burst = 0 } = rule;
  const sum = env.started(setMs);
  ok(sum <= rate + burst, `${sum} in a second`);
}

async function runScenario(seed: number): Promise<void> {
  const shards = 2 + (seed % 3);
  const env = new MultiShardEnv(seed, shards);
  const home = env.engines.findIndex((_, i) => homeOfLimit(tenant, name, shards) === i);
  const all = env.engines.map((_, i) => i);
  for (const shard of all) {
    await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings: { limits: [name] } });
  }
  let rule = ruleOf(seed);
  const set = () => env.run(home, { kind: "setLimit", tenant, name, settings: rule, shards });
  await set();
  for (let i = 0; i < 20; i++) await env.allocate();
  for (let step = 0; step < 250; step++) {
    env.now += env.below(60);
    const shard = env.below(shards);
    const act = env.below(24);
    if (act < 5 || act > 20) await env.allocate();
    else if (act === 20) await set();
    else if (act < 8) await env.create(shard, 1 + env.below(4));
    else if (act < 14) await claim(env, [shard, 1 + env.below(5)], rule);
    else if (act < 19) await env.settle(shard, 1 + env.below(3));
    else if (step % 4 === 0) await env.run(shard, { kind: "raiseTokens" });
  }
  rule = ruleOf(seed + 1);
  env.isGood = true;
  await set();
  const setMs = env.now;
  for (let step = 0; env.ended < env.created; step++) {
    ok(step < 3000, `${env.created - env.ended} tasks wait for ever`);
    env.now += 20;
    await env.allocate();
    for (const shard of all) {
      await env.settle(shard, 10);
      await claim(env, [shard, 10], rule, setMs);
    }
  }
  for (const engine of env.engines) engine.check();
}

test("the ledger refuses a proposal for permits that another shard still uses", () => {
  const tasks = (count: number) => ({ tasks: count, permits: 0 });
  const ledger = new Ledger();
  ledger.record({ shard: 0, version: 1, target: tasks(0), used: tasks(3) });
  ledger.record({ shard: 1, version: 1, target: tasks(0), used: tasks(0) });
  equal(ledger.allocate({ shard: 1, target: tasks(2) }, 2, tasks(4), 2), false);
  equal(ledger.allocate({ shard: 1, target: tasks(1) }, 2, tasks(4), 2), true);
});

test("the ledger allocates nothing until every shard has reported its usage", () => {
  const [none, one] = [0, 1].map((tasks) => ({ tasks, permits: 0 })) as [Permits, Permits];
  const ledger = new Ledger();
  ledger.record({ shard: 0, version: 1, target: none, used: none });
  equal(ledger.allocate({ shard: 0, target: one }, 2, one, 2), false);
  ledger.record({ shard: 1, version: 1, target: none, used: none });
  equal(ledger.allocate({ shard: 0, target: one }, 2, one, 2), true);
});

/** Returns two shards on a reliable network that share a concurrency of 4. */
async function twoShards(): Promise<MultiShardEnv> {
  const env = new MultiShardEnv(1, 2);
  env.isGood = true;
  for (const shard of [0, 1]) {
    await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings: { limits: [name] } });
  }
  const settings = { concurrency: 4 };
  await env.run(homeOfLimit(tenant, name, 2), {
    kind: "setLimit",
    tenant,
    name,
    settings,
    shards: 2,
  });
  return env;
}

test("a late allocation does not restore permits that the shard has returned", async () => {
  const env = await twoShards();
  for (let i = 0; i < 10; i++) await env.allocate();
  const [view] = finishSlices(viewAllocations((env.engines[0] as Engine).state));
  ok(view && view.allocation.tasks > 0);
  const { id, version, tasks, permits } = view.allocation;
  await env.create(1, 4);
  for (let i = 0; env.running() < 4; i++) {
    ok(i < 100, "the permits do not move");
    env.now += 100;
    await env.allocate();
    await env.claim(1, 10);
  }
  await env.run(0, { kind: "setAllocation", tenant, name, id, version, tasks, permits });
  await env.create(0, 4);
  equal((await env.claim(0, 10)).length, 0);
});

test("permits that running tasks hold do not move to another shard", async () => {
  const env = await twoShards();
  const startIn = async (shard: number) => {
    for (let i = 0; i < 10; i++) await env.allocate();
    return (await env.claim(shard, 10)).length;
  };
  await env.create(0, 4);
  equal(await startIn(0), 4);
  await env.create(1, 4);
  equal(await startIn(1), 0);
  await env.settle(0, 1);
  equal(await startIn(1), 1);
});

test("a limit that several shards share is never exceeded", async () => {
  for (let seed = 1; seed <= iterations(40); seed++) {
    await runScenario(seed).catch((error: unknown) => {
      throw new Error(`shared limits, seed ${seed}: ${String(error)}`, { cause: error });
    });
  }
});
