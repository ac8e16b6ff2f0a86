/**
 * Matches supply and demand in a large cluster. Leaders send offers to a queue's directory, which
 * refers each subscriber to a few of them. A new offer goes to `offerFanOut` subscribers at once.
 * Offers that last are shared among all subscribers in rotation, so that no shard starves.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle, Timers } from "../../../common/base/effects.ts";
import type { WorkOffer } from "./work-frames.ts";
import { type WatchedQueue, watchKey } from "./work-source.ts";

export interface WorkDirectoryDeps {
  readonly timers: Timers;
  subscribersOf(queue: WatchedQueue): readonly StoreId[];
  /** Called when a subscriber's referrals have changed. */
  changed(subscriber: StoreId, queue: WatchedQueue): void;
}

/** A queue that has offers. */
interface Listing extends WatchedQueue {
  readonly offers: Map<StoreId, WorkOffer>;
  /** Shard numbers by subscriber. */
  readonly referrals: Map<StoreId, readonly number[]>;
  round: number;
}

export class WorkDirectory {
  private readonly deps: WorkDirectoryDeps;
  private readonly listings = new Map<string, Listing>();
  private turn = 0;
  private timer: TimerHandle | null = null;

  constructor(deps: WorkDirectoryDeps) {
    this.deps = deps;
  }

  subscribed(subscriber: StoreId, queue: WatchedQueue): void {
    const listing = this.listings.get(watchKey(queue));
    if (listing) this.refer(listing, (one) => one === subscriber);
  }

  referralsOf(subscriber: StoreId, queue: WatchedQueue): readonly number[] {
    return this.listings.get(watchKey(queue))?.referrals.get(subscriber) ?? [];
  }

  offer(from: StoreId, offer: WorkOffer): void {
    const { tenant, queue, shard, priority } = offer;
    const key = watchKey(offer);
    const listing: Listing = this.listings.get(key) ?? {
      tenant,
      queue,
      round: 0,
      offers: new Map(),
      referrals: new Map(),
    };
    const old = listing.offers.get(from);
    if (priority < 0) listing.offers.delete(from);
    else listing.offers.set(from, offer);
    if (listing.offers.size > 0) this.listings.set(key, listing);
    else this.listings.delete(key);
    const isGone = old && (priority < 0 || old.shard !== shard);
    if (isGone) this.refer(listing, (one) => listing.referrals.get(one)?.includes(old.shard));
    if (priority <= (old?.priority ?? -1)) return;
    const others = this.deps.subscribersOf(offer).filter((one) => one !== from);
    for (let i = Math.min(others.length, constants.offerFanOut); i > 0; i--) {
      const subscriber = others[this.turn++ % others.length] as StoreId;
      this.set(listing, subscriber, [shard, ...(listing.referrals.get(subscriber) ?? [])]);
    }
    this.rotateLater();
  }

  disconnected(peer: StoreId): void {
    for (const { offers, referrals } of [...this.listings.values()]) {
      const offer = offers.get(peer);
      referrals.delete(peer);
      if (offer) this.offer(peer, { ...offer, priority: -1 });
    }
  }

  /** Refers subscribers to one offer of the highest priority, and to a window of all offers. */
  private refer(listing: Listing, isDue: (subscriber: StoreId) => boolean | undefined): void {
    for (const [i, subscriber] of this.deps.subscribersOf(listing).entries()) {
      if (!isDue(subscriber)) continue;
      const all = [...listing.offers].flatMap(([from, offer]) =>
        from === subscriber ? [] : offer,
      );
      const priority = Math.max(...all.map((offer) => offer.priority));
      const top = all.filter((offer) => offer.priority === priority);
      const width = constants.referrals - 1;
      const at = i + listing.round;
      const window = Array.from({ length: width }, (_, k) => all[(at * width + k) % all.length]);
      const chosen = all.length > constants.referrals ? [top[at % top.length], ...window] : all;
      this.set(
        listing,
        subscriber,
        chosen.flatMap((offer) => offer?.shard ?? []),
      );
    }
  }

  private set(listing: Listing, subscriber: StoreId, shards: readonly number[]): void {
    const next = [...new Set(shards)].slice(0, constants.referrals);
    if (`${next}` === `${listing.referrals.get(subscriber) ?? []}`) return;
    listing.referrals.set(subscriber, next);
    this.deps.changed(subscriber, listing);
  }

  private rotateLater(): void {
    this.timer ??= this.deps.timers.after(constants.referralMs, () => {
      this.timer = null;
      for (const [key, listing] of [...this.listings].slice(0, constants.referralQueues)) {
        this.listings.delete(key);
        this.listings.set(key, listing);
        listing.round++;
        this.refer(listing, () => true);
      }
      if (this.listings.size > 0) this.rotateLater();
    });
  }

  stop(): void {
    this.timer?.cancel();
  }
}
