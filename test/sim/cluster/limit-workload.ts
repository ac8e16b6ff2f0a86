/**
 * Limit workload: a queue with a cluster-wide concurrency limit, and its workers. Despite leader,
 * network and disk faults, the limit is never exceeded and every task eventually runs. Some tasks
 * fail and trip the queue's circuit breaker, which must not block any shard permanently.
 */
import { QueueError } from "../../../src/common/base/errors.ts";
import { encodeMetadata } from "../../../src/common/base/task/metadata.ts";
import type { Command, CommandResult } from "../../../src/engine/queue/registry.ts";
import type { EntryApplier } from "../../../src/engine/shard/applier.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { homeOfLimit, limitKey } from "../../../src/server/features/limits/limiter.ts";
import { limitersOf } from "../../../src/server/features/limits/state.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import type { SimNode } from "./sim-node.ts";

const tenant = "throttled";
const name = "few";
const queue = "q";
const concurrency = 3;
/** Keys with a concurrency of 1 each. Their tasks are spread over all shards. */
const keys = ["ann", "bob"];

/**
 * A shard's leased or allocated tasks in its latest state: for the whole limit, then for each key.
 */
interface Newest {
  index: number;
  max: readonly number[];
}

export class LimitWorkload {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  private readonly newest: readonly Newest[];
  private created = 0;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "throttle");
    this.newest = sim.shardIds.map(() => ({ index: 0, max: [0, 0, 0] }));
  }

  start(): void {
    const shards = this.sim.shardIds.length;
    if (shards === 1) return;
    const settings = { limits: [name], breakerFailures: 2, breakerSeconds: 0.3 };
    const commands = this.sim.shardIds.map((shard) => {
      return { shard, command: { kind: "setQueue", tenant, queue, settings } as const };
    });
    const rules = { concurrency, perKey: { concurrency: 1 } };
    const limit = { kind: "setLimit", tenant, name, settings: rules, shards } as const;
    const home = homeOfLimit(tenant, name, shards);
    this.submitAll([{ shard: home, command: limit }, ...commands]);
  }

  /**
   * Starts the clients once every shard knows the limit. A shard that does not would run tasks
   * without limit.
   */
  private startWhenKnown(): void {
    const isKnown = this.sim.shardIds.every((shard) => {
      const state = this.sim.leaderOf(shard)?.shards[shard]?.state;
      const limits = state && limitersOf(state).limits;
      return limits?.get(limitKey(tenant, name))?.settings != null;
    });
    if (!isKnown) {
      this.after(100, () => this.startWhenKnown());
      return;
    }
    this.produce();
    for (let i = 0; i < 3; i++) this.work(`throttled ${i}`);
  }

  private submitAll(left: readonly { readonly shard: number; readonly command: Command }[]): void {
    const [first, ...rest] = left;
    if (!first) {
      this.startWhenKnown();
      return;
    }
    this.submit(first.shard, first.command, (result) => {
      const isDone = result !== null && "code" in result && result.code === 0;
      this.after(isDone ? 1 : 100, () => this.submitAll(isDone ? rest : left));
    });
  }

  private submit(
    shard: number,
    command: Command,
    then: (result: CommandResult | null) => void,
  ): void {
    sendRequest<CommandResult | null>(
      this.sim,
      (router, done) => {
        try {
          const callbacks = { done, failed: () => done(null) };
          router.routes.target(shard, true).submit(command, 100, callbacks);
        } catch (error) {
          if (!(error instanceof QueueError)) throw error;
          this.sim.time.after(1_000, () => done(null));
        }
      },
      then,
    );
  }

  private after(ms: number, callback: () => void): void {
    this.sim.time.after(ms * 1000, () => {
      if (!this.sim.over) this.sim.guard(callback);
    });
  }

  /**
   * Checks the nodes that may have changed. Call after every event. Uses the latest state of any
   * replica of each shard, because a new leader or a restarted replica may lag behind what the
   * other shards rely on.
   */
  check(changed: readonly SimNode[]): void {
    let isNew = false;
    for (const { shards } of changed) {
      for (const shard of shards) if (shard && this.checkReplica(shard)) isNew = true;
    }
    if (!isNew) return;
    for (const [i, allowed] of [concurrency, ...keys.map(() => 1)].entries()) {
      const parts = this.newest.map(({ max }) => max[i] ?? 0);
      const sum = parts.reduce((all, max) => all + max, 0);
      must(sum <= allowed, "the cluster-wide concurrency limit holds", i, ...parts);
    }
  }

  private checkReplica(shard: LiveShard): boolean {
    const { id, state } = shard;
    const known = this.newest[id] as Newest;
    const { index } = (shard as unknown as { readonly applier: EntryApplier }).applier.applied;
    // Two replicas with the same entries have the same state.
    if (index <= known.index) return false;
    known.index = index;
    const leased = state.findQueue(tenant, queue)?.leased ?? 0;
    const limit = limitersOf(state).limits.get(limitKey(tenant, name));
    const total = { tasks: 1, permits: 0 };
    const perKey = keys.map((key) => {
      const allocated = limit?.settings
        ? (limit.keyAllocations.localPermits(key, total)?.tasks ?? 1)
        : 0;
      return Math.max(limit?.keys.get(key)?.leased ?? 0, allocated);
    });
    const max = [Math.max(leased, limit?.allocation?.tasks ?? 0), ...perKey];
    if (max.join() === known.max.join()) return false;
    known.max = max;
    return true;
  }

  /** Whether the queue is empty on every shard. */
  get isDone(): boolean {
    return this.sim.shardIds.every((shard) => {
      const state = this.sim.leaderOf(shard)?.shards[shard]?.state;
      const found = state?.findQueue(tenant, queue);
      return state && (!found || found.readyTotal + found.delayed + found.leased === 0);
    });
  }

  private produce(): void {
    if (this.sim.draining) return;
    const { clientEveryMs } = this.sim.scenario;
    sendRequest<null>(
      this.sim,
      (router, done) => {
        const batch = router.createBatch(tenant);
        const task = { queue, priority: 0, maxAttempts: 1000, delayMs: 0, runAtMs: 0 };
        for (let i = this.random.between(1, 3); i > 0; i--) {
          const key = this.random.pick([null, ...keys]);
          const idempotencyKey = this.random.chance(0.5) ? `t${this.created++}` : null;
          const metadata = key === null ? null : encodeMetadata({ fairnessKey: key });
          batch.add({ ...task, metadata, idempotencyKey }, Buffer.from("1"), 0, 1);
        }
        batch.send(null, () => done(null));
      },
      () => this.after(this.random.around(200 + 3 * clientEveryMs), () => this.produce()),
    );
  }

  private work(worker: string): void {
    sendRequest<null>(
      this.sim,
      (router, done) => {
        const request = { tenant, queues: null, bytesMax: 1_000_000, workerId: worker };
        const waitMs = this.sim.scenario.claimWaitMs;
        router.claim({ ...request, count: 2, leaseMs: 1_000, waitMs }, (outcome) => {
          if (outcome.kind !== "granted") {
            done(null);
            return;
          }
          const batch = router.settleBatch(tenant, worker);
          for (const { ids, count, leaseToken } of outcome.grants) {
            for (let i = 0; i < count; i++) {
              const fails = !this.sim.draining && this.random.chance(0.25);
              if (fails) batch.fail(ids, 16 * i, leaseToken, Buffer.from("down"), null);
              else batch.complete(ids, 16 * i, leaseToken, null);
            }
          }
          // Send even after the run is over, because every request must get a response.
          const workUs = 1_000 * this.random.between(0, 100);
          this.sim.time.after(workUs, () => this.sim.guard(() => batch.send(() => done(null))));
        });
      },
      () => this.after(20, () => this.work(worker)),
    );
  }
}
