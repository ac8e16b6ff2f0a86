/**
 * The allocator, which divides the permits of a limit among the shards (allocation/state.ts). It
 * runs for the limits whose home shard this node leads. Each round reads every shard's allocation,
 * usage and demand, and submits the resulting commands. Any command may be lost, delayed or
 * repeated: the next round starts from the actual state.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { mapInSlices, scanInSlices } from "../../../common/base/fair-scheduler.ts";
import type { LimitRule } from "../../../common/base/limit-rules.ts";
import type { NonCreateCommand } from "../../../engine/queue/registry.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import type { DemandOf } from "../../router/claims/demand.ts";
import {
  type AwaitIo,
  type Job,
  type JobDeps,
  startCrossShardJob,
} from "../../router/periodic-job.ts";
import { activityTopics, type ClusterActivity } from "../../router/remote/activity.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import { planKeyAllocations } from "./allocation/key-allocator.ts";
import type { KeyClaims } from "./allocation/key-planner.ts";
import type { KeyView } from "./allocation/key-queries.ts";
import { noPermits } from "./allocation/key-state.ts";
import { planAllocations, type ShardLoad } from "./allocation/planner.ts";
import {
  equalPermits,
  Ledger,
  maxPermits,
  type Permits,
  type ShardDemand,
  type UsageReport,
} from "./allocation/state.ts";
import { homeOfLimit, limitKey, totalPermitsOf } from "./limiter.ts";
import { type AllocationView, allocationsQuery } from "./queries.ts";
import { endRecount } from "./recount.ts";
import { limitersOf } from "./state.ts";

/** A shard's allocations by tenant and limit name, or null if it did not respond. */
type ShardAllocations = ReadonlyMap<string, AllocationView> | null;

type Views = readonly (AllocationView | null)[];
type NextTask = { readonly shard: number; readonly cost: number };
type IsFull = (tenant: string, limit: string, task: NextTask | null) => boolean;
type HoldsKey = (tenant: string, limit: string, key: string) => boolean;

export interface AllocatorDeps extends JobDeps {
  readonly demandOf: DemandOf;
  /** If absent, every round reads all shards. */
  readonly activity?: ClusterActivity;
}

export function startAllocator(deps: AllocatorDeps): Job {
  const allocator = new Allocator(deps);
  return startCrossShardJob(deps, (awaitIo) => allocator.round(awaitIo));
}

export class Allocator {
  private readonly deps: AllocatorDeps;
  /** A version tag of the limits in the shards that this node leads. */
  private tag = 0;
  /** By shard, since when it has had no leader, in monotonic ms. */
  private readonly leaderlessSinceMs = new Map<number, number>();

  constructor(deps: AllocatorDeps) {
    this.deps = deps;
  }

  /** Runs one round, and returns whether the next should follow soon. */
  async round(awaitIo: AwaitIo = (promise) => promise): Promise<boolean> {
    const { routes, ids } = this.deps.shards;
    const lost = this.lostShards();
    const hasLimits = ({ state }: Shard) => limitersOf(state).limits.size > 0;
    if (!routes.replicas().some(hasLimits)) return false;
    const led = ids.filter((shard) => routes.leads(shard));
    const own = await Promise.all(led.map((shard) => this.read(shard)));
    if (this.isQuiet(own) || own.every((seen) => !seen?.size)) return false;
    const all = await awaitIo(Promise.all(ids.map((i) => own[led.indexOf(i)] ?? this.read(i))));
    const [isFull, holdsKey] = [isFullIn(all), holdsKeyIn(all)];
    const changes: Promise<void>[] = [];
    // The routine rotation of a contended key among shards does not speed up the next round.
    const routine: Promise<void>[] = [];
    const recounted = new Map<string, AllocationView>();
    for (const shard of led) {
      const planning = mapInSlices(all[shard] ?? [], ([key, view]) => {
        const home = homeOfLimit(view.tenant, view.name, routes.shardCount);
        const views = all.map((seen) => seen && (seen.get(key) ?? null));
        if (home === shard) changes.push(...this.allocate(shard, view, views, isFull));
        else if (all[home]?.has(key) === false) changes.push(this.removeStray(shard, home, view));
        if (view.recount > 0 || view.keyRecounts.length > 0) recounted.set(key, view);
        const { commands, isChanging } = planKeyAllocations(
          shard,
          views,
          lost,
          this.claimsOf(view, views, holdsKey),
        );
        const submitted = commands.map((one) => this.submit(one.shard, one.command));
        (isChanging ? changes : routine).push(...submitted);
      });
      await this.deps.shards.inSlices("", planning);
    }
    for (const { tenant, name } of recounted.values())
      changes.push(endRecount(this.deps.shards, { tenant, name }, lost));
    await awaitIo(Promise.all([...changes, ...routine]));
    if (changes.length > 0) this.deps.activity?.record(activityTopics.limits);
    return changes.length > 0;
  }

  /** Returns the shards that have had no leader for longer than an election takes. */
  private lostShards(): number[] {
    const { shards, clock } = this.deps;
    const nowMs = clock.monotonicMs();
    const lost: number[] = [];
    for (const shard of shards.ids) {
      const sinceMs = this.leaderlessSinceMs.get(shard) ?? nowMs;
      if (shards.routes.hasLeader(shard)) this.leaderlessSinceMs.delete(shard);
      else if (nowMs - sinceMs >= constants.allocationLostMs) lost.push(shard);
      else this.leaderlessSinceMs.set(shard, sinceMs);
    }
    return lost;
  }

  /** Reports any use or change of this node's allocations, and returns whether no node has one. */
  private isQuiet(own: readonly ShardAllocations[]): boolean {
    const { activity } = this.deps;
    let [tag, isUsed] = [0, false];
    for (const seen of own) {
      for (const { allocation, waiting, used, keys, recount, keyRecounts } of seen?.values() ??
        []) {
        tag += 1 + allocation.id;
        isUsed ||= waiting + used.tasks + keys.parts.length + keys.ledgers.length > 0;
        isUsed ||= keys.counting !== null || recount > 0 || keyRecounts.length > 0;
      }
    }
    if (isUsed || tag !== this.tag) activity?.record(activityTopics.limits);
    this.tag = tag;
    return activity?.isQuiet(activityTopics.limits) === true;
  }

  private async read(shard: number): Promise<ShardAllocations> {
    // The backlog in its local replica would attract permits that it can neither use nor return.
    if (!this.deps.shards.routes.hasLeader(shard)) return null;
    const views = await this.deps.shards
      .queryStale(shard, allocationsQuery, null)
      .catch(ignoreQueueError);
    const byKey = new Map<string, AllocationView>();
    if (!views?.length) return views && byKey;
    const indexing = scanInSlices(views, (view) =>
      byKey.set(limitKey(view.tenant, view.name), view),
    );
    await this.deps.shards.inSlices("", indexing);
    return byKey;
  }

  /** @param views - by shard; null if the shard lacks the limit or did not respond */
  private allocate(
    home: number,
    view: AllocationView,
    views: Views,
    isFull: IsFull,
  ): Promise<void>[] {
    const { tenant, name, settings, allocation, entries } = view;
    const { id, shards } = allocation;
    const ledger = new Ledger(entries);
    const changes: Promise<void>[] = [];
    let isChanging = false;
    for (const [shard, seen] of views.entries()) {
      if (seen === null || seen.allocation.id < id) {
        const command = { kind: "setLimit", tenant, name, settings, shards, id } as const;
        changes.push(this.submit(shard, command));
        continue;
      }
      // A newer leader has replaced the limit, and this node has not seen it yet.
      if (seen.allocation.id > id) return [];
      const known = ledger.entries.get(shard);
      if (known && seen.allocation.version < known.version) {
        const { version, target } = known;
        changes.push(
          this.submit(shard, { kind: "setAllocation", tenant, name, id, version, ...target }),
        );
        continue;
      }
      const report = reportOf(shard, seen);
      isChanging ||=
        !known || isBeyond(report, known.reserved) || !equalPermits(known.target, report.target);
      ledger.record(report);
    }
    const reports = views.flatMap((seen, shard) =>
      seen?.allocation.id === id ? reportOf(shard, seen) : [],
    );
    const total = totalPermitsOf(settings);
    const targets = ledger.plan(planAllocations(total, this.loadsOf(view, views, isFull)), total);
    if (targets.length > 0 || isChanging) {
      changes.push(
        this.submit(home, { kind: "allocatePermits", tenant, name, id, reports, targets }),
      );
    }
    return changes;
  }

  /** Returns the claims of the limit's queues, for the tasks of a key. */
  private claimsOf({ tenant }: AllocationView, views: Views, holdsKey: HoldsKey) {
    const queues = views.flatMap((seen) => seen?.keys.queues ?? []);
    const others = new Map(queues.map(({ name, limits }) => [name, limits]));
    return (queue: string, key: string): KeyClaims => ({
      ...this.deps.demandOf(tenant, queue),
      isHeld: others.get(queue)?.some((other) => holdsKey(tenant, other, key)) ?? false,
    });
  }

  private loadsOf({ entries }: AllocationView, views: Views, isFull: IsFull): ShardLoad[] {
    const byShard = new Map(entries);
    return views.map((view, shard) => {
      const { target = noPermits, reserved = noPermits } = byShard.get(shard) ?? {};
      if (!view) return { used: reserved, target, need: 1, queues: [], isMissing: true };
      const { tenant, used, need } = view;
      const queues = view.queues.map((queue) => {
        const lacks = (task: NextTask | null) =>
          queue.ready > 0 && queue.limits.some((name) => isFull(tenant, name, task));
        return {
          ...queue,
          ...this.deps.demandOf(tenant, queue.name),
          ...(lacks(null) && { ready: 0 }),
          isSaving: lacks({ shard, cost: queue.cost }),
        };
      });
      return { used, target, need, queues };
    });
  }

  /** Removes a shard's copy of a limit that its home shard no longer has. */
  private async removeStray(shard: number, home: number, view: AllocationView): Promise<void> {
    const { tenant, name, allocation } = view;
    // The round awaits this call only after its last slice, so it must not reject earlier.
    const there = await this.deps.shards
      .query(home, allocationsQuery, null)
      .catch(ignoreQueueError);
    if (there?.some((one) => one.tenant === tenant && one.name === name) !== false) return;
    const gone = { kind: "setLimit", tenant, name, settings: null } as const;
    await this.submit(shard, { ...gone, shards: allocation.shards, id: allocation.id });
  }

  /** Submits a command and ignores the outcome, which the next round observes. */
  private async submit(shard: number, command: NonCreateCommand): Promise<void> {
    await this.deps.shards.trySubmit(shard, command);
  }
}

/** Returns whether all shards together leave too few permits of a limit for a task; null = one of cost 1. */
function isFullIn(all: readonly ShardAllocations[]): IsFull {
  return (tenant, name, task) => {
    const key = limitKey(tenant, name);
    const views = all.flatMap((seen) => seen?.get(key) ?? []);
    const own = task && all[task.shard]?.get(key);
    // Unless its shard has them already, the free permits may be saved up for a costlier task in another.
    const isShort = own && own.used.permits + task.cost > own.allocation.permits;
    const cost = isShort ? Number.POSITIVE_INFINITY : (task?.cost ?? 1);
    const need = Math.max(1, ...views.map((one) => Math.min(one.need, cost)));
    return lacksPermits(views[0]?.settings ?? {}, views, need);
  };
}

/** Returns whether a limit, overall or for a key, has too few permits for its next task in any shard. */
function holdsKeyIn(all: readonly ShardAllocations[]): HoldsKey {
  const byLimit = new Map<string, (key: string) => boolean>();
  return (tenant, name, key) => {
    const id = limitKey(tenant, name);
    const holds = byLimit.get(id) ?? heldKeys(all.flatMap((seen) => seen?.get(id) ?? []));
    byLimit.set(id, holds);
    return holds(key);
  };
}

function heldKeys(views: readonly AllocationView[]): (key: string) => boolean {
  const { settings = {} } = views[0] ?? {};
  if (lacksPermits(settings, views)) return () => true;
  const byKey = new Map<string, KeyView[]>();
  for (const view of views.flatMap(({ keys }) => [...keys.parts, ...keys.ledgers]))
    byKey.set(view.key, [...(byKey.get(view.key) ?? []), view]);
  return (key) => {
    const own = byKey.get(key) ?? [];
    return lacksPermits(own[0]?.override ?? settings.perKey ?? {}, own);
  };
}

/** @param need - the rate permits to start a task; by default those of the costliest next task */
function lacksPermits(
  rule: LimitRule,
  shards: readonly ShardDemand[],
  need = Math.max(1, ...shards.map((one) => one.need)),
): boolean {
  const total = totalPermitsOf(rule);
  const usedOf = (kind: keyof Permits) => shards.reduce((sum, { used }) => sum + used[kind], 0);
  return usedOf("tasks") >= total.tasks || usedOf("permits") + need > total.permits;
}

function reportOf(shard: number, { allocation, used }: AllocationView): UsageReport {
  const { version, tasks, permits } = allocation;
  return { shard, version, target: { tasks, permits }, used };
}

/** Returns whether usage exceeds the ledger, as when a queue with running tasks joins the limit. */
function isBeyond({ target, used }: UsageReport, reserved: Permits): boolean {
  return !equalPermits(maxPermits(maxPermits(target, used), reserved), reserved);
}
