/** The counts and ages of a shard's queues. */

import { asBuffer } from "../../../common/base/bytes.ts";
import { finishSlices, firstByName } from "../../../common/base/fair-scheduler.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { pauseEndOf } from "../../queue/commands/timed-pause.ts";
import type { RecentAttempts, RecentDurations } from "../../queue/state/activity.ts";
import { keyBytes, readyPrefix, u64String } from "../../queue/state/keys.ts";
import type { Queue, QueueIndex } from "../../queue/state/queue.ts";
import { firstRegularSeq } from "../../queue/state/ready-list.ts";
import type { ShardData } from "./query.ts";

/** The part of a queue's state that is always in memory. */
export interface QueueState {
  readonly name: string;
  readonly tenant: { readonly name: string };
  readonly paused: boolean;
  /** Null if the queue uses the server's defaults. */
  readonly settings: QueueSettings | null;
  readonly index: Pick<QueueIndex, "isEnabled" | "claimableTopic"> | null;
  /** Ready tasks per priority, 0 to 9. */
  readonly ready: readonly number[];
  readonly readyTotal: number;
  /** The ready tasks that are claimable, because no limit or key holds them back. */
  readonly open: readonly number[];
  readonly openTotal: number;
  /** The number of keys in the round robin. */
  readonly keyCount: number;
  /** Whether its tasks must not be prefetched. */
  readonly isLimited: boolean;
  readonly delayed: number;
  readonly waiting: number;
  readonly leased: number;
  readonly completed: number;
  readonly failed: number;
  /**
   * Returns when the first task of a priority became ready, or undefined if that is not in memory.
   */
  oldestReady(priority: number): number | undefined;
  /** Returns the list ids that appear in the keys of the queue's ready rows. */
  listIds(priority: number): readonly number[];
}

export interface TenantQueues {
  readonly queues: ReadonlyMap<string, QueueState>;
  /** False if none of the queues has settings. */
  readonly hasSettings: boolean;
  /** False if no cancel removes a task of these queues. */
  readonly removesCanceled: boolean;
  /** Per priority the queues that have ready tasks and are not paused. */
  readonly claimable: readonly (readonly QueueState[])[];
}

export interface ShardQueueCounts {
  readonly ready: number;
  readonly delayed: number;
  readonly waiting: number;
  readonly leased: number;
  /** See `Queue.deadLetters`. */
  readonly deadLetters: number;
  readonly paused: boolean;
  /** When the oldest ready task became ready, in ms since the epoch; 0 if there is none. */
  readonly oldestReadyMs: number;
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  /** Present if the queue has a timed pause, an open breaker or a blocked key. */
  readonly suspension?: QueueSuspension;
}

/** A queue's timed pause and open breakers. The property names are wire names. */
export interface QueueSuspension {
  /** The queue time at which a timed pause ends, or 0. */
  readonly pausedUntilMs: number;
  /** The queue time at which the queue's open breaker becomes half-open; 0 if it is closed. */
  readonly breakerOpenUntilMs: number;
  /** The first 100 keys with an open breaker, sorted. */
  readonly openKeyBreakers: readonly string[];
  /** The number of ready tasks that breakers hold back. */
  readonly heldByBreakers: number;
  /** The first 100 keys that a failed task blocks, sorted. Absent if there are none. */
  readonly blockedKeys?: readonly string[];
}

export const suspendedKeysShown = 100;

/** Selects instead of sorting, since there may be 100,000. */
function firstKeys(keys: readonly string[]): string[] {
  return finishSlices(firstByName(keys, String, { after: "", limit: suspendedKeysShown }));
}

function suspensionOf(
  { state }: ShardData,
  queue: Queue,
): { readonly suspension?: QueueSuspension } {
  const tripped = queue.limiter?.trippedBreakers() ?? [];
  const pausedUntilMs = pauseEndOf(state, queue);
  const blocked = state.holds.blockedKeys(queue);
  if (pausedUntilMs + tripped.length + blocked.length === 0) return {};
  const breakerOpenUntilMs = tripped.find(({ key }) => key === "")?.untilMs ?? 0;
  const keys = tripped.map(({ key }) => key).filter((key) => key !== "");
  return {
    suspension: {
      pausedUntilMs: state.wall.of(pausedUntilMs),
      breakerOpenUntilMs: state.wall.of(breakerOpenUntilMs),
      openKeyBreakers: firstKeys(keys),
      heldByBreakers: queue.limiter?.heldByBreakers ?? 0,
      ...(blocked.length > 0 && { blockedKeys: firstKeys(blocked) }),
    },
  };
}

/** The number of rows read to find the first one that has not been deleted. */
const firstRows = 64;

export async function countsOf(shard: ShardData, queue: Queue): Promise<ShardQueueCounts> {
  const { createdPerSecond, settledPerSecond } = shard.state.rates.of(queue.id, shard.now());
  return {
    ready: queue.readyTotal,
    delayed: queue.delayed,
    waiting: queue.waiting,
    leased: queue.leased,
    deadLetters: queue.deadLetters,
    paused: queue.paused,
    createdPerSecond,
    settledPerSecond,
    ...suspensionOf(shard, queue),
    oldestReadyMs: oldestReadyInMemory(queue) ?? (await readOldestReady(shard, queue)),
  };
}

/** Returns `ShardQueueCounts.oldestReadyMs` from memory, or undefined if the store must be read. */
export function oldestReadyInMemory(queue: QueueState): number | undefined {
  let oldest = 0;
  for (let p = 0; p < 10; p++) {
    if ((queue.ready[p] as number) === 0) continue;
    const since = queue.oldestReady(p);
    if (since === undefined) return undefined;
    oldest = oldest === 0 ? since : Math.min(oldest, since);
  }
  return oldest;
}

/** Reads `ShardQueueCounts.oldestReadyMs` from the store, skipping rows that are being deleted. */
export async function readOldestReady(shard: ShardData, queue: QueueState): Promise<number> {
  let oldest = 0;
  for (let p = 0; p < 10; p++) {
    if ((queue.ready[p] as number) === 0) continue;
    for (const id of queue.listIds(p)) {
      for (const fromSeq of [0, firstRegularSeq]) {
        const since = await readFirst(shard, readyPrefix(id, p), fromSeq);
        if (since > 0) oldest = oldest === 0 ? since : Math.min(oldest, since);
      }
    }
  }
  return oldest;
}

async function readFirst(shard: ShardData, prefix: string, fromSeq: number): Promise<number> {
  const { overlay } = shard.state;
  const [gte, lt] = [prefix + u64String(fromSeq), `${prefix}\xff`];
  const range = { gte: keyBytes(gte), lt: keyBytes(lt), limit: firstRows };
  for (const { key, value } of await shard.kv.range(range)) {
    if (overlay.get(key.toString("latin1")) !== null) return readyAt(value);
  }
  let first = "";
  let since = 0;
  overlay.forRange(gte, lt, (key, value) => {
    if (value === null || (first !== "" && key > first)) return;
    first = key;
    since = readyAt(value);
  });
  return since;
}

function readyAt(row: Uint8Array): number {
  return asBuffer(row).readUIntBE(0, 6);
}

/** How a queue's tasks end. The property names are wire names. */
export interface QueueOutcomes extends RecentAttempts {
  /** The retained tasks in these states. */
  readonly completed: number;
  readonly failed: number;
  /** Includes those that have expired. */
  readonly canceled: number;
  readonly completedPerSecond: number;
  /** Failed attempts, including those that are retried. */
  readonly failedPerSecond: number;
}

export function outcomesOf({ state }: ShardData, queue: Queue, nowMs: number): QueueOutcomes {
  const { completed, failed, ended } = queue;
  const canceled = ended - completed;
  const { completedPerSecond, failedPerSecond } = state.rates.of(queue.id, nowMs);
  const { failures = 0, successes = 0 } = state.activities.find(queue)?.recentAttempts(nowMs) ?? {};
  return { completed, failed, canceled, completedPerSecond, failedPerSecond, failures, successes };
}

/** Sums the named properties of several objects. Absent ones count as 0. */
export function sumFields<Name extends string>(
  all: readonly (Partial<Record<NoInfer<Name>, number>> | null | undefined)[],
  ...names: readonly Name[]
): Record<Name, number> {
  const sumOf = (name: Name) => all.reduce((total, one) => total + (one?.[name] ?? 0), 0);
  return Object.fromEntries(names.map((name) => [name, sumOf(name)])) as Record<Name, number>;
}

/** The outcomes that are reported to callers. */
export const outcomeNames = [
  "completed",
  "failed",
  "canceled",
  "completedPerSecond",
  "failedPerSecond",
] as const;

/** A queue's counts in one shard, as reported to callers. */
export interface QueueSummary extends Omit<ShardQueueCounts, "oldestReadyMs"> {
  /** 0 if no task is ready. */
  readonly oldestReadyAgeMs: number;
  /** The number of tasks in any state. */
  readonly tasks: number;
  readonly outcomes: QueueOutcomes;
  /** Absent if the replica has no record of the queue's activity. */
  readonly durations?: RecentDurations;
}

export interface QueueCountsArgs {
  readonly tenant: string;
  readonly queue: string;
}

/** Returns null if the shard does not know the queue. */
export async function summarizeQueue(
  shard: ShardData,
  { tenant, queue: name }: QueueCountsArgs,
): Promise<QueueSummary | null> {
  const queue = shard.state.findQueue(tenant, name);
  if (!queue) return null;
  const { oldestReadyMs, ...counts } = await countsOf(shard, queue);
  const oldestReadyAgeMs = oldestReadyMs === 0 ? 0 : Math.max(0, shard.now() - oldestReadyMs);
  const tasks = queue.storedTasks + queue.ended;
  const outcomes = outcomesOf(shard, queue, shard.now());
  const durations = shard.state.activities.find(queue)?.recentDurations(shard.now());
  return { ...counts, oldestReadyAgeMs, tasks, outcomes, ...(durations && { durations }) };
}
