/** Deletes the rows of values that have expired, or whose queue is no longer a single-shard queue. */

import { assert } from "../../../common/base/assert.ts";
import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, structCodec } from "../../../common/base/codec.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type PutRow,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import type { DueNode } from "../../../engine/queue/state/due-index.ts";
import { readU32, u32String, u48String } from "../../../engine/queue/state/keys.ts";
import { type RowRange, rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { queueInKey } from "../../../engine/queue/state/stored-bytes.ts";
import { transactionConstants } from "./constants.ts";
import { recoverDeferredTask } from "./deferred-tasks.ts";
import {
  decodeStoredValue,
  deleteValueRow,
  readValueRow,
  saveValueSummary,
  valuePrefixes,
  valueRowPrefix,
  valueSummaryCodec,
  valueSummaryOf,
  valuesState,
  valueTimerMs,
} from "./values.ts";

export interface ExpireValuesCommand {
  readonly kind: "expireValues";
}

export interface SweepValuesCommand {
  readonly kind: "sweepValues";
  readonly queueId: number;
}

const byLeader = {
  admission: "leader",
  result: doneCodec,
} as const;

/** Returns the first timers that are due; null if more rows must be loaded to know them. */
function dueTimers(state: State): DueNode[] | null {
  const { timers } = state.moduleState(valuesState);
  const { timeMs } = state.counters;
  const due: DueNode[] = [];
  while (due.length < transactionConstants.sweepRows) {
    const node = timers.at(due.length);
    if (!node && timers.mayHoldBefore(timeMs)) return null;
    if (!node || node.due > timeMs) break;
    due.push(node);
  }
  return due;
}

const expireValues: CommandType<ExpireValuesCommand, DoneResult> = {
  ...structCodec<ExpireValuesCommand>("expireValues", {}),
  ...byLeader,
  number: 80,
  prefetch: (state) =>
    dueTimers(state) ? null : [{ kind: "due", index: state.moduleState(valuesState).timers }],
  apply(state) {
    let bytes = 0;
    for (const { blockKey: rowKey } of dueTimers(state) ?? []) {
      const row = readValueRow(state, rowKey);
      assert(row !== null, "a timer belongs to a value");
      deleteValueRow(state, rowKey, row);
      bytes += row.value.length;
      if (bytes >= transactionConstants.sweepBytes) break;
    }
    return doneResult;
  },
};

/** Returns the rows that a queue's sweep examines next; null if it has none. */
function sweepRange(state: State, queueId: number): RowRange | null {
  const { clearedAt, sweptTo } = valueSummaryOf(state, queueId);
  if (clearedAt === 0) return null;
  return rangeAfter(
    state.overlay,
    valueRowPrefix(queueId),
    sweptTo,
    transactionConstants.sweepRows,
  );
}

const sweepValues: CommandType<SweepValuesCommand, DoneResult> = {
  ...structCodec<SweepValuesCommand>("sweepValues", { queueId: field.varint }),
  ...byLeader,
  number: 81,
  prefetch(state, { queueId }) {
    const range = sweepRange(state, queueId);
    return range && !state.loadedRanges.has(range.gte) ? [{ kind: "range", ...range }] : null;
  },
  apply(state, { queueId }) {
    const range = sweepRange(state, queueId);
    if (!range) return doneResult;
    const summary = valueSummaryOf(state, queueId);
    const rowKeys = rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
    let bytes = 0;
    for (const rowKey of rowKeys.slice(0, transactionConstants.sweepRows)) {
      const row = readValueRow(state, rowKey);
      if (row && row.revision < summary.clearedAt) deleteValueRow(state, rowKey, row);
      summary.sweptTo = rowKey.slice(valueRowPrefix(queueId).length);
      bytes += row?.value.length ?? 0;
      if (bytes >= transactionConstants.sweepBytes) break;
    }
    const isDone =
      rowKeys.length < transactionConstants.sweepRows && bytes < transactionConstants.sweepBytes;
    saveValueSummary(state, queueId, isDone ? { ...summary, clearedAt: 0, sweptTo: "" } : summary);
    return doneResult;
  },
};

const leaderJob: LeaderJob<ExpireValuesCommand | SweepValuesCommand> = {
  admission: "settle",
  freesSpace: true,
  watches: (state) => state.moduleState(valuesState),
  wait(state, { queueMs }) {
    const { summaries, sweeping, timers } = state.moduleState(valuesState);
    if (summaries.size === 0) return Number.POSITIVE_INFINITY;
    return sweeping.size > 0 ? 0 : timers.nextDue() - queueMs;
  },
  command(state) {
    const [queueId] = state.moduleState(valuesState).sweeping;
    return queueId === undefined ? { kind: "expireValues" } : { kind: "sweepValues", queueId };
  },
};

/** Returns the key of a value's timer; null if it does not expire. @throws DecodeError */
function timerKeyOf(rowKey: string, row: Uint8Array): string | null {
  const dueMs = valueTimerMs(decodeStoredValue(row).expiresAtMs);
  return dueMs === 0 ? null : valuePrefixes.timer + u48String(dueMs) + rowKey;
}

function recoverValue(key: string, row: Buffer, put: PutRow): void {
  const timerKey = timerKeyOf(key, row);
  recoverDeferredTask(key, row, put);
  put(key, row);
  if (timerKey !== null) put(timerKey, Buffer.alloc(0));
}

const decodeSummary = (_key: string, row: Buffer) => valueSummaryCodec.read(new ByteReader(row));

function checkValues(state: State, rows: ReadonlyMap<string, Uint8Array>): void {
  const { summaries } = state.moduleState(valuesState);
  const counts = new Map<number, number>();
  let [timers, storedSummaries] = [0, 0];
  for (const [key, row] of rows) {
    if (key[0] === valuePrefixes.timer) timers--;
    else if (key[0] === valuePrefixes.summary) storedSummaries++;
    if (key[0] !== valuePrefixes.value) continue;
    const queueId = readU32(key, 1);
    const summary = summaries.get(queueId);
    assert(summary !== undefined, "a queue with values has a summary", queueId);
    if (decodeStoredValue(row).revision > summary.clearedAt) {
      counts.set(queueId, (counts.get(queueId) ?? 0) + 1);
    }
    const timerKey = timerKeyOf(key, row);
    assert(timerKey === null || rows.has(timerKey), "a value that expires has a timer", queueId);
    if (timerKey !== null) timers++;
  }
  assert(timers === 0, "a timer belongs to a value", timers);
  assert(storedSummaries === summaries.size, "summaries of values", storedSummaries);
  for (const [queueId, summary] of summaries) {
    assert(summary.count === (counts.get(queueId) ?? 0), "the count of values", queueId);
    const row = rows.get(valuePrefixes.summary + u32String(queueId));
    assert(!!row && encodeRow(valueSummaryCodec, summary).equals(row), "a summary's row", queueId);
  }
}

export const valuesModule = {
  commands: [expireValues, sweepValues],
  rows: [
    { prefix: valuePrefixes.value, storage: queueInKey, recover: recoverValue },
    { prefix: valuePrefixes.timer, storage: { boundedBy: "one per value" } },
    {
      prefix: valuePrefixes.summary,
      memory: valuesState.memory,
      load(state, key, row) {
        const { summaries, sweeping } = state.moduleState(valuesState);
        const [queueId, summary] = [readU32(key, 1), decodeSummary(key, row)];
        summaries.set(queueId, summary);
        if (summary.clearedAt > 0) sweeping.add(queueId);
      },
      recover: recoverIfValid(decodeSummary),
    },
  ],
  leaderJob,
  settingsChanged(state, { id, settings }) {
    if (settings?.singleShard || valueSummaryOf(state, id).count === 0) return;
    saveValueSummary(state, id, { count: 0, clearedAt: state.nextRevision(), sweptTo: "" });
  },
  check: checkValues,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    values: typeof valuesModule;
  }
}
