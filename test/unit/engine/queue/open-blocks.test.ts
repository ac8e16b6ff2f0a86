/** Keyed tasks in shared blocks: which block and ready row they join, and how their ids lead to them. */
import { deepEqual, equal, notEqual, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { taskExists } from "../../../../src/engine/queue/command.ts";
import { col } from "../../../../src/engine/queue/state/block.ts";
import { keyBytes, prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { defaultSettings } from "../../../../src/engine/queue/state/state.ts";
import { grantOf } from "../../../../src/engine/shard/grants.ts";
import type { ShardData } from "../../../../src/engine/shard/queries/query.ts";
import { RecordReader } from "../../../../src/engine/shard/record-reader.ts";
import { setRank } from "../../../../src/server/features/transactions/section-module.ts";
import { tenant } from "./driver.ts";
import { KeyedShard, keyed, queue } from "./keyed-shard.ts";

const notFound = errorCodes.not_found.number;
const leaseLost = errorCodes.lease_lost.number;
const range = (from: number, to: number) => Array.from({ length: to - from }, (_, i) => from + i);

describe("keyed tasks of separate commands", () => {
  test("join one block and one ready row, and keep their own creation times", async () => {
    const shard = new KeyedShard();
    const start = shard.now;
    for (const n of range(0, 10)) {
      shard.now = start + 99 * n;
      await shard.add([n]);
    }
    const { block, payload, ready, id } = prefixes;
    deepEqual(
      [block, payload, ready, id].map((prefix) => shard.rows(prefix).length),
      [1, 1, 1, 10],
    );
    await shard.restart();
    for (const n of range(0, 10)) {
      const place = shard.placeOf(keyed(n));
      equal(place.block.createdAtOf(place.offset), start + 99 * n);
    }
    deepEqual(await shard.drain(), range(0, 10));
  });

  test("have a block for each queue and priority", async () => {
    const shard = new KeyedShard();
    const lists = [{}, { priority: 5 }, { queue: "other" }];
    for (const n of range(0, 9)) await shard.add([n], lists[n % 3]);
    deepEqual(shard.blockSizes(), [3, 3, 3]);
  });

  test("get a new ready row once the block's row has been claimed", async () => {
    const shard = new KeyedShard();
    for (const n of range(0, 3)) {
      await shard.add([n]);
      deepEqual(await shard.drain(), [n]);
    }
    deepEqual(shard.blockSizes(), [3]);
  });

  test("get their ready row back if a change of rank gives them its number again", async () => {
    const shard = new KeyedShard({ evictBytes: 1e9 });
    await shard.setQueue(queue, { singleShard: true });
    await shard.add([0]);
    const { block, offset } = shard.placeOf(keyed(0));
    for (let i = 0; i < 2; i++) setRank(shard.engine.state, block, offset, 5, false);
    deepEqual(await shard.drain(), [0]);
  });

  test("start a new block if all tasks of the open one were removed", async () => {
    const shard = new KeyedShard();
    await shard.add([0]);
    await shard.purge(keyed(0));
    await shard.add([1]);
    deepEqual([shard.blockSizes(), await shard.drain()], [[1], [1]]);
  });
});

describe("a task that enters the list between two keyed tasks keeps its place:", () => {
  const cases: Record<string, (shard: KeyedShard) => Promise<() => Promise<unknown>>> = {
    "a plain task": async (shard) => () => shard.addPlain([9]),
    "a keyed task with other rules": async (shard) => () =>
      shard.add([9], { rules: { maxCrashes: 3 } }),
    async "a retry from the open block"(shard) {
      await shard.add([9]);
      const [grant] = await shard.claim(queue);
      return () => shard.settle(grant, "nack");
    },
    async "a retry from another block"(shard) {
      await shard.addPlain([9]);
      const [grant] = await shard.claim(queue);
      return () => shard.settle(grant, "nack");
    },
    async "a task of the open block whose delay ends"(shard) {
      await shard.add([9], { delayMs: 10 });
      return () => shard.advance(10);
    },
    async "a task from another priority"(shard) {
      await shard.add([9], { priority: 5 });
      return () => shard.setPriority(keyed(9), 0);
    },
    async "a task of the open block that returns from another priority"(shard) {
      await shard.add([9]);
      await shard.setPriority(keyed(9), 5);
      return () => shard.setPriority(keyed(9), 0);
    },
  };
  for (const [name, prepare] of Object.entries(cases)) {
    test(name, async () => {
      for (const restarts of [false, true]) {
        const shard = new KeyedShard();
        const enter = await prepare(shard);
        await shard.add([0]);
        await enter();
        if (restarts) await shard.restart();
        await shard.add([1]);
        await shard.add([2]);
        deepEqual(await shard.drain(), [0, 9, 1, 2]);
      }
    });
  }
});

describe("a block closes", () => {
  test("after its time", async () => {
    const shard = new KeyedShard();
    await shard.add([0]);
    shard.now += constants.openBlockMs - 1;
    await shard.add([1]);
    shard.now++;
    await shard.add([2]);
    deepEqual(shard.blockSizes(), [2, 1]);
  });

  test("at its number of tasks, also within a group", async () => {
    const { keyedBlockTasks: max } = constants;
    const shard = new KeyedShard();
    await shard.add([0]);
    await shard.add(range(1, 2 * max + 1));
    await shard.add([2 * max + 1]);
    deepEqual(shard.blockSizes(), [max, max, 2]);
    deepEqual(await shard.drain(), range(0, 2 * max + 2));
  });

  test("at its bytes, and a larger task has a block of its own", async () => {
    const shard = new KeyedShard();
    await shard.add([0, 1, 2], { bytes: Math.floor(0.4 * constants.keyedBlockBytes) });
    await shard.add([3], { bytes: constants.keyedBlockBytes });
    await shard.add([4]);
    deepEqual(shard.blockSizes(), [2, 1, 1, 1]);
  });

  test("when a task has other rules", async () => {
    const shard = new KeyedShard();
    for (const [n, maxCrashes] of [0, 2, 2, 3, 0].entries())
      await shard.add([n], maxCrashes === 0 ? {} : { rules: { maxCrashes } });
    deepEqual(shard.blockSizes(), [1, 2, 1, 1]);
  });

  test("with all others when they have received as much as a checkpoint holds", async () => {
    const shard = new KeyedShard();
    await shard.add([0]);
    await shard.add([1], { queue: "other", bytes: constants.checkpointBytes });
    ok(shard.engine.state.openBlocks.awaitsCheckpoint);
    await shard.add([2]);
    deepEqual(shard.blockSizes(), [1, 1, 1]);
  });

  test("at once if too many are open", async (t) => {
    const { openBlocks } = constants;
    t.after(() => void Object.assign(constants, { openBlocks }));
    Object.assign(constants, { openBlocks: 1 });
    const shard = new KeyedShard();
    for (const n of range(0, 4)) await shard.add([n], { priority: n % 2 });
    deepEqual(shard.blockSizes(), [2, 1, 1]);
  });

  test("at once in an ordered queue", async () => {
    const shard = new KeyedShard();
    await shard.setQueue(queue, { ordered: true });
    for (const n of range(0, 2)) await shard.add([n]);
    deepEqual(shard.blockSizes(), [1, 1]);
  });

  test("after fewer tasks in a single-shard queue", async () => {
    const shard = new KeyedShard();
    await shard.setQueue(queue, { singleShard: true });
    const all = range(0, constants.indexedBlockTasks + 2);
    for (const n of all) await shard.add([n]);
    deepEqual(shard.blockSizes(), [constants.indexedBlockTasks, 2]);
    deepEqual(await shard.drain(), all);
  });
});

describe("the rows do not depend on", () => {
  const steps: readonly ((shard: KeyedShard) => Promise<unknown>)[] = [
    (shard) => shard.add([0]),
    (shard) => shard.add([1, 0, 2]),
    (shard) => shard.add([3], { priority: 5 }),
    (shard) => shard.advance(600),
    (shard) => shard.addPlain([4, 5]),
    (shard) => shard.add([6]),
    (shard) => shard.add([7], { delayMs: 100 }),
    async (shard) => shard.settle((await shard.claim(queue, 2))[1], "nack"),
    (shard) => shard.add([8]),
    (shard) => shard.purge(keyed(1)),
    (shard) => shard.add([1]),
    // With the earlier tasks, but not alone, this one is as much as a checkpoint holds.
    (shard) => shard.add([9], { queue: "other", bytes: constants.checkpointBytes - 1000 }),
    (shard) => shard.add([10]),
    (shard) => shard.advance(constants.openBlockMs - 1),
    (shard) => shard.add([11]),
    (shard) => shard.advance(1),
    (shard) => shard.add([12]),
    (shard) => shard.advance(2 * constants.eraseMs),
    (shard) => shard.drain(),
  ];

  async function runSteps(before: (shard: KeyedShard, step: number) => unknown) {
    const shard = new KeyedShard();
    for (const [i, step] of steps.entries()) {
      await before(shard, i);
      await step(shard);
    }
    const rows = [...shard.engine.exported()].map(([key, row]) => [key, Buffer.from(row)]);
    const outcomes = shard.engine.log.map((entry) => entry.outcomes);
    return { rows, outcomes, sizes: shard.blockSizes() };
  }

  test("where a checkpoint was taken, and whether the shard restarts from it at once or later", async () => {
    const wanted = await runSteps(() => undefined);
    deepEqual(wanted.sizes, [2, 7, 1, 1, 2, 1]);
    for (const saved of steps.keys()) {
      for (const lag of [0, 3]) {
        const got = await runSteps(async ({ engine }, i) => {
          if (i === saved) engine.checkpoint();
          if (i === saved + lag) await engine.crash(false);
        });
        deepEqual(got, wanted, `a checkpoint before step ${saved}, a restart ${lag} steps later`);
      }
    }
  });

  test("whether the open block was evicted, so that its records are only in the store", async () => {
    const got = await runSteps(({ engine }) => {
      engine.checkpoint();
      equal(engine.state.blocks.size, 0);
    });
    deepEqual(got, await runSteps(() => undefined));
  });

  test("whether the open block's records are in a checkpoint that is being written", async () => {
    const wanted = await runSteps(() => undefined);
    for (const period of [1, 2, 3]) {
      const got = await runSteps(({ engine }, i) => {
        if (i % period === 0) engine.landCheckpoint();
        engine.beginCheckpoint();
      });
      deepEqual(got, wanted, `checkpoints take ${period} steps`);
    }
  });
});

test("a checkpoint holds the records of an open block as they were when it began", async () => {
  const shard = new KeyedShard();
  await shard.add([0]);
  await shard.add([1]);
  shard.engine.beginCheckpoint();
  await shard.add([2]);
  await shard.engine.crash(true);
  shard.engine.check();
  deepEqual(await shard.drain(), [0, 1, 2]);
});

test("records that were appended to in the store are deleted with their block", async () => {
  const shard = new KeyedShard();
  await shard.add([0]);
  shard.engine.checkpoint();
  await shard.add([1]);
  await shard.purge(keyed(0), keyed(1));
  shard.engine.checkpoint();
  deepEqual(shard.rows(prefixes.payload), []);
});

describe("a grant has the payloads of tasks that joined after the block's records were", () => {
  for (const how of ["cached", "read ahead", "requested"] as const) {
    test(how, async (t) => {
      const shard = new KeyedShard({ evictBytes: 1e9 });
      const { engine } = shard;
      const { state, kv } = engine;
      const records = new RecordReader(state, kv, 1e6);
      const payloadsOf = async (offsets: number[]) => {
        const claimed = { block, offsets, attempts: [], leaseToken: 1, leaseUntil: 1 };
        const grant = await grantOf({ state, kv, records } as unknown as ShardData, claimed, "w");
        return offsets.map((_, i) =>
          grant?.payloads.toString("latin1", grant.payloadFrom[i], grant.payloadTo[i]),
        );
      };
      await shard.add([0, 1]);
      engine.checkpoint();
      const { block } = shard.placeOf(keyed(0));
      if (how === "cached") deepEqual(await payloadsOf([0]), ["<0>"]);
      if (how === "read ahead") await records.readAhead([block]);
      let arrive = (): void => undefined;
      let slowRead: Promise<unknown> | undefined;
      if (how === "requested") {
        const row = await kv.get(keyBytes(block.payloadKey));
        const late = new Promise<Buffer | undefined>((resolve) => {
          arrive = () => resolve(row);
        });
        t.mock.method(kv, "get", () => late, { times: 1 });
        slowRead = records.read(block);
      }
      await shard.add([2, 3]);
      engine.checkpoint();
      arrive();
      await slowRead;
      deepEqual(await payloadsOf([1, 2]), ["<1>", "<2>"]);
      deepEqual(await payloadsOf([3]), ["<3>"]);
    });
  }
});

describe("an id", () => {
  for (const end of ["a purge", "its retention"]) {
    test(`is free after ${end}, and then leads to the new task despite the old hint`, async () => {
      const shard = new KeyedShard({ evictBytes: 1e9 });
      await shard.add([0, 1]);
      const [old] = await shard.claim(queue);
      const { block } = shard.placeOf(keyed(0));
      await shard.settle(old, "complete");
      deepEqual(await shard.add([0]), [taskExists]);
      if (end === "a purge") await shard.purge(keyed(0));
      else await shard.advance(defaultSettings.doneRetentionMs + 60_000);
      ok(old && shard.engine.state.block(block.key));
      deepEqual(await shard.complete([old]), [notFound]);
      deepEqual(await shard.add([0, 1]), [0, taskExists]);
      equal(shard.stateOf(old.key), "ready");
      deepEqual(await shard.complete([old]), [leaseLost]);
      deepEqual(await shard.complete(await shard.claim(queue, 2)), [0, 0]);
    });
  }

  test("is not mistaken for another one with the same hint", async () => {
    const shard = new KeyedShard({ evictBytes: 1e9 });
    const [one, other] = ["a", "b"].map((last) => keyed(0).key.slice(0, -1) + last) as [
      string,
      string,
    ];
    await shard.add([0], { key: one });
    const [first] = await shard.claim(queue);
    ok(first);
    deepEqual(await shard.complete([{ ...first, key: other }]), [notFound]);
    deepEqual(await shard.add([1], { key: other }), [0]);
    const [second] = await shard.claim(queue);
    ok(second);
    deepEqual(await shard.complete([first, second]), [0, 0]);
  });

  test("of a claimed task is found without a read", async (t) => {
    const shard = new KeyedShard({ evictBytes: 1e9 });
    await shard.add([0]);
    await shard.restart();
    await shard.claim(queue);
    const { state } = shard.engine;
    const readRow = t.mock.method(state, "readRow");
    notEqual(state.ids.locate({ blockKey: keyed(0).key, offset: 0 }).blockKey, keyed(0).key);
    equal(readRow.mock.callCount(), 0);
  });
});

describe("settles of keyed tasks", () => {
  async function withLeases(count: number) {
    const shard = new KeyedShard();
    for (const n of range(0, count)) await shard.add([n]);
    const grants = await shard.claim(queue, count);
    // Without hints, the ids are looked up in the store.
    await shard.restart();
    return { shard, grants };
  }

  test("share one result row, in any order", async () => {
    const { shard, grants } = await withLeases(5);
    deepEqual(await shard.complete(grants.toReversed()), [0, 0, 0, 0, 0]);
    equal(shard.rows(prefixes.result).length, 1);
    for (const n of range(0, 5)) equal(shard.resultOf(keyed(n)), `result of <${n}>`);
  });

  test("keep their codes and results apart with unknown ids in between", async () => {
    const { shard, grants } = await withLeases(4);
    const unknown = grants.map((grant, i) => ({ ...grant, ...keyed(100 + i) }));
    const mixed = [unknown.slice(0, 1), grants.slice(0, 2), unknown.slice(1, 3), grants.slice(2)];
    deepEqual(await shard.complete(mixed.flat()), [notFound, 0, 0, notFound, notFound, 0, 0]);
    equal(shard.rows(prefixes.result).length, 2);
    for (const n of range(0, 4)) equal(shard.resultOf(keyed(n)), `result of <${n}>`);
  });

  test("confirm the revoked leases of a canceled and a purged task, also if its id is in use again", async () => {
    const { shard, grants } = await withLeases(5);
    await shard.run({ kind: "cancel", tenant, ...keyed(1) });
    await shard.purge(keyed(2), keyed(3));
    await shard.add([3]);
    await shard.restart();
    const revoked = () =>
      range(0, 5).filter((n) => shard.engine.state.revoked.has(keyed(n).key, 0));
    deepEqual(revoked(), [1, 2, 3]);
    deepEqual(await shard.complete(grants), [0, leaseLost, notFound, leaseLost, 0]);
    deepEqual(revoked(), []);
    deepEqual(
      [0, 1, 3, 4].map((n) => shard.resultOf(keyed(n))),
      ["result of <0>", null, null, "result of <4>"],
    );
    const { block, offset } = shard.placeOf(keyed(3));
    equal(block.get(col.ATTEMPTS, offset), 0);
  });
});
