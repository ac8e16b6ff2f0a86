/** The repeats that may need their next task (repeats.ts). Only these are in memory. */
import { decodeWith, encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { type PutRow, type RowType, recoverIfValid } from "../../../engine/queue/module.ts";
import { TenantCounts } from "../../../engine/queue/pools.ts";
import { readU32, u32String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";

const rowPrefix = ";";

export interface DueRepeat {
  readonly queueId: number;
  readonly key: string;
  /** The tenant that it counts for; "" if `recover` has made it due. */
  readonly tenant: string;
  /** The wall time after which its next task is. */
  readonly afterMs: number;
}

const rowCodec = recordOf<Pick<DueRepeat, "tenant" | "afterMs">>({
  tenant: field.latin1,
  afterMs: field.u48,
});

const rowKeyOf = (queueId: number, key: string) => rowPrefix + u32String(queueId) + key;

class DueRepeats {
  /** By the key of their row. */
  readonly all = new Map<string, DueRepeat>();
  readonly counts = new TenantCounts();
  /** Why some cannot continue, until the queue time `retryMs`. Only the leader has any. */
  readonly blocked = new Map<DueRepeat, string>();
  retryMs = 0;

  add(repeat: DueRepeat): void {
    const rowKey = rowKeyOf(repeat.queueId, repeat.key);
    this.delete(rowKey);
    this.all.set(rowKey, repeat);
    this.counts.add(repeat.tenant, 1);
  }

  /** Returns whether the repeat was due. */
  delete(rowKey: string): boolean {
    const repeat = this.all.get(rowKey);
    if (repeat === undefined) return false;
    this.counts.add(repeat.tenant, -1);
    this.blocked.delete(repeat);
    return this.all.delete(rowKey);
  }
}

export const dueRepeatsState = {
  memory: { boundedBy: "dueRepeatsPerTenant, and the tenant's tasks" },
  create: () => new DueRepeats(),
};

export function putDueRepeat(repeat: DueRepeat, put: PutRow): void {
  put(rowKeyOf(repeat.queueId, repeat.key), encodeRow(rowCodec, repeat));
}

export function markRepeatDue(state: State, repeat: DueRepeat): void {
  state.moduleState(dueRepeatsState).add(repeat);
  putDueRepeat(repeat, (rowKey, row) => state.overlay.replace(rowKey, row));
}

export function unmarkRepeat(state: State, queueId: number, key: string): void {
  const rowKey = rowKeyOf(queueId, key);
  if (state.moduleState(dueRepeatsState).delete(rowKey)) state.overlay.remove(rowKey);
}

const decodeRow = (rowKey: string, row: Buffer): DueRepeat => ({
  queueId: readU32(rowKey, 1),
  key: rowKey.slice(5),
  ...decodeWith(rowCodec, row),
});

export const dueRepeatRows = {
  prefix: rowPrefix,
  memory: dueRepeatsState.memory,
  load: (state, rowKey, row) => state.moduleState(dueRepeatsState).add(decodeRow(rowKey, row)),
  recover: recoverIfValid(decodeRow),
} as const satisfies RowType;
