/** Keys beyond `constants.residentKeys` are stored on disk, and behave like those in memory. */

import { deepEqual, equal, ok } from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { finishSlices, type Slices } from "../../../../src/common/base/fair-scheduler.ts";
import type { LimitRule } from "../../../../src/common/base/limit-rules.ts";
import { keyBytes } from "../../../../src/engine/queue/state/keys.ts";
import { stateKey } from "../../../../src/engine/shard/checkpoint.ts";
import { runQuery, type ShardData } from "../../../../src/engine/shard/queries/query.ts";
import { maskOf } from "../../../../src/engine/shard/queries/task-reads.ts";
import { rebuildRows } from "../../../../src/engine/shard/rebuild/rebuild.ts";
import { parkingModule } from "../../../../src/server/features/limits/parking/commands.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import { orderingModule } from "../../../../src/server/features/ordering/commands.ts";
import { blockedKeysQuery } from "../../../../src/server/features/ordering/queries.ts";
import { keyOrderOf } from "../../../../src/server/features/ordering/state.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { iterations } from "../../../prerequisites.ts";
import { Stream } from "../../../sim/random.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf, type Grant, type SettleOp } from "./ops.ts";

const queue = "mail";
const residentKeys = 2;
const keysOf = (count: number) => Array.from({ length: count }, (_, i) => `k${100 + i}`);

/** Numbers the periods of `blockKeyOf`, which repeats after 4,096 keys, in the last byte. */
function distinctBlockKeyOf(n: number): string {
  return blockKeyOf(n, false).slice(0, -1) + String.fromCharCode(Math.floor(n / 4096));
}

class Mailing extends Driver {
  private readonly keys = new Map<string, string>();

  get limiters() {
    return limitersOf(this.engine.state);
  }

  /** Creates one task for each key, and returns their block keys. */
  async create(
    keys: readonly string[],
    { priority = 0, delayMs = 0, max = 3, to = queue } = {},
  ): Promise<string[]> {
    const ops = keys.map((taskKey) => {
      const key = distinctBlockKeyOf(this.keys.size + 1);
      this.keys.set(key, taskKey);
      const tasks = [{ payload: "", max, delayMs, runAtMs: 0 }];
      const rules = taskKey === "" ? {} : { rules: { fairnessKey: taskKey } };
      return {
        kind: "create",
        tenant,
        queue: to,
        priority,
        key,
        tasks,
        ...rules,
      } as const;
    });
    for (let from = 0; from < ops.length; from += constants.entryCommands) {
      await this.engine.run(this.now, ops.slice(from, from + constants.entryCommands));
    }
    this.engine.check();
    return ops.map(({ key }) => key);
  }

  async limit(perKey: LimitRule): Promise<void> {
    await this.run({ kind: "setLimit", tenant, name: "api", settings: { perKey } });
    await this.setQueue(queue, { limits: ["api"] });
  }

  /** Claims and settles tasks, runs the leader jobs, and returns the tasks' keys. */
  async work(count = 1000, op: SettleOp = "complete"): Promise<string[]> {
    const grants: readonly Grant[] = await this.claim(queue, count);
    const items = grants.map((grant) => ({ ...grant, op, ms: 0, result: null, error: "" }));
    if (items.length > 0) await this.run({ kind: "settle", tenant, worker: "w", items });
    await this.wait(0);
    return grants.map(({ key }) => this.keys.get(key) ?? "?");
  }

  /** Works until a claim gets nothing. */
  async drain(): Promise<string[]> {
    const served = await this.work(500);
    return served.length === 0 ? [] : [...served, ...(await this.drain())];
  }

  async wait(ms: number): Promise<void> {
    if (ms > 0) await this.advance(ms);
    const now = { queueMs: this.now, wallMs: this.now };
    for (const { leaderJob } of [parkingModule, orderingModule]) {
      while (leaderJob.wait(this.engine.state, now) <= 0) {
        await this.engine.run(this.now, [leaderJob.command(this.engine.state, now)]);
      }
    }
    this.engine.check();
  }

  /** Asserts that few keys are in memory, also after a restart. */
  async assertBounded(): Promise<void> {
    for (const restarts of [false, true]) {
      if (restarts) await this.restart();
      const { keyQueueCount, limits } = this.limiters;
      const pools = [...limits.values()].reduce((sum, { keys }) => sum + keys.size, 0);
      ok(keyQueueCount <= 2 * residentKeys, `${keyQueueCount} key queues`);
      ok(pools <= 3 * residentKeys, `${pools} pools`);
      ok(keyOrderOf(this.engine.state).residentCount <= residentKeys, "ordered keys");
    }
  }

  /** Loses rows, rebuilds the store as `recover` does, and runs the leader jobs. */
  async recover(isLost: (rowKey: string) => boolean = () => false): Promise<void> {
    const { engine } = this;
    const { kv } = engine;
    engine.checkpoint();
    const rowKeys = Array.from({ length: kv.rows.size }, (_, i) => kv.rows.keyAt(i));
    const batch = kv.batch();
    for (const key of rowKeys) if (key !== stateKey.toString("latin1")) batch.del(keyBytes(key));
    for (const key of rowKeys.filter(isLost)) kv.rows.del(key);
    const put = batch.put.bind(batch);
    const writer = { put, maybeFlush: async () => undefined };
    await rebuildRows(kv, writer, () => undefined, moduleRegistry);
    batch.land();
    await engine.crash(true);
    engine.check();
    await this.wait(0);
  }

  assertNoRowsLeft(): void {
    const rows = [...this.engine.exported().keys()].filter((key) => /^(G.|[CFHKOZh])/s.test(key));
    deepEqual(rows, []);
  }
}

describe("with more keys than stay in memory", () => {
  const saved = { ...constants };
  before(() => void Object.assign(constants, { residentKeys, parkedKeysPerCommand: 8 }));
  after(() => void Object.assign(constants, saved));
  const keys = keysOf(20);

  test("every key has its turn before a key with a backlog has its second", async () => {
    const mailing = new Mailing();
    await mailing.create(["big", "big", "big", ...keys, "", "", "late", "late"]);
    await mailing.assertBounded();
    const served: string[] = [];
    for (const count of [1, 7, 100]) served.push(...(await mailing.work(count)));
    deepEqual(served, ["big", ...keys, "", "late", "big", "", "late", "big"]);
    mailing.assertNoRowsLeft();
  });

  test("a parked key of a higher priority goes before keys in memory", async () => {
    const mailing = new Mailing();
    await mailing.create(["a", "b"]);
    await mailing.create(keys, { priority: 5 });
    deepEqual(await mailing.work(21), [...keys, "a"]);
  });

  test("delayed and retried tasks return to disk, and canceled ones leave it", async () => {
    const mailing = new Mailing();
    const blocks = await mailing.create(keys, { delayMs: 500 });
    await mailing.wait(500);
    await mailing.assertBounded();
    equal((await mailing.work(1000, "abandon")).length, keys.length);
    await mailing.wait(60_000);
    await mailing.assertBounded();
    for (const key of blocks) await mailing.run({ kind: "cancel", tenant, key, offset: 0 });
    mailing.assertNoRowsLeft();
  });

  test("keys that have used their rate wait on disk, and a new key passes them", async () => {
    const mailing = new Mailing();
    await mailing.limit({ rate: 1, periodSeconds: 60 });
    await mailing.create([...keys, ...keys]);
    deepEqual(await mailing.work(), keys);
    await mailing.assertBounded();
    equal(mailing.engine.state.findQueue(tenant, queue)?.limiter?.heldBy(0, "k110"), "api");
    await mailing.create(["new"]);
    deepEqual(await mailing.work(1), ["new"]);
    await mailing.wait(59_000);
    deepEqual(await mailing.work(), []);
    await mailing.wait(2_000);
    deepEqual((await mailing.work()).sort(), keys);
    await mailing.assertBounded();
    await mailing.wait(65_000);
    mailing.assertNoRowsLeft();
  });

  test("a key without tasks keeps its used rate permits, under a longer period too", async () => {
    const mailing = new Mailing();
    await mailing.limit({ rate: 1, periodSeconds: 60 });
    await mailing.create(keys);
    await mailing.work();
    await mailing.assertBounded();
    await mailing.limit({ rate: 1, periodSeconds: 600 });
    await mailing.wait(100_000);
    await mailing.create(keys);
    deepEqual(await mailing.work(), []);
    await mailing.wait(510_000);
    deepEqual((await mailing.work()).sort(), keys);
  });

  test("a limit, an override and an edit reach the keys on disk", async () => {
    const mailing = new Mailing();
    await mailing.create(keys);
    await mailing.limit({ concurrency: 0 });
    deepEqual(await mailing.work(), []);
    await mailing.assertBounded();
    const rule = { concurrency: 1 };
    await mailing.run({ kind: "setLimitKey", tenant, name: "api", key: "k110", rule, forMs: 0 });
    deepEqual(await mailing.work(), ["k110"]);
    await mailing.limit(rule);
    equal((await mailing.work()).length, keys.length - 1);
  });

  test("keys with an open breaker wait on disk until it is half-open", async () => {
    const mailing = new Mailing();
    await mailing.setQueue(queue, { keyBreakerFailures: 1, breakerSeconds: 30 });
    await mailing.create([...keys, ...keys]);
    await mailing.work(keys.length, "fail");
    await mailing.assertBounded();
    await mailing.create(["new"]);
    deepEqual(await mailing.work(), ["new"]);
    await mailing.wait(30_000);
    deepEqual((await mailing.work()).sort(), keys);
  });

  test("an ordered queue runs one task per key, until it is no longer ordered", async () => {
    const mailing = new Mailing();
    await mailing.setQueue(queue, { ordered: true });
    await mailing.create([...keys, ...keys, ...keys]);
    await mailing.assertBounded();
    deepEqual(await mailing.work(), keys);
    await mailing.setQueue(queue, null);
    await mailing.wait(0);
    equal((await mailing.work()).length, 2 * keys.length);
    mailing.assertNoRowsLeft();
  });

  test("blocked keys of an ordered queue are listed, skipped and released from disk", async () => {
    const many = keysOf(120);
    const mailing = new Mailing();
    await mailing.setQueue(queue, { ordered: true });
    await mailing.create([...many, ...many]);
    await mailing.work(1000, "fail");
    await mailing.restart();
    const { state, kv } = mailing.engine;
    equal(keyOrderOf(state).residentCount, 100);
    const inSlices = async <T>(_: string, slices: Slices<T>) => finishSlices(slices);
    const shard = { state, kv, inSlices, id: 0, shardCount: 1 } as unknown as ShardData;
    const page = await runQuery(shard, blockedKeysQuery, {
      tenant,
      queue,
      after: "k194",
      limit: 10,
    });
    deepEqual(
      page.map(({ key }) => key),
      many.slice(95, 105),
    );
    for (const key of ["k100", "k219"]) await mailing.run({ kind: "skipHead", tenant, queue, key });
    deepEqual(await mailing.work(), ["k100", "k219"]);
    await mailing.setQueue(queue, { ordered: true, onFailure: "skip" });
    await mailing.wait(0);
    equal((await mailing.work()).length, many.length - 2);
    mailing.assertNoRowsLeft();
  });

  test("thousands of blocked keys are retried or purged", async (t) => {
    const many = keysOf(iterations(5_000));
    const mailing = new Mailing();
    const { engine } = mailing;
    // Checking the invariants after every command would take seconds.
    const check = t.mock.method(engine, "check", () => undefined);
    await mailing.setQueue(queue, { ordered: true });
    const heads = await mailing.create(many, { max: 1 });
    await mailing.create(many);
    for (let left = many.length; left > 0; left -= 500) {
      equal((await mailing.work(500, "nack")).length, Math.min(left, 500));
    }
    await mailing.restart();
    equal(keyOrderOf(engine.state).residentCount, 100);
    const ids = heads.filter((_, i) => i % 2 === 0).map((key) => ({ key, offset: 0 }));
    const purge = { kind: "purge", tenant, queue, states: maskOf(null) } as const;
    for (let from = 0; from < ids.length; from += 250) {
      await engine.run(mailing.now, [{ ...purge, ids: ids.slice(from, from + 250) }]);
    }
    const rest = heads.filter((_, i) => i % 2 === 1).map((key) => ({ key, offset: 0 }));
    for (let from = 0; from < rest.length; from += 250) {
      const some = rest.slice(from, from + 250);
      await engine.run(mailing.now, [{ kind: "retry", tenant, queue, ids: some }]);
    }
    await mailing.wait(0);
    deepEqual([...keyOrderOf(engine.state).blockedQueues()], []);
    equal(engine.counts(tenant, queue)["ready"], many.length);
    await mailing.assertBounded();
    const expected = [...many, ...many.filter((_, i) => i % 2 === 1)];
    deepEqual((await mailing.drain()).sort(), expected.sort());
    check.mock.restore();
    engine.check();
    mailing.assertNoRowsLeft();
  });

  test("`recover` keeps the keys on disk, in their order", async () => {
    const mailing = new Mailing();
    await mailing.create(["big", "big", ...keys, "", "late"]);
    await mailing.recover();
    await mailing.assertBounded();
    deepEqual(await mailing.drain(), ["big", ...keys, "", "late", "big"]);
    mailing.assertNoRowsLeft();
  });

  test("`recover` keeps the used rate permits of blocked and idle keys", async () => {
    const mailing = new Mailing();
    await mailing.limit({ rate: 1, periodSeconds: 60 });
    await mailing.create([...keys, ...keys.slice(10)]);
    await mailing.work();
    await mailing.recover();
    await mailing.create(keys.slice(0, 10));
    deepEqual(await mailing.drain(), []);
    await mailing.assertBounded();
    await mailing.wait(61_000);
    deepEqual((await mailing.drain()).sort(), keys);
    await mailing.wait(65_000);
    mailing.assertNoRowsLeft();
  });

  for (const share of [0, 0.1, 0.5, 1]) {
    test(`\`recover\` restores ordered keys that have lost a share of ${share} of their rows`, async () => {
      const stream = new Stream(1, "rows");
      const mailing = new Mailing();
      await mailing.setQueue(queue, { ordered: true });
      await mailing.create([...keys, ...keys]);
      const blocked = await mailing.work(5, "fail");
      equal((await mailing.claim(queue, 3)).length, 3);
      await mailing.recover((key) => /^[CFGHKOYZ]/.test(key) && stream.unit() < share);
      await mailing.wait(60_000);
      await mailing.wait(60_000);
      const open = keys.filter((key) => !blocked.includes(key));
      ok(mailing.limiters.keyQueueCount <= 3 * residentKeys, `${mailing.limiters.keyQueueCount}`);
      equal(keyOrderOf(mailing.engine.state).residentCount, blocked.length);
      deepEqual((await mailing.work()).sort(), open);
      for (const key of blocked) await mailing.run({ kind: "skipHead", tenant, queue, key });
      deepEqual((await mailing.drain()).sort(), keys);
      mailing.assertNoRowsLeft();
    });
  }
});
