/**
 * Row changes that are not in a durable checkpoint yet. `active` receives new changes. At a
 * checkpoint it becomes `frozen` until that write is durable. A row that is added and removed
 * between two checkpoints leaves no trace, so most tasks never cost an index row on disk.
 *
 * Blocks, queues and tenants are not here: they are objects with a dirty flag (state.ts).
 */

import { assert } from "../../../common/base/assert.ts";
import { Changes } from "./changes.ts";

/** A put of a key that the store may hold. Removing it again must write a delete. */
class Overwrite {
  readonly value: Uint8Array;
  constructor(value: Uint8Array) {
    this.value = value;
  }
}

/** A row that has been appended to. Its parts are joined only when it is read. */
class GrowingRow {
  /** Whether the store lacks the key. */
  readonly isNew: boolean;
  length: number;
  /** The start of the row, at the start of `buffer`. */
  private joined: Uint8Array;
  private buffer: Buffer | null = null;
  private parts: Uint8Array[] = [];

  constructor(start: Uint8Array, isNew: boolean) {
    this.joined = start;
    this.length = start.length;
    this.isNew = isNew;
  }

  append(part: Uint8Array): void {
    this.parts.push(part);
    this.length += part.length;
  }

  /** Earlier values stay valid, because only bytes beyond their end are written. */
  get value(): Uint8Array {
    const { parts, length } = this;
    if (parts.length === 0) return this.joined;
    let at = this.joined.length;
    if (this.buffer === null || this.buffer.length < length) {
      // A row that was read before is likely to be read after each further append.
      this.buffer = Buffer.allocUnsafe(this.buffer === null ? length : 2 * length);
      this.buffer.set(this.joined);
    }
    for (const part of parts) {
      this.buffer.set(part, at);
      at += part.length;
    }
    this.parts = [];
    this.joined = this.buffer.subarray(0, length);
    return this.joined;
  }
}

/** A new row, an overwrite, an append, or a delete. */
type Change = Uint8Array | Overwrite | GrowingRow | null;

function isNewRow(change: Change | undefined): change is Uint8Array | GrowingRow {
  return change instanceof Uint8Array || (change instanceof GrowingRow && change.isNew);
}

const rowOverheadBytes = 64;

/** An index with new rows that it puts only when a range is read or a checkpoint starts. */
export interface DeferredRows {
  putDeferred(overlay: Overlay): void;
}

/** Sees each put, replacement and removal of a row, but no append. */
export interface RowObserver {
  /** Called before a row that may exist is replaced or removed. */
  rowChanging(key: string): void;
  rowWritten(key: string, row: Uint8Array): void;
}

export class Overlay {
  private readonly observer: RowObserver | null;
  private active = new Changes<Change>();
  private frozen: Changes<Change> | null = null;
  private changeBytes = 0;
  private held = false;
  private readonly deferring = new Set<DeferredRows>();
  private deferredRows = 0;
  /** Whether `frozen` is already durable, and is kept only because of `hold`. */
  private isThawPending = false;
  /** Counts durable checkpoints. Rows that were read from the store before it changed are stale. */
  thaws = 0;

  constructor(observer: RowObserver | null = null) {
    this.observer = observer;
  }

  /** The number of changes that are not in a checkpoint yet. */
  get ops(): number {
    return this.active.size + this.deferredRows;
  }

  /** The number of changes in the checkpoint that is being written. */
  get frozenOps(): number {
    return this.isThawPending ? 0 : (this.frozen?.size ?? 0);
  }

  /** The approximate size of `ops`, in bytes. */
  get bytes(): number {
    return this.changeBytes;
  }

  /** Puts a row whose key does not currently exist. */
  put(key: string, value: Uint8Array): void {
    this.changeBytes += key.length + value.length + rowOverheadBytes;
    this.active.set(key, this.active.get(key) === null ? new Overwrite(value) : value);
    this.observer?.rowWritten(key, value);
  }

  /** Puts a row that may replace one in the store. */
  replace(key: string, value: Uint8Array): void {
    this.observer?.rowChanging(key);
    this.changeBytes += key.length + value.length + rowOverheadBytes;
    const before = this.active.get(key);
    this.active.set(key, isNewRow(before) ? value : new Overwrite(value));
    this.observer?.rowWritten(key, value);
  }

  /** Appends to an existing row of records. @param read - returns the row's value */
  append(key: string, part: Uint8Array, read: (key: string) => Uint8Array): void {
    const before = this.active.get(key);
    const row = before instanceof GrowingRow ? before : new GrowingRow(read(key), isNewRow(before));
    if (before === undefined) this.changeBytes += key.length + row.length + rowOverheadBytes;
    if (row !== before) this.active.set(key, row);
    row.append(part);
    this.changeBytes += part.length;
  }

  /** Records a change in the number of an index's deferred rows. `get` does not find them. */
  defer(index: DeferredRows, change: 1 | -1): void {
    if (change > 0) this.deferring.add(index);
    this.deferredRows += change;
  }

  putDeferred(): void {
    if (this.deferredRows === 0) return;
    for (const index of this.deferring) index.putDeferred(this);
    this.deferring.clear();
    this.deferredRows = 0;
  }

  remove(key: string): void {
    this.observer?.rowChanging(key);
    const change = this.active.get(key);
    if (isNewRow(change)) {
      this.changeBytes -= key.length + change.length + rowOverheadBytes;
      this.active.delete(key);
    } else {
      this.changeBytes += key.length + rowOverheadBytes;
      this.active.set(key, null);
    }
  }

  /** Returns the row's value; null if it is removed; undefined if the store must be read. */
  get(key: string): Uint8Array | null | undefined {
    let change = this.active.get(key);
    if (change === undefined) change = this.frozen?.get(key);
    return change && rowOf(change);
  }

  /** Visits the latest change of each row with gte ≤ key < lt, in no particular order. */
  forRange(gte: string, lt: string, visit: (key: string, value: Uint8Array | null) => void): void {
    this.putDeferred();
    this.frozen?.forRange(gte, lt, (key, change) => {
      if (!this.active.has(key)) visit(key, rowOf(change));
    });
    this.active.forRange(gte, lt, (key, change) => visit(key, rowOf(change)));
  }

  /** Starts a checkpoint, and passes each of its changes to `visit`; null = removed. */
  freeze(visit: (key: string, value: Uint8Array | null, isOverwrite: boolean) => void): void {
    this.putDeferred();
    const changes = this.active;
    assert(this.frozen === null || this.isThawPending, "one checkpoint at a time", changes.size);
    if (this.frozen === null) this.frozen = changes;
    else changes.forEach((change, key) => void this.frozen?.set(key, change));
    this.isThawPending = false;
    this.active = new Changes();
    this.changeBytes = 0;
    changes.forEach((change, key) => void visit(key, rowOf(change), change instanceof Overwrite));
  }

  /** Drops the frozen changes, once their checkpoint is durable. */
  thaw(): void {
    this.thaws++;
    if (this.held) this.isThawPending = true;
    else this.frozen = null;
  }

  /**
   * Keeps the frozen changes until `release`, while a command waits for rows from the store.
   * Without the hold:
   * 1. A checkpoint that puts row A and deletes row B is being written.
   * 2. The loader reads the store, which still has B and lacks A.
   * 3. The checkpoint becomes durable, and `thaw` forgets both changes.
   * 4. The loader merges its rows with the overlay: A is missed, and B comes back.
   */
  hold(): void {
    this.held = true;
  }

  release(): void {
    this.held = false;
    if (this.isThawPending) this.frozen = null;
    this.isThawPending = false;
  }

  get isFrozen(): boolean {
    return this.frozen !== null;
  }

  /** Visits each row under a one-character prefix that the running checkpoint puts. */
  forFrozenPuts(prefix: string, visit: (key: string, value: Uint8Array) => void): void {
    this.frozen?.forPrefix(prefix, (change, key) => {
      const value = rowOf(change);
      if (value !== null) visit(key, value);
    });
  }
}

function rowOf(change: Change): Uint8Array | null {
  return change === null || change instanceof Uint8Array ? change : change.value;
}
