/**
 * Moves key queues between memory and disk, so that memory does not grow with the number of waiting
 * keys. Once a shard has more than `constants.residentKeys` key queues in memory, a key that joins a
 * round robin is parked at its end (parked-keys.ts), and a blocked key is parked with a timer. A key
 * queue returns to memory when a command touches one of its tasks, or when a claim reaches it.
 *
 * Which keys are parked is replicated state. It must therefore depend only on the state and on the
 * commands, never on what is cached or on which objects a restarted replica has marked as changed.
 */
import { constants } from "../../../../common/base/constants/index.ts";
import type { LimiterHost } from "../../../../engine/queue/limiters.ts";
import { compareKeyQueues, KeyQueue, type Limiter } from "../limiter.ts";
import type { RoundRobin } from "../round-robin.ts";
import {
  decodeParkedLists,
  encodeParkedLists,
  type ParkedKey,
  ParkedKeys,
  parkedRowKey,
} from "./parked-keys.ts";
import type { KeyTimers } from "./timers.ts";

/** The key queues in memory. Implemented in ../state.ts. */
interface ResidentKeys {
  readonly keyQueueCount: number;
  attach(keyQueue: KeyQueue): void;
  detach(keyQueue: KeyQueue): void;
  markChanged(keyQueue: KeyQueue): void;
}

/** Why a key is in the blocked list. */
type Blocker = Pick<ParkedKey, "wakeMs" | "limit">;

export class Parking {
  /** Round robins that are far too long, because `recover` has lost the rows of parked keys. */
  readonly oversized = new Set<Limiter>();
  private readonly host: LimiterHost;
  private readonly resident: ResidentKeys;
  private readonly timers: KeyTimers;
  /** The key queues that the current command has changed while too many were in memory. */
  private readonly touched = new Set<KeyQueue>();
  /** Changed since the last checkpoint. */
  private readonly unsaved = new Map<string, ParkedKeys>();

  constructor(host: LimiterHost, resident: ResidentKeys, timers: KeyTimers) {
    this.host = host;
    this.resident = resident;
    this.timers = timers;
  }

  get unsavedRows(): number {
    return this.unsaved.size;
  }

  private get isFull(): boolean {
    return this.resident.keyQueueCount > constants.residentKeys;
  }

  /**
   * Records that a command has changed a key queue.
   * @param isListKnown - whether every replica has its whole ready list in memory
   */
  touch(keyQueue: KeyQueue, isListKnown = false): void {
    if (!this.isFull) return;
    this.touched.add(keyQueue);
    keyQueue.isListKnown ||= isListKnown;
  }

  /** Puts a key queue at the end of its round robin. @param isNew - whether it had no turn */
  enqueue(keyQueue: KeyQueue, isNew: boolean): void {
    const { limiter, priority } = keyQueue;
    const turn = this.host.nextSeq();
    if (!limiter.parked[priority]?.waiting.size && !(isNew && this.isFull)) {
      roundRobinOf(keyQueue).add(keyQueue, turn);
      return;
    }
    roundRobinOf(keyQueue).remove(keyQueue);
    this.park(keyQueue, turn, "tail", { isEvicted: isNew && keyQueue.isEvictable });
  }

  /** Takes a key queue out of its round robin. */
  dequeue(keyQueue: KeyQueue): void {
    if (!keyQueue.isParked) {
      roundRobinOf(keyQueue).remove(keyQueue);
      return;
    }
    this.change(keyQueue, (keys) => keys.remove(keys.read(keyQueue.id)));
    keyQueue.isParked = false;
  }

  /** Evicts a parked key queue that has just become evictable. */
  evict(keyQueue: KeyQueue): void {
    const content = this.release(keyQueue);
    this.change(keyQueue, (keys) => keys.update(keys.read(keyQueue.id), content));
  }

  /** Parks the blocked keys among those that the command has touched. Call it last in a refresh. */
  parkBlocked(): void {
    if (this.touched.size === 0) return;
    const blocked = [...this.touched].filter(
      (keyQueue) => keyQueue.ready > 0 && !keyQueue.hasTurn && keyQueue.isEvictable,
    );
    for (const keyQueue of blocked.sort(compareKeyQueues)) {
      const blocker = this.blockerOf(keyQueue);
      if (blocker) this.park(keyQueue, this.host.nextSeq(), "tail", { isEvicted: true, blocker });
    }
    for (const keyQueue of this.touched) keyQueue.isListKnown = false;
    this.touched.clear();
  }

  /** Returns what blocks a key, if only time or new settings can unblock it. */
  private blockerOf({ pools, breaker }: KeyQueue): Blocker | null {
    const { timeMs } = this.host.counters;
    if (breaker && breaker.untilMs > timeMs) return { wakeMs: breaker.untilMs, limit: "" };
    for (const { isBlocked, leased, override, limit, tasks, permits, need, window } of pools) {
      if (!isBlocked || leased > 0 || override) continue;
      if (tasks === 0) return { wakeMs: 0, limit: limit.name };
      const wakeMs = Math.min(window.whenBelow(permits - need), 2 ** 47);
      if (wakeMs > timeMs) return { wakeMs, limit: limit.name };
    }
    return null;
  }

  private park(
    keyQueue: KeyQueue,
    turn: number,
    end: "head" | "tail",
    { isEvicted, blocker }: { readonly isEvicted: boolean; readonly blocker?: Blocker },
  ): void {
    const { id, limiter, priority, key } = keyQueue;
    keyQueue.isParked = true;
    keyQueue.taken = 0;
    const { ready, packed } = isEvicted ? this.release(keyQueue) : { ready: 0, packed: "" };
    const { wakeMs = 0, limit = "" } = blocker ?? {};
    this.change(keyQueue, (keys) => {
      const epoch = blocker ? keys.epoch : 0;
      const queueId = limiter.queue.id;
      keys.add(
        {
          previous: 0,
          next: 0,
          id,
          queueId,
          priority,
          key,
          turn,
          ready,
          packed,
          epoch,
          wakeMs,
          limit,
        },
        end,
      );
    });
    if (wakeMs > 0) this.timers.add(wakeMs, parkedRowKey(id, priority));
  }

  /** Removes a key queue from memory, and returns what its row must hold instead. */
  private release(keyQueue: KeyQueue): Pick<ParkedKey, "ready" | "packed"> {
    const { limiter, priority, ready, listInMemory: list } = keyQueue;
    (limiter.available[priority] as number) -= keyQueue.available;
    keyQueue.available = 0;
    this.resident.detach(keyQueue);
    const packed = keyQueue.isListKnown ? (list?.pack() ?? keyQueue.packed) : "";
    if (list && packed !== "") this.host.windows.forget(list);
    else if (list) limiter.evictedWithList.set(keyQueue.id, keyQueue);
    return { ready, packed };
  }

  /** Returns a key's key queue to memory; undefined unless it is evicted. */
  load(limiter: Limiter, priority: number, key: string): KeyQueue | undefined {
    const parked = limiter.parked[priority]?.find(key);
    return parked && this.restore(limiter, parked, false);
  }

  /** @param leavesList - whether it leaves the waiting list. It always leaves the blocked one. */
  private restore(limiter: Limiter, parked: ParkedKey, leavesList: boolean): KeyQueue {
    const { id, priority, key, wakeMs } = parked;
    const keyQueue = limiter.evictedWithList.get(id) ?? new KeyQueue(limiter, priority, key, id);
    limiter.evictedWithList.delete(id);
    keyQueue.ready = parked.ready;
    keyQueue.packed = parked.packed;
    this.change(keyQueue, (keys) => {
      keyQueue.isParked = !leavesList && keys.listOf(parked) === keys.waiting;
      if (keyQueue.isParked) keys.update(parked, { ready: 0, packed: "", wakeMs: 0 });
      else keys.remove(parked);
    });
    if (wakeMs > 0) this.timers.remove(wakeMs, parkedRowKey(id, priority));
    this.resident.attach(keyQueue);
    this.touch(keyQueue, parked.packed !== "");
    return keyQueue;
  }

  /** Moves up to `count` waiting keys into the round robin in memory. Returns their number. */
  unpark(limiter: Limiter, priority: number, count: number): number {
    for (let moved = 0; moved < count; moved++) {
      const keys = limiter.parked[priority];
      if (!keys?.waiting.size) return moved;
      const parked = keys.read(keys.waiting.head);
      const keyQueue =
        limiter.keyQueueOf(priority, parked.key) ?? this.restore(limiter, parked, true);
      this.dequeue(keyQueue);
      roundRobinOf(keyQueue).add(keyQueue, this.host.nextSeq());
      this.resident.markChanged(keyQueue);
    }
    return count;
  }

  /** Parks up to `count` keys from the end of each round robin that is too long. */
  shorten(limiter: Limiter, count: number): void {
    for (const roundRobin of limiter.roundRobins) {
      const excess = (roundRobin?.size ?? 0) - constants.residentKeys;
      for (const keyQueue of roundRobin?.last(Math.min(excess, count)) ?? []) {
        const { turn } = keyQueue;
        roundRobin?.remove(keyQueue);
        this.park(keyQueue, turn, "head", { isEvicted: false });
        this.resident.markChanged(keyQueue);
      }
    }
  }

  /** Keeps `oversized` current. Call it when a limiter's round robins have changed. */
  measure(limiter: Limiter): void {
    const max = 2 * constants.residentKeys;
    const isLong =
      limiter.keyQueues.size > max && limiter.roundRobins.some((one) => one && one.size > max);
    if (isLong) this.oversized.add(limiter);
    else if (this.oversized.size > 0) this.oversized.delete(limiter);
  }

  /** Lets claims examine a queue's blocked keys again, because its rules have changed. */
  unblockAll(limiter: Limiter): void {
    for (const [priority, keys] of limiter.parked.entries()) {
      if (keys?.blocked.size) this.change({ limiter, priority }, () => keys.unblockAll());
    }
  }

  /** Changes a round robin's parked keys, and keeps the count of available tasks current. */
  private change(
    { limiter, priority }: Pick<KeyQueue, "limiter" | "priority">,
    change: (keys: ParkedKeys) => void,
  ): void {
    const keys = limiter.parked[priority] ?? new ParkedKeys(this.host, limiter.queue.id, priority);
    const before = keys.waiting.ready;
    change(keys);
    (limiter.available[priority] as number) += keys.waiting.ready - before;
    limiter.parked[priority] = keys.isEmpty ? null : keys;
    this.unsaved.set(keys.rowKey, keys);
  }

  /** Writes changed rows to the overlay. */
  save(): void {
    const { overlay } = this.host;
    for (const [rowKey, keys] of this.unsaved) {
      if (keys.isEmpty) overlay.remove(rowKey);
      else overlay.replace(rowKey, encodeParkedLists(keys));
    }
    this.unsaved.clear();
  }

  /** Loads a round robin's lists from their row, after its key queues. */
  provide(limiter: Limiter, priority: number, row: Buffer): void {
    const keys = new ParkedKeys(this.host, limiter.queue.id, priority);
    limiter.parked[priority] = Object.assign(keys, decodeParkedLists(row));
    roundRobinOf({ limiter, priority }).users += keys.evicted;
    (limiter.available[priority] as number) += keys.waiting.ready;
  }
}

function roundRobinOf({ limiter, priority }: Pick<KeyQueue, "limiter" | "priority">) {
  return limiter.roundRobins[priority] as RoundRobin<KeyQueue>;
}
