/**
 * Subscribes to reports of ready tasks from the owners of the other shards, for the queues that are
 * claimed on this node. A queue stays watched for a while after its last claim, so that a polling
 * worker finds a current report.
 */
import type { StoreId } from "../../base/brand.ts";
import { constants } from "../../base/constants/index.ts";
import { type Effects, oncePerIteration, type TimerHandle } from "../../base/effects.ts";
import { decodeWork, encodeWatch, type WatchedQueue, workFrames } from "./work-frames.ts";
import { anyQueue, type ReportedShard, type WorkQueue, type WorkSource } from "./work-source.ts";

/** Sends frames to the owners of the other shards. */
export interface OwnerLink {
  /** Returns false if the frame was certainly not sent. */
  send(to: StoreId, type: number, parts: readonly Uint8Array[]): boolean;
}

export interface WorkSubscriberDeps extends Pick<Effects, "clock" | "timers"> {
  readonly link: OwnerLink;
  /** Called when a source has work. */
  readonly wake: (source: WorkSource, queue: WorkQueue) => void;
}

interface Watch extends WatchedQueue {
  /** The number of claims waiting for the queue. */
  waits: number;
  idleSinceMs: number;
}

interface Owner {
  readonly shard: ReportedShard;
  /** The changes to the watches that have not been sent to the owner yet, by key. */
  readonly added: Map<string, WatchedQueue>;
  readonly dropped: Map<string, WatchedQueue>;
}

interface Poll {
  readonly watched: Map<string, WatchedQueue>;
  readonly callbacks: (() => void)[];
  readonly owners: Set<StoreId>;
  timer: TimerHandle | null;
}

const retryMs = 20;

export class WorkSubscriber {
  private readonly deps: WorkSubscriberDeps;
  private readonly watches = new Map<string, Watch>();
  private readonly owners = new Map<StoreId, Owner>();
  private list: readonly ReportedShard[] = [];
  /** The polls in flight, by number. */
  private readonly polls = new Map<number, Poll>();
  /** The poll that all claims of this event-loop iteration share. */
  private nextPoll: Poll | null = null;
  private lastPoll = 0;
  private readonly schedule: () => void;
  private sweepTimer: TimerHandle | null = null;

  constructor(deps: WorkSubscriberDeps) {
    this.deps = deps;
    this.schedule = oncePerIteration(deps.timers, () => this.flush());
  }

  /** The reachable shards. */
  get sources(): readonly ReportedShard[] {
    return this.list;
  }

  ownerFound(shard: ReportedShard, storeId: StoreId): void {
    this.owners.set(storeId, { shard, added: new Map(this.watches), dropped: new Map() });
    this.list = [...this.owners.values()].map((owner) => owner.shard);
    this.schedule();
  }

  ownerGone(storeId: StoreId): void {
    const owner = this.owners.get(storeId);
    if (!owner) return;
    this.owners.delete(storeId);
    this.list = [...this.owners.values()].map((one) => one.shard);
    owner.shard.forget();
    for (const number of [...this.polls.keys()]) this.completePoll(number, storeId);
  }

  watch(tenant: string, queues: readonly string[] | null): void {
    for (const queue of queues ?? [anyQueue]) {
      const watch = this.obtain(tenant, queue);
      if (watch) watch.waits++;
    }
  }

  unwatch(tenant: string, queues: readonly string[] | null): void {
    for (const queue of queues ?? [anyQueue]) {
      const watch = this.watches.get(keyOf(tenant, queue));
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
      const watch = this.watches.get(keyOf(tenant, queue));
      if (watch) watch.idleSinceMs = nowMs;
      else if (this.watches.size < constants.watchedQueues) return false;
    }
    return true;
  }

  /** Returns the queue's watch, creating it if necessary. Returns null if there are too many. */
  private obtain(tenant: string, queue: string): Watch | null {
    const key = keyOf(tenant, queue);
    const known = this.watches.get(key);
    if (known) return known;
    if (this.watches.size >= constants.watchedQueues) return null;
    const idleSinceMs = this.deps.clock.monotonicMs();
    const watch = { tenant, queue, waits: 0, idleSinceMs };
    this.watches.set(key, watch);
    for (const owner of this.owners.values()) {
      if (!owner.dropped.delete(key)) owner.added.set(key, watch);
    }
    this.schedule();
    this.sweepLater();
    return watch;
  }

  poll(tenant: string, queues: readonly string[] | null, done: () => void): void {
    this.nextPoll ??= { watched: new Map(), callbacks: [], owners: new Set(), timer: null };
    for (const queue of queues ?? [anyQueue]) {
      if (this.obtain(tenant, queue))
        this.nextPoll.watched.set(keyOf(tenant, queue), { tenant, queue });
    }
    this.nextPoll.callbacks.push(done);
    this.schedule();
  }

  private flush(): void {
    let isLeft = false;
    for (const [storeId, owner] of this.owners) {
      if (!this.sendChanges(storeId, owner)) isLeft = true;
    }
    this.sendPoll();
    if (isLeft) this.deps.timers.after(retryMs, this.schedule);
  }

  /** Sends the pending changes. Returns false if some must be retried. */
  private sendChanges(storeId: StoreId, { added, dropped }: Owner): boolean {
    while (added.size + dropped.size > 0) {
      const some = [...added].slice(0, constants.watchFrameQueues);
      const gone = [...dropped].slice(0, constants.watchFrameQueues);
      const body = encodeWatch({ poll: 0, added: valuesOf(some), dropped: valuesOf(gone) });
      if (!this.deps.link.send(storeId, workFrames.watch, [body])) return false;
      for (const [key] of some) added.delete(key);
      for (const [key] of gone) dropped.delete(key);
    }
    return true;
  }

  private sendPoll(): void {
    const poll = this.nextPoll;
    if (!poll) return;
    this.nextPoll = null;
    const number = ++this.lastPoll;
    const body = encodeWatch({ poll: number, added: [...poll.watched.values()], dropped: [] });
    for (const storeId of this.owners.keys()) {
      if (this.deps.link.send(storeId, workFrames.watch, [body])) poll.owners.add(storeId);
    }
    this.polls.set(number, poll);
    poll.timer = this.deps.timers.after(constants.workQueryMs, () => this.end(number));
    if (poll.owners.size === 0) this.end(number);
  }

  private completePoll(number: number, storeId: StoreId): void {
    const poll = this.polls.get(number);
    if (poll?.owners.delete(storeId) && poll.owners.size === 0) this.end(number);
  }

  private end(number: number): void {
    const poll = this.polls.get(number);
    if (!poll) return;
    this.polls.delete(number);
    poll.timer?.cancel();
    for (const callback of poll.callbacks) callback();
  }

  /**
   * Handles a work frame.
   * @throws DecodeError
   */
  handleReport(from: StoreId, body: Buffer): void {
    const { answered, reports } = decodeWork(body);
    const owner = this.owners.get(from);
    if (!owner) return;
    // A report about a queue that is no longer watched would never be dropped.
    const wanted = reports.filter(({ tenant, queue }) => this.watches.has(keyOf(tenant, queue)));
    for (const queue of owner.shard.applyReports(wanted)) this.deps.wake(owner.shard, queue);
    for (const number of answered) this.completePoll(number, from);
  }

  private sweepLater(): void {
    this.sweepTimer ??= this.deps.timers.after(constants.watchIdleMs, () => {
      this.sweepTimer = null;
      this.sweep();
    });
  }

  private sweep(): void {
    const before = this.deps.clock.monotonicMs() - constants.watchIdleMs;
    let idle = 0;
    for (const [key, watch] of this.watches) {
      if (watch.waits > 0) continue;
      idle++;
      if (watch.idleSinceMs > before) continue;
      this.watches.delete(key);
      for (const owner of this.owners.values()) {
        owner.shard.drop(watch.tenant, watch.queue);
        if (!owner.added.delete(key)) owner.dropped.set(key, watch);
      }
    }
    if (idle === 0) return;
    this.schedule();
    this.sweepLater();
  }

  stop(): void {
    this.sweepTimer?.cancel();
    for (const number of [...this.polls.keys()]) this.end(number);
  }
}

function keyOf(tenant: string, queue: string): string {
  return `${tenant}\0${queue}`;
}

function valuesOf(entries: readonly (readonly [string, WatchedQueue])[]): WatchedQueue[] {
  return entries.map(([, watched]) => watched);
}
