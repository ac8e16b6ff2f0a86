/** Reads single tasks from any replica, linearizably if requested, and waits for their results. */

import { asBuffer } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import {
  addressOfId,
  formatTaskId,
  shardOfTask,
  type TaskAddress,
} from "../../common/base/task/id.ts";
import type { TaskRead } from "../../engine/shard/queries/task-reads.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { TaskReadArgs } from "./remote/remote-queries.ts";
import type { ReadConsistency, ResultOptions, TaskResultView, TaskView } from "./router.ts";
import type { ShardRoutes } from "./shard-routes.ts";
import { isUnavailable } from "./shard-survey.ts";
import { TenantShares } from "./tenant-shares.ts";

export interface TaskReadsDeps extends Pick<Effects, "clock" | "timers"> {
  readonly routes: ShardRoutes;
  /** The number of reads that may wait for a result. */
  readonly waitsMax: number;
  /** Returns whether the node is draining, which ends waiting reads early. */
  readonly isDraining: () => boolean;
  /** Reads a task from a shard that has no local replica. */
  readonly readRemote: (shard: number, args: TaskReadArgs) => Promise<TaskRead>;
}

/** The location of a task. */
export interface TaskLocation extends TaskAddress {
  readonly shard: number;
}

/** The pause before polling a node that responded earlier than requested, in ms. */
const pauseMs = 250;

/**
 * Returns the location that a task id encodes.
 * @throws QueueError not_found if no task can have this id
 */
export function locateTask(id: Uint8Array, shardCount: number): TaskLocation {
  const shard = shardOfTask(id, 0, shardCount);
  if (shard < 0) throw notFound();
  return { shard, ...addressOfId(asBuffer(id)) };
}

export class TaskReads {
  private readonly deps: TaskReadsDeps;
  private readonly waits = new Map<string, Set<() => void>>();
  private readonly shares: TenantShares;

  constructor(deps: TaskReadsDeps) {
    this.deps = deps;
    this.shares = new TenantShares(deps.waitsMax);
  }

  /** @throws QueueError not_found, not_leader, no_leader */
  async task(tenant: string, id: Uint8Array, consistency: ReadConsistency): Promise<TaskView> {
    return viewOf(id, await this.read(tenant, id, this.servedAs(consistency)));
  }

  /** Downgrades `leader` to `linearizable` if clients are never redirected. */
  private servedAs(consistency: ReadConsistency): ReadConsistency {
    const isServed = consistency !== "leader" || this.deps.routes.redirects;
    return isServed ? consistency : "linearizable";
  }

  private async read(
    tenant: string,
    id: Uint8Array,
    consistency: ReadConsistency,
    part: TaskReadArgs["part"] = "task",
  ): Promise<TaskRead> {
    const { routes } = this.deps;
    const at = locateTask(id, routes.shardCount);
    const shard = routes.replica(at.shard);
    if (!shard) {
      if (consistency === "leader") throw routes.notLeader(at.shard);
      return this.deps.readRemote(at.shard, { tenant, id, part, waitMs: 0 });
    }
    let read: TaskRead | null = null;
    try {
      if (consistency === "leader" && !shard.leads) throw routes.notLeader(shard.id);
      const barrier = consistency === "stale" ? routes.order.catchUp(shard) : shard.reads.barrier();
      if (barrier) await barrier;
      read = await shard.readTask(tenant, at.blockKey, at.offset);
    } catch (error) {
      if (routes.replica(at.shard) === shard) throw error;
    }
    // The replica was dropped, or restarted from a snapshot that may be older than the barrier.
    if (routes.replica(at.shard) !== shard) return this.read(tenant, id, consistency, part);
    if (!read) throw notFound();
    return read;
  }

  /**
   * Serves another node's read from the local replica.
   * @throws QueueError not_found, not_leader, no_leader, overloaded
   */
  async servePeer({ tenant, id, waitMs, part }: TaskReadArgs): Promise<TaskRead> {
    const { routes } = this.deps;
    const at = locateTask(id, routes.shardCount);
    if (!routes.replica(at.shard)) throw routes.notLeader(at.shard);
    if (waitMs > 0) await this.result(tenant, id, { waitMs, consistency: "linearizable" });
    return this.read(tenant, id, "linearizable", part);
  }

  /** @throws QueueError not_found, not_leader, no_leader, overloaded */
  async result(tenant: string, id: Uint8Array, options: ResultOptions): Promise<TaskResultView> {
    const { clock, routes } = this.deps;
    const at = locateTask(id, routes.shardCount);
    const until = clock.monotonicMs() + options.waitMs;
    const wanted = this.servedAs(options.consistency);
    /** The replica of the previous read, whose own state is new enough when it reports an event. */
    let known: Shard | null = null;
    for (;;) {
      const replica = routes.replica(at.shard);
      if (!replica && wanted !== "leader") {
        return this.remoteResult({ tenant, id, shard: at.shard, until }, options);
      }
      const consistency = wanted === "linearizable" && replica === known ? "stale" : wanted;
      known = replica;
      // Subscribe before reading, so that a finish in between is not missed.
      const finished = new Signal();
      const stop =
        options.waitMs > 0 ? this.onFinished(tenant, at.blockKey, finished.notify) : null;
      try {
        // An unfinished task stays out of this function's variables, or its payload would be held
        // for the whole wait.
        const found = await this.read(tenant, id, consistency).then((read) => {
          const isOver =
            clock.monotonicMs() >= until || this.deps.isDraining() || options.signal?.aborted;
          return read.result || !stop || isOver ? read : null;
        });
        // A remote read has omitted the result.
        if (routes.replica(at.shard) !== replica) continue;
        if (found) return { task: viewOf(id, found), result: found.result };
        await this.wait(finished, Math.max(until - clock.monotonicMs(), 0), options);
      } finally {
        stop?.();
      }
    }
  }

  /** Long-polls the shard's leader, and continues across leader changes. */
  private async remoteResult(
    { tenant, id, shard, until }: RemoteWait,
    options: ResultOptions,
  ): Promise<TaskResultView> {
    const { clock, routes, readRemote, isDraining } = this.deps;
    if (!routes.remote(shard)) throw routes.notLeader(shard);
    for (;;) {
      const sentMs = clock.monotonicMs();
      const waitMs = Math.min(Math.max(0, until - sentMs), constants.peerWaitMs);
      const read = await readRemote(shard, { tenant, id, part: "result", waitMs }).catch(ifMoved);
      const left = until - clock.monotonicMs();
      if (read?.result || left <= 0 || isDraining() || options.signal?.aborted) {
        const { result } = read ?? (await this.read(tenant, id, "linearizable", "result"));
        return { task: await this.task(tenant, id, "linearizable"), result };
      }
      // This node may have become the leader.
      if (routes.replica(shard)) return this.result(tenant, id, { ...options, waitMs: left });
      const isEarly = clock.monotonicMs() - sentMs < waitMs / 2;
      if (isEarly) await this.wait(new Signal(), Math.min(left, pauseMs), options);
    }
  }

  private async wait(finished: Signal, ms: number, { signal }: ResultOptions): Promise<void> {
    const timer = this.deps.timers.after(ms, finished.notify);
    signal?.addEventListener("abort", finished.notify, { once: true });
    await finished.promise;
    timer.cancel();
    signal?.removeEventListener("abort", finished.notify);
  }

  private onFinished(tenant: string, blockKey: string, notify: () => void): () => void {
    if (!this.shares.tryAdd(tenant)) {
      throw new QueueError("overloaded", "too many callers wait for results", {
        retryAfterSeconds: 1,
      });
    }
    const waits = this.waits.get(blockKey) ?? new Set();
    waits.add(notify);
    this.waits.set(blockKey, waits);
    return () => {
      if (!waits.delete(notify)) return;
      this.shares.add(tenant, -1);
      if (waits.size === 0 && this.waits.get(blockKey) === waits) this.waits.delete(blockKey);
    };
  }

  /** Wakes the reads that wait for tasks of these blocks. */
  finished(blockKeys: Iterable<string>): void {
    if (this.waits.size === 0) return;
    for (const key of blockKeys) for (const notify of this.waits.get(key) ?? []) notify();
  }

  /** Makes every waiting read check again. */
  wakeAll(): void {
    for (const waits of this.waits.values()) for (const notify of waits) notify();
  }
}

interface RemoteWait {
  readonly tenant: string;
  readonly id: Uint8Array;
  readonly shard: number;
  /** The deadline, in monotonic ms. */
  readonly until: number;
}

/** A promise that `notify` resolves. Repeated calls are harmless. */
class Signal {
  readonly promise: Promise<void>;
  notify: () => void = () => undefined;

  constructor() {
    this.promise = new Promise((resolve) => {
      this.notify = resolve;
    });
  }
}

function viewOf(id: Uint8Array, read: TaskRead): TaskView {
  const { result: _, ...task } = read;
  return { id: formatTaskId(id), ...task };
}

/** Returns null for an error that the shard's next leader will not repeat, and rethrows any other. */
function ifMoved(error: unknown): null {
  if (isUnavailable(error)) return null;
  throw error;
}

function notFound(): QueueError {
  return new QueueError("not_found", "no such task");
}
