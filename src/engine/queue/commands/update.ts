/** Rewrites the records of a block: to change a task's payload and attributes, or to erase removed tasks. */

import { ByteWriter } from "../../../common/base/bytes.ts";
import { field, nullable, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { finishSlices } from "../../../common/base/fair-scheduler.ts";
import { payloadDigest } from "../../../common/base/json-hash.ts";
import { exceedsAttributeBytes, mergeAttributes } from "../../../common/base/task/attributes.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { attributesIn, withAttributes } from "../../../common/base/task/metadata.ts";
import { footprintOfData } from "../footprint.ts";
import type { CommandType, QueueModule } from "../module.ts";
import { col, type TaskBlock, taskState } from "../state/block.ts";
import { resultKey, type State } from "../state/state.ts";
import { sizeOfRow } from "../state/stored-bytes.ts";
import {
  encodeRecordHeader,
  encodeTaskRecord,
  payloadAt,
  RecordCursor,
} from "../state/task-record.ts";
import { Transition } from "../transition.ts";
import { withOnlyItems } from "./settle-groups.ts";
import { prefetchedTask, prefetchTask } from "./task-refs.ts";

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
  const before = storedRecords(state, block);
  const records = updatedRecords(before, offset, update);
  if (records === null) return errorCodes.payload_too_large.number;
  if (update.payload && block.isRepeatable && block.getOptional(col.CREATED_DIGEST, offset) === 0) {
    const digest = finishSlices(payloadDigest(payloadAt(before, offset)));
    state.setOptional(block, col.CREATED_DIGEST, offset, digest);
  }
  block.set(col.SIZE, offset, block.get(col.SIZE, offset) + records.length - before.length);
  replaceRecords(state, block, records);
  if (block.get(col.STATE, offset) === taskState.leased) {
    const token = block.get(col.TOKEN, offset);
    state.events.leaseCanceled(block, offset, token, block.workerOf(offset), "update");
  }
  return 0;
}

const emptyRecord = { maxAttempts: 0, delayMs: 0, runAtMs: 0, metadata: null };

/**
 * Empties the records and the results that a block's removed tasks have left beside the others'.
 * @param bytesMax - the bytes of results after which it stops; the erasure then stays due
 * @returns the bytes of results that it has read
 */
export function eraseRemoved(state: State, block: TaskBlock, bytesMax: number): number {
  if (block.erasedResultRow === 0) eraseRecords(state, block);
  const resultRows = new Map<number, Set<number>>();
  for (let i = 0; i < block.count; i++) {
    const reference = block.get(col.RESULT, i);
    const row = Math.floor(reference / 256);
    if (row > block.erasedResultRow)
      resultRows.set(row, (resultRows.get(row) ?? new Set()).add(reference % 256));
  }
  state.touch(block);
  let bytes = 0;
  for (const [number, indexes] of [...resultRows].sort(([a], [b]) => a - b)) {
    if (bytes >= bytesMax) return bytes;
    const before = state.requireRow(resultKey(number));
    const row = withOnlyItems(before, indexes);
    if (row.length < before.length) shrinkResults(state, block, number, row, before);
    block.erasedResultRow = number;
    bytes += before.length;
  }
  const transition = new Transition(state, block);
  transition.endErasure();
  transition.commit();
  return bytes;
}

function shrinkResults(
  state: State,
  block: TaskBlock,
  number: number,
  row: Buffer,
  before: Buffer,
): void {
  const key = resultKey(number);
  state.overlay.replace(key, row);
  state.stored.chargeQueue(block.queue, row.length - before.length);
  for (let i = 0; i < block.count; i++) {
    if (Math.floor(block.get(col.RESULT, i) / 256) === number)
      block.set(col.RESULT_BYTES, i, sizeOfRow(key, row));
  }
}

function eraseRecords(state: State, block: TaskBlock): void {
  const cursor = new RecordCursor(storedRecords(state, block));
  const out = new ByteWriter(cursor.end);
  for (let i = 0; i < block.count; i++) {
    cursor.next();
    if (block.get(col.STATE, i) === taskState.removed) encodeRecordHeader(out, emptyRecord, 0);
    else out.range(cursor.records, cursor.at - cursor.size, cursor.at);
  }
  replaceRecords(state, block, out.copy());
}

function replaceRecords(state: State, block: TaskBlock, records: Buffer): void {
  state.overlay.replace(block.payloadKey, records);
  state.stored.chargeQueue(block.queue, records.length - block.recordBytes);
  block.recordBytes = records.length;
  block.recordOffset = 0;
  block.recordAt = 0;
  block.recordUpdates++;
  state.recordUpdates++;
  state.touch(block);
}

/** Returns the current records of a block, without a prefetch. */
export function storedRecords(state: State, block: TaskBlock): Buffer {
  return state.requireRow(block.payloadKey);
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
    if (merged !== undefined && exceedsAttributeBytes(merged)) return null;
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

export interface UpdateTaskCommand extends TaskAddress {
  readonly kind: "updateTask";
  readonly tenant: string;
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
  // The block's old records stay on disk until a compaction, which no measurement of rows shows.
  admission(state, command) {
    const rewritten = prefetchedTask(state, command)?.block.recordBytes ?? 0;
    return { ...footprintOfData, bytes: 1 + rewritten };
  },
  prefetch: (state, command) => prefetchTask(state, command, null),
  apply(state, command) {
    const task = prefetchedTask(state, command);
    if (!task) return { kind: "taskUpdated", code: errorCodes.not_found.number };
    const { block, offset } = task;
    const { payload, attributes } = command;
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
