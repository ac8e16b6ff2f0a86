/**
 * Resolves host names for outbound requests. A lookup occupies a thread of libuv's pool, which the
 * store needs, until the DNS server responds, and it cannot be canceled. So only a few run at once,
 * and an owner may start one only while it has fewer than remain free.
 */
import { type LookupAddress, type LookupOptions, lookup } from "node:dns";
import { constants } from "../base/constants/index.ts";
import type { Timers } from "../base/effects.ts";
import { FairCache } from "./fair-cache.ts";

/** The request that needs a name. */
export interface LookupCaller {
  readonly owner: string;
  /** True once the request has failed. A lookup that no request needs is dropped, and never ends. */
  readonly hasFailed: boolean;
}

/** A lookup, which an owner's concurrent requests for the name share. */
interface Lookup {
  readonly owner: string;
  readonly callers: LookupCaller[];
  readonly result: Promise<LookupAddress[]>;
  /** Null once it runs. */
  start: (() => void) | null;
}

/** A name's addresses, or [null] if it cannot be resolved. */
type Addresses = readonly (string | null)[];

export class Resolver {
  private readonly timers: Pick<Timers, "after">;
  /** The running and the waiting lookups, oldest first. */
  private readonly lookups = new Map<string, Lookup>();
  /** The owner of each running lookup. */
  private readonly running: string[] = [];
  private readonly runningMax: number;
  private readonly recent = new FairCache<string, Addresses>(constants.proxiedNames);

  constructor(timers: Pick<Timers, "after">, poolThreads: number) {
    this.timers = timers;
    // libuv runs lookups on at most half of its threads, and queues the others in arrival order.
    this.runningMax = Math.min(constants.outboundLookups, Math.ceil(poolThreads / 2));
  }

  resolve(host: string, options: LookupOptions, caller: LookupCaller): Promise<LookupAddress[]> {
    const { owner } = caller;
    const key = [owner, host, options.family, options.hints].join(" ");
    const found = this.lookups.get(key) ?? this.add(key, owner, host, options);
    found.callers.push(caller);
    this.startWaiting();
    return found.result;
  }

  /**
   * Like `resolve`, but keeps the result briefly, because a lookup can take seconds to fail in a
   * network that only a proxy connects.
   */
  async cached(host: string, caller: LookupCaller): Promise<Addresses> {
    const { owner } = caller;
    const known = this.recent.get(owner, host);
    if (known !== undefined) return known;
    const found = await this.resolve(host, {}, caller).then(
      (all) => all.map(({ address }) => address),
      () => [null],
    );
    if (this.recent.get(owner, host) === undefined) {
      this.recent.set(owner, host, found);
      this.timers.after(constants.proxiedNameMs, () => this.recent.delete(owner, host)).unref?.();
    }
    return found;
  }

  private add(key: string, owner: string, host: string, options: LookupOptions): Lookup {
    let start: Lookup["start"] = null;
    const result = new Promise<LookupAddress[]>((resolve, reject) => {
      start = () =>
        lookup(host, { ...options, all: true }, (error, found) => {
          this.lookups.delete(key);
          this.running.splice(this.running.indexOf(owner), 1);
          this.startWaiting();
          if (error === null) resolve(found);
          else reject(error);
        });
    });
    const added = { owner, callers: [], result, start };
    this.lookups.set(key, added);
    return added;
  }

  private startWaiting(): void {
    for (const [key, one] of this.lookups) {
      const { owner, callers, start } = one;
      if (start === null) continue;
      const own = this.running.filter((other) => other === owner).length;
      if (callers.every(({ hasFailed }) => hasFailed)) this.lookups.delete(key);
      else if (own < this.runningMax - this.running.length) {
        one.start = null;
        this.running.push(owner);
        start();
      }
    }
  }
}
