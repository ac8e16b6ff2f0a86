import { firstByName, mapInSlices, type Slices } from "../../../common/base/fair-scheduler.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import type { FailureReason } from "../../../common/base/task/state.ts";
import {
  col,
  failureReasonOf,
  isQueued,
  type TaskBlock,
} from "../../../engine/queue/state/block.ts";
import { keyBytes, u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import { rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import { readRange, type Scan, type TaskRef } from "../../../engine/shard/queries/listing.ts";
import type { PageArgs, Query, ShardData } from "../../../engine/shard/queries/query.ts";
import { findBlock, findTask } from "../../../engine/shard/queries/task-reads.ts";
import { idsIn, keyRange } from "./key-range.ts";
import { firstOf, keyOrderOf, type OrderedKey, orderPrefixes, positionRowKey } from "./state.ts";

/** A blocked key in one shard. The property names are wire names. */
export interface BlockedKeyView {
  readonly key: string;
  /** The task that blocks the key, why it failed, and the wall time at which it finished. */
  readonly taskId: string;
  readonly failureReason: FailureReason;
  readonly sinceMs: number;
  /** The number of tasks behind it. */
  readonly waiting: number;
}

/** Returns a page of a queue's blocked keys, ordered by key. */
export const blockedKeysQuery: Query<PageArgs & { readonly queue: string }, BlockedKeyView[]> = {
  name: "blockedKeys",
  async run(shard, args) {
    const queue = shard.state.findQueue(args.tenant, args.queue);
    if (!queue) return [];
    const stored = await readBlockedIds(shard, { ...args, queueId: queue.id });
    return shard.inSlices(args.tenant, viewPage(shard, queue, stored, args));
  },
};

/** @param storedIds - the page's candidates among the keys that are not resident */
function* viewPage(
  shard: ShardData,
  queue: Queue,
  storedIds: readonly string[],
  page: PageArgs,
): Slices<BlockedKeyView[]> {
  const order = keyOrderOf(shard.state);
  const stored = yield* mapInSlices(storedIds, (id) => order.readStored(id) ?? []);
  const blocked = [...order.blocked(queue), ...stored.flat().filter(({ isBlocked }) => isBlocked)];
  const found = yield* firstByName(blocked, ({ key }) => key, page);
  return (yield* mapInSlices(found, (ordered) => viewOf(shard, ordered) ?? [])).flat();
}

/** Reads the ids of at least a page of the blocked keys that are not resident. */
async function readBlockedIds(
  { state, kv }: ShardData,
  page: { readonly queueId: number; readonly after: string; readonly limit: number },
): Promise<string[]> {
  if (keyOrderOf(state).storedCounts(page.queueId).blocked === 0) return [];
  const range = keyRange(state, "blocked", page);
  // A checkpoint during the read takes rows out of the overlay that the read may not see.
  const before = idsIn(state, range, []).map((id) => orderPrefixes.blocked + id);
  const rows = await kv.range({ ...range, gte: keyBytes(range.gte), lt: keyBytes(range.lt) });
  return idsIn(state, range, [...before, ...rows.map(({ key }) => key.toString("latin1"))]);
}

/** Returns null if the key has just been unblocked by a command whose follow-up is still loading. */
function viewOf(shard: ShardData, ordered: OrderedKey): BlockedKeyView | null {
  const { id, key, first, tasks } = ordered;
  const block = blockAt(shard, positionRowKey(id, first));
  const offset = block ? firstOf(block, ordered) : -1;
  if (!block || offset < 0) return null;
  const failureReason = failureReasonOf(block, offset);
  if (failureReason === null) return null;
  return {
    key,
    taskId: formatTaskId(block.idOf(offset, shard.state.home)),
    failureReason,
    sinceMs: shard.state.wall.of(block.get(col.UPDATED, offset)),
    waiting: tasks - 1,
  };
}

/** The positions per page. Each has the tasks of at most one block. */
const pagePositions = 128;

/**
 * Returns a page of the ready, delayed and waiting tasks that have a position, by key and position. `after` is
 * the `end` of the previous page, or "" to start. Runs only on a local replica.
 */
export const positionedTasksQuery: Query<{ queueId: number; after: string }, Scan> = {
  name: "positionedTasks",
  run(shard, { queueId, after }) {
    const { overlay } = shard.state;
    const prefix = orderPrefixes.position + u32String(queueId);
    const range = rangeAfter(overlay, prefix, after, pagePositions);
    const bytes = { ...range, gte: keyBytes(range.gte), lt: keyBytes(range.lt), keysOnly: true };
    return readRange(shard, bytes, (rows) => {
      const stored = rows.map(({ key }) => key.toString("latin1"));
      const rowKeys = rowKeysIn(overlay, range, stored).slice(0, pagePositions);
      const refs = rowKeys.flatMap((rowKey) => waitingAt(shard, rowKey));
      return { refs, end: rowKeys.at(-1)?.slice(prefix.length) ?? null };
    });
  },
};

/** Returns those of the tasks that have no position. Runs only on a local replica. */
export const unpositionedTasksQuery: Query<{ refs: readonly TaskRef[] }, TaskRef[]> = {
  name: "unpositionedTasks",
  run: (shard, { refs }) =>
    refs.filter((ref) => {
      const { block, offset } = findTask(shard, ref);
      return !block?.getOptional(col.POSITION, offset);
    }),
};

function waitingAt(shard: ShardData, rowKey: string): TaskRef[] {
  const block = blockAt(shard, rowKey);
  if (!block) return [];
  const { holds, home } = shard.state;
  return holds
    .offsetsAt(rowKey, block)
    .filter((offset) => isQueued(block.get(col.STATE, offset)))
    .map((offset) => ({
      id: block.idOf(offset, home).toString("latin1"),
      blockKey: block.key,
      offset,
    }));
}

/** Returns the block that a position row refers to. */
function blockAt(shard: ShardData, rowKey: string): TaskBlock | null {
  const row = shard.state.overlay.get(rowKey) ?? shard.kv.getSync(keyBytes(rowKey));
  return row ? findBlock(shard, Buffer.from(row).toString("latin1")) : null;
}
