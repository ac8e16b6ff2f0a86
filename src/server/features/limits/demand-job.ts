/**
 * Exchanges the demand of waiting claims with the other nodes (server/router/claims/demand.ts), and stops
 * pools from saving up for a costly task that no worker is about to take.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { DemandOf } from "../../router/claims/demand.ts";
import { type Job, type JobDeps, startPeriodicJob } from "../../router/periodic-job.ts";
import type { SettingsMirror } from "../../router/settings-mirror.ts";
import type { ShardRouter } from "../../router/shard-router.ts";
import { activeMs } from "./allocation/planner.ts";
import type { StopSavingCommand } from "./commands.ts";
import type { Limit, Limiter, PermitPool } from "./limiter.ts";
import { topPriority } from "./sharing.ts";
import { limitersOf, type ShardLimiters } from "./state.ts";

export function startDemandJob(deps: JobDeps & { readonly router: ShardRouter }): Job {
  const { router, shards } = deps;
  const { allocationIdleMs: idleMs } = constants;
  /** The shards to which commands are in flight. The exchange must not wait for them. */
  const busy = new Set<number>();
  const job = startPeriodicJob(
    deps,
    { busyMs: idleMs, idleMs, maxPauseMs: 500 },
    async (awaitIo) => {
      router.demand.sweep();
      // Every shard has every limit and the settings of every queue.
      const any = shards.routes.any();
      const replicas =
        any && limitersOf(any.state).limits.size === 0 ? [any] : shards.routes.replicas();
      const slices = router.publishDemand(
        any ? limitedQueues(limitersOf(any.state)) : mirroredLimitedQueues(shards.routes.mirror),
      );
      // Waiting for a time slice must not lengthen the pause, or reports would expire.
      if (!slices.next().done) await awaitIo(shards.inSlices("", slices));
      for (const { id, leads, state } of replicas) {
        if (!leads || limitersOf(state).saving.size === 0 || busy.has(id)) continue;
        const commands = planStopSaving(limitersOf(state), router.demand.of);
        if (commands.length === 0) continue;
        busy.add(id);
        void Promise.all(commands.map((one) => shards.trySubmit(id, one))).then(() =>
          busy.delete(id),
        );
      }
      return false;
    },
  );
  return { ...job, runsDuringDrain: true };
}

function* limitedQueues({ limits }: ShardLimiters): Slices<Map<string, Set<string>>> {
  const queues = new Map<string, Set<string>>();
  let visited = 0;
  for (const { tenant, limiters } of limits.values()) {
    const names = queues.get(tenant) ?? new Set<string>();
    for (const { queue } of limiters) {
      names.add(queue.name);
      if (++visited % constants.scanSliceItems === 0) yield;
    }
    if (names.size > 0) queues.set(tenant, names);
  }
  return queues;
}

function* mirroredLimitedQueues({ tenants }: SettingsMirror): Slices<Map<string, Set<string>>> {
  const found = new Map<string, Set<string>>();
  let visited = 0;
  for (const [tenant, { queues }] of tenants) {
    for (const [name, { settings }] of queues) {
      if (settings?.limits) found.set(tenant, (found.get(tenant) ?? new Set<string>()).add(name));
      if (++visited % constants.scanSliceItems === 0) yield;
    }
  }
  return found;
}

/** Returns the commands for the pools that save up for a task that cannot start. */
export function planStopSaving({ saving }: ShardLimiters, demandOf: DemandOf): StopSavingCommand[] {
  const keys = new Map<Limit, string[]>();
  let left = constants.allocationKeys;
  for (const pool of saving) {
    if (!shouldStopSaving(pool, demandOf)) continue;
    keys.set(pool.limit, [...(keys.get(pool.limit) ?? []), pool.key ?? ""]);
    if (--left === 0) break;
  }
  return [...keys].map(([{ tenant, name }, some]) => {
    return { kind: "stopSaving", tenant, name, keys: some };
  });
}

function shouldStopSaving(pool: PermitPool, demandOf: DemandOf): boolean {
  const { savesFor: task, limit } = pool;
  const contenders: { readonly limiter: Limiter; readonly priority: number }[] =
    pool.key === null
      ? [...limit.limiters].map((limiter) => ({
          limiter,
          priority: topPriority(limiter.available),
        }))
      : pool.keyQueues.filter(({ ready, weight }) => ready > 0 && weight > 0);
  const owner = contenders.find(({ limiter }) => limiter.queue.id === task?.queueId)?.limiter;
  if (!task || !owner) return true;
  const rivals = contenders.filter(
    ({ limiter, priority }) =>
      !limiter.queue.paused && !isBlockedElsewhere(limiter, priority, pool.key ?? "", pool),
  );
  const isIdle = ({ queue }: Limiter) => demandOf(limit.tenant, queue.name).idleMs > activeMs;
  // A key that stops saving looks ready, and its queue's other tasks would win turns with its priority.
  if (isBlockedElsewhere(owner, task.priority, task.key, pool))
    return pool.key === null || rivals.some(({ limiter }) => !isIdle(limiter));
  const isAbandoned = isIdle(owner);
  return rivals.some(
    ({ limiter, priority }) =>
      priority > (isAbandoned ? -1 : task.priority) &&
      demandOf(limit.tenant, limiter.queue.name).waiting > 0,
  );
}

/**
 * Returns whether a breaker or another concurrency limit holds the tasks back. Another rate does
 * not count, because a task must be able to save up in two pools at once.
 */
function isBlockedElsewhere(limiter: Limiter, priority: number, key: string, pool: PermitPool) {
  const keyQueue = limiter.keyQueueOf(priority, key);
  if (limiter.breakers.get("")?.isBlocked || keyQueue?.breaker?.isBlocked) return true;
  return [...limiter.pools, ...(keyQueue?.pools ?? [])].some(
    (other) =>
      other !== pool && other.leased >= (other.rule.concurrency ?? Number.POSITIVE_INFINITY),
  );
}
