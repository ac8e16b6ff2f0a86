/** Invariants of parked keys, evicted pools and their timers. A full scan, for tests and the simulator. */
import { assert } from "../../../../common/base/assert.ts";
import { asBuffer } from "../../../../common/base/bytes.ts";
import { readyPrefix, u48String, u64String } from "../../../../engine/queue/state/keys.ts";
import { ReadyList, ReadyWindows } from "../../../../engine/queue/state/ready-list.ts";
import type { State } from "../../../../engine/queue/state/state.ts";
import { KeyQueue, type Limiter, limitKey } from "../limiter.ts";
import { limitersOf } from "../state.ts";
import { decodeEvictedPool } from "./evicted-pools.ts";
import {
  decodeParkedKey,
  encodeParkedLists,
  type KeyList,
  type ParkedKey,
  type ParkedKeys,
  parkedRowKey,
  parkingPrefixes,
  roundRobinId,
} from "./parked-keys.ts";

type Rows = ReadonlyMap<string, Uint8Array>;

const ownPrefixes = new Set(Object.values(parkingPrefixes).map((prefix) => prefix.charAt(0)));

/** @throws InvariantError for the first invariant that is violated */
export function checkParkedKeys(state: State, rows: Rows): void {
  const { limits, timers } = limitersOf(state);
  const wanted = new Set<string>(timers.isUsed ? [parkingPrefixes.lists] : []);
  for (const limiter of limitersOf(state).all()) {
    for (const [priority, keys] of limiter.parked.entries()) {
      if (keys) checkLists(limiter, priority, keys, { rows, wanted });
    }
    for (const { id, priority, key, isParked } of limiter.keyQueues.values()) {
      assert(isParked === wanted.has(parkedRowKey(id, priority)), "a parked key is in a list", key);
    }
  }
  for (const [rowKey, row] of rows) {
    if (!rowKey.startsWith(parkingPrefixes.pool)) continue;
    const [tenant = "", name = "", key = ""] = rowKey.slice(2).split("\0");
    assert(
      !limits.get(limitKey(tenant, name))?.keys.has(key),
      "an evicted pool is not in memory",
      key,
    );
    wanted.add(rowKey);
    wanted.add(parkingPrefixes.timer + u48String(decodeEvictedPool(row).dueMs) + rowKey);
  }
  for (const key of wanted)
    assert(rows.has(key), "a required row of a parked key exists", key.slice(0, 2));
  for (const key of rows.keys()) {
    assert(
      !ownPrefixes.has(key.charAt(0)) || wanted.has(key),
      "a row without a parked key",
      key.slice(0, 2),
    );
  }
}

function checkLists(
  limiter: Limiter,
  priority: number,
  keys: ParkedKeys,
  { rows, wanted }: { readonly rows: Rows; readonly wanted: Set<string> },
): void {
  const { queue } = limiter;
  const row = rows.get(keys.rowKey);
  assert(row !== undefined && encodeParkedLists(keys).equals(row), "parked keys match their row");
  wanted.add(keys.rowKey);
  let evicted = 0;
  for (const list of [keys.waiting, keys.blocked]) {
    for (const parked of walk(list, priority, rows)) {
      const { id, key, wakeMs } = parked;
      assert(keys.listOf(parked) === list, "a parked key knows its list", key);
      const isResident = limiter.keyQueueOf(priority, key) !== undefined;
      assert(isResident === (parked.ready === 0), "a key is either evicted or in memory", key);
      wanted.add(parkedRowKey(id, priority));
      if (wakeMs > 0)
        wanted.add(parkingPrefixes.timer + u48String(wakeMs) + parkedRowKey(id, priority));
      if (isResident) continue;
      evicted++;
      const name = parkingPrefixes.name + roundRobinId(queue.id, priority) + key;
      assert(asBuffer(rows.get(name) ?? Buffer.alloc(4)).readUInt32BE(0) === id, "a key's id", key);
      wanted.add(name);
      checkPacked(limiter, parked, rows);
    }
  }
  assert(evicted === keys.evicted, "evicted keys", queue.name, evicted, keys.evicted);
}

/** Yields a list's keys, and checks its links and counts. */
function* walk(list: KeyList, priority: number, rows: Rows): Iterable<ParkedKey> {
  let [previous, size, ready] = [0, 0, 0];
  for (let id = list.head; id !== 0;) {
    const row = rows.get(parkedRowKey(id, priority));
    assert(row !== undefined, "a link points to a parked key", id);
    const parked = decodeParkedKey(row);
    assert(parked.previous === previous, "links agree", parked.key);
    yield parked;
    [previous, id] = [id, parked.next];
    size++;
    ready += parked.ready;
  }
  assert(previous === list.tail && size === list.size, "parked keys", size, list.size);
  assert(ready === list.ready, "ready tasks of parked keys", ready, list.ready);
}

function checkPacked(limiter: Limiter, { id, priority, key, packed }: ParkedKey, rows: Rows): void {
  if (packed === "") return;
  const owner = new KeyQueue(limiter, priority, key, id);
  const list = new ReadyList(owner, priority, new ReadyWindows(), true);
  list.unpack(packed);
  const prefix = readyPrefix(id, priority);
  const stored = [...rows.keys()].filter((rowKey) => rowKey.startsWith(prefix));
  const isSame = stored.every((rowKey, i) => rowKey === prefix + u64String(list.at(i)?.seq ?? 0));
  assert(isSame && stored.length === list.rows, "a packed list matches its rows", key);
}
