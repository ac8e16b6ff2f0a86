/**
 * Sends the creates that first wait for other shards. Those with keys, or for a queue
 * that requires a shard, must not overtake each other, so they pass two queues: that of their token's
 * rights, and then that of their tenant. A lookup of rights lasts long while a shard is unavailable, and
 * holds up only the first.
 */
import type { FairScheduler, WorkSlice } from "../../common/base/fair-scheduler.ts";

export interface DeferredSend {
  readonly tenant: string;
  /** The queues of a restricted token. */
  readonly queues: ReadonlySet<string> | null;
  readonly keepsOrder: boolean;
  /** The pending lookups of the token's rights, and of idempotency keys. Neither rejects. */
  readonly rights: Promise<void> | null;
  readonly ids: Promise<void> | null;
  readonly slice: WorkSlice;
}

export class DeferredSends {
  private readonly scheduler: Pick<FairScheduler, "run">;
  /** By the name of a queue, when its last send will have finished. */
  private readonly last = new Map<string, Promise<void>>();

  constructor(scheduler: Pick<FairScheduler, "run">) {
    this.scheduler = scheduler;
  }

  /** Runs the slices later. Returns false if there is nothing to wait for: the caller then runs them. */
  defer({ tenant, queues, keepsOrder, rights, ids, slice }: DeferredSend): boolean {
    if (!rights && !ids && this.last.size === 0) return false;
    const send = () => this.run(tenant, slice);
    if (!keepsOrder) {
      if (!rights && !ids) return false;
      void Promise.all([rights, ids]).then(send);
      return true;
    }
    const inTenant = () => this.enqueue(tenant, ids, send);
    const token = queues && [tenant, ...queues, ""].join("\0");
    const inToken = token === null ? null : this.enqueue(token, rights, () => inTenant() ?? send());
    return (inToken ?? inTenant()) !== null;
  }

  /** Calls `send` after the lookup and the queue's earlier sends. Returns null if there are none. */
  private enqueue(
    name: string,
    lookup: Promise<void> | null,
    send: () => Promise<void>,
  ): Promise<void> | null {
    const before = this.last.get(name);
    if (!lookup && !before) return null;
    const sent: Promise<void> = Promise.all([before, lookup])
      .then(send)
      .then(() => {
        if (this.last.get(name) === sent) this.last.delete(name);
      });
    this.last.set(name, sent);
    return sent;
  }

  private run(tenant: string, slice: WorkSlice): Promise<void> {
    return new Promise((resolve) => {
      this.scheduler.run(tenant, slice, () => {
        const isDone = slice();
        if (isDone) resolve();
        return isDone;
      });
    });
  }
}
