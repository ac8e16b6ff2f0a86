/**
 * Releases the leases in a restored store, since their holders are connected to the original
 * server. The tasks are not charged an attempt.
 *
 * The shard is started offline, so no lease expires, and no task changes its state while it is read.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import { contentBytesOf } from "../../../common/base/task/grant.ts";
import { SettleGroupWriter } from "../../../engine/queue/commands/settle-groups.ts";
import { scanQuery, tasksQuery } from "../../../engine/shard/queries/core-queries.ts";
import type { Scan, ScanFilter, TaskRef } from "../../../engine/shard/queries/listing.ts";
import { maskOf, type TaskRead } from "../../../engine/shard/queries/task-reads.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import type { ShardDirectory } from "../../../engine/storage/store-directory.ts";
import { type OpenReplicaDeps, openReplica } from "../../node/open-replica.ts";

export interface RestoredQueue {
  readonly tenant: string;
  readonly name: string;
  readonly unfinished: number;
  readonly failed: number;
}

export interface RestoredShard {
  readonly queues: readonly RestoredQueue[];
  /** Number of leases released. */
  readonly leases: number;
}

/**
 * @param visit - called with the shard afterwards, before it is closed
 * @throws StorageError
 */
export async function releaseLeases(
  deps: Omit<OpenReplicaDeps, "calendar" | "peers" | "onFatal" | "replaced">,
  directory: ShardDirectory,
  visit: (shard: Shard) => Promise<void>,
): Promise<RestoredShard> {
  const { promise: failed, reject: onFatal } = Promise.withResolvers<never>();
  failed.catch(() => undefined);
  const replica = await openReplica(
    {
      ...deps,
      isOffline: true,
      calendar: undefined,
      peers: null,
      onFatal,
    },
    directory,
    null,
  );
  const nothing = () => undefined;
  const ignored = { ready: nothing, leaseCanceled: nothing, finished: nothing };
  const leads = new Promise<void>((resolve) =>
    replica.start({ ...ignored, leadership: (_, isLeading) => isLeading && resolve() }),
  );
  await Promise.race([leads, failed]);
  const result = await Promise.race([releaseAll(replica.shard), failed]);
  try {
    await Promise.race([visit(replica.shard), failed]);
  } finally {
    await replica.close();
  }
  return result;
}

async function releaseAll(shard: Shard): Promise<RestoredShard> {
  const queues = [...shard.queues()].map((queue) => ({
    tenant: queue.tenant.name,
    name: queue.name,
    unfinished: queue.readyTotal + queue.delayed + queue.waiting + queue.leased,
    failed: queue.failed,
    leased: queue.leased,
  }));
  let leases = 0;
  for (const { tenant, name, leased } of queues) {
    if (leased > 0) leases += await releaseQueue(shard, tenant, name);
  }
  return { queues: queues.map(({ leased: _, ...queue }) => queue), leases };
}

async function releaseQueue(shard: Shard, tenant: string, queue: string): Promise<number> {
  const filter = { tenant, queue, states: maskOf(["leased"]), tag: null };
  let released = 0;
  const leased = listInBlockOrder(shard, filter, constants.sliceTasks);
  for await (const page of readTaskPages(shard, filter.tenant, leased)) {
    const writer = new SettleGroupWriter();
    for (const { id, task } of page) if (task) writer.release(id, 0, task.leaseToken);
    if (writer.count > 0) await settle(shard, tenant, writer);
    released += writer.count;
  }
  return released;
}

/** A page that spans blocks holds at most this many bytes of payloads and fields. */
const pageBytes = 256 * 1024;

/** Yields all tasks that match the filter in the order of their blocks, in pages of at most `limit`. */
export async function* listInBlockOrder({ reads }: Shard, filter: ScanFilter, limit: number) {
  for (let after: string | null = ""; after !== null;) {
    const bounds = { after, limit, rows: constants.listRowsExamined };
    const scan: Scan = await reads.query(scanQuery, { filter, bounds });
    yield scan.refs;
    after = scan.end;
  }
}

/** Reads the tasks of each page, and splits the pages that are large. */
export async function* readTaskPages(
  { reads }: Shard,
  tenant: string,
  pages: AsyncIterable<readonly TaskRef[]>,
) {
  for await (const all of pages) {
    let page: { readonly id: Buffer; readonly task: TaskRead | null }[] = [];
    let bytes = 0;
    for (let at = 0; at < all.length;) {
      const refs = all.slice(at);
      const tasks = await reads.query(tasksQuery, { tenant, refs });
      const added = tasks.reduce((sum, task) => sum + (task ? contentBytesOf(task) : 0), 0);
      if (page.length > 0 && bytes + added > pageBytes) {
        yield page;
        [page, bytes] = [[], 0];
      }
      page.push(
        ...tasks.map((task, i) => ({ id: Buffer.from(refs[i]?.id ?? "", "latin1"), task })),
      );
      bytes += added;
      at += tasks.length;
    }
    if (page.length > 0) yield page;
  }
}

function settle(shard: Shard, tenant: string, writer: SettleGroupWriter): Promise<void> {
  const { count } = writer;
  const groups = writer.finish();
  return new Promise((resolve, reject) => {
    const callback = { done: () => resolve(), failed: (error: QueueError) => reject(error) };
    shard.submit({ kind: "settle", tenant, workerId: "", count, groups }, groups.length, callback);
  });
}
