/**
 * The commands and rows of named limits. A limit bounds how many tasks of its queues are leased at
 * once and how many start per period, in total and per key. Blocked tasks stay in their queue.
 *
 * All times are queue time, which advances only with log entries. If permits become free while the
 * log is idle, the leader logs `openLimits`.
 */

import { decodeJson, field, jsonOf, listOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import type { LimitRule, LimitSettings } from "../../../common/base/limit-rules.ts";
import { limitETag } from "../../../common/base/settings-etag.ts";
import { settingsVersionOf } from "../../../engine/queue/commands/settings-log.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import { remoteKeyPool, valueBytes } from "../../../engine/queue/pools.ts";
import { readU32 } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { breakerPrefix } from "../breakers/breaker.ts";
import { breakerPool } from "../breakers/state.ts";
import { alignLimits } from "./align.ts";
import { carryOver } from "./allocation/carry-over.ts";
import { dropKeys, saveAllocation } from "./allocation/rows.ts";
import { Ledger } from "./allocation/state.ts";
import { checkLimiters } from "./invariants.ts";
import { type KeyOverride, layersOf, withLayer } from "./key-override.ts";
import {
  homeOfLimit,
  limitBytes,
  limiterPrefixes,
  limitKey,
  limitPool,
  overrideBytes,
} from "./limiter.ts";
import { decodeKeyQueue, readPool } from "./rows.ts";
import { limitersOf, ShardLimiters } from "./state.ts";

/** Creates, replaces or deletes a limit. */
export interface SetLimitCommand {
  readonly kind: "setLimit";
  readonly tenant: string;
  readonly name: string;
  /** null deletes the limit. */
  readonly settings: LimitSettings | null;
  /**
   * The number of shards that share the limit (allocation/state.ts); absent if it is not shared.
   */
  readonly shards?: number;
  /** The id that the home shard gave to these settings; 0 if this is the home shard. */
  readonly id?: number;
}

/** Overrides the per-key rule for one key. */
export interface SetLimitKeyCommand {
  readonly kind: "setLimitKey";
  readonly tenant: string;
  readonly name: string;
  readonly key: string;
  /** null removes the override. */
  readonly rule: LimitRule | null;
  /** How long the override lasts, in ms; 0 = until it is removed. */
  readonly forMs: number;
}

/** Only advances queue time. Due permits are freed at the start of the entry that contains it. */
export interface OpenLimitsCommand {
  readonly kind: "openLimits";
}

/** Stops saving up permits for costly tasks that no worker is about to take (demand-job.ts). */
export interface StopSavingCommand {
  readonly kind: "stopSaving";
  readonly tenant: string;
  readonly name: string;
  /** The keys of the pools; "" is the pool that all tasks share. */
  readonly keys: readonly string[];
}

export interface LimitResult {
  readonly kind: "limitSet";
  /** 0 or the number of an error code. */
  readonly code: number;
}

export const limitResultCodec = structCodec<LimitResult>("limitSet", {
  code: field.u8,
});

const resultOf = (code: number): LimitResult => ({ kind: "limitSet", code });
const notFound = resultOf(errorCodes.not_found.number);
const overloaded = resultOf(errorCodes.overloaded.number);

const setLimit: CommandType<SetLimitCommand, LimitResult> = {
  kind: "setLimit",
  number: 27,
  admission: "settle",
  result: limitResultCodec,
  encode(out, { tenant, name, settings, shards = 0, id = 0 }) {
    out.latin1(tenant);
    out.latin1(name);
    out.utf8(JSON.stringify(settings));
    out.varint(shards);
    out.varint(id);
  },
  decode(input) {
    const [tenant, name] = [input.latin1(), input.latin1()];
    const settings = decodeJson<LimitSettings | null>(input.sized());
    const [shards, id] = [input.varint(), input.varint()];
    return { kind: "setLimit", tenant, name, settings, ...(shards > 0 && { shards, id }) };
  },
  growth(state, { tenant, name, settings, id = 0 }) {
    // The other shards follow the home shard, which has admitted the limit for all of them.
    if (settings === null || id > 0) return null;
    const found = limitersOf(state).limits.get(limitKey(tenant, name));
    const bytes = (found ? 0 : limitBytes) + valueBytes(settings) - valueBytes(found?.settings);
    return { pool: limitPool, bytes, isInEveryShard: true };
  },
  apply(state, { tenant, name, settings, shards = 0, id = 0 }, at) {
    const limiters = limitersOf(state);
    const found = limiters.limits.get(limitKey(tenant, name));
    const known = found?.settings ?? null;
    // Ignore a command that is repeated or older than what the home shard has sent since.
    const ownId = (known && found?.allocation?.id) || 0;
    if (id > 0 && (settings === null ? ownId > id : ownId >= id)) return resultOf(0);
    if (id > 0 && isRedundant(state, { tenant, name, settings }, known)) return resultOf(0);
    if (settings === null && known === null) return notFound;
    if (known === null && limiters.defined.of(tenant) >= constants.namedLimits) return overloaded;
    const rowKey = limiterPrefixes.limit + limitKey(tenant, name);
    if (settings === null) state.overlay.remove(rowKey);
    else state.overlay.replace(rowKey, Buffer.from(JSON.stringify(settings)));
    const limit = limiters.limit(tenant, name);
    if (shards > 0 || settings === null) {
      const own = id || state.tokenAt(at.index, at.position);
      const allocation = { id: own, version: own, shards, tasks: 0, permits: 0 };
      const change = {
        before: known ?? {},
        ledger: limit.ledger,
        hasQueues: limit.limiters.size > 0,
      };
      limit.ledger =
        settings && id === 0 ? carryOver({ ...change, after: settings }, allocation) : new Ledger();
      limitersOf(state).setAllocation(limit, settings && allocation);
    }
    if (settings === null) {
      dropKeys(state.overlay, limit);
      limit.recount = 0;
      limit.keyRecounts.clear();
    }
    limiters.setLimit(limit, settings);
    limiters.keyRulesChanged(limit);
    if (settings?.perKey?.concurrency && !known?.perKey?.concurrency) limiters.beginRecount(limit);
    if (limit.allocation || known !== null) saveAllocation(state.overlay, limit);
    return resultOf(0);
  },
  etagOf: (state, { tenant, name }) =>
    limitETag(limitersOf(state).limits.get(limitKey(tenant, name))?.settings ?? null),
};

/**
 * Returns whether the home shard's settings, delivered by the settings log, have nothing to change
 * here. That log also reaches the home shard, where an old entry must not revive a deleted limit.
 */
function isRedundant(
  state: State,
  { tenant, name, settings }: Omit<SetLimitCommand, "kind">,
  known: LimitSettings | null,
): boolean {
  const { home } = state;
  if (home.shards === 1) return false;
  const isHome = homeOfLimit(tenant, name, home.shards) === home.shard;
  return isHome || (settings === null && known === null);
}

function overrideAfter(
  state: State,
  before: KeyOverride | null,
  { rule, forMs }: SetLimitKeyCommand,
): KeyOverride | null {
  const layer = rule && { rule, untilMs: forMs === 0 ? 0 : state.counters.timeMs + forMs };
  return layer && withLayer(before, layer);
}

const setLimitKey: CommandType<SetLimitKeyCommand, LimitResult> = {
  ...structCodec<SetLimitKeyCommand>("setLimitKey", {
    tenant: field.latin1,
    name: field.latin1,
    key: field.latin1,
    rule: jsonOf<LimitRule | null>(),
    forMs: field.u48,
  }),
  number: 28,
  admission: "settle",
  result: limitResultCodec,
  growth(state, command) {
    const { tenant, name, key } = command;
    const limit = limitersOf(state).limits.get(limitKey(tenant, name));
    if (!limit?.settings) return null;
    const before = limit.keys.get(key)?.override ?? null;
    const after = overrideAfter(state, before, command);
    const bytes = overrideBytes(key, after) - overrideBytes(key, before);
    return { pool: limitPool, bytes, isInEveryShard: true };
  },
  apply(state, command) {
    const { tenant, name, key, rule } = command;
    const limit = limitersOf(state).limits.get(limitKey(tenant, name));
    if (!limit?.settings) return notFound;
    const before = limit.keys.get(key)?.override ?? null;
    if (rule !== null && before === null && limit.overrides >= constants.limitOverrides)
      return overloaded;
    const override = overrideAfter(state, before, command);
    const temporary = layersOf(override).filter((one) => one.untilMs > 0);
    if (temporary.length > constants.limitTemporaryOverrides) return overloaded;
    const isCounted = limit.settings.perKey?.concurrency || limit.keyRule(key).concurrency;
    limitersOf(state).override(limit, key, override);
    limitersOf(state).keyRulesChanged(limit, [key]);
    if (rule?.concurrency && !isCounted)
      limitersOf(state).beginKeyRecount(limit, key, settingsVersionOf(state) + 1);
    return resultOf(0);
  },
};

const openLimits: CommandType<OpenLimitsCommand, DoneResult> = {
  ...structCodec<OpenLimitsCommand>("openLimits", {}),
  number: 29,
  admission: "leader",
  result: doneCodec,
  apply: () => doneResult,
};

const stopSaving: CommandType<StopSavingCommand, DoneResult> = {
  ...structCodec<StopSavingCommand>("stopSaving", {
    tenant: field.latin1,
    name: field.latin1,
    keys: listOf(field.latin1),
  }),
  number: 30,
  admission: "leader",
  result: doneCodec,
  apply(state, { tenant, name, keys }) {
    const limit = limitersOf(state).limits.get(limitKey(tenant, name));
    for (const key of keys) {
      const pool = key === "" ? limit?.all : limit?.keys.get(key);
      if (pool) limitersOf(state).stopSaving(pool);
    }
    return doneResult;
  },
};

const leaderJob: LeaderJob<OpenLimitsCommand> = {
  admission: "settle",
  watches: limitersOf,
  wait: (state, { queueMs }) => limitersOf(state).nextMs - queueMs,
  command: () => ({ kind: "openLimits" }),
};

/** Splits a row key into tenant, name and optional task key, none of which contains a zero byte. */
function partsOf(key: string): readonly string[] {
  return key.slice(1).split("\0");
}

export const limitModule = {
  commands: [setLimit, setLimitKey, openLimits, stopSaving],
  leaderJob,
  // The order matters: a key queue joins the pools of its key when it is loaded.
  rows: [
    {
      prefix: limiterPrefixes.limit,
      memory: limitPool,
      load(state, key, row) {
        const [tenant = "", name = ""] = partsOf(key);
        limitersOf(state).setLimit(limitersOf(state).limit(tenant, name), decodeJson(row));
      },
      recover: recoverIfValid((_key, row) => decodeJson(row)),
    },
    {
      prefix: limiterPrefixes.pool,
      memory: limitPool,
      load(state, rowKey, row) {
        const [tenant = "", name = "", key = null] = partsOf(rowKey);
        const pool = limitersOf(state).providePool(limitersOf(state).limit(tenant, name), key);
        readPool(pool, row);
      },
      // Dropping the row would free the used permits. `recover` warns that rows may be out of date.
      recover: (key, row, put) => put(key, row),
    },
    {
      prefix: limiterPrefixes.keyQueue,
      // Other keys are bounded by constants.residentKeys, or by constants.taskKeys if they have leases.
      memory: remoteKeyPool,
      load(state, rowKey, row) {
        const queue = state.queues.get(readU32(rowKey, 1));
        if (!queue) return;
        const [priority, key] = [rowKey.charCodeAt(5), rowKey.slice(6)];
        limitersOf(state).provideKeyQueue(queue, priority, key, decodeKeyQueue(row));
      },
    },
    {
      // `recover` drops these rows, so failures are counted from zero.
      prefix: breakerPrefix,
      memory: breakerPool,
      load(state, rowKey, row) {
        const queue = state.queues.get(readU32(rowKey, 1));
        if (queue) limitersOf(state).provideBreaker(queue, rowKey.slice(5), row);
      },
    },
  ],
  createLimiters: (host) => new ShardLimiters(host),
  alignSettings: alignLimits,
  check: checkLimiters,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    limit: typeof limitModule;
  }
}
