/**
 * The file `<root>/cluster`, which records the cluster of a data directory. It is written when
 * the node bootstraps or joins a cluster. Only `soleBootstrap` and `isNew` change afterwards.
 */
import { constants } from "../../common/base/constants/index.ts";
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

const version = 1;
const name = "cluster";

export interface InitialMember {
  readonly storeId: number;
  readonly nodeId: string;
  readonly raft: string;
  readonly http: string;
  readonly grpc: string;
}

export interface ClusterFile {
  /** 32 hex digits. */
  readonly clusterId: string;
  /** The initial voters; empty if the node joined later and starts from a snapshot. */
  readonly initialMembers: readonly InitialMember[];
  /** The encoded placement table at bootstrap; absent unless the node was bootstrapped with it. */
  readonly table?: string;
  /** Present if the node bootstrapped the cluster alone, from existing data (server/cluster/split-brain.ts). */
  readonly soleBootstrap?: SoleBootstrap;
  /** Whether the node joined with an empty store, and has not been ready since. */
  readonly isNew?: boolean;
}

/** What a node that bootstrapped its cluster alone knows about other nodes, by node id. */
export interface SoleBootstrap {
  /** The nodes that are or were members. */
  readonly joined: readonly string[];
  /** The nodes that were last seen in another cluster. */
  readonly foreign: readonly string[];
}

/** Returns the file of a new cluster whose only member has existing data. */
export function bootstrappedAlone(clusterId: string, self: InitialMember): ClusterFile {
  return { clusterId, initialMembers: [self], soleBootstrap: { joined: [], foreign: [] } };
}

/** Deletes the file, if any. The caller syncs the directory. */
export function removeClusterFile(files: Files, root: string): void {
  files.removeSync(`${root}/${name}`);
}

/** Writes the file durably. @throws StorageError io */
export function writeClusterFile(files: Files, root: string, content: ClusterFile): void {
  writeSealedFile(files, root, name, version, content);
  files.syncDirectorySync(root);
}

/** Returns null if there is no such file. @throws StorageError corrupt, unsupported_format, io */
export function readClusterFile(files: Files, root: string): ClusterFile | null {
  if (!files.existsSync(`${root}/${name}`)) return null;
  const content = readSealedFile(files, root, name, version, constants.placementFileBytes);
  if (!isClusterFile(content)) {
    throw new StorageError("corrupt", `${root}/${name}: a field is missing or malformed`);
  }
  return content;
}

function isClusterFile(content: unknown): content is ClusterFile {
  if (typeof content !== "object" || content === null) return false;
  const { clusterId, initialMembers } = content as Readonly<Record<string, unknown>>;
  return (
    typeof clusterId === "string" &&
    Array.isArray(initialMembers) &&
    initialMembers.every(isInitialMember)
  );
}

function isInitialMember(value: unknown): value is InitialMember {
  if (typeof value !== "object" || value === null) return false;
  const { storeId, nodeId, raft, http, grpc } = value as Readonly<Record<string, unknown>>;
  const hasStrings = [nodeId, raft, http, grpc].every((text) => typeof text === "string");
  return hasStrings && typeof storeId === "number" && Number.isSafeInteger(storeId);
}
