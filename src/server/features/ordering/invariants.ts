/** Invariants between ordered keys, their rows and their tasks, for tests and the simulator. */
import { assert } from "../../../common/base/assert.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import {
  col,
  isFinished,
  isHeld,
  never,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { prefixes, readU32, readU64, u32String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  encodeOrderedKey,
  encodeStoredCounts,
  keyOrderOf,
  noStoredCounts,
  type OrderedKey,
  orderPrefixes,
  positionRowKey,
  type StoredCounts,
} from "./state.ts";

type Rows = ReadonlyMap<string, Uint8Array>;

interface PositionedTask {
  readonly block: TaskBlock;
  readonly offset: number;
  readonly position: number;
}

/** @throws InvariantError */
export function checkKeyOrder(state: State, rows: Rows): void {
  const order = keyOrderOf(state);
  const isUsed = order.keyCount > 0 || [...state.queues.values()].some((q) => q.settings?.ordered);
  const tasks = isUsed ? positionedTasks(state, rows) : null;
  let keys = 0;
  for (const [key, row] of rows) {
    if (key.startsWith(orderPrefixes.position)) {
      const ordered = order.findById(key.slice(1, -9));
      const position = readU64(key, key.length - 8);
      const isInRange = ordered && ordered.first <= position && position < ordered.next;
      assert(isInRange === true, "a position row belongs to a key", position);
    } else if (key.startsWith(orderPrefixes.key) || key.startsWith(orderPrefixes.stored)) {
      const isResident = key.startsWith(orderPrefixes.key);
      const ordered = order.findById(key.slice(isResident ? 1 : 2));
      assert(ordered !== undefined, "the row of an ordered key is found", key.slice(5));
      assert(
        isResident === (ordered.rows === "resident"),
        "an ordered key has one row",
        ordered.key,
      );
      const isIndexed = rows.has(orderPrefixes.blocked + ordered.id);
      assert(
        isIndexed === (!isResident && ordered.isBlocked),
        "index of blocked keys",
        ordered.key,
      );
      assert(encodeOrderedKey(ordered).equals(row), "an ordered key matches its row", ordered.key);
      checkKey(state, ordered, tasks?.get(ordered) ?? []);
      keys++;
    }
  }
  assert(keys === order.keyCount, "ordered keys", keys, order.keyCount);
  checkCounts(state, rows);
}

function checkCounts(state: State, rows: Rows): void {
  const counted = new Map<number, StoredCounts>();
  for (const key of rows.keys()) {
    const isCounts = key.startsWith(orderPrefixes.counts);
    if (!isCounts && key.charAt(0) !== orderPrefixes.stored.charAt(0)) continue;
    const queueId = readU32(key, isCounts ? 1 : 2);
    const counts = counted.get(queueId) ?? noStoredCounts();
    counted.set(queueId, counts);
    if (!isCounts) counts[key.startsWith(orderPrefixes.stored) ? "all" : "blocked"]++;
  }
  for (const [queueId, counts] of counted) {
    const row = rows.get(orderPrefixes.counts + u32String(queueId)) ?? Buffer.alloc(0);
    const known = encodeStoredCounts(keyOrderOf(state).storedCounts(queueId));
    assert(known.equals(row) && known.equals(encodeStoredCounts(counts)), "stored keys", queueId);
  }
}

function positionedTasks(state: State, rows: Rows): Map<OrderedKey, PositionedTask[]> {
  const found = new Map<OrderedKey, PositionedTask[]>();
  for (const [key, row] of rows) {
    if (!key.startsWith(prefixes.block)) continue;
    const block = decodeBlock(key.slice(1), asBuffer(row), (id) => state.queues.get(id));
    for (let offset = 0; offset < block.count; offset++) {
      const position = block.getOptional(col.POSITION, offset);
      assert(position > 0 || !isHeld(block, offset), "a held task has a position", offset);
      if (position === 0) continue;
      const ordered = keyOrderOf(state).find(block.queue.id, block.fairnessKeyOf(offset));
      assert(ordered !== undefined, "a task with a position has a key", position);
      const named = rows.get(positionRowKey(ordered.id, position));
      const isNamed = named !== undefined && asBuffer(named).toString("latin1") === block.key;
      assert(isNamed, "a position's row names its block", ordered.key, position);
      found.set(ordered, [...(found.get(ordered) ?? []), { block, offset, position }]);
    }
  }
  return found;
}

function checkKey(state: State, ordered: OrderedKey, tasks: readonly PositionedTask[]): void {
  const order = keyOrderOf(state);
  const { key } = ordered;
  assert(tasks.length === ordered.tasks, "tasks of a key", key, tasks.length, ordered.tasks);
  const [head, ...others] = tasks.toSorted(
    (a, b) => a.position - b.position || a.offset - b.offset,
  );
  for (const { block, offset } of others) {
    // An adopted task may have started before it got its position.
    assert(block.get(col.STATE, offset) !== taskState.ready, "only the head can start", key);
  }
  if (order.needsJob(ordered)) {
    const isKnown =
      ordered.rows === "resident" ? order.pending.has(ordered) : order.toLoad.has(ordered.queueId);
    assert(isKnown, "the leader job knows of a key that needs it", key);
    return;
  }
  assert(head?.position === ordered.first, "a key has a head", key);
  const { block, offset } = head;
  assert(!isHeld(block, offset), "the head is not held", key);
  const hasFinished = isFinished(block.get(col.STATE, offset));
  assert(hasFinished === ordered.isBlocked, "a finished head blocks its key", key);
  assert(!hasFinished || block.get(col.DUE, offset) === never, "a blocking task is retained", key);
}
