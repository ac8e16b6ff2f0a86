/**
 * Copies failed tasks to their queue's dead-letter queue. Thousands of tasks with large payloads can
 * fail in one command, so the leader copies them afterwards, in separate commands. The failed tasks
 * stay in their own queue until their retention ends.
 *
 * Copies wait while the node is short of disk space or memory, but not for a quota: the failed tasks
 * count against it too, so a tenant whose quota they fill would never get their copies.
 * Any number of them can wait, because only a window of their rows is in memory.
 */

import { asBuffer, ByteWriter } from "../../../common/base/bytes.ts";
import { field, listOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import {
  originalOnlyFields,
  type TaskFields,
  taskFields,
} from "../../../common/base/task/fields.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { decodeMetadata, encodeMetadata } from "../../../common/base/task/metadata.ts";
import { footprintOfData } from "../footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../module.ts";
import type { Prefetch } from "../prefetch.ts";
import { col, type TaskBlock, taskState } from "../state/block.ts";
import {
  deadLetterPrefix,
  pendingCopies,
  pendingDeadLetters,
  pendingOffsets,
} from "../state/on-finish.ts";
import { type RowRange, rangeAfter, rowKeysIn } from "../state/row-range.ts";
import type { State } from "../state/state.ts";
import { encodeTaskRecord, RecordCursor } from "../state/task-record.ts";
import { createCopy } from "./create.ts";
import { prefetchBlock } from "./task-refs.ts";

export interface CopyDeadLettersCommand {
  readonly kind: "copyDeadLetters";
  /** The keys of the blocks whose failed tasks are copied. Without any, it refills the window. */
  readonly keys: readonly string[];
}

const copyDeadLetters: CommandType<CopyDeadLettersCommand, DoneResult> = {
  ...structCodec<CopyDeadLettersCommand>("copyDeadLetters", { keys: listOf(field.latin1) }),
  number: 11,
  admission: "leader",
  result: doneCodec,
  prefetch(state, { keys }) {
    if (keys.length === 0) {
      const range = nextRange(state);
      return state.loadedRanges.has(range.gte) ? null : [{ kind: "range", ...range }];
    }
    let missing: Prefetch[] | null = null;
    for (const key of keys)
      if (pendingOffsets(state, key)) missing = prefetchRecords(state, key, missing);
    return missing;
  },
  apply(state, { keys }) {
    if (keys.length === 0) refillWindow(state);
    const pending = pendingDeadLetters(state);
    for (const key of keys) {
      const offsets = pendingOffsets(state, key);
      if (!offsets) continue;
      pending.window.delete(key);
      pending.count--;
      state.overlay.remove(deadLetterPrefix + key);
      const block = state.block(key);
      // A failed task may have been retried or removed since.
      const failed = [...offsets].filter(
        (offset) => block?.get(col.STATE, offset) === taskState.failed,
      );
      // The copy of a superseded task would run after the newer payload.
      const copied = failed.filter((offset) => !block?.isSuperseded(offset));
      if (block && copied.length > 0) copyToDeadLetterQueue(state, block, copied);
      if (block) for (const offset of failed) state.releaseTask(block, offset);
    }
    return doneResult;
  },
};

function nextRange(state: State): RowRange {
  const { cursor } = pendingDeadLetters(state);
  return rangeAfter(state.overlay, deadLetterPrefix, cursor, constants.deadLetterWindow);
}

/** Continues from the cursor, because a scan from the start would visit the rows just deleted. */
function refillWindow(state: State): void {
  const pending = pendingDeadLetters(state);
  const range = nextRange(state);
  const rowKeys = rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
  const keys = rowKeys.slice(0, constants.deadLetterWindow).map((rowKey) => rowKey.slice(1));
  pending.window.clear();
  for (const key of keys) pending.window.add(key);
  pending.cursor = keys.at(-1) ?? "";
}

/** Requests the block, and then its payload row. */
function prefetchRecords(state: State, key: string, missing: Prefetch[] | null): Prefetch[] | null {
  const block = state.block(key);
  if (!block) return prefetchBlock(state, key, missing);
  const row = block.payloadKey;
  if (state.isRowLoaded(row)) return missing;
  return [...(missing ?? []), { kind: "row", key: row }];
}

function recordsOf(state: State, { payloadKey: row }: TaskBlock): Buffer {
  const found = state.overlay.get(row) ?? state.loadedRows.get(row);
  return found ? asBuffer(found) : Buffer.alloc(0);
}

function copyToDeadLetterQueue(state: State, block: TaskBlock, failed: readonly number[]): void {
  const { tenant } = block.queue;
  const queue = block.queue.settings?.deadLetterQueue;
  if (queue === undefined) return;
  const out = new ByteWriter(1024);
  const cursor = new RecordCursor(recordsOf(state, block));
  for (let offset = 0; offset < block.count && cursor.at < cursor.records.length; offset++) {
    cursor.next();
    if (!failed.includes(offset)) continue;
    const metadata = copiedMetadata(
      cursor.metadata(),
      formatTaskId(block.idOf(offset, state.home)),
    );
    const record = {
      maxAttempts: cursor.maxAttempts,
      delayMs: 0,
      runAtMs: 0,
      metadata,
    };
    encodeTaskRecord(out, record, cursor.records, cursor.payloadFrom, cursor.payloadTo);
  }
  const { priority, rules } = block;
  const contents = {
    tenant: tenant.name,
    queue,
    priority,
    count: failed.length,
    records: out.finish(),
    rules: rules && encodeMetadata(copiedFields(rules.fields)),
  };
  createCopy(state, contents);
}

/** Drops the fields that apply only to the original task, and its start deadline. */
function copiedFields(fields: TaskFields): TaskFields {
  const kept = { ...fields };
  delete kept.startWithinSeconds;
  for (const name of originalOnlyFields) delete kept[name];
  return kept;
}

/** Returns the copy's metadata. The failed task's id is added as a tag, beyond the usual maximum. */
function copiedMetadata(metadata: Buffer | null, id: string): Buffer | null {
  const fields = copiedFields(metadata ? decodeMetadata(metadata) : {});
  const { itemsMax } = taskFields.tags;
  const tags = (fields.tags ?? []).slice(0, itemsMax);
  tags.push(id);
  return encodeMetadata({ ...fields, tags });
}

const leaderJob: LeaderJob<CopyDeadLettersCommand> = {
  admission: "create",
  watches: pendingDeadLetters,
  wait(state, { admission }) {
    if (pendingDeadLetters(state).count === 0) return Number.POSITIVE_INFINITY;
    return admission?.check("", footprintOfData) ? constants.admissionRetryMs : 0;
  },
  command(state, { admission }) {
    const keys: string[] = [];
    let bytes = 0;
    for (const key of pendingDeadLetters(state).window) {
      // A block that is not in memory may have any size, so it gets a command of its own.
      bytes += state.block(key)?.recordBytes ?? constants.deadLetterBytes;
      const isFull = bytes > constants.deadLetterBytes || keys.length >= constants.deadLetterBlocks;
      if (keys.length > 0 && isFull) break;
      keys.push(key);
    }
    admission?.admit("", { ...footprintOfData, bytes: Math.max(1, bytes) });
    return { kind: "copyDeadLetters", keys };
  },
};

export const deadLetterModule = {
  commands: [copyDeadLetters],
  rows: [
    {
      prefix: deadLetterPrefix,
      memory: pendingCopies.memory,
      load: (state, key) => pendingDeadLetters(state).add(key.slice(1)),
      recover: (key, row, put) => put(key, row),
    },
  ],
  leaderJob,
  check(state, rows) {
    const stored = [...rows.keys()].filter((key) => key.startsWith(deadLetterPrefix));
    const { count, window } = pendingDeadLetters(state);
    if (stored.length !== count || [...window].some((key) => !rows.has(deadLetterPrefix + key))) {
      throw new Error(`dead letters: ${stored.length} stored, ${count} counted`);
    }
  },
} as const satisfies QueueModule;
