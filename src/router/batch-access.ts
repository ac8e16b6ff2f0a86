/**
 * Keeps a restricted token from adding tasks to a batch that it could not read. The queues of a batch
 * are spread over all shards, so the shard that stores the tasks cannot decide that alone.
 */
import { QueueError } from "../base/errors.ts";
import { hiddenBatchesQuery } from "../shard/queries/core-queries.ts";
import type { ShardRoutes } from "./shard-routes.ts";

export const batchNotFoundMessage = "no such batch";
const batchNotFound = new QueueError("not_found", batchNotFoundMessage);

/** The batches that the tasks of one request name. */
export class BatchAccess {
  private readonly tenant: string;
  private readonly allowed: readonly string[];
  private readonly errors = new Map<string, QueueError | null>();

  constructor(tenant: string, allowed: ReadonlySet<string>) {
    this.tenant = tenant;
    this.allowed = [...allowed];
  }

  add(id: string): void {
    this.errors.set(id, null);
  }

  /** Returns why tasks may not join the batch, once `lookUp` has finished. */
  errorOf(id: string): QueueError | null {
    return this.errors.get(id) ?? null;
  }

  /** Reads the batches. Returns null if this node leads all shards, so that it is already done. */
  lookUp(routes: ShardRoutes): Promise<void> | null {
    const { tenant, allowed, errors } = this;
    const ids = [...errors.keys()];
    const ask = async (shard: number) => {
      const reads = routes.reads(shard);
      await reads.barrier();
      const hidden = await reads.query(hiddenBatchesQuery, { tenant, ids, allowed });
      for (const id of hidden) errors.set(id, batchNotFound);
    };
    const asked: Promise<void>[] = [];
    for (let shard = 0; shard < routes.shardCount; shard++) {
      const replica = routes.replica(shard);
      if (!replica?.leads) asked.push(ask(shard));
      else {
        const hidden = ids.filter((id) => replica.state.batches.isHidden(tenant, id, allowed));
        for (const id of hidden) errors.set(id, batchNotFound);
      }
    }
    if (asked.length === 0) return null;
    return Promise.allSettled(asked).then((results) => {
      if (results.every(({ status }) => status === "fulfilled")) return;
      const text = "the token's rights to the batch cannot be checked while a shard is unavailable";
      const error = new QueueError("no_leader", text, { retryAfterSeconds: 1 });
      for (const id of ids) errors.set(id, error);
    });
  }
}
