/**
 * One replica of a shard over its whole lifetime. A snapshot from the leader may replace its store;
 * the shard then restarts from the new store as it would after a crash. Incoming messages are
 * routed to the current shard object.
 *
 *   running → replacing (abandon the old shard, switch to the new store) → running
 */

import { assert } from "../../../common/base/assert.ts";
import type { ShardId, StoreId } from "../../../common/base/brand.ts";
import { decodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { EntryReader } from "../../queue/command-codec.ts";
import type { Tombstone } from "../../storage/replica-file.ts";
import type { StoreCopier, StoreCopy } from "../../storage/store-copy.ts";
import type { AppliedPoint } from "../checkpoint.ts";
import { LiveShard } from "../shard.ts";
import type { Shard, ShardDeps, ShardListener, ShardOptions } from "../shard-port.ts";
import type { GroupLink, GroupReceiver, KeepaliveReceiver, PeerLink } from "./peer-link.ts";
import { prepareStore } from "./prepare-store.ts";
import { type ReplicaMessage, shardFrames } from "./replica-frames.ts";
import type { ReplicaStore, ReplicaStores } from "./replica-stores.ts";
import {
  decodeChunk,
  decodeOffer,
  noSpaceReason,
  snapshotResponseCodec,
} from "./snapshot-frames.ts";
import { SnapshotReceiver } from "./snapshot-receiver.ts";
import { type SnapshotPacer, SnapshotSender, type SnapshotStatus } from "./snapshot-sender.ts";

/** The dependencies of a shard that its replica does not provide itself. */
type SharedDeps = Omit<ShardDeps, keyof ReplicaStore | "link" | "sendSnapshot" | "membersChanged">;

export interface ReplicaDeps extends SharedDeps {
  readonly stores: ReplicaStores;
  readonly copier: StoreCopier;
  readonly pacer?: SnapshotPacer;
  /** Null on a standalone node. */
  readonly peers: PeerLink | null;
  /** Called with the new shard object after a snapshot has been installed. */
  readonly replaced?: (shard: Shard) => void;
  /** Called when the membership has changed, by a log entry or by a snapshot. */
  readonly changed?: () => void;
}

/** The snapshot sender and receiver of a replicated shard. */
interface SnapshotEndpoints {
  readonly link: GroupLink;
  readonly sender: SnapshotSender;
  readonly receiver: SnapshotReceiver;
}

export class Replica implements GroupReceiver {
  readonly id: ShardId;
  readonly incarnation: number;
  private readonly deps: ReplicaDeps;
  private readonly options: ShardOptions;
  private current: { readonly shard: LiveShard; readonly store: ReplicaStore } | null = null;
  private snapshots: SnapshotEndpoints | null = null;
  private listener: ShardListener | null = null;
  private replacing: Promise<void> | null = null;
  private readonly copies = new Set<StoreCopy>();
  private closed = false;
  private measured = { bytes: 0, nextMs: 0 };

  private constructor(deps: ReplicaDeps, options: ShardOptions) {
    this.id = options.shard;
    this.incarnation = options.incarnation ?? 0;
    this.deps = deps;
    this.options = options;
  }

  /** @throws StorageError corrupt, missing, io */
  static async open(deps: ReplicaDeps, options: ShardOptions): Promise<Replica> {
    const replica = new Replica(deps, options);
    await replica.openShard();
    return replica;
  }

  get shard(): Shard {
    assert(this.current !== null, "an open replica", this.id);
    return this.current.shard;
  }

  get lastEntry(): AppliedPoint {
    assert(this.current !== null, "an open replica", this.id);
    return this.current.shard.consensus.lastEntry;
  }

  /** The wall time of the last write in its log, committed or not; 0 if there is none. */
  get lastWriteMs(): number {
    assert(this.current !== null, "an open replica", this.id);
    const { consensus, state } = this.current.shard;
    const data = consensus.lastCommands;
    const loggedMs = data ? new EntryReader(this.deps.registry, data).timeMs : 0;
    return state.wall.of(Math.max(state.counters.timeMs, loggedMs));
  }

  snapshotStatus(): SnapshotStatus {
    return this.snapshots?.sender.status() ?? { refusals: [] };
  }

  /** Returns the last known size of the store, or 0, and measures it again if that is due. */
  storeBytes(): number {
    const { clock } = this.deps;
    const { bytes, nextMs } = this.measured;
    if (clock.monotonicMs() < nextMs) return bytes;
    const record = (found: number) => {
      const pauseMs = constants.storeMeasureMs + found / 10_240;
      this.measured = { bytes: found, nextMs: clock.monotonicMs() + pauseMs };
    };
    record(bytes);
    // The store may be closed meanwhile.
    this.current?.store.kv.compaction?.diskBytes().then(record, () => undefined);
    return bytes;
  }

  private async openShard(): Promise<void> {
    const { deps, options } = this;
    const store = await deps.stores.open();
    const link = deps.peers?.group(this.id, this.incarnation);
    const sendSnapshot = (to: StoreId) => this.snapshots?.sender.send(to) ?? false;
    const own = { link, sendSnapshot, membersChanged: deps.changed };
    const shard = await LiveShard.open({ ...deps, ...store, ...own }, options);
    // A store from a snapshot or a backup has its level without a raise.
    deps.recordLevel?.(shard.state.counters.featureLevel);
    this.current = { shard, store };
    this.snapshots = link ? this.createSnapshotEndpoints(link, store, shard) : null;
  }

  private createSnapshotEndpoints(
    link: GroupLink,
    store: ReplicaStore,
    shard: LiveShard,
  ): SnapshotEndpoints {
    const { copier, timers, random, stores } = this.deps;
    const logger = this.deps.logger.child({ shard: this.id });
    const { consensus } = shard;
    const sender = new SnapshotSender({
      link,
      copier,
      timers,
      random,
      logger,
      commit: store.commit,
      storePath: store.path,
      savedPoint: () => consensus.savedPoint,
      offered: (to, bytes) => consensus.snapshotOffered(to, bytes),
      pacer: this.deps.pacer,
      finished: (to, ok) => consensus.snapshotSent(to, ok),
    });
    const receiver = new SnapshotReceiver({
      link,
      copier,
      timers,
      logger,
      nextPath: () => stores.nextPath(),
      rejection: (from, _, bytes) => {
        if (consensus.leaderId !== from) return "the sender is not the leader";
        return stores.hasSpace(bytes) ? "" : noSpaceReason;
      },
      hasEntry: (point) => consensus.hasEntry(point),
      prepare: (path, point, signal) => this.prepare(path, point, signal),
      switchStore: () => this.replace(),
    });
    return { link, sender, receiver };
  }

  private async prepare(path: string, point: AppliedPoint, signal: AbortSignal): Promise<void> {
    const kv = await this.deps.stores.openAt(path);
    try {
      await prepareStore(kv, point, this.deps.registry, signal);
    } finally {
      await kv.close();
    }
  }

  /**
   * Returns a copy of the store, for a backup, that contains every write acknowledged before the
   * call. It also works on a follower.
   * @throws QueueError no_leader; StorageError io
   */
  async copyStore(): Promise<StoreCopy> {
    const { current } = this;
    assert(current !== null, "an open replica", this.id);
    const { shard, store } = current;
    await shard.reads.barrier();
    // Applied entries have been passed to the writer but may not be on disk yet.
    await store.commit.drain();
    return new Promise((resolve, reject) => {
      store.commit.betweenWrites(() => {
        try {
          const copy = this.deps.copier.copy(store.path);
          const close = () => this.copies.delete(copy) && copy.close();
          this.copies.add(copy);
          resolve({ files: copy.files, read: copy.read.bind(copy), close });
          return copy.captured;
        } catch (error) {
          return reject(error);
        }
      });
    });
  }

  /** Whether a copy from `copyStore` is open. Its files are in the replica's directory. */
  get hasOpenCopy(): boolean {
    return this.copies.size > 0;
  }

  start(listener: ShardListener): void {
    this.listener = listener;
    this.deps.peers?.attach(this.id, this);
    this.startShard(listener);
  }

  private startShard(listener: ShardListener): void {
    assert(this.current !== null, "an open replica", this.id);
    this.current.shard.start(listener);
  }

  private replace(): void {
    this.replacing = this.restartFromSnapshot().catch((error: unknown) => this.deps.onFatal(error));
  }

  private async restartFromSnapshot(): Promise<void> {
    const { current, deps, listener } = this;
    assert(current !== null && listener !== null, "a running replica", this.id);
    this.snapshots?.sender.stop();
    this.snapshots = null;
    await current.shard.abandon();
    await current.store.kv.close();
    deps.stores.switchToNext();
    if (this.closed) return;
    await this.openShard();
    deps.replaced?.(this.shard);
    deps.changed?.();
    this.startShard(listener);
  }

  // Incoming messages

  get keepalives(): KeepaliveReceiver | null {
    return this.current?.shard.consensus ?? null;
  }

  message(received: ReplicaMessage): void {
    this.current?.shard.consensus.receive(received);
  }

  bulk(from: StoreId, type: number, body: Buffer): void {
    const { snapshots } = this;
    if (!snapshots) return;
    if (type === shardFrames.snapshotOffer) snapshots.receiver.onOffer(from, decodeOffer(body));
    else if (type === shardFrames.snapshotChunk)
      snapshots.receiver.onChunk(from, decodeChunk(body));
    else if (type === shardFrames.snapshotResponse) {
      snapshots.sender.onResponse(from, decodeWith(snapshotResponseCodec, body));
    }
  }

  peerDisconnected(storeId: StoreId, reset: boolean): void {
    this.current?.shard.consensus.peerDisconnected(storeId, reset);
    this.snapshots?.sender.peerDisconnected(storeId);
    this.snapshots?.receiver.peerDisconnected(storeId);
  }

  private async disconnect(): Promise<void> {
    this.closed = true;
    this.deps.peers?.detach(this.id, this);
    this.snapshots?.sender.stop();
    await this.snapshots?.receiver.stop();
    await this.replacing;
  }

  /**
   * Stops a replica that is going to be deleted. Waiting commands and reads fail with retryable
   * errors. Reads in progress can finish until `close`.
   */
  async abandon(): Promise<Tombstone> {
    await this.disconnect();
    assert(this.current !== null, "an open replica", this.id);
    await this.current.shard.abandon();
    return this.current.shard.consensus.tombstone();
  }

  /** Shuts down cleanly: writes a final checkpoint and closes all files. */
  async close(): Promise<void> {
    await this.disconnect();
    if (!this.current) return;
    await this.current.shard.close();
    await this.current.store.kv.close();
    this.current = null;
  }
}
