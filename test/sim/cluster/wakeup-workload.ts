/**
 * Liveness of waiting claims. Each node has a worker whose claims never time out, as on a gRPC
 * stream. Their producer is quiet, so that no new task wakes a claim that has missed its wake-up.
 *
 * During faults, a claim must not be idle beside ready tasks that its node knows of. After them,
 * these workers alone must finish every task.
 */
import type { ShardId } from "../../../src/common/base/brand.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import type { Waiter } from "../../../src/server/router/claims/waiter.ts";
import type { Grant } from "../../../src/server/router/router.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import type { SimNode } from "./sim-node.ts";

const tenant = "quiet";
const queues = ["a", "b"];
/** All workers claim on the same tick, so that they race for the most urgent task. In ms. */
const tickMs = 100;
/** The number of ticks for which a claim may be idle beside work. */
const idleTicksMax = 2;
/** The mean pause of the producer, in ms. */
const quietMs = 700;

/** The claims of one process. */
interface Claimant {
  /** Those that are not over, including canceled ones whose command is in flight. */
  claims: Waiter[];
  /** When one of them was last sent to a shard, on the node's clock. */
  sentMs: number;
  idleTicks: number;
}

export class WakeupWorkload {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  private readonly claimants = new WeakMap<ShardRouter, Claimant>();
  /** By shard, the highest commit index at the last tick. */
  private commits: readonly number[] = [];

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "wakeups");
  }

  start(): void {
    this.tick();
    this.produce();
  }

  /** Whether the queues are empty on every shard. */
  get isDone(): boolean {
    return this.sim.shardIds.every((shard) => {
      const leader = this.leaderOf(shard);
      const found = [...(leader?.tenant(tenant)?.queues.values() ?? [])];
      return leader && found.every((one) => one.readyTotal + one.delayed + one.leased === 0);
    });
  }

  private leaderOf(shard: ShardId): LiveShard | null {
    return this.sim.leaderOf(shard)?.shards[shard] ?? null;
  }

  private after(ms: number, callback: () => void): void {
    this.sim.time.after(ms * 1000, () => {
      if (!this.sim.over) this.sim.guard(callback);
    });
  }

  /** Creates a backlog in one shard if there is none, and otherwise a single urgent task. */
  private produce(): void {
    const { sim, random } = this;
    if (sim.draining) return;
    const hasBacklog = sim.shardIds.some((shard) => hasWork(this.leaderOf(shard)));
    const task = {
      queue: random.pick(queues),
      priority: hasBacklog ? 9 : 0,
      maxAttempts: 1000,
      delayMs: random.pick([0, 0, 300]),
      runAtMs: 0,
      metadata: null,
      idempotencyKey: null,
    };
    const count = hasBacklog ? 1 : random.pick([2, 200, 200, 200]);
    sendRequest<unknown>(
      sim,
      (router, done) => {
        const batch = router.createBatch(tenant);
        for (let i = 0; i < count; i++) batch.add(task, Buffer.from("1"), 0, 1);
        batch.send(null, done);
      },
      () => undefined,
    );
    this.after(random.around(quietMs), () => this.produce());
  }

  private tick(): void {
    const { sim } = this;
    for (const node of sim.nodes) {
      const { router } = node;
      if (!router || node.machine.pausedUntilUs > sim.time.nowUs) continue;
      const claimant = this.claimants.get(router) ?? { claims: [], sentMs: 0, idleTicks: 0 };
      this.claimants.set(router, claimant);
      this.check(node, claimant);
      claimant.claims = claimant.claims.filter(({ state }) => state !== "over");
      if (claimant.claims.every(({ canceled }) => canceled)) this.claim(node, router, claimant);
    }
    this.commits = sim.shardIds.map((shard) =>
      Math.max(...sim.nodes.map(({ shards }) => shards[shard]?.stats().commit ?? 0)),
    );
    this.after(tickMs, () => this.tick());
  }

  private claim(node: SimNode, router: ShardRouter, claimant: Claimant): void {
    const { sim, random } = this;
    const request = {
      tenant,
      queues: random.pick([null, queues]),
      count: sim.draining ? 30 : 1,
      bytesMax: 1_000_000,
      leaseMs: 1_000,
      workerId: node.name,
      waitMs: Number.POSITIVE_INFINITY,
    };
    const handle = router.claim(request, (outcome) => {
      if (outcome.kind === "granted") this.settle(router, outcome.grants);
    });
    // A claim that is rejected at once has no waiter.
    if (!("state" in handle)) return;
    claimant.claims.push(handle as Waiter);
    // The worker disconnects, while its tasks are being granted if there are any.
    if (!sim.draining && random.chance(0.01)) handle.cancel();
  }

  /** Sends the outcomes once. If they are lost, the leases expire. */
  private settle(router: ShardRouter, grants: readonly Grant[]): void {
    for (const { ids, count, leaseToken, workerId } of this.sim.over ? [] : grants) {
      const batch = router.settleBatch(tenant, workerId);
      for (let i = 0; i < count; i++) batch.complete(ids, 16 * i, leaseToken, null);
      batch.send(() => undefined);
    }
  }

  private check(node: SimNode, claimant: Claimant): void {
    const { claims } = claimant;
    const sentMs = Math.max(claimant.sentMs, ...claims.map((claim) => claim.sentMs));
    const isIdle =
      sentMs === claimant.sentMs &&
      claims.some(({ state }) => state === "waiting") &&
      claims.every(({ state }) => state !== "claiming");
    const shard = this.sim.shardIds.find((id) => this.canClaim(node, id));
    claimant.sentMs = sentMs;
    claimant.idleTicks = isIdle && shard !== undefined ? claimant.idleTicks + 1 : 0;
    const isLive = claimant.idleTicks <= idleTicksMax;
    must(isLive, "no waiting claim is idle beside ready tasks", node.name, shard);
  }

  /** Returns whether the shard has ready tasks, and the node is up to date with its leader. */
  private canClaim(node: SimNode, shard: ShardId): boolean {
    const [replica, leader] = [node.shards[shard], this.leaderOf(shard)];
    if (!replica || !leader || replica.group.leaderId !== leader.group.selfId) return false;
    const isCurrent = replica.stats().applied >= (this.commits[shard] ?? 0);
    return isCurrent && hasWork(replica) && hasWork(leader);
  }
}

function hasWork(shard: LiveShard | null): boolean {
  return shard?.tenant(tenant)?.claimable.some((list) => list.length > 0) === true;
}
