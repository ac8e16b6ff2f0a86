/** Invariants between tasks, key queues and pools. A full scan, for tests and the simulator. */
import { assert } from "../../../common/base/assert.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import { col, taskState } from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { prefixes, u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  type KeyQueue,
  keyQueueName,
  type Limiter,
  limiterPrefixes,
  type PermitPool,
} from "./limiter.ts";
import { decodeParkedKey, parkedRowKey, parkingPrefixes } from "./parking/parked-keys.ts";
import { encodeKeyQueue } from "./rows.ts";
import { limitersOf } from "./state.ts";

type Rows = ReadonlyMap<string, Uint8Array>;

interface Counts {
  ready: number;
  leased: number;
}

/** Counts ready and leased tasks by the row key of their key queue. */
function countTasks(state: State, rows: Rows): Map<string, Counts> {
  const counts = new Map<string, Counts>();
  const countsOf = (queue: Queue, priority: number, key: string): Counts => {
    const name = u32String(queue.id) + keyQueueName(priority, key);
    const found = counts.get(name) ?? { ready: 0, leased: 0 };
    counts.set(name, found);
    return found;
  };
  for (const [key, value] of rows) {
    if (!key.startsWith(prefixes.block)) continue;
    const row = asBuffer(value);
    const block = decodeBlock(key.slice(1), row, (id) => state.queues.get(id));
    for (let i = 0; i < block.count; i++) {
      const current = block.get(col.STATE, i);
      const key = block.fairnessKeyOf(i);
      if (current === taskState.ready) countsOf(block.queue, block.priorityOf(i), key).ready++;
      if (current === taskState.leased) countsOf(block.queue, block.priority, key).leased++;
    }
  }
  for (const { queue, priority, key } of state.revoked.all())
    countsOf(queue, priority, key).leased++;
  return counts;
}

/** @throws InvariantError for the first invariant that is violated */
export function checkLimiters(state: State, rows: Rows): void {
  const counts = countTasks(state, rows);
  const keyQueues = new Set<string>();
  const leased = new Map<PermitPool, number>();
  for (const limiter of limitersOf(state).all()) {
    assert(limiter.queue.limiter === limiter, "a limiter belongs to its queue", limiter.queue.name);
    assert(!limiter.isIdle, "an idle limiter is dropped", limiter.queue.name);
    for (const pool of limiter.pools) {
      leased.set(pool, (leased.get(pool) ?? 0) + limiter.queue.occupied);
    }
    for (const keyQueue of limiter.keyQueues.values()) {
      checkKeyQueue(keyQueue, counts.get(keyQueue.rowKey.slice(1)), rows);
      keyQueues.add(keyQueue.rowKey);
      for (const pool of keyQueue.pools)
        leased.set(pool, (leased.get(pool) ?? 0) + keyQueue.leased);
    }
    checkRoundRobins(limiter);
  }
  for (const name of counts.keys()) {
    const isKeyed = name.length > 5;
    const evicted = rows.get(parkingPrefixes.name + name);
    if (evicted) {
      checkEvicted(rows.get(parkedRowKey(asBuffer(evicted).readUInt32BE(0), 0)), counts.get(name));
      continue;
    }
    assert(
      !isKeyed || keyQueues.has(limiterPrefixes.keyQueue + name),
      "tasks with a key have a key queue",
      name,
    );
  }
  for (const key of rows.keys()) {
    const isStray = key.startsWith(limiterPrefixes.keyQueue) && !keyQueues.has(key);
    assert(!isStray, "a key queue row has a key queue", key.length);
    const hasTasks = !key.startsWith(parkingPrefixes.name) || counts.has(key.slice(2));
    assert(hasTasks, "an evicted key has tasks", key.length);
  }
  for (const [pool, count] of leased) checkPool(pool, count);
}

function checkEvicted(row: Uint8Array | undefined, counts: Counts | undefined): void {
  assert(row !== undefined, "an evicted key has a row");
  const { key, ready } = decodeParkedKey(row);
  assert(ready === counts?.ready && counts.leased === 0, "tasks of an evicted key", key, ready);
}

function checkKeyQueue(keyQueue: KeyQueue, counts: Counts | undefined, rows: Rows): void {
  const { ready = 0, leased = 0 } = counts ?? {};
  assert(keyQueue.ready === ready, "ready tasks of a key", keyQueue.key, keyQueue.ready, ready);
  if (keyQueue.key !== "") {
    assert(keyQueue.leased === leased, "leases of a key", keyQueue.key, keyQueue.leased, leased);
    assert(ready + leased > 0, "a key queue has tasks", keyQueue.key);
  }
  assert(
    keyQueue.isActive === keyQueue.hasTurn,
    "exactly the active keys have a turn",
    keyQueue.key,
    keyQueue.turn,
  );
  assert(!keyQueue.isParked || !keyQueue.isEvictable, "a parked key is evicted", keyQueue.key);
  const row = rows.get(keyQueue.rowKey);
  assert(
    row !== undefined && encodeKeyQueue(keyQueue).equals(row),
    "a key queue matches its row",
    keyQueue.key,
  );
}

function checkRoundRobins({ roundRobins, queue, available, keyQueues, parked }: Limiter): void {
  for (const [priority, roundRobin] of roundRobins.entries()) {
    const own = [...keyQueues.values()].filter((keyQueue) => keyQueue.priority === priority);
    if (roundRobin === null) {
      assert(own.length === 0, "key queues have a round robin", queue.name, priority);
      assert(
        available[priority] === queue.ready[priority],
        "available tasks",
        queue.name,
        priority,
      );
      continue;
    }
    const turns = [...roundRobin.values()].map((keyQueue) => keyQueue.turn);
    const inTurn = own.filter(({ turn }) => turn > 0).map(({ turn }) => turn);
    const isSame = turns.join() === inTurn.sort((a, b) => a - b).join();
    assert(isSame, "the round robin is in order", queue.name, priority);
    const users = own.length - 1 + (parked[priority]?.evicted ?? 0);
    assert(roundRobin.users === users, "keys of a round robin", queue.name, priority);
    const evicted = parked[priority]?.waiting.ready ?? 0;
    const open = own.reduce((sum, keyQueue) => sum + keyQueue.available, evicted);
    assert(
      available[priority] === open,
      "available tasks",
      queue.name,
      priority,
      available[priority],
      open,
    );
  }
}

function checkPool(pool: PermitPool, leased: number): void {
  const { name } = pool.limit;
  assert(pool.leased === leased, "leases under a limit", name, pool.key, pool.leased, leased);
  const isSpent = pool.permits - pool.window.total < pool.need;
  const isBlocked = isSpent || leased >= pool.tasks;
  // Permits that have expired since are removed at the pool's next refresh.
  assert(pool.isBlocked === isBlocked, "a pool without permits is blocked", name, pool.key);
}
