/** Queries on limits. Arguments and results are JSON, so property names are wire names. */

import { field, jsonOf } from "../../../common/base/codec.ts";
import { firstByName, mapInSlices, type Slices } from "../../../common/base/fair-scheduler.ts";
import type { LimitRule, LimitSettings } from "../../../common/base/limit-rules.ts";
import { settingsVersionOf } from "../../../engine/queue/commands/settings-log.ts";
import { interleaveTenants } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { pagePart, type Query } from "../../../engine/shard/queries/query.ts";
import { type KeyAllocationsView, viewKeys } from "./allocation/key-queries.ts";
import type { QueueBacklog } from "./allocation/planner.ts";
import type { KeyRecount } from "./allocation/rows.ts";
import type { Allocation, LedgerEntry, ShardDemand } from "./allocation/state.ts";
import { layersOf, type OverrideLayer, overriddenFields } from "./key-override.ts";
import { type Limit, limitKey, type PermitPool } from "./limiter.ts";
import { topPriority } from "./sharing.ts";
import { limitersOf } from "./state.ts";

/** The current usage of a limit. */
export interface PermitUsage {
  /** The number of concurrency permits in use. */
  readonly running: number;
  /** The rate permits used in the sliding window. */
  readonly used: number;
  /** Whether the next task has to wait. */
  readonly isFull: boolean;
}

export interface LimitKeyView extends PermitUsage {
  readonly key: string;
  /** The fields that the key's overrides set now, or null if it has none. */
  readonly rule: LimitRule | null;
  /** The queue time at which the last override expires, or 0 for never. */
  readonly untilMs: number;
  readonly layers: readonly OverrideLayer[];
}

export interface LimitView extends PermitUsage {
  readonly name: string;
  readonly settings: LimitSettings;
  /** The number of ready tasks in the limit's queues. */
  readonly waiting: number;
  /** The queues under the limit, sorted. */
  readonly queues: readonly string[];
  /** The keys that have an override, sorted, or the one requested key. */
  readonly keys: readonly LimitKeyView[];
}

/** One shard's allocation of a limit that spans several shards, for the allocator (jobs.ts). */
export interface AllocationView extends ShardDemand {
  readonly tenant: string;
  readonly name: string;
  readonly settings: LimitSettings;
  readonly allocation: Allocation;
  /** The ledger, which only the limit's home shard has. */
  readonly entries: readonly (readonly [number, LedgerEntry])[];
  readonly keys: KeyAllocationsView;
  readonly queues: readonly QueueBacklog[];
  /** See `Limit.recount`. */
  readonly recount: number;
  readonly keyRecounts: readonly KeyRecount[];
  /** The last entry of the settings log that the shard has applied. */
  readonly settingsVersion: number;
}

function viewAllocation(state: State, limit: Limit | undefined): AllocationView | null {
  if (!limit?.settings || !limit.allocation) return null;
  const { tenant, name, settings, allocation, ledger, all, recount } = limit;
  const used = { tasks: all.leased, permits: all.window.usedAt(state.counters.timeMs) };
  const entries = [...ledger.entries];
  const use = { used, waiting: waitingOf(limit), need: all.need };
  const keys = viewKeys(state, limit);
  const queues = backlogsOf(state, limit);
  const changes = {
    recount,
    keyRecounts: [...limit.keyRecounts],
    settingsVersion: settingsVersionOf(state),
  };
  return { tenant, name, settings, allocation, entries, keys, ...use, queues, ...changes };
}

/** Each view is consistent, but the views of two limits may be from different moments. */
export function* viewAllocations(state: State): Slices<AllocationView[]> {
  const views: AllocationView[] = [];
  for (const limit of limitersOf(state).limits.values()) {
    const view = viewAllocation(state, limit);
    if (!view) continue;
    views.push(view);
    yield;
  }
  return views;
}

/** The maximum number of queues in an allocation view; about 120 bytes each. */
const backlogsMax = 10_000;

function backlogsOf({ wall }: State, limit: Limit): QueueBacklog[] {
  const backlogs: QueueBacklog[] = [];
  for (const { queue, available, breakers, limits, lastStartMs, lastCost } of limit.limiters) {
    const top = topPriority(available);
    const allowed = queue.paused ? 0 : (breakers.get("")?.free ?? Number.POSITIVE_INFINITY);
    const ready = Math.min(available[top] ?? 0, allowed);
    if (ready + queue.occupied === 0) continue;
    backlogs.push({
      name: queue.name,
      priority: ready > 0 ? top : Math.max(0, topPriority(queue.ready)),
      ready,
      running: queue.occupied,
      // The queue times of two shards may differ.
      startedMs: lastStartMs === 0 ? 0 : lastStartMs + wall.offsetMs,
      cost: lastCost,
      limits: limits.filter((other) => other !== limit).map(({ name }) => name),
    });
    if (backlogs.length === backlogsMax) break;
  }
  return backlogs;
}

/** Returns the running and waiting tasks of the first `max` limits, for metrics. */
export function limitStats(state: State, max = Number.POSITIVE_INFINITY) {
  const limits = [...limitersOf(state).limits.values()].filter(({ settings }) => settings !== null);
  const ranked = interleaveTenants(limits, ({ tenant }) => tenant, max);
  return ranked.map((limit) => {
    const { tenant, name } = limit;
    let running = 0;
    for (const { queue } of limit.limiters) running += queue.occupied;
    return { tenant, name, running, waiting: waitingOf(limit) };
  });
}

/** Counts the ready tasks in the unpaused queues under a limit. */
function waitingOf({ limiters }: Limit): number {
  let waiting = 0;
  for (const { queue } of limiters) if (!queue.paused) waiting += queue.readyTotal;
  return waiting;
}

/** Selects one limit, optionally with one of its keys, or a page of limits. */
export type LimitsArgs =
  | { readonly tenant: string; readonly name: string; readonly key: string | null }
  | { readonly tenant: string; readonly after: string; readonly limit: number };

/** The queues, and the keys, that a view shows. */
const namesShown = { after: "", limit: 1000 } as const;

function* viewLimits(state: State, args: LimitsArgs): Slices<LimitView[]> {
  const { tenant } = args;
  const { limits } = limitersOf(state);
  if ("name" in args) {
    const limit = limits.get(limitKey(tenant, args.name));
    return limit?.settings ? [yield* viewOf(state, limit, args.key)] : [];
  }
  const nameOf = (limit: Limit) =>
    limit.tenant === tenant && limit.settings && !limit.isOfQueue ? limit.name : "";
  const found = yield* firstByName(limits.values(), nameOf, args);
  return yield* pagePart(found, (limit) => viewOf(state, limit, null), limitViewBytes);
}

/** Returns the approximate size of a view as JSON. */
export function limitViewBytes({ queues, keys }: LimitView): number {
  let bytes = 0;
  for (const queue of queues) bytes += queue.length + 3;
  for (const { key, layers } of keys) bytes += key.length + 128 * (1 + layers.length);
  return bytes;
}

function* viewOf(state: State, limit: Limit, key: string | null): Slices<LimitView> {
  const { name, settings, all, limiters, keys } = limit;
  const queues = yield* firstByName(limiters, ({ queue }) => queue.name, namesShown);
  const overriddenKey = (pool: PermitPool) => (pool.override === null ? "" : (pool.key ?? ""));
  const requested =
    key === null
      ? yield* firstByName(keys.values(), overriddenKey, namesShown)
      : [limitersOf(state).peekPool(limit, key)];
  const keyViews = yield* mapInSlices(requested, (pool) => keyView(state, pool, key ?? ""));
  let running = 0;
  for (const { queue } of limiters) running += queue.occupied;
  return {
    name,
    settings: settings ?? {},
    ...useOf(state, all),
    running,
    waiting: waitingOf(limit),
    queues: queues.map(({ queue }) => queue.name),
    keys: keyViews,
  };
}

function keyView(state: State, pool: PermitPool | null, requested: string): LimitKeyView {
  const layers = layersOf(pool?.override ?? null).map((layer) => ({
    ...layer,
    untilMs: state.wall.of(layer.untilMs),
  }));
  const rule = pool?.override ? overriddenFields(pool.override, pool.limit.settings?.perKey) : null;
  const untilMs = layers[0]?.untilMs === 0 ? 0 : (layers.at(-1)?.untilMs ?? 0);
  const use = pool ? useOf(state, pool) : { running: 0, used: 0, isFull: false };
  return { key: pool?.key ?? requested, rule, untilMs, layers, ...use };
}

function useOf({ counters }: State, { leased, window, isBlocked }: PermitPool): PermitUsage {
  return { running: leased, used: window.usedAt(counters.timeMs), isFull: isBlocked };
}

export const limitsQuery: Query<LimitsArgs, readonly LimitView[]> = {
  name: "limits",
  run: ({ state }, args) => viewLimits(state, args),
};

/** Reads the shard's allocation of one limit, with the ledgers of its keys; null if it has none. */
export const allocationQuery: Query<
  { readonly tenant: string; readonly name: string },
  AllocationView | null
> = {
  name: "allocation",
  run: ({ state }, { tenant, name }) =>
    viewAllocation(state, limitersOf(state).limits.get(limitKey(tenant, name))),
};

const allocationsCodec = jsonOf<readonly AllocationView[]>();

/** Reads the shard's allocations of the limits of all tenants. */
export const allocationsQuery: Query<null, readonly AllocationView[]> = {
  name: "allocations",
  args: field.none,
  result: {
    // Only the leader of a key's home shard needs the key's ledger entries, and it reads its own replica.
    write: (out, views) =>
      allocationsCodec.write(
        out,
        views.map((view) => {
          const ledgers = view.keys.ledgers.map((ledger) => ({ ...ledger, entries: [] }));
          return { ...view, keys: { ...view.keys, ledgers } };
        }),
      ),
    read: allocationsCodec.read,
  },
  run: ({ state }) => viewAllocations(state),
};
