/** The commands and rows of limits that several shards share (state.ts). */
import { decodeJson } from "../../../../common/base/codec.ts";
import { errorCodes } from "../../../../common/base/errors.ts";
import type { CommandType, QueueModule } from "../../../../engine/queue/module.ts";
import type { State } from "../../../../engine/queue/state/state.ts";
import { type LimitResult, limitResultCodec } from "../commands.ts";
import { limitKey } from "../limiter.ts";
import { limitersOf } from "../state.ts";
import { type AllocationRow, allocationPrefix, type KeyRecount, saveAllocation } from "./rows.ts";
import type { Allocation, AllocationTarget, UsageReport } from "./state.ts";

interface LimitRef {
  readonly tenant: string;
  readonly name: string;
  /** `Allocation.id`. A command for other settings of the limit has no effect. */
  readonly id: number;
}

/**
 * Sent to the limit's home shard. Records usage reports in the ledger, then new targets.
 */
export interface AllocatePermitsCommand extends LimitRef {
  readonly kind: "allocatePermits";
  readonly reports: readonly UsageReport[];
  readonly targets: readonly AllocationTarget[];
}

/** Sets a shard's allocation to its target in the ledger. */
export interface SetAllocationCommand
  extends LimitRef,
    Pick<Allocation, "version" | "tasks" | "permits"> {
  readonly kind: "setAllocation";
}

/** Lets a shard start tasks again, unless another recount has begun (../recount.ts). */
export interface EndRecountCommand extends LimitRef {
  readonly kind: "endRecount";
  /** 0 if only the recounts of `keys` end. */
  readonly recount: number;
  readonly keys: readonly KeyRecount[];
}

/**
 * Defines a command that coordinates shards. These are rare, so they are logged as JSON, which
 * makes their kinds and field names wire names.
 */
export function jsonCommand<C extends { readonly kind: string }>(
  kind: C["kind"],
  number: number,
  apply: CommandType<C, LimitResult>["apply"],
): CommandType<C, LimitResult> {
  return {
    kind,
    number,
    admission: "settle",
    result: limitResultCodec,
    encode: (out, command) => out.utf8(JSON.stringify(command)),
    decode: (input) => decodeJson<C>(input.sized()),
    apply,
  };
}

const resultOf = (code: number): LimitResult => ({ kind: "limitSet", code });

function find(state: State, { tenant, name, id }: LimitRef) {
  const limit = limitersOf(state).limits.get(limitKey(tenant, name));
  return limit?.allocation?.id === id ? limit : null;
}

const allocatePermits = jsonCommand<AllocatePermitsCommand>(
  "allocatePermits",
  31,
  (state, command, at) => {
    const limit = find(state, command);
    if (!limit?.allocation) return resultOf(errorCodes.not_found.number);
    const { ledger, allocation, total } = limit;
    for (const report of command.reports) ledger.record(report);
    const version = state.tokenAt(at.index, at.position);
    for (const target of command.targets)
      ledger.allocate(target, version, total, allocation.shards);
    saveAllocation(state.overlay, limit);
    return resultOf(0);
  },
);

const setAllocation = jsonCommand<SetAllocationCommand>("setAllocation", 32, (state, command) => {
  const limit = find(state, command);
  if (!limit?.allocation) return resultOf(errorCodes.not_found.number);
  const { version, tasks, permits } = command;
  if (version <= limit.allocation.version) return resultOf(0);
  limitersOf(state).setAllocation(limit, { ...limit.allocation, version, tasks, permits });
  saveAllocation(state.overlay, limit);
  return resultOf(0);
});

const endRecount = jsonCommand<EndRecountCommand>("endRecount", 97, (state, command) => {
  const limit = find(state, command);
  if (!limit) return resultOf(0);
  for (const [key, version] of command.keys) {
    if (limit.keyRecounts.get(key) === version) limitersOf(state).setKeyRecount(limit, key, 0);
  }
  if (limit.recount > 0 && limit.recount === command.recount)
    limitersOf(state).setRecount(limit, 0);
  saveAllocation(state.overlay, limit);
  return resultOf(0);
});

export const allocationModule = {
  commands: [allocatePermits, setAllocation, endRecount],
  rows: [
    {
      prefix: allocationPrefix,
      memory: { boundedBy: "one per limit, whose charge includes it" },
      load(state, key, value) {
        const [tenant = "", name = ""] = key.slice(1).split("\0");
        const limit = limitersOf(state).limit(tenant, name);
        const {
          allocation,
          entries,
          recount = 0,
          keyRecounts = [],
        } = decodeJson<AllocationRow>(value);
        limit.recount = recount;
        for (const [one, version] of keyRecounts) limit.keyRecounts.set(one, version);
        if (recount > 0 || keyRecounts.length > 0)
          for (const pool of limit.keys.values()) pool.applyRule();
        for (const [shard, entry] of entries) limit.ledger.entries.set(shard, entry);
        limitersOf(state).setAllocation(limit, allocation);
      },
      recover(key, row, put) {
        // Later allocations are unknown, so no task starts until the home shard has polled all
        // shards.
        const { allocation } = decodeJson<AllocationRow>(row);
        const empty: AllocationRow = {
          allocation: { ...allocation, tasks: 0, permits: 0 },
          entries: [],
        };
        put(key, Buffer.from(JSON.stringify(empty)));
      },
    },
  ],
} as const satisfies QueueModule;

declare module "../../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    allocation: typeof allocationModule;
  }
}
