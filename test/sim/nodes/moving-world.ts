/**
 * The environment `moving`: the scripts of steps, batches and other features on whole nodes, while their
 * shards move. Each episode disturbs the placement and adds faults. Rounds of the scripts start just
 * before each of these events, and when a snapshot is offered.
 *
 * - The scripts check every response.
 * - After each episode, every round must finish and the placement must settle.
 * - At the end, the replicas of a shard must hold the same rows.
 */
import { type ShardId, toShardId } from "../../../src/common/base/brand.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { shardFrames } from "../../../src/engine/shard/replication/replica-frames.ts";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import type { VirtualTime } from "../clock.ts";
import { sameStates } from "../cluster/checks.ts";
import { type ClusterReport, featureScripts } from "../cluster/cluster-sim.ts";
import { type Attempt, ScriptClient, type ScriptWorld } from "../cluster/script-client.ts";
import { Stream } from "../random.ts";
import { TraceHash } from "../trace.ts";
import { must } from "../violation.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";
import { attempt, partition, shardCountOf } from "./recovery-checks.ts";

type Log = ((line: string) => void) | null;

/** No episode starts after this time. */
const runMs = 900_000;
/** The time in which the rounds must finish, and the placement must settle, after the faults. */
const recoveryMs = 120_000;
const requestTimeoutMs = 3_000;
const repairSeconds = 5;

const changes = ["drain", "drain", "replicas", "repair", "wipe"] as const;
const faults = ["kill", "power", "stop", "isolate", "cut", "pause", "stall"] as const;

/** @throws Violation, or a node's fatal error */
export async function simulateMoving(seed: number, log: Log): Promise<ClusterReport> {
  const random = new Stream(seed, "moving setup");
  const nodes = random.pick([4, 4, 5]);
  const settings = {
    "storage.numShards": random.pick([2, 2, 3, 4]),
    "placement.repairSeconds": repairSeconds,
    replicas: 3,
    rejoin: true,
  };
  const { residentKeys } = constants;
  // In half of the seeds, nearly all task keys are stored on disk.
  Object.assign(constants, { residentKeys: random.pick([1, residentKeys]) });
  try {
    let report!: ClusterReport;
    await NodeCluster.run({ nodes, settings, seed, scriptMsMax: 2 * runMs }, async (cluster) => {
      report = await new MovingWorld(cluster, log).run();
    });
    return report;
  } finally {
    Object.assign(constants, { residentKeys });
  }
}

class MovingWorld implements ScriptWorld {
  readonly time: VirtualTime;
  readonly nodes: readonly ClusterNode[];
  readonly shardIds: readonly ShardId[];
  readonly expectations = new Set<string>();
  readonly retryMs = 300;
  readonly draining = false;
  private readonly cluster: NodeCluster;
  private readonly log: Log;
  private readonly random: Stream;
  private readonly hash = new TraceHash();
  private readonly counts = {
    acknowledged: 0,
    faults: 0,
    crashes: 0,
    partitions: 0,
    stepTasks: 0,
    batches: 0,
  };
  /** By tenant: starts the next round of a script that has finished one. */
  private readonly idle = new Map<string, () => void>();
  private drained: string | null = null;

  constructor(cluster: NodeCluster, log: Log) {
    this.cluster = cluster;
    this.log = log;
    this.time = cluster.time;
    this.nodes = cluster.nodes;
    this.shardIds = Array.from({ length: shardCountOf(cluster) }, (_, i) => toShardId(i));
    this.random = new Stream(cluster.seed, "moving");
  }

  async run(): Promise<ClusterReport> {
    const { cluster, random, nodes, shardIds } = this;
    this.trace(`${nodes.length} nodes, ${shardIds.length} shards`);
    cluster.net.onSent = (_from, _to, group, type) => {
      if (group < shardIds.length && type === shardFrames.snapshotOffer) this.startRounds();
    };
    for (const [tenant, runScript] of Object.entries(featureScripts))
      runScript(new ScriptClient(this, cluster.seed, tenant)).catch((error) => this.fail(error));
    while (this.nowMs < runMs) {
      await this.amidRounds(() => this.change(random.pick(changes)));
      for (let left = random.between(0, 2); left > 0; left--)
        await this.amidRounds(() => this.inject(random.pick(faults)));
      await this.sleep(random.pick([500, 3_000, 12_000]));
      await this.recover();
      // The longer pauses leave time for the erasure of purged tasks.
      await this.sleep(random.pick([0, 10_000, 70_000, 130_000]));
    }
    for (const shard of shardIds) await this.compareReplicas(shard);
    return {
      hash: this.hash.text(),
      simulatedMs: Math.floor(this.nowMs),
      events: this.time.events,
      snapshots: nodes.reduce((sum, { installs }) => sum + installs, 0),
      ...this.counts,
      quiescentFaults: 0,
      memberChanges: 0,
      leaders: 0,
    };
  }

  private get nowMs(): number {
    return this.time.nowUs / 1000;
  }

  private pickRunning(): ClusterNode {
    return this.random.pick(this.nodes.filter(({ isUp }) => isUp));
  }

  private startRounds(): void {
    for (const [tenant, start] of this.idle) {
      if (tenant !== "steps" && tenant !== "batches" && !this.random.chance(0.15)) continue;
      this.idle.delete(tenant);
      start();
    }
  }

  private async amidRounds(action: () => Promise<void>): Promise<void> {
    this.startRounds();
    await this.sleep(this.random.around(this.random.pick([20, 200, 1_000])));
    await action();
  }

  private async change(kind: (typeof changes)[number]): Promise<void> {
    const { cluster, random, drained } = this;
    const node = this.pickRunning();
    this.trace(`change ${kind} ${node.id}`);
    if (kind === "drain") {
      this.drained = drained ? null : node.id;
      await this.edit(drained ? { undrain: drained } : { drain: node.id });
    } else if (kind === "replicas") {
      await this.edit({ replicas: random.pick([1, 3, 3, "all"]) });
    } else if (kind === "repair") {
      await this.inject("kill", node);
      await this.sleep(repairSeconds * 1000);
    } else {
      const route = `GET /v1/admin/members/${node.id}/may-stop`;
      if (!(await attempt<{ mayStop: boolean }>(cluster, node, [route]))?.mayStop) return;
      await this.inject("kill", node);
      node.wipe();
      await node.start();
    }
  }

  private edit(change: object): Promise<void> {
    this.trace(JSON.stringify(change));
    return this.until("the table can be changed", async () => {
      const { status, body } = await this.pickRunning().send("POST /v1/admin/placement", change);
      return status === 200 ? "" : JSON.stringify(body);
    });
  }

  private async inject(fault: (typeof faults)[number], node = this.pickRunning()): Promise<void> {
    const { cluster, random, counts } = this;
    this.trace(`fault ${fault} ${node.id}`);
    counts.faults++;
    if (fault === "kill" || fault === "power") {
      counts.crashes++;
      node.kill(fault);
    } else if (fault === "isolate" || fault === "cut") {
      counts.partitions++;
      if (fault === "isolate") partition(cluster, [node]);
      else cluster.net.cut(node.id, random.pick(this.nodes.filter((one) => one !== node)).id);
    } else if (fault === "stop") await node.stop();
    else node[fault](random.pick([500, 4_000, 15_000]));
  }

  private async recover(): Promise<void> {
    const { cluster, idle } = this;
    this.trace("the faults end");
    cluster.net.healAll();
    for (const node of this.nodes) if (!node.isUp) await node.start();
    await this.until("the placement settles", async () => {
      const route = "GET /v1/admin/placement";
      const { body } = await this.pickRunning().send<PlacementReport>(route);
      return body.isSettled ? "" : JSON.stringify(body);
    });
    await this.until("every round finishes", () => {
      const busy = Object.keys(featureScripts).filter((tenant) => !idle.has(tenant));
      return [...busy, ...this.expectations].join();
    });
  }

  private compareReplicas(shard: ShardId): Promise<void> {
    return this.until("replicas converge", () => {
      const holders = this.nodes.filter(({ shards }) => shards[shard]);
      const indexes = holders.map(({ shards }) => shards[shard]?.stats().applied);
      if (new Set(indexes).size !== 1) return `shard ${shard}: ${indexes}`;
      const replicas = holders.map((node) => {
        const { id: name, shards, disk } = node;
        return { name, shards, disk, storePath: () => node.storePath(shard) };
      });
      sameStates(replicas, shard);
      return "";
    });
  }

  /** Polls until nothing stands in the way. */
  private async until(rule: string, obstacle: () => Promise<string> | string): Promise<void> {
    const untilMs = this.nowMs + recoveryMs;
    for (let text = await obstacle(); text !== ""; text = await obstacle()) {
      must(this.nowMs < untilMs, rule, text);
      await this.sleep(1_000);
    }
  }

  // ScriptWorld

  async attempt<T>(send: (router: ShardRouter) => Promise<Attempt<T>>): Promise<Attempt<T>> {
    const sent = send(this.pickRunning().router as ShardRouter);
    const response = (await Promise.race([sent, this.sleep(requestTimeoutMs)])) ?? null;
    if (response) this.counts.acknowledged++;
    return response;
  }

  untilNextRound({ tenant }: ScriptClient): Promise<void> {
    if (tenant === "steps") this.counts.stepTasks++;
    if (tenant === "batches") this.counts.batches++;
    return new Promise((start) => this.idle.set(tenant, start));
  }

  sleep(ms: number): Promise<void> {
    return this.cluster.sleep(ms);
  }

  trace(line: string): void {
    this.hash.add(this.time.nowUs, line);
    this.log?.(`${this.nowMs.toFixed(3).padStart(11)} ms  ${line}`);
  }

  fail(error: unknown): void {
    this.cluster.fail(error);
  }
}
