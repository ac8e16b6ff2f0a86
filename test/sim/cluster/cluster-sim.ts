/**
 * Simulates a cluster in virtual time: real consensus, queue, shards, routers and membership on a
 * simulated network, disks and clocks. The fault phase checks only safety. In the drain phase every
 * acknowledged task must finish, even if a minority of nodes stays broken. Finally all nodes stop
 * and their replicas are compared.
 */

import { type ShardId, toShardId } from "../../../src/common/base/brand.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { shardFrames } from "../../../src/engine/shard/replication/replica-frames.ts";
import { type NodeAddress, nodeGroup } from "../../../src/engine/transport/transport.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { VirtualTime } from "../clock.ts";
import type { Figures } from "../play.ts";
import { Stream } from "../random.ts";
import { TraceHash } from "../trace.ts";
import { must } from "../violation.ts";
import { Checks, recognizesKeys, sameRows, sameStates } from "./checks.ts";
import { Producer, Reader, sendRequest, Worker } from "./clients.ts";
import { ClockChecker } from "./clock-checker.ts";
import { ElectionWorkload } from "./election-workload.ts";
import { runFanOutScript } from "./fan-out-workload.ts";
import { runBatchScript } from "./http/batch-workload.ts";
import { runSingleShardScript } from "./http/single-shard-workload.ts";
import { runStepsScript } from "./http/steps-workload.ts";
import { KeepaliveChecker } from "./keepalive-checker.ts";
import { runKeyedScript } from "./keyed-workload.ts";
import { LevelChecker } from "./level-checker.ts";
import { LimitWorkload } from "./limit-workload.ts";
import { MemberOperator } from "./member-operator.ts";
import { Nemesis } from "./nemesis.ts";
import { SimNet } from "./net.ts";
import { nextLevel } from "./next-release.ts";
import { runOrderedScript } from "./ordered-workload.ts";
import { OwnershipWorkload } from "./ownership-workload.ts";
import { Prober } from "./prober.ts";
import { RaftChecker } from "./raft-checker.ts";
import { runRetryScript } from "./retry-workload.ts";
import { RoleChecker } from "./role-checker.ts";
import type { ClusterScenario } from "./scenario.ts";
import { ScheduleWorkload } from "./schedule-workload.ts";
import { type Attempt, ScriptClient, type ScriptWorld } from "./script-client.ts";
import { SimNode } from "./sim-node.ts";
import { StateChecker } from "./state-checker.ts";
import { TaskHistories } from "./task-history.ts";
import { runUniqueScript } from "./unique-workload.ts";
import { Upgrades } from "./upgrades.ts";
import { WakeupWorkload } from "./wakeup-workload.ts";
import { WorkflowWorkload } from "./workflow-workload.ts";

const drainMs = 60_000;
/**
 * A leader that probes a follower resends the same entries with each heartbeat. On a 100 kB/s link,
 * more than a minute's worth may be in flight when the faults stop.
 */
const catchUpMs = 240_000;
/**
 * Time limit for raising the feature level once all members are upgraded, connected and caught up,
 * in ms.
 */
const raiseMs = 5_000;
/** Time limit for following a correction of the clocks, in ms. */
const followMs = 60_000;
/** Delays before the supervisor restarts a process, in ms. */
const restarts = [0, 5, 100, 600, 2_500];

/** A client's request to a process. */
export interface Request {
  readonly node: SimNode;
  readonly router: ShardRouter;
}

export type ClusterReport = Figures & { readonly hash: string };

/** By tenant. */
export const featureScripts = {
  uniques: runUniqueScript,
  copies: runFanOutScript,
  retries: runRetryScript,
  ledgers: runOrderedScript,
  steps: runStepsScript,
  batches: runBatchScript,
  keys: runKeyedScript,
};

export class ClusterSim implements ScriptWorld {
  readonly scenario: ClusterScenario;
  readonly time = new VirtualTime();
  readonly net: SimNet;
  readonly checks: Checks;
  readonly histories: TaskHistories;
  readonly nodes: SimNode[] = [];
  readonly shardIds: readonly ShardId[];
  readonly operator: MemberOperator;
  readonly upgrades: Upgrades;
  readonly reader: Reader;
  private readonly elections: ElectionWorkload;
  private readonly members: OwnershipWorkload;
  private readonly schedules: ScheduleWorkload;
  private readonly limits: LimitWorkload;
  private readonly workflows: WorkflowWorkload;
  private readonly wakeups: WakeupWorkload;
  readonly counts = {
    acknowledged: 0,
    faults: 0,
    quiescentFaults: 0,
    crashes: 0,
    partitions: 0,
    snapshots: 0,
  };
  readonly clientRandom: Stream;
  /** Clients that may still modify state. */
  readonly activeClients = new Set<object>();
  /** Requests that have no response yet. */
  readonly pendingRequests = new Set<Request>();
  readonly expectations = new Set<string>();
  draining = false;
  over = false;
  private readonly spares: SimNode[] = [];
  private readonly broken = new Set<SimNode>();
  private readonly raftChecker: RaftChecker;
  private readonly roleChecker: RoleChecker;
  private readonly stateChecker: StateChecker;
  private readonly levelChecker: LevelChecker;
  private readonly nemesis: Nemesis;
  private readonly random: Stream;
  private readonly log: ((line: string) => void) | null;
  private failure: { readonly error: unknown } | null = null;
  private readonly hash = new TraceHash();

  constructor(scenario: ClusterScenario, log: ((line: string) => void) | null) {
    const { seed, initialMembers, shards } = scenario;
    this.scenario = scenario;
    this.log = log;
    this.random = new Stream(seed, "cluster");
    this.clientRandom = new Stream(seed, "clients");
    this.checks = new Checks(
      scenario,
      (line) => this.trace(line),
      () => this.time.nowUs,
    );
    this.histories = new TaskHistories(() => this.time.nowUs);
    this.net = new SimNet(this.time, new Stream(seed, "net"), scenario.net);
    this.net.onRejected = (text) => this.fail(new Error(`a peer was rejected: ${text}`));
    this.shardIds = Array.from({ length: shards }, (_, i) => toShardId(i));
    this.raftChecker = new RaftChecker(this.nodes, this.shardIds);
    this.roleChecker = new RoleChecker(this.nodes, this.net, () => this.time.nowUs);
    this.stateChecker = new StateChecker(scenario.compareEvery);
    const keepaliveChecker = new KeepaliveChecker();
    this.net.onSent = (from, to, group, type, body) => {
      this.guard(() => {
        if (group === nodeGroup) keepaliveChecker.sent(from, to, type, body);
        else this.raftChecker.sent(from, group, type, body);
      });
      if (group >= shards) return;
      if (type === shardFrames.snapshotOffer) this.nemesis.snapshotOffered(toShardId(group));
      if (type === shardFrames.snapshotChunk) this.nemesis.chunkSent(toShardId(group), from, to);
    };
    this.operator = new MemberOperator(this);
    this.levelChecker = new LevelChecker(this.operator.members);
    this.upgrades = new Upgrades(this);
    this.reader = new Reader(this);
    this.elections = new ElectionWorkload(this);
    this.members = new OwnershipWorkload(this);
    this.schedules = new ScheduleWorkload(this);
    this.limits = new LimitWorkload(this);
    this.workflows = new WorkflowWorkload(this);
    this.wakeups = new WakeupWorkload(this);
    this.nemesis = new Nemesis(this);
    for (let i = 1; i <= initialMembers; i++) {
      const node = new SimNode(this, `n${i}`, true);
      node.isSupervised = true;
      this.nodes.push(node);
      this.operator.members.add(node);
    }
  }

  // Nodes

  /** Returns the peers configured on a starting node. */
  configuredPeers(node: SimNode): NodeAddress[] {
    const known = node.isInitialMember
      ? this.nodes.filter(({ isInitialMember }) => isInitialMember)
      : this.nodes;
    return known.filter((other) => other !== node).map(({ address }) => address);
  }

  isBootstrap({ name }: SimNode): boolean {
    return name === "n1";
  }

  get isBootstrapped(): boolean {
    return this.shardIds.every((shard) => this.raftChecker.hasLeader(shard));
  }

  /** Adds a node that has not joined yet, reusing a removed node's name if there is one. */
  addNode(): SimNode {
    const node =
      this.spares.shift() ??
      new SimNode(this, `n${this.nodes.length + this.spares.length + 1}`, false);
    this.nodes.push(node);
    return node;
  }

  dropNode(node: SimNode): void {
    this.nodes.splice(this.nodes.indexOf(node), 1);
    this.spares.push(node);
  }

  leaderOf(shard: ShardId): SimNode | undefined {
    return this.nodes.find(({ shards }) => shards[shard]?.leads);
  }

  /** Schedules the restart of a process that exited. */
  nodeExited(node: SimNode): void {
    if (this.over) return;
    const wait = this.draining ? 20 : this.random.pick(restarts);
    this.time.after(wait * 1000, () => {
      if (!this.over && node.isSupervised && node.state === "down" && !this.broken.has(node))
        node.start();
    });
  }

  startFailed(node: SimNode, error: Error): void {
    if (!this.upgrades.startFailed(node, error) && node.isSupervised) this.fail(error);
  }

  // The run

  async run(): Promise<ClusterReport> {
    const { scenario, nodes } = this;
    const clocks = new ClockChecker(this);
    clocks.start();
    for (const node of nodes) node.start();
    for (let i = 0; i < 3; i++) new Producer(this, i).start();
    for (let i = 0; i < 3; i++) new Worker(this, i).start();
    this.reader.start();
    new Prober(this).start();
    const startFeatures = () => {
      const { elections, members, schedules, limits, workflows } = this;
      for (const workload of [elections, members, schedules, limits, workflows]) workload.start();
    };
    if (scenario.isMostlyIdle) this.time.after((scenario.faultMs - 2_000) * 1000, startFeatures);
    else startFeatures();
    if (scenario.hasScripts) this.startScripts(featureScripts);
    if (scenario.hasSingleShardQueues) this.startScripts({ lines: runSingleShardScript });
    if (scenario.hasQuietQueues) this.wakeups.start();
    this.nemesis.start();
    await this.until(
      "the fault phase finishes",
      () => this.time.nowUs >= scenario.faultMs * 1000,
      scenario.faultMs + 1000,
    );
    this.endFaults();
    await this.until("every acknowledged task is settled", () => this.isDrained(), drainMs);
    this.trace("drained");
    this.schedules.check();
    this.workflows.check();
    this.over = true;
    for (const node of this.broken) if (node.state === "down") node.start();
    this.broken.clear();
    this.net.healAll();
    await this.until(
      "all requests finish and replicas converge",
      () => this.hasConverged(),
      catchUpMs,
    );
    await this.until("the feature level is raised", () => this.isUpgraded(), raiseMs);
    await this.until("wall time follows the clocks", () => clocks.isFollowed, followMs);
    await this.until("replicas converge after the upgrade", () => this.hasConverged(), raiseMs);
    for (const shard of this.shardIds) sameStates([...this.operator.members], shard);
    for (const node of this.operator.members) recognizesKeys(node, this.checks.created);
    for (const node of nodes) node.stop();
    await this.until("all nodes stop", () => nodes.every(({ state }) => state === "down"), drainMs);
    return this.report();
  }

  private startScripts(scripts: Record<string, (client: ScriptClient) => Promise<void>>): void {
    for (const [tenant, runScript] of Object.entries(scripts)) {
      runScript(new ScriptClient(this, this.scenario.seed, tenant)).catch((error: unknown) =>
        this.fail(error),
      );
    }
  }

  get retryMs(): number {
    return this.scenario.readEveryMs / 3;
  }

  attempt<T>(send: (router: ShardRouter) => Promise<Attempt<T>>): Promise<Attempt<T>> {
    return new Promise((resolve) => {
      if (this.over) return;
      // Without a running node, `sendRequest` would take seconds to time out, a large part of a run.
      if (!this.nodes.some(({ state }) => state === "up")) resolve(null);
      else sendRequest<Attempt<T>>(this, (router, done) => void send(router).then(done), resolve);
    });
  }

  untilNextRound({ random }: ScriptClient): Promise<void> {
    return this.sleep(random.around(300 + 5 * this.scenario.clientEveryMs));
  }

  /** Stops the faults. A minority of nodes may stay broken. */
  private endFaults(): void {
    const { scenario, nodes, net, operator } = this;
    this.trace("faults end");
    this.draining = true;
    this.upgrades.end();
    net.healAll();
    const { members } = operator;
    // A membership change may need every member.
    if (scenario.leavesMinorityBroken && !operator.isBusy && this.isMembershipStable) {
      for (const node of [...members].slice(Math.ceil((members.size + 1) / 2))) this.break(node);
    }
    for (const node of nodes) {
      node.disk.failingSyncs = 0;
      node.disk.full = false;
      node.stall(0, 1);
      if (node.isSupervised && node.state === "down" && !this.broken.has(node)) node.start();
    }
    this.nemesis.end();
  }

  private break(node: SimNode): void {
    this.trace(`${node.name} stays broken`);
    this.broken.add(node);
    if (this.random.chance(0.5)) {
      node.crash("power");
      return;
    }
    for (const other of this.nodes) {
      if (other === node) continue;
      this.net.cut(node.name, other.name);
      this.net.cut(other.name, node.name);
    }
  }

  private report(): ClusterReport {
    const { time, counts, checks } = this;
    const { memberChanges } = checks;
    const simulatedMs = Math.floor(time.nowUs / 1000);
    return {
      hash: this.hash.text(),
      simulatedMs,
      events: time.events,
      ...counts,
      memberChanges,
      leaders: this.raftChecker.leaders,
    };
  }

  private isDrained(): boolean {
    const { created, settled } = this.checks;
    if (
      this.operator.isBusy ||
      this.expectations.size > 0 ||
      !this.schedules.isDone ||
      !this.limits.isDone ||
      !this.wakeups.isDone ||
      !this.workflows.isDone
    )
      return false;
    const { elections, members } = this;
    if (!(elections.isHeld && members.areAllOwned)) return false;
    for (const id of created.values()) if (!settled.has(id) && !this.isEmpty()) return false;
    return [...this.operator.members].every((node) => node.state === "up" || this.broken.has(node));
  }

  /**
   * Returns whether the queue is empty. A settle may have taken effect although its response was
   * lost.
   */
  private isEmpty(): boolean {
    return this.shardIds.every((shard) => {
      const replica = this.leaderOf(shard)?.shards[shard];
      const queue = replica?.state.findQueue("t", "q");
      return replica && (!queue || queue.readyTotal + queue.delayed + queue.leased === 0);
    });
  }

  /** Whether the voters of every shard are exactly the intended members. */
  get isMembershipStable(): boolean {
    const { size } = this.operator.members;
    return this.shardIds.every((shard) => {
      const consensus = this.leaderOf(shard)?.shards[shard]?.consensus;
      // No further node may be lost until the change is final.
      if (!consensus || consensus.membership.isBusy()) return false;
      const { voters, learners } = consensus.reportedMembers();
      return voters.length === size && learners.length === 0;
    });
  }

  private hasConverged(): boolean {
    const { members } = this.operator;
    if (this.activeClients.size > 0 || this.hasPendingRequests()) return false;
    return this.shardIds.every((shard) => {
      const applied = new Set<number>();
      for (const { shards, state } of members) {
        const replica = shards[shard];
        if (!replica || state !== "up") return false;
        const { lastIndex } = replica.consensus.raft;
        if (replica.stats().applied !== lastIndex) return false;
        applied.add(lastIndex);
      }
      return applied.size === 1;
    });
  }

  private isUpgraded(): boolean {
    return this.shardIds.every((shard) =>
      [...this.operator.members].every(
        ({ shards }) => shards[shard]?.stats().featureLevel === nextLevel,
      ),
    );
  }

  /** Returns whether a live process still has pending requests. */
  private hasPendingRequests(): boolean {
    return [...this.pendingRequests].some(({ node, router }) => node.router === router);
  }

  /**
   * Checks the client histories and compares the replicas on disk, after all nodes have stopped.
   */
  compare(): void {
    this.histories.check();
    for (const shard of this.shardIds) sameRows([...this.operator.members], shard);
  }

  // Time

  /** Runs until the condition holds; fails if that takes longer than `withinMs` of virtual time. */
  private async until(what: string, holds: () => boolean, withinMs: number): Promise<void> {
    const endUs = this.time.nowUs + withinMs * 1000;
    let isOver = false;
    const check = () => {
      isOver = holds() || this.time.nowUs > endUs;
      if (!isOver) this.time.after(this.scenario.pollEveryMs * 1000, check);
    };
    check();
    await this.time.run(() => {
      const { ran } = this.time;
      const own = this.nodes.find(({ machine }) => machine === ran);
      const changed = own ? [own] : this.nodes;
      this.guard(() => {
        this.raftChecker.check(changed);
        this.roleChecker.check(changed);
        this.stateChecker.check(changed);
        this.levelChecker.check(changed);
        this.limits.check(changed);
      });
      this.nemesis.step();
      return isOver || this.failure !== null;
    });
    if (this.failure) throw this.failure.error;
    must(holds(), what, this.describeState());
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.time.after(ms * 1000, resolve));
  }

  guard(action: () => void): void {
    try {
      action();
    } catch (error) {
      this.fail(error);
    }
  }

  fail(error: unknown): void {
    this.failure ??= { error };
  }

  trace(line: string): void {
    this.hash.add(this.time.nowUs, line);
    this.log?.(`${(this.time.nowUs / 1000).toFixed(3).padStart(11)} ms  ${line}`);
  }

  private describeState(): string {
    const groups = this.nodes.map((node) => {
      const shards = node.shards.map((shard) => {
        if (!shard) return "-";
        const { role, term, commit, applied, lastIndex } = shard.stats();
        const { voters, learners } = shard.consensus.raft.membership;
        return `${role} ${term} ${commit}/${applied}/${lastIndex} of ${voters.length}+${learners.length}`;
      });
      return `${node.name} ${node.state} ${shards.join(",")}`;
    });
    const { created, settled } = this.checks;
    const { isBusy } = this.operator;
    const counts = `${created.size} created, ${settled.size} settled, expecting [${[...this.expectations]}]`;
    return `${counts}, changing ${isBusy}, pending ${this.hasPendingRequests()}; ${groups.join("; ")}`;
  }
}

/**
 * Runs a scenario.
 * @throws Violation, or a node's fatal error
 */
export async function simulateCluster(
  scenario: ClusterScenario,
  log: ((line: string) => void) | null = null,
): Promise<ClusterReport> {
  const { residentKeys, eraseMs } = constants;
  // Most runs are shorter than a minute.
  Object.assign(constants, { eraseMs: 1_000 });
  // In two of five seeds, nearly all task keys are stored on disk.
  if (scenario.seed % 5 < 2) Object.assign(constants, { residentKeys: scenario.seed % 5 });
  try {
    const sim = new ClusterSim(scenario, log);
    const report = await sim.run();
    sim.compare();
    return report;
  } finally {
    Object.assign(constants, { residentKeys, eraseMs });
  }
}
