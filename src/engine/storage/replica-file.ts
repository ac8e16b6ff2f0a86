/**
 * The files that record which shards a data directory holds, so that a lost replica is never taken
 * for one that has moved away:
 *
 *     <root>/node         the directory was created without shards
 *     <root>/replica-<n>  the shard's replica was created or dropped later
 *
 * A directory without them holds every shard, or its own one in the hash-routed mode. Each shard has
 * its own file because different processes may run them. Every file repeats the identity, which thus
 * outlives the last replica. A file of another store, as after a restore, is ignored.
 */
import { type ShardId, toShardId } from "../../common/base/brand.ts";
import { formatVersion } from "./directory-format.ts";
import type { Files } from "./files.ts";
import { parseIdentity, type StoreIdentity } from "./header-file.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

const nodeName = "node";

/** What a dropped replica has promised to its group. It binds the next replica in this store. */
export interface Tombstone {
  readonly term: number;
  /** The store id that got the vote in `term`; 0 if none did. */
  readonly vote: number;
  /** The position of the last log entry. */
  readonly last: { readonly index: number; readonly term: number };
}

/** Stands for a replica whose promises were made to another incarnation of its shard. */
export const noTombstone: Tombstone = { term: 0, vote: 0, last: { index: 0, term: 0 } };

/** Returns whether a log with this last entry is at least as up to date as a dropped replica's. */
export function reachesTombstone(last: Tombstone["last"], tombstone: Tombstone | null): boolean {
  const { index, term } = (tombstone ?? noTombstone).last;
  return (last.term - term || last.index - index) >= 0;
}

/** Adds the log position that a replica has inherited to its own promises. */
export function withInherited(own: Tombstone, inherited: Tombstone | null): Tombstone {
  return !inherited || reachesTombstone(own.last, inherited)
    ? own
    : { ...own, last: inherited.last };
}

export interface ReplicaRecord {
  readonly isHeld: boolean;
  /** Null if no replica of the shard was ever dropped. */
  readonly tombstone: Tombstone | null;
  /** Identifies the recovery that began the group of the replica or tombstone; absent if none did. */
  readonly incarnation?: number;
  /** The tombstones of other incarnations, by id. One returns if the recovery that replaced it loses. */
  readonly others?: Readonly<Record<number, Tombstone>>;
  /** Whether a recovery is rewriting the held replica, which must not run meanwhile. */
  readonly isUnfinished?: boolean;
  /** The id of the recovery for which the dropped replica is set aside; absent or 0 to delete it. */
  readonly divergedBy?: number;
}

/** Returns the record of a replica that follows a dropped one, and keeps all earlier promises. */
export function successorOf(dropped: ReplicaRecord, incarnation: number): ReplicaRecord {
  const { tombstone, incarnation: former = 0, others = {} } = dropped;
  if (former === incarnation) return { isHeld: true, tombstone, incarnation, others };
  const { [incarnation]: own = noTombstone, ...rest } = others;
  const left = tombstone && { [former]: tombstone };
  return { isHeld: true, tombstone: own, incarnation, others: { ...rest, ...left } };
}

/** Durably records that a new directory has no shards. @throws StorageError io */
export function writeNodeFile(files: Files, root: string, identity: StoreIdentity): void {
  writeSealedFile(files, root, nodeName, formatVersion, {
    ...identity,
    isHeld: false,
    tombstone: null,
  });
}

/** Writes the record durably. @throws StorageError io */
export function writeReplicaFile(
  files: Files,
  root: string,
  shard: ShardId,
  content: StoreIdentity & ReplicaRecord,
): void {
  writeSealedFile(files, root, `replica-${shard}`, formatVersion, content);
}

/** Returns the state of a shard in a directory. @throws StorageError corrupt, unsupported_format, io */
export function readReplicaRecord(
  files: Files,
  root: string,
  identity: StoreIdentity,
  shard: ShardId,
): ReplicaRecord {
  for (const name of [`replica-${shard}`, nodeName]) {
    const found = files.existsSync(`${root}/${name}`) ? readRecord(files, root, name) : null;
    if (found?.identity.storeId === identity.storeId) return found.record;
  }
  const { clusterNodes, nodeId } = identity;
  const isOwn = clusterNodes[shard]?.startsWith(`${nodeId}=`) ?? false;
  return { isHeld: clusterNodes.length === 0 || isOwn, tombstone: null };
}

/** Returns the shards that a directory must contain. @throws as `readReplicaRecord` */
export function heldShards(files: Files, root: string, identity: StoreIdentity): ShardId[] {
  const all = Array.from({ length: identity.shardCount }, (_, shard) => toShardId(shard));
  return all.filter((shard) => readReplicaRecord(files, root, identity, shard).isHeld);
}

/** Returns the identity in each of the files, by name. @throws as `readReplicaRecord` */
export function recordedIdentities(files: Files, root: string): Map<string, StoreIdentity> {
  const names = files.listSync(root).filter((name) => /^(node|replica-\d+)$/.test(name));
  return new Map(names.map((name) => [name, readRecord(files, root, name).identity]));
}

function readRecord(files: Files, root: string, name: string) {
  const content = readSealedFile(files, root, name, formatVersion);
  const identity = parseIdentity(content);
  const record = (content ?? {}) as Partial<ReplicaRecord>;
  const { isHeld, tombstone, incarnation = 0, others = {} } = record;
  const numbers = [tombstone, ...Object.values(others)].flatMap((one) =>
    one ? [one.term, one.vote, one.last?.index, one.last?.term] : [],
  );
  const isValid = [incarnation, ...numbers].every(Number.isSafeInteger);
  if (!identity || typeof isHeld !== "boolean" || tombstone === undefined || !isValid) {
    throw new StorageError("corrupt", `${root}/${name}: a field is missing or malformed`);
  }
  const { isUnfinished = false, divergedBy = 0 } = record;
  return { identity, record: { isHeld, tombstone, incarnation, others, isUnfinished, divergedBy } };
}
