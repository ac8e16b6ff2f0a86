/** Turns the difference between the table and its layout (layout.ts) into moves. It is pure. */

import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { hasMajority } from "../../../common/base/majority.ts";
import type { GroupMember } from "../../../engine/shard/replication/members.ts";
import { blankAnnouncement } from "./cluster-map.ts";
import { type Announcements, type LayoutNode, type LayoutShard, ShardLayout } from "./layout.ts";
import {
  holdersOf,
  isBeginning,
  type PlacementNode,
  type PlacementTable,
  type ReplicaCount,
  reservedStoresOf,
  type ShardAssignment,
  without,
} from "./table.ts";

export type NewNode = GroupMember & Partial<PlacementNode>;

/**
 * Why a shard moves, most urgent first.
 * - repair, remove, drain: a member is dead or refuses its copy, is being removed, or is draining
 * - join: a node gets its first replicas
 * - replicas: the number of voters changes
 * - zone: a zone holds a majority
 * - balance: some nodes hold more than others
 */
const reasons = ["repair", "remove", "drain", "join", "replicas", "zone", "balance"] as const;
export type MoveReason = (typeof reasons)[number];

export interface PlannedMove extends Pick<ShardAssignment, "voters" | "learners"> {
  readonly shard: number;
  readonly reason: MoveReason;
  /** The nodes that get a replica, and those that lose one. A change of role is in neither. */
  readonly add: readonly StoreId[];
  readonly remove: readonly StoreId[];
}

/** Returns the nodes in the order of the table. By default, they are active and have no zone. */
export function toPlacementNodes(nodes: readonly NewNode[]): PlacementNode[] {
  return nodes
    .map(({ storeId, nodeId, raft, http, grpc, zone = "", state = "active", isDead = false }) => {
      return { storeId, nodeId, raft, http, grpc, zone, state, isDead };
    })
    .sort((a, b) => (a.nodeId === b.nodeId ? a.storeId - b.storeId : a.nodeId < b.nodeId ? -1 : 1));
}

/** Returns version 0 for a new cluster. It does not depend on the order of `members`. */
export function initialTable(
  members: readonly NewNode[],
  shardCount: number,
  replicas: ReplicaCount,
  clusterId: string,
): PlacementTable {
  const nodes = toPlacementNodes(members);
  const all = storeIdsOf(nodes);
  const voters = replicas === "all" ? all : [];
  const leader = all[0] as StoreId;
  const empty = { version: 0, voters, learners: [], leaving: [], isMoving: false, leader };
  const shards = new Array<ShardAssignment>(shardCount).fill(empty);
  const table = { clusterId, version: 0, replicas, isPaused: false, nodes, shards };
  const layout = new ShardLayout(table, { announcementOf: () => blankAnnouncement });
  const assign = (shard: LayoutShard) => ({
    ...empty,
    voters: storeIdsOf(shard.voters),
    learners: storeIdsOf(shard.learners),
    leader: shard.leader.storeId,
  });
  return { ...table, shards: layout.shards.map(assign) };
}

/** Returns the moves that have yet to start, most urgent first, as if the table were not paused. */
export function planMoves(table: PlacementTable, peers: Announcements): PlannedMove[] {
  return movesOf(table, new ShardLayout({ ...table, isPaused: false }, peers));
}

function movesOf(table: PlacementTable, layout: ShardLayout): PlannedMove[] {
  const holding = new Set(table.shards.flatMap(holdersOf));
  const moves = table.shards.flatMap((current, shard): PlannedMove[] => {
    const goal = layout.shards[shard] as LayoutShard;
    const [voters, learners] = [storeIdsOf(goal.voters), storeIdsOf(goal.learners)];
    if (goal.isStalled || hasMembers(current, voters, learners)) return [];
    const [before, after] = [
      [...current.voters, ...current.learners],
      [...voters, ...learners],
    ];
    const [add, remove] = [without(after, before), without(before, after)];
    const removed = remove.map(layout.node);
    const applies: Record<MoveReason, boolean> = {
      repair:
        removed.some((node) => node.isDead && node.state !== "removing") ||
        remove.some((id) => goal.refusing.includes(id)),
      remove: removed.some((node) => node.state === "removing"),
      drain: removed.some((node) => node.state === "draining"),
      join: add.some((id) => !holding.has(id)),
      replicas: voters.length !== current.voters.length || table.replicas === "all",
      zone:
        largestZoneOf(current.voters.map(layout.node)) >
        Math.max(largestZoneOf(goal.voters), voters.length / 2),
      balance: true,
    };
    const reason = reasons.find((one) => applies[one]) as MoveReason;
    return [{ shard, reason, add, remove, voters, learners }];
  });
  return moves.sort((a, b) => reasons.indexOf(a.reason) - reasons.indexOf(b.reason));
}

/**
 * Returns the table after one step, or its argument if there is nothing to do. A step finishes moves,
 * starts further ones, sets preferred leaders, and drops removed nodes that hold nothing. The caller
 * commits the result as the next version.
 * @param concurrentMoves - the number of shards that may copy replicas at a time
 */
export function advanceTable(
  table: PlacementTable,
  peers: Announcements,
  concurrentMoves: number,
): PlacementTable {
  const shards = [...table.shards];
  for (const { storeId } of table.nodes) {
    for (const { shard, reachedVersion } of peers.announcementOf(storeId)?.led ?? []) {
      const current = shards[shard];
      if (!current?.isMoving || current.version !== reachedVersion) continue;
      shards[shard] = {
        ...current,
        joining: [],
        leaving: [],
        isMoving: false,
        startedAtMs: undefined,
      };
    }
  }
  const layout = new ShardLayout({ ...table, shards }, peers);
  startMoves({ ...table, shards }, layout, concurrentMoves);
  for (const [id, current] of shards.entries()) {
    const leader = layout.shards[id]?.leader.storeId as StoreId;
    if (leader !== current.leader && current.voters.includes(leader)) {
      shards[id] = { ...current, leader };
    }
  }
  const holding = new Set(shards.flatMap(holdersOf));
  const nodes = table.nodes.filter((n) => n.state !== "removing" || holding.has(n.storeId));
  const isSame = shards.every((shard, id) => shard === table.shards[id]);
  return isSame && nodes.length === table.nodes.length ? table : { ...table, nodes, shards };
}

/** Starts the moves that the bounds allow, by changing `table.shards`. */
function startMoves(
  table: PlacementTable & { readonly shards: ShardAssignment[] },
  layout: ShardLayout,
  concurrentMoves: number,
): void {
  const { shards } = table;
  const isUp = (id: StoreId) => layout.node(id).isConnected;
  const reserved = reservedStoresOf(table);
  const staysUp = (id: StoreId) => isUp(id) && !reserved.includes(id);
  // A move that is stuck copies nothing, and must not block the others.
  const cannotReceive = (id: StoreId, shard: number) =>
    layout.cannotReceive(layout.shards[shard] as LayoutShard, layout.node(id));
  const isCopying = ({ joining = [] }: ShardAssignment, id: number) =>
    joining.length > 0 &&
    joining.every((one) => isUp(one) && !layout.node(one).isDiskFull && !cannotReceive(one, id)) &&
    !layout.shards[id]?.isStalled &&
    !layout.shards[id]?.hasObstacle;
  const copying = new Map([...shards.entries()].filter(([id, shard]) => isCopying(shard, id)));
  const isBusy = (id: StoreId, others: readonly ShardAssignment[]) =>
    others.filter(({ joining }) => joining?.includes(id)).length >= constants.movesPerNode;
  const holdsAnother = (id: StoreId, own: ShardAssignment) =>
    shards.some(
      (shard) =>
        shard !== own &&
        (shard.voters.includes(id) || shard.learners.includes(id)) &&
        !shard.joining?.includes(id),
    );

  for (const { shard, reason, voters, learners: standbys, remove } of movesOf(table, layout)) {
    if (isBeginning(table, shard)) continue;
    const current = shards[shard] as ShardAssignment;
    // A node keeps its last replica as a standby until the next one is complete.
    const last = remove.filter(
      (id) => layout.node(id).isActive && !cannotReceive(id, shard) && !holdsAnother(id, current),
    );
    const learners = [...standbys, ...without(last, current.joining ?? [])];
    if (hasMembers(current, voters, learners)) continue;
    if (
      table.isPaused &&
      reason !== "join" &&
      !remove.some((id) => layout.node(id).state === "removing")
    )
      continue;
    // New voters without a majority would stop the shard. Its leader votes until it has a successor.
    const leaders = without([...current.voters, ...current.leaving], voters).filter(isUp);
    const quorums = [voters, ...leaders.map((id) => [...voters, id])];
    if (!quorums.every((quorum) => hasMajority(quorum, staysUp))) continue;
    const next = reassign(current, voters, learners, table.version + 1);
    // With `all`, a node joins or leaves every shard at once.
    const isImmediate = table.replicas === "all" && reason !== "replicas";
    const isRetarget = remove.some(
      (id) => !layout.node(id).isActive || layout.node(id).isDiskFull || cannotReceive(id, shard),
    );
    if (current.isMoving && !isImmediate && !isRetarget && table.replicas !== "all") continue;
    const others = [...copying].flatMap(([id, other]) => (id === shard ? [] : [other]));
    const isFull =
      others.length >= concurrentMoves || next.joining?.some((id) => isBusy(id, others));
    if (isCopying(next, shard) && isFull && !isImmediate) continue;
    shards[shard] = next;
    if (isCopying(next, shard)) copying.set(shard, next);
  }
}

function reassign(
  current: ShardAssignment,
  voters: readonly StoreId[],
  learners: readonly StoreId[],
  version: number,
): ShardAssignment {
  const members = [...voters, ...learners];
  const isJoining = (id: StoreId) =>
    current.joining?.includes(id) ||
    !(current.voters.includes(id) || (current.learners.includes(id) && learners.includes(id)));
  const leaving = without(holdersOf(current), members);
  const leader = voters.includes(current.leader) ? current.leader : (voters[0] as StoreId);
  const joining = members.filter(isJoining);
  return { ...current, version, voters, learners, joining, leaving, isMoving: true, leader };
}

function hasMembers(
  shard: ShardAssignment,
  voters: readonly StoreId[],
  learners: readonly StoreId[],
) {
  const isSame = (a: readonly StoreId[], b: readonly StoreId[]) =>
    a.length === b.length && a.every((id) => b.includes(id));
  return isSame(shard.voters, voters) && isSame(shard.learners, learners);
}

function largestZoneOf(voters: readonly LayoutNode[]): number {
  return Math.max(...voters.map((a) => voters.filter((b) => a.domain === b.domain).length));
}

const storeIdsOf = (nodes: readonly Pick<GroupMember, "storeId">[]) =>
  nodes.map(({ storeId }) => storeId);
