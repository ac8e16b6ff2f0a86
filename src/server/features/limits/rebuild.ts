/** Rebuilds the key queue rows of a damaged store, keeping their ids. For `quorumq recover`. */
import { DecodeError, latin1Bytes } from "../../../common/base/bytes.ts";
import type { KeyQueueRebuilder } from "../../../engine/queue/limiters.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import { keyQueueName, limiterPrefixes } from "./limiter.ts";
import {
  decodeParkedKey,
  emptyKeyList,
  encodeParkedKey,
  encodeParkedLists,
  firstKeyQueueId,
  parkedRowKey,
  parkingPrefixes,
} from "./parking/parked-keys.ts";
import { decodeKeyQueue, encodeKeyQueue, type KeyQueueRow } from "./rows.ts";

interface CountedKeyQueue {
  readonly id: number;
  readonly queue: Queue;
  readonly priority: number;
  readonly key: string;
  turn: number;
  taken: number;
  ready: number;
  leased: number;
  isParked: boolean;
}

type KnownKeyQueue = Pick<KeyQueueRow, "id" | "turn" | "taken" | "isParked">;

/** The round-robin position of a key queue whose row is lost: the front. */
const firstTurn = 1;

export class KeyQueueRebuild implements KeyQueueRebuilder {
  readonly prefixes = [limiterPrefixes.keyQueue, parkingPrefixes.key];
  private readonly known = new Map<string, KnownKeyQueue>();
  private readonly keyQueues = new Map<string, CountedKeyQueue>();
  private readonly ids = new Set<number>();
  private nextId = firstKeyQueueId;
  maxSeq = 0;

  read(key: string, row: Buffer): void {
    try {
      const [name, keyQueue] = decodeKnown(key, row);
      // A parked key queue that is in memory has two rows.
      const isTaken = this.ids.has(keyQueue.id) && this.known.get(name)?.id !== keyQueue.id;
      if (isTaken && keyQueue.id >= firstKeyQueueId) return;
      this.ids.add(keyQueue.id);
      this.known.set(name, keyQueue);
      this.maxSeq = Math.max(this.maxSeq, keyQueue.turn);
    } catch (error) {
      if (!(error instanceof DecodeError || error instanceof RangeError)) throw error;
    }
  }

  count(block: TaskBlock): void {
    for (let i = 0; i < block.count; i++) {
      const [state, key] = [block.get(col.STATE, i), block.fairnessKeyOf(i)];
      if (key === "") continue;
      if (state === taskState.ready)
        this.getOrCreate(block.queue, block.priorityOf(i), key).ready++;
      if (state === taskState.leased) this.getOrCreate(block.queue, block.priority, key).leased++;
    }
  }

  listIdOf(queue: Queue, priority: number, key: string): number {
    return key === "" ? queue.id : this.getOrCreate(queue, priority, key).id;
  }

  private getOrCreate(queue: Queue, priority: number, key: string): CountedKeyQueue {
    const name = u32String(queue.id) + keyQueueName(priority, key);
    let keyQueue = this.keyQueues.get(name);
    if (!keyQueue) {
      const known = this.known.get(name);
      const id = key === "" ? queue.id : (known?.id ?? this.freeId());
      const { turn = firstTurn, taken = 0, isParked = false } = known ?? {};
      this.known.delete(name);
      const ready = key === "" ? (queue.ready[priority] as number) : 0;
      keyQueue = { id, queue, priority, key, turn, taken, ready, leased: 0, isParked };
      this.keyQueues.set(name, keyQueue);
    }
    return keyQueue;
  }

  private freeId(): number {
    while (this.ids.has(this.nextId)) this.nextId++;
    this.ids.add(this.nextId);
    return this.nextId;
  }

  write(put: (key: string, row: Uint8Array) => void): void {
    for (const { queue, priority, ready } of [...this.keyQueues.values()]) {
      // The queue's remaining tasks are those without a key.
      const unkeyed = this.getOrCreate(queue, priority, "");
      unkeyed.ready -= ready;
    }
    const lists = new Map<string, CountedKeyQueue[]>();
    for (const [name, keyQueue] of this.keyQueues) {
      keyQueue.isParked &&= keyQueue.ready > 0;
      if (keyQueue.isParked) {
        const list = lists.get(name.slice(0, 5)) ?? [];
        lists.set(name.slice(0, 5), list);
        list.push(keyQueue);
      }
      if (isEvicted(keyQueue)) continue;
      const turn = keyQueue.ready === 0 || keyQueue.isParked ? 0 : keyQueue.turn;
      put(limiterPrefixes.keyQueue + name, encodeKeyQueue({ ...keyQueue, turn }));
    }
    for (const [id, list] of lists) writeParked(id, list, put);
  }
}

/** Returns the name and the contents of a key queue's row, or of a parked key's. */
function decodeKnown(rowKey: string, row: Buffer): readonly [string, KnownKeyQueue] {
  if (rowKey.startsWith(limiterPrefixes.keyQueue)) return [rowKey.slice(1), decodeKeyQueue(row)];
  const { id, queueId, priority, key, turn } = decodeParkedKey(row);
  return [u32String(queueId) + keyQueueName(priority, key), { id, turn, taken: 0, isParked: true }];
}

function isEvicted({ isParked, key, leased }: CountedKeyQueue): boolean {
  return isParked && key !== "" && leased === 0;
}

/** Links the parked keys of one round robin. Claims find out again which of them are blocked. */
function writeParked(
  roundRobinId: string,
  keys: CountedKeyQueue[],
  put: (key: string, row: Uint8Array) => void,
): void {
  keys.sort((a, b) => a.turn - b.turn);
  const waiting = {
    head: keys[0]?.id ?? 0,
    tail: keys.at(-1)?.id ?? 0,
    size: keys.length,
    ready: 0,
  };
  let evicted = 0;
  for (const [i, keyQueue] of keys.entries()) {
    const { id, queue, priority, key, turn } = keyQueue;
    const ready = isEvicted(keyQueue) ? keyQueue.ready : 0;
    const links = { previous: keys[i - 1]?.id ?? 0, next: keys[i + 1]?.id ?? 0 };
    const rest = { ready, packed: "", epoch: 0, wakeMs: 0, limit: "" };
    put(
      parkedRowKey(id, priority),
      encodeParkedKey({ ...links, id, queueId: queue.id, priority, key, turn, ...rest }),
    );
    if (ready === 0) continue;
    put(parkingPrefixes.name + roundRobinId + key, latin1Bytes(u32String(id)));
    waiting.ready += ready;
    evicted++;
  }
  const lists = { waiting, blocked: emptyKeyList(), epoch: 1, evicted };
  put(parkingPrefixes.lists + roundRobinId, encodeParkedLists(lists));
}
