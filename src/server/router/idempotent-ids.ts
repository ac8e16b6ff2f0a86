/**
 * Chooses the ids of tasks with idempotency keys. Such a task must be stored in the home shard of
 * its `key`, if it has one, so an idempotency key has one possible id per shard (`keyedIdIn`). A
 * create goes to the id that already exists, if any does.
 *
 * A create without a `key` asks other shards only if its tenant is marked as one that has displaced
 * tasks (engine/queue/commands/displacing-tenants.ts). The tenant's first create with a `key` waits
 * for that mark.
 */
import { constants } from "../../common/base/constants/index.ts";
import type { Timers } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import { homeShardOfKey } from "../../common/base/task/home-shard.ts";
import { keyedIdIn, shardOfTaskId } from "../../common/base/task/id.ts";
import { existingTasksQuery } from "../../engine/shard/queries/core-queries.ts";
import type { ShardRoutes } from "./shard-routes.ts";

/** A create with an idempotency key. */
export interface IdempotentCreate {
  /** The id that the idempotency key alone determines. */
  readonly baseId: Buffer;
  /** The task's key; "" = none. */
  readonly key: string;
  /** Whether its queue requires a shard. A repeat goes there too, so the others need not be asked. */
  readonly isPinned: boolean;
  id: Buffer;
  /** Whether `id` was changed to that of an existing task. */
  isFound: boolean;
  /** Why it must not be sent. */
  error: QueueError | null;
}

function useExisting(create: IdempotentCreate, id: Buffer): void {
  create.id = id;
  create.isFound = true;
}

export class IdempotentIds {
  private readonly routes: ShardRoutes;
  private readonly timers: Timers;
  private readonly markDisplacing: (tenant: string) => Promise<void>;
  /** The marks in progress, by tenant. Each resolves with its error, or null. */
  private readonly marking = new Map<string, Promise<QueueError | null>>();

  /** @param markDisplacing - marks a tenant in all shards */
  constructor(
    routes: ShardRoutes,
    timers: Timers,
    markDisplacing: (tenant: string) => Promise<void>,
  ) {
    this.markDisplacing = markDisplacing;
    this.routes = routes;
    this.timers = timers;
  }

  /** Returns the id that a task gets unless its idempotency key is in use. */
  newId(baseId: Buffer, key: string): Buffer {
    const { shardCount } = this.routes;
    if (key === "" || shardCount === 1) return baseId;
    return keyedIdIn(baseId, homeShardOfKey(key, shardCount), shardCount);
  }

  /** Gives the create the id under which a local replica has its idempotency key, if one does. */
  findLocally(create: IdempotentCreate): void {
    const { routes } = this;
    if (routes.shardCount === 1) return;
    const own = shardOfTaskId(create.id, 0, routes.shardCount);
    for (const replica of routes.replicas()) {
      if (replica.id === own) continue;
      const id = keyedIdIn(create.baseId, replica.id, routes.shardCount);
      if (replica.hasKeyedTask(id)) useExisting(create, id);
    }
  }

  /**
   * Returns what a batch must wait for before it is sent, or null. It does not reject.
   * @param hasKeys - false if none of its tasks has a key
   * @param isForwarded - if false, the batch is either redirected, or this node leads all shards
   */
  prepare(
    tenant: string,
    all: Iterable<IdempotentCreate>,
    hasKeys: boolean,
    isForwarded: boolean,
  ): Promise<void> | null {
    const { routes } = this;
    if (routes.shardCount === 1) return null;
    if (this.isMarked(tenant)) {
      return isForwarded
        ? this.lookUp(
            tenant,
            [...all].filter(({ isPinned }) => !isPinned),
          )
        : null;
    }
    if (!hasKeys || !(isForwarded || routes.leadsAny)) return null;
    const displaced = [...all].filter(({ key }) => key !== "");
    if (displaced.length === 0) return null;
    return this.mark(tenant).then(async (error) => {
      if (error) for (const create of displaced) create.error = error;
      else if (isForwarded) await this.lookUp(tenant, displaced);
    });
  }

  private isMarked(tenant: string): boolean {
    return this.routes.settings()?.state.displacingTenants.has(tenant) === true;
  }

  private mark(tenant: string): Promise<QueueError | null> {
    const failed = (error: unknown) => {
      if (!(error instanceof QueueError)) throw error;
      // The mark is saved, and an unavailable shard gets it later.
      if (this.isMarked(tenant)) return null;
      if (error.code !== "unknown_outcome") return error;
      const text = "shard 0 must record that the tenant uses idempotency keys with fairness keys";
      return new QueueError("no_leader", text, { retryAfterSeconds: 1 });
    };
    const marked =
      this.marking.get(tenant) ??
      this.markDisplacing(tenant)
        .then(() => null, failed)
        .finally(() => this.marking.delete(tenant));
    this.marking.set(tenant, marked);
    return marked;
  }

  /**
   * Prepares `findLocally`: waits until the local replicas are current, and
   * asks the shards that have none. A shard that does not respond in time holds up no other.
   * @returns null if this node leads all shards, so that there is nothing to wait for
   */
  private lookUp(tenant: string, creates: readonly IdempotentCreate[]): Promise<void> | null {
    const { routes, timers } = this;
    const all = Array.from({ length: routes.shardCount }, (_, shard) => shard);
    const others = all.filter((shard) => !routes.leads(shard));
    if (creates.length === 0 || others.length === 0) return null;
    const found = new Map<number, readonly boolean[] | null>();
    return new Promise<void>((resolve) => {
      const timer = timers.after(constants.idempotencyLookupMs, resolve);
      const asked = others.map(async (shard) => {
        found.set(shard, await this.ask(shard, tenant, creates));
      });
      void Promise.allSettled(asked).then(() => {
        timer.cancel();
        resolve();
      });
    }).then(() => {
      for (const shard of others) {
        const exists = found.get(shard) ?? undefined;
        if (exists || !routes.replica(shard)) this.record(shard, creates, exists);
      }
    });
  }

  /** @returns null if the local replica is now current */
  private async ask(
    shard: number,
    tenant: string,
    creates: readonly IdempotentCreate[],
  ): Promise<readonly boolean[] | null> {
    const { routes } = this;
    const replica = routes.replica(shard);
    const reads = routes.reads(shard);
    await reads.barrier();
    if (replica && replica === routes.replica(shard)) return null;
    const ids = creates.map(({ baseId }) => keyedIdIn(baseId, shard, routes.shardCount));
    return reads.query(existingTasksQuery, { tenant, ids: ids.map((id) => id.toString("hex")) });
  }

  /** @param exists - by create; undefined if the shard did not respond */
  private record(
    shard: number,
    creates: readonly IdempotentCreate[],
    exists: readonly boolean[] | undefined,
  ): void {
    const { shardCount } = this.routes;
    for (const [i, create] of creates.entries()) {
      if (exists?.[i]) useExisting(create, keyedIdIn(create.baseId, shard, shardCount));
      const isMoved = !create.isFound && !create.id.equals(create.baseId);
      // Before its queue required this shard, this very request may have got the base id.
      if (!exists && isMoved && shardOfTaskId(create.baseId, 0, shardCount) === shard) {
        const text = `shard ${shard} must be asked for the idempotency key, and does not respond`;
        create.error = new QueueError("no_leader", text, { retryAfterSeconds: 1 });
      }
    }
  }
}
