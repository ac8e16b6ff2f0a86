/** What a node knows about the whole cluster: the placement table, and the status of each node. */
import type { StoreId } from "../../../common/base/brand.ts";
import type {
  CopyRefusal,
  SnapshotStatus,
} from "../../../engine/shard/replication/snapshot-sender.ts";
import {
  isListed,
  isReplaced,
  isSoleHolder,
  type PlacementNode,
  type PlacementTable,
} from "./table.ts";

/** A shard that a node leads. */
export interface LedShard {
  readonly shard: number;
  readonly term: number;
  /** The `ShardAssignment.version` that the group's final membership equals; 0 if it equals none. */
  readonly reachedVersion: number;
  /** The size of its store, rounded up; absent or 0 if it is not known. */
  readonly bytes?: number | undefined;
  readonly transfer?: SnapshotStatus["transfer"];
  /** The members that do not take their copy. */
  readonly refusals?: readonly CopyRefusal[] | undefined;
  /** What else keeps the leader from finishing a move. */
  readonly obstacle?: string | undefined;
  /** See `Incarnation.id`; absent for 0. */
  readonly incarnation?: number | undefined;
}

/** What a node announces to its peers, when they connect and whenever it changes. */
export interface NodeAnnouncement {
  /** The version of the newest table that the node has. */
  readonly tableVersion: number;
  readonly zone: string;
  /** Whether its disk has no space for another replica. */
  readonly isDiskFull: boolean;
  /** The free space above the disk's reserve, rounded down; absent if it is not known. */
  readonly spareBytes?: number | undefined;
  readonly led: readonly LedShard[];
}

/** Rounds a size to five significant bits, so that an announcement seldom changes with it. */
export function coarseBytes(bytes: number, round: (value: number) => number): number {
  const unit = 2 ** Math.max(0, Math.floor(Math.log2(bytes)) - 4);
  return round(bytes / unit) * unit;
}

/**
 * Returns by shard what its leader announces. A deposed one may still do so, so the highest term wins.
 * @param nodes - the candidates, which may include stores that the table does not list
 */
export function leadersOf(
  table: PlacementTable,
  peers: Pick<ClusterMap, "announcementOf">,
  nodes: Iterable<Pick<PlacementNode, "storeId" | "nodeId">> = table.nodes,
) {
  const leaders = new Map<number, LedShard & { readonly storeId: StoreId }>();
  for (const { storeId, nodeId } of nodes) {
    const isMember = isListed(table, storeId);
    for (const led of peers.announcementOf(storeId)?.led ?? []) {
      const { shard, term, incarnation = 0 } = led;
      // The node has yet to learn that the shard was recovered without it.
      if (isMember && isReplaced(table, shard, incarnation)) continue;
      // A store that is not listed may have created an empty shard in place of one that exists.
      if (!isMember && !isSoleHolder(table, shard, nodeId)) continue;
      if (term > (leaders.get(shard)?.term ?? -1)) leaders.set(shard, { ...led, storeId });
    }
  }
  return leaders;
}

/** Stands for a healthy node that has announced nothing, as in a plan. */
export const blankAnnouncement: NodeAnnouncement = {
  tableVersion: 0,
  zone: "",
  isDiskFull: false,
  led: [],
};

export interface ClusterMap {
  /** The newest table that this node has seen; null until it has joined. Its version only grows. */
  readonly table: PlacementTable | null;
  /** Adopts a committed table if it is newer: stores it durably, and passes it on to the peers. */
  adopt(table: PlacementTable): void;
  /** Returns the last announcement of a connected node or of this one, and otherwise null. */
  announcementOf(storeId: StoreId): NodeAnnouncement | null;
  /**
   * Subscribes to changes of the table, of announcements and of connections. Returns a function that
   * unsubscribes.
   */
  onChange(listener: () => void): () => void;
}

/** The replicated table in shard 0. Methods reject with QueueError: no_leader, upgrading and so on. */
export interface PlacementStore {
  /** Reads the table linearizably. Resolves with null if this cluster has not stored one yet. */
  read(): Promise<PlacementTable | null>;
  /**
   * Commits a table with a higher version than the stored one.
   * @param storedVersion - the version that `read` returned, or 0 for null
   * @returns false if another change was committed first
   */
  write(table: PlacementTable, storedVersion: number): Promise<boolean>;
}
