import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { MiB } from "../../../../src/common/base/constants/index.ts";
import type { TaskBlock } from "../../../../src/engine/queue/state/block.ts";
import { Overlay } from "../../../../src/engine/queue/state/overlay.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { PayloadCache, RecordReader } from "../../../../src/engine/shard/record-reader.ts";
import type { Kv } from "../../../../src/engine/storage/kv.ts";

const emptyState = () => ({ overlay: new Overlay(), recordUpdates: 0 }) as State;

test("large reads take turns, whatever their size, and small ones do not wait for them", async () => {
  const started: (() => void)[] = [];
  const get = () => new Promise((resolve) => started.push(() => resolve(undefined)));
  const reader = new RecordReader(emptyState(), { get } as unknown as Kv, 2 * MiB);
  const reads = [MiB, MiB, 8 * MiB, MiB, 100].map((recordBytes, i) =>
    reader.read({ payloadKey: `block ${i}`, recordBytes } as TaskBlock),
  );
  for (const concurrent of [3, 1, 1]) {
    await nextIteration();
    assert.equal(started.length, concurrent);
    for (const finish of started.splice(0)) finish();
  }
  await Promise.all(reads);
});

test("records that were read ahead belong to their block, and are bounded", async () => {
  const getMany = async (keys: Buffer[]) => keys.map((key) => Buffer.concat([key], 1000));
  const state = { overlay: new Overlay() } as State;
  const reader = new RecordReader(state, { getMany } as unknown as Kv, MiB);
  const blockOf = (i: number) =>
    ({ payloadKey: `P${i}`, recordBytes: 1000, count: 2, live: 2 }) as TaskBlock;
  const blocks = Array.from({ length: 1000 }, (_, i) => blockOf(i));
  for (let i = 0; i < blocks.length; i += 50) await reader.readAhead(blocks.slice(i, i + 50));
  assert.equal(reader.tryRead(blockOf(999)), undefined, "a new block with the same id");
  assert.equal(reader.tryRead(blocks[998] as TaskBlock)?.toString("latin1", 0, 4), "P998");
  const kept = blocks.filter((block) => reader.tryRead(block)).length;
  assert.ok(kept >= 50 && kept * 1000 <= MiB / 4, `${kept} blocks`);
});

test("large payloads stay in their log entry, whose size counts once against the cache", () => {
  const cache = new PayloadCache(1_000_000);
  const logEntries = Array.from({ length: 12 }, () => Buffer.alloc(100_000));
  for (const [i, entry] of logEntries.entries()) {
    cache.put(`a${i}`, entry.subarray(0, 33_000));
    cache.put(`b${i}`, entry.subarray(33_000, 66_000));
  }
  const kept = logEntries.filter((entry, i) => cache.get(`b${i}`)?.buffer === entry.buffer);
  assert.equal(kept.length, 9);
});

test("a slow read does not replace the records of a new block with the same id", async () => {
  const get = async () => Buffer.from("old");
  const reader = new RecordReader(emptyState(), { get } as unknown as Kv, MiB);
  const read = reader.read({ payloadKey: "P1", recordBytes: 3 } as TaskBlock);
  reader.cache.put("P1", Buffer.from("new"));
  await read;
  assert.equal(reader.cache.get("P1")?.toString(), "new");
});

test("records that are read during an update are not used afterwards", async () => {
  const old = Buffer.from("old");
  const kv = { get: async () => old, getMany: async () => [old] } as unknown as Kv;
  const state = emptyState();
  const reader = new RecordReader(state, kv, MiB);
  const block = {
    payloadKey: "P1",
    recordBytes: 3,
    count: 2,
    live: 2,
    recordUpdates: 0,
  } as TaskBlock;
  const reads = [reader.read(block), reader.readAhead([block])];
  state.recordUpdates++;
  block.recordUpdates++;
  await Promise.all(reads);
  assert.equal(reader.tryRead(block), undefined);
});

test("the grants of a block share one read, unless its records have changed meanwhile", async () => {
  let reads = 0;
  const get = async () => Buffer.from([++reads]);
  const reader = new RecordReader(emptyState(), { get } as unknown as Kv, MiB);
  const block = { payloadKey: "P1", recordBytes: 1, count: 2, recordUpdates: 0 } as TaskBlock;
  const all = [reader.read(block), reader.read(block)];
  block.recordBytes++;
  all.push(reader.read(block));
  block.recordUpdates++;
  all.push(reader.read(block));
  assert.equal((await Promise.all(all)).map((records) => records?.[0]).join(), "1,1,2,3");
});
