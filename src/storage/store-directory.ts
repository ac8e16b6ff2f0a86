/**
 * A node's data directory:
 *
 *     <root>/lock/                 held open by the running process
 *     <root>/shard-<n>/header      the owner's identity, written once
 *                      vote fence  rewritten in place
 *                      current     names the current generation
 *                      db-<g>/     the store
 *
 * Creation is atomic. Every shard is first built as shard-<n>.new, and renaming starts only when
 * all of them are synced. A crash thus leaves either no shard (start over), or some renamed and the
 * rest complete (finish renaming). A shard that is missing in any other way was lost and is never
 * recreated.
 */
import { type ShardId, toStoreId } from "../base/brand.ts";
import type { Random } from "../base/effects.ts";
import { generationPath, readCurrent, writeCurrent } from "./current-file.ts";
import { initFenceFile } from "./fence-file.ts";
import type { Files } from "./files.ts";
import { type FilesystemSupport, filesystemKind } from "./filesystem-kind.ts";
import { readHeader, type ShardHeader, type StoreIdentity, writeHeader } from "./header-file.ts";
import { type Kv, StorageError } from "./kv.ts";
import { initVoteFile } from "./vote-file.ts";

/** The configured identity. A directory that does not match it is rejected. */
export interface DirectoryExpectation {
  readonly nodeId: string;
  readonly shardCount: number;
  /** hashRouting.nodes of the hash-routed mode, else empty. */
  readonly clusterNodes: readonly string[];
}

export interface DataDirectoryOptions {
  readonly root: string;
  /** The shards on this node: all of them, or its own one in the hash-routed mode. */
  readonly shards: readonly ShardId[];
  readonly expect: DirectoryExpectation;
  /** Whether a new directory gets its own cluster id (the default), or waits to join a cluster. */
  readonly standalone?: boolean;
  /** Whether to initialize the directory if it is empty. */
  readonly create: boolean;
  /** Whether to accept filesystems that lose data on a power failure, for development and tests. */
  readonly allowUnsafeFilesystem: boolean;
}

export interface DataDirectoryDeps {
  readonly files: Files;
  readonly random: Random;
  /** Opens a store, as createLevelKv does. */
  readonly openStore: (path: string, options: { readonly createIfMissing: boolean }) => Promise<Kv>;
}

export interface DataDirectory {
  readonly identity: StoreIdentity;
  /** Whether this call created it. */
  readonly isNew: boolean;
  readonly filesystem: FilesystemSupport;
  /** In the order of `options.shards`. */
  readonly shards: readonly ShardDirectory[];
  /** Releases the lock. All stores in the directory must be closed. */
  release(): Promise<void>;
}

export interface ShardDirectory {
  readonly shard: ShardId;
  readonly identity: StoreIdentity;
  /** The directory that holds vote, fence, header and current. */
  readonly path: string;
  /** 1 or more. */
  readonly generation: number;
  /** The path of the current store. It exists, so open it without `createIfMissing`. */
  readonly kvPath: string;
}

/**
 * Locks and opens a node's data directory, creating it if necessary.
 * @throws StorageError locked, foreign, newer_format, corrupt, missing, unsuitable, io
 */
export async function openDataDirectory(
  deps: DataDirectoryDeps,
  options: DataDirectoryOptions,
): Promise<DataDirectory> {
  const { files } = deps;
  const { root } = options;
  const filesystem = checkFilesystem(files, options);
  // Fail before anything is written.
  if (readIdentity(files, options) === undefined && !options.create) {
    throw new StorageError("missing", `${root} holds no queue`);
  }
  files.makeDirectorySync(root);
  const lock = await lockDirectory(deps, root);
  try {
    rejectPartialRecovery(files, root);
    // Another process may have created it before this one got the lock.
    const found = readIdentity(files, options);
    const identity = found ?? (await createShards(deps, options));
    finishRenames(files, options, identity);
    const shards = options.shards.map((shard) => openShardDirectory(files, root, shard, identity));
    return {
      identity,
      isNew: found === undefined,
      filesystem,
      shards,
      release: () => lock.close(),
    };
  } catch (error) {
    await lock.close();
    throw error;
  }
}

/**
 * Checks one shard of a data directory and finds its store.
 * @throws StorageError missing, corrupt, foreign, newer_format, io
 */
export function openShardDirectory(
  files: Files,
  root: string,
  shard: ShardId,
  identity: StoreIdentity,
): ShardDirectory {
  const path = shardPath(root, shard);
  const header = readHeader(files, path);
  checkShard(path, header, shard);
  checkSame(path, header, identity);
  const generation = readCurrent(files, path);
  const kvPath = generationPath(path, generation);
  if (!files.existsSync(kvPath)) throw new StorageError("missing", `${kvPath} is gone`);
  return { shard, identity, path, generation, kvPath };
}

export function shardPath(root: string, shard: ShardId): string {
  return `${root}/shard-${shard}`;
}

function newShardPath(root: string, shard: ShardId): string {
  return `${shardPath(root, shard)}.new`;
}

/** Returns the parent directory; the working directory for a bare name. */
function parentOf(path: string): string {
  const end = path.lastIndexOf("/");
  return end < 0 ? "." : path.slice(0, end) || "/";
}

function checkFilesystem(files: Files, options: DataDirectoryOptions): FilesystemSupport {
  const { root } = options;
  const existingPath = files.existsSync(root) ? root : parentOf(root);
  const support = filesystemKind(files.filesystemSync(existingPath).type);
  if (support.kind === "unsupported" && !options.allowUnsafeFilesystem) {
    throw new StorageError(
      "unsuitable",
      `${root} is on ${support.name}, which may lose acknowledged writes`,
    );
  }
  return support;
}

/** The marker file that exists while `recover` runs. An interrupted run must be repeated. */
export const recoveringName = "recovering";

/** The marker file written by a process that found its store damaged. */
export const damagedName = "damaged";

function rejectPartialRecovery(files: Files, root: string): void {
  if (!files.existsSync(`${root}/${recoveringName}`)) return;
  throw new StorageError("corrupt", `${root}: recover was interrupted; run it again`);
}

/**
 * Keeps other processes out of a data directory until the lock is closed.
 * @throws StorageError locked, io
 */
export async function lockDirectory(
  deps: Pick<DataDirectoryDeps, "files" | "openStore">,
  root: string,
): Promise<Pick<Kv, "close">> {
  // Node has no file locks, but an open store holds one, which the kernel releases on exit.
  deps.files.makeDirectorySync(`${root}/lock`);
  return deps.openStore(`${root}/lock`, { createIfMissing: true });
}

/** Returns the identity shared by all existing headers; undefined if there is no shard. */
function readIdentity(files: Files, options: DataDirectoryOptions): StoreIdentity | undefined {
  const { root, expect } = options;
  if (!files.existsSync(root)) return undefined;
  let identity: StoreIdentity | undefined;
  for (const name of files.listSync(root)) {
    const digits = /^shard-(\d{1,3})$/.exec(name)?.[1];
    if (digits === undefined) continue;
    const path = `${root}/${name}`;
    const header = readHeader(files, path);
    checkExpected(path, header, expect);
    const wanted = options.shards.find((shard) => shard === Number(digits));
    if (wanted === undefined) {
      throw new StorageError("foreign", `${path}: this node keeps no shard ${digits}`);
    }
    checkShard(path, header, wanted);
    if (identity === undefined) identity = identityOf(header);
    else checkSame(path, header, identity);
  }
  return identity;
}

async function createShards(
  deps: DataDirectoryDeps,
  options: DataDirectoryOptions,
): Promise<StoreIdentity> {
  const created = createIdentity(deps.random, options.expect);
  const identity = options.standalone === false ? { ...created, clusterId: "" } : created;
  for (const shard of options.shards) {
    await createShardDirectory(deps, newShardPath(options.root, shard), { ...identity, shard });
  }
  return identity;
}

/** Creates one shard's directory with an empty store. */
export async function createShardDirectory(
  deps: Pick<DataDirectoryDeps, "files" | "openStore">,
  path: string,
  header: ShardHeader,
): Promise<void> {
  const { files } = deps;
  files.removeSync(path);
  files.makeDirectorySync(path);
  const kvPath = generationPath(path, 1);
  files.makeDirectorySync(kvPath);
  const store = await deps.openStore(kvPath, { createIfMissing: true });
  await store.close();
  // LevelDB does not sync the names of its files.
  files.syncDirectorySync(kvPath);
  initVoteFile(files, path);
  initFenceFile(files, path);
  writeHeader(files, path, header);
  writeCurrent(files, path, 1);
}

function finishRenames(files: Files, options: DataDirectoryOptions, identity: StoreIdentity): void {
  const { root } = options;
  for (const shard of options.shards) {
    const path = shardPath(root, shard);
    if (files.existsSync(path)) continue;
    const built = newShardPath(root, shard);
    if (!files.existsSync(built)) throw new StorageError("missing", `${path} is gone`);
    checkSame(built, readHeader(files, built), identity);
    files.renameSync(built, path);
  }
  files.syncDirectorySync(root);
}

/** Generates the identity of a new store. */
export function createIdentity(random: Random, expect: DirectoryExpectation): StoreIdentity {
  const bytes = Buffer.alloc(24);
  random.fill(bytes);
  // 53 random bits; the lowest is set because 0 means "none".
  const high = bytes.readUInt32BE(16) & 0x1f_ffff;
  const low = (bytes.readUInt32BE(20) | 1) >>> 0;
  return {
    clusterId: bytes.toString("hex", 0, 16),
    nodeId: expect.nodeId,
    storeId: toStoreId(high * 0x1_0000_0000 + low),
    shardCount: expect.shardCount,
    clusterNodes: [...expect.clusterNodes],
  };
}

export function identityOf(header: ShardHeader): StoreIdentity {
  const { shard: _, ...identity } = header;
  return identity;
}

function checkExpected(path: string, header: ShardHeader, expect: DirectoryExpectation): void {
  checkField(path, "node", header.nodeId, expect.nodeId);
  checkField(path, "shard count", header.shardCount, expect.shardCount);
  checkField(path, "hashRouting.nodes", header.clusterNodes, expect.clusterNodes);
}

function checkShard(path: string, header: ShardHeader, shard: ShardId): void {
  checkField(path, "shard", header.shard, shard);
}

function checkSame(path: string, header: ShardHeader, identity: StoreIdentity): void {
  checkField(path, "store", identityOf(header), identity);
}

function checkField(path: string, what: string, found: unknown, wanted: unknown): void {
  // Identities are always built in the same field order, so equal ones serialize equally.
  const [has, wants] = [JSON.stringify(found), JSON.stringify(wanted)];
  if (has === wants) return;
  throw new StorageError("foreign", `${path} belongs to another ${what}: ${has}, not ${wants}`);
}
