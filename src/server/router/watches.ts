/**
 * Long polls for changes to a topic: a name that a command reports as changed when it is applied.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Clock, Timers } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import {
  type ShardReads,
  tenantOfQuery,
  type WaitingQuery,
} from "../../engine/shard/queries/query.ts";
import { TenantShares } from "./tenant-shares.ts";

export interface WaitOptions {
  readonly waitMs: number;
  readonly signal?: AbortSignal | undefined;
}

interface TopicWait extends WaitOptions {
  readonly tenant: string;
  readonly topics: readonly string[];
}

export interface TopicWatch<T> extends TopicWait {
  /** Returns whether a topic's shard has no local replica, so that changes must be polled for. */
  readonly isRemote: () => boolean;
  /** Reads the changes that the caller has not seen yet. */
  readonly readChanges: () => Promise<readonly T[]>;
}

export class TopicWatches {
  private readonly clock: Clock;
  private readonly timers: Timers;
  private readonly waits = new Map<string, Set<() => void>>();
  private readonly shares: TenantShares;

  constructor(clock: Clock, timers: Timers, topicsMax: number, isLowOnMemory: () => boolean) {
    this.shares = new TenantShares(topicsMax, isLowOnMemory);
    this.clock = clock;
    this.timers = timers;
  }

  /**
   * Subscribes to the topics. A read between this call and `woken` misses no change.
   * @throws QueueError overloaded
   */
  listen({ tenant, topics, waitMs, signal }: TopicWait): {
    readonly woken: Promise<void>;
    end(): void;
  } {
    if (!this.shares.tryAdd(tenant, topics.length)) {
      throw new QueueError("overloaded", "too many requests wait for changes", {
        retryAfterSeconds: 1,
      });
    }
    const { promise: woken, resolve } = Promise.withResolvers<void>();
    const timer = this.timers.after(waitMs, () => resolve());
    const wake = () => resolve();
    signal?.addEventListener("abort", wake);
    if (signal?.aborted === true) wake();
    for (const topic of topics) {
      const own = this.waits.get(topic) ?? new Set();
      this.waits.set(topic, own.add(wake));
    }
    let isOver = false;
    const end = () => {
      if (isOver) return;
      isOver = true;
      this.shares.add(tenant, -topics.length);
      timer.cancel();
      signal?.removeEventListener("abort", wake);
      for (const topic of topics) {
        const own = this.waits.get(topic);
        own?.delete(wake);
        if (own?.size === 0) this.waits.delete(topic);
      }
    };
    return { woken, end };
  }

  /** Waits for changes. Resolves with an empty list on timeout. */
  async watch<T>({
    isRemote,
    readChanges: newer,
    tenant,
    topics,
    waitMs,
    signal,
  }: TopicWatch<T>): Promise<readonly T[]> {
    const { clock } = this;
    const untilMs = clock.monotonicMs() + waitMs;
    for (;;) {
      const leftMs = Math.max(0, untilMs - clock.monotonicMs());
      const pauseMs = isRemote() ? Math.min(leftMs, constants.electionPollMs) : leftMs;
      const wait = this.listen({ tenant, topics, waitMs: pauseMs, signal });
      try {
        const found = await newer();
        if (found.length > 0 || leftMs === 0 || signal?.aborted === true) return found;
        await wait.woken;
      } finally {
        wait.end();
      }
    }
  }

  /**
   * Runs a query on a local replica, and again after each change of its topic, until the wait is over.
   * Returns the last result, which is at least as new as the call.
   * @param isDropped - returns whether the replica is gone, which also ends the wait
   */
  async repeatQuery<Args, Result>(
    reads: ShardReads,
    query: WaitingQuery<Args, Result>,
    args: Args,
    wait: WaitOptions,
    isDropped = () => false,
  ): Promise<Result> {
    await reads.barrier();
    let [current, result] = [args, undefined as Result];
    await this.watch({
      ...wait,
      tenant: tenantOfQuery(args),
      topics: [query.topicOf(args)],
      isRemote: () => false,
      async readChanges() {
        result = await reads.query(query, current);
        const next = query.continueWith(current, result);
        if (next === null || isDropped()) return [result];
        current = next;
        return [];
      },
    });
    return result;
  }

  /** Wakes the watchers of topics that a shard has just changed. */
  changed(topics: Iterable<string>): void {
    for (const topic of topics) for (const wake of this.waits.get(topic) ?? []) wake();
  }

  /** Makes every watcher read again. */
  wakeAll(): void {
    this.changed(this.waits.keys());
  }
}
