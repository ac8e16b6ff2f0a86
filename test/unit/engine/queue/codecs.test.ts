import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import { ByteWriter, DecodeError } from "../../../../src/common/base/bytes.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { backoffPolicies } from "../../../../src/common/base/task/backoff-policies.ts";
import { derivedBlockKey } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { EntryReader, EntryWriter } from "../../../../src/engine/queue/command-codec.ts";
import type { Command } from "../../../../src/engine/queue/registry.ts";
import {
  columnCount,
  columnCountMax,
  keyedItemBytes,
  TaskBlock,
  taskState,
} from "../../../../src/engine/queue/state/block.ts";
import {
  decodeBlock,
  encodeBlock,
  statesInRow,
} from "../../../../src/engine/queue/state/block-codec.ts";
import { Queue, Tenant } from "../../../../src/engine/queue/state/queue.ts";
import {
  encodeTaskRecord,
  RecordCursor,
  type RecordHeader,
} from "../../../../src/engine/queue/state/task-record.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { blockKeyOf } from "./ops.ts";

/** Objects with a prototype, as the code creates them. */
const plain = <T>(model: { [K in keyof T]: fc.Arbitrary<T[K]> }) =>
  fc.record<T>(model, { noNullPrototype: true });
const bytes = (maxLength: number) => fc.uint8Array({ maxLength }).map((b) => Buffer.from(b));
const name = fc.stringMatching(/^[A-Za-z0-9._:-]{1,128}$/);
const tenant = fc.stringMatching(/^[a-z0-9][a-z0-9-]{0,62}$/);
const worker = fc.string({ unit: "grapheme", maxLength: 40 });
const blockKey = fc.constantFrom(14, 16).map((size) => "\xf7".repeat(size));
const u16 = fc.nat({ max: 65_535 });
const ms = fc.nat({ max: 2 ** 47 });

const settings = plain({
  backoffPolicy: fc.constantFrom(...backoffPolicies),
  backoffBaseMs: ms,
  backoffMaxMs: ms,
  doneRetentionMs: ms,
  failedRetentionMs: ms,
});
const ids = fc.nat({ max: 5 }).map((n) => Buffer.alloc(16 * n, 9));
const group = fc
  .record({ count: fc.integer({ min: 1, max: 256 }), isKeyed: fc.boolean() })
  .chain(({ count, isKeyed }) =>
    plain({
      queue: name,
      priority: fc.nat({ max: 9 }),
      count: fc.constant(count),
      key: fc.constant(Buffer.alloc(isKeyed ? 16 * count : 14, 7)),
      isRepeatable: fc.boolean(),
      records: bytes(300),
      rules: fc.option(bytes(30).filter(({ length }) => length > 0)),
    }),
  );
const create = fc.tuple(tenant, fc.array(group, { minLength: 1, maxLength: 3 })).map(
  ([own, groups]): Command => ({
    kind: "create",
    tenant: own,
    count: groups.reduce((sum, { count }) => sum + count, 0),
    groups: groups.map((one) => ({ ...one, tenant: own })),
  }),
);
const command: fc.Arbitrary<Command> = fc.oneof(
  create,
  plain({
    kind: fc.constant("claim" as const),
    tenant,
    queues: fc.option(fc.array(name, { maxLength: 5 })),
    count: fc.integer({ min: 1, max: 1000 }),
    bytesMax: fc.nat({ max: constants.claimHttpBytes }),
    leaseMs: fc.nat({ max: constants.leaseSecondsMax * 1000 }),
    workerId: worker,
    usesDefaultLease: fc.boolean(),
  }),
  plain({
    kind: fc.constant("settle" as const),
    tenant,
    workerId: worker,
    count: fc.nat({ max: constants.sliceTasks }),
    groups: bytes(300),
  }),
  plain({ kind: fc.constant("cancel" as const), tenant, blockKey, offset: fc.nat({ max: 255 }) }),
  plain({ kind: fc.constant("expire" as const), limit: u16 }),
  plain({
    kind: fc.constant("retry" as const),
    tenant,
    queue: name,
    ids,
    states: u16,
    failureReason: fc.nat(3),
    fromMs: fc.nat(),
    toMs: fc.nat(),
  }),
  fc.record(
    {
      kind: fc.constant("settle" as const),
      tenant,
      workerId: worker,
      count: fc.constant(2),
      groups: bytes(300),
      costs: fc.tuple(u16, u16),
      exceptions: fc.tuple(bytes(20), bytes(20)),
      reports: fc.tuple(bytes(20), bytes(20)),
    },
    { requiredKeys: ["kind", "tenant", "workerId", "count", "groups"], noNullPrototype: true },
  ),
  plain({
    kind: fc.constant("purge" as const),
    tenant,
    queue: name,
    ids,
    states: u16,
    failureReason: fc.nat(3),
  }),
  plain({ kind: fc.constant("pause" as const), tenant, queue: name, paused: fc.boolean() }),
  plain({
    kind: fc.constant("setQueue" as const),
    tenant,
    queue: name,
    settings: fc.option(fc.constantFrom({}, { maxAttempts: 3, maxCrashes: 1, leaseSeconds: 2.5 })),
  }),
  plain({ kind: fc.constant("configure" as const), settings }),
  fc.constant({ kind: "raiseTokens" as const }),
  plain({ kind: fc.constant("raiseLevel" as const), level: fc.nat() }),
  plain({
    kind: fc.constant("dropQueues" as const),
    ids: fc.array(fc.nat({ max: 0xffff_ffff }), { maxLength: 1000 }),
  }),
);

function readAll(entry: Buffer): Command[] {
  const reader = new EntryReader(moduleRegistry, entry);
  const commands: Command[] = [];
  for (let next = reader.next(); next; next = reader.next()) commands.push(next);
  return commands;
}

describe("entries", () => {
  it("decode to every command, in order, and the leader's time", async () => {
    await fc.assert(
      fc.property(ms, fc.array(command, { maxLength: 8 }), (timeMs, commands) => {
        const writer = new EntryWriter(moduleRegistry, timeMs, 16);
        for (const one of commands) writer.add(one);
        assert.equal(writer.count, commands.length);
        const entry = writer.finish();
        assert.equal(new EntryReader(moduleRegistry, entry).timeMs, timeMs);
        assert.deepEqual(readAll(entry), commands);
      }),
    );
  });

  it("rejects an entry that is truncated anywhere, or has trailing bytes", () => {
    const writer = new EntryWriter(moduleRegistry, 5, 16);
    writer.add({ kind: "pause", tenant: "acme", queue: "mail", paused: true });
    writer.add({ kind: "expire", limit: 10 });
    const entry = writer.finish();
    for (let size = 0; size < entry.length; size++) {
      assert.throws(() => readAll(entry.subarray(0, size)), DecodeError, `${size} bytes`);
    }
    assert.throws(() => readAll(Buffer.concat([entry, Buffer.alloc(1)])), DecodeError);
  });

  it("stops at another version, unknown flags and unknown commands", () => {
    const entry = Buffer.from(new EntryWriter(moduleRegistry, 5, 16).finish());
    for (const at of [0, 1]) {
      const other = Buffer.from(entry);
      other[at] = 77;
      assert.throws(() => readAll(other), DecodeError);
    }
    const writer = new EntryWriter(moduleRegistry, 5, 16);
    writer.add({ kind: "raiseTokens" });
    const unknown = Buffer.from(writer.finish());
    unknown[10] = 99;
    assert.throws(() => readAll(unknown), DecodeError);
  });

  it("holds at most as many commands as a lease token can number", () => {
    const writer = new EntryWriter(moduleRegistry, 5, 1 << 16);
    for (let i = 0; i < 4096; i++) writer.add({ kind: "expire", limit: 1 });
    assert.throws(() => writer.add({ kind: "expire", limit: 1 }), /commands in an entry/);
  });
});

const record: fc.Arbitrary<{ task: RecordHeader; payload: Buffer }> = plain({
  task: plain({
    maxAttempts: fc.integer({ min: 1, max: 1000 }),
    delayMs: fc.oneof(fc.constant(0), ms),
    runAtMs: fc.oneof(fc.constant(0), ms),
    metadata: fc.option(bytes(300).filter(({ length }) => length > 0)),
  }),
  payload: bytes(200),
});

describe("task records", () => {
  it("decodes every record of a block", async () => {
    await fc.assert(
      fc.property(fc.array(record, { minLength: 1, maxLength: 6 }), (records) => {
        const out = new ByteWriter(16);
        for (const { task, payload } of records) {
          encodeTaskRecord(
            out,
            task,
            Buffer.concat([Buffer.of(1), payload]),
            1,
            payload.length + 1,
          );
        }
        const block = out.finish();
        const cursor = new RecordCursor(block);
        let from = 0;
        for (const { task, payload } of records) {
          cursor.next();
          assert.equal(cursor.maxAttempts, task.maxAttempts);
          assert.equal(cursor.runAtMs, task.runAtMs);
          assert.equal(cursor.delayMs, task.runAtMs > 0 ? 0 : task.delayMs);
          assert.deepEqual(cursor.metadata(), task.metadata);
          assert.deepEqual(block.subarray(cursor.payloadFrom, cursor.payloadTo), payload);
          from += cursor.size;
          assert.equal(cursor.at, from);
        }
        assert.equal(from, block.length);
        assert.throws(() => cursor.next(), DecodeError);
      }),
    );
  });

  it("rejects records that are truncated anywhere", () => {
    const out = new ByteWriter(16);
    const metadata = encodeMetadata({ webhook: "https://example.com/hook" });
    const task = { maxAttempts: 5, delayMs: 9, runAtMs: 0, metadata };
    encodeTaskRecord(out, task, Buffer.alloc(200), 0, 200);
    const block = out.finish();
    for (let size = 0; size < block.length; size++) {
      assert.throws(() => new RecordCursor(block, 0, size).next(), DecodeError, `${size} bytes`);
    }
  });
});

describe("block rows", () => {
  const queue = new Queue(7, new Tenant("acme"), "mail");
  const value = fc.oneof(fc.constant(0), fc.nat({ max: 300 }), fc.nat({ max: 2 ** 52 }));
  const column = (count: number) =>
    fc.oneof(
      value.map((one) => new Array<number>(count).fill(one)),
      fc.array(value, { minLength: count, maxLength: count }),
    );
  const block = fc.integer({ min: 1, max: 256 }).chain((count) =>
    plain({
      columns: fc.array(column(count), { minLength: columnCount, maxLength: columnCount }),
      states: fc.array(fc.nat({ max: 7 }), { minLength: count, maxLength: count }),
      holders: fc.array(fc.nat({ max: 4 }), { minLength: count, maxLength: count }),
      workers: fc.uniqueArray(fc.string({ unit: "grapheme", minLength: 1, maxLength: 9 }), {
        minLength: 4,
        maxLength: 4,
      }),
      isRepeatable: fc.boolean(),
      ids: fc.option(bytes(50).map((some) => Buffer.alloc(count * keyedItemBytes, `${some}.`))),
      eraseAt: ms,
      priority: fc.nat({ max: 9 }),
      createdAt: ms,
    }),
  );

  const plainFields = { key: blockKeyOf(1, false), queue, isRepeatable: false, ids: null };

  it("rejects unknown columns", () => {
    const columns = new Float64Array(columnCount).fill(1);
    const fields = { ...plainFields, count: 1, capacity: 1, priority: 0, createdAt: 1 };
    const one = new TaskBlock({ ...fields, columns, recordBytes: 3 });
    one.workers = ["w"];
    const out = new ByteWriter(256);
    encodeBlock(out, one);
    // The number of columns follows queue id, priority, count and time.
    const row = out.finish();
    const withColumns = (count: number) =>
      Buffer.concat([row.subarray(0, 13), Buffer.of(count), row.subarray(14)]);
    assert.equal(row[13], columnCount);
    const found = decodeBlock(one.key, withColumns(columnCount), () => queue);
    assert.deepEqual(found.columns, one.columns);
    const later = new RegExp(`${columnCountMax + 1} columns: a later release wrote it`, "u");
    const more = withColumns(columnCountMax + 1);
    assert.throws(() => decodeBlock(one.key, more, () => queue), later);
  });

  it("decodes every column, worker and id, and counts the remaining tasks", async () => {
    await fc.assert(
      fc.property(block, ({ columns, states, holders, workers, ...rest }) => {
        const count = states.length;
        columns[0] = states;
        columns[6] = holders;
        const before = new TaskBlock({
          key: derivedBlockKey(1, 1, 0, rest.ids ? 8 : 7).toString("latin1"),
          count,
          capacity: count,
          queue,
          priority: rest.priority,
          createdAt: rest.createdAt,
          isRepeatable: rest.isRepeatable,
          columns: Float64Array.from(columns.flat()),
          ids: rest.ids,
          recordBytes: 1234,
        });
        before.workers = [...workers];
        before.eraseAt = rest.eraseAt;
        const named = holders.map((_, i) => before.workerOf(i));
        const out = new ByteWriter(16);
        encodeBlock(out, before);
        const after = decodeBlock(before.key, out.copy(), (id) => (id === 7 ? queue : undefined));
        assert.deepEqual(after.columns, before.columns);
        assert.deepEqual(
          holders.map((_, i) => after.workerOf(i)),
          named,
        );
        assert.equal(after.live, states.filter((state) => state !== taskState.removed).length);
        const inRow = states.reduce((mask, state) => mask | (1 << state), 0);
        assert.equal(statesInRow(out.copy()), inRow, "the states without the run");
        const { priority, createdAt, isRepeatable, eraseAt, recordBytes } = after;
        const got = { priority, createdAt, isRepeatable, eraseAt, ids: after.ids, recordBytes };
        assert.deepEqual(got, { ...rest, recordBytes: 1234 });
        const again = new ByteWriter(16);
        encodeBlock(again, after);
        assert.deepEqual(again.finish(), out.finish(), "equal runs have equal rows");
      }),
    );
  });

  it("rejects a row with truncated columns, and one of an unknown queue", () => {
    const columns = new Float64Array(columnCount * 3).map((_, i) => i);
    const fields = { ...plainFields, count: 3, capacity: 3, priority: 1, createdAt: 9 };
    const rest = { columns, recordBytes: 1 };
    const out = new ByteWriter(16);
    const one = new TaskBlock({ ...fields, ...rest });
    one.columns.fill(0, 18, 21);
    encodeBlock(out, one);
    const row = out.finish();
    for (let size = 0; size < row.length; size++) {
      assert.throws(() => decodeBlock("k", row.subarray(0, size), () => queue), DecodeError);
    }
    assert.throws(() => decodeBlock("k", row, () => undefined), DecodeError);
  });

  it("needs few bytes while its tasks have equal values", () => {
    const columns = new Float64Array(columnCount * 256);
    columns.fill(2, 0, 256);
    const fields = { ...plainFields, count: 256, capacity: 256, priority: 1, createdAt: 9 };
    const block256 = new TaskBlock({ ...fields, columns, recordBytes: 30_000 });
    const out = new ByteWriter(16);
    encodeBlock(out, block256);
    assert.ok(out.length <= 60, `${out.length} bytes`);
  });
});
