/** The commands and rows of per-key permits that several shards share (key-state.ts). */
import { assert } from "../../../../common/base/assert.ts";
import { decodeJson } from "../../../../common/base/codec.ts";
import { errorCodes } from "../../../../common/base/errors.ts";
import type { CommandType, QueueModule } from "../../../../engine/queue/module.ts";
import type { State } from "../../../../engine/queue/state/state.ts";
import type { LimitResult } from "../commands.ts";
import { type Limit, limitKey, totalPermitsOf } from "../limiter.ts";
import { limitersOf } from "../state.ts";
import { jsonCommand } from "./commands.ts";
import {
  type KeyAllocation,
  KeyLedger,
  type KeyReallocation,
  noPermits,
  ruleTagOf,
} from "./key-state.ts";
import {
  type KeyAllocationRow,
  keyAllocationPrefix,
  keyAllocationRow,
  keyAllocationRowKey,
  saveKey,
} from "./rows.ts";

interface LimitRef {
  readonly tenant: string;
  readonly name: string;
  /** `KeyAllocations.queueHome`. A command for another home of the keys has no effect. */
  readonly queueHome: number;
}

/** Sent to the keys' home shard, which records the usage reports and reallocates. */
export interface AllocateKeysCommand extends LimitRef {
  readonly kind: "allocateKeys";
  readonly keys: readonly KeyReallocation[];
  /** If set, the ledgers have the usage of all shards but these; see `KeyAllocations.counting`. */
  readonly countedExcept: readonly number[] | null;
}

/** An allocation, with the `ruleTagOf` the rule under which it was made. */
export interface KeyUpdate extends KeyAllocation {
  readonly key: string;
  readonly rule: string;
}

/** Sent to any other shard, to set its allocations for the keys. */
export interface SetKeyAllocationsCommand extends LimitRef {
  readonly kind: "setKeyAllocations";
  readonly keys: readonly KeyUpdate[];
}

function keyCommand<C extends LimitRef & { readonly kind: string }>(
  kind: C["kind"],
  number: number,
  apply: (state: State, limit: Limit, command: C, version: number) => void,
): CommandType<C, LimitResult> {
  return jsonCommand<C>(kind, number, (state, command, at) => {
    const limit = limitersOf(state).limits.get(limitKey(command.tenant, command.name));
    const isSet = limit?.settings != null && limit.keyAllocations.queueHome === command.queueHome;
    if (isSet) apply(state, limit, command, state.tokenAt(at.index, at.position));
    return { kind: "limitSet", code: isSet ? 0 : errorCodes.not_found.number };
  });
}

const allocateKeys = keyCommand<AllocateKeysCommand>(
  "allocateKeys",
  33,
  (state, limit, { keys, countedExcept }, version) => {
    const { timeMs } = state.counters;
    for (const reallocation of keys) {
      const { key } = reallocation;
      if (limit.keyAllocations.isRemote(key)) continue;
      const pool = limitersOf(state).findPool(limit, key);
      const used = { tasks: pool?.leased ?? 0, permits: pool?.window.usedAt(timeMs) ?? 0 };
      const own = { used, waiting: pool?.waiting ?? 0, need: pool?.need ?? 1 };
      const total = totalPermitsOf(limit.keyRule(key));
      limitersOf(state).reallocate(pool, () => {
        limit.keyAllocations.allocate(reallocation, own, version, total);
      });
      saveKey(state.overlay, limit, key);
    }
    if (countedExcept) limitersOf(state).endCounting(limit, countedExcept);
  },
);

const setKeyAllocations = keyCommand<SetKeyAllocationsCommand>(
  "setKeyAllocations",
  34,
  (state, limit, { keys }) => {
    const { timeMs } = state.counters;
    for (const { key, rule, version, tasks, permits } of keys) {
      if (!limit.keyAllocations.isRemote(key)) continue;
      const pool = limit.keys.get(key);
      const isUsed = pool !== undefined && pool.leased + pool.window.usedAt(timeMs) > 0;
      const isCurrent = rule === ruleTagOf(totalPermitsOf(limit.keyRule(key)));
      const part = { version, ...(isCurrent ? { tasks, permits } : noPermits) };
      limitersOf(state).reallocate(pool, () => {
        limit.keyAllocations.accept(key, part, isUsed);
      });
      saveKey(state.overlay, limit, key);
    }
    saveKey(state.overlay, limit, "");
  },
);

export const keyAllocationModule = {
  commands: [allocateKeys, setKeyAllocations],
  rows: [
    {
      // `recover` drops these rows, and the home shards then count the usage again.
      prefix: keyAllocationPrefix,
      memory: { boundedBy: "one per remote key, whose charge includes it" },
      load(state, rowKey, value) {
        const [tenant = "", name = "", key = ""] = rowKey.slice(1).split("\0");
        const limit = limitersOf(state).limit(tenant, name);
        const row = decodeJson<KeyAllocationRow>(value);
        if ("part" in row) limit.keyAllocations.parts.set(key, row.part);
        else if ("entries" in row) {
          limit.keyAllocations.ledgers.set(key, new KeyLedger(row.entries, row.rule));
        } else {
          limit.keyAllocations.floors.push(...row.floors);
          limit.keyAllocations.counting = row.counting;
          if (row.counting) for (const pool of limit.keys.values()) pool.applyRule();
        }
        // Do not use `reallocate`. The pool appears to have no permits yet, so it would discard its
        // recently expired ones. Replicas that did not restart keep them, and would start tasks at
        // different times.
        limit.keys.get(key)?.applyRule();
      },
    },
  ],
  historyLost: (state) => limitersOf(state).countAgain(),
  check(state, rows) {
    let stored = 0;
    for (const key of rows.keys()) if (key.startsWith(keyAllocationPrefix)) stored++;
    for (const limit of limitersOf(state).limits.values()) {
      const { parts, ledgers } = limit.keyAllocations;
      for (const key of ["", ...parts.keys(), ...ledgers.keys()]) {
        const row = keyAllocationRow(limit, key);
        if (row === null) continue;
        const value = rows.get(keyAllocationRowKey(limit, key)) ?? [];
        const isSame = Buffer.from(value).toString() === JSON.stringify(row);
        assert(isSame, "a key allocation matches its row", limit.name, key);
        stored--;
      }
    }
    assert(stored === 0, "every key allocation row is in use", stored);
  },
} as const satisfies QueueModule;

declare module "../../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    keyAllocation: typeof keyAllocationModule;
  }
}
