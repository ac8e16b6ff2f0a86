/**
 * Repairs a store with missing rows. Whatever rows are removed, the remaining ones must be
 * consistent afterwards, and a shard must open the store and work with it.
 */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { taskExists } from "../../../../src/engine/queue/command.ts";
import { checkInvariants, exportRows } from "../../../../src/engine/queue/invariants.ts";
import { keyBytes, prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { emptyMembership } from "../../../../src/engine/raft/conf-change.ts";
import { readState } from "../../../../src/engine/shard/checkpoint.ts";
import {
  type RebuildReport,
  raiseTokensEntry,
  rebuildShard,
} from "../../../../src/engine/shard/rebuild/rebuild.ts";
import { bootstrapLogStart } from "../../../../src/engine/shard/recovery.ts";
import { encodeLogEntry, LogStore } from "../../../../src/engine/shard/replication/log-store.ts";
import type { Kv } from "../../../../src/engine/storage/kv.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { Stream } from "../../../sim/random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";
import { openShards } from "../../server/router/shards.ts";
import { KeyedShard, keyed } from "../queue/keyed-shard.ts";

type Rows = ReadonlyMap<string, Buffer>;

const self = toStoreId(77);
const first = bootstrapLogStart([self], []);
let whole: Rows;

const disk = new VirtualDisk({ unit: () => 0.5, schedule: (done) => setImmediate(done) });
let stores = 0;

function emptyStore(): Promise<Kv> {
  return createMemoryKv(disk, `/store-${stores++}`, { createIfMissing: true });
}

async function storeOf(rows: Rows): Promise<Kv> {
  const kv = await emptyStore();
  const batch = kv.batch();
  for (const [key, value] of rows) batch.put(keyBytes(key), value);
  await batch.write();
  return kv;
}

async function rowsOf(kv: Kv): Promise<Map<string, Buffer>> {
  const all = { gte: Buffer.alloc(0), lt: Buffer.alloc(64, 0xff), limit: 1_000_000 };
  const rows = await kv.range(all);
  return new Map(rows.map(({ key, value }) => [key.toString("latin1"), value]));
}

before(async () => {
  const shards = await openShards(1);
  const [kv] = shards.stores as [Kv];
  const many = (queue: string, count: number, more = {}) =>
    shards.create(
      "t",
      Array.from({ length: count }, () => ({ queue, ...more })),
      "x".repeat(600),
    );
  await many("a", 300, { maxAttempts: 1 });
  await many("b", 40, { priority: 7 });
  await many("c", 30, { delayMs: 3_600_000 });
  for (let i = 0; i < 10; i++) await shards.create("u", [{ queue: "a" }], "small");
  for (let i = 0; i < 10; i++) {
    await shards.create("u", [{ queue: "a", idempotencyKey: `k${i}` }], "x".repeat(600));
  }
  for (const [queue, count] of [
    ["a", 120],
    ["b", 20],
  ] as const) {
    for (const grant of await shards.claim("t", queue, count)) {
      await shards.settle("t", (batch) => {
        for (let i = 0; i < grant.count; i++) {
          if (i % 4 === 0) batch.complete(grant.ids, 16 * i, grant.leaseToken, Buffer.from("9"));
          if (i % 4 === 1) batch.nack(grant.ids, 16 * i, grant.leaseToken, 0, "no");
          if (i % 4 === 2) batch.abandon(grant.ids, 16 * i, grant.leaseToken);
        }
      });
    }
  }
  for (const grant of await shards.claim("u", "a", 15)) {
    await shards.settle("u", (batch) =>
      batch.complete(grant.ids, 0, grant.leaseToken, Buffer.from("9")),
    );
  }
  await shards.close();
  whole = await rowsOf(kv);
});

after(() => {
  whole = new Map();
});

interface Built {
  readonly kv: Kv;
  readonly report: RebuildReport;
  readonly asides: number;
}

async function rebuild(rows: Rows, fence = { index: 0, term: 0 }): Promise<Built> {
  const source = await storeOf(rows);
  const kv = await emptyStore();
  let batch = kv.batch();
  let asides = 0;
  const sink = {
    put: (key: Uint8Array, value: Uint8Array) => batch.put(key, value),
    maybeFlush: async () => {
      await batch.write();
      batch = kv.batch();
    },
  };
  const report = await rebuildShard(source, sink, {
    registry: moduleRegistry,
    group: { membership: { ...emptyMembership, voters: [self] }, members: [] },
    first: { index: first.compactedIndex, term: first.compactedTerm },
    fence,
    term: 3,
    quarantine: () => asides++,
  });
  await batch.write();
  return { kv, report, asides };
}

/**
 * Checks that rows and counters agree, and that the log continues from the rows to the last entry.
 */
async function check({ kv, report }: Built): Promise<void> {
  const { state, applied } = await readState(kv, first, moduleRegistry);
  assert.deepEqual(applied, report.applied);
  const stored = [...(await rowsOf(kv))];
  checkInvariants(state, exportRows(state, stored, moduleRegistry), moduleRegistry);
  const log = await LogStore.open(kv, { term: 9, vote: 0 } as never, applied.index, first);
  assert.equal(log.lastIndex(), report.last.index);
  assert.deepEqual(log.initialState().membership.voters, [self]);
}

describe("a shard's store", () => {
  test("that is complete stays unchanged, except for the log's end", async () => {
    const built = await rebuild(whole);
    await check(built);
    const { report } = built;
    assert.equal(report.isPointLost, false);
    assert.deepEqual(
      [report.tasks, report.queues, built.asides],
      [390, 4, 0],
      "all tasks in all queues",
    );
    const lost = [report.withoutPayload, report.withoutState, report.withoutResult];
    assert.deepEqual([...lost, report.missingRows, report.strayRows], [0, 0, 0, 0, 0]);
    const rows = await rowsOf(built.kv);
    for (const [key, value] of whole) {
      if (key.startsWith(prefixes.log) || key.startsWith(prefixes.meta)) continue;
      assert.ok(rows.get(key)?.equals(value), Buffer.from(key, "latin1").toString("hex"));
    }
  });

  for (let seed = 1; seed <= 60; seed++) {
    test(`with randomly removed rows becomes consistent: seed ${seed}`, async () => {
      const stream = new Stream(seed, "rows");
      const share = stream.pick([0.01, 0.1, 0.5]);
      const rows = new Map([...whole].filter(() => stream.unit() > share));
      const built = await rebuild(rows);
      await check(built);
      assert.ok(built.report.tasks <= 390);
    });
  }

  test("without its counters starts with higher numbers than before, and applies nothing twice", async () => {
    const rows = new Map([...whole].filter(([key]) => key !== `${prefixes.meta}state`));
    const built = await rebuild(rows, { index: 5000, term: 4 });
    await check(built);
    const { report } = built;
    assert.equal(report.isPointLost, true);
    assert.ok(report.applied.index > 5000);
    const { state } = await readState(built.kv, first, moduleRegistry);
    assert.ok(state.counters.tokenOffset >= 2 ** 30);
    assert.ok(state.counters.nextSeq > report.maxSeq && state.counters.nextQueueId > 4);
  });

  test("with counters older than its rows is treated like one without counters", async () => {
    const older = new Map(whole);
    const key = `${prefixes.meta}state`;
    const row = Buffer.from(whole.get(key) as Buffer);
    row.fill(0, 17, 23);
    older.set(key, row);
    assert.equal((await rebuild(older)).report.isPointLost, true);
  });

  test("sets unreadable rows aside, and counts what is lost with them", async () => {
    const rows = new Map(whole);
    const runs = [...rows.keys()].filter((key) => key.startsWith(prefixes.block));
    const payloads = [...rows.keys()].filter((key) => key.startsWith(prefixes.payload));
    rows.set(runs[0] as string, Buffer.from("no run"));
    rows.delete(payloads.at(-1) as string);
    const built = await rebuild(rows);
    await check(built);
    const { brokenRuns, withoutQueue, withoutPayload, withoutState } = built.report;
    assert.deepEqual([brokenRuns, withoutQueue], [1, 0]);
    assert.ok(withoutPayload > 0 && withoutState > 0);
    assert.ok(built.asides >= 3);
  });

  test("truncates its log at the first gap, and reports the loss", async () => {
    const rows = new Map(whole);
    const { report: before } = await rebuild(rows);
    const keyAt = (index: number) => {
      const key = Buffer.alloc(9);
      key.write(prefixes.log);
      key.writeBigUInt64BE(BigInt(index), 1);
      return key.toString("latin1");
    };
    const { index, term } = before.applied;
    for (const at of [1, 2, 4, 5]) {
      rows.set(
        keyAt(index + at),
        encodeLogEntry(raiseTokensEntry(moduleRegistry, index + at, term, 0)),
      );
    }
    const built = await rebuild(rows, { index: index + 9, term: 1 });
    await check(built);
    assert.equal(built.report.last.index, index + 3, "two entries and the one that raises tokens");
    assert.equal(built.report.lastKnown, index + 9);
    assert.deepEqual(built.report.gaps.at(-1), { from: index + 3, to: index + 3 });
  });
});

describe("a store with keyed tasks", () => {
  function savedRows({ engine }: KeyedShard): Promise<Map<string, Buffer>> {
    engine.checkpoint();
    return rowsOf(engine.kv);
  }

  const only = (rows: Rows, ...wanted: string[]) =>
    [...rows].filter(([key]) => wanted.includes(key.charAt(0)));

  /** Rebuilds and checks a store, and starts a shard on it. */
  async function recover(rows: Rows, now: number) {
    const built = await rebuild(rows);
    await check(built);
    const shard = new KeyedShard();
    const rebuilt = await rowsOf(built.kv);
    for (const [key, row] of rebuilt) shard.engine.kv.rows.put(key, row);
    await shard.engine.open();
    shard.now = now;
    return { shard, rebuilt, report: built.report };
  }

  /** Returns a shard with the blocks [0, 1, 2] and [3, 4], from which task 1 was purged. */
  async function withTwoBlocks(): Promise<KeyedShard> {
    const shard = new KeyedShard();
    await shard.add([0, 1, 2]);
    await shard.advance(1000);
    await shard.add([3, 4]);
    await shard.purge(keyed(1));
    return shard;
  }

  test("gets back its id rows and its erasure rows", async () => {
    const source = await withTwoBlocks();
    const rows = await savedRows(source);
    const lost = only(rows, prefixes.id, prefixes.retention);
    for (const [key] of lost) rows.delete(key);
    const { shard, rebuilt, report } = await recover(rows, source.now);
    assert.deepEqual(only(rebuilt, prefixes.id, prefixes.retention), lost);
    assert.deepEqual([report.missingRows, report.strayRows, report.duplicateIds], [5, 0, 0]);
    assert.deepEqual(await shard.add([0, 1]), [taskExists, 0]);
    await shard.advance(120_000);
    assert.deepEqual(shard.rows(prefixes.retention), []);
  });

  for (const prefix of [prefixes.block, prefixes.payload]) {
    test(`frees the ids of an open block whose row ${prefix} is missing`, async () => {
      const source = await withTwoBlocks();
      const rows = await savedRows(source);
      rows.delete(prefix + source.placeOf(keyed(3)).block.key);
      const { shard } = await recover(rows, source.now + 1);
      assert.deepEqual(await shard.add([2, 3, 4]), [taskExists, 0, 0]);
      assert.deepEqual(await shard.drain(), [0, 2, 3, 4]);
    });
  }

  for (const idRows of ["current", "outdated", "missing"]) {
    test(`keeps the newer of two tasks with one id, if the id rows are ${idRows}`, async () => {
      const source = new KeyedShard();
      await source.add([0, 1]);
      await source.add([2], { priority: 1 });
      const outdated = await savedRows(source);
      await source.purge(keyed(0), keyed(2));
      await source.advance(1000);
      await source.add([10, 12], { key: keyed(0).key + keyed(2).key });
      const current = await savedRows(source);
      const rows = new Map([...current, ...only(outdated, prefixes.block, prefixes.payload)]);
      for (const [key, row] of only(outdated, prefixes.id)) {
        if (idRows === "outdated") rows.set(key, row);
        if (idRows === "missing") rows.delete(key);
      }
      const { shard, report } = await recover(rows, source.now);
      assert.deepEqual([report.tasks, report.duplicateIds], [3, 2]);
      await shard.advance(0);
      assert.ok(
        only(await savedRows(shard), prefixes.payload).every(([, row]) => !row.includes("<0>")),
      );
      assert.deepEqual(await shard.drain(), [1, 10, 12]);
    });
  }
});
