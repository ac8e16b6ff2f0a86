/** Reads of batches. The queries use JSON, so property names are wire names. */

import { asBuffer } from "../../../common/base/bytes.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { firstByName, mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { formatTaskAt, formatTaskId } from "../../../common/base/task/id.ts";
import { type TaskState, taskStates } from "../../../common/base/task/state.ts";
import { readResultRow } from "../../../engine/queue/commands/settle-groups.ts";
import { namedKey, parseNamedKey } from "../../../engine/queue/named-objects.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import { col, type TaskBlock } from "../../../engine/queue/state/block.ts";
import { keyBytes } from "../../../engine/queue/state/keys.ts";
import { rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import { resultKey } from "../../../engine/queue/state/state.ts";
import { readRange } from "../../../engine/shard/queries/listing.ts";
import type { PageArgs, Query, ShardData } from "../../../engine/shard/queries/query.ts";
import { findBlock, fixedOutcome, maskOf } from "../../../engine/shard/queries/task-reads.ts";
import { batchConstants } from "./constants.ts";
import {
  type BatchPartRow,
  type BatchRecordRow,
  type BatchRecordState,
  batchBlocksPrefix,
  batchesOf,
  blockKeyOfEntry,
  type StoredBatch,
} from "./state.ts";

/** Times are in ms since the epoch, or 0 if absent. */
export interface BatchRecordView
  extends Pick<BatchRecordRow, "state" | "version" | "action" | "actionId" | "reruns">,
    Pick<BatchRecordRow, "createdMs" | "closedMs" | "finishedMs"> {
  readonly id: string;
  /** "" until the task is created. */
  readonly onSuccessTaskId: string;
  readonly onFinishTaskId: string;
}

function viewOf(shard: ShardData, { name, row }: StoredBatch): BatchRecordView {
  const { state, version, action, actionId, reruns } = row;
  const wallOf = (ms: number) => ms && shard.state.wall.of(ms);
  const idOf = (key: string) => key && formatTaskAt({ blockKey: key, offset: 0 }, shard.state.home);
  return {
    id: name,
    state,
    version,
    action,
    actionId,
    reruns,
    createdMs: wallOf(row.createdMs),
    closedMs: wallOf(row.closedMs),
    finishedMs: wallOf(row.finishedMs),
    onSuccessTaskId: idOf(row.onSuccessKey),
    onFinishTaskId: idOf(row.onFinishKey),
  };
}

export interface BatchKeysArgs {
  /** In whose time slices the query runs; "" = the node's. */
  readonly tenant: string;
  readonly keys: readonly string[];
  /** The queues of a restricted token. */
  readonly allowed?: readonly string[] | undefined;
}

/** Reads each record, or its absence, together with the home's revision. */
export const batchRecordsQuery: Query<
  BatchKeysArgs,
  { readonly revision: number; readonly record: BatchRecordView | null }[]
> = {
  name: "batchRecords",
  run: (shard, { keys }) =>
    mapInSlices(keys, (key) => {
      const { records, revision } = batchesOf(shard.state);
      const record = records.byKey.get(key);
      return { revision: revision, record: record ? viewOf(shard, record) : null };
    }),
};

/** Reads a page of the records that are not deleted. */
export const batchPageQuery: Query<
  PageArgs & { readonly state: BatchRecordState | null },
  BatchRecordView[]
> = {
  name: "batchPage",
  *run(shard, args) {
    const nameOf = ({ tenant, name, row: { state } }: StoredBatch) =>
      tenant === args.tenant && state !== "deleted" && state === (args.state ?? state) ? name : "";
    const page = yield* firstByName(batchesOf(shard.state).records.byKey.values(), nameOf, args);
    return yield* mapInSlices(page, (record) => viewOf(shard, record));
  },
};

export interface BatchPartView
  extends Pick<BatchPartRow, "phase" | "actionId" | "sweep" | "total" | "reruns" | "mayLackTasks"> {
  /** In the order of `taskStates`. A task that was purged after it completed still counts. */
  readonly counts: readonly number[];
  readonly isIdle: boolean;
  /** Whether it uses a queue that the token does not allow. */
  readonly isHidden: boolean;
}

export interface BatchShardView {
  /** The lowest revision with which a directive takes effect. */
  readonly fence: number;
  readonly part: BatchPartView | null;
}

export const batchPartsQuery: Query<BatchKeysArgs, BatchShardView[]> = {
  name: "batchParts",
  run: ({ state }, { keys, allowed }) =>
    mapInSlices(keys, (key) => {
      const batches = batchesOf(state);
      const [found, fence] = [batches.parts.get(key), batches.fenceOf(key)];
      if (!found) return { fence, part: null };
      const { phase, actionId, sweep, total, reruns, removedCompleted, mayLackTasks } = found.row;
      const counts = taskStates.map(
        (name, i) =>
          (found.counts.tasks[i + 1] ?? 0) + (name === "completed" ? removedCompleted : 0),
      );
      const { tenant, name } = parseNamedKey(key);
      const isHidden = allowed !== undefined && batches.isHidden(tenant, name, allowed);
      const { isIdle } = found;
      const stored = { phase, actionId, sweep, total, reruns, mayLackTasks };
      return { fence, part: { ...stored, counts, isIdle, isHidden } };
    }),
};

export interface BatchResultsArgs extends PageArgs {
  readonly id: string;
  readonly state: TaskState | null;
  readonly allowed?: readonly string[] | undefined;
  /** The page ends with the task that reaches this size. */
  readonly bytes: number;
}

export interface BatchTaskResult {
  readonly taskId: string;
  readonly queue: string;
  readonly state: TaskState;
  /** In base64; "" = none. Null if it is too large. */
  readonly result: string | null;
  readonly error: string;
}

export interface BatchResultsPart {
  readonly results: BatchTaskResult[];
  bytes: number;
  /** A block's `batchEntryOf` and the offset of its last examined task; null at the end of the part. */
  next: string | null;
}

/** Reads the tasks of a part in the order of its index, from a bounded number of blocks. */
export const batchResultsQuery: Query<BatchResultsArgs, BatchResultsPart> = {
  name: "batchResults",
  async run(shard, args) {
    const key = namedKey(args.tenant, args.id);
    const page = new ResultsPage(shard, args);
    if (!batchesOf(shard.state).parts.get(key)?.countOf(page.states)) return page.end();
    let after = args.after.slice(0, -1);
    // The previous page may have ended within this block.
    let rest = after === "" ? [] : [after];
    for (let i = 0; i < batchConstants.batchResultWindows; i++) {
      const { keys, isLast } = await blockKeysAfter(shard, batchBlocksPrefix(key), after);
      if (await shard.inSlices(args.tenant, page.add([...rest, ...keys]))) break;
      if (isLast) return page.end();
      [after, rest] = [keys.at(-1) ?? after, []];
    }
    return page.part;
  },
};

function blockKeysAfter(shard: ShardData, prefix: string, after: string) {
  const { overlay } = shard.state;
  const range = rangeAfter(overlay, prefix, after, batchConstants.batchWindowBlocks);
  const stored = { gte: keyBytes(range.gte), lt: keyBytes(range.lt), limit: range.limit };
  return readRange(shard, stored, (rows) => {
    const found = rows.map((row) => row.key.toString("latin1"));
    const lt = rows.length < range.limit ? range.lt : `${found.at(-1)}\0`;
    const all = rowKeysIn(overlay, { ...range, lt }, found);
    const keys = all
      .slice(0, batchConstants.batchWindowBlocks)
      .map((key) => key.slice(prefix.length));
    return { keys, isLast: lt === range.lt && keys.length === all.length };
  });
}

/** The size of a result without its value and its error. */
const resultOverheadBytes = 256;

class ResultsPage {
  readonly states: number;
  readonly part: BatchResultsPart;
  private readonly shard: ShardData;
  private readonly args: BatchResultsArgs;
  /** The last result row, which the next tasks usually share. */
  private row: { readonly key: string; readonly value: Uint8Array | undefined } | null = null;

  constructor(shard: ShardData, args: BatchResultsArgs) {
    this.shard = shard;
    this.args = args;
    this.states = maskOf(args.state && [args.state]);
    this.part = { results: [], bytes: 0, next: args.after };
  }

  end(): BatchResultsPart {
    return { ...this.part, next: null };
  }

  /** Adds the selected tasks of the blocks. Returns whether the page is full. */
  *add(keys: readonly string[]): Slices<boolean> {
    const { args, part } = this;
    for (const key of keys) {
      const isResumed = key === args.after.slice(0, -1);
      let offset = isResumed ? args.after.charCodeAt(key.length) + 1 : 0;
      // The block may change between two slices, so each slice reads it again.
      for (let block = this.find(key); block && offset < block.count; block = this.find(key)) {
        const end = Math.min(block.count, offset + 64);
        for (; offset < end; offset++) {
          this.addTask(block, offset);
          if (part.results.length < args.limit && part.bytes < args.bytes) continue;
          part.next = key + String.fromCharCode(offset);
          return true;
        }
        yield;
        if (offset === block.count) break;
      }
      part.next = `${key}\xff`;
    }
    return false;
  }

  /** Returns a block, unless its key now belongs to other tasks or the token does not allow it. */
  private find(entry: string): TaskBlock | null {
    const { tenant, id, allowed } = this.args;
    const block = findBlock(this.shard, blockKeyOfEntry(entry));
    if (!block || ownerIdOf(block, "batch") !== id || block.queue.tenant.name !== tenant)
      return null;
    return allowed?.includes(block.queue.name) === false ? null : block;
  }

  private addTask(block: TaskBlock, offset: number): void {
    const value = block.get(col.STATE, offset);
    if (((this.states >> value) & 1) === 0) return;
    const state = taskStates[value - 1] as TaskState;
    const outcome = this.outcomeOf(block.get(col.RESULT, offset));
    const bytes = splitResult(outcome.result).result ?? Buffer.alloc(0);
    const result = bytes.length > batchConstants.batchResultBytes ? null : bytes.toString("base64");
    const error =
      outcome.error || (state === "canceled" || state === "expired" ? state.toUpperCase() : "");
    const taskId = formatTaskId(block.idOf(offset, this.shard.state.home));
    this.part.results.push({ taskId, queue: block.queue.name, state, result, error });
    this.part.bytes += resultOverheadBytes + (result?.length ?? 0) + error.length;
  }

  private outcomeOf(reference: number) {
    const fixed = fixedOutcome(reference);
    if (fixed) return fixed;
    const key = resultKey(Math.floor(reference / 256));
    if (this.row?.key !== key) this.row = { key, value: this.shard.state.readRow(key) };
    const found = this.row.value && readResultRow(asBuffer(this.row.value), reference % 256);
    return { result: found?.result ?? null, error: found?.error?.toString() ?? "" };
  }
}
