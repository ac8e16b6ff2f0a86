/**
 * Subscribes to reports of ready tasks from the leaders of the other shards, for the queues that are
 * claimed on this node. A queue stays watched for a while after its last claim, so that a polling
 * worker finds a current report.
 */
import { type StoreId, toShardId } from "../../../common/base/brand.ts";
import { encodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { type Effects, oncePerIteration, type TimerHandle } from "../../../common/base/effects.ts";
import type { PeerFrames } from "../shard-routes.ts";
import { type WorkFrame, watchCodec, workFrames } from "./work-frames.ts";
import type { WorkRoutes } from "./work-routes.ts";
import {
  anyQueue,
  type RemoteWork,
  ReportedShard,
  type WatchedQueue,
  type WorkQueue,
  type WorkSource,
  watchKey,
} from "./work-source.ts";

export interface WorkSubscriberDeps extends Pick<Effects, "clock" | "timers"> {
  readonly link: Pick<PeerFrames, "send">;
  readonly routes: WorkRoutes;
  /** Called when a source has work. */
  readonly wake: (source: WorkSource, queue: WorkQueue) => void;
}

interface Watch extends WatchedQueue {
  /** The number of claims waiting for the queue. */
  waits: number;
  idleSinceMs: number;
  /** The nodes that report the queue. */
  peers: readonly StoreId[];
  /** The shards to which the directory has referred this node, and the last one that a claim named. */
  referrals: readonly number[];
  named?: number;
  directory?: StoreId | undefined;
}

interface Peer {
  /** What it has reported, by shard number. */
  readonly shards: Map<number, ReportedShard>;
  /** The changes to the watches that have not been sent to it yet. */
  readonly added: Set<Watch>;
  readonly dropped: Map<string, Watch>;
}

interface Poll {
  readonly watched: Set<Watch>;
  readonly callbacks: (() => void)[];
  /** The nodes that were asked, each with whether its response is outstanding. */
  readonly asked: Map<StoreId, boolean>;
  timer: TimerHandle | null;
}

export class WorkSubscriber implements RemoteWork {
  private readonly deps: WorkSubscriberDeps;
  /** By `watchKey`. */
  private readonly watches = new Map<string, Watch>();
  private readonly peers = new Map<StoreId, Peer>();
  /** The polls in flight, by number. */
  private readonly polls = new Map<number, Poll>();
  /** The poll that all claims of this event-loop iteration share. */
  private nextPoll: Poll | null = null;
  private lastPoll = 0;
  private readonly schedule: () => void;
  private sweepTimer: TimerHandle | null = null;
  private sweeps = 0;

  constructor(deps: WorkSubscriberDeps) {
    this.deps = deps;
    this.schedule = oncePerIteration(deps.timers, () => this.flush());
  }

  /** Returns a shard as its current leader has reported it, or null if none is reachable. */
  sourceOf(shard: number): ReportedShard | null {
    const leader = this.deps.routes.leaders[shard];
    return leader ? this.reported(leader, shard) : null;
  }

  /** Reports are kept by node, because one may arrive before its sender is known to lead. */
  private reported(storeId: StoreId, id: number): ReportedShard {
    const { shards } = this.peerOf(storeId);
    if (!shards.has(id)) shards.set(id, new ReportedShard(toShardId(id)));
    return shards.get(id) as ReportedShard;
  }

  private peerOf(storeId: StoreId): Peer {
    let peer = this.peers.get(storeId);
    if (!peer) {
      peer = { shards: new Map(), added: new Set(), dropped: new Map() };
      this.peers.set(storeId, peer);
    }
    return peer;
  }

  /** Follows a change of the routes. */
  reassign(): void {
    for (const watch of [...this.watches.values()]) this.assign(watch);
    if (this.watches.size > 0) this.sweepLater();
  }

  /**
   * Returns the nodes that should report a queue. In a large cluster they also include each leader
   * in rotation, because nodes that do not reach the same peers may disagree about the directory.
   */
  private peersFor(watch: Watch): readonly StoreId[] {
    const { routes } = this.deps;
    const { direct, leaders, remoteLeaders } = routes;
    if (!routes.isLarge || !routes.lacksShards) return direct;
    const referred = [...watch.referrals, watch.named ?? -1].map((shard) => leaders[shard]);
    const visited = remoteLeaders[(this.sweeps + (routes.led[0]?.id ?? 0)) % remoteLeaders.length];
    const all = [...direct, routes.directoryOf(watchKey(watch)), ...referred, visited];
    return [...new Set(all)].filter((one) => one !== undefined);
  }

  private assign(watch: Watch, next = this.peersFor(watch)): void {
    const { peers: last, directory } = watch;
    watch.peers = next;
    watch.directory = this.deps.routes.directoryOf(watchKey(watch));
    for (const storeId of next) {
      // A node that has become the directory must repeat its referrals.
      const isPromoted = storeId === watch.directory && storeId !== directory;
      if (last.includes(storeId) && !isPromoted) continue;
      this.peerOf(storeId).dropped.delete(watchKey(watch));
      this.peerOf(storeId).added.add(watch);
      this.schedule();
    }
    for (const storeId of last) {
      if (next.includes(storeId)) continue;
      const { shards, added, dropped } = this.peerOf(storeId);
      added.delete(watch);
      dropped.set(watchKey(watch), watch);
      for (const shard of shards.values()) shard.set(watch);
      this.schedule();
    }
  }

  /** Call it after `reassign`, which has dropped the peer's reports. */
  disconnected(storeId: StoreId): void {
    const { shards } = this.peerOf(storeId);
    this.peers.delete(storeId);
    for (const shard of shards.values()) shard.release();
    for (const number of [...this.polls.keys()]) this.completePoll(number, storeId);
  }

  /** Returns whether a claim for the queue has arrived or stopped waiting a moment ago. */
  wasJustClaimed({ tenant: { name: tenant }, name }: WorkQueue): boolean {
    if (this.watches.size === 0) return false;
    const sinceMs = this.deps.clock.monotonicMs() - constants.surplusDelayMs;
    return [name, anyQueue].some((queue) => {
      return (this.watches.get(watchKey({ tenant, queue }))?.idleSinceMs ?? sinceMs) > sinceMs;
    });
  }

  watch(tenant: string, queues: readonly string[] | null): void {
    for (const queue of queues ?? [anyQueue]) {
      const watch = this.obtain(tenant, queue);
      if (watch) watch.waits++;
    }
  }

  unwatch(tenant: string, queues: readonly string[] | null): void {
    for (const queue of queues ?? [anyQueue]) {
      const watch = this.watches.get(watchKey({ tenant, queue }));
      // Some queues are not watched when the table is full.
      if (!watch || watch.waits === 0) continue;
      watch.waits--;
      watch.idleSinceMs = this.deps.clock.monotonicMs();
    }
    this.sweepLater();
  }

  keepWatching(tenant: string, queues: readonly string[] | null): boolean {
    const nowMs = this.deps.clock.monotonicMs();
    for (const queue of queues ?? [anyQueue]) {
      const watch = this.watches.get(watchKey({ tenant, queue }));
      if (watch) watch.idleSinceMs = nowMs;
      else if (this.watches.size < constants.watchedQueues) return false;
    }
    return true;
  }

  /** Returns the queue's watch, creating it if necessary. Returns null if there are too many. */
  private obtain(tenant: string, queue: string): Watch | null {
    const key = watchKey({ tenant, queue });
    const known = this.watches.get(key);
    if (known) return known;
    if (this.watches.size >= constants.watchedQueues) return null;
    const idleSinceMs = this.deps.clock.monotonicMs();
    const watch = { tenant, queue, waits: 0, idleSinceMs, peers: [], referrals: [] };
    this.watches.set(key, watch);
    this.assign(watch);
    this.sweepLater();
    return watch;
  }

  poll(tenant: string, queues: readonly string[] | null, done: () => void, shard?: number): void {
    this.nextPoll ??= { watched: new Set(), callbacks: [], asked: new Map(), timer: null };
    for (const queue of queues ?? [anyQueue]) {
      const watch = this.obtain(tenant, queue);
      if (watch) this.nextPoll.watched.add(watch);
      if (!watch || shard === undefined) continue;
      watch.named = shard;
      this.assign(watch);
    }
    this.nextPoll.callbacks.push(done);
    this.schedule();
  }

  private flush(): void {
    let isLeft = false;
    for (const [storeId, peer] of this.peers) {
      // A node that has nothing to report any longer may not follow up on a claim.
      if (peer.dropped.size > 0) for (const shard of peer.shards.values()) shard.release();
      if (!this.sendChanges(storeId, peer)) isLeft = true;
    }
    if (isLeft) this.deps.timers.after(constants.workRetryMs, this.schedule);
    const poll = this.nextPoll;
    if (!poll) return;
    this.nextPoll = null;
    const number = ++this.lastPoll;
    this.polls.set(number, poll);
    poll.timer = this.deps.timers.after(constants.workQueryMs, () => this.end(number));
    this.ask(number, poll);
  }

  /** Sends the pending changes. Returns false if some must be retried. */
  private sendChanges(storeId: StoreId, { added, dropped }: Peer): boolean {
    while (added.size + dropped.size > 0) {
      const some = [...added].slice(0, constants.watchFrameQueues);
      const gone = [...dropped.values()].slice(0, constants.watchFrameQueues);
      const body = encodeWith(watchCodec, { poll: 0, added: some, dropped: gone });
      if (!this.deps.link.send(storeId, workFrames.watch, [body])) return false;
      for (const watch of some) added.delete(watch);
      for (const watch of gone) dropped.delete(watchKey(watch));
    }
    return true;
  }

  /** Sends a poll to the nodes that have not had it, such as those that a directory has just named. */
  private ask(number: number, { watched, asked }: Poll): void {
    const due = new Map<StoreId, Watch[]>();
    for (const watch of watched) {
      for (const storeId of watch.peers.filter((one) => !asked.has(one))) {
        if (!due.get(storeId)?.push(watch)) due.set(storeId, [watch]);
      }
    }
    for (const [storeId, added] of due) {
      const body = encodeWith(watchCodec, { poll: number, added, dropped: [] });
      asked.set(storeId, this.deps.link.send(storeId, workFrames.watch, [body]));
    }
    if (![...asked.values()].includes(true)) this.end(number);
  }

  private completePoll(number: number, storeId: StoreId): void {
    const poll = this.polls.get(number);
    if (!poll?.asked.get(storeId)) return;
    poll.asked.set(storeId, false);
    if (![...poll.asked.values()].includes(true)) this.ask(number, poll);
  }

  private end(number: number): void {
    const poll = this.polls.get(number);
    if (!poll) return;
    this.polls.delete(number);
    poll.timer?.cancel();
    for (const callback of poll.callbacks) callback();
  }

  handleReport(from: StoreId, { completedPolls, reports }: WorkFrame): void {
    const { routes, wake } = this.deps;
    const { shards } = this.peerOf(from);
    const found: [ReportedShard, WorkQueue][] = [];
    for (const report of reports) {
      const watch = this.watches.get(watchKey(report));
      // A report about a queue that is no longer watched would never be dropped.
      if (!watch?.peers.includes(from)) continue;
      for (const { shard } of report.shards)
        if (shard in routes.leaders) this.reported(from, shard);
      for (const [id, shard] of shards) {
        const queue = shard.set(
          watch,
          report.shards.find((work) => work.shard === id),
        );
        if (queue) found.push([shard, queue]);
      }
      if (from !== watch.directory) continue;
      watch.referrals = report.referrals;
      this.assign(watch);
    }
    for (const shard of shards.values()) shard.release();
    for (const [shard, queue] of found) wake(shard, queue);
    for (const number of completedPolls) this.completePoll(number, from);
  }

  private sweepLater(): void {
    this.sweepTimer ??= this.deps.timers.after(constants.watchIdleMs, () => {
      this.sweepTimer = null;
      this.sweep();
    });
  }

  private sweep(): void {
    const before = this.deps.clock.monotonicMs() - constants.watchIdleMs;
    const { isLarge } = this.deps.routes;
    let isNeeded = false;
    this.sweeps++;
    for (const [key, watch] of this.watches) {
      const isExpired = watch.waits === 0 && watch.idleSinceMs <= before;
      if (isExpired) this.watches.delete(key);
      else isNeeded ||= isLarge || watch.waits === 0;
      this.assign(watch, isExpired ? [] : undefined);
    }
    if (isNeeded) this.sweepLater();
  }

  stop(): void {
    this.sweepTimer?.cancel();
    for (const number of [...this.polls.keys()]) this.end(number);
  }
}
