/**
 * The ready tasks of one queue and priority, in the order of their sequence numbers: first the
 * resumed tasks and then the others, each FIFO, except in a queue with an index (task-index.ts). A
 * window of the first ready rows is in memory. Later rows are in the overlay and the store.
 *
 * Invariant: every ready row with seq ≤ `loadedTo` is in the window. If `complete` is set, all rows
 * are.
 */

import { asBuffer } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { keyBytes, readU48, readU64, readyKey, readyPrefix, u48String, u64String } from "./keys.ts";
import type { Overlay } from "./overlay.ts";

/**
 * The ready row of a resumed task has a value of `State.nextSeq` as its sequence number. All others
 * have higher ones, from this number on. `State.nextSeq` stays below it, as the RESULT column requires.
 */
export const firstRegularSeq = 2 ** 45;

/** Returns whether a ready row is that of a resumed task. */
export function isResumedSeq(seq: number): boolean {
  return seq < firstRegularSeq;
}

/** One ready row: tasks of one block that became ready together. */
export interface Segment {
  readonly seq: number;
  readonly blockKey: string;
  readonly readyAt: number;
  /** No task before this offset belongs to the segment. */
  from: number;
  /** Whether the row was removed. */
  gone: boolean;
}

/** The maximum rows per window: normally, and when all windows together are over budget. */
const listRowsMax = 2048;
const listRowsTight = 16;
/** The maximum rows of a packed list. */
const packedRows = 8;
/** Never modified. */
const noSegments: Segment[] = [];
/** The memory overhead of a list, measured in rows. */
const listRows = 2;

/** Tracks and evicts the ready lists that a shard has in memory. */
export class ReadyWindows {
  /** The rows of all windows, plus the overhead of their lists. */
  rows = 0;
  /** The size of the cache, which no command's result depends on. */
  rowsMax: number = constants.windowRows;
  /**
   * In the order in which `evict` examines them. Do not keep an iterator between calls: V8
   * retains every table that a Set has outgrown until all older iterators have advanced.
   */
  private readonly lists = new Set<ReadyList>();

  get isTight(): boolean {
    return this.rows > this.rowsMax;
  }

  add(list: ReadyList): void {
    this.lists.add(list);
    this.rows += listRows;
  }

  /**
   * Evicts lists by the clock algorithm until at most `rowsMax` rows remain or `visitsMax` lists
   * were examined. Must not be called while a command is being prefetched or applied.
   */
  evict(rowsMax: number, visitsMax = Number.POSITIVE_INFINITY): void {
    let left = visitsMax;
    for (const list of this.lists) {
      if (this.rows <= rowsMax || left-- === 0) return;
      if (list.isUsed) {
        list.isUsed = false;
        this.lists.delete(list);
        this.lists.add(list);
      } else this.drop(list);
    }
  }

  /** Evicts a list. A short one is packed into a string on its queue. */
  drop(list: ReadyList): void {
    const { queue } = list;
    this.forget(list);
    if (queue.packed === "") queue.packed = list.pack();
  }

  /** Evicts a list without packing it. */
  forget(list: ReadyList): void {
    this.lists.delete(list);
    list.isEvicted = true;
    this.rows -= listRows + list.rows;
    list.queue.forgetList(list);
  }
}

/** Returns when the oldest task of a packed list became ready. */
export function packedOldest(packed: string): number {
  let oldest = Number.POSITIVE_INFINITY;
  for (let at = 1; at < packed.length; at += 15 + packed.charCodeAt(at + 14))
    oldest = Math.min(oldest, readU48(packed, at + 8));
  return oldest;
}

/** The queue or key queue that a list belongs to. */
export interface ListOwner {
  readonly id: number;
  /** A short list in compact form; "" = none. */
  packed: string;
  forgetList(list: ReadyList): void;
}

export class ReadyList {
  readonly queue: ListOwner;
  readonly priority: number;
  /** The queue's next list in memory, of another priority. */
  next: ReadyList | null = null;
  /** Whether the list was used since `evict` last examined it. */
  isUsed = true;
  isEvicted = false;
  /** The sequence up to which blocks have been read ahead (engine/shard/backlog-reader.ts). */
  readAheadTo = 0;
  /** Counts how often the window's end moved back, after which earlier reads would leave a gap. */
  truncations = 0;
  private readonly prefix: string;
  private readonly windows: ReadyWindows;
  private items: Segment[] = noSegments;
  private head = 0;
  private loadedTo = 0;
  /** Whether the window holds all rows of the list. */
  complete: boolean;

  /** @param complete - true if the list has no rows yet; false if the store must be read */
  constructor(queue: ListOwner, priority: number, windows: ReadyWindows, complete: boolean) {
    this.queue = queue;
    this.priority = priority;
    this.prefix = readyPrefix(queue.id, priority);
    this.windows = windows;
    this.complete = complete;
    windows.add(this);
  }

  private keyOf(seq: number): string {
    return readyKey(this.queue.id, this.priority, seq);
  }

  /** The number of rows in the window. */
  get rows(): number {
    return this.items.length - this.head;
  }

  /**
   * Encodes the list as a string of about 50 bytes instead of 300. Returns "" if it is incomplete,
   * empty or long; it is then read from the store again.
   */
  pack(): string {
    if (!this.complete || this.rows > packedRows) return "";
    let text = String.fromCharCode(this.priority);
    for (let i = this.head; i < this.items.length; i++) {
      const { seq, blockKey, readyAt, gone } = this.items[i] as Segment;
      if (gone) continue;
      text += u64String(seq) + u48String(readyAt) + String.fromCharCode(blockKey.length) + blockKey;
    }
    // Flatten the string, because a V8 rope would keep all its parts alive.
    return text.length === 1 ? "" : Buffer.from(text, "latin1").toString("latin1");
  }

  /** Fills an empty list from a packed one. */
  unpack(text: string): void {
    for (let at = 1; at < text.length;) {
      const [seq, readyAt] = [readU64(text, at), readU48(text, at + 8)];
      const from = at + 15;
      at = from + text.charCodeAt(from - 1);
      this.push({ seq, blockKey: text.slice(from, at), readyAt, from: 0, gone: false });
    }
    this.complete = true;
  }

  /**
   * Adds a row, usually at the end. The list must have no row with this `seq`. A full window does
   * not grow: its last row makes room.
   */
  insert(overlay: Overlay, seq: number, blockKey: string, readyAt: number): void {
    overlay.put(this.keyOf(seq), encodeReadyRow(blockKey, readyAt));
    if (seq <= this.readAheadTo) this.readAheadTo = seq - 1;
    if (!this.complete && seq > this.loadedTo) return;
    const isFull = this.rows >= (this.windows.isTight ? listRowsTight : listRowsMax);
    const lastSeq = this.rows === 0 ? 0 : (this.items[this.items.length - 1] as Segment).seq;
    if (seq > lastSeq && isFull) {
      this.endWindowAt(lastSeq);
      return;
    }
    const segment = { seq, blockKey, readyAt, from: 0, gone: false };
    if (seq > lastSeq) this.push(segment);
    else if (this.place(segment) && isFull) {
      this.items.pop();
      this.windows.rows--;
      this.endWindowAt(lastSeq - 1);
    }
  }

  /** Puts a row before the window's last one, or in its place. Returns whether the window grew. */
  private place(segment: Segment): boolean {
    const at = this.positionOf(segment.seq);
    // The window may still hold the removed row that had this position.
    if ((this.items[at] as Segment).seq === segment.seq) {
      this.items[at] = segment;
      return false;
    }
    if (at === this.head && at > 0) this.items[--this.head] = segment;
    else this.items.splice(at, 0, segment);
    this.windows.rows++;
    return true;
  }

  private endWindowAt(seq: number): void {
    if (seq < this.loadedTo) this.truncations++;
    this.loadedTo = seq;
    this.complete = false;
  }

  private push(segment: Segment): void {
    // Pushing to an empty array would reserve space for 16 more items.
    if (this.items.length === 0) this.items = [segment];
    else this.items.push(segment);
    if (segment.seq > this.loadedTo) this.loadedTo = segment.seq;
    this.windows.rows++;
  }

  /** Records that a task has returned to a row, possibly before `Segment.from`. */
  rewind(seq: number): void {
    const segment = this.items[this.positionOf(seq)];
    if (segment?.seq === seq) segment.from = 0;
  }

  /** Removes a row after its last task has left it. */
  remove(overlay: Overlay, seq: number): void {
    overlay.remove(this.keyOf(seq));
    const segment = this.items[this.positionOf(seq)];
    if (segment?.seq !== seq) return;
    segment.gone = true;
    this.trim();
  }

  private trim(): void {
    while (this.head < this.items.length && (this.items[this.head] as Segment).gone) {
      this.head++;
      this.windows.rows--;
    }
    if (this.head === this.items.length) {
      this.items = noSegments;
      this.head = 0;
    } else if (this.head > 1024 && this.head * 2 > this.items.length) {
      this.items = this.items.slice(this.head);
      this.head = 0;
    }
  }

  /** Returns the index in `items` of the first row whose sequence is at least `seq`. */
  private positionOf(seq: number): number {
    let low = this.head;
    let high = this.items.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.items[middle] as Segment).seq < seq) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** Returns the i-th row of the window, which may be `gone`; undefined beyond the window. */
  at(i: number): Segment | undefined {
    return this.items[this.head + i];
  }

  /**
   * When the first resumed task or the first of the others became ready, whichever was earlier;
   * undefined if the window does not show that.
   */
  get oldestReadyAt(): number | undefined {
    const first = this.at(0);
    if (!first || !isResumedSeq(first.seq)) return first?.readyAt;
    let at = this.positionOf(firstRegularSeq);
    while (this.items[at]?.gone) at++;
    const regular = this.items[at];
    if (regular) return Math.min(first.readyAt, regular.readyAt);
    return this.complete ? first.readyAt : undefined;
  }

  /** Returns the key range of the rows after the window. */
  restRange(): { readonly gte: Buffer; readonly lt: Buffer } {
    return {
      gte: keyBytes(this.keyOf(this.loadedTo + 1)),
      lt: keyBytes(`${this.prefix}\xff`),
    };
  }

  /**
   * Extends the window with rows from the store.
   * @param rows - the rows that were read for `restRange`, in order. The window may have grown since.
   * @param end - whether the store has no more rows
   */
  load(overlay: Overlay, rows: readonly ReadyRow[], end: boolean): void {
    if (this.complete) return;
    const last = rows[rows.length - 1];
    const bound = end || !last ? `${this.prefix}\xff` : `${last.key}\0`;
    const changes = new Map<string, Uint8Array | null>();
    overlay.forRange(this.keyOf(this.loadedTo + 1), bound, (key, value) => changes.set(key, value));
    const merged = rows.filter(({ key }) => changes.size === 0 || !changes.has(key));
    for (const [key, value] of changes) if (value !== null) merged.push({ key, value });
    if (changes.size > 0) merged.sort((a, b) => (a.key < b.key ? -1 : 1));
    for (const { key, value } of merged) {
      const seq = readU64(key, this.prefix.length);
      if (seq > this.loadedTo) this.push(decodeReadyRow(seq, value));
    }
    if (end) this.complete = true;
    else if (last) this.loadedTo = Math.max(this.loadedTo, readU64(last.key, this.prefix.length));
  }
}

export interface ReadyRow {
  /** The key as a latin1 string. */
  readonly key: string;
  readonly value: Uint8Array;
}

function encodeReadyRow(blockKey: string, readyAt: number): Uint8Array {
  return keyBytes(u48String(readyAt) + blockKey);
}

function decodeReadyRow(seq: number, value: Uint8Array): Segment {
  const row = asBuffer(value);
  const blockKey = row.toString("latin1", 6);
  return { seq, blockKey, readyAt: row.readUIntBE(0, 6), from: 0, gone: false };
}
