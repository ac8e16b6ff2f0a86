/** Reads what tasks were created with, which the router compares with a request that repeats their ids. */
import { payloadDigest } from "../../../common/base/json-hash.ts";
import { addressOfId } from "../../../common/base/task/id.ts";
import { col } from "../../queue/state/block.ts";
import { payloadAt } from "../../queue/state/task-record.ts";
import type { Query, ShardData } from "./query.ts";
import { findTask } from "./task-reads.ts";

export interface CreatedTask {
  readonly queue: string;
  /** The `payloadDigest` of its first payload. */
  readonly digest: number;
}

/** The ids are in hexadecimal. The result has null for a task that is gone. */
export const createdTasksQuery: Query<
  { readonly tenant: string; readonly ids: readonly string[] },
  (CreatedTask | null)[]
> = {
  name: "createdTasks",
  async run(shard, { tenant, ids }) {
    const tasks: (CreatedTask | null)[] = [];
    for (const id of ids) tasks.push(await readCreated(shard, tenant, Buffer.from(id, "hex")));
    return tasks;
  },
};

async function readCreated(
  shard: ShardData,
  tenant: string,
  id: Buffer,
): Promise<CreatedTask | null> {
  const address = addressOfId(id);
  const first = findTask(shard, address);
  if (first.block?.queue.tenant.name !== tenant) return null;
  const records = shard.records.tryRead(first.block) ?? (await shard.records.read(first.block));
  // The task may have been updated or removed during the read.
  const { block, offset } = findTask(shard, address);
  if (!records || block?.key !== first.block.key || offset !== first.offset) return null;
  const digest =
    block.getOptional(col.CREATED_DIGEST, offset) ||
    (await shard.inSlices(tenant, payloadDigest(payloadAt(records, offset))));
  return { queue: block.queue.name, digest };
}
