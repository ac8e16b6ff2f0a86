/**
 * Computes the layout that the cluster should reach, with as few changes to the table as possible.
 * Moves in progress count as finished. The layout is computed again after every change, and one that
 * has been reached is left as it is, so the planner needs no memory.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { type ClusterMap, leadersOf } from "./cluster-map.ts";
import { holdersOf, type PlacementNode, type PlacementTable, replicasOfShard } from "./table.ts";

export type Announcements = Pick<ClusterMap, "announcementOf">;

export interface LayoutNode extends Pick<PlacementNode, "storeId" | "state" | "isDead"> {
  readonly index: number;
  /** Equal for nodes that fail together. A node without a zone has a domain of its own. */
  readonly domain: number;
  readonly isConnected: boolean;
  readonly isDiskFull: boolean;
  /** The disk space that is left after the copies that it is receiving or is to receive. */
  spareBytes: number;
  /** Whether it should hold replicas. */
  readonly isActive: boolean;
  /** The shards in which it is to vote. */
  readonly shards: Set<LayoutShard>;
}

export interface LayoutShard {
  readonly id: number;
  /** The nodes that have a replica now, or are receiving one. */
  readonly holders: readonly LayoutNode[];
  /** Whether it has probably lost its quorum, so that its membership cannot change. */
  readonly isStalled: boolean;
  /** The size of a copy; 0 if it is not known. */
  readonly bytes: number;
  /** The members that do not take their copy at the moment. */
  readonly refusing: readonly StoreId[];
  /** The nodes that do so or did so lately, with the reason. */
  readonly avoided: ReadonlyMap<StoreId, string>;
  /** Whether its leader cannot finish a move for another reason. */
  readonly hasObstacle: boolean;
  /** If it needs a replica that no node can take, the nodes that were passed over. */
  unfit: readonly LayoutNode[];
  /** Whether it is to have fewer voters because of them; see `replicasOfShard`. */
  isReduced: boolean;
  readonly voters: LayoutNode[];
  readonly learners: LayoutNode[];
  leader: LayoutNode;
}

export class ShardLayout {
  readonly nodes: readonly LayoutNode[];
  readonly shards: readonly LayoutShard[];
  private readonly table: PlacementTable;
  private readonly byId: ReadonlyMap<StoreId, LayoutNode>;
  private readonly active: readonly LayoutNode[];

  constructor(table: PlacementTable, peers: Announcements) {
    const leaders = leadersOf(table, peers);
    this.table = table;
    this.nodes = table.nodes.map((node, index) => {
      const announced = peers.announcementOf(node.storeId);
      return {
        storeId: node.storeId,
        state: node.state,
        isDead: node.isDead,
        index,
        domain: node.zone === "" ? index : table.nodes.findIndex(({ zone }) => zone === node.zone),
        isConnected: announced !== null,
        isDiskFull: announced?.isDiskFull === true,
        spareBytes: announced?.spareBytes ?? Number.POSITIVE_INFINITY,
        isActive: node.state === "active" && !node.isDead,
        shards: new Set(),
      };
    });
    this.byId = new Map(this.nodes.map((node) => [node.storeId, node]));
    this.active = this.nodes.filter((node) => node.isActive);
    this.shards = table.shards.map((shard, id) => {
      const holders = holdersOf(shard).map(this.node);
      // A leadership transfer also leaves a shard without a leader, but not with absent members.
      const isStalled = !leaders.has(id) && holders.some((node) => !node.isConnected);
      const { bytes = 0, refusals = [], obstacle } = leaders.get(id) ?? {};
      // What has arrived counts twice until the move ends, which only delays further ones.
      for (const storeId of shard.joining ?? []) this.node(storeId).spareBytes -= bytes;
      return {
        id,
        holders,
        isStalled,
        bytes,
        refusing: refusals.map(({ storeId }) => storeId),
        avoided: new Map(
          [...(shard.refusals ?? []), ...refusals].map((r) => [r.storeId, r.reason]),
        ),
        hasObstacle: obstacle !== undefined,
        unfit: [],
        isReduced: false,
        voters: shard.voters.map(this.node),
        learners: [],
        leader: this.node(shard.leader),
      };
    });
    // Balancing prefers the first shards of a node. Shard 0, which has the controller, goes last.
    const delay = ({ id }: LayoutShard) => Number(table.shards[id]?.isMoving);
    for (const shard of this.shards.toReversed().sort((a, b) => delay(a) - delay(b))) {
      for (const node of shard.voters) node.shards.add(shard);
    }
    const movable = this.shards.filter((shard) => !shard.isStalled);
    for (const shard of movable) this.placeVoters(shard);
    if (!table.isPaused) this.balanceVoters(movable);
    this.placeLearners(movable);
    this.placeLeaders();
  }

  readonly node = (storeId: StoreId) => this.byId.get(storeId) as LayoutNode;

  /** Gives a shard its number of voters, and replaces those that must leave. */
  private placeVoters(shard: LayoutShard): void {
    const { isPaused, shards } = this.table;
    const { voters } = shard;
    const { joining = [], leaving = [] } = shards[shard.id] ?? {};
    const isRemoving = (node: LayoutNode) => node.state === "removing";
    const isJoining = (node: LayoutNode) => joining.includes(node.storeId);
    const mustLeave = (node: LayoutNode) =>
      !node.isActive || (this.table.replicas !== "all" && this.cannotReceive(shard, node));
    const canHold = (node: LayoutNode) =>
      voters.includes(node) ? !mustLeave(node) : this.fits(shard, node);
    const replicas = replicasOfShard(this.table, shard.id, (id) => canHold(this.node(id)));
    shard.isReduced = replicas !== replicasOfShard(this.table, shard.id);
    if (shard.isReduced) shard.unfit = this.active.filter((node) => !canHold(node));
    if (isPaused && !voters.some(isRemoving)) return;

    // A voter that is dead or draining counts until another node can take its place.
    const staying = voters.filter((node) => !node.isActive && !isRemoving(node)).length;
    const possible = this.active.length + (replicas === "all" ? 0 : staying);
    const wanted = Math.max(1, replicas === "all" ? possible : Math.min(possible, replicas));
    const before = voters.filter((node) => !isJoining(node)).length + leaving.length;
    const size = wanted % 2 === 0 && wanted > before ? wanted - 1 : wanted;
    const worst = (among: readonly LayoutNode[]) =>
      minBy(among, (node) =>
        rank(
          !isRemoving(node),
          !mustLeave(node),
          node.isConnected,
          -excessOf(shard, node, node),
          -node.shards.size,
        ),
      ) as LayoutNode;

    while (voters.length > size) setVoter(shard, worst(voters), null);
    for (const node of voters.filter(mustLeave)) {
      const next = this.receiverOf(shard, node, size);
      // A removal waits for a successor only if that preserves a requested, working copy.
      const isSpare = isRemoving(node) && (replicas === "all" || !node.isConnected);
      if (next || (isSpare && voters.length > 1)) setVoter(shard, node, next);
      else this.noteUnfit(shard);
    }
    const kept = voters.length;
    while (voters.length < size) {
      const next = this.receiverOf(shard, null, size);
      if (!next) break;
      setVoter(shard, null, next);
    }
    if (voters.length < size) this.noteUnfit(shard);
    if (voters.length > kept && voters.length % 2 === 0) {
      setVoter(shard, voters.at(-1) as LayoutNode, null);
    }
    while (replicas !== "all") {
      const crowded = worst(voters.filter((node) => excessOf(shard, node, node) > 0));
      const next = crowded && this.receiverOf(shard, crowded, size);
      if (!next || excessOf(shard, crowded, next) >= excessOf(shard, crowded, crowded)) break;
      setVoter(shard, crowded, next);
    }
  }

  /**
   * Returns the best node to take the place of `from`, or a new place. Returns null if there is
   * none, or if the best node is temporarily disconnected.
   */
  private receiverOf(shard: LayoutShard, from: LayoutNode | null, size: number) {
    const candidates = this.active.filter((node) => this.fits(shard, node));
    const best = minBy(candidates, (node) => {
      // Shards that share few nodes spread the work of a repair or a drain over the whole cluster.
      const scatter =
        Math.imul(node.index * 256 + shard.id, node.index * 0x9e3779b1 + shard.id * 0x85ebca6b) >>>
        24;
      const { isConnected, shards } = node;
      const isNew = !shard.holders.includes(node);
      return rank(
        excessOf(shard, from, node, size),
        !isConnected,
        isNew,
        shards.size,
        size > 1 ? scatter : 0,
      );
    });
    return best?.isConnected ? best : null;
  }

  /** Returns whether a member is not getting the copy that it needs. */
  cannotReceive({ id, refusing }: LayoutShard, { storeId, isDiskFull }: LayoutNode): boolean {
    const isJoining = this.table.shards[id]?.joining?.includes(storeId) === true;
    return (isDiskFull && isJoining) || refusing.includes(storeId);
  }

  private fits(shard: LayoutShard, node: LayoutNode): boolean {
    if (node.shards.has(shard)) return false;
    if (this.table.replicas === "all") return true;
    const hasSpace = shard.holders.includes(node) || node.spareBytes >= shard.bytes;
    return hasSpace && !node.isDiskFull && !shard.avoided.has(node.storeId);
  }

  private noteUnfit(shard: LayoutShard): void {
    const others = this.active.filter((node) => !node.shards.has(shard));
    if (!others.some((node) => this.fits(shard, node))) shard.unfit = others;
  }

  private balanceVoters(movable: readonly LayoutShard[]): void {
    const { replicas } = this.table;
    if (replicas === "all") return;
    // A shard that waits for its other voters stays, so that a restored node keeps the only copies,
    // and with them its split-brain guard.
    const isHealthy = ({ voters }: LayoutShard) =>
      (voters.length > 1 || replicas === 1) && voters.every((node) => node.isConnected);
    const healthy = new Set(movable.filter(isHealthy));
    const nodes = this.active.filter((node) => node.isConnected);
    const allows = (shard: LayoutShard, from: LayoutNode, to: LayoutNode) =>
      healthy.has(shard) &&
      this.fits(shard, to) &&
      excessOf(shard, from, to) <= excessOf(shard, from, from);
    // Redirecting a copy that is only planned, or keeping an existing replica, costs nothing.
    const free: Targets = (shard, from, all) =>
      shard.holders.includes(from) ? shard.holders : all;
    const targets: Targets[] = [free, (_shard, _from, all) => all];
    balance(nodes, (node) => node.shards, targets, allows, setVoter);
  }

  /** With `all`, every node that does not vote is a learner; otherwise only one that has no shard. */
  private placeLearners(movable: readonly LayoutShard[]): void {
    const { replicas, isPaused, shards } = this.table;
    for (const node of this.active) {
      if (replicas !== "all" && node.shards.size > 0) continue;
      const held = this.shards.filter((shard) => shard.holders.includes(node));
      const canReceive = node.isConnected && (replicas === "all" || !node.isDiskFull);
      if (replicas === "all") {
        for (const shard of canReceive && (!isPaused || held.length === 0) ? movable : held) {
          if (!node.shards.has(shard)) shard.learners.push(node);
        }
      } else {
        const kept = held.filter(({ refusing }) => !refusing.includes(node.storeId));
        const fitting = movable.filter((shard) => canReceive && this.fits(shard, node));
        const standby = minBy(kept.length > 0 ? kept : fitting, (shard) =>
          rank(!shards[shard.id]?.learners.includes(node.storeId), shard.learners.length),
        );
        standby?.learners.push(node);
      }
    }
  }

  private placeLeaders(): void {
    const led = new Map(this.nodes.map((node) => [node, new Set<LayoutShard>()]));
    const ledBy = (node: LayoutNode) => led.get(node) as Set<LayoutShard>;
    const setLeader = (shard: LayoutShard, from: LayoutNode, to: LayoutNode) => {
      ledBy(from).delete(shard);
      ledBy(to).add(shard);
      shard.leader = to;
    };
    for (const shard of this.shards) ledBy(shard.leader).add(shard);
    for (const shard of this.shards) {
      const { id, voters, leader } = shard;
      if (this.table.replicas === "all") {
        shard.leader = this.nodes.filter((n) => n.shards.has(shard))[id % voters.length] ?? leader;
      } else if (!leader.isActive || !voters.includes(leader)) {
        const rankOf = (n: LayoutNode) =>
          rank(!n.isActive, n.isActive ? ledBy(n).size : n !== leader);
        setLeader(shard, leader, minBy(voters, rankOf) as LayoutNode);
      }
    }
    if (this.table.replicas === "all" || this.table.isPaused) return;
    balance(this.active, ledBy, [(shard) => shard.voters], () => true, setLeader);
  }
}

/** Replaces a voter. A null `from` only adds one, and a null `to` only removes one. */
function setVoter(shard: LayoutShard, from: LayoutNode | null, to: LayoutNode | null): void {
  if (from) shard.voters.splice(shard.voters.indexOf(from), 1);
  if (to) shard.voters.push(to);
  if (from && !shard.holders.includes(from)) from.spareBytes += shard.bytes;
  if (to && !shard.holders.includes(to)) to.spareBytes -= shard.bytes;
  from?.shards.delete(shard);
  for (const node of shard.voters) {
    // The shard goes to the end, so that the next change prefers another one.
    node.shards.delete(shard);
    node.shards.add(shard);
  }
}

/** Returns by how many voters the zone of `to` exceeds a minority, once `to` replaces `from`. */
function excessOf(
  { voters }: LayoutShard,
  from: LayoutNode | null,
  to: LayoutNode,
  size = voters.length,
): number {
  let count = 1;
  for (const node of voters) if (node !== from && node.domain === to.domain) count++;
  return Math.max(0, count - Math.max(1, size >> 1));
}

type Step = readonly [shard: LayoutShard, from: LayoutNode, to: LayoutNode];

/** Returns the nodes to which a shard might pass. @param all - every node, least loaded first */
type Targets = (
  shard: LayoutShard,
  from: LayoutNode,
  all: readonly LayoutNode[],
) => readonly LayoutNode[];

/**
 * Passes shards from the most to the least loaded nodes, until their loads differ by at most one or
 * no shard can pass. Where no direct step exists, a chain of nodes each passes one on: an augmenting
 * path, found by breadth-first search. Each path reduces the sum of the squared loads, so this ends.
 * @param passes - the steps to search, cheapest first
 */
function balance(
  nodes: readonly LayoutNode[],
  shardsOf: (node: LayoutNode) => ReadonlySet<LayoutShard>,
  passes: readonly Targets[],
  allows: (...step: Step) => boolean,
  apply: (...step: Step) => void,
): void {
  const load = (node: LayoutNode) => shardsOf(node).size;
  const open = new Set(nodes);

  function search(all: readonly LayoutNode[], max: number, targetsOf: Targets): Step[] | null {
    const paths = new Map(all.filter((node) => load(node) === max).map((n) => [n, [] as Step[]]));
    for (const [from, path] of paths) {
      for (const shard of shardsOf(from)) {
        if (path.some(([other]) => other === shard)) continue;
        for (const to of targetsOf(shard, from, all)) {
          if (paths.has(to) || !open.has(to) || !allows(shard, from, to)) continue;
          paths.set(to, [...path, [shard, from, to]]);
          if (load(to) <= max - 2) return paths.get(to) ?? null;
        }
      }
    }
    // No shard can leave the nodes that the widest search has reached.
    if (targetsOf === passes.at(-1)) for (const node of paths.keys()) open.delete(node);
    return null;
  }

  while (open.size > 1) {
    const all = [...open].sort((a, b) => load(a) - load(b));
    const max = load(all.at(-1) as LayoutNode);
    if (max - load(all[0] as LayoutNode) < 2) return;
    let path: Step[] | null = null;
    for (const targetsOf of passes) path ??= search(all, max, targetsOf);
    for (const step of path ?? []) apply(...step);
  }
}

/** Combines criteria from -256 to 256 into one number. Earlier ones take precedence. */
function rank(a: number | boolean, b: number | boolean, c: number | boolean = 0, d = 0, e = 0) {
  return (((Number(a) * 1024 + Number(b)) * 1024 + Number(c)) * 1024 + d) * 1024 + e;
}

/** Returns the first item with the lowest rank. */
function minBy<T>(items: readonly T[], rankOf: (item: T) => number): T | undefined {
  let best: T | undefined;
  let lowest = Number.POSITIVE_INFINITY;
  for (const item of items) {
    const value = rankOf(item);
    if (value < lowest) [best, lowest] = [item, value];
  }
  return best;
}
