/**
 * The part of a round robin that is stored on disk: two doubly linked lists of rows.
 *
 *   in memory              on disk
 *   round robin  ◄──────── waiting   the keys whose turn comes later, in order
 *                          blocked   keys that a rate, a breaker or a concurrency of 0 holds back
 *
 * A key queue in either list is *parked*. Unless it has leases it is also *evicted*: its row is then
 * all that is left of it. Every operation reads and writes a constant number of rows.
 */
import { present } from "../../../../common/base/assert.ts";
import { asBuffer, ByteReader, ByteWriter, latin1Bytes } from "../../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../../common/base/codec.ts";
import type { LimiterHost } from "../../../../engine/queue/limiters.ts";
import { u32String } from "../../../../engine/queue/state/keys.ts";

/**
 * Row prefixes, and what follows them in the row's key:
 * - lists: queue id u32, priority u8. With nothing after it, the mark that the store may have timers
 *   and evicted pools.
 * - timer: due u48, then the key of a `key` or `pool` row
 * - key: the key queue's id u32; for the tasks without a key also the priority u8
 * - name: queue id u32, priority u8, task key. The value is the id of an evicted key queue.
 * - pool: tenant, 0, limit name, 0, task key
 */
export const parkingPrefixes = {
  lists: "G",
  timer: "H",
  key: "Ci",
  name: "Cn",
  pool: "Cp",
} as const;

/** The lowest id of a key queue. All queue ids are lower. */
export const firstKeyQueueId = 2 ** 31;

/** The row of a parked key queue. */
export interface ParkedKey {
  /** The ids of its neighbors in the list; 0 = none. */
  previous: number;
  next: number;
  readonly id: number;
  readonly queueId: number;
  readonly priority: number;
  readonly key: string;
  /** Its position in the round robin, from which `recover` rebuilds the list. */
  readonly turn: number;
  /** The number of its ready tasks if it is evicted; 0 while it is in memory. */
  ready: number;
  /** Its ready list (`ReadyList.pack`), which saves a range read; "" = not known. */
  packed: string;
  /** The key is in the blocked list if this equals `ParkedLists.epoch`. */
  readonly epoch: number;
  /** The queue time of its timer, in ms; 0 = none. */
  wakeMs: number;
  /** The name of the limit that blocks it; "" = none. */
  readonly limit: string;
}

const scratch = new ByteWriter(256);

export function encodeParkedKey(parked: ParkedKey): Buffer {
  scratch.reset();
  scratch.u32(parked.previous);
  scratch.u32(parked.next);
  scratch.u32(parked.id);
  scratch.u32(parked.queueId);
  scratch.u8(parked.priority);
  scratch.latin1(parked.key);
  scratch.varint(parked.turn);
  scratch.varint(parked.ready);
  scratch.sized(latin1Bytes(parked.packed));
  scratch.varint(parked.epoch);
  scratch.varint(parked.wakeMs);
  scratch.latin1(parked.limit);
  return scratch.copy();
}

/** @throws DecodeError */
export function decodeParkedKey(row: Uint8Array): ParkedKey {
  const input = new ByteReader(asBuffer(row));
  return {
    previous: input.u32(),
    next: input.u32(),
    id: input.u32(),
    queueId: input.u32(),
    priority: input.u8(),
    key: input.sized().toString("latin1"),
    turn: input.varint(),
    ready: input.varint(),
    packed: input.sized().toString("latin1"),
    epoch: input.varint(),
    wakeMs: input.varint(),
    limit: input.latin1(),
  };
}

/** The offsets of the links in a row. */
const linkAt = { previous: 0, next: 4 } as const;

export function parkedRowKey(id: number, priority: number): string {
  const key = parkingPrefixes.key + u32String(id);
  return id < firstKeyQueueId ? key + String.fromCharCode(priority) : key;
}

/** Returns the part of row keys that identifies a round robin. */
export function roundRobinId(queueId: number, priority: number): string {
  return u32String(queueId) + String.fromCharCode(priority);
}

export interface KeyList {
  /** The ids of its first and last key; 0 if it is empty. */
  head: number;
  tail: number;
  size: number;
  /** The number of ready tasks of its evicted keys. */
  ready: number;
}

/** The stored part of `ParkedKeys`. */
export interface ParkedLists {
  readonly waiting: KeyList;
  readonly blocked: KeyList;
  /** Incremented when all blocked keys become waiting ones, so that no row has to change. */
  epoch: number;
  /** The number of evicted keys in both lists. */
  evicted: number;
}

const listCodec = recordOf<KeyList>({
  head: field.varint,
  tail: field.varint,
  size: field.varint,
  ready: field.varint,
});

const listsCodec = recordOf<ParkedLists>({
  waiting: listCodec,
  blocked: listCodec,
  epoch: field.varint,
  evicted: field.varint,
});

export const encodeParkedLists = (lists: ParkedLists) => encodeRow(listsCodec, lists);

/** @throws DecodeError */
export const decodeParkedLists = (row: Buffer) => listsCodec.read(new ByteReader(row));

export const emptyKeyList = (): KeyList => ({ head: 0, tail: 0, size: 0, ready: 0 });

type Rows = Pick<LimiterHost, "overlay" | "readRow">;

/** The parked keys of one queue and priority. */
export class ParkedKeys implements ParkedLists {
  readonly waiting = emptyKeyList();
  readonly blocked = emptyKeyList();
  epoch = 1;
  evicted = 0;
  readonly rowKey: string;
  private readonly rows: Rows;
  private readonly priority: number;
  private readonly namePrefix: string;

  constructor(rows: Rows, queueId: number, priority: number) {
    this.rows = rows;
    this.priority = priority;
    this.rowKey = parkingPrefixes.lists + roundRobinId(queueId, priority);
    this.namePrefix = parkingPrefixes.name + roundRobinId(queueId, priority);
  }

  get isEmpty(): boolean {
    return this.waiting.size + this.blocked.size === 0;
  }

  read(id: number): ParkedKey {
    return decodeParkedKey(this.rowOf(id));
  }

  /** Returns the row of a key if it is evicted. */
  find(key: string): ParkedKey | undefined {
    const id = this.evicted > 0 ? this.rows.readRow(this.namePrefix + key) : undefined;
    return id && this.read(asBuffer(id).readUInt32BE(0));
  }

  /** Returns the name of the limit for which a key is in the blocked list; "" = none. */
  limitOf(key: string): string {
    const parked = this.blocked.size > 0 ? this.find(key) : undefined;
    return parked?.epoch === this.epoch ? parked.limit : "";
  }

  listOf({ epoch }: ParkedKey): KeyList {
    return epoch === this.epoch ? this.blocked : this.waiting;
  }

  /** Links a key into its list. It is evicted if it has `ready` tasks. */
  add(parked: ParkedKey, end: "head" | "tail"): void {
    const list = this.listOf(parked);
    if (end === "tail") parked.previous = list.tail;
    else parked.next = list.head;
    this.link(list, parked.previous, "next", parked.id);
    this.link(list, parked.next, "previous", parked.id);
    list.size++;
    this.rows.overlay.put(parkedRowKey(parked.id, this.priority), encodeParkedKey(parked));
    this.setEvicted(parked, 1);
  }

  remove(parked: ParkedKey): void {
    const list = this.listOf(parked);
    this.link(list, parked.previous, "next", parked.next);
    this.link(list, parked.next, "previous", parked.previous);
    list.size--;
    this.rows.overlay.remove(parkedRowKey(parked.id, this.priority));
    this.setEvicted(parked, -1);
  }

  /** Changes the row of a key that keeps its place. */
  update(parked: ParkedKey, change: Partial<Pick<ParkedKey, "ready" | "packed" | "wakeMs">>): void {
    const changed = { ...parked, ...change };
    this.setEvicted(parked, -1);
    this.setEvicted(changed, 1);
    this.rows.overlay.replace(parkedRowKey(parked.id, this.priority), encodeParkedKey(changed));
  }

  /** Appends the blocked keys to the waiting ones. Claims then examine each of them again. */
  unblockAll(): void {
    const { waiting, blocked } = this;
    if (blocked.size === 0) return;
    this.link(waiting, waiting.tail, "next", blocked.head);
    this.link(waiting, blocked.head, "previous", waiting.tail);
    waiting.tail = blocked.tail;
    waiting.size += blocked.size;
    waiting.ready += blocked.ready;
    Object.assign(blocked, emptyKeyList());
    this.epoch++;
  }

  private setEvicted(parked: ParkedKey, change: 1 | -1): void {
    if (parked.ready === 0) return;
    this.listOf(parked).ready += change * parked.ready;
    this.evicted += change;
    const { overlay } = this.rows;
    if (change > 0) overlay.put(this.namePrefix + parked.key, latin1Bytes(u32String(parked.id)));
    else overlay.remove(this.namePrefix + parked.key);
  }

  /** Sets a link of the key `id`. The id 0 stands for the list, whose links are its two ends. */
  private link(list: KeyList, id: number, link: keyof typeof linkAt, to: number): void {
    if (id === 0) {
      list[link === "next" ? "head" : "tail"] = to;
      return;
    }
    const row = Buffer.from(this.rowOf(id));
    row.writeUInt32BE(to, linkAt[link]);
    this.rows.overlay.replace(parkedRowKey(id, this.priority), row);
  }

  private rowOf(id: number): Uint8Array {
    return present(this.rows.readRow(parkedRowKey(id, this.priority)), "the row of a parked key");
  }
}
