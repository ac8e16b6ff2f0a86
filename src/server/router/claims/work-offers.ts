/** Keeps the directories (work-directory.ts) informed of the queues in which this node has work. */
import type { StoreId } from "../../../common/base/brand.ts";
import { encodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { oncePerIteration, type TimerHandle, type Timers } from "../../../common/base/effects.ts";
import type { PeerFrames } from "../shard-routes.ts";
import { offersCodec, type WorkOffer, workFrames } from "./work-frames.ts";
import type { WorkRoutes } from "./work-routes.ts";
import { type ShardWork, type WatchedQueue, watchKey } from "./work-source.ts";

export interface WorkOffersDeps {
  readonly link: Pick<PeerFrames, "send">;
  readonly timers: Timers;
  readonly routes: WorkRoutes;
  workOf(queue: WatchedQueue): readonly ShardWork[];
}

export class WorkOffers {
  private readonly deps: WorkOffersDeps;
  /** The current offers with their directories, by `watchKey`. */
  private readonly current = new Map<string, WorkOffer & { readonly to: StoreId }>();
  private readonly dirty = new Map<string, WatchedQueue>();
  private readonly unsent = new Map<StoreId, Map<string, WorkOffer>>();
  private readonly schedule: () => void;
  private timer: TimerHandle | null = null;

  constructor(deps: WorkOffersDeps) {
    this.deps = deps;
    this.schedule = oncePerIteration(deps.timers, () => this.flush());
  }

  get isActive(): boolean {
    return this.deps.routes.isLarge && this.deps.routes.lacksShards;
  }

  /** Makes, updates or withdraws the offer for a queue soon. */
  check(queue: WatchedQueue): void {
    if (!this.isActive && this.current.size === 0) return;
    this.dirty.set(watchKey(queue), queue);
    this.schedule();
  }

  checkAll(): void {
    for (const offer of this.current.values()) this.check(offer);
  }

  /** A directory drops the offers of a node that disconnects. */
  disconnected(peer: StoreId): void {
    this.unsent.delete(peer);
    for (const [key, offer] of this.current) {
      if (offer.to === peer && this.current.delete(key)) this.check(offer);
    }
  }

  private flush(): void {
    const { link, timers } = this.deps;
    let left = constants.watchFrameQueues;
    for (const [key, queue] of this.dirty) {
      if (left-- === 0) break;
      this.dirty.delete(key);
      this.update(key, queue);
    }
    for (const [to, offers] of this.unsent) {
      const some = [...offers.values()].slice(0, constants.watchFrameQueues);
      if (!link.send(to, workFrames.offers, [encodeWith(offersCodec, some)])) continue;
      for (const offer of some) offers.delete(watchKey(offer));
      if (offers.size === 0) this.unsent.delete(to);
    }
    if (this.dirty.size + this.unsent.size > 0) timers.after(constants.workRetryMs, this.schedule);
    if (this.current.size === 0) return;
    // No event reports that local claims have taken the work.
    this.timer ??= timers.after(constants.watchIdleMs, () => {
      this.timer = null;
      this.checkAll();
    });
  }

  private update(key: string, { tenant, queue }: WatchedQueue): void {
    const { routes, workOf } = this.deps;
    const work = this.isActive ? workOf({ tenant, queue }) : [];
    const priority = Math.max(-1, ...work.map(({ ready }) => ready.findLastIndex(Boolean)));
    const to = priority < 0 ? undefined : routes.directoryOf(key);
    const shard = routes.led[0]?.id ?? 0;
    const old = this.current.get(key);
    if (old && old.to === to && old.shard === shard && old.priority === priority) return;
    this.current.delete(key);
    if (old && old.to !== to) this.enqueue(old.to, key, { ...old, priority: -1 });
    if (!to) return;
    const offer = { tenant, queue, shard, priority, to };
    this.current.set(key, offer);
    this.enqueue(to, key, offer);
  }

  private enqueue(to: StoreId, key: string, offer: WorkOffer): void {
    this.unsent.set(to, (this.unsent.get(to) ?? new Map()).set(key, offer));
  }

  stop(): void {
    this.timer?.cancel();
  }
}
