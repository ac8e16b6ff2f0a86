/**
 * Limits the requests and bytes per second that a client may send, by token, tenant and address.
 * Each node counts only its own traffic.
 */

import { constants } from "./constants/index.ts";
import type { Clock } from "./effects.ts";
import { QueueError } from "./errors.ts";

/** Rates per second; 0 means unlimited. */
export interface RateRule {
  readonly requests: number;
  readonly bytes: number;
}

export const noRate: RateRule = { requests: 0, bytes: 0 };

export interface RateLimitedClient {
  readonly tenant: string;
  /** A string that identifies the token. */
  readonly permissions: string;
  /** The token's rate limit. */
  readonly rate: RateRule;
}

/** The scope whose limit rejected a request. */
export type RateLimitScope = "token" | "tenant" | "address";

/** Burst allowance: a client may run this far ahead of its rate. */
const burstMs = 1_000;

/** The monotonic times at which a client's past traffic is paid off at its rate (GCRA). */
interface Bucket {
  requestsMs: number;
  bytesMs: number;
}

/** The cost of admitted traffic in ms of its rate, by bucket. */
type Charges = readonly (readonly [key: string, cost: Bucket])[];

function isSet({ requests, bytes }: RateRule): boolean {
  return requests > 0 || bytes > 0;
}

export class ClientRateLimiter {
  private readonly clock: Clock;
  private readonly rules: { readonly tenant: RateRule; readonly address: RateRule };
  private readonly buckets = new Map<string, Bucket>();
  private readonly charges = new Map<string, Bucket>();
  /** If set, charges are kept for `takeCharges`, and this is called at the first of them. */
  onCharged: (() => void) | null = null;
  /** Requests rejected or delayed since startup. */
  readonly rejected: Record<RateLimitScope, number> = { token: 0, tenant: 0, address: 0 };

  constructor(clock: Clock, rules: { readonly tenant: RateRule; readonly address: RateRule }) {
    this.clock = clock;
    this.rules = rules;
  }

  /** Returns whether any limit applies to the client. Most nodes have none. */
  appliesTo({ rate }: RateLimitedClient): boolean {
    const { tenant, address } = this.rules;
    return isSet(rate) || isSet(tenant) || isSet(address);
  }

  /** @throws QueueError rate_limited */
  admitAddress(address: string, bytes: number): void {
    this.admit("address", address, this.rules.address, bytes);
  }

  /** @throws QueueError rate_limited */
  admitClient({ tenant, permissions, rate }: RateLimitedClient, bytes: number): void {
    this.admit("token", permissions, rate, bytes);
    this.admit("tenant", tenant, this.rules.tenant, bytes);
  }

  /**
   * Charges a message received on a stream. Streams are throttled rather than rejected.
   * @returns the delay before the next message may be read, in ms
   */
  count({ tenant, permissions, rate }: RateLimitedClient, address: string, bytes: number): number {
    return Math.max(
      this.charge("token", permissions, rate, bytes),
      this.charge("tenant", tenant, this.rules.tenant, bytes),
      this.charge("address", address, this.rules.address, bytes),
    );
  }

  /** Returns the charges since the last call, for the limiters of the node's other processes. */
  takeCharges(): Charges {
    const taken = [...this.charges];
    this.charges.clear();
    return taken;
  }

  addCharges(charges: Charges): void {
    for (const [key, { requestsMs, bytesMs }] of charges) this.add(key, requestsMs, bytesMs);
  }

  private admit(scope: RateLimitScope, name: string, rule: RateRule, bytes: number): void {
    if (!isSet(rule)) return;
    const waitMs = this.delayOf(this.bucketOf(`${scope} ${name}`));
    if (waitMs === 0) {
      this.charge(scope, name, rule, bytes);
      return;
    }
    this.rejected[scope]++;
    const limit = [
      ...(rule.requests > 0 ? [`${rule.requests} requests`] : []),
      ...(rule.bytes > 0 ? [`${rule.bytes} bytes`] : []),
    ].join(" and ");
    throw new QueueError("rate_limited", `over ${limit} a second of one ${scope}`, {
      retryAfterSeconds: Math.ceil(waitMs / 1000),
    });
  }

  /** @returns the delay until the next request is allowed, in ms */
  private charge(scope: RateLimitScope, name: string, rule: RateRule, sent: number): number {
    if (!isSet(rule)) return 0;
    const key = `${scope} ${name}`;
    const requestsMs = rule.requests > 0 ? 1000 / rule.requests : 0;
    const bytesMs = rule.bytes > 0 ? (1000 * sent) / rule.bytes : 0;
    if (this.onCharged && this.charges.size < constants.rateLimitedClients) {
      if (this.charges.size === 0) this.onCharged();
      const cost = this.charges.get(key) ?? { requestsMs: 0, bytesMs: 0 };
      cost.requestsMs += requestsMs;
      cost.bytesMs += bytesMs;
      this.charges.set(key, cost);
    }
    return this.delayOf(this.add(key, requestsMs, bytesMs));
  }

  private add(key: string, requestsMs: number, bytesMs: number): Bucket {
    const nowMs = this.clock.monotonicMs();
    const bucket = this.bucketOf(key);
    bucket.requestsMs = Math.max(bucket.requestsMs, nowMs) + requestsMs;
    bucket.bytesMs = Math.max(bucket.bytesMs, nowMs) + bytesMs;
    return bucket;
  }

  private delayOf({ requestsMs, bytesMs }: Bucket): number {
    const aheadMs = Math.max(requestsMs, bytesMs) - this.clock.monotonicMs();
    return aheadMs <= burstMs ? 0 : aheadMs - burstMs;
  }

  private bucketOf(key: string): Bucket {
    const known = this.buckets.get(key);
    if (known) return known;
    if (this.buckets.size >= constants.rateLimitedClients) this.evict();
    const bucket = { requestsMs: 0, bytesMs: 0 };
    this.buckets.set(key, bucket);
    return bucket;
  }

  /**
   * Evicts the buckets that are paid off, then the oldest until a tenth of the capacity is free.
   */
  private evict(): void {
    const nowMs = this.clock.monotonicMs();
    for (const [key, { requestsMs, bytesMs }] of this.buckets) {
      if (requestsMs <= nowMs && bytesMs <= nowMs) this.buckets.delete(key);
    }
    let left = this.buckets.size - 0.9 * constants.rateLimitedClients;
    for (const key of this.buckets.keys()) if (left-- > 0) this.buckets.delete(key);
  }
}
