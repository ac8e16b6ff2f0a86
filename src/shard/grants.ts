/** Builds grants: the claimed tasks as they leave the shard, as columns over one payload buffer. */
import type { Grant } from "../base/task/grant.ts";
import { writeTaskId } from "../base/task/id.ts";
import type { ClaimedTasks } from "../queue/command.ts";
import { col } from "../queue/state/block.ts";
import { keyBytes } from "../queue/state/keys.ts";
import { RecordCursor } from "../queue/state/task-record.ts";
import type { ShardData } from "./queries/query.ts";
import type { PendingGrant, ShardHooks } from "./shard-port.ts";

/** The fields copied synchronously from the block's columns. The payloads may be loaded later. */
type GrantHeader = Omit<Grant, "payloads" | "payloadFrom" | "payloadTo" | "metadata">;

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
  let grant: PendingGrant =
    grantInMemory(shard, claimed, workerId) ?? grantFromStore(shard, claimed, workerId);
  if (claimed.block.rules === null || hooks === undefined) return grant;
  for (const { extendGrant } of hooks) if (extendGrant) grant = extendGrant(shard, claimed, grant);
  return grant;
}

/** Returns null if the records must be read from the store. */
function grantInMemory(shard: ShardData, claimed: ClaimedTasks, workerId: string): Grant | null {
  const records = shard.records.tryRead(claimed.block);
  return records ? withRecords(headerOf(shard, claimed, workerId), claimed, records) : null;
}

/** Resolves to null if the block was removed in the meantime. */
function grantFromStore(
  shard: ShardData,
  claimed: ClaimedTasks,
  workerId: string,
): Promise<Grant | null> {
  const header = headerOf(shard, claimed, workerId);
  return shard.records.read(claimed.block).then((records) => {
    return records ? withRecords(header, claimed, records) : null;
  });
}

function headerOf(shard: ShardData, claimed: ClaimedTasks, workerId: string): GrantHeader {
  const { block, offsets, attempts } = claimed;
  const { wall } = shard.state;
  const count = offsets.length;
  const key = keyBytes(block.key);
  const ids = Buffer.allocUnsafe(16 * count);
  const maxAttempts = new Uint16Array(count);
  for (let i = 0; i < count; i++) {
    const offset = offsets[i] as number;
    writeTaskId(key, offset, shard.id, shard.shardCount, ids, 16 * i);
    maxAttempts[i] = block.get(col.MAX_ATTEMPTS, offset);
  }
  return {
    tenant: block.queue.tenant.name,
    queue: block.queue.name,
    priority: block.priorityOf(offsets[0] as number),
    workerId,
    leaseToken: claimed.leaseToken,
    leaseUntilMs: wall.of(claimed.leaseUntil),
    createdAtMs: wall.of(block.createdAt),
    updatedAtMs: wall.of(block.get(col.UPDATED, offsets[0] as number)),
    count,
    isSuspect: claimed.isSuspect === true,
    ids,
    attempts,
    maxAttempts,
  };
}

/** Scans the records once, relying on the offsets of one claimed ready row being ascending. */
function withRecords(
  header: GrantHeader,
  { block, offsets }: ClaimedTasks,
  records: Buffer,
): Grant {
  const { count } = header;
  const payloadFrom = new Uint32Array(count);
  const payloadTo = new Uint32Array(count);
  let metadata: (Buffer | null)[] | null = null;
  const resumes = block.recordOffset <= (offsets[0] as number);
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
    metadata ??= new Array<Buffer | null>(count).fill(null);
    metadata[i] = own;
  }
  block.recordOffset = offset + 1;
  block.recordAt = cursor.at;
  // The fields are listed explicitly, because a spread costs more than the rest of this function.
  return {
    tenant: header.tenant,
    queue: header.queue,
    priority: header.priority,
    workerId: header.workerId,
    leaseToken: header.leaseToken,
    leaseUntilMs: header.leaseUntilMs,
    createdAtMs: header.createdAtMs,
    updatedAtMs: header.updatedAtMs,
    count,
    isSuspect: header.isSuspect === true,
    ids: header.ids,
    attempts: header.attempts,
    maxAttempts: header.maxAttempts,
    payloads: records,
    payloadFrom,
    payloadTo,
    metadata,
  };
}
