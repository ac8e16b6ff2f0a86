/** Injects the faults of a cluster's scenario during the fault phase. */
import type { ShardId, StoreId } from "../../../src/common/base/brand.ts";
import { Stream } from "../random.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import { coreOf } from "./raft-checker.ts";
import type { Fault } from "./scenario.ts";
import type { SimNode } from "./sim-node.ts";

/** One direction of a link, as machine names. */
type Direction = readonly [from: string, to: string];

const jumps = [1_000, 60_000, 3_600_000];
/** Relative frequency of faults; the default is 1. */
const weights: Partial<Record<Fault, number>> = { crash: 2, partition: 3, isolateLeader: 3 };
/** Number of events until a crash, which often hits the middle of a write. */
const crashEvents = [1, 3, 10, 40];
/** Latency multipliers of a stalled disk. A write may outlive the term in which it began. */
const stalls = [40, 40, 1_000];
/** How long a snapshot is delayed, in ms: longer than a leadership transfer usually takes. */
const snapshotDelayMs = 500;

export class Nemesis {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  /** Random stream for the details of a fault. */
  private readonly detailRandom: Stream;
  private readonly kinds: readonly Fault[];
  private crashAt: { readonly event: number; readonly node: SimNode } | null = null;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "nemesis");
    this.detailRandom = new Stream(sim.scenario.seed, "nemesis manner");
    this.kinds = [...sim.scenario.faults].flatMap((kind) => Array(weights[kind] ?? 1).fill(kind));
  }

  start(): void {
    const { sim, random, kinds } = this;
    sim.time.after(random.around(sim.scenario.faultEveryMs) * 1000, () => {
      if (sim.draining) return;
      sim.guard(() => this.inject(random.pick(kinds)));
      this.start();
    });
  }

  /** Triggers a scheduled crash. Call after every event. */
  step(): void {
    if (!this.crashAt || this.sim.time.events < this.crashAt.event) return;
    const { node } = this.crashAt;
    this.crashAt = null;
    if (!this.sim.draining) this.crash(node);
  }

  private inject(kind: Fault): void {
    const { random, sim } = this;
    const node = random.pick(sim.nodes);
    sim.trace(`fault ${kind} ${node.name}`);
    sim.counts.faults++;
    const groups = sim.nodes.flatMap(({ shards }) => shards.map((shard) => shard?.consensus));
    if (groups.some((one) => one?.isQuiescent && one.members.length > 1))
      sim.counts.quiescentFaults++;
    switch (kind) {
      case "crash":
        this.crash(node);
        return;
      case "crashSoon":
        this.crashAt = { event: sim.time.events + random.pick(crashEvents), node };
        return;
      case "crashAll":
        for (const one of sim.nodes) this.crash(one);
        return;
      case "stop":
        node.stop();
        return;
      case "sync":
        node.disk.failingSyncs = 1;
        return;
      case "full":
        node.disk.full = true;
        sim.time.after(random.around(300) * 1000, () => {
          node.disk.full = false;
        });
        return;
      case "stall":
        node.stall(random.pick([100, 1_000, 4_000]), this.detailRandom.pick(stalls));
        return;
      case "pause":
        this.pause(node, random.pick([30, 200, 1_000, 4_000]));
        return;
      case "jump":
        node.machine.jump(random.pick([-1, 1]) * random.pick(jumps));
        return;
      case "transfer":
        this.transferLeadership(random.pick(sim.shardIds), this.detailRandom.chance(0.5));
        return;
      case "replace":
        sim.operator.replace();
        return;
      case "resize":
        sim.operator.resize();
        return;
      case "upgrade":
        sim.upgrades.inject(node);
        return;
      default:
        this.injectNetworkFault(kind, node);
    }
  }

  private injectNetworkFault(kind: Fault, node: SimNode): void {
    const { random, sim } = this;
    const names = sim.nodes.map(({ name }) => name);
    if (kind === "clog") {
      const other = random.pick(names);
      const untilUs = sim.time.nowUs + 1000 * random.pick([50, 400, 2_000]);
      if (other !== node.name) sim.net.clog(node.name, other, untilUs);
      return;
    }
    if (kind === "cut") this.partition(bothWays([[node.name, random.pick(names)]]));
    else if (kind === "isolateLeader") {
      // Repeated, so that logs end in entries of several leaders.
      const shard = random.pick(sim.shardIds);
      const leader = sim.leaderOf(shard);
      if (!leader) return;
      const cut = bothWays(around(leader.name, names));
      if (this.detailRandom.chance(0.4)) this.isolateDuringWrite(leader, shard, cut);
      else this.partition(this.oneWay(cut));
    } else this.partition(this.oneWay(this.shape(node.name, names)));
  }

  /**
   * Isolates a leader during a write, so that the next leader replaces the entries before they are
   * written.
   */
  private isolateDuringWrite(leader: SimNode, shard: ShardId, cut: readonly Direction[]): void {
    const { sim, detailRandom } = this;
    const untilUs = sim.time.nowUs + 2_000_000;
    leader.stall(2_000, 1_000_000 / leader.diskUs);
    this.cut(cut);
    const poll = () => {
      const isReplaced = sim.nodes.some((node) => node !== leader && node.shards[shard]?.leads);
      if (isReplaced || sim.time.nowUs > untilUs) this.heal(cut);
      else sim.time.after(detailRandom.around(20) * 1000, poll);
    };
    poll();
  }

  private shape(one: string, names: readonly string[]): Direction[] {
    const { random } = this;
    const all = random.chance(0.3) ? [...names] : shuffled(names, random);
    const half = Math.ceil(all.length / 2);
    switch (random.between(0, 4)) {
      case 0:
        return bothWays(around(one, names));
      case 1: // two halves
        return between(all.slice(0, half), all.slice(half));
      case 2: // each node in a random part
        return between(
          names.filter((_, i) => (i + all.length) % 2 === 0),
          names.filter((_, i) => (i + all.length) % 2 === 1),
        );
      case 3: // two halves, and one node that reaches both
        return between(all.slice(1, half), all.slice(half));
      default: // a chain: each node reaches only its neighbours
        return all.flatMap((a, i) => bothWays(all.slice(i + 2).map((b) => [a, b] as const)));
    }
  }

  /** Makes 40% of partitions asymmetric. */
  private oneWay(directions: Direction[]): Direction[] {
    const { random } = this;
    if (random.chance(0.6)) return directions;
    const keepsFirst = random.chance(0.5);
    return directions.filter(([from, to]) => from < to === keepsFirst);
  }

  private partition(directions: readonly Direction[]): void {
    const { sim, random } = this;
    const cut = directions.filter(([from, to]) => from !== to);
    if (cut.length === 0) return;
    this.cut(cut);
    sim.time.after(random.around(random.pick(sim.scenario.holdsMs)) * 1000, () => this.heal(cut));
  }

  private cut(directions: readonly Direction[]): void {
    const { net, counts } = this.sim;
    counts.partitions++;
    for (const [from, to] of directions) net.cut(from, to);
  }

  private heal(directions: readonly Direction[]): void {
    const { net, draining } = this.sim;
    if (draining) return; // all links heal when the fault phase ends
    for (const [from, to] of directions) net.heal(from, to);
  }

  private pause(node: SimNode, ms: number): void {
    node.machine.pause(ms);
    this.sim.net.paused(node.name, node.machine.pausedUntilUs);
  }

  /**
   * Transfers leadership to a random voter.
   * @param isDisrupted - whether the message that starts the election is delayed or lost
   */
  private transferLeadership(shard: ShardId, isDisrupted: boolean): void {
    const { sim, detailRandom } = this;
    const leader = sim.leaderOf(shard);
    const { consensus } = leader?.shards[shard] ?? {};
    if (!leader || !consensus) return;
    const target = detailRandom.pick(consensus.raft.membership.voters);
    const node = sim.nodes.find(({ storeId }) => storeId === target);
    if (isDisrupted && node && node !== leader) {
      sim.counts.partitions++;
      sim.net.cut(leader.name, node.name);
      sim.time.after(detailRandom.pick([100, 400]) * 1000, () => {
        sim.net.heal(leader.name, node.name);
      });
    }
    consensus.transferLeadership(target);
  }

  /** Sometimes transfers leadership while the leader is sending a snapshot. */
  snapshotOffered(shard: ShardId): void {
    const { sim, detailRandom } = this;
    if (!sim.scenario.faults.has("transfer") || !detailRandom.chance(0.3)) return;
    sim.time.after(detailRandom.around(300) * 1000, () => {
      if (!sim.draining) this.transferLeadership(shard, false);
    });
  }

  /**
   * Makes a snapshot obsolete before it is installed: delays it, and transfers leadership to a voter
   * that still has the entries that the receiver lacks. Such a voter is too rare to pick at random.
   */
  chunkSent(shard: ShardId, from: StoreId, to: StoreId): void {
    const { sim } = this;
    if (!sim.scenario.faults.has("transfer") || sim.draining) return;
    const replicaOf = (id: StoreId) => {
      const node = sim.nodes.find(({ storeId }) => storeId === id);
      const consensus = node?.shards[shard]?.consensus;
      return node && consensus && { name: node.name, consensus, core: coreOf(consensus.raft) };
    };
    const [sender, receiver] = [from, to].map(replicaOf);
    if (sender?.core.role !== "leader" || !receiver) return;
    const needed = receiver.core.log.lastIndex() + 1;
    const target = sender.core.membership.voters.find((id) => {
      const firstIndex = replicaOf(id)?.core.log.firstIndex() ?? Number.POSITIVE_INFINITY;
      return id !== from && id !== to && firstIndex <= needed;
    });
    if (target === undefined) return;
    sim.trace(`the log overtakes the snapshot for ${receiver.name}/${shard}`);
    sim.net.clog(sender.name, receiver.name, sim.time.nowUs + snapshotDelayMs * 1000);
    // The sender is in the middle of a call.
    sim.time.after(0, () => replicaOf(from)?.consensus.transferLeadership(target));
  }

  /** Injects the last fault, from which the cluster must recover by itself. */
  end(): void {
    const { sim, detailRandom } = this;
    if (!sim.scenario.faults.has("transfer")) return;
    for (const shard of sim.shardIds)
      if (detailRandom.chance(0.7)) this.transferLeadership(shard, true);
  }

  private crash(node: SimNode): void {
    node.crash(this.random.pick(["kill", "power"]));
  }
}

function bothWays(pairs: readonly Direction[]): Direction[] {
  return pairs.flatMap(([a, b]) => [
    [a, b],
    [b, a],
  ]);
}

function between(some: readonly string[], others: readonly string[]): Direction[] {
  return bothWays(some.flatMap((a) => others.map((b) => [a, b] as const)));
}

function around(one: string, names: readonly string[]): Direction[] {
  return between(
    [one],
    names.filter((name) => name !== one),
  );
}

function shuffled(names: readonly string[], random: Stream): string[] {
  const left = [...names];
  return names.map(() => left.splice(random.between(0, left.length - 1), 1)[0] as string);
}
