/**
 * Continues repeats (deferred-tasks.ts). A repeat becomes due when its pending task is claimed, canceled
 * or removed. The leader then computes the next time, and logs the command that creates the next task.
 */
import { ByteWriter } from "../../../common/base/bytes.ts";
import { field, listOf, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { finishSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { mergeAttributes } from "../../../common/base/task/attributes.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { keyedIdIn } from "../../../common/base/task/id.ts";
import {
  attributesIn,
  rulesIn,
  withAttributes,
  withText,
} from "../../../common/base/task/metadata.ts";
import { checkQueueAccepts } from "../../../engine/queue/commands/queue-checks.ts";
import { footprintOfTasks } from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type LeaderTime,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import type { TaskMove, TaskObserver } from "../../../engine/queue/observer.ts";
import { col, isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { encodeTaskRecord, RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { findQueueTask } from "./check.ts";
import { transactionConstants } from "./constants.ts";
import {
  createQueueTask,
  readDeferredTask,
  repeatKeyPrefix,
  storeDeferredTask,
} from "./deferred-tasks.ts";
import {
  type DueRepeat,
  dueRepeatRows,
  dueRepeatsState,
  markRepeatDue,
  unmarkRepeat,
} from "./due-repeats.ts";
import type { DeferredTask, LoggedCreate, Repeat } from "./operations.ts";
import { putValue, readValue } from "./values.ts";

/** Returns the id of a task with an external id, before it is moved to its queue's shard. */
type ExternalTaskId = (tenant: string, queue: string, externalId: string) => Buffer;

/** One that only its workers can continue becomes due too, and is then reported as blocked. */
function mayContinue({ everyMs, cron, workerPrefix, added, maxAdded }: Repeat): boolean {
  const hasTimes = everyMs > 0 || cron !== "" || workerPrefix !== "";
  return hasTimes && added < (maxAdded ?? Number.POSITIVE_INFINITY);
}

function isLeftToWorker({ workerPrefix }: Repeat, block: TaskBlock, offset: number): boolean {
  return workerPrefix !== "" && block.workerOf(offset).startsWith(workerPrefix);
}

/** Returns whether a repeat's task has started or ended, and no worker is about to add the next one. */
function needsTask(state: State, queue: Queue, { task, repeat }: DeferredTask): boolean {
  if (repeat === null || !mayContinue(repeat)) return false;
  const { block, offset } = findQueueTask(state, queue, task);
  if (block === null) return true;
  const current = block.get(col.STATE, offset);
  if (current === taskState.leased) return !isLeftToWorker(repeat, block, offset);
  return isFinished(current) || block.hasStarted(offset);
}

/** Makes a repeat that was just stored due, unless its task is pending. */
export function resumeUnlessPending(state: State, queue: Queue, key: string, stored: DeferredTask) {
  if (stored.repeat === null || !needsTask(state, queue, stored)) return;
  markDue(state, queue, key, stored.repeat, 0);
}

/**
 * Skips the times before `sinceMs`, and those that passed while its task waited for a worker.
 * Those of an outage are not skipped.
 */
function markDue(state: State, queue: Queue, key: string, repeat: Repeat, waitedMs: number): void {
  const skippedToMs = Math.min(Math.max(repeat.atMs, repeat.sinceMs) + waitedMs, state.wallMs);
  const afterMs = Math.floor(Math.max(repeat.atMs, skippedToMs));
  markRepeatDue(state, { queueId: queue.id, key, tenant: queue.tenant.name, afterMs });
}

/** Whether a task is claimed, or ends without a settle. A settle follows a claim, which has counted. */
function leavesQueue({ name, from, to }: TaskMove): boolean {
  if (to === taskState.leased) return true;
  if (from === taskState.removed || isFinished(from)) return false;
  return (to === taskState.removed || isFinished(to)) && name !== "complete" && name !== "fail";
}

function observeMove(state: State, block: TaskBlock, offset: number, move: TaskMove): void {
  const externalId = block.externalIds?.[offset];
  if (!externalId?.startsWith(repeatKeyPrefix) || !leavesQueue(move)) return;
  const key = externalId.slice(0, externalId.lastIndexOf(":"));
  const repeat = readDeferredTask(state, block.queue, key)?.repeat;
  if (!repeat || externalId !== `${key}:${repeat.atMs}` || !mayContinue(repeat)) return;
  if (move.to === taskState.leased && isLeftToWorker(repeat, block, offset)) return;
  const waitedMs =
    move.from === taskState.ready ? state.counters.timeMs - block.get(col.UPDATED, offset) : 0;
  markDue(state, block.queue, key, repeat, waitedMs);
}

function createObserver(state: State): TaskObserver {
  return {
    observes: ({ index }) => index !== null,
    beforeMove: (block, offset, move) => observeMove(state, block, offset, move),
  };
}

/** The planned advance of one repeat. */
interface RepeatMove {
  readonly queueId: number;
  readonly key: string;
  /** That of the stored task, or 0 if it needed no task. The move is ignored if the repeat has changed since. */
  readonly revision: number;
  /** The time of the next task, and its id; 0 and "" if there is none. */
  readonly atMs: number;
  readonly blockKey: string;
}

export interface MoveRepeatsCommand {
  readonly kind: "moveRepeats";
  readonly moves: readonly RepeatMove[];
}

const moveCodec = recordOf<RepeatMove>({
  queueId: field.varint,
  key: field.utf8,
  revision: field.varint,
  atMs: field.u48,
  blockKey: field.latin1,
});

const moveRepeats: CommandType<MoveRepeatsCommand, DoneResult> = {
  ...structCodec<MoveRepeatsCommand>("moveRepeats", { moves: listOf(moveCodec) }),
  number: 89,
  admission: "leader",
  result: doneCodec,
  apply(state, { moves }) {
    for (const move of moves) applyMove(state, move);
    return doneResult;
  },
};

function applyMove(state: State, { queueId, key, revision, atMs, blockKey }: RepeatMove): void {
  const queue = state.queues.get(queueId);
  const stored = queue && readDeferredTask(state, queue, key);
  const isNeeded = !!stored && needsTask(state, queue, stored);
  if (isNeeded && stored.revision !== revision) return;
  unmarkRepeat(state, queueId, key);
  if (!isNeeded || stored.repeat === null || atMs === 0) return;
  const task = { ...stored.task, blockKey };
  const isTaken = findQueueTask(state, queue, task).block !== null;
  const added = stored.repeat.added + (isTaken ? 0 : 1);
  const next = { task, repeat: { ...stored.repeat, atMs, added } };
  storeDeferredTask(state, queue, key, next);
  const progress = JSON.stringify({ atMs, added });
  const text = mergeAttributes(readValue(state, queue, key)?.value.toString(), progress);
  putValue(state, queue, key, Buffer.from(text ?? progress));
  if (isTaken) resumeUnlessPending(state, queue, key, next);
  else createQueueTask(state, queue, taskAt(task, key, atMs, progress));
}

/** Returns the stored task with the external id, the due time and the attribute of one repetition. */
function taskAt(task: LoggedCreate, key: string, atMs: number, progress: string): LoggedCreate {
  const cursor = new RecordCursor(task.record);
  cursor.next();
  const attributes = mergeAttributes(attributesIn(cursor.metadata()), `{"repetition":${progress}}`);
  let metadata = withAttributes(cursor.metadata(), attributes) as Buffer;
  metadata = withText(metadata, taskFields.externalId, `${key}:${atMs}`);
  metadata = withText(metadata, taskFields.scheduledAt, formatTime(atMs));
  const out = new ByteWriter(task.record.length + 128);
  const header = { maxAttempts: cursor.maxAttempts, delayMs: 0, runAtMs: atMs, metadata };
  encodeTaskRecord(out, header, task.record, cursor.payloadFrom, cursor.payloadTo);
  return { ...task, record: out.finish(), rules: rulesIn(metadata) };
}

/** Returns the time of a repeat's next task, 0 if there is none, or why this node cannot tell. */
function nextTimeOf(repeat: Repeat, due: DueRepeat, { wallMs, calendar }: LeaderTime) {
  const { atMs, everyMs, cron, endAtMs, workerPrefix } = repeat;
  // As for a schedule, times that are this late count as missed.
  const afterMs = wallMs - due.afterMs > constants.scheduleLateMs ? wallMs : due.afterMs;
  const lastMs = wallMs + constants.delaySecondsMax * 1000;
  const ifInRange = (timeMs: number) =>
    timeMs <= Math.min(endAtMs ?? lastMs, lastMs) ? timeMs : 0;
  if (ifInRange(afterMs + 1) === 0) return 0;
  if (everyMs > 0) return ifInRange(atMs + (Math.floor((afterMs - atMs) / everyMs) + 1) * everyMs);
  if (cron === "" || !calendar)
    return `only workers whose id starts with ${workerPrefix} compute its times, and none of them took its last task: store it again, with a cron expression or an interval if other workers run it`;
  try {
    return ifInRange(finishSlices(calendar.next(cron, afterMs)));
  } catch (error) {
    if (error instanceof QueueError) return `${error.message}: update the leader's time zones`;
    throw error;
  }
}

class RepeatJob implements LeaderJob<MoveRepeatsCommand> {
  readonly admission = "create";
  private readonly externalTaskId: ExternalTaskId;

  constructor(externalTaskId: ExternalTaskId) {
    this.externalTaskId = externalTaskId;
  }

  watches(state: State): object {
    return state.moduleState(dueRepeatsState);
  }

  wait(state: State, now: LeaderTime): number {
    const repeats = state.moduleState(dueRepeatsState);
    const { all, blocked } = repeats;
    if (now.queueMs >= repeats.retryMs) blocked.clear();
    let examined = 0;
    for (const due of all.values()) {
      if (blocked.has(due)) continue;
      const planned = this.plan(state, due, now, "check");
      if (typeof planned !== "string") return 0;
      if (blocked.size === 0) repeats.retryMs = now.queueMs + constants.admissionRetryMs;
      blocked.set(due, planned);
      if (++examined < transactionConstants.repeatMoves) continue;
      // A pass ends before the next begins, or the last of many repeats would never be examined.
      repeats.retryMs = now.queueMs + constants.admissionRetryMs;
      return 1;
    }
    return blocked.size > 0 ? repeats.retryMs - now.queueMs : Number.POSITIVE_INFINITY;
  }

  command(state: State, now: LeaderTime): MoveRepeatsCommand {
    const { all, blocked } = state.moduleState(dueRepeatsState);
    const { repeatMoves, transactionWorkBytes } = transactionConstants;
    const computedMax = (now.calendar?.computed ?? 0) + constants.scheduleSliceTimes;
    const moves: RepeatMove[] = [];
    let [examined, bytes] = [0, 0];
    for (const due of all.values()) {
      if (blocked.has(due)) continue;
      const planned = this.plan(state, due, now, "admit");
      if (typeof planned !== "string") {
        moves.push(planned.move);
        bytes += planned.bytes;
      }
      const isFull = ++examined === repeatMoves || bytes > transactionWorkBytes;
      if (isFull || (now.calendar?.computed ?? 0) > computedMax) break;
    }
    return { kind: "moveRepeats", moves };
  }

  /** Returns the next move of a repeat, or why it must wait. */
  private plan(state: State, due: DueRepeat, now: LeaderTime, step: "check" | "admit") {
    const { queueId, key } = due;
    const queue = state.queues.get(queueId);
    const stored = queue && readDeferredTask(state, queue, key);
    const none = { queueId, key, revision: 0, atMs: 0, blockKey: "" };
    if (!stored?.repeat || !queue || !needsTask(state, queue, stored))
      return { move: none, bytes: 0 };
    const end = { ...none, revision: stored.revision };
    const atMs = nextTimeOf(stored.repeat, due, now);
    if (typeof atMs === "string") return atMs;
    if (atMs === 0) return { move: end, bytes: 0 };
    const { priority, record } = stored.task;
    const placed = { tenant: queue.tenant.name, queue: queue.name, priority };
    if (checkQueueAccepts(state, placed) !== 0)
      return "the queue is closed, or lacks the task's priority: open it, or delete the repeat";
    const footprint = { ...footprintOfTasks(state, placed, 1, record.length), mayExceed: true };
    const refusal = now.admission?.[step](placed.tenant, footprint);
    if (refusal) return `${refusal.message}: free or add capacity`;
    const id = this.externalTaskId(placed.tenant, queue.name, `${key}:${atMs}`);
    const blockKey = keyedIdIn(id, state.home.shard, state.home.shards).toString("latin1");
    return { move: { ...end, atMs, blockKey }, bytes: record.length };
  }
}

/** @param externalTaskId - a hash, which the state machine cannot compute */
export function createRepeatsModule(externalTaskId: ExternalTaskId) {
  return {
    commands: [moveRepeats],
    rows: [dueRepeatRows],
    leaderJob: new RepeatJob(externalTaskId),
    createObserver,
  } as const satisfies QueueModule;
}

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    repeats: ReturnType<typeof createRepeatsModule>;
  }
}
