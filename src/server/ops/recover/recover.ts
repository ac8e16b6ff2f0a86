/**
 * Offline recovery of a data directory: verifies all files, reports what would be lost, and repairs
 * them if `--yes` is given.
 */

import { randomBuffer } from "../../../common/base/bytes.ts";
import type { Clock, Random } from "../../../common/base/effects.ts";
import type { ModuleRegistry } from "../../../engine/queue/registry.ts";
import { memberIds } from "../../../engine/raft/conf-change.ts";
import { forceGroup } from "../../../engine/shard/rebuild/force-group.ts";
import { bootstrapLogStart } from "../../../engine/shard/recovery.ts";
import type { LogStart } from "../../../engine/shard/replication/log-store.ts";
import {
  bootstrappedAlone,
  type ClusterFile,
  type InitialMember,
  readClusterFile,
  writeClusterFile,
} from "../../../engine/storage/cluster-file.ts";
import { checkDirectoryFormat } from "../../../engine/storage/directory-format.ts";
import type { StorageEngine } from "../../../engine/storage/engine.ts";
import type { Files } from "../../../engine/storage/files.ts";
import { readHeader, type StoreIdentity } from "../../../engine/storage/header-file.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import {
  heldShards,
  noTombstone,
  readReplicaRecord,
  recordedIdentities,
  writeReplicaFile,
} from "../../../engine/storage/replica-file.ts";
import {
  createIdentity,
  damagedName,
  identityOf,
  lockDirectory,
  recoveringName,
} from "../../../engine/storage/store-directory.ts";
import { logStartOf } from "../../cluster/cluster.ts";
import { expectedIdentityOf } from "../../cluster/hash-layout.ts";
import { readTableFile } from "../../cluster/placement/peer-map.ts";
import { holdersOf, isListed, type PlacementTable } from "../../cluster/placement/table.ts";
import { type Config, ConfigError } from "../../config/config.ts";
import { formatAddress } from "../../config/value-types.ts";
import { damageText, resumeNode, ShardRecovery } from "./recover-shard.ts";
import { describePlan, type RecoverOptions } from "./report.ts";

export interface RecoverDeps extends StoreAccess {
  readonly random: Random;
  readonly clock: Clock;
  readonly print: (line: string) => void;
}

/** Access to the data directory's files and stores. */
export interface StoreAccess {
  readonly registry: ModuleRegistry;
  readonly files: Files;
  readonly engine: StorageEngine;
}

/** Returns an unused path next to the shards for quarantined data. */
export function asidePath(files: Files, root: string): string {
  for (let i = 1; ; i++) {
    const path = `${root}/aside-${i}`;
    if (!files.existsSync(path)) return path;
  }
}

/** `planned` means a dry run; `nothing` means that there was nothing to repair. */
export type RecoverOutcome = "done" | "planned" | "nothing";

/** @throws ConfigError, StorageError if recovery is not possible */
export async function recoverDirectory(
  deps: RecoverDeps,
  config: Config,
  choice: RecoverOptions,
): Promise<RecoverOutcome> {
  const { files } = deps;
  const root = config.storage.path;
  if (!files.existsSync(root)) throw new ConfigError([`storage.path: ${root} does not exist`]);
  const lock = await forceLock(deps, root);
  try {
    return await new Recovery(deps, config, choice).run();
  } finally {
    await lock.close();
  }
}

/**
 * Locks the directory. The lock is itself a store whose content is irrelevant, so a damaged one is
 * recreated.
 * @throws StorageError locked, unsupported_format, io
 */
export async function forceLock(
  { files, engine }: StoreAccess,
  root: string,
): Promise<{ close(): Promise<void> }> {
  checkDirectoryFormat(files, root);
  const deps = { files, openStore: engine.open };
  try {
    return await lockDirectory(deps, root);
  } catch (error) {
    if (!(error instanceof StorageError) || error.code === "locked") throw error;
    files.removeSync(`${root}/lock`);
    return lockDirectory(deps, root);
  }
}

const restoreHelp =
  'help: "quorumq restore" with raft settings and the data directories of several nodes creates a new cluster from them';

class Recovery {
  private readonly deps: RecoverDeps;
  private readonly config: Config;
  private readonly choice: RecoverOptions;
  private readonly root: string;
  /** Problems outside the shards, one line each. */
  private readonly damages: string[] = [];

  constructor(deps: RecoverDeps, config: Config, choice: RecoverOptions) {
    this.deps = deps;
    this.config = config;
    this.choice = choice;
    this.root = config.storage.path;
  }

  async run(): Promise<RecoverOutcome> {
    const { choice, deps, root } = this;
    const identity = this.readIdentity();
    const cluster = this.readCluster();
    const shards = await this.checkShards(identity, cluster);
    const isDamaged = this.damages.length > 0 || shards.some(({ damages }) => damages.length > 0);
    // An interrupted run may have repaired the stores without preparing them for clients.
    const isInterrupted = deps.files.existsSync(`${root}/${recoveringName}`);
    if (!isDamaged && !isInterrupted && !choice.forceNewCluster) {
      this.clearMarkers();
      deps.print(`${root}: nothing is damaged`);
      return "nothing";
    }
    if (isDamaged && !choice.acceptLoss) {
      const lines = [...this.damages, ...shards.flatMap((shard) => shard.damages)];
      throw new StorageError(
        "corrupt",
        `${lines.join("\n")}\nadd --accept-loss to continue without the damaged data`,
      );
    }
    const isUnreadable = !cluster && this.config.raft.enabled && this.damages.length > 0;
    const isForced = choice.forceNewCluster || isUnreadable;
    // A replica that still waits for its snapshot has no entry.
    const { compactedIndex } = initialLogStart(identity, cluster);
    const held = shards.filter(({ group }) => !group || group.last.index > compactedIndex);
    const stored = isForced || this.damages.length > 0 ? null : readOwnTable(deps.files, root);
    const table = stored && isListed(stored, identity.storeId) ? stored : null;
    // An intact replica of a larger group must stay identical to the others.
    const isOwn = ({ group, storeId }: ShardRecovery) =>
      !group || memberIds(group.membership).every((id) => id === storeId);
    const changed = table ? held.filter(isOwn) : shards;
    for (const shard of shards) if (shard.damages.length > 0) await shard.salvage();
    const plan = { root, nodeId: identity.nodeId, choice, damages: this.damages, shards };
    try {
      if (!choice.forceNewCluster) this.rejectIfReplicated(changed, cluster, table);
      if (isForced) this.rejectIfPartial(identity, cluster, held.length);
      for (const line of describePlan(plan, asidePath(deps.files, root))) deps.print(line);
    } catch (error) {
      for (const shard of shards) shard.discard();
      throw error;
    }
    if (!choice.yes) {
      for (const shard of shards) shard.discard();
      return "planned";
    }
    await this.apply(changed, identity, cluster, isForced);
    return "done";
  }

  /**
   * Returns the identity from the first readable header, or a new one. @throws StorageError foreign
   */
  private readIdentity(): StoreIdentity {
    const { deps, config, root } = this;
    const expect = expectedIdentityOf(config);
    try {
      const identity = readAnyIdentity(deps.files, root);
      // The raft settings are the way out of the hash-routed mode.
      const { clusterNodes } = config.raft.enabled ? identity : expect;
      rejectForeignStore(root, identity, { ...expect, clusterNodes });
      return identity;
    } catch (error) {
      this.damages.push(damageText(error));
    }
    return createIdentity(deps.random, expect);
  }

  private readCluster(): ClusterFile | null {
    try {
      return readClusterFile(this.deps.files, this.root);
    } catch (error) {
      this.damages.push(damageText(error));
      return null;
    }
  }

  private async checkShards(
    identity: StoreIdentity,
    cluster: ClusterFile | null,
  ): Promise<readonly ShardRecovery[]> {
    const { deps, root } = this;
    const shards: ShardRecovery[] = [];
    for (const number of heldShards(deps.files, root, identity)) {
      const first = initialLogStart(identity, cluster, number);
      const shard = new ShardRecovery({ ...deps, root, identity, first }, number);
      await shard.check();
      shards.push(shard);
    }
    return shards;
  }

  /** Refuses to change shards of which other nodes hold replicas. */
  private rejectIfReplicated(
    shards: readonly ShardRecovery[],
    cluster: ClusterFile | null,
    table: PlacementTable | null,
  ): void {
    const { raft } = this.config;
    const counts = shards.flatMap(({ shard, storeId, group, rebuilt }) => {
      // The membership of a damaged store is that of its last compaction, so the table is newer.
      const assignment = table?.shards[shard];
      if (assignment) return new Set([storeId, ...holdersOf(assignment)]).size;
      const known = group?.membership ?? rebuilt?.start?.membership;
      return known ? known.voters.length + known.learners.length : [];
    });
    const listed = cluster?.initialMembers.length || (raft.enabled ? raft.peers.length : 1);
    const others = Math.max(...(counts.length > 0 ? counts : [listed])) - 1;
    if (others < 1) return;
    throw new ConfigError([
      `${this.root}: ${others} other nodes have replicas of this store: start this node with --rejoin ` +
        "to restore it from them; if a majority of them is permanently lost, add --force-new-cluster",
      ...(table ? [`${restoreHelp}, also if this node was a shard's only voter`] : []),
    ]);
  }

  /** Refuses a directory that cannot become a new cluster. @param held - its shards with data */
  private rejectIfPartial(
    identity: StoreIdentity,
    cluster: ClusterFile | null,
    held: number,
  ): void {
    const { root } = this;
    // The former members would accept it, because the node list determines the cluster id.
    if (identity.clusterNodes.length > 0) {
      throw new ConfigError([`${root} is hash-routed, and cannot change its cluster`, restoreHelp]);
    }
    if (!cluster && this.damages.length === 0) {
      throw new ConfigError([`${root} does not belong to a cluster`]);
    }
    if (held >= identity.shardCount) return;
    throw new ConfigError([
      `${root} holds only ${held} of ${identity.shardCount} shards`,
      restoreHelp,
    ]);
  }

  private async apply(
    shards: readonly ShardRecovery[],
    identity: StoreIdentity,
    cluster: ClusterFile | null,
    isForced: boolean,
  ): Promise<void> {
    const { root } = this;
    const { files, random, print, registry, clock } = this.deps;
    files.writeSync(`${root}/${recoveringName}`, Buffer.alloc(0));
    files.syncDirectorySync(root);
    const aside = asidePath(files, root);
    for (const shard of shards) {
      if (!shard.rebuilt) continue;
      files.makeDirectorySync(aside);
      shard.apply(`${aside}/shard-${shard.shard}`);
    }
    const first = initialLogStart(identity, cluster);
    if (isForced) {
      for (const shard of shards) {
        await shard.withStore((kv, vote) =>
          forceGroup(kv, vote, first, identity.storeId, registry),
        );
        // The table of the new cluster knows of no recovery.
        const record = readReplicaRecord(files, root, identity, shard.shard);
        if (record.incarnation)
          writeReplicaFile(files, root, shard.shard, {
            ...identity,
            isHeld: true,
            tombstone: noTombstone,
          });
      }
      writeClusterFile(files, root, newCluster(random, this.selfOf(identity, shards)));
    }
    await resumeNode({ registry, identity, first }, shards, { nowMs: clock.wallMs(), minToken: 0 });
    this.clearMarkers();
    print("done: start the node");
  }

  /** Removes the marker files that prevent a start. */
  private clearMarkers(): void {
    const { files } = this.deps;
    for (const name of [recoveringName, damagedName]) files.removeSync(`${this.root}/${name}`);
    files.syncDirectorySync(this.root);
  }

  /** Returns this node's addresses as its Raft group recorded them, or else as configured. */
  private selfOf(
    { storeId, nodeId }: StoreIdentity,
    shards: readonly ShardRecovery[],
  ): InitialMember {
    for (const { group, rebuilt } of shards) {
      const members = group?.members ?? rebuilt?.start?.members ?? [];
      const known = members.find((member) => member.storeId === storeId);
      if (known) return known;
    }
    const peer = this.config.raft.peers.find(({ id }) => id === nodeId);
    return { storeId, nodeId, raft: peer ? formatAddress(peer) : "", http: "", grpc: "" };
  }
}

/**
 * Returns the identity from the first readable header, or else from the records of the replicas.
 * @throws StorageError if none is readable; ConfigError if the directory contains no store
 */
export function readAnyIdentity(files: Files, root: string): StoreIdentity {
  let failure: Error = new ConfigError([`storage.path: ${root} contains no store`]);
  for (const name of files.listSync(root).filter((one) => one.startsWith("shard-"))) {
    try {
      return identityOf(readHeader(files, `${root}/${name}`));
    } catch (error) {
      if (!(error instanceof StorageError) || error.code === "unsupported_format") throw error;
      failure = error;
    }
  }
  const [recorded] = recordedIdentities(files, root).values();
  if (!recorded) throw failure;
  return recorded;
}

/** Returns the log start of a store that has never been written to (server/cluster/cluster.ts). */
export function initialLogStart(
  { storeId }: StoreIdentity,
  cluster: ClusterFile | null,
  shard = 0,
): LogStart {
  return cluster ? logStartOf(cluster, shard) : bootstrapLogStart([storeId], []);
}

/** Returns the node's placement table; null if it has none, or none that is readable. */
export function readOwnTable(files: Files, root: string): PlacementTable | null {
  try {
    const table = readTableFile(files, root);
    const clusterId = readClusterFile(files, root)?.clusterId;
    return clusterId === undefined || table?.clusterId === clusterId ? table : null;
  } catch (error) {
    if (error instanceof StorageError && error.code === "corrupt") return null;
    throw error;
  }
}

/** Generates a new cluster id, so that former members are rejected if they come back. */
function newCluster(random: Random, self: InitialMember): ClusterFile {
  return bootstrappedAlone(randomBuffer(random, 16).toString("hex"), self);
}

/** @throws ConfigError */
function rejectForeignStore(
  root: string,
  found: StoreIdentity,
  expect: Pick<StoreIdentity, "nodeId" | "shardCount" | "clusterNodes">,
): void {
  const { nodeId, shardCount, clusterNodes } = found;
  const has = JSON.stringify({ nodeId, shardCount, clusterNodes: [...clusterNodes] });
  const wants = JSON.stringify({ ...expect, clusterNodes: [...expect.clusterNodes] });
  if (has !== wants)
    throw new ConfigError([`${root} belongs to another node: ${has}, not ${wants}`]);
}
