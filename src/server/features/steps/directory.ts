/**
 * A task's directory: one row with its entries (entry.ts), in order of creation, after a header of
 * u48 fields. It is scanned and appended to as bytes. Large values and signals are *parts*: rows whose
 * keys start with that of the directory. A value's key continues with its entry's sequence (u48).
 *
 * Changes stay in the object until `save`, so queries use it too.
 */
import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { RowOwner } from "../../../engine/queue/state/stored-bytes.ts";
import { stepDirectoryKey, stepFlags } from "./column.ts";
import {
  type EntryTest,
  entryCodec,
  entryKind,
  entryState,
  hasFlag,
  isStep,
  isWaitingAt,
  ofKind,
  type StepEntry,
  sizeOf,
  stepNamed,
  withFlag,
} from "./entry.ts";

/** The positions of the header's fields. */
const headerFields = {
  lastSequence: 0,
  stepCount: 6,
  valueBytes: 12,
  /** Of the unread signals. */
  signalBytes: 18,
  /** The number of consumed signals that had an id. */
  consumedIds: 24,
  /** The sequence at which steps were last dropped or reopened, other than by a loop. */
  generation: 30,
  /** The queue time until which a suspended task collects the outcomes of its children; 0 = it does not. */
  coalesceUntil: 36,
  /** How long a worker waits for the handler's next new step before it suspends the task, in ms. */
  graceMs: 42,
  /** The task's queue, which pays for its rows. */
  queueId: 48,
} as const;

export type DirectoryHeader = Record<keyof typeof headerFields, number>;

const headerBytes = 6 * Object.keys(headerFields).length;
const directoryKeyChars = stepDirectoryKey(0).length;
const emptyRow = Buffer.alloc(headerBytes);
/** An upper bound of an entry's size without its texts and value. */
const entryOverheadBytes = 72;

/** The work of decoding an entry, and of reading, writing or deleting a row, in bytes copied. */
const decodeWork = 256;
const rowWork = 512;

function readField(row: Buffer, at: number): number {
  let value = 0;
  for (let i = at; i < at + 6; i++) value = value * 256 + (row[i] as number);
  return value;
}

/** A change leaves most fields as they are. */
function writeField(row: Buffer, at: number, value: number): void {
  if (value !== readField(row, at)) row.writeUIntBE(value, at, 6);
}

/** This and `writeHeader` are written out, because saves are hot. */
function readHeader(row: Buffer): DirectoryHeader {
  return {
    lastSequence: readField(row, headerFields.lastSequence),
    stepCount: readField(row, headerFields.stepCount),
    valueBytes: readField(row, headerFields.valueBytes),
    signalBytes: readField(row, headerFields.signalBytes),
    consumedIds: readField(row, headerFields.consumedIds),
    generation: readField(row, headerFields.generation),
    coalesceUntil: readField(row, headerFields.coalesceUntil),
    graceMs: readField(row, headerFields.graceMs),
    queueId: readField(row, headerFields.queueId),
  };
}

function writeHeader(row: Buffer, header: DirectoryHeader): void {
  writeField(row, headerFields.lastSequence, header.lastSequence);
  writeField(row, headerFields.stepCount, header.stepCount);
  writeField(row, headerFields.valueBytes, header.valueBytes);
  writeField(row, headerFields.signalBytes, header.signalBytes);
  writeField(row, headerFields.consumedIds, header.consumedIds);
  writeField(row, headerFields.generation, header.generation);
  writeField(row, headerFields.coalesceUntil, header.coalesceUntil);
  writeField(row, headerFields.graceMs, header.graceMs);
  writeField(row, headerFields.queueId, header.queueId);
}

/** Returns the id of the queue of a directory or a part. A part exists only with its directory. */
export const queueOfStepRow: RowOwner = (key, read) => {
  const row = read(key.slice(0, directoryKeyChars));
  return row && row.length >= headerBytes ? readField(asBuffer(row), headerFields.queueId) : null;
};

/**
 * The numbers in the idempotency keys of steps. That of "" counts how often steps that have had effects
 * were dropped. A step that may have taken effect without completing keeps an earlier one under its name.
 */
export type Restarts = ReadonlyMap<string, number>;

export const isRestartEntry = ofKind(entryKind.restart);

/** Changes an entry in place. Returns false to drop it. */
type EntryChange = (entry: StepEntry) => boolean | undefined;

export class StepDirectory {
  /** The sequence number in the keys of the task's rows; 0 before the first is written. */
  number: number;
  /** The task's `stepFlags`. */
  flags: number;
  /** The work done so far, in the unit of `constants.stepWorkBytes`. */
  work: number;
  /** Whether `save` has anything to write. Set it after changing only the header. */
  isChanged = false;
  readonly state: State;
  readonly header: DirectoryHeader;
  private row: Buffer;
  /** Whether `row` is a copy that only this object has. */
  private ownsRow = false;
  /** The parts to write (or delete: null), by the ends of their keys. */
  private parts: Map<string, Buffer | null> | null = null;

  constructor(state: State, number: number, flags: number) {
    const stored = number === 0 ? undefined : state.readRow(stepDirectoryKey(number));
    // A row that was lost with a damaged store is empty.
    const row = stored && stored.length > 0 ? asBuffer(stored) : emptyRow;
    this.state = state;
    this.number = number;
    this.flags = flags;
    this.row = row;
    this.work = row.length;
    this.header = readHeader(row);
  }

  nextSequence(): number {
    this.isChanged = true;
    return ++this.header.lastSequence;
  }

  get restarts(): Restarts {
    return new Map(this.select(isRestartEntry).map(({ name, count }) => [name, count]));
  }

  /** Returns whether the task's values may grow by `bytes`. */
  hasCapacity(bytes: number): boolean {
    return bytes <= 0 || this.header.valueBytes + bytes <= constants.stepValuesBytes;
  }

  /** Returns the step with this name, or null. */
  step(name: string): StepEntry | null {
    return this.find(stepNamed(name));
  }

  /** Returns the oldest entry that passes a test, or null. */
  find(test: EntryTest): StepEntry | null {
    const at = this.positionOf(test);
    return at < 0 ? null : this.decode(at);
  }

  some(test: EntryTest): boolean {
    return this.positionOf(test) >= 0;
  }

  /** Every change asks this and `hasFlagged`, so they scan without the call of a test. */
  get hasWaiting(): boolean {
    const { row } = this;
    let at = headerBytes;
    while (at < row.length && !isWaitingAt(row, at)) at += sizeOf(row, at);
    return at < row.length;
  }

  private hasFlagged(flag: number): boolean {
    const { row } = this;
    let at = headerBytes;
    while (at < row.length && !hasFlag(row, at, flag)) at += sizeOf(row, at);
    return at < row.length;
  }

  /** Returns the entries that pass a test, oldest first. */
  select(test: EntryTest): StepEntry[] {
    const { row } = this;
    const found: StepEntry[] = [];
    for (let at = headerBytes; at < row.length; at += sizeOf(row, at)) {
      if (test(row, at)) found.push(this.decode(at));
    }
    return found;
  }

  /** Returns an entry's whole value; null if it has none, or if that was lost. */
  wholeValue({ value, valueBytes, sequence }: StepEntry): Buffer | null {
    return value !== null || valueBytes === 0 ? value : this.part(u48String(sequence));
  }

  /** Returns a part by the end of its key; null if it does not exist. */
  part(suffix: string): Buffer | null {
    const staged = this.parts?.get(suffix);
    if (staged !== undefined || this.number === 0) return staged ?? null;
    const row = this.state.readRow(stepDirectoryKey(this.number) + suffix);
    this.work += rowWork + (row?.length ?? 0);
    return row ? asBuffer(row) : null;
  }

  /** @param value - null deletes the part */
  setPart(suffix: string, value: Buffer | null): void {
    this.parts ??= new Map();
    this.parts.set(suffix, value);
    this.flags |= stepFlags.hasParts;
    this.work += rowWork;
    this.isChanged = true;
  }

  /** Adds an entry that has no sequence and no value yet. */
  append(entry: StepEntry, value: Buffer | null): void {
    entry.sequence = this.nextSequence();
    if (entry.state !== entryState.waiting) entry.finishOrder = entry.sequence;
    if (isStep(entry)) this.header.stepCount++;
    this.setValue(entry, value);
    const bytes = entry.name.length + entry.subject.length + (entry.value?.length ?? 0);
    const out = new ByteWriter(this.row.length + bytes + entryOverheadBytes);
    out.bytes(this.row);
    entryCodec.write(out, entry);
    this.replaceRow(out);
  }

  /** Changes or drops the entries that pass a test, in one pass. `change` must not change others. */
  update(test: EntryTest, change: EntryChange): void {
    const { row } = this;
    let out: ByteWriter | null = null;
    let copiedTo = 0;
    for (let at = headerBytes; at < row.length; at += sizeOf(row, at)) {
      if (!test(row, at)) continue;
      out ??= new ByteWriter(row.length + entryOverheadBytes);
      out.range(row, copiedTo, at);
      copiedTo = at + sizeOf(row, at);
      const entry = this.decode(at);
      if (change(entry) === false) {
        if (isStep(entry)) this.header.stepCount--;
        this.setValue(entry, null);
        continue;
      }
      if (entry.state === entryState.waiting) entry.finishOrder = 0;
      else entry.finishOrder ||= this.nextSequence();
      entryCodec.write(out, entry);
    }
    if (out === null) return;
    out.range(row, copiedTo, row.length);
    this.replaceRow(out);
  }

  /** Removes one of the `entryFlags` from all entries. */
  clearFlag(flag: number): void {
    if (!this.hasFlagged(flag)) return;
    this.update(withFlag(flag), (entry) => {
      entry.flags &= ~flag;
      return true;
    });
  }

  /** Changes the step with this name, which must exist, and returns it. */
  updateStep(name: string, change: (entry: StepEntry) => void): StepEntry {
    let changed: StepEntry | undefined;
    this.update(stepNamed(name), (entry) => {
      changed = entry;
      change(entry);
      return true;
    });
    return changed as StepEntry;
  }

  /** Replaces the value of an entry that is being added or changed. */
  setValue(entry: StepEntry, value: Buffer | null): void {
    const bytes = value?.length ?? 0;
    const otherBytes = this.row.length - (entry.value?.length ?? 0);
    const isInline =
      bytes <= constants.stepInlineBytes && otherBytes < constants.stepInlineRowBytes;
    const needsRow = bytes > 0 && !isInline;
    const hasRow = entry.valueBytes > 0 && entry.value === null;
    if (needsRow || hasRow) this.setPart(u48String(entry.sequence), needsRow ? value : null);
    // The old row is read for its size.
    if (hasRow) this.work += entry.valueBytes;
    this.header.valueBytes += bytes - entry.valueBytes;
    entry.valueBytes = bytes;
    entry.value = bytes > 0 && isInline ? value : null;
  }

  /** Writes the changes, and gives a new directory its number. */
  save(): void {
    const { state, header } = this;
    if (!this.isChanged) return;
    this.isChanged = false;
    // The stored row must not change in place, because a checkpoint may be writing it.
    if (!this.ownsRow) this.row = Buffer.from(this.row);
    this.ownsRow = false;
    const { row } = this;
    writeHeader(row, header);
    this.flags |= stepFlags.hasDirectory;
    if (this.number === 0) {
      this.number = state.nextSeq();
      state.overlay.put(stepDirectoryKey(this.number), row);
    } else state.overlay.replace(stepDirectoryKey(this.number), row);
    if (this.parts === null) return;
    for (const [suffix, value] of this.parts) {
      const key = stepDirectoryKey(this.number) + suffix;
      if (value) state.overlay.replace(key, value);
      else state.overlay.remove(key);
    }
    this.parts = null;
  }

  private positionOf(test: EntryTest): number {
    const { row } = this;
    for (let at = headerBytes; at < row.length; at += sizeOf(row, at)) {
      if (test(row, at)) return at;
    }
    return -1;
  }

  private decode(at: number): StepEntry {
    this.work += decodeWork;
    return entryCodec.read(new ByteReader(this.row, at));
  }

  private replaceRow(out: ByteWriter): void {
    this.row = out.finish();
    this.ownsRow = true;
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
