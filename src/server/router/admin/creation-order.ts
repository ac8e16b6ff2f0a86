/**
 * Finds the tasks of ordered queues in the order of their creation. A retried task takes the last
 * position of its key, so a retry that needs several commands must send the oldest tasks first.
 * No index has that order: each call scans all matching tasks, and keeps the oldest.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { addressOfId, taskIdBytes } from "../../../common/base/task/id.ts";
import { scanQuery } from "../../../engine/shard/queries/core-queries.ts";
import {
  FirstKeys,
  type Scan,
  type ScanFilter,
  type TaskRef,
} from "../../../engine/shard/queries/listing.ts";
import type { ShardReads } from "../../../engine/shard/queries/query.ts";

/**
 * Returns the oldest tasks of the queues that match the filter.
 * @param after - the `end` of the previous call, or "" to start
 */
export async function scanOldest(
  reads: ShardReads,
  filter: ScanFilter,
  queues: readonly string[],
  { after, limit }: { readonly after: string; readonly limit: number },
): Promise<Scan> {
  const oldest = new FirstKeys(limit, "ascending");
  let found = 0;
  for (const queue of queues) {
    const own = { ...filter, queue, withCreationOrder: true };
    for (let from: string | null = ""; from !== null; ) {
      const bounds = { after: from, limit: constants.listPage, rows: constants.listRowsExamined };
      const scan: Scan = await reads.query(scanQuery, { filter: own, bounds });
      const later = scan.refs.map(({ position, id }) => position + id).filter((one) => one > after);
      for (const position of later) oldest.add(position);
      found += later.length;
      from = scan.end;
    }
  }
  const positions = oldest.sorted();
  return { refs: positions.map(refAt), end: found > limit ? (positions.at(-1) ?? null) : null };
}

function refAt(position: string): TaskRef {
  const id = position.slice(-taskIdBytes);
  return { id, ...addressOfId(Buffer.from(id, "latin1")) };
}
