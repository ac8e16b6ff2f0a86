/**
 * What the leader of a shard does for steps outside that shard: it delivers the outboxes (outbox.ts), and
 * reads the batches for which steps wait (batch-waits.ts). Both follow from rows, so a new leader continues.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { parseNamedKey } from "../../../engine/queue/named-objects.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { Job, JobDeps } from "../../router/periodic-job.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import type { ShardRouter } from "../../router/shard-router.ts";
import { batchResponse } from "../batches/routes.ts";
import { BatchService } from "../batches/service.ts";
import { batchTopicPrefix } from "../batches/state.ts";
import { shardOfTaskNamed } from "./backlog.ts";
import { awaitedBatchesOf } from "./batch-waits.ts";
import { noBytes } from "./failure.ts";
import { outboxesOf, outboxTopic, readOutbox } from "./outbox.ts";
import {
  type BatchArgs,
  type BatchDependent,
  batchDependentsQuery,
  batchWaitsQuery,
} from "./queries.ts";

interface StepCourierDeps extends JobDeps {
  readonly router: Pick<ShardRouter, "onChanged" | "onLeadership" | "admission" | "watches">;
}

/** One round of the work for an outbox or a batch. Resolves with the ms until the next; null for none. */
type Errand = (state: State) => Promise<number | null>;

export class StepCourier implements Job {
  readonly runsDuringDrain = true;
  private readonly deps: StepCourierDeps;
  private readonly batches: BatchService;
  /** The errands that run or pause, by shard and subject. `isDue`: another round must follow at once. */
  private readonly errands = new Map<string, { isDue: boolean; pause: TimerHandle | null }>();
  private readonly stops: (() => unknown)[];
  private isStopped = false;

  constructor(deps: StepCourierDeps) {
    const { router, shards } = deps;
    this.deps = deps;
    this.batches = new BatchService(shards, router);
    this.stops = [
      router.onLeadership(() => this.startAll()),
      router.onChanged(({ id, state, leads }, topics) => {
        for (const topic of topics) {
          if (topic === outboxTopic && leads) this.startDeliveries(id, state);
          if (topic.startsWith(batchTopicPrefix))
            this.checkBatch(topic.slice(batchTopicPrefix.length));
        }
      }),
    ];
    this.startAll();
  }

  private startAll(): void {
    for (const { id, state, leads } of this.deps.shards.routes.replicas()) {
      if (!leads) continue;
      this.startDeliveries(id, state);
      for (const key of awaitedBatchesOf(state).keys()) this.checkBatch(key);
    }
  }

  private startDeliveries(source: number, state: State): void {
    for (const target of outboxesOf(state).keys())
      this.start(source, `to ${target}`, (current) => this.deliver(current, source, target));
  }

  private checkBatch(key: string): void {
    const sinceMs = this.deps.clock.monotonicMs();
    for (const { id, state, leads } of this.deps.shards.routes.replicas()) {
      if (!leads || !awaitedBatchesOf(state).has(key)) continue;
      this.start(id, `for ${key}`, (current) => this.readBatch(current, id, key));
      this.start(id, `behind ${key}`, (current) => this.endDeadlocks(current, id, key, sinceMs));
    }
  }

  /** Runs an errand for as long as this node leads the shard, one round at a time. */
  private start(shard: number, subject: string, errand: Errand): void {
    const { timers, shards } = this.deps;
    const name = `${shard} ${subject}`;
    const running = this.errands.get(name);
    if (running?.pause === null) running.isDue = true;
    if (running?.pause === null || this.isStopped) return;
    running?.pause?.cancel();
    const own = { isDue: true, pause: null as TimerHandle | null };
    this.errands.set(name, own);
    const run = async () => {
      let pauseMs: number | null = null;
      for (own.pause = null; own.isDue || pauseMs === 0;) {
        own.isDue = false;
        const replica = this.isStopped ? null : shards.routes.replica(shard);
        pauseMs = replica?.leads ? await errand(replica.state).catch(retryLater) : null;
      }
      if (pauseMs === null || this.isStopped) this.errands.delete(name);
      else own.pause = timers.after(pauseMs, () => this.start(shard, subject, errand));
    };
    timers.soon(() => void run());
  }

  private async deliver(state: State, source: number, target: number): Promise<number | null> {
    const { shards } = this.deps;
    const items = readOutbox(state, target);
    const revision = items.at(-1)?.revision;
    if (revision === undefined) return null;
    const bytes = items.reduce((sum, { item }) => sum + item.length, 0);
    await shards.submit(target, { kind: "deliverStepItems", tenant: "", source, items }, { bytes });
    const trim = { kind: "trimStepOutbox", tenant: "", target, revision } as const;
    await shards.submit(source, trim, { isInternal: true });
    return 0;
  }

  private async readBatch(state: State, shard: number, batchKey: string): Promise<number | null> {
    const { shards } = this.deps;
    if (!awaitedBatchesOf(state).has(batchKey)) return null;
    const { tenant, name } = parseNamedKey(batchKey);
    const before = state.counters.nextSeq;
    const batch = await this.batches.get({ tenant }, name).catch((error: unknown) => {
      if (error instanceof QueueError && error.code === "not_found") return null;
      throw error;
    });
    // Only a replica of the batch's home learns that it has finished, and replicas move.
    if (batch?.finishedMs === 0) return shards.routes.holdsAll ? null : constants.stepBatchPollMs;
    const summary = Buffer.from(batch ? JSON.stringify(batchResponse(batch)) : "");
    const command = { kind: "endBatchWaits", tenant: "", batchKey, before, summary } as const;
    await shards.submit(shard, { ...command, deadlocked: [] }, { bytes: summary.length });
    return null;
  }

  /**
   * Fails the waits whose tasks, or their ancestors, hold back a task of the batch in an ordered queue.
   * @param sinceMs - the monotonic time of the event that has started the errand
   */
  private async endDeadlocks(
    state: State,
    shard: number,
    batchKey: string,
    sinceMs: number,
  ): Promise<number | null> {
    const { shards, clock } = this.deps;
    const { tenant, name: batchId } = parseNamedKey(batchKey);
    const batch = { tenant, batchId };
    const queues = [...(state.tenants.get(tenant)?.queues.values() ?? [])];
    if (!queues.some((queue) => queue.settings?.ordered)) return null;
    const awaitsPositions = queues.some((queue) => queue.awaitsPositions);
    const waits = await shards.query(shard, batchWaitsQuery, batch);
    const waiters = new Set(waits.map(({ taskId }) => taskId));
    const dependents = await this.readRelatives(state, batch, waiters, (one) => one.parents);
    const stuck = new Set<string>();
    for (const { taskId, holdsBatch } of dependents) {
      if (!holdsBatch) continue;
      const ids = waiters.has(taskId) ? [taskId] : await this.findStuck(state, batch, taskId);
      for (const id of ids) stuck.add(id);
    }
    const deadlocked = waits
      .flatMap(({ taskId, number }) => (stuck.has(taskId) ? number : []))
      .slice(0, constants.stepDeliveryItems);
    if (deadlocked.length === 0) {
      // No event reports that a task has got its position, or what happens to an ancestor.
      const ancestors = new Set(dependents.flatMap((one) => one.parents));
      const mayHold = (one: BatchDependent) =>
        one.isUnique || (ancestors.has(one.taskId) && isInOrderedQueue(state, tenant, one));
      if (!awaitsPositions && !dependents.some(mayHold)) return null;
      const quietMs = Math.min(clock.monotonicMs() - sinceMs, constants.stepDeadlockPollMsMax);
      return Math.max(quietMs, constants.stepBatchPollMs);
    }
    const command = { kind: "endBatchWaits", tenant: "", batchKey, before: 0 } as const;
    await shards.submit(shard, { ...command, summary: noBytes, deadlocked }, { isInternal: true });
    return 0;
  }

  /**
   * Returns those that await the batch among a task and its awaited descendants, if none of these tasks
   * can be resumed: they await only each other, and batches that are held behind one of them.
   */
  private async findStuck(state: State, batch: BatchArgs, holder: string): Promise<string[]> {
    const { tenant } = batch;
    const childrenOf = (one: BatchDependent) => one.awaited?.taskIds ?? [];
    const tasks = await this.readRelatives(state, batch, [holder], childrenOf);
    const suspended = new Set(tasks.flatMap((one) => (one.awaited ? one.taskId : [])));
    if (![holder, ...tasks.flatMap(childrenOf)].every((id) => suspended.has(id))) return [];
    const ordered = tasks.flatMap((one) =>
      isInOrderedQueue(state, tenant, one) ? one.taskId : [],
    );
    for (const batchId of new Set(tasks.flatMap((one) => one.awaited?.batchIds ?? []))) {
      const holders = await this.readRelatives(state, { tenant, batchId }, ordered, () => []);
      if (!holders.some((one) => one.holdsBatch)) return [];
    }
    return tasks.flatMap((one) =>
      one.awaited?.batchIds.includes(batch.batchId) ? one.taskId : [],
    );
  }

  /** Reads the unfinished ones of some tasks, and then their ancestors or descendants by generation. */
  private async readRelatives(
    state: State,
    batch: BatchArgs,
    taskIds: Iterable<string>,
    nextOf: (task: BatchDependent) => readonly string[],
  ): Promise<BatchDependent[]> {
    const all: BatchDependent[] = [];
    const seen = new Set(taskIds);
    for (let generation = [...seen]; generation.length > 0;) {
      const from = all.length;
      for (const shard of this.deps.shards.ids) {
        const ids = generation.filter((id) => shardOfTaskNamed(state, id) === shard);
        while (ids.length > 0) {
          const args = { ...batch, taskIds: ids.splice(0, constants.sliceTasks) };
          all.push(...(await this.deps.shards.query(shard, batchDependentsQuery, args)));
        }
      }
      generation = [...new Set(all.slice(from).flatMap(nextOf))].filter((id) => !seen.has(id));
      for (const id of generation) seen.add(id);
    }
    return all;
  }

  stop(): void {
    this.isStopped = true;
    for (const { pause } of this.errands.values()) pause?.cancel();
    for (const stop of this.stops) stop();
  }
}

function isInOrderedQueue(state: State, tenant: string, { queue }: BatchDependent): boolean {
  return state.findQueue(tenant, queue)?.settings?.ordered === true;
}

function retryLater(error: unknown): number {
  return ignoreQueueError(error) ?? constants.stepDeliveryRetryMs;
}
