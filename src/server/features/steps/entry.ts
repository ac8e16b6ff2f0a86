/**
 * An entry of a task's directory: a step, or a signal that the task has received. The fields that
 * scans test come first, so that only the entries that match are decoded.
 *
 *   size u32, kind u8, state u8 (128 = awaited, 64 = provisional), name length u8, subject length u8,
 *   name, subject
 *   varints: due, sequence, finish order, attempt, start, finish, link, child's reason, value bytes
 *   [value]
 */
import { ByteReader, type ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import type { Codec } from "../../../common/base/codec.ts";

/** Indexes into `stepKinds` and `stepStates` (common/base/task/steps.ts), except for a received signal. */
export const entryKind = {
  run: 0,
  variable: 1,
  sleep: 2,
  wait: 3,
  child: 4,
  received: 127,
} as const;
export const entryState = { waiting: 0, completed: 1, failed: 2, timedOut: 3 } as const;

export interface StepEntry {
  kind: number;
  state: number;
  /** Whether the task's last suspension named this step. */
  isAwaited: boolean;
  /** Whether a wait has consumed a signal that its worker has not confirmed. */
  isProvisional: boolean;
  /** This and `subject` hold UTF-8, one byte per character (names.ts). */
  name: string;
  /** A wait's signal, a child's id, a received signal's id, or the name of a run's error; else "". */
  subject: string;
  /** The due time (engine/queue/state/wall-time.ts) at which a sleep or wait ends; 0 = none. */
  dueMs: number;
  /** Orders the entries by creation. It shares a counter with `finishOrder`. */
  sequence: number;
  /** Orders the entries by when they finished, also within one millisecond; 0 while it waits. */
  finishOrder: number;
  attempt: number;
  /** Queue times. */
  startedMs: number;
  finishedMs: number;
  /** The sequence of the signal that a wait has consumed, or the final STATE of a child; else 0. */
  link: number;
  /** The FAILURE_REASON of a failed child; else 0. */
  childReason: number;
  /** The size of the result, error or payload; 0 = none. */
  valueBytes: number;
  /** Null if there is none, or if it has a row of its own. */
  value: Buffer | null;
}

export const kindAt = 4;
export const stateAt = 5;
export const nameAt = 8;
export const stateMask = 63;
const provisionalBit = 64;
const awaitedBit = 128;

export const entryCodec: Codec<StepEntry> = {
  write(out: ByteWriter, entry) {
    const from = out.length;
    out.u32(0);
    out.u8(entry.kind);
    const flags = (entry.isAwaited ? awaitedBit : 0) | (entry.isProvisional ? provisionalBit : 0);
    out.u8(entry.state | flags);
    out.u8(entry.name.length);
    out.u8(entry.subject.length);
    out.string(entry.name);
    out.string(entry.subject);
    out.varint(entry.dueMs);
    out.varint(entry.sequence);
    out.varint(entry.finishOrder);
    out.varint(entry.attempt);
    out.varint(entry.startedMs);
    out.varint(entry.finishedMs);
    out.varint(entry.link);
    out.varint(entry.childReason);
    out.varint(entry.valueBytes);
    if (entry.value) out.bytes(entry.value);
    out.buffer.writeUInt32BE(out.length - from, from);
  },
  read(input) {
    const end = input.at + input.u32();
    const [kind, state] = [input.u8(), input.u8()];
    const [nameLength, subjectLength] = [input.u8(), input.u8()];
    const entry: StepEntry = {
      kind,
      state: state & stateMask,
      isAwaited: (state & awaitedBit) !== 0,
      isProvisional: (state & provisionalBit) !== 0,
      name: input.string(nameLength),
      subject: input.string(subjectLength),
      dueMs: input.varint(),
      sequence: input.varint(),
      finishOrder: input.varint(),
      attempt: input.varint(),
      startedMs: input.varint(),
      finishedMs: input.varint(),
      link: input.varint(),
      childReason: input.varint(),
      valueBytes: input.varint(),
      value: null,
    };
    if (input.at < end) entry.value = input.bytes(entry.valueBytes);
    if (input.at !== end) throw new DecodeError(`step that ends at ${end}`);
    return entry;
  },
};

/** Returns a waiting entry without times and without a value. */
export function newEntry(kind: number, name: string, subject = ""): StepEntry {
  return {
    kind,
    state: entryState.waiting,
    isAwaited: false,
    isProvisional: false,
    name,
    subject,
    dueMs: 0,
    sequence: 0,
    finishOrder: 0,
    attempt: 0,
    startedMs: 0,
    finishedMs: 0,
    link: 0,
    childReason: 0,
    valueBytes: 0,
    value: null,
  };
}

/** Returns whether the entry that starts at `at` has this name. */
export function hasName(row: Buffer, at: number, name: string): boolean {
  return row[at + 6] === name.length && hasText(row, at + nameAt, name);
}

export function hasSubject(row: Buffer, at: number, subject: string): boolean {
  const from = at + nameAt + (row[at + 6] as number);
  return row[at + 7] === subject.length && hasText(row, from, subject);
}

export function dueOfEntry(row: Buffer, at: number): number {
  return new ByteReader(
    row,
    at + nameAt + (row[at + 6] as number) + (row[at + 7] as number),
  ).varint();
}

/** Compares from the end, where numbered names differ. */
function hasText(row: Buffer, from: number, text: string): boolean {
  for (let i = text.length - 1; i >= 0; i--) if (row[from + i] !== text.charCodeAt(i)) return false;
  return true;
}
