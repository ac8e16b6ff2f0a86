/**
 * The environment `margin`: an operator who believes whatever whole nodes say about their health.
 *
 * - If a node may stop, it is stopped, and every shard must accept writes.
 * - If several operators reserve stops at once, all that are permitted are carried out, and no
 *   node is granted to two of them.
 * - If the placement has settled, as many nodes are stopped as the replicas should survive.
 * - A rolling update goes on as soon as every node is ready, and no other node may become unready.
 * - When the faults end, health must return to green unaided.
 */
import { parseTaskId, shardOfTask } from "../../../src/common/base/task/id.ts";
import type { ReplicaCount } from "../../../src/server/cluster/placement/table.ts";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import type { Figures } from "../play.ts";
import { Stream } from "../random.ts";
import { TraceHash } from "../trace.ts";
import { must } from "../violation.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";

/** No round starts after this time. */
const runMs = 360_000;
/** The time in which a shard must accept a write: several elections. */
const availableMs = 15_000;
/** How long a paused node or a stalled disk does nothing. It outlasts a round. */
const hangMs = 40_000;
/** The time in which health must return after the faults. */
const recoveryMs = 120_000;
/** The time in which both ends notice a broken link. Until then, nobody can know of it. */
const silenceMs = 3_000;
/** Outlasts a round, but not the recovery, which a reservation with a lost response would delay. */
const reservedSeconds = 60;
const pollMs = 250;

const faults = ["kill", "isolate", "cut", "pause", "stall", "replicas", "drain"] as const;

export class MarginWorld {
  private readonly seed: number;
  private readonly log: ((line: string) => void) | null;
  private readonly random: Stream;
  private readonly hash = new TraceHash();
  private readonly counts = { acknowledged: 0, faults: 0, crashes: 0, partitions: 0, stops: 0 };
  private readonly size: number;
  private readonly shardCount: number;
  private readonly zones: string;
  private replicas: ReplicaCount;
  private cluster!: NodeCluster;
  /** The id of one task in each shard. */
  private readonly tasks = new Map<number, string>();
  /** The nodes that are paused or have a stalled disk, with the time at which that ends. */
  private readonly hung = new Map<ClusterNode, number>();
  private readonly drained = new Set<string>();

  constructor(seed: number, log: ((line: string) => void) | null) {
    this.seed = seed;
    this.log = log;
    const random = new Stream(seed, "margin");
    this.random = random;
    this.size = random.pick([3, 3, 4, 5]);
    this.shardCount = random.pick([2, 4, 6]);
    this.zones = random.pick(["", "", "abcab", "aabbc"]);
    this.replicas = random.pick([3, 3, 3, "all", 1] as const);
  }

  async run(): Promise<Figures & { readonly hash: string }> {
    const { seed, random, zones } = this;
    const settings = {
      "storage.numShards": this.shardCount,
      "placement.repairSeconds": random.pick([10, 600]),
      replicas: this.replicas,
      rejoin: true,
    };
    const settingsOf = (id: string) =>
      zones ? { zone: zones.charAt(Number(id.slice(1)) - 1) } : {};
    const setup = { nodes: this.size, settings, settingsOf, seed, scriptMsMax: 3 * runMs };
    await NodeCluster.run(setup, async (cluster) => {
      this.cluster = cluster;
      this.trace(`${this.size} nodes, zones "${zones}": ${JSON.stringify(settings)}`);
      await this.createTasks();
      while (this.nowMs < runMs) {
        if (this.tolerated > 0 && random.chance(0.3)) await this.rollingUpdate();
        else await this.faultyRound();
        await this.recover();
      }
    });
    const others = { quiescentFaults: 0, snapshots: 0, memberChanges: 0, leaders: 0 };
    const { events } = this.cluster.time;
    const simulatedMs = Math.floor(this.nowMs);
    return { hash: this.hash.text(), simulatedMs, events, ...this.counts, ...others };
  }

  private get nowMs(): number {
    return this.cluster.time.nowUs / 1000;
  }

  /** The number of failures that the operator has asked the shards to survive. */
  private get tolerated(): number {
    const { replicas, size, drained } = this;
    return ((replicas === "all" ? size - drained.size : replicas) - 1) >> 1;
  }

  private get running(): ClusterNode[] {
    return this.cluster.nodes.filter((node) => node.isUp && !this.hung.has(node));
  }

  private trace(line: string): void {
    this.hash.add(this.cluster.time.nowUs, line);
    this.log?.(`${this.nowMs.toFixed(3).padStart(11)} ms  ${line}`);
  }

  private async createTasks(): Promise<void> {
    const { tasks, shardCount, cluster } = this;
    for (let i = 0; tasks.size < shardCount; i++) {
      const body = { queue: "q", payload: i, idempotencyKey: `k${i}` };
      const created = await cluster.live.send<{ id: string }>("POST /v1/tasks", body);
      const bytes = Buffer.alloc(16);
      if (created.status >= 300) await cluster.sleep(pollMs);
      else if (parseTaskId(created.body.id, bytes))
        tasks.set(shardOfTask(bytes, 0, shardCount), created.body.id);
    }
  }

  /** Replaces nodes one by one, some with their disks, as Kubernetes would. */
  private async rollingUpdate(): Promise<void> {
    const { random, cluster } = this;
    this.trace("a rolling update begins");
    for (const node of cluster.nodes.toReversed()) {
      await this.stop(node, "every node is ready", random.chance(0.5));
      let isChecked = false;
      const watchOthers = async () => {
        for (; !isChecked; await cluster.sleep(pollMs)) {
          const reason = await this.unreadyReason(this.running);
          must(reason === "", "the loss of one node leaves the others ready", reason);
        }
      };
      const check = this.checkAvailable("every node was ready").then(() => {
        isChecked = true;
      });
      await Promise.all([check, watchOthers()]);
      await node.start();
      await this.until("a restarted node becomes ready", () => this.unreadyReason(cluster.nodes));
    }
  }

  private async faultyRound(): Promise<void> {
    const { random, cluster } = this;
    for (let left = random.between(0, 2); left > 0; left--) await this.inject(random.pick(faults));
    const untilMs = this.nowMs + 10_000;
    for (let left = 8; left > 0 && this.nowMs < untilMs; left--) {
      await cluster.sleep(random.pick([0, 0, 100, 500, 2_000]));
      if (this.running.length < 2) return;
      if (random.chance(0.2)) await this.trustSettled();
      else if (random.chance(0.3)) await this.trustReservations();
      else await this.trustMayStop();
      const down = cluster.nodes.filter(({ isUp }) => !isUp);
      if (down.length === 0 || random.chance(0.5)) continue;
      const node = random.pick(down);
      this.trace(`${node.id} starts`);
      await node.start();
    }
  }

  private async trustMayStop(): Promise<void> {
    const { random, running } = this;
    const [asked, node] = [random.pick(running), random.pick(running)];
    const { body } = await asked.send(`GET /v1/admin/members/${node.id}/may-stop`);
    this.trace(`${asked.id} about ${node.id}: ${JSON.stringify(body)}`);
    if (body["mayStop"] !== true) return;
    await this.stop(node, `${asked.id} says so`, random.chance(0.3));
    await this.checkAvailable(`${asked.id} said that ${node.id} may stop`);
  }

  private async trustReservations(): Promise<void> {
    const { random, running, cluster } = this;
    const permitted = new Set<ClusterNode>();
    const reserve = async (_: unknown, operator: number) => {
      const holder = `${operator}@${this.nowMs}`;
      const [asked, node] = [random.pick(running), random.pick(running)];
      await cluster.sleep(random.pick([0, 0, 2, 20]));
      const endpoint = `POST /v1/admin/members/${node.id}/stop-reservation`;
      const { body } = await asked.send(endpoint, { holder, ttlSeconds: reservedSeconds });
      this.trace(`${asked.id} about reserving ${node.id}: ${JSON.stringify(body)}`);
      if (body["mayStop"] !== true) return;
      must(!permitted.has(node), "a node's stop is granted to one operator", node.id);
      permitted.add(node);
    };
    await Promise.all(Array.from({ length: random.between(2, 4) }, reserve));
    if (permitted.size === 0) return;
    for (const node of permitted) await this.stop(node, "it is reserved", random.chance(0.3));
    await this.checkAvailable(`${[...permitted].map(({ id }) => id)} had reservations`);
  }

  private async trustSettled(): Promise<void> {
    const { random } = this;
    const asked = random.pick(this.running);
    const { body } = await asked.send<PlacementReport>("GET /v1/admin/placement");
    if (!body.isSettled || body.replicas !== this.replicas) return;
    for (let left = this.tolerated; left > 0; left--) {
      await this.stop(random.pick(this.running), "the placement has settled", false);
    }
    await this.checkAvailable(`${asked.id} said that the placement has settled`);
  }

  private async stop(node: ClusterNode, why: string, losesDisk: boolean): Promise<void> {
    this.trace(`${node.id} stops${losesDisk ? " and loses its disk" : ""}: ${why}`);
    this.counts.stops++;
    if (this.random.chance(0.5)) await node.stop();
    else node.kill();
    if (losesDisk) node.wipe();
  }

  private async inject(fault: (typeof faults)[number]): Promise<void> {
    const { random, cluster, counts } = this;
    const node = random.pick(this.running);
    const others = cluster.nodes.filter((other) => other !== node);
    this.trace(`fault ${fault} ${node.id}`);
    counts.faults++;
    if (fault === "kill") {
      counts.crashes++;
      node.kill();
    } else if (fault === "isolate" || fault === "cut") {
      counts.partitions++;
      for (const { id } of fault === "cut" ? [random.pick(others)] : others) {
        cluster.net.cut(node.id, id);
        cluster.net.cut(id, node.id);
      }
      await cluster.sleep(silenceMs);
    } else if (fault === "pause" || fault === "stall") {
      this.hung.set(node, this.nowMs + hangMs);
      node[fault](hangMs);
      // A disk shows its state only when it is used.
      if (fault === "stall") await this.findUnavailable(2_000);
    } else if (fault === "drain") {
      this.drained.add(node.id);
      await this.edit({ drain: node.id });
    } else {
      const possible = [1, 3, "all", ...(this.size >= 5 ? ([5] as const) : [])] as const;
      this.replicas = random.pick(possible);
      await this.edit({ replicas: this.replicas });
    }
  }

  /** Requests a change, which the other faults may prevent. */
  private async edit(change: object): Promise<void> {
    const node = this.random.pick(this.running);
    const sent = node.send("POST /v1/admin/placement", change).then(({ status }) => status);
    const status = await Promise.race([sent, this.cluster.sleep(availableMs)]);
    this.trace(`${JSON.stringify(change)}: ${status}`);
  }

  private async checkAvailable(claim: string): Promise<void> {
    const lost = await this.findUnavailable(availableMs);
    if (lost.length > 0) this.traceGroups();
    must(lost.length === 0, `every shard stays available, because ${claim}`, ...lost);
  }

  private traceGroups(): void {
    for (const node of this.running) {
      const groups = node.deps.admin.raftStatus().groups.map((group) => {
        const { shard, term, leaderId, commitIndex, lastIndex, voters, learners } = group;
        return `${shard}: ${leaderId} in ${term}, ${commitIndex}/${lastIndex}, ${voters} (${learners})`;
      });
      this.trace(`${node.id} has ${groups.join("; ")}`);
    }
  }

  /** Returns the shards that accept no write through any node within some time. */
  private async findUnavailable(withinMs: number): Promise<number[]> {
    const { cluster } = this;
    const untilMs = this.nowMs + withinMs;
    const left = new Map(this.tasks);
    const write = async (node: ClusterNode, shard: number, id: string) => {
      const { status } = await node.send(`POST /v1/tasks/${id}/update`, { payload: untilMs });
      must(status !== 404, "no task is lost", shard);
      if (status === 200 && left.delete(shard)) this.counts.acknowledged++;
    };
    for (let turn = 0; left.size > 0 && this.nowMs < untilMs; turn++) {
      const node = this.running[turn % this.running.length];
      for (const [shard, id] of node ? left : []) {
        write(node as ClusterNode, shard, id).catch((error: unknown) => cluster.fail(error));
      }
      await cluster.sleep(pollMs);
    }
    return [...left.keys()];
  }

  /** Ends the faults, repeats the operator's requests, and waits for every sign of health. */
  private async recover(): Promise<void> {
    const { cluster, replicas } = this;
    this.trace("the faults end");
    cluster.net.healAll();
    for (const node of cluster.nodes) if (!node.isUp) await node.start();
    await cluster.sleep(Math.max(0, ...[...this.hung.values()].map((ms) => ms - this.nowMs)));
    this.hung.clear();
    for (const change of [{ replicas }, ...[...this.drained].map((undrain) => ({ undrain }))]) {
      await this.until("the table can be changed", async () => {
        const { status, body } = await this.random
          .pick(cluster.nodes)
          .send("POST /v1/admin/placement", change);
        return status === 200 ? "" : JSON.stringify(body);
      });
    }
    this.drained.clear();
    await this.until("health returns to green", () => this.unhealthyReason());
    this.trace("green");
  }

  private async unhealthyReason(): Promise<string> {
    const { nodes } = this.cluster;
    const asked = this.random.pick(nodes);
    const { body } = await asked.send<PlacementReport>("GET /v1/admin/placement");
    if (!body.isSettled) return JSON.stringify(body);
    for (const node of nodes) {
      const { warnings } = await node.call<{ warnings: { about: string }[] }>("GET /v1/health");
      if (warnings.some(({ about }) => about === "placement")) return JSON.stringify(warnings);
      const check = await asked.call(`GET /v1/admin/members/${node.id}/may-stop`);
      if (this.tolerated > 0 && !check["mayStop"]) return JSON.stringify(check);
    }
    return this.unreadyReason(nodes);
  }

  private async unreadyReason(nodes: readonly ClusterNode[]): Promise<string> {
    for (const node of nodes) {
      const { status, body } = await node.send("GET /readyz");
      if (status !== 200) return `${node.id}: ${body["reason"]}`;
    }
    return "";
  }

  /** Polls until nothing stands in the way. */
  private async until(rule: string, obstacle: () => Promise<string>): Promise<void> {
    const untilMs = this.nowMs + recoveryMs;
    for (let text = await obstacle(); text !== ""; text = await obstacle()) {
      must(this.nowMs < untilMs, rule, text);
      await this.cluster.sleep(pollMs);
    }
  }
}
