/** Reads the tasks of a claim as a grant (common/api/binary/grant.ts), with one read per block. */

import { writeGrantedTask } from "../../../common/api/binary/grant.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { field } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { type TaskAddress, taskIdBytes } from "../../../common/base/task/id.ts";
import {
  col,
  type TaskBlock,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import type { Query, ShardData } from "../../../engine/shard/queries/query.ts";
import { findTask } from "../../../engine/shard/queries/task-reads.ts";
import { type QueueName, requireSingleShardQueue } from "./single-shard.ts";

export interface ClaimedTasksArgs extends QueueName {
  readonly addresses: readonly TaskAddress[];
  readonly leaseToken: number;
}

/** The most that a task needs in a grant besides its record. */
const taskOverheadBytes = 80;
const scratchId = Buffer.alloc(taskIdBytes);

function isLeasedWith({ block, offset }: TaskPlace, leaseToken: number): boolean {
  const isLeased = block.get(col.STATE, offset) === taskState.leased;
  return isLeased && block.get(col.TOKEN, offset) === leaseToken;
}

/** Returns the tasks that still have the lease. They end early if they have grown beyond a claim's size. */
function findLeased(shard: ShardData, args: ClaimedTasksArgs) {
  const queue = requireSingleShardQueue(shard.state, args);
  const places: TaskPlace[] = [];
  let bytes = 0;
  for (const address of args.addresses) {
    const { block, offset } = findTask(shard, address);
    if (block?.queue !== queue || !isLeasedWith({ block, offset }, args.leaseToken)) continue;
    places.push({ block, offset });
    bytes += block.get(col.SIZE, offset);
    if (bytes > constants.claimHttpBytes) break;
  }
  return { places, bytes };
}

function writeTask({ state }: ShardData, out: ByteWriter, place: TaskPlace, records: Buffer): void {
  const { block, offset } = place;
  const cursor = new RecordCursor(records);
  for (let i = 0; i <= offset; i++) cursor.next();
  writeGrantedTask(out, {
    id: block.idOf(offset, state.home, scratchId),
    priority: block.priorityOf(offset),
    attempts: block.get(col.ATTEMPTS, offset),
    maxAttempts: block.get(col.MAX_ATTEMPTS, offset),
    rank: block.getOptional(col.RANK, offset),
    expiredLeases: block.getOptional(col.EXPIRED_LEASES, offset),
    createdAtMs: state.wall.of(block.createdAtOf(offset)),
    startedAtMs: state.wall.of(block.get(col.UPDATED, offset)),
    leaseUntilMs: state.wall.of(block.get(col.DUE, offset)),
    metadata: cursor.metadata(),
    payload: records.subarray(cursor.payloadFrom, cursor.payloadTo),
  });
}

/** Returns the tasks of the grant, without its head. @throws QueueError precondition_failed */
export const grantQuery: Query<ClaimedTasksArgs, Buffer> = {
  name: "queueGrant",
  result: field.rest,
  async run(shard, args) {
    const { places, bytes } = findLeased(shard, args);
    const records = new Map<TaskBlock, Buffer | undefined>();
    const reads: Promise<unknown>[] = [];
    for (const { block } of places) {
      if (records.has(block)) continue;
      const found = shard.records.tryRead(block);
      records.set(block, found);
      if (!found) reads.push(shard.records.read(block).then((read) => records.set(block, read)));
    }
    if (reads.length > 0) await Promise.all(reads);
    const out = new ByteWriter(bytes + places.length * taskOverheadBytes);
    for (const place of places) {
      const own = records.get(place.block);
      if (own && isLeasedWith(place, args.leaseToken)) writeTask(shard, out, place, own);
    }
    return out.finish();
  },
};
