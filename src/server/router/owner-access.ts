/**
 * Keeps a restricted token from adding tasks to an owner (common/base/task/owner.ts) that it could not read.
 * The queues of an owner are spread over all shards, so the shard that stores the tasks cannot decide
 * that alone.
 */
import { QueueError } from "../../common/base/errors.ts";
import { ownerErrorMessages, type TaskOwner } from "../../common/base/task/owner.ts";
import { hiddenOwnersQuery } from "../../engine/shard/queries/core-queries.ts";
import type { ShardRoutes } from "./shard-routes.ts";

const notFound = new QueueError("not_found", ownerErrorMessages.not_found);

/** The owners that the tasks of one request name. */
export class OwnerAccess {
  private readonly tenant: string;
  private readonly allowed: readonly string[];
  private readonly owners = new Map<string, TaskOwner>();
  private readonly errors = new Map<string, QueueError>();

  constructor(tenant: string, allowed: ReadonlySet<string>) {
    this.tenant = tenant;
    this.allowed = [...allowed];
  }

  add(owner: TaskOwner): void {
    this.owners.set(keyOf(owner), owner);
  }

  /** Returns why tasks may not join the owner, once `lookUp` has finished. */
  errorOf(owner: TaskOwner | null): QueueError | null {
    return owner && (this.errors.get(keyOf(owner)) ?? null);
  }

  /** Reads the owners. Returns null if this node leads all shards, so that it is already done. */
  lookUp(routes: ShardRoutes): Promise<void> | null {
    const { tenant, allowed, errors } = this;
    const owners = [...this.owners.values()];
    const record = (hidden: readonly boolean[]) => {
      for (const [i, owner] of owners.entries()) if (hidden[i]) errors.set(keyOf(owner), notFound);
    };
    const ask = async (shard: number) => {
      const reads = routes.reads(shard);
      await reads.barrier();
      record(await reads.query(hiddenOwnersQuery, { tenant, owners, allowed }));
    };
    const asked: Promise<void>[] = [];
    for (let shard = 0; shard < routes.shardCount; shard++) {
      const replica = routes.replica(shard);
      if (replica?.leads) record(replica.state.areHidden(tenant, owners, allowed));
      else asked.push(ask(shard));
    }
    if (asked.length === 0) return null;
    return Promise.allSettled(asked).then((results) => {
      if (results.every(({ status }) => status === "fulfilled")) return;
      for (const owner of owners) {
        const text = `the token's rights to the ${owner.kind} cannot be checked while a shard is unavailable`;
        errors.set(keyOf(owner), new QueueError("no_leader", text, { retryAfterSeconds: 1 }));
      }
    });
  }
}

function keyOf({ kind, id }: TaskOwner): string {
  return `${kind} ${id}`;
}
