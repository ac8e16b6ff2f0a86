/** The format of the placement table in shard 0, in the file of each node and between nodes: JSON. */
import { DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { holdersOf, type PlacementNode, type PlacementTable } from "./table.ts";

export function encodeTable(table: PlacementTable): Buffer {
  return Buffer.from(JSON.stringify(table));
}

/** @throws DecodeError unless the bytes are a valid table */
export function decodeTable(bytes: Buffer): PlacementTable {
  try {
    const table = JSON.parse(bytes.toString()) as PlacementTable;
    const field = invalidFieldOf(table);
    if (field === null) return table;
    throw new Error(`invalid ${field}`);
  } catch (error) {
    throw new DecodeError(`placement table: ${(error as Error).message}`);
  }
}

const isVersion = (value: number) => Number.isSafeInteger(value) && value >= 0;

/** Returns the first field that breaks a rule of table.ts, or null. */
export function invalidFieldOf(table: PlacementTable): string | null {
  const { nodes, shards } = table;
  if (typeof table.clusterId !== "string") return "clusterId";
  if (!isVersion(table.version)) return "version";
  if (![1, 3, 5, "all"].includes(table.replicas)) return "replicas";
  if (typeof table.isPaused !== "boolean") return "isPaused";
  if (!isVersion(table.bytesPerSecond ?? 0)) return "bytesPerSecond";
  const ids = new Set(nodes.map(({ storeId }) => storeId));
  if (ids.size !== nodes.length || !nodes.every(isValidNode)) return "nodes";
  if (shards.length === 0 || shards.length > constants.shards) return "shards";
  if (table.incarnations?.some(({ id, shard }) => !isVersion(id) || !shards[shard]))
    return "incarnations";
  if (table.stopReservations?.some(({ untilMs }) => !Number.isFinite(untilMs)))
    return "stopReservations";
  const index = shards.findIndex((shard) => {
    const holders = holdersOf(shard);
    return !(
      isVersion(shard.version) &&
      typeof shard.isMoving === "boolean" &&
      [shard.voters, shard.learners, shard.leaving, shard.refusals ?? []].every(Array.isArray) &&
      shard.voters.includes(shard.leader) &&
      new Set(holders).size === holders.length &&
      [...holders, ...(shard.joining ?? [])].every((id) => ids.has(id))
    );
  });
  return index < 0 ? null : `shards[${index}]`;
}

function isValidNode({ storeId, nodeId, raft, http, grpc, zone, state, isDead }: PlacementNode) {
  return (
    Number.isSafeInteger(storeId) &&
    storeId > 0 &&
    [nodeId, raft, http, grpc, zone].every((text) => typeof text === "string") &&
    ["active", "draining", "removing"].includes(state) &&
    typeof isDead === "boolean"
  );
}
