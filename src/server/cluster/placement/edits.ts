/**
 * The changes that operators and joining nodes make to the placement table. They state intent, and
 * the controller derives the moves. Each is pure and idempotent, returns its argument if nothing
 * changes, and throws QueueError not_found for an unknown node or invalid_argument for a refusal.
 */

import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { hasMajority } from "../../../common/base/majority.ts";
import type { ClusterMap, PlacementStore } from "./cluster-map.ts";
import type { Announcements } from "./layout.ts";
import { type NewNode, toPlacementNodes } from "./planner.ts";
import {
  formerVotersOf,
  holdersOf,
  incarnationOf,
  type PlacementNode,
  type PlacementTable,
  type ReplicaCount,
} from "./table.ts";

/**
 * Applies an edit to the current table, commits the result and adopts it.
 * @throws QueueError what the edit or the store throws; no_leader before the first table is stored;
 *   overloaded if other changes keep winning
 */
export async function editTable(
  store: PlacementStore,
  map: Pick<ClusterMap, "table" | "adopt">,
  edit: (table: PlacementTable) => PlacementTable | Promise<PlacementTable>,
): Promise<PlacementTable> {
  for (let attempt = 0; attempt < constants.placementEditAttempts; attempt++) {
    const stored = await store.read();
    if (stored) map.adopt(stored);
    // This node's table is ahead if shard 0 was restored.
    const current = stored && stored.version >= (map.table?.version ?? 0) ? stored : map.table;
    if (!current || current.version === 0) {
      const text = "the leader of shard 0 has not stored the placement table yet";
      throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
    }
    const edited = await edit(current);
    if (edited === current) return current;
    const next = { ...edited, version: current.version + 1 };
    if (!(await store.write(next, stored?.version ?? 0))) continue;
    map.adopt(next);
    return next;
  }
  throw new QueueError("overloaded", "the placement table is busy", { retryAfterSeconds: 1 });
}

/** Adds a node. For a listed store, it updates the addresses and cancels a removal. */
export function addNode(table: PlacementTable, node: NewNode): PlacementTable {
  const { nodeId, storeId } = node;
  const others = table.nodes.filter((other) => other.storeId !== storeId);
  if (others.some((other) => other.nodeId === nodeId && other.state !== "removing")) {
    throw refusal(`a node ${nodeId} with another store is a member; remove it first`);
  }
  if (others.length < table.nodes.length) {
    const updated = updateNode(table, node);
    const isRemoving = (one: PlacementNode) => one.storeId === storeId && one.state === "removing";
    return changeNodes(updated, isRemoving, { state: "active" });
  }
  const max = table.replicas === "all" ? constants.memberChanges : constants.peers;
  if (others.filter(({ state }) => state !== "removing").length >= max) {
    throw refusal(`a cluster with replicas ${table.replicas} has at most ${max} nodes`);
  }
  return { ...table, nodes: toPlacementNodes([...others, node]) };
}

/**
 * Adds a node's new store, and removes its former ones.
 * @param ownShard - a shard that the new store has created or restored by itself, as a hash-routed
 *   node does. The new store takes it over if the former store was its only voter.
 */
export function replaceStore(table: PlacementTable, node: NewNode, ownShard = -1): PlacementTable {
  const { nodeId, storeId } = node;
  const isFormer = (other: PlacementNode) => other.nodeId === nodeId && other.storeId !== storeId;
  const former = table.nodes.filter(isFormer).map((other) => other.storeId);
  if (former.length === 0) return addNode(table, node);
  const version = table.version + 1;
  // The new store has no incarnation, so in a shard that has been recovered it begins another one.
  const isMoving = incarnationOf(table, ownShard) !== undefined;
  const shards = table.shards.map((shard, id) => {
    const isLost = !shard.isMoving && shard.voters.every((voter) => former.includes(voter));
    if (!isLost) return shard;
    if (id !== ownShard) {
      throw refusal(`the former store of ${nodeId} has the only copy of shard ${id}; restore it`);
    }
    return { ...shard, version, voters: [storeId], learners: [], leader: storeId, isMoving };
  });
  const isSame = shards.every((shard, id) => shard === table.shards[id]);
  const begun = { id: version, firstVoter: storeId, nodeId, source: "replica" } as const;
  const incarnations = table.incarnations?.map((one) =>
    one.shard === ownShard ? { ...one, ...begun, lastIndex: 0, lastTerm: 0, completeMs: 0 } : one,
  );
  const taken = isSame ? table : { ...table, shards, ...(incarnations && { incarnations }) };
  return addNode(changeNodes(taken, isFormer, { state: "removing" }), node);
}

/** Updates the addresses of a listed store. */
export function updateNode(table: PlacementTable, node: NewNode): PlacementTable {
  const { storeId, nodeId, raft, http, grpc } = node;
  const isNode = (other: PlacementNode) => other.storeId === storeId && other.nodeId === nodeId;
  if (!table.nodes.some(isNode)) throw new QueueError("not_found", `no member ${nodeId}`);
  return changeNodes(table, isNode, { raft, http, grpc });
}

/** Moves all replicas off a node. It is refused if that would leave a shard with too few. */
export function drainNode(table: PlacementTable, nodeId: string): PlacementTable {
  const isTarget = (node: PlacementNode) => node.nodeId === nodeId && node.state === "active";
  if (!storesOf(table, nodeId).some(isTarget)) return table;
  const needed = table.replicas === "all" ? 1 : table.replicas;
  const left = successorsOf(table, nodeId);
  if (left < needed) {
    const advice = needed > 1 ? "add a node or lower replicas first" : "add a node first";
    throw refusal(
      `draining ${nodeId} needs ${needed} other active nodes, but there are ${left}; ${advice}`,
    );
  }
  return changeNodes(table, isTarget, { state: "draining" });
}

/** Cancels a drain or an unfinished removal. */
export function undrainNode(table: PlacementTable, nodeId: string): PlacementTable {
  const stores = storesOf(table, nodeId);
  // A replaced store must not return.
  const kept = stores.length === 1 ? stores : stores.filter(({ state }) => state !== "removing");
  return changeNodes(table, (node) => kept.includes(node), { state: "active" });
}

/**
 * Drains a node and then removes it. Shards shrink if fewer than `replicas` nodes remain. It is
 * refused for the last node, and for an unreachable one with a shard of which no voter is reachable.
 */
export function removeNode(
  table: PlacementTable,
  nodeId: string,
  peers: Announcements,
): PlacementTable {
  const stores = storesOf(table, nodeId);
  if (successorsOf(table, nodeId) === 0) throw refusal("the last voter cannot be removed");
  const lost = table.shards.findIndex((shard) => {
    const members = formerVotersOf(shard);
    const isHeld = stores.some(({ storeId }) => members.includes(storeId));
    return isHeld && members.every((id) => !peers.announcementOf(id));
  });
  if (lost >= 0) {
    throw refusal(
      `${nodeId} cannot be reached, and no other copy of shard ${lost} can; start it, or run quorumq placement recover`,
    );
  }
  return changeNodes(table, (node) => node.nodeId === nodeId, { state: "removing" });
}

/**
 * Returns the shards that keep an unreachable node listed after its removal, because they have no
 * majority without it. It can thus still return and restore them. The result is empty while
 * the node has any other replica.
 */
export function shardsAwaiting(
  { shards }: PlacementTable,
  { storeId, state }: PlacementNode,
  peers: Announcements,
): number[] {
  if (state !== "removing" || peers.announcementOf(storeId)) return [];
  const held = [...shards.entries()].filter(([, shard]) => holdersOf(shard).includes(storeId));
  const isUp = (id: StoreId) => peers.announcementOf(id) !== null;
  const areLost = held.every(([, shard]) => !hasMajority(formerVotersOf(shard), isUp));
  return areLost ? held.map(([id]) => id) : [];
}

/** Sets the number of voters. With too few nodes, shards grow as nodes are added. */
export function setReplicas(table: PlacementTable, replicas: ReplicaCount): PlacementTable {
  const max = constants.memberChanges;
  if (replicas === "all" && table.nodes.length > max) {
    throw refusal(`all allows at most ${max} nodes`, "replicas");
  }
  return replicas === table.replicas ? table : { ...table, replicas };
}

export function setPaused(table: PlacementTable, isPaused: boolean): PlacementTable {
  return isPaused === table.isPaused ? table : { ...table, isPaused };
}

/** Sets the rate at which each node sends snapshots; 0 is unlimited. */
export function setMoveRate(table: PlacementTable, bytesPerSecond: number): PlacementTable {
  const min = constants.moveBytesPerSecondMin;
  if (bytesPerSecond > 0 && bytesPerSecond < min) {
    throw refusal(`must be at least ${min}, or 0 for no limit`, "bytesPerSecond");
  }
  return bytesPerSecond === table.bytesPerSecond ? table : { ...table, bytesPerSecond };
}

/** Ends the reservation of a node's stop. */
export function releaseStop(table: PlacementTable, nodeId: string): PlacementTable {
  storesOf(table, nodeId);
  const { stopReservations: all = [] } = table;
  const stopReservations = all.filter((one) => one.nodeId !== nodeId);
  return stopReservations.length === all.length ? table : { ...table, stopReservations };
}

function storesOf(table: PlacementTable, nodeId: string): readonly PlacementNode[] {
  const stores = table.nodes.filter((node) => node.nodeId === nodeId);
  if (stores.length === 0) throw new QueueError("not_found", `no member ${nodeId}`);
  return stores;
}

/** Returns the number of other nodes that can take a node's replicas. */
function successorsOf({ nodes }: PlacementTable, nodeId: string): number {
  return nodes.filter((n) => n.nodeId !== nodeId && n.state === "active" && !n.isDead).length;
}

function changeNodes(
  table: PlacementTable,
  isTarget: (node: PlacementNode) => boolean,
  change: Partial<PlacementNode>,
): PlacementTable {
  const keys = Object.keys(change) as (keyof PlacementNode)[];
  const differs = (node: PlacementNode) =>
    isTarget(node) && keys.some((k) => node[k] !== change[k]);
  if (!table.nodes.some(differs)) return table;
  return { ...table, nodes: table.nodes.map((n) => (differs(n) ? { ...n, ...change } : n)) };
}

function refusal(reason: string, field = "id"): QueueError {
  return new QueueError("invalid_argument", `${field}: ${reason}`, { field });
}
