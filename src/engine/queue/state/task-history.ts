/**
 * A task's history: its attempts (once one has not completed), its progress, log and output. The
 * HISTORY column records which rows exist, so that they are removed with the task and cost other
 * tasks nothing.
 *
 * | slot in the key | value                                                                     |
 * | --------------- | ------------------------------------------------------------------------- |
 * | 0               | progress: lease token u64, fraction f64, time u48, text                   |
 * | 1               | log: dropped lines varint, lines varint, then each line with its time u48 |
 * | 2..21           | attempt: number varint, outcome u8, start u48, end u48, worker, error     |
 * |                 | and, each optional, the number of its exception and the step that failed  |
 * | 22              | exceptions (task-exceptions.ts)                                           |
 * | 23..54          | output: a JSON object per line, in pages of `outputPageBytes`             |
 *
 * The attempt slots are a ring buffer: the 21st attempt replaces the first.
 */

import { asBuffer, ByteReader, ByteWriter, truncatedLength } from "../../../common/base/bytes.ts";
import { field, optional, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { DecodedProgress, LogLines } from "../../../common/base/task/progress.ts";
import type { FailedStep } from "../../../common/base/task/steps.ts";
import { col, type TaskBlock, type TaskPlace } from "./block.ts";
import { prefixes } from "./keys.ts";
import type { State } from "./state.ts";
import { sizeOfRow } from "./stored-bytes.ts";
import { addException } from "./task-exceptions.ts";

/** How an attempt ended. Append-only: they are stored. */
export const attemptOutcomes = [
  "completed",
  "failed",
  "nacked",
  "lease_expired",
  "canceled",
] as const;
export type AttemptOutcome = (typeof attemptOutcomes)[number];

export interface StoredAttempt {
  readonly number: number;
  readonly outcome: AttemptOutcome;
  readonly startedMs: number;
  readonly finishedMs: number;
  readonly worker: string;
  readonly error: string;
  /** The number of its exception in the task's row of exceptions. */
  readonly exceptionNumber?: number;
  readonly step?: FailedStep;
}

export interface StoredProgress {
  /** The token of the lease under which the progress was reported. */
  readonly leaseToken: number;
  readonly share: number;
  readonly atMs: number;
  readonly text: string;
}

export interface StoredLog {
  readonly dropped: number;
  readonly lines: readonly { readonly atMs: number; readonly text: string }[];
}

/** The HISTORY column: these flags, and the numbers of recorded attempts and of output pages. */
const hasProgress = 1;
const hasLog = 2;
const oneAttempt = 4;
const hasExceptions = 2 ** 40;
const oneOutputPage = 2 ** 41;
const progressSlot = 0;
const logSlot = 1;
const attemptSlot = 2;
const exceptionsSlot = 22;
const outputSlot = 23;

/** An append rewrites only the last page, and a task is removed with at most 32 of them. */
export const outputPageBytes = constants.taskOutputBytes / 32;

function rowKey(block: TaskBlock, offset: number, slot: number): string {
  return prefixes.history + block.key + String.fromCharCode(offset, slot);
}

/** Writes one of the task's rows. The caller records a new one in the HISTORY column. */
function writeRow(
  state: State,
  { block, offset }: TaskPlace,
  slot: number,
  row: Buffer,
  isNew: boolean,
): void {
  const key = rowKey(block, offset, slot);
  const before = isNew ? undefined : state.currentRow(key);
  if (isNew) state.overlay.put(key, row);
  else state.overlay.replace(key, row);
  const change = sizeOfRow(key, row) - (before ? sizeOfRow(key, before) : 0);
  if (change === 0) return;
  const bytes = block.getOptional(col.HISTORY_BYTES, offset) + change;
  state.setOptional(block, col.HISTORY_BYTES, offset, bytes);
  state.stored.chargeQueue(block.queue, change);
  state.touch(block);
}

function historyOf(block: TaskBlock, offset: number): number {
  return block.getOptional(col.HISTORY, offset);
}

/** Returns the number of attempts that were ever recorded. */
function recordedAttempts(block: TaskBlock, offset: number): number {
  return Math.floor((historyOf(block, offset) % hasExceptions) / oneAttempt);
}

export function exceptionsKey(block: TaskBlock, offset: number): string | null {
  const isSet = historyOf(block, offset) % oneOutputPage >= hasExceptions;
  return isSet ? rowKey(block, offset, exceptionsSlot) : null;
}

export function progressKey(block: TaskBlock, offset: number): string | null {
  return historyOf(block, offset) & hasProgress ? rowKey(block, offset, progressSlot) : null;
}

export function logKey(block: TaskBlock, offset: number): string | null {
  return historyOf(block, offset) & hasLog ? rowKey(block, offset, logSlot) : null;
}

/** Returns the row keys of the task's attempts, oldest first. */
export function attemptKeys(block: TaskBlock, offset: number): string[] {
  const written = recordedAttempts(block, offset);
  const kept = Math.min(written, constants.attemptsKept);
  return Array.from({ length: kept }, (_, i) => {
    return rowKey(block, offset, attemptSlot + ((written - kept + i) % constants.attemptsKept));
  });
}

/** Returns the row keys of the task's output, in order. */
export function outputKeys(block: TaskBlock, offset: number): string[] {
  const length = Math.floor(historyOf(block, offset) / oneOutputPage);
  return Array.from({ length }, (_, page) => rowKey(block, offset, outputSlot + page));
}

/** Returns the bytes of the task's output. It reads the store if there are any. */
export function outputLength(state: State, block: TaskBlock, offset: number): number {
  const keys = outputKeys(block, offset);
  const last = keys.pop();
  return last === undefined ? 0 : keys.length * outputPageBytes + state.requireRow(last).length;
}

/** Appends to a task's output without a prefetch. The caller has checked its bound. */
export function appendOutput(state: State, block: TaskBlock, offset: number, bytes: Buffer): void {
  const keys = outputKeys(block, offset);
  const last = keys.pop();
  const tail = Buffer.concat(last === undefined ? [bytes] : [state.requireRow(last), bytes]);
  let pages = keys.length;
  for (let at = 0; at < tail.length; at += outputPageBytes) {
    const page = tail.subarray(at, at + outputPageBytes);
    writeRow(state, { block, offset }, outputSlot + pages++, page, at > 0 || last === undefined);
  }
  const before = historyOf(block, offset);
  state.setOptional(block, col.HISTORY, offset, (before % oneOutputPage) + pages * oneOutputPage);
}

/** Returns the keys of all history rows of the task. */
export function historyKeys(block: TaskBlock, offset: number): string[] {
  if (!block.hasOptionalColumns || historyOf(block, offset) === 0) return [];
  const first = [progressKey(block, offset), logKey(block, offset), exceptionsKey(block, offset)];
  const others = [...attemptKeys(block, offset), ...outputKeys(block, offset)];
  return [...first.filter((key) => key !== null), ...others];
}

/** Removes the task's history rows. Call it before the task's columns are cleared. */
export function dropHistory(state: State, block: TaskBlock, offset: number): void {
  for (const key of historyKeys(block, offset)) state.overlay.remove(key);
  const bytes = block.getOptional(col.HISTORY_BYTES, offset);
  if (bytes > 0) state.stored.chargeQueue(block.queue, -bytes);
}

/** Returns whether an attempt was recorded. All later ones are then recorded too. */
export function hasAttempts(block: TaskBlock, offset: number): boolean {
  return recordedAttempts(block, offset) > 0;
}

const exceptionNumberCodec = optional(field.varint);
const stepCodec = optional(recordOf<FailedStep>({ name: field.utf8, attempt: field.varint }));

interface AttemptDetails {
  /** As `encodeException` returns it. */
  readonly exception?: Buffer | undefined;
  /** The step whose attempt has just failed. */
  readonly step?: FailedStep;
  /** The step with whose earlier error the lease ends. */
  readonly cause?: FailedStep | null | undefined;
}

export function lastAttemptOf(state: State, { block, offset }: TaskPlace): StoredAttempt | null {
  const key = attemptKeys(block, offset).at(-1);
  const row = key === undefined ? undefined : state.readRow(key);
  // A row that was lost with a damaged store is empty.
  return row?.length ? readAttempt(row) : null;
}

/**
 * Records the outcome of a leased task's current attempt, or that of a step's. The attempt of a `cause` is
 * already recorded. If that is the last record, and of this lease, no other is added.
 */
export function recordAttempt(
  state: State,
  block: TaskBlock,
  offset: number,
  outcome: AttemptOutcome,
  error: Uint8Array,
  { exception, step, cause }: AttemptDetails = {},
): void {
  const startedMs = block.get(col.UPDATED, offset);
  const last = cause?.attempt ? lastAttemptOf(state, { block, offset }) : null;
  const isSame = last?.step?.name === cause?.name && last?.step?.attempt === cause?.attempt;
  const isUpdate = isSame && last?.startedMs === startedMs;
  // The handler sees only a step's final error, which it may have wrapped.
  if (isUpdate && last.outcome !== "failed") return;
  const index = recordedAttempts(block, offset) - (isUpdate ? 1 : 0);
  const out = new ByteWriter(64 + Math.min(error.length, constants.attemptErrorBytes));
  out.varint((step ?? cause)?.attempt || block.get(col.ATTEMPTS, offset));
  out.u8(attemptOutcomes.indexOf(isUpdate ? last.outcome : outcome));
  out.u48(startedMs);
  out.u48(isUpdate ? last.finishedMs : state.counters.timeMs);
  out.utf8(block.workerOf(offset));
  out.sized(error.subarray(0, truncatedLength(error, constants.attemptErrorBytes)));
  exceptionNumberCodec.write(out, exception && recordException(state, block, offset, exception));
  stepCodec.write(out, cause ? { ...cause, attempt: isUpdate ? cause.attempt : 0 } : step);
  const slot = attemptSlot + (index % constants.attemptsKept);
  const isNew = !isUpdate && index < constants.attemptsKept;
  writeRow(state, { block, offset }, slot, out.finish(), isNew);
  if (isUpdate) return;
  state.setOptional(block, col.HISTORY, offset, historyOf(block, offset) + oneAttempt);
}

/** Returns the number by which the attempt refers to its exception. */
function recordException(
  state: State,
  block: TaskBlock,
  offset: number,
  exception: Buffer,
): number {
  const key = exceptionsKey(block, offset);
  const before = key === null ? undefined : state.readRow(key);
  const { number, row } = addException(before, exception, recordedAttempts(block, offset));
  if (row === null) return number;
  writeRow(state, { block, offset }, exceptionsSlot, row, key === null);
  if (key === null)
    state.setOptional(block, col.HISTORY, offset, historyOf(block, offset) + hasExceptions);
  return number;
}

/** Records a worker's progress report. @param log - the task's current log row; null = none */
export function recordProgress(
  state: State,
  block: TaskBlock,
  offset: number,
  { progress, lines }: DecodedProgress,
  log: Uint8Array | null,
): void {
  const now = state.counters.timeMs;
  if (progress !== null) {
    const out = new ByteWriter(32 + progress.text.length);
    out.u64(block.get(col.TOKEN, offset));
    out.f64(progress.share);
    out.u48(now);
    out.utf8(progress.text);
    putRow(state, block, offset, hasProgress, out.finish());
  }
  if (lines.count + lines.dropped > 0) {
    putRow(state, block, offset, hasLog, appended(log, lines, now));
  }
}

/** Appends to a task's log without a prefetch, and keeps its last `keep` lines. Returns their number. */
export function appendLog(
  state: State,
  block: TaskBlock,
  offset: number,
  lines: LogLines,
  keep: number,
): number {
  const key = logKey(block, offset);
  if (key === null && lines.count === 0) return 0;
  const { timeMs } = state.counters;
  const all = appended((key && state.readRow(key)) || null, lines, timeMs);
  const row = keep < constants.taskLogLines ? appended(all, noLines, timeMs, keep) : all;
  putRow(state, block, offset, hasLog, row);
  const header = new ByteReader(row);
  header.varint();
  return header.varint();
}

const noLines: LogLines = { count: 0, bytes: Buffer.alloc(0), dropped: 0 };

function putRow(state: State, block: TaskBlock, offset: number, flag: number, row: Buffer): void {
  const before = historyOf(block, offset);
  const isNew = (before & flag) === 0;
  writeRow(state, { block, offset }, flag === hasLog ? logSlot : progressSlot, row, isNew);
  if (isNew) state.setOptional(block, col.HISTORY, offset, before + flag);
}

/** Appends lines to a log row, and drops the oldest ones if it gets too large. */
function appended(
  log: Uint8Array | null,
  more: LogLines,
  atMs: number,
  linesMax: number = constants.taskLogLines,
): Buffer {
  const old = new ByteReader(log && log.length > 0 ? asBuffer(log) : Buffer.of(0, 0));
  let [dropped, count] = [old.varint(), old.varint()];
  const timeBytes = 6;
  const bytesLeft = constants.taskLogBytes - more.bytes.length - timeBytes * more.count;
  while (count > 0 && (old.left > bytesLeft || count + more.count > linesMax)) {
    old.skip(timeBytes);
    old.sized();
    count--;
    dropped++;
  }
  const out = new ByteWriter(old.left + more.bytes.length + timeBytes * more.count + 16);
  out.varint(dropped + more.dropped);
  out.varint(count + more.count);
  out.bytes(old.bytes(old.left));
  const lines = new ByteReader(more.bytes);
  while (lines.left > 0) {
    out.u48(atMs);
    out.sized(lines.sized());
  }
  return out.finish();
}

/** @throws DecodeError */
export function readAttempt(row: Uint8Array): StoredAttempt {
  const input = new ByteReader(asBuffer(row));
  const [number, outcome] = [input.varint(), attemptOutcomes[input.u8()] ?? "failed"];
  const [startedMs, finishedMs] = [input.u48(), input.u48()];
  const attempt = {
    number,
    outcome,
    startedMs,
    finishedMs,
    worker: input.utf8(),
    error: input.utf8(),
  };
  const exceptionNumber = exceptionNumberCodec.read(input);
  const step = stepCodec.read(input);
  return {
    ...attempt,
    ...(exceptionNumber !== undefined && { exceptionNumber }),
    ...(step && { step }),
  };
}

/** @throws DecodeError */
export function readTaskProgress(row: Uint8Array): StoredProgress {
  const input = new ByteReader(asBuffer(row));
  return { leaseToken: input.u64(), share: input.f64(), atMs: input.u48(), text: input.utf8() };
}

/** @throws DecodeError */
export function readLog(row: Uint8Array): StoredLog {
  const input = new ByteReader(asBuffer(row));
  const [dropped, count] = [input.varint(), input.varint()];
  const lines = Array.from({ length: count }, () => ({ atMs: input.u48(), text: input.utf8() }));
  return { dropped, lines };
}
