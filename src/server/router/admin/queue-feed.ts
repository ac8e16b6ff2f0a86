/**
 * An ordered feed of the changes to a tenant's queues. Changes are detected by comparing counts, so
 * that observers add no cost to task processing.
 */

import { randomBuffer } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Random } from "../../../common/base/effects.ts";
import { type Slices, scanInSlices } from "../../../common/base/fair-scheduler.ts";
import type { ShardData } from "../../../engine/shard/queries/query.ts";
import { digestOf, queueLoadsQuery } from "../../../engine/shard/queries/queue-loads.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { type MissingShards, ShardSurvey } from "../shard-survey.ts";

export interface FeedDeps {
  readonly routes: ShardRoutes;
  readonly random: Random;
  readonly router: Pick<ShardData, "inSlices">;
}

interface Known {
  readonly digest: number;
  /** The sequence number of the queue's last change. */
  readonly change: number;
}

export class QueueFeed {
  /** The sequence number of the last change to any queue. */
  change = 0;
  /** Whether the last scan lacked a shard. */
  isPartial = false;
  private readonly tenant: string;
  private readonly deps: FeedDeps;
  /** A random prefix that invalidates the positions of other nodes and earlier processes. */
  private readonly epoch: string;
  /** Ordered by last change. */
  private readonly known = new Map<string, Known>();
  private lastScan: Promise<void> = Promise.resolve();
  /** The scan that has not begun yet. */
  private nextScan: Promise<void> | null = null;

  constructor(tenant: string, deps: FeedDeps) {
    this.tenant = tenant;
    this.deps = deps;
    this.epoch = randomBuffer(deps.random, 6).toString("hex");
  }

  positionAt(change: number): string {
    return `${this.epoch}-${change}`;
  }

  /** Returns the sequence number of a position, or null if it does not belong to this feed. */
  changeAt(position: string): number | null {
    const [epoch, text = ""] = position.split("-");
    const change = /^\d{1,15}$/u.test(text) ? Number(text) : Number.NaN;
    return epoch === this.epoch && change <= this.change ? change : null;
  }

  /** Records the changes since the last refresh. Concurrent calls share at most two scans. */
  refresh(): Promise<void> {
    const scan = () => {
      this.nextScan = null;
      return this.scan();
    };
    if (!this.nextScan) {
      this.nextScan = this.lastScan.then(scan, scan);
      this.lastScan = this.nextScan;
    }
    return this.nextScan;
  }

  private async scan(): Promise<void> {
    const { known } = this;
    const digests = await this.digests();
    await this.visit(digests, ([name, digest]) => {
      if (known.get(name)?.digest === digest) return;
      known.delete(name);
      known.set(name, { digest, change: ++this.change });
    });
    if (digests.size === known.size) return;
    await this.visit(known.keys(), (name) => digests.has(name) || known.delete(name));
  }

  private visit<Item>(items: Iterable<Item>, visit: (item: Item) => void): Promise<void> {
    return this.deps.router.inSlices(this.tenant, scanInSlices(items, visit));
  }

  /**
   * Returns up to `max` changes after `change`, for the visible queues. A queue that changes
   * meanwhile moves to the end, so the scan misses none.
   * @returns also the last change that the scan has covered
   */
  *since(
    change: number,
    isVisible: (name: string) => boolean,
    max: number,
  ): Slices<{ changes: readonly (readonly [name: string, change: number])[]; until: number }> {
    const changes: [string, number][] = [];
    if (change === this.change) return { changes, until: change };
    let visited = 0;
    for (const [name, known] of this.known) {
      if (known.change > change && isVisible(name) && changes.push([name, known.change]) === max) {
        return { changes, until: known.change };
      }
      if (++visited % constants.scanSliceItems === 0) yield;
    }
    return { changes, until: this.change };
  }

  private async digests(): Promise<Map<string, number>> {
    const { routes } = this.deps;
    const digests = new Map<string, number>();
    const add = (name: string, digest: number) =>
      digests.set(name, (digests.get(name) ?? 0) + digest);
    for (const shard of routes.replicas()) {
      const queues = shard.tenant(this.tenant)?.queues.values() ?? [];
      await this.visit(queues, (queue) => add(queue.name, digestOf(queue)));
    }
    const missing: MissingShards = new Set();
    for (const loads of await readRemoteLoads(routes, this.tenant, missing)) {
      await this.visit(loads, ({ queue, digest }) => add(queue, digest));
    }
    this.isPartial = missing.size > 0;
    // Every queue changes when a shard goes missing or returns, because its counts name that shard.
    if (this.isPartial) {
      const names = new Set([...this.known.keys(), ...digests.keys()]);
      await this.visit(names, (name) => add(name, missing.size / (routes.shardCount + 1)));
    }
    return digests;
  }
}

/**
 * Reads the queues of each shard that has no local replica.
 * @param tenant - "" for the busiest queues of all tenants
 * @throws QueueError no_leader
 */
export async function readRemoteLoads(
  routes: ShardRoutes,
  tenant: string,
  missing?: MissingShards,
) {
  const shards = [...Array(routes.shardCount).keys()].filter((shard) => !routes.replica(shard));
  const survey = await ShardSurvey.open(routes, { missing, shards, isStale: true });
  return survey.results(queueLoadsQuery, { tenant });
}
