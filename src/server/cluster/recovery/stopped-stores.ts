/**
 * Works on the stores of this node that belong to an earlier incarnation of their shard, and that no
 * replica runs any more. The files in the data directory are:
 *
 *     staged-<n>/   the store from a backup with which shard n is about to continue
 *     reserved      see `versionAfterLoss` (plan.ts)
 */
import { present } from "../../../common/base/assert.ts";
import { type ShardId, toShardId, toStoreId, toTerm } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Logger } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { readState } from "../../../engine/shard/checkpoint.ts";
import { forceGroup, inspectGroup } from "../../../engine/shard/rebuild/force-group.ts";
import { lastTokenOf, resumeStores } from "../../../engine/shard/rebuild/resume.ts";
import { copySettings, type SettingsCopy } from "../../../engine/shard/rebuild/settings-copy.ts";
import { bootstrapLogStart, emptyLogStart } from "../../../engine/shard/recovery.ts";
import { generationPath, writeCurrent } from "../../../engine/storage/current-file.ts";
import { formatVersion } from "../../../engine/storage/directory-format.ts";
import { writeDivergence } from "../../../engine/storage/divergence-file.ts";
import type { StoreIdentity } from "../../../engine/storage/header-file.ts";
import { type Kv, StorageError } from "../../../engine/storage/kv.ts";
import {
  type ReplicaRecord,
  readReplicaRecord,
  successorOf,
  type Tombstone,
  withInherited,
  writeReplicaFile,
} from "../../../engine/storage/replica-file.ts";
import { readSealedFile, writeSealedFile } from "../../../engine/storage/sealed-file.ts";
import {
  type ReplicaDirectories,
  replicaDirectories,
  type ShardDirectory,
  shardPath,
} from "../../../engine/storage/store-directory.ts";
import { createVoteFile, type Vote } from "../../../engine/storage/vote-file.ts";
import type { StoreAccess } from "../../ops/recover/recover.ts";
import type { Incarnation } from "../placement/table.ts";
import type { DivergedTokens } from "./diverged-tokens.ts";
import { divergenceOf, isContainedIn, type ReplicaReport, recoveryEpochMs } from "./plan.ts";

export interface StoppedStoresDeps extends StoreAccess {
  readonly logger: Logger;
  readonly root: string;
  readonly identity: StoreIdentity;
  readonly tokens: Pick<DivergedTokens, "report">;
}

const reservedName = "reserved";

function sourceIsGone(shard: ShardId): QueueError {
  const text = `the source of shard ${shard} is gone: stop this node, and recover the shard again`;
  return new QueueError("not_found", text);
}

/** Its methods throw StorageError. */
export class StoppedStores {
  readonly directories: ReplicaDirectories;
  private readonly deps: StoppedStoresDeps;
  /** The end of the last operation. A store can be open only once. */
  private last: Promise<unknown> = Promise.resolve();

  constructor(deps: StoppedStoresDeps) {
    const { files, engine, root, identity } = deps;
    this.deps = deps;
    this.directories = replicaDirectories({ files, openStore: engine.open }, root, identity);
  }

  private inTurn<T>(work: () => Promise<T>): Promise<T> {
    const result = this.last.then(work);
    this.last = result.catch(() => undefined);
    return result;
  }

  private readVote({ path }: ShardDirectory): Vote {
    const voteFile = createVoteFile(this.deps.files, path);
    const vote = voteFile.load();
    voteFile.closeSync();
    return vote;
  }

  private async withStore<T>(
    directory: ShardDirectory,
    work: (kv: Kv, vote: Vote) => Promise<T>,
  ): Promise<T> {
    const vote = this.readVote(directory);
    const kv = await this.deps.engine.open(directory.kvPath, { createIfMissing: false });
    try {
      return await work(kv, vote);
    } finally {
      await kv.close();
    }
  }

  private inspect(directory: ShardDirectory) {
    const { registry } = this.deps;
    return this.withStore(directory, (kv, vote) => inspectGroup(kv, vote, emptyLogStart, registry));
  }

  /**
   * Reads the last checkpoint and the log of a replica. Resolves with null if there is none.
   * @param current - the id of the shard's current incarnation, whose replica is about to run
   */
  read(
    shard: ShardId,
    current: number,
  ): Promise<{ report: ReplicaReport; settings: SettingsCopy } | null> {
    const { registry, identity } = this.deps;
    return this.inTurn(async () => {
      const directory = this.directories.find(shard);
      if (!directory) return null;
      const { incarnation, isUnfinished } = directory;
      if (incarnation === current && !isUnfinished)
        throw new StorageError("locked", `shard ${shard} is opening`);
      return this.withStore(directory, async (kv, vote) => {
        const { last, wallMs: lastWriteMs } = await inspectGroup(kv, vote, emptyLogStart, registry);
        const home = { shard, shards: identity.shardCount };
        const { state } = await readState(kv, emptyLogStart, registry, home);
        const report = { incarnation, last, wallMs: state.wallMs, lastWriteMs, quorums: [] };
        return { report, settings: copySettings(registry, state) };
      });
    });
  }

  /** @param incarnations - those of the table that has replaced the replica */
  discard(shard: ShardId, incarnations: readonly Incarnation[]): Promise<void> {
    return this.inTurn(() => this.remove(shard, incarnations));
  }

  /** Deletes a replica, or sets it aside if it may have writes that the current incarnation lacks. */
  private async remove(shard: ShardId, incarnations: readonly Incarnation[]): Promise<void> {
    const current = incarnations.find((one) => one.shard === shard);
    const { logger } = this.deps;
    const directory = this.directories.find(shard);
    if (!directory) return;
    const tombstone = await this.promisesOf(directory);
    const isDiverged = await this.hasDiverged(directory, current);
    if (isDiverged) {
      logger.warn("setting aside a replica with writes that its shard's recovery lacks", { shard });
      const divergence = divergenceOf(directory.incarnation, current);
      const lastToken = await this.readLastToken(directory);
      const lastWrite = divergence.isExact ? await this.readLastWrite(directory) : undefined;
      writeDivergence(this.deps.files, directory.path, { ...divergence, lastToken, lastWrite });
    } else {
      logger.warn("discarding a replica from before its shard's recovery", { shard });
    }
    const latest = Math.max(1, ...incarnations.map(({ id }) => id));
    await this.directories.remove(shard, tombstone, { divergedBy: isDiverged ? latest : 0 });
    if (isDiverged) this.deps.tokens.report(shard);
  }

  /** Returns what a replica has promised to its group, which binds this store if that group returns. */
  private async promisesOf(directory: ShardDirectory): Promise<Tombstone> {
    const { term, vote } = this.readVote(directory);
    try {
      const { last } = await this.inspect(directory);
      return withInherited({ term, vote, last }, directory.tombstone);
    } catch (error) {
      if (!(error instanceof StorageError) || error.code !== "corrupt") throw error;
      // It may have acknowledged any entry up to its term.
      return { term, vote, last: { index: Number.MAX_SAFE_INTEGER, term } };
    }
  }

  private async hasDiverged(directory: ShardDirectory, current: Incarnation | undefined) {
    try {
      const { lastWrite: last, wallMs } = await this.inspect(directory);
      return !isContainedIn({ incarnation: directory.incarnation, last, wallMs }, current);
    } catch (error) {
      if (error instanceof StorageError && error.code === "corrupt") return true;
      throw error;
    }
  }

  private async readLastWrite(directory: ShardDirectory) {
    try {
      return (await this.inspect(directory)).lastWrite;
    } catch (error) {
      if (error instanceof StorageError && error.code === "corrupt") return undefined;
      throw error;
    }
  }

  private async readLastToken(directory: ShardDirectory): Promise<number> {
    const { registry, identity } = this.deps;
    const home = { shard: directory.shard, shards: identity.shardCount };
    try {
      return await this.withStore(directory, (kv, vote) =>
        lastTokenOf(registry, { home, kv, vote, isRebuilt: false }, emptyLogStart),
      );
    } catch (error) {
      if (error instanceof StorageError && error.code === "corrupt") return 0;
      throw error;
    }
  }

  private stagedPath(shard: number): string {
    return `${this.deps.root}/staged-${shard}`;
  }

  /** Moves a closed store to where `continueAlone` finds it. */
  stage(shard: number, kvPath: string): void {
    const { files, root } = this.deps;
    files.removeSync(this.stagedPath(shard));
    files.renameSync(kvPath, this.stagedPath(shard));
    files.syncDirectorySync(root);
  }

  unstage(shard: number): void {
    this.deps.files.removeSync(this.stagedPath(shard));
  }

  /**
   * Makes this store the only member of a new incarnation, as `recover --force-new-cluster` does for a
   * whole node. Every step can be repeated. The replica belongs to the incarnation before its store
   * changes, so it never returns to its former group as a group of one, even if the recovery loses.
   * @throws QueueError if the source is gone
   */
  continueAlone(
    incarnation: Incarnation,
    settings: SettingsCopy | null,
    nowMs: number,
  ): Promise<void> {
    const { registry, identity } = this.deps;
    const { id, source, minToken } = incarnation;
    const shard = toShardId(incarnation.shard);
    return this.inTurn(async () => {
      if (this.directories.find(shard)?.incarnation !== id) await this.begin(shard, incarnation);
      if (source === "backup") this.installStaged(shard);
      const directory = present(this.directories.find(shard), "an unfinished replica");
      const first = bootstrapLogStart([identity.storeId], []);
      const home = { shard, shards: identity.shardCount };
      await this.withStore(directory, async (kv, vote) => {
        await forceGroup(kv, vote, first, identity.storeId, registry);
        const stores = [{ home, kv, vote, isRebuilt: false }];
        await resumeStores(registry, stores, first, { nowMs, minToken }, { settings });
      });
      await this.raiseTerm(directory, nowMs);
      this.unstage(shard);
      this.changeRecord(shard, (record) => ({ ...record, isUnfinished: false }));
    });
  }

  /** Records an unfinished replica of the incarnation: the source itself, or else an empty one. */
  private async begin(shard: ShardId, incarnation: Incarnation): Promise<void> {
    const { id, source, lastIndex } = incarnation;
    if (source !== "replica") {
      if (source === "backup" && !this.deps.files.existsSync(this.stagedPath(shard)))
        throw sourceIsGone(shard);
      await this.remove(shard, [incarnation]);
      await this.directories.create(shard, id, { isUnfinished: true });
      return;
    }
    // A concurrent recovery may have discarded the source since it was inspected.
    const directory = this.directories.find(shard);
    if (!directory) throw sourceIsGone(shard);
    const { last } = await this.inspect(directory);
    if (last.index === 0 && lastIndex > 0) throw sourceIsGone(shard);
    const tombstone = await this.promisesOf(directory);
    this.changeRecord(shard, (record) => ({
      ...successorOf({ ...record, tombstone }, id),
      isUnfinished: true,
    }));
  }

  private changeRecord(shard: ShardId, change: (record: ReplicaRecord) => ReplicaRecord): void {
    const { files, root, identity } = this.deps;
    const record = change(readReplicaRecord(files, root, identity, shard));
    writeReplicaFile(files, root, shard, { ...identity, ...record });
  }

  /**
   * Continues with the minutes since 2025, which outgrow the elections of earlier groups. Clients and
   * `restore` know no incarnations, and take the higher term for the newer one.
   */
  private async raiseTerm({ path }: ShardDirectory, nowMs: number): Promise<void> {
    const minutes = Math.floor((nowMs - recoveryEpochMs) / 60_000);
    const term = toTerm(Math.max(0, Math.min(minutes, constants.raftTermStep / 2)));
    const voteFile = createVoteFile(this.deps.files, path);
    try {
      if (term > voteFile.load().term) await voteFile.save(term, toStoreId(0));
    } finally {
      voteFile.closeSync();
    }
  }

  /** Makes the staged store the second generation of an empty replica. */
  private installStaged(shard: ShardId): void {
    const { files, root } = this.deps;
    const path = shardPath(root, shard);
    const installed = generationPath(path, 2);
    if (!files.existsSync(installed)) files.renameSync(this.stagedPath(shard), installed);
    for (const directory of [installed, path, root]) files.syncDirectorySync(directory);
    writeCurrent(files, path, 2);
  }

  get reserved(): number {
    const { files, root } = this.deps;
    if (!files.existsSync(`${root}/${reservedName}`)) return 0;
    return Number(readSealedFile(files, root, reservedName, formatVersion));
  }

  /** Records a table version durably. Returns false if a higher or equal one is reserved. */
  reserve(version: number): boolean {
    if (version <= this.reserved) return false;
    writeSealedFile(this.deps.files, this.deps.root, reservedName, formatVersion, version);
    return true;
  }
}
