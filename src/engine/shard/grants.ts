/** Builds grants: the claimed tasks as they leave the shard, as columns over one payload buffer. */
import { taskFields } from "../../common/base/task/fields.ts";
import type { Grant } from "../../common/base/task/grant.ts";
import { withNumber } from "../../common/base/task/metadata.ts";
import type { ClaimedTasks } from "../queue/command.ts";
import { effectiveRule } from "../queue/rules.ts";
import { col, type TaskBlock } from "../queue/state/block.ts";
import { RecordCursor } from "../queue/state/task-record.ts";
import type { ShardData } from "./queries/query.ts";
import type { PendingGrant, ShardHooks } from "./shard-port.ts";

/** A grant whose records may be added later, once they are loaded. */
interface GrantDraft extends Grant {
  payloads: Buffer;
  readonly payloadFrom: number[];
  readonly payloadTo: number[];
  metadata: (Buffer | null)[] | null;
}

const noRecords = Buffer.alloc(0);
const workerRules = ["timeLimitSeconds", "leaseSeconds"] as const;

/**
 * Returns the grant of a claim, synchronously if its records are in memory and it needs no
 * dependency results. The promise resolves to null if the block was removed in the meantime.
 */
export function grantOf(
  shard: ShardData,
  claimed: ClaimedTasks,
  workerId: string,
  hooks?: readonly ShardHooks[],
): PendingGrant {
  const draft = draftOf(shard, claimed, workerId);
  const records = shard.records.tryRead(claimed.block);
  let grant: PendingGrant = records
    ? withRecords(draft, claimed, records, true)
    : grantFromStore(shard, draft, claimed);
  if (claimed.block.rules === null || hooks === undefined) return grant;
  for (const { extendGrant } of hooks) if (extendGrant) grant = extendGrant(shard, claimed, grant);
  return grant;
}

/** Resolves to null if the block was removed in the meantime. */
function grantFromStore(shard: ShardData, draft: GrantDraft, claimed: ClaimedTasks): PendingGrant {
  return shard.records.read(claimed.block).then((records) => {
    return records ? withRecords(draft, claimed, records, false) : null;
  });
}

/** Copies the block's columns, which may change before its records are loaded. */
function draftOf(shard: ShardData, claimed: ClaimedTasks, workerId: string): GrantDraft {
  const { block, offsets, attempts } = claimed;
  const { wall, home } = shard.state;
  const count = offsets.length;
  const ids = Buffer.allocUnsafe(16 * count);
  const createdAtMs = new Array<number>(count);
  const maxAttempts = new Array<number>(count);
  for (let i = 0; i < count; i++) {
    const offset = offsets[i] as number;
    block.idOf(offset, home, ids, 16 * i);
    createdAtMs[i] = wall.of(block.createdAtOf(offset));
    maxAttempts[i] = block.get(col.MAX_ATTEMPTS, offset);
  }
  return {
    tenant: block.queue.tenant.name,
    queue: block.queue.name,
    priority: block.priorityOf(offsets[0] as number),
    workerId,
    leaseToken: claimed.leaseToken,
    leaseUntilMs: wall.of(claimed.leaseUntil),
    updatedAtMs: wall.of(block.get(col.UPDATED, offsets[0] as number)),
    count,
    isSuspect: claimed.isSuspect === true,
    ids,
    createdAtMs,
    attempts,
    maxAttempts,
    payloads: noRecords,
    payloadFrom: new Array<number>(count),
    payloadTo: new Array<number>(count),
    metadata: null,
  };
}

/**
 * Scans the records once, relying on the offsets of one claimed ready row being ascending.
 * @param isCurrent - false if an update may have moved the records since they were read, so that the
 *   block's cached position does not apply to them
 */
function withRecords(
  grant: GrantDraft,
  { block, offsets }: ClaimedTasks,
  records: Buffer,
  isCurrent: boolean,
): Grant {
  const { count, payloadFrom, payloadTo } = grant;
  const resumes = isCurrent && block.recordOffset <= (offsets[0] as number);
  const cursor = new RecordCursor(records, resumes ? block.recordAt : 0);
  let offset = resumes ? block.recordOffset - 1 : -1;
  for (let i = 0; i < count; i++) {
    while (offset < (offsets[i] as number)) {
      cursor.next();
      offset++;
    }
    payloadFrom[i] = cursor.payloadFrom;
    payloadTo[i] = cursor.payloadTo;
    const own = cursor.metadata();
    if (!own) continue;
    grant.metadata ??= new Array<Buffer | null>(count).fill(null);
    grant.metadata[i] = own;
  }
  if (isCurrent) {
    block.recordOffset = offset + 1;
    block.recordAt = cursor.at;
  }
  grant.payloads = records;
  if (block.queue.settings !== null) addQueueRules(grant, block);
  return grant;
}

/** Gives the tasks those settings of their queue on which a worker acts. */
function addQueueRules(grant: GrantDraft, block: TaskBlock): void {
  for (const name of workerRules) {
    const own = block.rules?.fields[name];
    const value = effectiveRule(block, name);
    // The edge tells the worker of a lease that the task does not mention.
    if (value === (own ?? 0) || (own === undefined && name === "leaseSeconds")) continue;
    const shared = withNumber(null, taskFields[name], value);
    const all = grant.metadata ?? new Array<Buffer | null>(grant.count).fill(null);
    grant.metadata = all.map((one) => (one ? withNumber(one, taskFields[name], value) : shared));
  }
}
