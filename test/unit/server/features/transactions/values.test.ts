/** The values of a single-shard queue. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Queue } from "../../../../../src/engine/queue/state/queue.ts";
import type { ShardData } from "../../../../../src/engine/shard/queries/query.ts";
import { resumeShards } from "../../../../../src/engine/shard/rebuild/resume.ts";
import { transactionConstants } from "../../../../../src/server/features/transactions/constants.ts";
import { valuesModule } from "../../../../../src/server/features/transactions/value-commands.ts";
import { valuePageQuery } from "../../../../../src/server/features/transactions/value-queries.ts";
import {
  deleteValue,
  freeValues,
  putValue,
  readValue,
  type ValueKey,
} from "../../../../../src/server/features/transactions/values.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { Driver, tenant } from "../../../engine/queue/driver.ts";

async function start(): Promise<Driver> {
  const driver = new Driver();
  await driver.setQueue("q", { singleShard: true });
  return driver;
}

const queueOf = ({ engine }: Driver) => engine.state.findQueue(tenant, "q") as Queue;

function put(driver: Driver, key: ValueKey, text = "v", ttlMs = 0): number {
  const { state } = driver.engine;
  return putValue(state, queueOf(driver), key, Buffer.from(text), ttlMs && driver.now + ttlMs);
}

const get = (driver: Driver, key: ValueKey) =>
  readValue(driver.engine.state, queueOf(driver), key)?.value.toString();

const rowsOf = ({ engine }: Driver) =>
  [...engine.exported().keys()].filter((k) => /^[&()]/u.test(k));

/** Runs the leader job while it is due, and returns the number of its commands. */
async function runJob(driver: Driver): Promise<number> {
  const { leaderJob } = valuesModule;
  const now = { queueMs: driver.now, wallMs: driver.now };
  let commands = 0;
  for (; leaderJob.wait(driver.engine.state, now) <= 0; commands++) {
    await driver.run(leaderJob.command(driver.engine.state, now));
  }
  return commands;
}

async function listAll({ engine, now }: Driver, prefix: string, limit: number): Promise<string[]> {
  const shard = {
    state: engine.state,
    kv: engine.kv,
    now: () => now,
    async inSlices(_tenant, slices) {
      for (let slice = slices.next(); ; slice = slices.next()) if (slice.done) return slice.value;
    },
  } as Pick<ShardData, "inSlices"> as ShardData;
  const keys: string[] = [];
  for (let after: string | null = ""; after !== null;) {
    const args = { tenant, queue: "q", prefix, after, limit };
    const page = (await valuePageQuery.run(shard, args)) as {
      values: readonly { key: string }[];
      next: string | null;
    };
    keys.push(...page.values.map(({ key }) => key));
    after = page.next as string | null;
  }
  return keys;
}

test("a revision is never reused: not after a deletion, a restart or a restore", async () => {
  const driver = await start();
  const revisions = [put(driver, "a")];
  assert.equal(deleteValue(driver.engine.state, queueOf(driver), "a"), true);
  assert.equal(deleteValue(driver.engine.state, queueOf(driver), "a"), false);
  revisions.push(put(driver, "a"));
  await driver.restart();
  revisions.push(put(driver, "a", "lost"));
  await driver.engine.crash(false);
  const shard = { state: driver.engine.state, applied: { index: 2, term: 1 }, isRebuilt: false };
  resumeShards(moduleRegistry, [shard], { nowMs: driver.now, minToken: 0 });
  assert.equal(get(driver, "a"), "v");
  revisions.push(put(driver, "a"));
  assert.ok(revisions.every((revision, i) => revision > (revisions[i - 1] ?? 0)));
  driver.engine.check();
});

test("an expired value is absent at once, and its rows go in bounded slices", async () => {
  const driver = await start();
  for (let i = 0; i < transactionConstants.sweepRows + 1; i++) put(driver, `k${i}`, "v", 10);
  put(driver, "renewed", "v", 10);
  put(driver, "renewed", "v", 60_000);
  put(driver, "kept", "v", 10);
  put(driver, "kept");
  await driver.restart();
  await driver.advance(9);
  assert.equal(get(driver, "k0"), "v");
  await driver.advance(1);
  assert.equal(get(driver, "k0"), undefined);
  await driver.advance(1_000);
  assert.equal(await runJob(driver), 2);
  assert.deepEqual([get(driver, "renewed"), get(driver, "kept")], ["v", "v"]);
  assert.equal(
    freeValues(driver.engine.state, queueOf(driver)),
    transactionConstants.valuesPerQueue - 2,
  );
  await driver.advance(60_000);
  await runJob(driver);
  deleteValue(driver.engine.state, queueOf(driver), "kept");
  assert.deepEqual(rowsOf(driver), []);
});

test("turning singleShard off clears the values, and spares those that are put meanwhile", async () => {
  const driver = await start();
  for (let i = 0; i < 2 * transactionConstants.sweepRows; i++) {
    put(driver, `k${i}`, "old", i % 2 ? 60_000 : 0);
    if (i === 300) await driver.restart();
  }
  await driver.setQueue("q", null);
  await driver.setQueue("q", { singleShard: true });
  assert.equal(get(driver, "k1"), undefined);
  put(driver, "k1", "new");
  await driver.run({ kind: "sweepValues", queueId: queueOf(driver).id });
  await driver.restart();
  put(driver, "k99", "new");
  assert.ok((await runJob(driver)) >= 2);
  assert.deepEqual(await listAll(driver, "", 100), ["k1", "k99"]);
  assert.equal(rowsOf(driver).length, 3);
});

test("a list has stored and unsaved values in order, but no reserved ones", async () => {
  const driver = await start();
  for (const key of ["b:1", "b:2", "b:3", "b:é", "c", "b:gone"]) put(driver, key);
  put(driver, "b:expired", "v", 1);
  put(driver, { reserved: "a" }, "own");
  await driver.restart();
  await driver.advance(1);
  for (const key of ["a", "b:", "b:25", "ÿa", "b:😀"]) put(driver, key);
  deleteValue(driver.engine.state, queueOf(driver), "b:gone");
  const withPrefix = ["b:", "b:1", "b:2", "b:25", "b:3", "b:é", "b:😀"];
  for (const limit of [1, 2, 100]) {
    assert.deepEqual(await listAll(driver, "b:", limit), withPrefix);
    assert.deepEqual(await listAll(driver, "", limit), ["a", ...withPrefix, "c", "ÿa"]);
  }
  assert.deepEqual([get(driver, { reserved: "a" }), get(driver, "ÿa")], ["own", "v"]);
});

test("recover keeps a value, and rebuilds its timer", async () => {
  const driver = await start();
  put(driver, "a", "v", 5_000);
  const rows = new Map([...driver.engine.exported()].filter(([key]) => /^[&()]/u.test(key)));
  const recovered = new Map<string, Uint8Array>();
  for (const [key, row] of rows) {
    const type = moduleRegistry.rows.find(({ prefix }) => prefix === key[0]);
    type?.recover?.(key, Buffer.from(row), (own, value) => recovered.set(own, value));
  }
  assert.deepEqual(recovered, rows);
});
