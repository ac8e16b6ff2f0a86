/**
 * A tenant's stats for the overview: backlog, failures and workers. All are read from memory or
 * from a bounded number of rows. They are sent between nodes as JSON, so property names are wire
 * names.
 */
import { mapInSlices, type Slices, scanInSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { TopList } from "../../../common/base/top-queues.ts";
import { col } from "../../queue/state/block.ts";
import type { Queue } from "../../queue/state/queue.ts";
import { failingRank } from "./failing-queues.ts";
import { scanLeases } from "./leases.ts";
import type { ShardData } from "./query.ts";
import { oldestReadyInMemory, outcomeNames, outcomesOf } from "./queue-counts.ts";

export interface TenantStatsArgs {
  readonly tenant: string;
  /** The queues that the caller may see. Null means all. */
  readonly allowed: readonly string[] | null;
}

export interface FailingQueue {
  readonly queue: string;
  /** Failed attempts, averaged over about ten minutes. */
  readonly failedPerMinute: number;
}

export interface WaitingQueue {
  readonly queue: string;
  readonly ready: number;
  /** How long its oldest ready task has waited, ms. */
  readonly ageMs: number;
}

/** Sums over the queues of a tenant. */
export interface TenantTotals {
  readonly queues: number;
  readonly paused: number;
  readonly ready: number;
  readonly delayed: number;
  readonly waiting: number;
  readonly leased: number;
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  /** As in `QueueOutcomes`. */
  readonly completed: number;
  readonly failed: number;
  readonly canceled: number;
  readonly completedPerSecond: number;
  readonly failedPerSecond: number;
  /** Up to ten queues whose tasks mostly fail in the shard (failing-queues.ts). */
  readonly mostlyFailing: readonly string[];
  /** The queue with the oldest ready task, or null if none is known. */
  readonly oldest: WaitingQueue | null;
  /** The ten queues with the most failures. */
  readonly failing: readonly FailingQueue[];
  /**
   * Up to ten unpaused queues whose tasks have waited for a minute with no task being processed.
   */
  readonly unserved: readonly WaitingQueue[];
}

export interface HeldTask {
  readonly id: string;
  readonly queue: string;
  /** When it was claimed. */
  readonly sinceMs: number;
  readonly leaseUntilMs: number;
  readonly attempts: number;
}

export interface WorkerTasks {
  readonly worker: string;
  /** The number of tasks that the worker holds. */
  readonly tasks: number;
  /** The tasks held longest, oldest first. */
  readonly oldest: readonly HeldTask[];
}

export interface Workers {
  /** Unordered. */
  readonly workers: readonly WorkerTasks[];
  /** Whether all leases were checked. */
  readonly isAll: boolean;
}

/** The maximum length of `failing` and `unserved`. */
export const maxListedQueues = 10;
/** The maximum number of tasks listed per worker. */
const maxHeldTasks = 10;
/** How long tasks wait before their queue counts as unserved, ms. */
const unservedMs = 60_000;

export function* readTotals(
  shard: ShardData,
  { tenant, allowed }: TenantStatsArgs,
): Slices<TenantTotals> {
  const sums = new Sums(shard);
  yield* scanInSlices(queuesOf(shard, tenant, allowed), (queue) => sums.add(queue));
  return sums.totals();
}

function* queuesOf(
  shard: ShardData,
  tenant: string,
  allowed: readonly string[] | null,
): Iterable<Queue> {
  const queues = shard.state.tenants.get(tenant)?.queues;
  if (!queues) return;
  if (allowed === null) yield* queues.values();
  else for (const name of allowed) if (queues.has(name)) yield queues.get(name) as Queue;
}

class Sums {
  private readonly shard: ShardData;
  private readonly nowMs: number;
  private readonly sums = { queues: 0, paused: 0, ready: 0, delayed: 0, waiting: 0, leased: 0 };
  private readonly outcomes = {
    completed: 0,
    failed: 0,
    canceled: 0,
    completedPerSecond: 0,
    failedPerSecond: 0,
  };
  private readonly rates = { createdPerSecond: 0, settledPerSecond: 0 };
  private oldest: WaitingQueue | null = null;
  private readonly mostlyFailing = new TopList<string>(maxListedQueues);
  private readonly failing = new TopList<FailingQueue>(maxListedQueues);
  private readonly unserved = new TopList<WaitingQueue>(maxListedQueues);

  constructor(shard: ShardData) {
    this.shard = shard;
    this.nowMs = shard.now();
  }

  add(queue: Queue): void {
    const { sums, nowMs } = this;
    const { rates, activities } = this.shard.state;
    sums.queues++;
    if (queue.paused) sums.paused++;
    sums.ready += queue.readyTotal;
    sums.delayed += queue.delayed;
    sums.waiting += queue.waiting;
    sums.leased += queue.leased;
    const { createdPerSecond, settledPerSecond } = rates.of(queue.id, nowMs);
    this.rates.createdPerSecond += createdPerSecond;
    this.rates.settledPerSecond += settledPerSecond;
    const failed = activities.find(queue)?.failedPerMinute(nowMs) ?? 0;
    const failedPerMinute = Math.round(failed * 10) / 10;
    if (failedPerMinute > 0)
      this.failing.offer({ queue: queue.name, failedPerMinute }, failedPerMinute);
    if (queue.readyTotal > 0) this.addWaiting(queue, settledPerSecond);
    if (queue.ended + queue.failed > 0 || failed > 0 || settledPerSecond > 0)
      this.addOutcomes(queue);
  }

  private addOutcomes(queue: Queue): void {
    const own = outcomesOf(this.shard, queue, this.nowMs);
    for (const name of outcomeNames) this.outcomes[name] += own[name];
    this.mostlyFailing.offer(queue.name, failingRank(own));
  }

  private addWaiting(queue: Queue, settledPerSecond: number): void {
    const since = oldestReadyInMemory(queue) ?? 0;
    if (since === 0) return;
    const ageMs = Math.max(0, Math.round(this.nowMs - since));
    const waiting = { queue: queue.name, ready: queue.readyTotal, ageMs };
    if (ageMs > (this.oldest?.ageMs ?? -1)) this.oldest = waiting;
    const isServed = queue.leased > 0 || settledPerSecond > 0 || queue.paused;
    if (ageMs < unservedMs || isServed || queue.openTotal === 0) return;
    this.unserved.offer(waiting, ageMs);
  }

  totals(): TenantTotals {
    return {
      ...this.sums,
      ...this.outcomes,
      mostlyFailing: this.mostlyFailing.sorted(),
      ...this.rates,
      oldest: this.oldest,
      failing: this.failing.sorted(),
      unserved: this.unserved.sorted(),
    };
  }
}

/** Finds the workers that hold a tenant's tasks. */
export async function readWorkers(shard: ShardData, args: TenantStatsArgs): Promise<Workers> {
  const workers = new Map<string, { tasks: number; oldest: HeldTask[] }>();
  const isAll = await scanLeases(shard, args, (block, offset) => {
    const name = block.workerOf(offset);
    const worker = workers.get(name) ?? { tasks: 0, oldest: [] };
    workers.set(name, worker);
    worker.tasks++;
    worker.oldest.push({
      id: formatTaskId(block.idOf(offset, shard.state.home)),
      queue: block.queue.name,
      sinceMs: shard.state.wall.of(block.get(col.UPDATED, offset)),
      leaseUntilMs: shard.state.wall.of(block.get(col.DUE, offset)),
      attempts: block.get(col.ATTEMPTS, offset),
    });
    if (worker.oldest.length > 4 * maxHeldTasks) worker.oldest = longestHeld(worker.oldest);
  });
  const shown = mapInSlices(workers, ([worker, { tasks, oldest }]) => ({
    worker,
    tasks,
    oldest: longestHeld(oldest),
  }));
  return { workers: await shard.inSlices(args.tenant, shown), isAll };
}

export function longestHeld(tasks: readonly HeldTask[]): HeldTask[] {
  return [...tasks].sort((a, b) => a.sinceMs - b.sinceMs).slice(0, maxHeldTasks);
}
