/**
 * An index of blocks by the time at which some of their tasks are due, with ties ordered by block
 * key. A shard has three: `due` for leases and delays, `wallDue` for wall times, and `retention`
 * for finished tasks. A window of the earliest rows is in memory. Later rows are in the overlay and
 * the store.
 *
 * The window groups its rows by time, because the blocks of one claim share one. Most leases end
 * before the next checkpoint, so a new group's rows are put into the overlay only on demand.
 *
 * Invariant: every row up to the horizon is in the window. If `complete` is set, all rows are.
 */
import { DueHeap, type DueItem } from "./due-heap.ts";
import { keyBytes, readU48, u48String } from "./keys.ts";
import type { DeferredRows, Overlay } from "./overlay.ts";

export interface DueNode {
  readonly due: number;
  readonly blockKey: string;
}

/** The window's rows of one time. Never empty. */
interface Group extends DueItem {
  readonly blockKeys: Set<string>;
  /** Whether neither the overlay nor the store has its rows. */
  isDeferred: boolean;
}

/** The rows kept in memory. At twice this number, the latest groups are evicted. */
const windowRows = 4096;
const noValue = Buffer.alloc(0);

/** The block key follows a one-byte prefix and a six-byte time. */
export const blockKeyFrom = 7;

export class DueIndex implements DeferredRows {
  private readonly prefix: string;
  /** The range of its row keys. */
  readonly gte: string;
  readonly lt: string;
  private readonly groups = new Map<number, Group>();
  private readonly heap = new DueHeap<Group>();
  private readonly deferred = new Set<Group>();
  /** The number of rows in the window. */
  size = 0;
  /** Counts the removed rows, and the evictions, after which earlier reads would leave a gap. */
  removals = 0;
  evictions = 0;
  /** The earliest rows in order, and the groups after them; null after any change. */
  private front: { readonly nodes: DueNode[]; readonly rest: Iterator<Group> } | null = null;
  /** The last possible row of the window; null if nothing has been loaded. */
  private horizon: DueNode | null = null;
  complete: boolean;
  /** Caches the start of the last key, because consecutive rows often have the same due time. */
  private lastDue = -1;
  private lastStart = "";

  /** @param range - its due times, if it shares the prefix with another index */
  constructor(
    prefix: string,
    complete: boolean,
    { fromMs, beforeMs }: { readonly fromMs?: number; readonly beforeMs?: number } = {},
  ) {
    this.gte = prefix + (fromMs === undefined ? "" : u48String(fromMs));
    this.lt = prefix + (beforeMs === undefined ? "\xff\xff" : u48String(beforeMs));
    this.prefix = prefix;
    this.complete = complete;
  }

  /** Adds a row that does not exist. */
  add(overlay: Overlay, due: number, blockKey: string): void {
    const group = this.covers(due, blockKey) ? this.insert(due, blockKey, true) : null;
    if (group?.isDeferred) overlay.defer(this, 1);
    else overlay.put(this.keyOf(due, blockKey), noValue);
    if (group && this.size > 2 * windowRows) this.shrink(overlay);
  }

  remove(overlay: Overlay, due: number, blockKey: string): void {
    this.removals++;
    const group = this.groups.get(due);
    const isInWindow = group?.blockKeys.delete(blockKey) === true;
    if (isInWindow && group.isDeferred) overlay.defer(this, -1);
    else overlay.remove(this.keyOf(due, blockKey));
    if (!isInWindow) return;
    this.size--;
    this.front = null;
    if (group.blockKeys.size === 0) this.drop(group);
  }

  putDeferred(overlay: Overlay): void {
    for (const group of this.deferred) {
      group.isDeferred = false;
      for (const key of group.blockKeys) overlay.put(this.keyOf(group.dueMs, key), noValue);
    }
    this.deferred.clear();
  }

  /** Returns whether a row belongs in the window. */
  private covers(due: number, blockKey: string): boolean {
    const { horizon } = this;
    if (this.complete || horizon === null) return this.complete;
    return due < horizon.due || (due === horizon.due && blockKey <= horizon.blockKey);
  }

  private keyOf(due: number, blockKey: string): string {
    if (due !== this.lastDue) {
      this.lastDue = due;
      this.lastStart = this.prefix + u48String(due);
    }
    return this.lastStart + blockKey;
  }

  /** @param isDeferred - applies if the row starts a group */
  private insert(due: number, blockKey: string, isDeferred: boolean): Group {
    let group = this.groups.get(due);
    if (!group) {
      group = { dueMs: due, heapAt: -1, blockKeys: new Set(), isDeferred };
      this.groups.set(due, group);
      this.heap.set(group, due);
      if (isDeferred) this.deferred.add(group);
    }
    const { size } = group.blockKeys;
    this.size += group.blockKeys.add(blockKey).size - size;
    this.front = null;
    return group;
  }

  private drop(group: Group): void {
    this.size -= group.blockKeys.size;
    this.groups.delete(group.dueMs);
    this.heap.remove(group);
    if (group.isDeferred) this.deferred.delete(group);
  }

  /** Evicts the latest groups, which hold at least half of the window. */
  private shrink(overlay: Overlay): void {
    overlay.putDeferred();
    this.evictions++;
    for (const due of Float64Array.from(this.groups.keys()).sort().reverse()) {
      if (this.size <= windowRows) break;
      this.drop(this.groups.get(due) as Group);
      this.horizon = { due, blockKey: "" };
    }
    this.complete = false;
  }

  /** Returns the i-th earliest row; undefined beyond the window. Sorts the groups up to it. */
  at(i: number): DueNode | undefined {
    this.front ??= { nodes: [], rest: this.heap.upTo(Number.MAX_VALUE)[Symbol.iterator]() };
    const { nodes, rest } = this.front;
    while (nodes.length <= i) {
      const next = rest.next();
      if (next.done) return undefined;
      const { dueMs: due, blockKeys } = next.value;
      for (const blockKey of [...blockKeys].sort()) nodes.push({ due, blockKey });
    }
    return nodes[i];
  }

  /** Returns the window's row keys in order. Slow; for invariant checks. */
  windowKeys(): string[] {
    const keysOf = ({ dueMs, blockKeys }: Group) =>
      [...blockKeys].map((blockKey) => this.keyOf(dueMs, blockKey));
    return [...this.groups.values()].flatMap(keysOf).sort();
  }

  /** Returns whether rows beyond the window may be due at `now`. */
  mayHoldBefore(now: number): boolean {
    return !this.complete && (this.horizon === null || this.horizon.due <= now);
  }

  /** Returns the next due time, or a lower bound on it; Infinity if the index is empty. */
  nextDue(): number {
    const { first } = this.heap;
    if (first) return first.dueMs;
    return this.complete ? Number.POSITIVE_INFINITY : (this.horizon?.due ?? 0);
  }

  restRange(): { readonly gte: Buffer; readonly lt: Buffer } {
    return { gte: keyBytes(this.restStart()), lt: keyBytes(this.lt) };
  }

  private restStart(): string {
    const { horizon } = this;
    return horizon === null ? this.gte : `${this.keyOf(horizon.due, horizon.blockKey)}\0`;
  }

  /**
   * Extends the window with rows from the store.
   * @param keys - the latin1 keys that were read for `restRange`, in order. The window may have grown since.
   * @param end - whether the store has no more rows
   */
  load(overlay: Overlay, keys: readonly string[], end: boolean): void {
    const from = this.restStart();
    const last = keys[keys.length - 1];
    if (this.complete || (!end && last !== undefined && last < from)) return;
    const bound = end || last === undefined ? this.lt : `${last}\0`;
    const changes = new Map<string, Uint8Array | null>();
    overlay.forRange(from, bound, (key, value) => changes.set(key, value));
    const insert = (key: string) => this.insert(readU48(key, 1), blockKeyOf(key), false);
    for (const key of keys)
      if (key >= from && (changes.size === 0 || !changes.has(key))) insert(key);
    for (const [key, value] of changes) if (value !== null) insert(key);
    if (end) this.complete = true;
    else if (last !== undefined)
      this.horizon = { due: readU48(last, 1), blockKey: blockKeyOf(last) };
  }
}

function blockKeyOf(rowKey: string): string {
  return rowKey.slice(blockKeyFrom);
}
