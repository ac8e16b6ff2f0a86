/** Derives the rows of parts from the blocks, for `quorumq recover` and for the invariant checks. */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import { type Codec, encodeRow } from "../../../common/base/codec.ts";
import type { BlockRebuilder, PutRow } from "../../../engine/queue/module.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { prefixes } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  type BatchCounts,
  batchBlocksPrefix,
  batchCountsCodec,
  batchEntryOf,
  batchesOf,
  batchKeyOf,
  batchPartCodec,
  batchPrefixes,
  batchQueuesCodec,
  batchRecordCodec,
  batchRevisionsCodec,
  emptyBatchCounts,
  withBatchQueue,
} from "./state.ts";

/** A part keeps its `total`, so lost tasks count as purged, and the batch does not succeed. */
export class BatchRebuilder implements BlockRebuilder {
  readonly parts = new Map<string, { counts: BatchCounts; queues: readonly string[] }>();
  private readonly put: PutRow;

  constructor(put: PutRow) {
    this.put = put;
  }

  add(block: TaskBlock): void {
    if (ownerIdOf(block, "batch") === null) return;
    const key = batchKeyOf(block);
    const part = this.parts.get(key) ?? { counts: emptyBatchCounts(), queues: [] };
    this.parts.set(key, part);
    part.queues = withBatchQueue(part.queues, block.queue.name);
    part.counts.blocks++;
    for (let i = 0; i < block.count; i++) {
      const state = block.get(col.STATE, i);
      if (state !== taskState.removed) (part.counts.tasks[state] as number)++;
    }
    this.put(batchBlocksPrefix(key) + batchEntryOf(block), Buffer.alloc(0));
  }

  finish(): void {
    for (const [key, { counts, queues }] of this.parts) {
      this.put(batchPrefixes.counts + key, encodeRow(batchCountsCodec, counts));
      // The stored row replaces it, unless that is lost.
      this.put(batchPrefixes.queues + key, encodeRow(batchQueuesCodec, queues));
    }
  }
}

const keptRows = new Map<string, Codec<unknown>>([
  [batchPrefixes.revisions, batchRevisionsCodec],
  [batchPrefixes.part, batchPartCodec],
  [batchPrefixes.record, batchRecordCodec],
]);

/** Keeps the rows that `BatchRebuilder` does not write. @throws DecodeError */
export function recoverResidentRow(key: string, row: Buffer, put: PutRow): void {
  if (keptRows.get(key.slice(0, 2))?.read(new ByteReader(row))) put(key, row);
}

/** Checks that the parts agree with the blocks, and what is in memory with the rows. */
export function checkBatches(state: State, rows: ReadonlyMap<string, Uint8Array>): void {
  const { parts, records, sweeping } = batchesOf(state);
  const wanted = new Set<string>();
  const rebuilder = new BatchRebuilder((key) => wanted.add(key));
  for (const [key, row] of parts.size > 0 ? rows : []) {
    if (!key.startsWith(prefixes.block)) continue;
    rebuilder.add(decodeBlock(key.slice(1), asBuffer(row), (id) => state.queues.get(id)));
  }
  const matches = <T>(codec: Codec<T>, value: T, row: Uint8Array | undefined) =>
    row !== undefined && encodeRow(codec, value).equals(row);
  for (const key of rebuilder.parts.keys()) assert(parts.has(key), "a member has a part", key);
  for (const [key, part] of parts) {
    const counted = rebuilder.parts.get(key)?.counts ?? emptyBatchCounts();
    const isCounted = matches(batchCountsCodec, part.counts, encodeRow(batchCountsCodec, counted));
    assert(isCounted, "a part counts its tasks", key, `${part.counts.tasks}`, `${counted.tasks}`);
    assert(sweeping.has(part) === (part.row.sweep !== "none"), "a sweep is scheduled", key);
  }
  for (const key of wanted) assert(rows.has(key), "a member's block is indexed", key);
  for (const [rowKey, row] of rows) {
    const [prefix, key] = [rowKey.slice(0, 2), rowKey.slice(2)];
    const [part, record] = [parts.get(key), records.byKey.get(key)];
    let isValid = true;
    if (prefix === batchPrefixes.block) isValid = wanted.has(rowKey);
    else if (prefix === batchPrefixes.counts)
      isValid = !!part && matches(batchCountsCodec, part.counts, row);
    else if (prefix === batchPrefixes.part)
      isValid = !!part && matches(batchPartCodec, part.row, row);
    else if (prefix === batchPrefixes.record)
      isValid = !!record && matches(batchRecordCodec, record.row, row);
    assert(isValid, "a row of a batch matches the state", rowKey);
  }
}
