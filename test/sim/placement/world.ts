/**
 * Simulates the placement of 256 shards on 50 nodes. The planner, controller, reconciler, replica
 * host and Raft are real; storage, the queue and the transport are models. After 30 minutes of
 * faults and operator actions, the cluster must converge by itself.
 */
import type { StoreId } from "../../../src/common/base/brand.ts";
import { bootstrapLogStart } from "../../../src/engine/shard/recovery.ts";
import { initialTable, planMoves } from "../../../src/server/cluster/placement/planner.ts";
import {
  holdersOf,
  type PlacementTable,
  replicasOfShard,
  type ShardAssignment,
} from "../../../src/server/cluster/placement/table.ts";
import { invalidFieldOf } from "../../../src/server/cluster/placement/table-codec.ts";
import { VirtualTime } from "../clock.ts";
import type { Figures } from "../play.ts";
import { Stream } from "../random.ts";
import { TraceHash } from "../trace.ts";
import { must } from "../violation.ts";
import { SimGroup } from "./group.ts";
import { PlacementNemesis } from "./nemesis.ts";
import { SimNode, SimProcess } from "./node.ts";

const nodeCount = 50;
const shardCount = 256;
const faultsMs = 1_800_000;
/** Enough to move every replica, four at a time. */
const convergenceMs = 3_600_000;
const writeMs = 2_000;
/** Any data that is not the number of a table write. */
const payload = Buffer.alloc(1);

export class PlacementWorld {
  readonly time = new VirtualTime();
  readonly random: Stream;
  readonly nodes = new Map<StoreId, SimNode>();
  readonly groups: readonly SimGroup[];
  readonly tableWrites: { readonly table: PlacementTable; readonly storedVersion: number }[] = [];
  readonly figures = {
    acknowledged: 0,
    faults: 0,
    crashes: 0,
    partitions: 0,
    snapshots: 0,
    memberChanges: 0,
    leaders: 0,
    quiescentFaults: 0,
  };
  readonly repairMs: number;
  readonly concurrentMoves: number;
  readonly snapshotMs: number;
  /** The newest committed table. */
  table: PlacementTable;
  private readonly zones: number;
  private readonly trace = new TraceHash();
  private readonly log: ((line: string) => void) | null;
  private isNotifying = false;
  private failure: { readonly error: unknown } | null = null;

  constructor(seed: number, log: ((line: string) => void) | null) {
    const random = new Stream(seed, "placement");
    this.random = random;
    this.log = log;
    this.repairMs = random.pick([20_000, 60_000]);
    this.concurrentMoves = random.pick([4, 8, 32]);
    this.snapshotMs = random.pick([300, 2_000, 5_000]);
    this.zones = random.pick([0, 3, 3, 5]);
    const nodes = Array.from({ length: nodeCount }, () => this.createNode());
    this.table = initialTable(nodes, shardCount, random.pick([1, 3, 3, 3, 3, 5]), "cluster");
    this.groups = this.table.shards.map(({ voters }, id) => {
      const members = this.table.nodes.filter(({ storeId }) => voters.includes(storeId));
      return new SimGroup(this, id, bootstrapLogStart(voters, members));
    });
    for (const node of nodes) {
      node.table = this.table;
      this.start(node);
    }
  }

  note(line: string): void {
    this.trace.add(this.time.nowUs, line);
    this.log?.(`${(this.time.nowUs / 1e6).toFixed(3)} ${line}`);
  }

  fail(error: unknown): void {
    this.failure ??= { error };
  }

  /** @param former - the node whose name and zone the new store takes */
  createNode(former?: SimNode): SimNode {
    const id = this.nodes.size + 1;
    const zone = this.zones === 0 ? "" : `z${id % this.zones}`;
    const node = new SimNode(id, former?.nodeId ?? `n${id}`, former?.zone ?? zone);
    this.nodes.set(node.storeId, node);
    return node;
  }

  start(node: SimNode): void {
    if (node.process || node.isGone) return;
    node.process = new SimProcess(this, node);
    this.connectionsChanged([node]);
  }

  crash(node: SimNode): void {
    if (!node.process) return;
    node.process.time.alive = false;
    node.process = null;
    for (const shard of node.disks.keys()) this.groups[shard]?.replicas.delete(node.storeId);
    this.figures.crashes++;
    this.connectionsChanged([node]);
  }

  connectionsChanged(nodes: Iterable<SimNode>): void {
    for (const { disks } of nodes) for (const shard of disks.keys()) this.groups[shard]?.wake();
    for (const { process } of this.nodes.values()) process?.passTableOn();
    this.notifyControllers();
  }

  notifyControllers(): void {
    if (this.isNotifying) return;
    this.isNotifying = true;
    this.time.after(100_000, () => {
      this.isNotifying = false;
      for (const { process } of this.groups[0]?.replicas.values() ?? []) process.notify();
    });
  }

  /** Checks a table when the first replica of shard 0 applies it. */
  committed(table: PlacementTable): void {
    const before = this.table;
    if (table.version <= before.version) return;
    this.table = table;
    for (const [id, shard] of table.shards.entries()) {
      if (shard === before.shards[id]) continue;
      const { voters, learners, leaving, isMoving } = shard;
      const state = isMoving ? `moving, leaving ${leaving}` : "at rest";
      this.note(`table ${table.version}: shard ${id} on ${voters} + ${learners} ${state}`);
      this.groups[id]?.checkListed();
    }
  }

  /** Runs until the time has passed or `isDone`, which is polled, returns true. */
  private async runFor(ms: number, isDone: () => boolean = () => false): Promise<void> {
    const untilUs = this.time.nowUs + ms * 1000;
    let isOver = false;
    const poll = () => {
      isOver = this.time.nowUs >= untilUs || isDone();
      if (!isOver) this.time.after(10_000_000, poll);
      // Stands in for the ticks that a group without a leader would get all along.
      for (const group of this.groups) if (!group.isSettled()) group.wake();
    };
    poll();
    await this.time.run(() => isOver || this.failure !== null);
    if (this.failure) throw this.failure.error;
  }

  private write(): void {
    const { random, groups, table } = this;
    const moving = groups.filter(({ id }) => table.shards[id]?.isMoving);
    const meanMs = moving.length > 0 ? writeMs / 10 : writeMs;
    this.time.after(1000 * random.around(meanMs), () => this.write());
    const group = random.pick(moving.length > 0 && random.chance(0.7) ? moving : groups);
    group.leader?.propose(payload, () => this.figures.acknowledged++);
  }

  async run(): Promise<Figures & { readonly hash: string }> {
    const nemesis = new PlacementNemesis(this);
    this.write();
    await this.runFor(faultsMs);
    nemesis.stop();
    this.note("the faults end");
    await this.runFor(convergenceMs, () => nemesis.hasResumed() && this.pendingWork() === null);
    const pending = this.pendingWork();
    must(pending === null, "the cluster converges", pending);
    this.checkLayout();
    const { nowUs, events } = this.time;
    return { ...this.figures, simulatedMs: nowUs / 1000, events, hash: this.trace.text() };
  }

  /** Describes a difference between the table and the cluster; null if there is none. */
  private pendingWork(): string | null {
    const { table, nodes } = this;
    for (const group of this.groups) {
      const { id, membership, leader } = group;
      const { isMoving, voters, learners } = table.shards[id] as ShardAssignment;
      if (isMoving) return `shard ${id} is moving`;
      if (!leader) return `shard ${id} has no leader`;
      const isEqual =
        isSameSet(membership.voters, voters) && isSameSet(membership.learners, learners);
      if (!isEqual) return `shard ${id} has other members`;
      // A write may be in flight.
      const isBehind = (voter: StoreId) =>
        (group.replicas.get(voter)?.shard.applied ?? -1) < group.commitIndex - 1;
      if (voters.some(isBehind)) return `shard ${id} has a voter that is behind or gone`;
    }
    for (const { storeId, state, isDead } of table.nodes) {
      const { disks, isGone } = nodes.get(storeId) as SimNode;
      const listed = table.shards.flatMap((s, id) => (holdersOf(s).includes(storeId) ? [id] : []));
      if (state === "removing" || isDead !== isGone) return `the state of ${storeId} is outdated`;
      if (!isGone && !isSameSet([...disks.keys()], listed)) return `${storeId} has other replicas`;
      if (listed.length > 0 !== (state === "active" && !isDead))
        return `${storeId} holds ${listed}`;
    }
    const controller = this.groups[0]?.leader?.selfId as StoreId;
    const [move] = planMoves(table, nodes.get(controller)?.process as SimProcess);
    return move ? `shard ${move.shard} has yet to move` : null;
  }

  private checkLayout(): void {
    const { nodes, shards, replicas } = this.table;
    must(invalidFieldOf(this.table) === null, "the table is valid", invalidFieldOf(this.table));
    const zoneOf = (id: StoreId) => this.nodes.get(id)?.zone || id;
    for (const [id, { voters }] of shards.entries()) {
      must(
        voters.length === replicasOfShard(this.table, id),
        "a shard has its number of voters",
        id,
        voters,
      );
      const largest = Math.max(
        ...voters.map((a) => voters.filter((b) => zoneOf(a) === zoneOf(b)).length),
      );
      must(replicas === 1 || 2 * largest < voters.length, "no zone holds a majority", id, voters);
    }
    // With three zones, their sizes decide the share of a node.
    const active = nodes.filter(({ state, isDead }) => state === "active" && !isDead);
    for (const zone of new Set(active.map((node) => node.zone))) {
      const peers = active.filter((node) => node.zone === zone || this.zones !== 3);
      for (const listOf of [(s: ShardAssignment) => s.voters, (s: ShardAssignment) => [s.leader]]) {
        const counts = peers.map((n) => shards.filter((s) => listOf(s).includes(n.storeId)).length);
        const isEven = Math.max(...counts) - Math.min(...counts) <= 1;
        must(isEven, "replicas and preferred leaders are even", counts);
      }
    }
  }
}

function isSameSet(a: readonly number[], b: readonly number[]): boolean {
  return a.length === b.length && a.every((item) => b.includes(item));
}
