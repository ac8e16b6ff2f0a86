/**
 * The ledger of a limit after a change of its settings. A shard gives up its allocation when it applies
 * the change, but until it has reported that, it may hold what the old ledger reserved for it. The new
 * ledger starts with those bounds, so that it need not wait for a shard that is unavailable.
 */
import { type LimitRule, windowMsOf } from "../../../../common/base/limit-rules.ts";
import { totalPermitsOf } from "../limiter.ts";
import { noPermits } from "./key-state.ts";
import { type Allocation, Ledger, type Permits, permitKinds } from "./state.ts";

export interface LimitChange {
  /** Empty for a new limit. */
  readonly before: LimitRule;
  readonly after: LimitRule;
  /** The ledger of `before`. */
  readonly ledger: Ledger;
  /** Whether any queue names the limit. */
  readonly hasQueues: boolean;
}

/** Returns an upper bound on a shard's permits under the new settings; Infinity if there is none. */
function boundOf({ before, after, ledger, hasQueues }: LimitChange, shard: number): Permits {
  const [old, next] = [totalPermitsOf(before), totalPermitsOf(after)];
  const reservedOf = (kind: keyof Permits) => {
    if (!Number.isFinite(next[kind])) return 0;
    if (!Number.isFinite(old[kind])) return hasQueues ? Number.POSITIVE_INFINITY : 0;
    return ledger.entries.get(shard)?.reserved[kind] ?? Number.POSITIVE_INFINITY;
  };
  // Under the old settings, the shard may use its rate permits again in each of their windows.
  const windows = Math.ceil(windowMsOf(after) / windowMsOf(before));
  return { tasks: reservedOf("tasks"), permits: windows * reservedOf("permits") };
}

/** Returns the ledger of the new settings. It has no entry for a shard that may hold any number of permits. */
export function carryOver(change: LimitChange, { version, shards }: Allocation): Ledger {
  const ledger = new Ledger();
  for (let shard = 0; shard < shards; shard++) {
    const reserved = boundOf(change, shard);
    if (Number.isFinite(reserved.tasks + reserved.permits))
      ledger.entries.set(shard, { version, target: noPermits, reserved });
  }
  return ledger;
}

/** Returns whether these shards may hold all permits of the new settings, so that the others would get none. */
export function mayHoldAll(change: LimitChange, shards: readonly number[]): boolean {
  const total = totalPermitsOf(change.after);
  const bounds = shards.map((shard) => boundOf(change, shard));
  return permitKinds.some((kind) => bounds.reduce((sum, one) => sum + one[kind], 0) >= total[kind]);
}
