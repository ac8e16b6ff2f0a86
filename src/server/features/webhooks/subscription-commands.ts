/**
 * Subscriptions are worker URLs that are called while queues have work. One shard stores all
 * subscriptions of a tenant, and its leader makes the calls (delivery/notifier.ts). A subscription
 * expires unless it is renewed.
 */

import { type Codec, field, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { confinedToQueues } from "../../../engine/queue/allowed-queues.ts";
import { footprintOfData, noFootprint } from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  type LeaderJob,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import {
  type NamedObject,
  NamedSet,
  namedKey,
  parseNamedKey,
} from "../../../engine/queue/named-objects.ts";
import {
  type Pool,
  type PoolLedger,
  stringBytes,
  valueBytes,
} from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { tenantInKey } from "../../../engine/queue/state/stored-bytes.ts";

/**
 * Which subscriptions are called when a queue has work:
 * - `fanout`: all of them.
 * - `group`: one per `group`, round robin.
 * - `hash`: one of all that have this mode, changing every minute.
 */
export const deliveryModes = ["fanout", "group", "hash"] as const;

/** Stored as JSON. */
export interface SubscriptionTerms {
  readonly url: string;
  readonly queues: readonly string[];
  readonly mode: (typeof deliveryModes)[number];
  /** "" for none. */
  readonly group: string;
  /** The minimum time between two calls. */
  readonly intervalMs: number;
}

/** Its `name` is the subscription's id. */
export interface Subscription extends NamedObject, SubscriptionTerms {
  /** The queue time at which the subscription expires unless it is renewed. */
  readonly endsMs: number;
}

const prefix = "b";

class Subscriptions extends NamedSet<Subscription> {
  /** A lower bound on the queue time of the next expiry. `endSubscriptions` recomputes it. */
  nextExpiryMs = Number.POSITIVE_INFINITY;

  private readonly ledger: PoolLedger;

  constructor(ledger: PoolLedger) {
    super();
    this.ledger = ledger;
  }

  put(subscription: Subscription): void {
    const existing = this.byKey.get(subscription.key);
    if (existing) this.drop(existing);
    this.add(subscription);
    this.ledger.charge(subscriptionPool, subscription.tenant, subscriptionBytes(subscription));
    this.nextExpiryMs = Math.min(this.nextExpiryMs, subscription.endsMs);
  }

  override drop(subscription: Subscription): void {
    super.drop(subscription);
    this.ledger.charge(subscriptionPool, subscription.tenant, -subscriptionBytes(subscription));
  }
}

/** Returns the memory of a subscription, including the notifier's record of its calls. */
function subscriptionBytes({ url, queues, group }: SubscriptionTerms): number {
  return 700 + stringBytes(url) + stringBytes(group) + valueBytes(queues);
}

const subscriptionPool: Pool = {
  name: "subscriptions",
  remedy: "delete subscriptions, or let them expire",
};

const subscriptions = {
  memory: subscriptionPool,
  create: (ledger: PoolLedger) => new Subscriptions(ledger),
};
const subscriptionsOf = (state: State) => state.moduleState(subscriptions);

/** Returns the subscriptions of all tenants. */
export function viewSubscriptions(state: State): readonly Subscription[] {
  return [...subscriptionsOf(state).byKey.values()];
}

export function hasSubscriptions(state: State): boolean {
  return subscriptionsOf(state).byKey.size > 0;
}

/** Creates, renews or deletes a subscription. */
export interface SubscribeCommand {
  readonly kind: "subscribe";
  readonly tenant: string;
  readonly id: string;
  /** null keeps the current terms. */
  readonly terms: SubscriptionTerms | null;
  /** The time to live from now; 0 deletes the subscription. */
  readonly ttlMs: number;
}

export interface SubscribeResult {
  readonly kind: "subscribed";
  /** 0, or the number of `not_found` or `overloaded` (too many subscriptions). */
  readonly code: number;
  readonly endsMs: number;
}

const resultOf = (code: number, endsMs = 0) => ({ kind: "subscribed", code, endsMs }) as const;

/** The terms as JSON, or "" for null. */
const termsCodec: Codec<SubscriptionTerms | null> = {
  write: (out, terms) => out.utf8(terms === null ? "" : JSON.stringify(terms)),
  read: (input) => JSON.parse(input.utf8() || "null") as SubscriptionTerms | null,
};

const subscribe: CommandType<SubscribeCommand, SubscribeResult> = {
  ...structCodec<SubscribeCommand>("subscribe", {
    tenant: field.latin1,
    id: field.latin1,
    ttlMs: field.u48,
    terms: termsCodec,
  }),
  number: 74,
  // A subscription can always be renewed or ended.
  admission: (state, { tenant, id, terms }) =>
    terms && !subscriptionsOf(state).find(tenant, id) ? footprintOfData : noFootprint,
  growth(state, { tenant, id, terms, ttlMs }) {
    if (terms === null || ttlMs === 0) return null;
    const existing = subscriptionsOf(state).find(tenant, id);
    const bytes = subscriptionBytes(terms) - (existing ? subscriptionBytes(existing) : 0);
    return { pool: subscriptionPool, bytes };
  },
  apply(state, { tenant, id, terms, ttlMs }) {
    const all = subscriptionsOf(state);
    const existing = all.find(tenant, id);
    const effective = terms ?? existing;
    if (effective === undefined || (ttlMs === 0 && !existing))
      return resultOf(errorCodes.not_found.number);
    if (existing && ttlMs === 0) {
      remove(state, existing);
      return resultOf(0);
    }
    const isFull = all.countOf(tenant) >= constants.subscriptionsPerTenant;
    if (!existing && isFull) return resultOf(errorCodes.overloaded.number);
    const endsMs = state.counters.timeMs + ttlMs;
    const { url, queues, mode, group, intervalMs } = effective;
    const row = { url, queues, mode, group, intervalMs, endsMs };
    const key = namedKey(tenant, id);
    all.put({ key, tenant, name: id, ...row });
    state.overlay.replace(prefix + key, Buffer.from(JSON.stringify(row)));
    return resultOf(0, state.wall.of(endsMs));
  },
  result: structCodec<SubscribeResult>("subscribed", { code: field.u8, endsMs: field.u48 }),
};

function remove(state: State, subscription: Subscription): void {
  subscriptionsOf(state).drop(subscription);
  state.overlay.remove(prefix + subscription.key);
}

export interface EndSubscriptionsCommand {
  readonly kind: "endSubscriptions";
}

const endSubscriptions: CommandType<EndSubscriptionsCommand, DoneResult> = {
  ...structCodec<EndSubscriptionsCommand>("endSubscriptions", {}),
  number: 75,
  admission: "leader",
  result: doneCodec,
  apply(state) {
    const all = subscriptionsOf(state);
    let nextExpiryMs = Number.POSITIVE_INFINITY;
    for (const subscription of [...all.byKey.values()]) {
      if (subscription.endsMs <= state.counters.timeMs) remove(state, subscription);
      else nextExpiryMs = Math.min(nextExpiryMs, subscription.endsMs);
    }
    all.nextExpiryMs = nextExpiryMs;
    return { kind: "done" };
  },
};

const leaderJob: LeaderJob<EndSubscriptionsCommand> = {
  admission: "settle",
  watches: subscriptionsOf,
  wait: (state, { queueMs }) => subscriptionsOf(state).nextExpiryMs - queueMs,
  command: () => ({ kind: "endSubscriptions" }),
};

function readRow(key: string, row: Buffer): Subscription {
  return {
    ...parseNamedKey(key.slice(1)),
    ...(JSON.parse(row.toString()) as Omit<Subscription, keyof NamedObject>),
  };
}

function subscribedQueues(state: State, { tenant, id }: SubscribeCommand): readonly string[] {
  return subscriptionsOf(state).find(tenant, id)?.queues ?? [];
}

export const subscriptionModule = {
  commands: [
    confinedToQueues(subscribe, subscribedQueues, resultOf(errorCodes.not_found.number)),
    endSubscriptions,
  ],
  rows: [
    {
      prefix,
      storage: tenantInKey,
      memory: subscriptionPool,
      load: (state, key, row) => subscriptionsOf(state).put(readRow(key, row)),
      recover: recoverIfValid(readRow),
    },
  ],
  leaderJob,
  check(state, rows) {
    const stored = [...rows].filter(([key]) => key.startsWith(prefix));
    const { byKey } = subscriptionsOf(state);
    const isSame = stored.every(([key, row]) => {
      const existing = byKey.get(key.slice(1));
      return existing?.endsMs === readRow(key, Buffer.from(row)).endsMs;
    });
    if (!isSame || stored.length !== byKey.size) {
      throw new Error(`subscriptions: ${stored.length} stored, ${byKey.size} in memory`);
    }
  },
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    subscription: typeof subscriptionModule;
  }
}
