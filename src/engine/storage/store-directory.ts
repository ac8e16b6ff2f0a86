/**
 * A node's data directory:
 *
 *     <root>/lock/                 held open by the running process
 *     <root>/node, replica-<n>     which shards it holds, if not all (replica-file.ts)
 *     <root>/shard-<n>/header      the owner's identity, written once
 *                      vote fence  rewritten in place
 *                      current     names the current generation
 *                      db-<g>/     the store
 *     <root>/diverged-<k>/shard-<n>/   a replica with writes that its shard's recovery lacks
 *                        recovery-<id>   an empty file that names the recovery
 *
 * Creation is atomic. Every shard is first built as shard-<n>.new, and renaming starts only when
 * all of them are synced. A crash thus leaves either no shard (start over), or some renamed and the
 * rest complete (finish renaming). A shard that is missing in any other way was lost and is never
 * recreated.
 *
 * A replica that is created or dropped later exists, or does not, from the moment that its record is
 * written. The next start finishes the renaming or the removal.
 */
import { type ShardId, toShardId, toStoreId } from "../../common/base/brand.ts";
import type { Random } from "../../common/base/effects.ts";
import { generationPath, readCurrent, writeCurrent } from "./current-file.ts";
import { checkDirectoryFormat } from "./directory-format.ts";
import { initFenceFile } from "./fence-file.ts";
import type { Files } from "./files.ts";
import { filesystemKind } from "./filesystem-kind.ts";
import { readHeader, type ShardHeader, type StoreIdentity, writeHeader } from "./header-file.ts";
import { type Kv, StorageError } from "./kv.ts";
import {
  heldShards,
  readReplicaRecord,
  recordedIdentities,
  successorOf,
  type Tombstone,
  writeNodeFile,
  writeReplicaFile,
} from "./replica-file.ts";
import { initVoteFile } from "./vote-file.ts";

/** The configured identity. A directory that does not match it is rejected. */
export interface DirectoryExpectation {
  readonly nodeId: string;
  readonly shardCount: number;
  /** hashRouting.nodes of the hash-routed mode, else empty. See also `standalone`. */
  readonly clusterNodes: readonly string[];
}

export interface DataDirectoryOptions {
  readonly root: string;
  readonly expect: DirectoryExpectation;
  /**
   * Whether a new directory gets its own cluster id and its shards (the default), or waits to join a
   * cluster. If false, a directory of the hash-routed mode also opens without its node list.
   */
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
  /** The shards that it held when it was opened, in ascending order. */
  readonly shards: readonly ShardDirectory[];
  /** Releases the lock. All stores in the directory must be closed. */
  release(): Promise<void>;
}

export interface ShardDirectory {
  readonly shard: ShardId;
  readonly identity: StoreIdentity;
  /** The directory that holds vote, fence, header and current. */
  readonly path: string;
  /** The path of the current store. It exists, so open it without `createIfMissing`. */
  readonly kvPath: string;
  /** Of the shard's previous replica in this directory; null if there was none. */
  readonly tombstone: Tombstone | null;
  /** See `ReplicaRecord.incarnation`; 0 until the shard is recovered. */
  readonly incarnation: number;
  /** See `ReplicaRecord.isUnfinished`. */
  readonly isUnfinished: boolean;
}

export type ReplicaDirectories = ReturnType<typeof replicaDirectories>;

/**
 * Locks and opens a node's data directory, creating it if necessary.
 * @throws StorageError locked, foreign, unsupported_format, corrupt, missing, unsuitable, io
 */
export async function openDataDirectory(
  deps: DataDirectoryDeps,
  options: DataDirectoryOptions,
): Promise<DataDirectory> {
  const { files } = deps;
  const { root } = options;
  checkFilesystem(files, options);
  // Fail before anything is written.
  checkDirectoryFormat(files, root);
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
    const held = heldShards(files, root, identity);
    finishRenames(files, root, held, identity);
    removeLeftovers(files, root, held, identity);
    const shards = held.map((shard) => openShardDirectory(files, root, shard, identity));
    return { identity, isNew: found === undefined, shards, release: () => lock.close() };
  } catch (error) {
    await lock.close();
    throw error;
  }
}

/**
 * Checks one shard of a data directory and finds its store.
 * @throws StorageError missing, corrupt, foreign, unsupported_format, io
 */
export function openShardDirectory(
  files: Files,
  root: string,
  shard: ShardId,
  identity: StoreIdentity,
): ShardDirectory {
  const path = shardPath(root, shard);
  const header = readHeader(files, path);
  checkField(path, "shard", header.shard, shard);
  checkSame(path, header, identity);
  const kvPath = generationPath(path, readCurrent(files, path));
  if (!files.existsSync(kvPath)) throw new StorageError("missing", `${kvPath} is gone`);
  const record = readReplicaRecord(files, root, identity, shard);
  const { tombstone, incarnation = 0, isUnfinished = false } = record;
  return { shard, identity, path, kvPath, tombstone, incarnation, isUnfinished };
}

/** Returns access to the replicas of a directory that this node has opened. Methods throw StorageError. */
export function replicaDirectories(
  deps: Pick<DataDirectoryDeps, "files" | "openStore">,
  root: string,
  identity: StoreIdentity,
) {
  const { files } = deps;
  const recordOf = (shard: ShardId) => readReplicaRecord(files, root, identity, shard);
  const finishRemoval = async (shard: ShardId) => {
    moveIfDiverged(files, root, identity, shard);
    await files.remove(shardPath(root, shard));
    files.syncDirectorySync(root);
  };
  return {
    /** Returns null if the directory does not hold the shard. */
    find: (shard: ShardId) =>
      recordOf(shard).isHeld ? openShardDirectory(files, root, shard, identity) : null,
    tombstoneOf: (shard: ShardId) => recordOf(shard).tombstone,
    /** Creates an empty replica of a shard that is not held. */
    async create(shard: ShardId, incarnation = 0, { isUnfinished = false } = {}) {
      // A full disk may have interrupted the removal of the previous one.
      await finishRemoval(shard);
      const record = { ...successorOf(recordOf(shard), incarnation), isUnfinished };
      await createShardDirectory(
        deps,
        newShardPath(root, shard),
        { ...identity, shard },
        record.tombstone,
      );
      writeReplicaFile(files, root, shard, { ...identity, ...record });
      finishRenames(files, root, [shard], identity);
      return openShardDirectory(files, root, shard, identity);
    },
    /** Deletes a closed replica, or moves a diverged one to a directory `diverged-<k>`. */
    async remove(shard: ShardId, tombstone: Tombstone, { divergedBy = 0 } = {}) {
      const { incarnation = 0, others = {} } = recordOf(shard);
      const record = { isHeld: false, tombstone, incarnation, others, divergedBy };
      writeReplicaFile(files, root, shard, { ...identity, ...record });
      await finishRemoval(shard);
    },
  };
}

const divergedName = "diverged";

/**
 * Returns a directory for a diverged replica. Each recovery has its own, because the operator may have
 * restored an earlier one, and be about to delete it.
 */
function divergedPath(files: Files, root: string, marker: string, name: string): string {
  const isOwn = (path: string) =>
    files.existsSync(`${path}/${marker}`) && !files.existsSync(`${path}/${name}`);
  const own = listDiverged(files, root).find(({ path }) => isOwn(path));
  if (own) return own.path;
  for (let number = 1; ; number++) {
    const path = `${root}/${divergedName}-${number}`;
    // Another process may be creating it for the same recovery, or a crash has left it empty.
    if (files.existsSync(path) && files.listSync(path).length > 0 && !isOwn(path)) continue;
    files.makeDirectorySync(path);
    files.writeSync(`${path}/${marker}`, Buffer.alloc(0));
    return path;
  }
}

function moveIfDiverged(files: Files, root: string, identity: StoreIdentity, shard: ShardId): void {
  const name = `shard-${shard}`;
  if (!files.existsSync(`${root}/${name}`)) return;
  const { divergedBy } = readReplicaRecord(files, root, identity, shard);
  if (!divergedBy) return;
  const target = divergedPath(files, root, `recovery-${divergedBy}`, name);
  files.renameSync(`${root}/${name}`, `${target}/${name}`);
  files.syncDirectorySync(target);
}

/** Returns the directories with diverged replicas, which `restore` can read. @throws StorageError */
export function listDiverged(files: Files, root: string): { path: string; shards: number[] }[] {
  const numbersIn = (path: string, prefix: string) =>
    files.listSync(path).flatMap((name) => {
      const digits = new RegExp(`^${prefix}-(\\d+)$`).exec(name)?.[1];
      return digits === undefined ? [] : Number(digits);
    });
  return numbersIn(root, divergedName)
    .map((number) => `${root}/${divergedName}-${number}`)
    .map((path) => ({ path, shards: numbersIn(path, "shard").sort((a, b) => a - b) }))
    .filter(({ shards }) => shards.length > 0);
}

/** Returns the number of shards that a directory records; null if no record can be read. */
export function readShardCount(files: Files, root: string): number | null {
  try {
    const [recorded] = recordedIdentities(files, root).values();
    const name = files.listSync(root).find((one) => /^shard-\d+$/.test(one));
    return recorded?.shardCount ?? (name ? readHeader(files, `${root}/${name}`).shardCount : null);
  } catch (error) {
    // Opening the directory reports any damage.
    if (error instanceof StorageError) return null;
    throw error;
  }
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

function checkFilesystem(files: Files, options: DataDirectoryOptions): void {
  const { root } = options;
  const existingPath = files.existsSync(root) ? root : parentOf(root);
  const support = filesystemKind(files.filesystemSync(existingPath).type);
  if (support.kind === "unsupported" && !options.allowUnsafeFilesystem) {
    throw new StorageError(
      "unsuitable",
      `${root} is on ${support.name}, which may lose acknowledged writes`,
    );
  }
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

/** Returns the identity shared by all existing headers, or else recorded; undefined if none is. */
function readIdentity(files: Files, options: DataDirectoryOptions): StoreIdentity | undefined {
  const { root } = options;
  if (!files.existsSync(root)) return undefined;
  const [recorded] = recordedIdentities(files, root).values();
  let identity: StoreIdentity | undefined;
  for (const name of files.listSync(root)) {
    const digits = /^shard-(\d{1,3})$/.exec(name)?.[1];
    if (digits === undefined) continue;
    const path = `${root}/${name}`;
    const shard = toShardId(Number(digits));
    // An interrupted removal may have left any part of a replica.
    const record = recorded && readReplicaRecord(files, root, recorded, shard);
    if (record?.tombstone && !record.isHeld && !files.existsSync(`${path}/header`)) continue;
    const header = readHeader(files, path);
    checkExpected(path, header, options);
    checkField(path, "shard", header.shard, shard);
    if (identity === undefined) identity = identityOf(header);
    else checkSame(path, header, identity);
    const { isHeld, tombstone } = readReplicaRecord(files, root, identity, shard);
    if (!isHeld && !tombstone) {
      throw new StorageError("foreign", `${path}: this node keeps no shard ${digits}`);
    }
  }
  if (recorded && !identity) checkExpected(root, recorded, options);
  return identity ?? recorded;
}

async function createShards(
  deps: DataDirectoryDeps,
  { root, expect, standalone = true }: DataDirectoryOptions,
): Promise<StoreIdentity> {
  const created = createIdentity(deps.random, expect);
  const identity = standalone ? created : { ...created, clusterId: "" };
  if (!standalone) writeNodeFile(deps.files, root, identity);
  for (const shard of heldShards(deps.files, root, identity)) {
    await createShardDirectory(deps, newShardPath(root, shard), { ...identity, shard });
  }
  return identity;
}

/** Creates one shard's directory with an empty store. */
export async function createShardDirectory(
  deps: Pick<DataDirectoryDeps, "files" | "openStore">,
  path: string,
  header: ShardHeader,
  tombstone: Tombstone | null = null,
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
  initVoteFile(files, path, tombstone?.term, tombstone?.vote);
  initFenceFile(files, path);
  writeHeader(files, path, header);
  writeCurrent(files, path, 1);
}

/** Moves held shards into place whose creation was interrupted. @throws StorageError missing, io */
export function finishRenames(
  files: Files,
  root: string,
  shards: readonly ShardId[],
  identity: StoreIdentity,
): void {
  for (const shard of shards) {
    const path = shardPath(root, shard);
    if (files.existsSync(path)) continue;
    const built = newShardPath(root, shard);
    if (!files.existsSync(built)) throw new StorageError("missing", `${path} is gone`);
    checkSame(built, readHeader(files, built), identity);
    files.renameSync(built, path);
  }
  files.syncDirectorySync(root);
}

/** Removes the remains of interrupted creations and removals, and the records of a former store. */
function removeLeftovers(
  files: Files,
  root: string,
  held: readonly number[],
  identity: StoreIdentity,
): void {
  const { storeId } = identity;
  const recorded = recordedIdentities(files, root);
  for (const name of files.listSync(root)) {
    const digits = /^shard-(\d{1,3})(\.new)?$/.exec(name)?.[1];
    const isUnheld = digits !== undefined && !held.includes(Number(digits));
    const isFormer = (recorded.get(name)?.storeId ?? storeId) !== storeId;
    if (isUnheld) moveIfDiverged(files, root, identity, toShardId(Number(digits)));
    if (isUnheld || isFormer) files.removeSync(`${root}/${name}`);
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

function checkExpected(path: string, found: StoreIdentity, options: DataDirectoryOptions): void {
  const { expect, standalone = true } = options;
  checkField(path, "node", found.nodeId, expect.nodeId);
  checkField(path, "shard count", found.shardCount, expect.shardCount);
  if (!standalone && expect.clusterNodes.length === 0) return;
  checkField(path, "hashRouting.nodes", found.clusterNodes, expect.clusterNodes);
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
