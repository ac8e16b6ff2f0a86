/**
 * The replicas of one process. The host creates an empty replica when the placement table lists this
 * node for a shard, and drops it when a stored table no longer does.
 *
 *   absent → open (waits for a snapshot) ⇄ usable (a member of its group) → dropped → absent
 *
 * Only usable replicas are in `shards`, from which requests are served. A replica of an earlier
 * incarnation than the table's never runs; see server/cluster/recovery/service.ts.
 * A learner may be far behind, so it becomes usable only after a read barrier.
 */
import { type ShardId, type StoreId, toShardId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { isSingleMember, memberIds } from "../../../engine/raft/conf-change.ts";
import { emptyLogStart } from "../../../engine/shard/recovery.ts";
import type { LogStart } from "../../../engine/shard/replication/log-store.ts";
import type { Replica } from "../../../engine/shard/replication/replica.ts";
import type { Shard, ShardListener } from "../../../engine/shard/shard-port.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { Tombstone } from "../../../engine/storage/replica-file.ts";
import type {
  ReplicaDirectories,
  ShardDirectory,
} from "../../../engine/storage/store-directory.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import { type ClusterMap, leadersOf } from "./cluster-map.ts";
import {
  holdersOf,
  type Incarnation,
  incarnationOf,
  isBeginning,
  isListed,
  isReplaced,
  isSoleHolder,
} from "./table.ts";

/** Returns the initial log state of a shard that a node holds from the start, and otherwise null. */
export type InitialLogs = (shard: ShardId) => LogStart | null;

/** What happens to the stopped replicas of recovered shards. Methods reject with StorageError. */
export interface FormerReplicas {
  /** Prepares the first replica of an incarnation. @throws QueueError if it must be repeated later */
  continueAlone(incarnation: Incarnation): Promise<void>;
  /** Removes a replica, and keeps a copy if it may have writes that the shard now lacks. */
  discard(shard: ShardId): Promise<void>;
}

export interface ReplicaHostDeps extends Pick<Effects, "timers" | "logger"> {
  readonly storeId: StoreId;
  /** Absent where no shard can be recovered. */
  readonly former?: { readonly nodeId: string; readonly replicas: () => FormerReplicas };
  /** The usable replicas by shard number. Only the host writes to it. */
  readonly shards: (Shard | null)[];
  /**
   * Returns whether this process is the one of its node that runs a shard. Defaults to all. If not,
   * the replica is closed but stays on disk. Call `sync` after a change.
   */
  readonly runs?: (shard: ShardId) => boolean;
  readonly directories: ReplicaDirectories;
  /** @param changed - see `ReplicaDeps.changed` */
  readonly open: (
    directory: ShardDirectory,
    start: LogStart,
    changed: () => void,
  ) => Promise<Replica>;
  /** Returns the listener of the replicas. It is called once, before they start. */
  readonly listener: () => ShardListener;
  readonly fatal: (error: unknown) => void;
}

export class ReplicaHost {
  private readonly deps: ReplicaHostDeps;
  private readonly numbers: readonly ShardId[];
  private readonly replicas = new Map<number, Replica>();
  /** The shards that are being created or dropped. */
  private readonly pending = new Map<ShardId, Promise<void>>();
  /** The shards whose replicas no longer run, but still have their stores open. */
  private readonly closing = new Set<number>();
  /** The shards whose replicas are kept until their leader announces something else. */
  private readonly awaitingLeader = new Set<ShardId>();
  /** The learners whose read barrier has begun, and whether it has succeeded. */
  private readonly hasCaughtUp = new WeakMap<Shard, boolean>();
  private startOf: InitialLogs = () => null;
  private map: ClusterMap | null = null;
  /** Null until the replicas on disk have started. */
  private listener: ShardListener | null = null;
  private opening: Promise<void> = Promise.resolve();
  private closed = false;

  constructor(deps: ReplicaHostDeps) {
    this.deps = deps;
    this.numbers = deps.shards.map((_, i) => toShardId(i));
  }

  /**
   * Opens and starts the replicas on disk, and creates the initial ones that never existed. Call it
   * once, at startup or when the node has joined a cluster.
   * @throws StorageError corrupt, missing, io
   */
  open(startOf: InitialLogs): Promise<void> {
    this.startOf = startOf;
    const opened = this.openAll();
    this.opening = opened.catch(() => undefined);
    return opened;
  }

  private async openAll(): Promise<void> {
    const { directories, runs } = this.deps;
    for (const shard of this.numbers) {
      if (runs?.(shard) === false) continue;
      const isInitial = !directories.tombstoneOf(shard) && this.startOf(shard) !== null;
      const directory = directories.find(shard) ?? (isInitial && (await directories.create(shard)));
      if (!directory || directory.isUnfinished || this.isFenced(shard, directory)) continue;
      await this.openReplica(directory);
    }
    if (this.closed) return;
    for (const { id } of this.replicas.values()) this.publish(id);
    this.listener = this.deps.listener();
    for (const replica of this.replicas.values()) replica.start(this.listener);
    this.followTable();
  }

  private async openReplica(directory: ShardDirectory): Promise<Replica> {
    const { shard, tombstone } = directory;
    // Only the first replica of a shard can be an initial member of its group.
    const start = (tombstone ? null : this.startOf(shard)) ?? emptyLogStart;
    const replica = await this.deps.open(directory, start, () => this.publish(shard));
    this.replicas.set(shard, replica);
    return replica;
  }

  /** Creates and drops replicas by this map's table from now on. */
  follow(map: ClusterMap): void {
    this.map = map;
    let seen = map.table;
    map.onChange(() => {
      const affected = map.table === seen ? [...this.awaitingLeader] : this.numbers;
      seen = map.table;
      for (const shard of affected) this.followShard(shard);
    });
    this.followTable();
  }

  /** Resolves when a shard's replica matches the current table and `runs`. */
  async sync(number: number): Promise<void> {
    const shard = toShardId(number);
    await this.opening;
    this.followShard(shard);
    while (this.pending.has(shard)) await this.pending.get(shard);
  }

  /** Returns the open replicas, including those that are not usable. */
  all(): readonly Shard[] {
    return [...this.replicas.values()].map(({ shard }) => shard);
  }

  /** Returns a shard's replica if it is usable. */
  replicaOf(shard: number): Replica | null {
    return (this.deps.shards[shard] && this.replicas.get(shard)) ?? null;
  }

  /** Returns a shard's replica, even if it is not usable. */
  openReplicaOf(shard: number): Replica | null {
    return this.replicas.get(shard) ?? null;
  }

  isClosing(shard: number): boolean {
    return this.closing.has(shard);
  }

  /** Returns whether a replica belongs to a group that a recovery has replaced. */
  private isFenced(shard: ShardId, { incarnation }: { readonly incarnation: number }): boolean {
    const { storeId, former } = this.deps;
    const table = this.map?.table;
    if (!table || !former || !isReplaced(table, shard, incarnation)) return false;
    // The new store of a hash-routed node is about to take over its shard.
    return isListed(table, storeId) || !isSoleHolder(table, shard, former.nodeId);
  }

  private publish(id: ShardId): void {
    const { shards } = this.deps;
    const shard = this.replicas.get(id)?.shard;
    const usable = shard && this.isUsable(shard) ? shard : null;
    const affected = usable ?? shards[id];
    if (!affected || shards[id] === usable) return;
    shards[id] = usable;
    this.listener?.leadership(affected, usable?.leads ?? false);
  }

  private isUsable(shard: Shard): boolean {
    const { shards, storeId } = this.deps;
    const { membership } = shard.group.status();
    if (!memberIds(membership).includes(storeId)) return false;
    if (shards[shard.id] === shard || !membership.learners.includes(storeId)) return true;
    if (!this.hasCaughtUp.has(shard)) void this.catchUp(shard);
    return this.hasCaughtUp.get(shard) === true;
  }

  private async catchUp(shard: Shard): Promise<void> {
    const isOpen = () => !this.closed && this.replicas.get(shard.id)?.shard === shard;
    this.hasCaughtUp.set(shard, false);
    // The replica may be about to start.
    do await this.sleep(constants.reconcileMs);
    while (isOpen() && (await shard.reads.barrier().catch(ignoreQueueError)) === null);
    this.hasCaughtUp.set(shard, true);
    if (isOpen()) this.publish(shard.id);
  }

  private followTable(): void {
    for (const shard of this.numbers) this.followShard(shard);
  }

  private followShard(shard: ShardId): void {
    const { listener } = this;
    if (!listener || this.closed || this.pending.has(shard)) return;
    this.awaitingLeader.delete(shard);
    const action = this.actionFor(shard, listener);
    if (!action) return;
    // Start asynchronously, because the listeners may call back.
    const done = Promise.resolve()
      .then(action)
      .then(() => {
        this.pending.delete(shard);
        this.followShard(shard);
      })
      .catch((error: unknown) => {
        this.closed = true;
        this.pending.delete(shard);
        this.deps.fatal(error);
      });
    this.pending.set(shard, done);
  }

  private actionFor(shard: ShardId, listener: ShardListener): (() => Promise<void>) | null {
    const { storeId, runs, directories } = this.deps;
    const replica = this.replicas.get(shard);
    if (runs?.(shard) === false) return replica ? () => this.release(replica).close() : null;
    if (replica && this.isFenced(shard, replica))
      return async () => void (await this.stop(replica));
    const table = this.map?.table;
    const assignment = table?.shards[shard];
    const isAssigned = assignment !== undefined && holdersOf(assignment).includes(storeId);
    if (replica) return !isAssigned && this.mayDrop(replica) ? () => this.drop(replica) : null;
    const found = directories.find(shard);
    const current = table ? incarnationOf(table, shard) : undefined;
    const isFenced = found !== null && this.isFenced(shard, found);
    // Until the first voter serves, another recovery may need the other replicas.
    if (table && current && isBeginning(table, shard) && (isFenced || !found || found.isUnfinished))
      return current.firstVoter === storeId ? () => this.continueAlone(current) : null;
    if (isFenced)
      return this.mayDiscard(found)
        ? async () => this.deps.former?.replicas().discard(shard)
        : null;
    if (found ? found.isUnfinished : !isAssigned) return null;
    return async () => {
      const directory = found ?? (await this.create(shard, current?.id ?? 0));
      const opened = directory && (await this.openReplica(directory));
      if (!opened || this.closed) return;
      this.publish(shard);
      opened.start(listener);
    };
  }

  /**
   * A table that was derived, or that does not know this store, is no reason to drop a replica.
   * The sole member of a group is never dropped, because it has the only copy of its data.
   */
  private mayDrop({ shard }: Replica): boolean {
    const { storeId } = this.deps;
    const table = this.map?.table;
    if (!table?.version || !isListed(table, storeId)) return false;
    const { membership } = shard.group.status();
    if (!memberIds(membership).includes(storeId)) return true;
    if (isSingleMember(membership) && membership.voters.includes(storeId)) return false;
    // A recovery of shard 0 may have lost the moves that made this store a member.
    return (
      !incarnationOf(table, 0) || this.confirmLeader(shard.id, table.shards[shard.id]?.version)
    );
  }

  /**
   * A replica from before a recovery may be the last copy while its shard has no leader. One of a
   * recovery that has lost does not wait, because its former group may need this store's vote.
   */
  private mayDiscard({ shard, incarnation }: ShardDirectory): boolean {
    const table = this.map?.table;
    if (!table || !isListed(table, this.deps.storeId)) return true;
    return incarnation > (incarnationOf(table, shard)?.id ?? 0) || this.confirmLeader(shard);
  }

  /**
   * Returns whether a shard has a leader. If not, each announcement is a reason to look again.
   * @param version - an assignment that the leader must have reached
   */
  private confirmLeader(shard: ShardId, version?: number): boolean {
    const { map } = this;
    const led = map?.table && leadersOf(map.table, map).get(shard);
    if (led && (version === undefined || led.reachedVersion === version)) return true;
    this.awaitingLeader.add(shard);
    return false;
  }

  /** Resolves with null, after a pause, if the disk has failed. The other replicas keep serving. */
  private async create(shard: ShardId, incarnation: number): Promise<ShardDirectory | null> {
    const { directories, logger } = this.deps;
    logger.info("creating a replica", { shard });
    try {
      return await directories.create(shard, incarnation);
    } catch (error) {
      if (!(error instanceof StorageError) || error.code !== "io") throw error;
      logger.warn("could not create a replica", { shard, reason: error.message });
      await this.sleep(constants.createRetryMs);
      return null;
    }
  }

  /** Pauses after a failure that may pass, as while shard 0 has no leader or the disk is full. */
  private async continueAlone(incarnation: Incarnation): Promise<void> {
    const { former, logger } = this.deps;
    try {
      await former?.replicas().continueAlone(incarnation);
    } catch (error) {
      const isDiskError = error instanceof StorageError && error.code === "io";
      if (!isDiskError && !(error instanceof QueueError)) throw error;
      logger.warn("cannot recover a shard yet", {
        shard: incarnation.shard,
        reason: error.message,
      });
      await this.sleep(constants.createRetryMs);
    }
  }

  private sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.deps.timers.after(ms, resolve));
  }

  private release(replica: Replica): Replica {
    this.replicas.delete(replica.id);
    this.publish(replica.id);
    return replica;
  }

  private async drop(replica: Replica): Promise<void> {
    const { directories, logger } = this.deps;
    const { id: shard } = replica;
    logger.info("dropping a replica", { shard });
    await directories.remove(shard, await this.stop(replica));
  }

  /** Stops a replica at once, and closes it when its readers are done. */
  private async stop(replica: Replica): Promise<Tombstone> {
    this.closing.add(replica.id);
    const tombstone = await this.release(replica).abandon();
    let polls = constants.dropBackupWaitMs / constants.dropDelayMs;
    do await this.sleep(constants.dropDelayMs);
    while (replica.hasOpenCopy && !this.closed && --polls > 0);
    await replica.close();
    this.closing.delete(replica.id);
    return tombstone;
  }

  /** Closes all replicas cleanly. */
  async close(): Promise<void> {
    this.closed = true;
    await Promise.all([this.opening, ...this.pending.values()]);
    for (const replica of this.replicas.values()) await replica.close();
    this.replicas.clear();
  }
}
