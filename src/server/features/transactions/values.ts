/**
 * The values of single-shard queues: rows by queue and key, of which nothing stays in memory. A value
 * that has expired, or whose queue has been cleared, is absent at once. value-commands.ts deletes its
 * row later.
 */
import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { DueIndex } from "../../../engine/queue/state/due-index.ts";
import { readU32, u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { transactionConstants } from "./constants.ts";

export const valuePrefixes = { value: "&", summary: "(", timer: ")" } as const;

/** A client's key, or a key of the server's own, which clients can neither name nor list. */
export type ValueKey = string | { readonly reserved: string };

/** Starts the reserved keys. UTF-8 never has this byte. */
export const reservedKeyMark = "\xff";

export interface StoredValue {
  /** It may share memory with its row, and must not be changed. */
  readonly value: Buffer;
  readonly revision: number;
  /** The queue time from which it is absent; 0 = never. */
  readonly expiresAtMs: number;
}

/** What a shard keeps in memory about a queue that has rows of values. */
export interface ValueSummary {
  /** The number of rows from `clearedAt` on, including expired ones. */
  count: number;
  /** While a sweep deletes the rows with a lower revision than this; otherwise 0. */
  clearedAt: number;
  /** The key, as stored, after which that sweep continues. */
  sweptTo: string;
}

export const valueSummaryCodec = recordOf<ValueSummary>({
  count: field.varint,
  clearedAt: field.varint,
  sweptTo: field.latin1,
});

class Values {
  /** By queue id. */
  readonly summaries = new Map<number, ValueSummary>();
  /** The ids of the queues with a sweep. */
  readonly sweeping = new Set<number>();
  /** In place of a block key, each entry has the key of a value's row. */
  readonly timers = new DueIndex(valuePrefixes.timer, false);
}

export const valuesState = {
  memory: { boundedBy: "one summary per queue with settings, and the window of a due index" },
  create: () => new Values(),
};

/** Returns the start of the keys of a queue's rows. */
export function valueRowPrefix(queueId: number): string {
  return valuePrefixes.value + u32String(queueId);
}

/** Returns a key as it is stored: its UTF-8 bytes, as a latin1 string. */
export function storedValueKey(key: ValueKey): string {
  if (typeof key !== "string") return reservedKeyMark + storedValueKey(key.reserved);
  return Buffer.byteLength(key) === key.length ? key : Buffer.from(key).toString("latin1");
}

/** @throws DecodeError */
export function decodeStoredValue(row: Uint8Array): StoredValue {
  const input = new ByteReader(asBuffer(row));
  return { revision: input.varint(), expiresAtMs: input.varint(), value: input.bytes(input.left) };
}

/** Returns when a row is deleted; 0 = never. Rounding spares most renewals a new timer. */
export function valueTimerMs(expiresAtMs: number): number {
  return Math.ceil(expiresAtMs / 1000) * 1000;
}

/** Returns a row, even if its value is absent. */
export function readValueRow(state: State, rowKey: string): StoredValue | null {
  const row = state.readRow(rowKey);
  return row ? decodeStoredValue(row) : null;
}

/** Returns whether a row of this queue counts at a queue time. */
export function isValuePresent(state: State, queue: Queue, row: StoredValue, nowMs: number) {
  if (row.expiresAtMs > 0 && row.expiresAtMs <= nowMs) return false;
  return row.revision > (state.moduleState(valuesState).summaries.get(queue.id)?.clearedAt ?? 0);
}

/**
 * Returns a value; null if it is absent.
 * @param nowMs - the queue time; a query passes its own, because the state's stands still when idle
 */
export function readValue(
  state: State,
  queue: Queue,
  key: ValueKey,
  nowMs = state.counters.timeMs,
): StoredValue | null {
  const row = readValueRow(state, valueRowPrefix(queue.id) + storedValueKey(key));
  return row && isValuePresent(state, queue, row, nowMs) ? row : null;
}

/** Returns how many more values the queue may have. Check it before putting a client's new key. */
export function freeValues(state: State, queue: Queue): number {
  const count = state.moduleState(valuesState).summaries.get(queue.id)?.count ?? 0;
  return Math.max(0, transactionConstants.valuesPerQueue - count);
}

/**
 * Stores a copy of a value in a single-shard queue, and returns its revision.
 * @param expiresAtMs - a queue time in whole ms; 0 = never
 */
export function putValue(
  state: State,
  queue: Queue,
  key: ValueKey,
  value: Uint8Array,
  expiresAtMs = 0,
): number {
  const rowKey = valueRowPrefix(queue.id) + storedValueKey(key);
  const before = readValueRow(state, rowKey);
  const revision = state.nextRevision();
  const out = new ByteWriter(16 + value.length);
  out.varint(revision);
  out.varint(expiresAtMs);
  out.bytes(value);
  if (before) state.overlay.replace(rowKey, out.finish());
  else state.overlay.put(rowKey, out.finish());
  moveTimer(state, rowKey, before?.expiresAtMs ?? 0, expiresAtMs);
  const summary = valueSummaryOf(state, queue.id);
  if (!before || before.revision < summary.clearedAt) {
    summary.count++;
    saveValueSummary(state, queue.id, summary);
  }
  return revision;
}

/** Deletes a value, and returns whether it was present. */
export function deleteValue(state: State, queue: Queue, key: ValueKey): boolean {
  const rowKey = valueRowPrefix(queue.id) + storedValueKey(key);
  const row = readValueRow(state, rowKey);
  if (!row) return false;
  const wasPresent = isValuePresent(state, queue, row, state.counters.timeMs);
  deleteValueRow(state, rowKey, row);
  return wasPresent;
}

export function deleteValueRow(state: State, rowKey: string, row: StoredValue): void {
  state.overlay.remove(rowKey);
  moveTimer(state, rowKey, row.expiresAtMs, 0);
  const queueId = readU32(rowKey, 1);
  const summary = valueSummaryOf(state, queueId);
  // The count is too low if `recover` has lost the summary.
  if (row.revision < summary.clearedAt || summary.count === 0) return;
  summary.count--;
  saveValueSummary(state, queueId, summary);
}

function moveTimer(state: State, rowKey: string, fromMs: number, toMs: number): void {
  const [from, to] = [valueTimerMs(fromMs), valueTimerMs(toMs)];
  if (from === to) return;
  const { timers } = state.moduleState(valuesState);
  if (from > 0) timers.remove(state.overlay, from, rowKey);
  if (to > 0) timers.add(state.overlay, to, rowKey);
}

/** Returns a queue's summary, or an empty one. Pass it to `saveValueSummary` after a change. */
export function valueSummaryOf(state: State, queueId: number): ValueSummary {
  const { summaries } = state.moduleState(valuesState);
  return summaries.get(queueId) ?? { count: 0, clearedAt: 0, sweptTo: "" };
}

export function saveValueSummary(state: State, queueId: number, summary: ValueSummary): void {
  const { summaries, sweeping } = state.moduleState(valuesState);
  const key = valuePrefixes.summary + u32String(queueId);
  if (summary.clearedAt > 0) sweeping.add(queueId);
  else sweeping.delete(queueId);
  if (summary.count === 0 && summary.clearedAt === 0) {
    summaries.delete(queueId);
    state.overlay.remove(key);
  } else {
    summaries.set(queueId, summary);
    state.overlay.replace(key, encodeRow(valueSummaryCodec, summary));
  }
}
