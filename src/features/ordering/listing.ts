/** Lists the waiting tasks of an ordered queue in the order of each key. */
import { col, taskState } from "../../queue/state/block.ts";
import { keyBytes, readU64, u32String } from "../../queue/state/keys.ts";
import { rangeAfter, rowKeysIn } from "../../queue/state/row-range.ts";
import { readRange, type Scan, type TaskRef } from "../../shard/queries/listing.ts";
import { type Query, type ShardData, subtypedQueryNumber } from "../../shard/queries/query.ts";
import { taskIdOf } from "../../shard/queries/retained.ts";
import { findBlock } from "../../shard/queries/task-reads.ts";
import { orderPrefixes } from "./state.ts";

/** The positions per page. Each has the tasks of at most one block. */
const pagePositions = 128;

/**
 * Returns a page of the ready and delayed tasks that have a position, by key and position. `after` is
 * the `end` of the previous page, or "" to start. Runs only on a local replica.
 */
export const positionedTasksQuery: Query<{ queueId: number; after: string }, Scan> = {
  number: subtypedQueryNumber,
  subtype: "positionedTasks",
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
  number: subtypedQueryNumber,
  subtype: "unpositionedTasks",
  run: (shard, { refs }) =>
    refs.filter((ref) => !findBlock(shard, ref.blockKey)?.getOptional(col.POSITION, ref.offset)),
};

function waitingAt(shard: ShardData, rowKey: string): TaskRef[] {
  const row = shard.state.overlay.get(rowKey) ?? shard.kv.getSync(keyBytes(rowKey));
  const block = row && findBlock(shard, Buffer.from(row).toString("latin1"));
  const position = readU64(rowKey, rowKey.length - 8);
  const refs: TaskRef[] = [];
  for (let offset = 0; block && offset < block.count; offset++) {
    const state = block.get(col.STATE, offset);
    if (state !== taskState.ready && state !== taskState.delayed) continue;
    if (block.getOptional(col.POSITION, offset) !== position) continue;
    const id = taskIdOf(shard, block.key, offset).toString("latin1");
    refs.push({ id, blockKey: block.key, offset });
  }
  return refs;
}
