/**
 * Reconciles a batch whenever its record or a part reports a change in a shard that this node leads.
 * A new leader reconciles all batches of its shard, which completes whatever a crash has interrupted.
 */

import type { TimerHandle } from "../../../common/base/effects.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { type Job, type JobDeps, startPeriodicJob } from "../../router/periodic-job.ts";
import type { ShardRouter } from "../../router/shard-router.ts";
import { batchConstants } from "./constants.ts";
import { reconcileBatches } from "./reconcile.ts";
import { batchesOf, batchTopicPrefix } from "./state.ts";

export interface BatchCoordinatorDeps extends JobDeps {
  readonly router: Pick<ShardRouter, "onChanged" | "onLeadership" | "admission">;
}

export class BatchCoordinator implements Job {
  private readonly deps: BatchCoordinatorDeps;
  /** The keys of the batches to reconcile now, and after the next pause. The pool bounds both. */
  private readonly changed = new Set<string>();
  private readonly postponed = new Set<string>();
  /** By key, the next check of a deleted batch that still has parts. */
  private readonly deletions = new Map<string, TimerHandle>();
  private readonly led = new Set<number>();
  private readonly stops: (() => unknown)[];
  private retryTimer: TimerHandle | null = null;
  private isRunning = false;
  private isStopped = false;

  constructor(deps: BatchCoordinatorDeps) {
    const { router, shards } = deps;
    this.deps = deps;
    this.stops = [
      router.onLeadership(() => this.checkLeadership()),
      router.onChanged((shard, topics) => {
        // A node with a full disk rejects forwarded commands, so it deletes its parts itself.
        for (const topic of shard.leads || router.admission.isDiskFull ? topics : []) {
          if (topic.startsWith(batchTopicPrefix)) this.add(topic.slice(batchTopicPrefix.length));
        }
      }),
    ];
    this.checkLeadership();
    const timing = { busyMs: batchConstants.batchAuditMs, idleMs: batchConstants.batchAuditMs };
    const audit = startPeriodicJob(deps, timing, async () => {
      for (const shard of shards.routes.holdsAll ? [] : shards.routes.replicas()) {
        if (shard.leads && shard.group.reportedMembers().voters.length === 1) this.addAll(shard);
      }
      return false;
    });
    this.stops.push(audit.stop);
  }

  private checkLeadership(): void {
    const { routes } = this.deps.shards;
    for (const shard of this.led) if (!routes.leads(shard)) this.led.delete(shard);
    for (const shard of routes.replicas()) {
      if (!shard.leads || this.led.has(shard.id)) continue;
      this.led.add(shard.id);
      this.addAll(shard);
    }
  }

  private addAll({ state }: Shard): void {
    const { parts, records } = batchesOf(state);
    for (const keys of [parts.keys(), records.byKey.keys()]) for (const key of keys) this.add(key);
  }

  private add(key: string): void {
    this.changed.add(key);
    if (this.isRunning) return;
    this.isRunning = true;
    this.deps.timers.soon(() => void this.run());
  }

  private async run(): Promise<void> {
    const { shards } = this.deps;
    while (this.changed.size > 0 && !this.isStopped) {
      const keys: string[] = [];
      for (const key of this.changed) {
        this.changed.delete(key);
        if (keys.push(key) === batchConstants.batchesPerRound) break;
      }
      for (const { key, record, error } of await reconcileBatches(shards, { tenant: "", keys })) {
        if (record?.state === "deleted") this.watchDeletion(key);
        else if (error) this.postpone(key);
        else {
          this.deletions.get(key)?.cancel();
          this.deletions.delete(key);
        }
      }
    }
    this.isRunning = false;
  }

  /**
   * Polls, because a node that has dropped its part and then crashed no longer knows the batch. It
   * backs off, because a task that blocks its ordered key can keep a part indefinitely.
   */
  private watchDeletion(key: string): void {
    const checkAfter = (pauseMs: number): void => {
      if (this.isStopped || this.led.size === 0) {
        this.deletions.delete(key);
        return;
      }
      const timer = this.deps.timers.after(pauseMs, () => {
        checkAfter(Math.min(2 * pauseMs, batchConstants.batchRetryMsMax));
        this.add(key);
      });
      this.deletions.set(key, timer);
    };
    if (!this.deletions.has(key)) checkAfter(batchConstants.batchRetryMs);
  }

  private postpone(key: string): void {
    if (this.isStopped || this.led.size === 0) return;
    this.postponed.add(key);
    this.retryTimer ??= this.deps.timers.after(batchConstants.batchRetryMs, () => {
      this.retryTimer = null;
      for (const one of this.postponed) this.add(one);
      this.postponed.clear();
    });
  }

  stop(): void {
    this.isStopped = true;
    this.retryTimer?.cancel();
    for (const timer of this.deletions.values()) timer.cancel();
    for (const stop of this.stops) stop();
  }
}
