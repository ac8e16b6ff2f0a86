/**
 * A task's directory: one row with its steps and signals, in order of creation. It is scanned and
 * appended to as bytes. A value that is not inline has a row of its own, whose key is that of the
 * directory followed by the entry's sequence (u32).
 *
 *   last sequence u32, steps u16, signals u16, value bytes u32, entries (entry.ts)
 *
 * Changes stay in the object until `save`, so queries use it too.
 */
import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { u32String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { stepDirectoryKey, stepFlags } from "./column.ts";
import {
  dueOfEntry,
  entryCodec,
  entryKind,
  entryState,
  hasName,
  kindAt,
  type StepEntry,
  stateAt,
  stateMask,
} from "./entry.ts";

const headerBytes = 12;
const emptyRow = Buffer.alloc(headerBytes);
/** An upper bound of an entry's size without its texts and value. */
const entryOverheadBytes = 56;

/** The work of decoding an entry, and of writing or deleting a row, in bytes copied. */
const decodeWork = 256;
const rowWork = 512;

/** Tests the entry that starts at `at`. */
export type EntryTest = (row: Buffer, at: number) => boolean;

/** Changes an entry in place. Returns false to drop it. */
type EntryChange = (entry: StepEntry) => boolean | undefined;

export const anyEntry: EntryTest = () => true;

/** Returns a test for the waiting steps of a kind. */
export function waitingOf(kind: number): EntryTest {
  return (row, at) => row[at + kindAt] === kind && isWaitingAt(row, at);
}

function isWaitingAt(row: Buffer, at: number): boolean {
  return ((row[at + stateAt] as number) & stateMask) === entryState.waiting;
}

const isFailedAt: EntryTest = (row, at) =>
  ((row[at + stateAt] as number) & stateMask) === entryState.failed;

export class StepDirectory {
  /** The sequence number in the keys of the task's step rows; 0 before the first is written. */
  number: number;
  /** The task's `stepFlags`. */
  flags: number;
  /** The work done so far, in the unit of `constants.stepWorkBytes`. */
  work: number;
  /** Whether a step that the last suspension named has finished since the row was read. */
  hasEndedWait = false;
  protected readonly state: State;
  private row: Buffer;
  private isChanged = false;
  /** The value rows to write (or delete: null), by sequence. */
  private values: Map<number, Buffer | null> | null = null;
  private lastSequence: number;
  private stepCount: number;
  private signalCount: number;
  private valueBytes: number;

  /** Reads the directory, and makes the changes that are due: see `catchUp`. */
  constructor(state: State, number: number, flags: number) {
    const stored = number === 0 ? undefined : state.readRow(stepDirectoryKey(number));
    // A row that was lost with a damaged store is empty.
    const row = stored && stored.length > 0 ? asBuffer(stored) : emptyRow;
    this.state = state;
    this.number = number;
    this.flags = flags;
    this.row = row;
    this.work = row.length;
    this.lastSequence = row.readUInt32BE(0);
    this.stepCount = row.readUInt16BE(4);
    this.signalCount = row.readUInt16BE(6);
    this.valueBytes = row.readUInt32BE(8);
    this.catchUp();
  }

  /** A retry and the passing of time change steps without rewriting the row. This catches up. */
  private catchUp(): void {
    const { state } = this;
    if (this.flags & stepFlags.isRetried) {
      this.flags &= ~stepFlags.isRetried;
      this.update(isFailedAt, () => false);
    }
    const isOverdue: EntryTest = (row, at) => {
      const dueMs = isWaitingAt(row, at) ? dueOfEntry(row, at) : 0;
      return dueMs > 0 && !state.isFuture(dueMs);
    };
    const overdue = this.select(isOverdue);
    if (overdue.length === 0) return;
    const endOf = ({ dueMs }: StepEntry) => state.wall.queueTimeOfDue(dueMs);
    overdue.sort((a, b) => endOf(a) - endOf(b));
    const orders = new Map(overdue.map(({ sequence }) => [sequence, ++this.lastSequence]));
    this.update(isOverdue, (entry) => {
      this.endByTime(entry);
      entry.finishOrder = orders.get(entry.sequence) as number;
      return true;
    });
  }

  /** Ends a sleep or wait whose due time has been reached. */
  endByTime(entry: StepEntry): void {
    entry.state = entry.kind === entryKind.sleep ? entryState.completed : entryState.timedOut;
    entry.finishedMs = Math.max(entry.startedMs, this.state.wall.queueTimeOfDue(entry.dueMs));
  }

  get isFullOfSteps(): boolean {
    return this.stepCount >= constants.stepsPerTask;
  }

  get isFullOfSignals(): boolean {
    return this.signalCount >= constants.signalsPerTask;
  }

  /** Returns whether the task's values may grow by `bytes`. */
  hasCapacity(bytes: number): boolean {
    return this.valueBytes + bytes <= constants.stepValuesBytes;
  }

  /** Returns the step with this name, or null. */
  step(name: string): StepEntry | null {
    const { row } = this;
    for (let at = headerBytes; at < row.length; at += row.readUInt32BE(at)) {
      if (hasName(row, at, name) && row[at + kindAt] !== entryKind.received) return this.decode(at);
    }
    return null;
  }

  /** Returns the entries that pass a test, oldest first. */
  select(test: EntryTest): StepEntry[] {
    const { row } = this;
    const found: StepEntry[] = [];
    for (let at = headerBytes; at < row.length; at += row.readUInt32BE(at)) {
      if (test(row, at)) found.push(this.decode(at));
    }
    return found;
  }

  /** Returns an entry's whole value; null if it has none, or if that was lost. */
  wholeValue({ value, valueBytes, sequence }: StepEntry): Buffer | null {
    if (value !== null || valueBytes === 0) return value;
    this.work += valueBytes;
    const row = this.values?.get(sequence) ?? this.state.readRow(this.valueKey(sequence));
    return row ? asBuffer(row) : null;
  }

  /** Adds an entry that has no sequence and no value yet. */
  append(entry: StepEntry, value: Buffer | null): void {
    entry.sequence = ++this.lastSequence;
    if (entry.state !== entryState.waiting) entry.finishOrder = entry.sequence;
    this.count(entry, 1);
    if (entry.kind === entryKind.child) this.flags |= stepFlags.hasChildren;
    this.setValue(entry, value);
    const bytes = entry.name.length + entry.subject.length + (entry.value?.length ?? 0);
    const out = new ByteWriter(this.row.length + bytes + entryOverheadBytes);
    out.bytes(this.row);
    entryCodec.write(out, entry);
    this.replaceRow(out);
  }

  /** Changes or drops the entries that pass a test, in one pass. */
  update(test: EntryTest, change: EntryChange): void {
    const { row } = this;
    let out: ByteWriter | null = null;
    let copiedTo = 0;
    for (let at = headerBytes; at < row.length; at += row.readUInt32BE(at)) {
      if (!test(row, at)) continue;
      out ??= new ByteWriter(row.length + entryOverheadBytes);
      out.range(row, copiedTo, at);
      copiedTo = at + row.readUInt32BE(at);
      const entry = this.decode(at);
      const wasAwaited = entry.isAwaited && entry.state === entryState.waiting;
      if (change(entry) === false) {
        this.count(entry, -1);
        this.setValue(entry, null);
      } else {
        if (entry.state !== entryState.waiting) entry.finishOrder ||= ++this.lastSequence;
        entryCodec.write(out, entry);
      }
      if (wasAwaited && entry.state !== entryState.waiting) this.hasEndedWait = true;
    }
    if (out === null) return;
    out.range(row, copiedTo, row.length);
    this.replaceRow(out);
  }

  /** Changes the step with this name. */
  updateStep(name: string, change: (entry: StepEntry) => void): void {
    this.update(
      (row, at) => hasName(row, at, name) && row[at + kindAt] !== entryKind.received,
      (entry) => void change(entry),
    );
  }

  /** Replaces the value of an entry that is being added or changed. */
  setValue(entry: StepEntry, value: Buffer | null): void {
    const bytes = value?.length ?? 0;
    const otherBytes = this.row.length - (entry.value?.length ?? 0);
    const isInline =
      bytes <= constants.stepInlineBytes && otherBytes < constants.stepInlineRowBytes;
    const needsRow = bytes > 0 && !isInline;
    if (needsRow || (entry.valueBytes > 0 && entry.value === null)) {
      this.values ??= new Map();
      this.values.set(entry.sequence, needsRow ? value : null);
      this.flags |= stepFlags.hasValueRows;
      this.work += rowWork;
    }
    this.valueBytes += bytes - entry.valueBytes;
    entry.valueBytes = bytes;
    entry.value = bytes > 0 && isInline ? value : null;
  }

  /** Writes the changes, and gives a new directory its number. */
  save(): void {
    const { state, row } = this;
    if (!this.isChanged) return;
    this.isChanged = false;
    row.writeUInt32BE(this.lastSequence, 0);
    row.writeUInt16BE(this.stepCount, 4);
    row.writeUInt16BE(this.signalCount, 6);
    row.writeUInt32BE(this.valueBytes, 8);
    if (this.number === 0) {
      this.number = state.nextSeq();
      state.overlay.put(stepDirectoryKey(this.number), row);
    } else state.overlay.replace(stepDirectoryKey(this.number), row);
    for (const [sequence, value] of this.values ?? []) {
      if (value) state.overlay.replace(this.valueKey(sequence), value);
      else state.overlay.remove(this.valueKey(sequence));
    }
    this.values = null;
  }

  /** Deletes all rows. */
  delete(): void {
    this.update(anyEntry, () => false);
    this.save();
    this.state.overlay.remove(stepDirectoryKey(this.number));
  }

  valueKey(sequence: number): string {
    return stepDirectoryKey(this.number) + u32String(sequence);
  }

  private count({ kind }: StepEntry, change: 1 | -1): void {
    if (kind === entryKind.received) this.signalCount += change;
    else this.stepCount += change;
  }

  private decode(at: number): StepEntry {
    this.work += decodeWork;
    return entryCodec.read(new ByteReader(this.row, at));
  }

  private replaceRow(out: ByteWriter): void {
    this.row = out.finish();
    this.isChanged = true;
  }
}

/** Decodes a directory as it is stored. */
export function entriesOfRow(row: Uint8Array | undefined): StepEntry[] {
  const input = new ByteReader(row ? asBuffer(row) : emptyRow, headerBytes);
  const entries: StepEntry[] = [];
  while (input.left > 0) entries.push(entryCodec.read(input));
  return entries;
}
