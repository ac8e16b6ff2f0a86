/**
 * The header file, which identifies a shard directory. It is written at creation and checked at
 * every start, so a node never serves another node's data, or its own with another shard count.
 */
import { type ShardId, type StoreId, toShardId, toStoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import { formatVersion } from "./directory-format.ts";
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

/** The identity shared by all shards in a node's data directory. */
export interface StoreIdentity {
  /** 32 hex digits, the same on all nodes of a cluster. */
  readonly clusterId: string;
  /** The node's name. */
  readonly nodeId: string;
  /** The replica's Raft id: random, created with the directory, and unique to it. */
  readonly storeId: StoreId;
  /** The number of shards in the task id space, 1..256. */
  readonly shardCount: number;
  /** The list hashRouting.nodes of the hash-routed mode, `id=host:port` each; empty in other modes. */
  readonly clusterNodes: readonly string[];
}

export interface ShardHeader extends StoreIdentity {
  readonly shard: ShardId;
}

export function writeHeader(files: Files, directory: string, header: ShardHeader): void {
  writeSealedFile(files, directory, "header", formatVersion, header);
}

/**
 * Reads and checks the header of a shard directory.
 * @throws StorageError missing, corrupt, unsupported_format, io
 */
export function readHeader(files: Files, directory: string): ShardHeader {
  const content = readSealedFile(files, directory, "header", formatVersion);
  const identity = parseIdentity(content);
  const shard = identity && (content as { readonly shard?: unknown }).shard;
  if (!identity || !isCount(shard, constants.shards - 1)) {
    throw new StorageError("corrupt", `${directory}/header: a field is missing or malformed`);
  }
  return { ...identity, shard: toShardId(shard) };
}

/** Returns the identity in the content of a file; undefined if it is malformed. */
export function parseIdentity(content: unknown): StoreIdentity | undefined {
  if (typeof content !== "object" || content === null) return undefined;
  const fields = content as Readonly<Record<string, unknown>>;
  const { clusterId, nodeId, storeId, shardCount, clusterNodes } = fields;
  if (typeof clusterId !== "string" || typeof nodeId !== "string") return undefined;
  if (!isCount(storeId, Number.MAX_SAFE_INTEGER) || !isCount(shardCount, constants.shards)) {
    return undefined;
  }
  if (!isStringList(clusterNodes)) return undefined;
  return { clusterId, nodeId, storeId: toStoreId(storeId), shardCount, clusterNodes };
}

function isCount(value: unknown, max: number): value is number {
  return typeof value === "number" && Number.isSafeInteger(value) && value >= 0 && value <= max;
}

function isStringList(value: unknown): value is string[] {
  return Array.isArray(value) && value.every((item) => typeof item === "string");
}
