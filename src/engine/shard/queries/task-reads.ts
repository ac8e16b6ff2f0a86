/** Reads of single tasks from the applied state of a shard. */

import { asBuffer } from "../../../common/base/bytes.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import {
  type FailureReason,
  type TaskState,
  taskStates,
  unfinishedStates,
  waitsForEarlierTask,
} from "../../../common/base/task/state.ts";
import type { AttachmentView } from "../../queue/attachments.ts";
import { readResultRow } from "../../queue/commands/settle-groups.ts";
import { maxAttemptsAt } from "../../queue/rules.ts";
import {
  cancelReasonOf,
  col,
  failureReasonOf,
  hasTask,
  isHeld,
  leaseExpiredResult,
  type TaskBlock,
  untilResumed,
} from "../../queue/state/block.ts";
import { decodeBlock } from "../../queue/state/block-codec.ts";
import { keyBytes, prefixes } from "../../queue/state/keys.ts";
import { resultKey, type State } from "../../queue/state/state.ts";
import { RecordCursor } from "../../queue/state/task-record.ts";
import type { WallTime } from "../../queue/state/wall-time.ts";
import type { ShardData } from "./query.ts";

/** The result of a finished task. */
export interface ResultView {
  readonly status: "COMPLETED" | "FAILED";
  readonly result: Buffer | null;
  readonly error: string;
  readonly completedAtMs: number;
}

/** One task at one applied index. Absent strings are "", absent numbers 0. */
export interface TaskRead {
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
  readonly state: TaskState;
  /** Null unless the task has failed. */
  readonly failureReason: FailureReason | null;
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly payload: Buffer;
  readonly workerId: string;
  readonly leaseToken: number;
  readonly leaseUntilMs: number;
  readonly runAtMs: number;
  readonly createdAtMs: number;
  readonly updatedAtMs: number;
  /** The name of the limit that holds back a ready task, `waitsForEarlierTask`, `parent`, or `AttachmentView.waitsFor`. */
  readonly waitsFor?: string;
  readonly hasSteps?: true;
  /** These four are those of `AttachmentView`, and are absent if null or 0. */
  readonly step?: string;
  readonly stepAttempts?: number;
  readonly unreadSignals?: number;
  readonly ending?: NonNullable<AttachmentView["ending"]>;
  /** These three are kept only for indexed tasks (engine/queue/task-index.ts), and are absent if 0. */
  readonly rank?: number;
  readonly startedAtMs?: number;
  readonly expiredLeases?: number;
  readonly error: string;
  /** The encoded task fields (common/base/task/metadata.ts), or null. */
  readonly metadata: Buffer | null;
  readonly result: ResultView | null;
}

/** The state names, indexed by the value of the STATE column. */
const stateNames: readonly (TaskState | null)[] = [null, ...taskStates];

/**
 * A read is retried if a row that the columns referred to was replaced, which rarely happens twice.
 */
const readAttempts = 5;

/**
 * Reads one task. The columns are read synchronously, the payload and result rows afterwards. If one
 * has been removed meanwhile, the read starts over.
 * @returns null if the tenant has no such task
 */
export async function readTask(
  shard: ShardData,
  tenant: string,
  address: TaskAddress,
): Promise<TaskRead | null> {
  for (let i = 0; i < readAttempts; i++) {
    const { block, offset } = findTask(shard, address);
    if (block?.queue.tenant.name !== tenant) return null;
    const head = headOf(shard.state, block, offset);
    if (!head) return null;
    const reference = block.get(col.RESULT, offset);
    const records = shard.records.tryRead(block) ?? (await shard.records.read(block));
    const outcome = await readOutcome(shard, reference);
    if (records && outcome) return completeRead(head, records, offset, outcome);
  }
  return null;
}

/** Assembles a task from its columns, records and outcome. */
export function completeRead(
  head: Head,
  records: Buffer,
  offset: number,
  outcome: Outcome,
): TaskRead {
  const cursor = new RecordCursor(records);
  for (let i = 0; i <= offset; i++) cursor.next();
  const { state } = head;
  // A waiting task has got past the error of its last attempt.
  const stored = state === "waiting" ? "" : outcome.error;
  const error = stored || (state === "canceled" || state === "expired" ? state.toUpperCase() : "");
  const isFinished = !unfinishedStates.includes(state);
  // A spread that is followed by more properties takes several times as long.
  return Object.assign({}, head, {
    payload: records.subarray(cursor.payloadFrom, cursor.payloadTo),
    error,
    metadata: cursor.metadata(),
    result: isFinished
      ? {
          status: head.state === "completed" ? ("COMPLETED" as const) : ("FAILED" as const),
          result: outcome.result,
          error,
          completedAtMs: head.updatedAtMs,
        }
      : null,
  });
}

export interface Outcome {
  readonly result: Buffer | null;
  readonly error: string;
}

export type Head = Omit<TaskRead, "payload" | "error" | "metadata" | "result">;

/** Returns the columns of a task, or null if it was removed. */
export function headOf(shard: State, block: TaskBlock, offset: number): Head | null {
  const { wall } = shard;
  const state = stateNames[block.get(col.STATE, offset)];
  if (!state) return null;
  const attachments = shard.attachmentsOf(block, offset);
  const attached = attachments?.describe(block, offset);
  const leased = state === "leased";
  return {
    tenant: block.queue.tenant.name,
    queue: block.queue.name,
    priority: block.priorityOf(offset),
    state,
    failureReason: failureReasonOf(block, offset),
    attempts: block.get(col.ATTEMPTS, offset),
    maxAttempts: maxAttemptsAt(block, offset),
    workerId: block.workerOf(offset),
    leaseToken: leased ? block.get(col.TOKEN, offset) : 0,
    leaseUntilMs: leased ? wall.of(block.get(col.DUE, offset)) : 0,
    runAtMs: state === "delayed" ? timeOf(wall, block.get(col.DUE, offset)) : 0,
    createdAtMs: wall.of(block.createdAtOf(offset)),
    updatedAtMs: wall.of(block.get(col.UPDATED, offset)),
    ...(state === "ready" && block.queue.limiter && heldBy(block, offset)),
    ...(isHeld(block, offset) && { waitsFor: waitsForEarlierTask }),
    ...(attachments?.waitsForParent(block, offset) && { waitsFor: "parent" }),
    ...(attached && attachedFields(attached, state)),
    ...(block.hasOptionalColumns && indexColumns(wall, block, offset)),
  };
}

type IndexColumns = Pick<TaskRead, "rank" | "startedAtMs" | "expiredLeases">;

function indexColumns(wall: WallTime, block: TaskBlock, offset: number): IndexColumns {
  const rank = block.getOptional(col.RANK, offset);
  const startedAt = block.getOptional(col.STARTED_AT, offset);
  const expiredLeases = block.getOptional(col.EXPIRED_LEASES, offset);
  return {
    ...(rank > 0 && { rank }),
    ...(startedAt > 0 && { startedAtMs: wall.of(startedAt) }),
    ...(expiredLeases > 0 && { expiredLeases }),
  };
}

function attachedFields(view: AttachmentView, state: TaskState): Partial<Head> {
  const { waitsFor, step, stepAttempts, unreadSignals, ending, runAtMs } = view;
  return {
    hasSteps: true,
    ...((state === "waiting" || runAtMs !== null) && { runAtMs: runAtMs ?? 0 }),
    ...(waitsFor !== null && { waitsFor }),
    ...(step !== null && { step }),
    ...(stepAttempts > 0 && { stepAttempts }),
    ...(unreadSignals > 0 && { unreadSignals }),
    ...(ending !== null && { ending }),
  };
}

/** Returns 0 for a task that waits for its dependencies or its turn. */
function timeOf(wall: WallTime, due: number): number {
  return due >= untilResumed ? 0 : wall.ofDue(due);
}

function heldBy(block: TaskBlock, offset: number): Pick<Head, "waitsFor"> {
  const waitsFor = block.queue.limiter?.heldBy(
    block.priorityOf(offset),
    block.fairnessKeyOf(offset),
  );
  return waitsFor ? { waitsFor } : {};
}

/**
 * Returns the queue of a block, which never changes, or null if the tenant has no such block.
 * @param key - the `blockKey` of a `TaskAddress`
 */
export function queueOfBlock(shard: ShardData, tenant: string, key: string): string | null {
  const { state } = shard;
  const { blockKey } = state.ids.locate({ blockKey: key, offset: 0 });
  let queue = state.block(blockKey)?.queue ?? state.revoked.queueOf(key);
  if (!queue && state.overlay.get(prefixes.block + blockKey) !== null) {
    // The row starts with its queue id.
    const row = shard.kv.getSync(keyBytes(prefixes.block + blockKey));
    queue = row && state.queues.get(row.readUInt32BE(0));
  }
  return queue?.tenant.name === tenant ? queue.name : null;
}

/** Returns a block from memory, or decodes it from the store without caching it. */
export function findBlock(shard: ShardData, blockKey: string): TaskBlock | null {
  const { state } = shard;
  const loaded = state.block(blockKey);
  if (loaded) return loaded;
  if (state.overlay.get(prefixes.block + blockKey) === null) return null;
  const row = shard.kv.getSync(keyBytes(prefixes.block + blockKey));
  return row ? decodeBlock(blockKey, row, (id) => state.queues.get(id)) : null;
}

/** Like `findBlock`, for a task. The block is null unless it has the task. */
export function findTask(
  shard: ShardData,
  address: TaskAddress,
): { readonly block: TaskBlock | null; readonly offset: number } {
  const { blockKey, offset } = shard.state.ids.placeOf(address);
  const block = findBlock(shard, blockKey);
  return { block: hasTask(block, offset) ? block : null, offset };
}

/** Returns the outcome of a RESULT that refers to no row; otherwise null. */
export function fixedOutcome(reference: number): Outcome | null {
  if (reference === 0) return { result: null, error: "" };
  if (reference === leaseExpiredResult) return { result: null, error: "LEASE_EXPIRED" };
  const reason = cancelReasonOf(reference);
  return reason === null ? null : { result: null, error: reason };
}

/** Reads a task's result or last error. Returns null if the row was replaced meanwhile. */
export async function readOutcome(shard: ShardData, reference: number): Promise<Outcome | null> {
  const fixed = fixedOutcome(reference);
  if (fixed) return fixed;
  const key = resultKey(Math.floor(reference / 256));
  const unsaved = shard.state.overlay.get(key);
  const row = unsaved ?? (await shard.kv.get(keyBytes(key)));
  if (!row) return null;
  const { result, error } = readResultRow(asBuffer(row), reference % 256);
  return { result, error: error?.toString() ?? "" };
}

/** Returns the bit mask of the states. Null means every state. */
export function maskOf(states: readonly TaskState[] | null): number {
  let mask = 0;
  for (const [value, name] of stateNames.entries()) {
    if (name !== null && (states === null || states.includes(name))) mask |= 1 << value;
  }
  return mask;
}
