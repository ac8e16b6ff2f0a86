/** Finds leases through the due-time index, which also holds delays and retentions. */
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { wasNeverStarted } from "../../queue/commands/expire.ts";
import { col, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { prefixes, readU48, u48String } from "../../queue/state/keys.ts";
import type { Queue } from "../../queue/state/queue.ts";
import { readKeys } from "./listing.ts";
import type { ShardData } from "./query.ts";
import { findBlock } from "./task-reads.ts";

export interface LeaseScope {
  readonly tenant: string;
  /** The queues that the caller may see. Null means all. */
  readonly allowed: readonly string[] | null;
}

export interface WorkerLeasesArgs extends LeaseScope {
  readonly workerId: string;
}

export interface WorkerLease {
  readonly id: string;
  readonly leaseToken: number;
  readonly maxAttempts: number;
}

/** The maximum number of due-time rows that one scan reads. */
const maxRows = 8_192;
/** The longest possible lease. */
const maxLeaseMs = 86_400_000;
/** The maximum number of one worker's leases that a shard reports. */
const maxWorkerLeases = 4_000;

/** Visits the leased tasks, by their expiry. Returns whether all leases were checked. */
export async function scanLeases(
  shard: ShardData,
  { tenant, allowed }: LeaseScope,
  visit: (block: TaskBlock, offset: number) => void,
): Promise<boolean> {
  const lt = prefixes.due + u48String(Math.ceil(shard.now()) + maxLeaseMs);
  const mayShow = (queue: Queue) =>
    queue.tenant.name === tenant && (allowed === null || allowed.includes(queue.name));
  const visitRow = (key: string) => {
    const block = findBlock(shard, key.slice(7));
    if (!block || !mayShow(block.queue)) return;
    const due = readU48(key, 1);
    for (let offset = 0; offset < block.count; offset++) {
      const isLeased = block.get(col.STATE, offset) === taskState.leased;
      if (isLeased && block.get(col.DUE, offset) === due) visit(block, offset);
    }
  };
  let from: string = prefixes.due;
  for (let rows = 0; rows < maxRows;) {
    const found = await readKeys(shard, from, lt);
    await shard.inSlices(tenant, mapInSlices(found.keys, visitRow));
    if (found.isAll) return true;
    rows += Math.max(1, found.keys.size);
    from = found.end;
  }
  return false;
}

/** Returns a worker's leases, except the provisional ones, which soon expire at no cost. */
export async function readWorkerLeases(
  shard: ShardData,
  args: WorkerLeasesArgs,
): Promise<readonly WorkerLease[]> {
  const leases: WorkerLease[] = [];
  await scanLeases(shard, args, (block, offset) => {
    if (block.workerOf(offset) !== args.workerId || wasNeverStarted(block, offset)) return;
    if (leases.length === maxWorkerLeases) return;
    leases.push({
      id: formatTaskId(block.idOf(offset, shard.state.home)),
      leaseToken: block.get(col.TOKEN, offset),
      maxAttempts: block.get(col.MAX_ATTEMPTS, offset),
    });
  });
  return leases;
}
