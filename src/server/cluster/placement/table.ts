/**
 * The placement table: the nodes of the cluster, and for each shard the nodes that hold it.
 *
 * The table states intent, and each shard's Raft membership remains the authority for quorums. A
 * move has three steps:
 * 1. The controller changes a shard's assignment, and lists the former members as `leaving`.
 * 2. The new nodes open empty replicas, and the shard's leader changes the group's membership.
 * 3. The leader reports that the membership is final, and the controller clears `leaving`. Only then
 *    do the former members delete their replicas.
 * Every step is derived from the table alone, so a move resumes after any crash.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import type { GroupMember } from "../../../engine/shard/replication/members.ts";
import type { CopyRefusal } from "../../../engine/shard/replication/snapshot-sender.ts";

/** The number of voters of each shard. With "all", every node holds every shard. */
export type ReplicaCount = 1 | 3 | 5 | "all";

/**
 * - active: it takes its share of replicas
 * - draining: an operator has requested that it holds no replica
 * - removing: like draining, and it leaves the table once it holds none
 */
export type PlacementNodeState = "active" | "draining" | "removing";

export interface PlacementNode extends GroupMember {
  /** The failure domain; "" if the node has none. */
  readonly zone: string;
  readonly state: PlacementNodeState;
  /** Whether it has been unreachable for so long that its replicas are rebuilt elsewhere. */
  readonly isDead: boolean;
}

/** Every member of the shard's Raft group is in one of the three lists, which are disjoint. */
export interface ShardAssignment {
  /** The table version at which `voters` or `learners` last changed. */
  readonly version: number;
  readonly voters: readonly StoreId[];
  /** Standby replicas: of a node that would make the number of voters even, or hold no shard. */
  readonly learners: readonly StoreId[];
  /** Nodes that may still be members, and must keep their replicas. */
  readonly leaving: readonly StoreId[];
  /** The members that the current move adds or promotes. Empty if absent. */
  readonly joining?: readonly StoreId[];
  /** Whether the group's membership may still differ from `voters` and `learners`. */
  readonly isMoving: boolean;
  /** When the move in progress began, by the controller's wall clock. A new target does not reset it. */
  readonly startedAtMs?: number | undefined;
  /** The nodes that have refused a copy, which are avoided until a wall time (refusals.ts). */
  readonly refusals?: readonly (CopyRefusal & { readonly untilMs: number })[] | undefined;
  /** The preferred leader, which is one of `voters`. */
  readonly leader: StoreId;
}

/** The Raft group with which a shard continues after a recovery (server/cluster/recovery/). */
export interface Incarnation {
  /** The table version that began it. A shard's original group has the id 0. */
  readonly id: number;
  readonly shard: number;
  readonly source: "replica" | "backup" | "empty";
  /** The store that begins the group, and its node. */
  readonly firstVoter: StoreId;
  readonly nodeId: string;
  /** The id of the incarnation that the source belongs to; for a backup, the one that was lost. */
  readonly follows: number;
  /** The last log entry of the source. */
  readonly lastIndex: number;
  readonly lastTerm: number;
  /** The source has no write from after this time, Unix ms. */
  readonly lastWriteMs: number;
  /** The source has every write that was acknowledged before this time, Unix ms. */
  readonly completeMs: number;
  readonly beganMs: number;
  /** See `TokenBounds.minToken`. */
  readonly minToken: number;
}

/** A permission to stop a node, which counts as stopped while it lasts (stop-reservations.ts). */
export interface StopReservation {
  readonly nodeId: string;
  /** Who may renew or release it. Without one, it can only be released by force. */
  readonly holder?: string | undefined;
  /** The node has restarted once all its processes have started after this time, Unix ms. */
  readonly startedByMs: number;
  readonly untilMs: number;
}

export interface PlacementTable {
  /** A table of another cluster, as in a restored store, is ignored. */
  readonly clusterId: string;
  /**
   * Increases with every change. Version 0 is not stored: each node derives it from its
   * configuration and its replicas, until shard 0 holds a table.
   */
  readonly version: number;
  readonly replicas: ReplicaCount;
  /**
   * Whether no further move starts, except to remove a node or to give a new one its first replica.
   * Moves in progress finish.
   */
  readonly isPaused: boolean;
  /** Replaces every node's `placement.bytesPerSecond`, once an operator has set it. */
  readonly bytesPerSecond?: number;
  /** Ordered by node id. An id occurs twice while a node replaces its store. */
  readonly nodes: readonly PlacementNode[];
  /** By shard number. */
  readonly shards: readonly ShardAssignment[];
  /** The current ones of the shards that have been recovered. */
  readonly incarnations?: readonly Incarnation[];
  /**
   * The stores that were unreachable when a shard of theirs was recovered. They get the table even
   * after their removal, so that they stop their replicas.
   */
  readonly fenced?: readonly GroupMember[];
  /** At most one per node. The controller drops those that have ended. */
  readonly stopReservations?: readonly StopReservation[];
}

export function incarnationOf(table: PlacementTable, shard: number): Incarnation | undefined {
  return table.incarnations?.find((one) => one.shard === shard);
}

/**
 * Returns whether a recovery has replaced an incarnation. That may have the higher id, if it was
 * begun by a table that has lost against a concurrent recovery of shard 0.
 */
export function isReplaced(table: PlacementTable, shard: number, id: number): boolean {
  return id !== (incarnationOf(table, shard)?.id ?? 0) && id <= table.version;
}

/** Returns whether a shard is being recovered, and its first voter has yet to report that it serves. */
export function isBeginning(table: PlacementTable, shard: number): boolean {
  const { isMoving = false, version } = table.shards[shard] ?? {};
  return isMoving && version === incarnationOf(table, shard)?.id;
}

/**
 * Returns the number of voters that a shard should have. Nothing is repaired without the table, so
 * shard 0 has five instead of three where the active nodes allow it. Zones take precedence: it keeps
 * three if one zone would hold a majority of five voters, but not of three.
 * @param canHold - excludes the nodes that cannot take the shard, such as those without space
 */
export function replicasOfShard(
  { replicas, nodes }: PlacementTable,
  shard: number,
  canHold: (storeId: StoreId) => boolean = () => true,
): ReplicaCount {
  if (shard !== 0 || replicas !== 3) return replicas;
  const active = nodes.filter((n) => n.state === "active" && !n.isDead && canHold(n.storeId));
  const zones = active.map(({ zone, storeId }) => zone || storeId);
  const distinct = new Set(zones);
  // Each zone may have two of five voters.
  const seconds = [...distinct].filter((zone) => zones.indexOf(zone) !== zones.lastIndexOf(zone));
  const places = distinct.size + seconds.length;
  return (distinct.size < 3 ? active.length : places) >= 5 ? 5 : 3;
}

/** Returns the nodes that must keep a replica of the shard. */
export function holdersOf({ voters, learners, leaving }: ShardAssignment): readonly StoreId[] {
  return [...voters, ...learners, ...leaving];
}

/** Returns the voters from before the move in progress, if there is one. */
export function formerVotersOf({ voters, joining = [], leaving }: ShardAssignment): StoreId[] {
  return [...without(voters, joining), ...leaving];
}

export function without(ids: readonly StoreId[], others: readonly StoreId[]): readonly StoreId[] {
  return ids.filter((id) => !others.includes(id));
}

/** Returns the stores of the nodes whose stop is reserved. */
export function reservedStoresOf({ nodes, stopReservations = [] }: PlacementTable): StoreId[] {
  const reserved = nodes.filter((node) =>
    stopReservations.some((one) => one.nodeId === node.nodeId),
  );
  return reserved.map(({ storeId }) => storeId);
}

/** Returns whether a store is one of the table's nodes. */
export function isListed({ nodes }: PlacementTable, storeId: StoreId): boolean {
  return nodes.some((node) => node.storeId === storeId);
}

/** Returns whether only stores with this node id hold the shard. */
export function isSoleHolder(table: PlacementTable, shard: number, nodeId: string): boolean {
  const assignment = table.shards[shard];
  const isOwn = (id: StoreId) => table.nodes.some((n) => n.storeId === id && n.nodeId === nodeId);
  return assignment !== undefined && holdersOf(assignment).every(isOwn);
}
