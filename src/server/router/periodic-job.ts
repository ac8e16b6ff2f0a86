/** Background jobs of a node. */

import { constants } from "../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import { ignoreQueueError, type ShardClient } from "./shard-client.ts";

/** Returns the problems that exist right now. The node reports those that persist for 30 s. */
export type HealthCheck = () => readonly HealthWarning[] | Promise<readonly HealthWarning[]>;

/** A running background job. */
export interface Job {
  /** Starts no more work. A returned promise resolves when the work in flight is done. */
  stop(): void | Promise<void>;
  /** If true, the job is stopped after the shards are closed instead of before the node drains. */
  readonly runsDuringDrain?: boolean;
  /** Reports the job's failures that need an operator. */
  readonly checkHealth?: HealthCheck;
}

export interface JobTiming {
  /** The minimum pause after a round that found work, in ms. */
  readonly busyMs: number;
  /** The minimum pause after any other round, and before the first one, in ms. */
  readonly idleMs: number;
  /** Caps the longer pause that follows a slow round, in ms. Defaults to `pauseMsMax`. */
  readonly maxPauseMs?: number;
}

export interface JobDeps extends Pick<Effects, "clock" | "timers"> {
  readonly shards: ShardClient;
}

/** Awaits a commit or another node. That takes no CPU, so it does not lengthen the next pause. */
export type AwaitIo = <T>(promise: Promise<T>) => Promise<T>;

/** One round of a job. It resolves with whether it found work. */
export type Round = (awaitIo: AwaitIo) => Promise<boolean>;

/** A pause lasts this many times as long as the round before it, which bounds a job's CPU share. */
const pauseFactor = 10;
/**
 * A round can also be slow because the event loop was busy, or because it waited for a dead node.
 * Without this cap, a job would then stop for minutes.
 */
const pauseMsMax = 2_000;

/** Runs one round after another. A round that fails with a QueueError is retried after `idleMs`. */
export function startPeriodicJob(
  { clock, timers }: Omit<JobDeps, "shards">,
  { busyMs, idleMs, maxPauseMs = pauseMsMax }: JobTiming,
  round: Round,
): Job {
  let isStopped = false;
  let timer: TimerHandle;
  const run = async () => {
    let startMs = clock.monotonicMs();
    const awaitIo: AwaitIo = (promise) => {
      const fromMs = clock.monotonicMs();
      return promise.finally(() => {
        startMs += clock.monotonicMs() - fromMs;
      });
    };
    const isBusy = await round(awaitIo).catch(ignoreQueueError);
    if (isStopped) return;
    const slowMs = Math.min(pauseFactor * (clock.monotonicMs() - startMs), maxPauseMs);
    const pauseMs = isBusy === null ? idleMs : Math.max(isBusy ? busyMs : idleMs, slowMs);
    timer = timers.after(pauseMs, () => void run());
  };
  timer = timers.after(idleMs, () => void run());
  return {
    stop() {
      isStopped = true;
      timer.cancel();
    },
  };
}

/** Starts a periodic job that keeps the shards consistent with each other. One shard needs none. */
export function startCrossShardJob(deps: JobDeps, round: Round): Job {
  if (deps.shards.ids.length === 1) return { stop: () => undefined };
  const timing = { busyMs: constants.allocationMs, idleMs: constants.allocationIdleMs };
  return { ...startPeriodicJob(deps, timing, round), runsDuringDrain: true };
}
