/**
 * Finds the tasks whose `runAt` was stored as a queue time, below the feature level `rules`. They
 * do not move with the wall clock.
 */
import { col, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { readU48 } from "../../queue/state/keys.ts";
import { RecordCursor } from "../../queue/state/task-record.ts";
import type { Query, ShardData } from "../../shard/queries/query.ts";
import { readKeys, taskIdOf } from "../../shard/queries/retained.ts";
import { findBlock } from "../../shard/queries/task-reads.ts";

/** Tasks of one block with the same `runAt`. */
interface FixedRunAt {
  readonly tenant: string;
  readonly queue: string;
  readonly atMs: number;
  /** Their ids, concatenated, in base64. */
  readonly ids: string;
}

interface FixedRunAts {
  readonly found: readonly FixedRunAt[];
  /** The `from` of the next page, or null on the last page. */
  readonly next: string | null;
}

/** The due rows per page. Each may cost a read of its block's records. */
const pageRows = 64;

export const fixedRunAtsQuery: Query<{ readonly from: string }, FixedRunAts> = {
  name: "fixedRunAts",
  async run(shard, { from }) {
    const { wall, due } = shard.state;
    if (wall.offsetMs === 0) return { found: [], next: null };
    const { keys, isAll, end } = await readKeys(shard, from || due.gte, due.lt);
    const sorted = [...keys].sort();
    const found: FixedRunAt[] = [];
    for (const key of sorted.slice(0, pageRows)) {
      const block = findBlock(shard, key.slice(7));
      if (block) found.push(...(await findInBlock(shard, block, readU48(key, 1))));
    }
    return { found, next: sorted[pageRows] ?? (isAll ? null : end) };
  },
};

async function findInBlock(shard: ShardData, block: TaskBlock, atMs: number) {
  const isWaiting = (offset: number) =>
    block.get(col.STATE, offset) === taskState.delayed && block.get(col.DUE, offset) === atMs;
  const records = shard.records.tryRead(block) ?? (await shard.records.read(block));
  if (!records) return [];
  const cursor = new RecordCursor(records);
  const ids: Buffer[] = [];
  for (let offset = 0; offset < block.count; offset++) {
    cursor.next();
    if (cursor.runAtMs === atMs && isWaiting(offset)) ids.push(taskIdOf(shard, block.key, offset));
  }
  if (ids.length === 0) return [];
  const { tenant, name: queue } = block.queue;
  return [{ tenant: tenant.name, queue, atMs, ids: Buffer.concat(ids).toString("base64") }];
}
