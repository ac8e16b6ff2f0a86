/**
 * Lets claims find work in the shards that have no local replica. A node watches the queues that its
 * claims name (work-subscriber.ts), and leaders report their surplus in them (work-publisher.ts).
 *
 * In a small cluster it watches all those leaders. In a large one it watches the queue's directory
 * and the few leaders to which that refers it (work-directory.ts), so the frames per task do not
 * depend on the number of nodes. A cluster in which every node holds every shard sends none.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import { decodeWith, encodeJson } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { type Effects, oncePerIteration, type TimerHandle } from "../../../common/base/effects.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import type { LeaseCancellation } from "../router.ts";
import type { PeerFrames, PeerReceiver } from "../shard-routes.ts";
import { offersCodec, workCodec, workFrames } from "./work-frames.ts";
import { WorkPublisher } from "./work-publisher.ts";
import { WorkRoutes, type WorkRoutesDeps } from "./work-routes.ts";
import type { WorkQueue, WorkSource } from "./work-source.ts";
import { WorkSubscriber } from "./work-subscriber.ts";

export interface WorkExchangeDeps extends WorkRoutesDeps, Pick<Effects, "clock" | "timers"> {
  readonly send: PeerFrames["send"];
  readonly addressOf: PeerFrames["addressOf"];
  /** Returns the number of a local queue's ready tasks that no local claim has requested. */
  available(shard: Shard, queue: WorkQueue): number;
  /** Called when a remote shard has work. */
  wake(source: WorkSource, queue: WorkQueue): void;
  /** Called when a remote shard has canceled a lease. */
  canceled(notice: LeaseCancellation): void;
  /** Called when a peer has connected or disconnected. It must call `update`. */
  peersChanged(): void;
}

type ShardNotice = readonly [shard: number, notice: LeaseCancellation];

export class WorkExchange implements PeerReceiver {
  readonly routes: WorkRoutes;
  readonly subscriber: WorkSubscriber;
  readonly publisher: WorkPublisher;
  private readonly deps: WorkExchangeDeps;
  /** The queues whose surplus is reported when the timer fires, with their shards. */
  private readonly deferred = new Map<WorkQueue, Shard>();
  private timer: TimerHandle | null = null;
  private readonly notices = new Map<StoreId, ShardNotice[]>();
  private readonly scheduleNotices: () => void;

  constructor(deps: WorkExchangeDeps) {
    const { self, timers } = deps;
    this.deps = deps;
    this.routes = new WorkRoutes(deps);
    // A node may be the directory of its own queues.
    const send: PeerFrames["send"] = (to, type, parts) => {
      if (to !== self) return deps.send(to, type, parts);
      timers.soon(() => this.frame(self, type, Buffer.concat(parts)));
      return true;
    };
    const shared = { ...deps, link: { send }, routes: this.routes };
    this.subscriber = new WorkSubscriber(shared);
    this.publisher = new WorkPublisher(shared);
    this.scheduleNotices = oncePerIteration(timers, () => this.sendNotices());
  }

  /** Follows a change of leaders or of the local replicas. */
  update(): void {
    const { offers } = this.publisher;
    const hasOffered = offers.isActive;
    if (!this.routes.update()) return;
    this.subscriber.reassign();
    offers.checkAll();
    if (hasOffered || !offers.isActive) return;
    for (const shard of this.routes.led) {
      for (const queue of shard.queues()) this.publisher.reportSurplus(queue);
    }
  }

  /**
   * Reports a queue with ready tasks that no local claim wants. A local worker that has just claimed
   * is probably about to claim again, which is cheaper than a claim from another node.
   */
  reportSurplus(shard: Shard, queue: WorkQueue): void {
    if (!this.subscriber.wasJustClaimed(queue)) {
      this.publisher.reportSurplus(queue);
      return;
    }
    this.deferred.set(queue, shard);
    this.timer ??= this.deps.timers.after(constants.surplusDelayMs, () => {
      this.timer = null;
      for (const [one, source] of this.deferred) {
        if (this.deps.available(source, one) > 0) this.publisher.reportSurplus(one);
      }
      this.deferred.clear();
    });
  }

  /** Passes a leader's notice to the nodes that have no replica. Any of them may serve the worker. */
  leaseCanceled({ id, group }: Shard, notice: LeaseCancellation): void {
    const holders = group.members.map(({ storeId }) => this.deps.addressOf(storeId, id) ?? storeId);
    for (const peer of this.routes.peers) {
      if (holders.includes(peer)) continue;
      const pending = this.notices.get(peer) ?? [];
      pending.push([id, notice]);
      this.notices.set(peer, pending);
      this.scheduleNotices();
    }
  }

  /** A notice that cannot be sent is dropped: the worker's next heartbeat is rejected anyway. */
  private sendNotices(): void {
    for (const [peer, pending] of this.notices) {
      while (pending.length > 0) {
        const some = pending.splice(0, constants.watchFrameQueues);
        this.deps.send(peer, workFrames.canceled, [encodeJson(some)]);
      }
    }
    this.notices.clear();
  }

  connected(peer: StoreId): void {
    if (this.routes.peers.has(peer)) this.disconnected(peer);
    this.routes.peers.add(peer);
    this.deps.peersChanged();
  }

  disconnected(peer: StoreId): void {
    this.routes.peers.delete(peer);
    this.publisher.disconnected(peer);
    this.deps.peersChanged();
    this.subscriber.disconnected(peer);
  }

  frame(from: StoreId, type: number, body: Buffer): void {
    const { publisher, subscriber, deps } = this;
    if (type === workFrames.watch) publisher.handleWatch(from, body);
    else if (type === workFrames.shardWork)
      subscriber.handleReport(from, decodeWith(workCodec, body));
    else if (type === workFrames.offers) {
      for (const offer of decodeWith(offersCodec, body)) publisher.directory.offer(from, offer);
    } else {
      for (const [shard, notice] of decodeNotices(body))
        if (!deps.shards[shard]) deps.canceled(notice);
    }
  }

  stop(): void {
    this.timer?.cancel();
    this.subscriber.stop();
    this.publisher.offers.stop();
    this.publisher.directory.stop();
  }
}

/** @throws DecodeError */
function decodeNotices(body: Buffer): ShardNotice[] {
  try {
    return (JSON.parse(body.toString()) as ShardNotice[]).map(([shard, one]) => [shard, one]);
  } catch {
    throw new DecodeError("not a list of canceled leases");
  }
}
