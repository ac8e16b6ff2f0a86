/**
 * Creates a node's data directory from backups, or from point-in-time copies of data directories. If
 * several of them have a shard, the copy with the longest log is used.
 *
 * All shards are built and verified in `<root>/restoring`, then renamed into place under the marker
 * file that `recover` also uses. No node can start from a partial directory, and the command can be
 * repeated.
 */
import { type ShardId, toShardId } from "../../../common/base/brand.ts";
import { firstFeatureLevel, localLevels } from "../../../common/base/feature-level.ts";
import type { AppliedPoint } from "../../../engine/shard/checkpoint.ts";
import {
  forceGroup,
  type GroupState,
  inspectGroup,
} from "../../../engine/shard/rebuild/force-group.ts";
import type { HistoryEnd } from "../../../engine/shard/rebuild/resume.ts";
import { bootstrapLogStart } from "../../../engine/shard/recovery.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { removeClusterFile } from "../../../engine/storage/cluster-file.ts";
import { generationPath } from "../../../engine/storage/current-file.ts";
import type { StoreIdentity } from "../../../engine/storage/header-file.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { StoreInstall } from "../../../engine/storage/store-copy.ts";
import {
  createIdentity,
  createShardDirectory,
  damagedName,
  openShardDirectory,
  recoveringName,
  shardPath,
} from "../../../engine/storage/store-directory.ts";
import { standaloneLevels } from "../../cluster/feature-levels.ts";
import { expectedIdentityOf, localShardsOf, shardCountOf } from "../../cluster/hash-layout.ts";
import { writeTableFile } from "../../cluster/placement/peer-map.ts";
import { initialTable } from "../../cluster/placement/planner.ts";
import type { UnpackedShard } from "../../cluster/recovery/service.ts";
import { type Config, ConfigError } from "../../config/config.ts";
import type { NodeEffects } from "../../config/node-environment.ts";
import { forceLock, type StoreAccess } from "../recover/recover.ts";
import { resumeNode, ShardRecovery } from "../recover/recover-shard.ts";
import type { ArchivedFile, BackupManifest } from "./archive.ts";
import { type RestoredShard, releaseLeases } from "./release-leases.ts";

export interface RestoreDeps extends StoreAccess {
  readonly effects: NodeEffects;
  /** A fencing token that new ones must exceed, whatever the clock says. */
  readonly minToken?: number;
  /** The shards that the operator gives up if no source has them. They start without tasks. */
  readonly acceptedMissing?: readonly number[];
  /** Called with each shard after its leases have been released. */
  readonly visit?: (shard: Shard) => Promise<void>;
}

export interface RestoreSource {
  readonly manifest: BackupManifest;
  readonly files: AsyncIterable<ArchivedFile>;
}

export interface RestoreResult {
  /** One line per problem. If there are any, nothing was restored. */
  readonly damages: readonly string[];
  readonly shards: readonly RestoredShard[];
  /** The number of shards of the cluster, which may be more than were restored. */
  readonly shardCount: number;
  /** The shards that no source has, although they should. */
  readonly missingShards: readonly number[];
  /** Time of the backup by its leader's clock, in Unix ms. */
  readonly timeMs: number;
  /** Absent unless a data directory was created. */
  readonly end?: HistoryEnd;
}

/**
 * Content of the marker file, which `recover` leaves empty. A restore may only overwrite an
 * interrupted restore.
 */
const restoreMarker = Buffer.from("restore\n");

/**
 * @param keep - false to only verify that the backup can be restored
 * @throws ConfigError, StorageError
 */
export async function restoreDirectory(
  deps: RestoreDeps,
  config: Config,
  sources: readonly RestoreSource[],
  keep: boolean,
): Promise<RestoreResult> {
  const { files } = deps;
  const root = config.storage.path;
  if (!files.existsSync(root)) files.makeDirectorySync(root);
  const lock = await forceLock(deps, root);
  try {
    // The backup is of an existing cluster, to which `storage.initialShards` does not apply.
    const { storage } = config;
    const numShards =
      (storage.initialShards && sources[0]?.manifest.shardCount) || storage.numShards;
    return await new Restore(
      deps,
      { ...config, storage: { ...storage, numShards } },
      sources,
      keep,
    ).run();
  } finally {
    await lock.close();
  }
}

/**
 * Unpacks those of the shards that a backup has, beside the stores of a running node. They are verified,
 * their leases are released, and they exist until `use` resolves.
 * @throws ConfigError, StorageError; whatever `checkSpace` throws for the size of a file
 */
export type BackupUnpacker = <T>(
  deps: RestoreDeps & { checkSpace(bytes: number): void },
  config: Config,
  wanted: { readonly backup: string; readonly shards: readonly number[] },
  use: (unpacked: readonly UnpackedShard[]) => Promise<T>,
) => Promise<T>;

export function createBackupUnpacker(
  open: (backup: string) => Promise<RestoreSource>,
): BackupUnpacker {
  return async (deps, config, wanted, use) => {
    const { manifest, files } = await open(wanted.backup);
    const shards = manifest.shards.filter((shard) => wanted.shards.includes(shard));
    const own = shardCountOf(config);
    // An error within the loop closes the backup.
    async function* checked(): AsyncGenerator<ArchivedFile> {
      for await (const one of files) {
        if (manifest.shardCount !== own)
          throw new ConfigError([`it has ${manifest.shardCount} shards, and the cluster ${own}`]);
        if (shards.includes(one.shard)) deps.checkSpace(one.file.bytes);
        yield one;
      }
    }
    const source = { manifest: { ...manifest, shards }, files: checked() };
    return new Restore(deps, config, [source], false).unpack(use);
  };
}

class Restore {
  private readonly deps: RestoreDeps;
  private readonly config: Config;
  private readonly sources: readonly RestoreSource[];
  private readonly shardCount: number;
  private readonly keep: boolean;
  private readonly root: string;
  /** The staging directory. */
  private readonly stagingPath: string;
  private readonly shards: readonly ShardId[];
  private readonly missingShards: readonly number[];

  constructor(deps: RestoreDeps, config: Config, sources: readonly RestoreSource[], keep: boolean) {
    this.deps = deps;
    this.config = config;
    this.sources = sources;
    this.root = config.storage.path;
    this.stagingPath = `${this.root}/restoring`;
    this.keep = keep;
    // A backup that is only verified need not match this node's configuration.
    const present = new Set(sources.flatMap(({ manifest }) => manifest.shards));
    this.shardCount = keep ? shardCountOf(config) : (sources[0]?.manifest.shardCount ?? 0);
    this.shards = (keep ? localShardsOf(config) : [...present].sort((a, b) => a - b)).map(
      toShardId,
    );
    const expected = keep
      ? this.shards
      : sources.flatMap(({ manifest }) => manifest.missingShards ?? []);
    this.missingShards = [...new Set(expected)].filter((shard) => !present.has(shard));
  }

  async run(): Promise<RestoreResult> {
    const { files } = this.deps;
    const { stagingPath, shardCount, missingShards } = this;
    this.validate();
    files.removeSync(stagingPath);
    files.makeDirectorySync(stagingPath);
    try {
      const identity = this.identity();
      await this.installLongest(identity);
      const groups = await this.bootstrapGroups(identity);
      const damages = await this.check(identity);
      const timeMs = Math.max(...groups.map((group) => group.wallMs));
      if (damages.length > 0) return { damages, shards: [], shardCount, missingShards, timeMs };
      const shards: RestoredShard[] = [];
      for (const shard of this.shards) shards.push(await this.release(shard, identity));
      if (!this.keep) return { damages, shards, shardCount, missingShards, timeMs };
      const end = await this.resume(identity);
      this.commit(identity);
      return { damages, shards, shardCount, missingShards, timeMs, end };
    } finally {
      files.removeSync(stagingPath);
    }
  }

  async unpack<T>(use: (unpacked: readonly UnpackedShard[]) => Promise<T>): Promise<T> {
    const { files } = this.deps;
    const { stagingPath } = this;
    await files.remove(stagingPath);
    files.makeDirectorySync(stagingPath);
    try {
      const identity = this.identity();
      await this.installLongest(identity);
      const groups = await this.bootstrapGroups(identity);
      const damages = await this.check(identity);
      if (damages.length > 0) throw new StorageError("corrupt", damages.join("; "));
      const unpacked: UnpackedShard[] = [];
      for (const [i, shard] of this.shards.entries()) {
        const { last, wallMs } = groups[i] as GroupState;
        await this.release(shard, identity);
        const { kvPath } = openShardDirectory(files, stagingPath, shard, identity);
        unpacked.push({ shard, kvPath, last, wallMs });
      }
      return await use(unpacked);
    } finally {
      await files.remove(stagingPath);
    }
  }

  /** @throws ConfigError */
  private validate(): void {
    const { files } = this.deps;
    const { root, sources, shardCount } = this;
    const marker = `${root}/${recoveringName}`;
    const wasInterrupted =
      files.existsSync(marker) && files.readSync(marker, 0, 64).equals(restoreMarker);
    const hasStore = files.listSync(root).some((name) => name.startsWith("shard-"));
    if (hasStore && !wasInterrupted) {
      throw new ConfigError([
        `storage.path: ${root} already contains a store; restore into an empty directory`,
      ]);
    }
    const manifests = sources.map(({ manifest }) => manifest);
    const other = manifests.find((manifest) => manifest.shardCount !== shardCount);
    if (other) {
      const rule = `the backup has ${other.shardCount} shards, and their number cannot be changed`;
      throw new ConfigError([
        `storage.numShards: ${shardCount}, but ${rule}`,
        `help: restore and start the node with --storage.numShards ${other.shardCount}`,
      ]);
    }
    const { acceptedMissing = [], visit } = this.deps;
    const isUsed = this.keep || visit !== undefined;
    const refused = this.missingShards.find((shard) => !acceptedMissing.includes(shard));
    if (isUsed && refused !== undefined) throw this.missingShard(refused);
  }

  private missingShard(shard: number): ConfigError {
    const nodes = this.sources.map(({ manifest }) => manifest.nodeId).join(", ");
    return new ConfigError([
      `shard ${shard}: not in this backup, which is from node ${nodes}`,
      "help: also name a backup or the data directory of a node that held this shard",
      `help: to give up the tasks of the missing shards, add --accept-missing-shards ${[...new Set([...this.missingShards, shard])].join()}`,
    ]);
  }

  private identity(): StoreIdentity {
    // Use new ids, so that nodes that knew the original store do not mistake this one for it.
    return createIdentity(this.deps.effects.random, {
      ...expectedIdentityOf(this.config),
      shardCount: this.shardCount,
    });
  }

  /** Unpacks one source after another, and keeps each shard's copy with the longest log. */
  private async installLongest(identity: StoreIdentity): Promise<void> {
    const { files, registry } = this.deps;
    const root = `${this.stagingPath}/source`;
    const first = bootstrapLogStart([identity.storeId], []);
    // A replica that still waited for its snapshot has no entry, and is never chosen.
    const empty = { term: first.compactedTerm, index: first.compactedIndex };
    const longest = new Map<ShardId, AppliedPoint>();
    for (const source of this.sources) {
      const shards = this.shards.filter((shard) => source.manifest.shards.includes(shard));
      await this.install({ identity, root, shards }, source.files);
      for (const shard of shards) {
        const store = new ShardRecovery({ ...this.deps, root, identity, first }, shard);
        const { last } = await store.withStore((kv, vote) =>
          inspectGroup(kv, vote, first, registry),
        );
        const best = longest.get(shard) ?? empty;
        if ((last.term - best.term || last.index - best.index) <= 0) continue;
        longest.set(shard, last);
        files.removeSync(shardPath(this.stagingPath, shard));
        files.renameSync(store.path, shardPath(this.stagingPath, shard));
      }
      files.removeSync(root);
    }
    for (const shard of this.shards.filter((one) => !longest.has(one))) {
      if (!this.deps.acceptedMissing?.includes(shard)) throw this.missingShard(shard);
      const access = { files, openStore: this.deps.engine.open };
      await createShardDirectory(access, shardPath(this.stagingPath, shard), {
        ...identity,
        shard,
      });
    }
  }

  private async install(
    { identity, root, shards }: { identity: StoreIdentity; root: string; shards: ShardId[] },
    archived: AsyncIterable<ArchivedFile>,
  ): Promise<void> {
    const { files, engine } = this.deps;
    const installs = new Map<number, StoreInstall>();
    files.makeDirectorySync(root);
    for (const shard of shards) {
      const path = shardPath(root, shard);
      await createShardDirectory({ files, openStore: engine.open }, path, { ...identity, shard });
      installs.set(shard, engine.install(generationPath(path, 1)));
    }
    for await (const { shard, file, chunks } of archived) {
      const install = installs.get(shard);
      if (!install) continue;
      let bytes = 0;
      for await (const chunk of chunks) {
        await install.write(file, chunk);
        bytes += chunk.length;
      }
      // Empty files must be created too.
      if (bytes === 0) await install.write(file, Buffer.alloc(0));
    }
    for (const install of installs.values()) await install.finish();
  }

  /** Makes each store the only member of its Raft group. */
  private async bootstrapGroups(identity: StoreIdentity): Promise<readonly GroupState[]> {
    const groups: GroupState[] = [];
    for (const shard of this.shards) {
      const store = this.recoverable(identity, shard);
      const first = bootstrapLogStart([identity.storeId], []);
      groups.push(
        await store.withStore((kv, vote) =>
          forceGroup(kv, vote, first, identity.storeId, this.deps.registry),
        ),
      );
    }
    return groups;
  }

  private recoverable(identity: StoreIdentity, shard: ShardId): ShardRecovery {
    const first = bootstrapLogStart([identity.storeId], []);
    return new ShardRecovery({ ...this.deps, root: this.stagingPath, identity, first }, shard);
  }

  /** Reads all data and returns the problems found. */
  private async check(identity: StoreIdentity): Promise<readonly string[]> {
    const damages: string[] = [];
    for (const shard of this.shards) {
      const store = this.recoverable(identity, shard);
      await store.check();
      damages.push(...store.damages.map((damage) => `shard ${shard}: ${damage}`));
    }
    return damages;
  }

  private release(shard: ShardId, identity: StoreIdentity): Promise<RestoredShard> {
    const { stagingPath } = this;
    // With `interval`, the replica would take the copy for a crashed store and skip tokens.
    const storage = { ...this.config.storage, durability: "always" } as const;
    const config = { ...this.config, storage };
    const { files, engine, effects } = this.deps;
    // The nodes that are going to join may not support a higher feature level.
    const levelMax = config.raft.peers.length > 1 ? firstFeatureLevel : config.featureLevelMax;
    const levels = standaloneLevels(identity.nodeId, localLevels(levelMax));
    const directory = openShardDirectory(files, stagingPath, shard, identity);
    const { visit = () => Promise.resolve() } = this.deps;
    const deps = { config, effects, files, engine, levels, localShards: this.shards.length };
    return releaseLeases(deps, directory, visit);
  }

  private resume(identity: StoreIdentity): Promise<HistoryEnd> {
    const { registry, effects, minToken = 0 } = this.deps;
    const first = bootstrapLogStart([identity.storeId], []);
    const shards = this.shards.map((shard) => this.recoverable(identity, shard));
    const bounds = { nowMs: effects.clock.wallMs(), minToken };
    return resumeNode({ registry, identity, first }, shards, bounds);
  }

  /** Leaves a table that belongs to no cluster, from which the new one takes its number of replicas. */
  private keepReplicas({ storeId, nodeId }: StoreIdentity): void {
    const replicas = this.sources.find(({ manifest }) => manifest.replicas)?.manifest.replicas;
    const self = { storeId, nodeId, raft: "", http: "", grpc: "" };
    const table = replicas && initialTable([self], this.shardCount, replicas, "restored");
    if (table) writeTableFile(this.deps.files, this.root, table);
  }

  private commit(identity: StoreIdentity): void {
    const { files } = this.deps;
    const { root, stagingPath, shards } = this;
    files.writeSync(`${root}/${recoveringName}`, restoreMarker);
    files.syncDirectorySync(root);
    // If only the shards were deleted, these files still describe the previous store.
    removeClusterFile(files, root);
    files.removeSync(`${root}/${damagedName}`);
    this.keepReplicas(identity);
    for (const shard of shards) {
      files.removeSync(shardPath(root, shard));
      files.renameSync(shardPath(stagingPath, shard), shardPath(root, shard));
    }
    files.syncDirectorySync(root);
    files.removeSync(`${root}/${recoveringName}`);
    files.syncDirectorySync(root);
  }
}
