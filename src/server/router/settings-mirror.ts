/**
 * Routing a request needs the queue settings at once, so a router reads them from a local replica.
 * While it has none that follows a leader, as on a drained node, it mirrors them in memory from a
 * remote shard. A long poll keeps the mirror about as current as a follower.
 */

import type { LeaderHint } from "../../common/base/errors.ts";
import { mayRemoveCanceled } from "../../common/base/task/queue-settings.ts";
import type { ShardReads } from "../../engine/shard/queries/query.ts";
import {
  type ChangedSettings,
  changedSettingsQuery,
  type QueueRules,
  type TenantRules,
} from "../../engine/shard/queries/settings-queries.ts";
import { waitRemotely } from "./remote/remote-queries.ts";
import type { WaitOptions } from "./watches.ts";

interface TenantSettings {
  readonly hasSettings: boolean;
  readonly removesCanceled: boolean;
  readonly queues: ReadonlyMap<string, QueueRules>;
}

/** What every shard stores. A replica has this shape. */
export interface SharedSettings {
  tenant(name: string): TenantSettings | undefined;
  isClosed(tenant: string, queue: string): boolean;
  readonly state: { readonly displacingTenants: ReadonlySet<string> };
}

/** The part of `ShardRoutes` that finds a source. */
interface MirrorRoutes {
  readonly shardCount: number;
  leaderOf(shard: number): { readonly storeId: unknown; readonly hint: LeaderHint } | null;
  remoteReads(shard: number): ShardReads;
  withLeader(): object | null;
}

interface MirroredTenant extends TenantSettings {
  readonly closed: ReadonlySet<string>;
}

/** The settings of one shard in one term of its leader, which numbers their changes. */
class MirroredSettings implements SharedSettings {
  readonly source: string;
  readonly tenants = new Map<string, MirroredTenant>();
  readonly state = { displacingTenants: new Set<string>() };
  change = -1;

  constructor(source: string) {
    this.source = source;
  }

  tenant(name: string): TenantSettings | undefined {
    return this.tenants.get(name);
  }

  isClosed(tenant: string, queue: string): boolean {
    const closed = this.tenants.get(tenant)?.closed;
    return closed !== undefined && (closed.has(queue) || closed.has(""));
  }

  /** Replaces the settings of these tenants, unless a later result has arrived first. */
  apply(change: number, parts: readonly TenantRules[]): void {
    if (change <= this.change) return;
    this.change = change;
    for (const { tenant } of parts) this.tenants.delete(tenant);
    for (const { tenant, isDisplacing, closed, queues: more } of parts) {
      const queues = new Map([...(this.tenants.get(tenant)?.queues ?? []), ...more]);
      const all = [...queues.values()].flatMap(({ settings }) => settings ?? []);
      const removesCanceled = all.some(mayRemoveCanceled);
      const hasSettings = all.length > 0;
      this.tenants.set(tenant, { hasSettings, removesCanceled, queues, closed: new Set(closed) });
      if (isDisplacing) this.state.displacingTenants.add(tenant);
    }
  }
}

export class SettingsMirror {
  private mirrored: MirroredSettings | null = null;
  /** The last local replica, whose memory bridges the time until the first read has finished. */
  private replica: SharedSettings | null = null;

  get settings(): SharedSettings | null {
    return this.mirrored ?? this.replica;
  }

  /** The mirrored settings by tenant. */
  get tenants(): ReadonlyMap<string, TenantSettings> {
    return this.mirrored?.tenants ?? new Map();
  }

  /** Discards the mirror in favor of a local replica. */
  suspend(replica: SharedSettings): void {
    [this.mirrored, this.replica] = [null, replica];
  }

  /**
   * Reads what has changed. The result has every change that was acknowledged before the call.
   * @throws QueueError no_leader
   */
  async refresh(routes: MirrorRoutes, wait?: WaitOptions): Promise<SharedSettings> {
    const { shard, source } = sourceOf(routes);
    const reads = routes.remoteReads(shard);
    const known = this.mirrored?.source === source ? this.mirrored : null;
    const args = { after: known?.change ?? null, from: null };
    const first = await (wait
      ? waitRemotely(reads, changedSettingsQuery, args, wait)
      : reads.query(changedSettingsQuery, args));
    const parts = [...first.tenants];
    for (let page: ChangedSettings = first; page.next; parts.push(...page.tenants)) {
      page = await reads.query(changedSettingsQuery, { ...args, from: page.next });
    }
    const target = this.mirrored?.source === source ? this.mirrored : null;
    const settings = target ?? known ?? new MirroredSettings(source);
    settings.apply(first.change, parts);
    const isWanted = !routes.withLeader() && sourceOf(routes).source === source;
    if (isWanted) [this.mirrored, this.replica] = [settings, null];
    return settings;
  }
}

/** Returns the first shard with a remote leader. Shard 0 has every change before the others. */
export function sourceOf(routes: MirrorRoutes): {
  readonly shard: number;
  readonly source: string;
} {
  for (let shard = 0; shard < routes.shardCount; shard++) {
    const leader = routes.leaderOf(shard);
    if (leader) return { shard, source: `${shard} ${leader.storeId} ${leader.hint.term}` };
  }
  return { shard: 0, source: "" };
}
