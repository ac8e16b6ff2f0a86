/** Changes the payload and the attributes of a task, by rewriting the records of its block. */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer, ByteWriter } from "../../../common/base/bytes.ts";
import { field, nullable, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { mergeAttributes } from "../../../common/base/task/attributes.ts";
import { attributesIn, withAttributes } from "../../../common/base/task/metadata.ts";
import { footprintOfBytes } from "../footprint.ts";
import type { CommandType, QueueModule } from "../module.ts";
import { col, type TaskBlock, taskState } from "../state/block.ts";
import type { State } from "../state/state.ts";
import { encodeTaskRecord, RecordCursor } from "../state/task-record.ts";
import { fitsInline } from "./create.ts";
import { prefetchBlock } from "./task-refs.ts";

export interface RecordEdit {
  /** Replaces the payload. The caller has checked its size. */
  readonly payload?: Uint8Array | undefined;
  /** The text of a valid JSON object, which is merged into the attributes (`mergeAttributes`). */
  readonly attributes?: string | undefined;
}

/**
 * Updates a task in any state. It logs no event.
 * @returns 0, or `payload_too_large` if the attributes or the block would be too large, in which case
 *   nothing has changed
 */
export function updateTask(
  state: State,
  block: TaskBlock,
  offset: number,
  update: RecordEdit,
): number {
  if (update.payload === undefined && update.attributes === undefined) return 0;
  const records = updatedRecords(storedRecords(state, block), offset, update);
  if (records === null) return errorCodes.payload_too_large.number;
  const growth = records.length - block.recordBytes;
  block.set(col.SIZE, offset, block.get(col.SIZE, offset) + growth);
  const isInline = block.inlineRecords !== null && fitsInline(block, records);
  if (!isInline) state.overlay.replace(block.payloadKey, records);
  state.blockBytes -= block.memoryBytes;
  block.inlineRecords = isInline ? state.kept.copy(records) : null;
  state.blockBytes += block.memoryBytes;
  block.recordBytes = records.length;
  block.recordOffset = 0;
  block.recordAt = 0;
  block.recordUpdates++;
  state.recordUpdates++;
  state.touch(block);
  return 0;
}

/** Returns the current records of a block, without a prefetch. */
export function storedRecords(state: State, block: TaskBlock): Buffer {
  const row = block.inlineRecords ?? state.readRow(block.payloadKey);
  assert(row !== undefined, "a block has its records", block.count);
  return asBuffer(row);
}

/**
 * Returns a block's records after an update, or null if they would be too large. It changes nothing,
 * so a transaction can check its updates with it first.
 */
export function updatedRecords(records: Buffer, offset: number, update: RecordEdit): Buffer | null {
  const cursor = new RecordCursor(records);
  for (let i = 0; i <= offset; i++) cursor.next();
  let metadata = cursor.metadata();
  if (update.attributes !== undefined) {
    const merged = mergeAttributes(attributesIn(metadata), update.attributes);
    if (merged !== undefined && Buffer.byteLength(merged) > constants.attributesBytes) return null;
    metadata = withAttributes(metadata, merged);
  }
  const { maxAttempts, delayMs, runAtMs } = cursor;
  const payload = update.payload ?? records.subarray(cursor.payloadFrom, cursor.payloadTo);
  const others = records.length - cursor.size;
  // 64 bytes hold the record's header, so the buffer never grows.
  const out = new ByteWriter(others + payload.length + (metadata?.length ?? 0) + 64);
  out.range(records, 0, cursor.at - cursor.size);
  encodeTaskRecord(out, { maxAttempts, delayMs, runAtMs, metadata }, payload, 0, payload.length);
  out.range(records, cursor.at, records.length);
  return out.length > Math.max(records.length, constants.blockBytes) ? null : out.finish();
}

export interface UpdateTaskCommand {
  readonly kind: "updateTask";
  readonly tenant: string;
  readonly blockKey: string;
  readonly offset: number;
  /** See `RecordEdit`; null = unchanged. */
  readonly payload: Buffer | null;
  readonly attributes: string | null;
}

export interface UpdateTaskResult {
  readonly kind: "taskUpdated";
  /** 0, `not_found` or `payload_too_large`. */
  readonly code: number;
}

const updateTaskCommand: CommandType<UpdateTaskCommand, UpdateTaskResult> = {
  ...structCodec<UpdateTaskCommand>("updateTask", {
    tenant: field.latin1,
    blockKey: field.latin1,
    offset: field.u8,
    payload: nullable(field.sized),
    attributes: nullable(field.utf8),
  }),
  number: 10,
  admission(state, { blockKey, payload, attributes }) {
    const rewritten = state.block(blockKey)?.recordBytes ?? 0;
    return footprintOfBytes(rewritten + (payload?.length ?? 0) + (attributes?.length ?? 0));
  },
  prefetch: (state, { blockKey }) => prefetchBlock(state, blockKey, null),
  apply(state, { tenant, blockKey, offset, payload, attributes }) {
    const block = state.block(blockKey);
    const isOwn = block?.queue.tenant.name === tenant && offset < block.count;
    if (!isOwn || block.get(col.STATE, offset) === taskState.removed) {
      return { kind: "taskUpdated", code: errorCodes.not_found.number };
    }
    const update = { payload: payload ?? undefined, attributes: attributes ?? undefined };
    const code = updateTask(state, block, offset, update);
    if (code === 0) {
      for (const observer of state.observersOf(block.queue)) observer.taskUpdated?.(block, offset);
    }
    return { kind: "taskUpdated", code };
  },
  result: structCodec<UpdateTaskResult>("taskUpdated", { code: field.u8 }),
};

export const updateModule = { commands: [updateTaskCommand] } as const satisfies QueueModule;
