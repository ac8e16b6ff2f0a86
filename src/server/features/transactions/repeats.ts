/**
 * Continues repeats (deferred-tasks.ts). A repeat becomes due when its pending task is claimed, canceled
 * or removed. The leader then computes the next time, and logs the command that creates the next task.
 */
import { ByteWriter } from "../../../common/base/bytes.ts";
import { decodeWith, field, listOf, recordOf, structCodec } from "../../../common/base/codec.ts";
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
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import type { TaskMove, TaskObserver } from "../../../engine/queue/observer.ts";
import { col, isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { readU32 } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { encodeTaskRecord, RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { findQueueTask } from "./check.ts";
import { transactionConstants } from "./constants.ts";
import {
  createTask,
  type DueRepeat,
  dueRepeatPrefix,
  dueRepeatsState,
  markRepeatDue,
  readDeferredTask,
  repeatKeyPrefix,
  storeDeferredTask,
  unmarkRepeat,
} from "./deferred-tasks.ts";
import type { LoggedCreate, Repeat } from "./operations.ts";
import { putValue, readValue } from "./values.ts";

/** Returns the id of a task with an external id, before it is moved to its queue's shard. */
type ExternalTaskId = (tenant: string, queue: string, externalId: string) => Buffer;

function mayContinue({ everyMs, cron, added, maxAdded }: Repeat): boolean {
  return (everyMs > 0 || cron !== "") && added < (maxAdded ?? Number.POSITIVE_INFINITY);
}

/** Makes a repeat that was just stored due, unless it has a task that is yet to finish. */
export function resumeIfEnded(
  state: State,
  queue: Queue,
  key: string,
  task: LoggedCreate,
  repeat: Repeat,
): void {
  const { block, offset } = findQueueTask(state, queue, task);
  if (!mayContinue(repeat) || (block && !isFinished(block.get(col.STATE, offset)))) return;
  markRepeatDue(state, { queueId: queue.id, key, afterMs: repeat.atMs });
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
  const { atMs, workerPrefix } = repeat;
  const isClaim = move.to === taskState.leased;
  if (isClaim && workerPrefix !== "" && block.workerOf(offset).startsWith(workerPrefix)) return;
  // Times that passed while the task waited for a worker are skipped. Those of an outage are not.
  const waitedMs =
    move.from === taskState.ready ? state.counters.timeMs - block.get(col.UPDATED, offset) : 0;
  const afterMs = Math.floor(Math.max(atMs, Math.min(atMs + waitedMs, state.wallMs)));
  markRepeatDue(state, { queueId: block.queue.id, key, afterMs });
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
  /** That of the stored task. The move is ignored if the repeat has changed since. */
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
  if (stored && stored.revision !== revision) return;
  unmarkRepeat(state, queueId, key);
  if (!queue || !stored?.repeat || atMs === 0) return;
  const isTaken = findQueueTask(state, queue, { blockKey, offset: 0 }).block !== null;
  const added = stored.repeat.added + (isTaken ? 0 : 1);
  const repeat = { ...stored.repeat, atMs, added };
  storeDeferredTask(state, queue, key, { task: stored.task, repeat });
  const progress = JSON.stringify({ atMs, added });
  const text = mergeAttributes(readValue(state, queue, key)?.value.toString(), progress);
  putValue(state, queue, key, Buffer.from(text ?? progress));
  if (isTaken) markRepeatDue(state, { queueId, key, afterMs: atMs });
  else createTask(state, queue, { ...taskAt(stored.task, key, atMs, progress), blockKey });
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

/** Returns the time of a repeat's next task; 0 if there is none, and null if this node cannot tell. */
function nextTimeOf(repeat: Repeat, due: DueRepeat, { wallMs, calendar }: LeaderTime) {
  const { atMs, everyMs, cron, endAtMs } = repeat;
  // As for a schedule, times that are this late count as missed.
  const afterMs = wallMs - due.afterMs > constants.scheduleLateMs ? wallMs : due.afterMs;
  const isInRange = (timeMs: number) =>
    timeMs <= (endAtMs ?? timeMs) && timeMs <= wallMs + constants.delaySecondsMax * 1000;
  try {
    const nextMs =
      everyMs > 0
        ? atMs + (Math.floor((afterMs - atMs) / everyMs) + 1) * everyMs
        : calendar && finishSlices(calendar.next(cron, afterMs));
    if (nextMs === undefined) return null;
    return isInRange(nextMs) ? nextMs : 0;
  } catch (error) {
    // The node's rules lack the time zone.
    if (error instanceof QueueError) return null;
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
      if (this.plan(state, due, now, "check") !== null) return 0;
      if (blocked.size === 0) repeats.retryMs = now.queueMs + constants.admissionRetryMs;
      blocked.add(due);
      if (++examined === transactionConstants.repeatMoves) return 1;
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
      if (planned !== null) moves.push(planned.move);
      bytes += planned?.bytes ?? 0;
      const isFull = ++examined === repeatMoves || bytes > transactionWorkBytes;
      if (isFull || (now.calendar?.computed ?? 0) > computedMax) break;
    }
    return { kind: "moveRepeats", moves };
  }

  /** Returns null if the repeat must wait, because its queue is closed or its task is not admitted. */
  private plan(state: State, due: DueRepeat, now: LeaderTime, step: "check" | "admit") {
    const { queueId, key } = due;
    const queue = state.queues.get(queueId);
    const stored = queue && readDeferredTask(state, queue, key);
    const end = { queueId, key, revision: stored?.revision ?? 0, atMs: 0, blockKey: "" };
    const atMs = stored?.repeat ? nextTimeOf(stored.repeat, due, now) : 0;
    if (!queue || !stored || atMs === 0) return { move: end, bytes: 0 };
    const { priority, record } = stored.task;
    const placed = { tenant: queue.tenant.name, queue: queue.name, priority };
    if (atMs === null || checkQueueAccepts(state, placed) !== 0) return null;
    const footprint = { ...footprintOfTasks(state, placed, 1, record.length), mayExceed: true };
    if (now.admission?.[step](placed.tenant, footprint)) return null;
    const id = this.externalTaskId(placed.tenant, queue.name, `${key}:${atMs}`);
    const blockKey = keyedIdIn(id, state.home.shard, state.home.shards).toString("latin1");
    return { move: { ...end, atMs, blockKey }, bytes: record.length };
  }
}

const decodeDue = (key: string, row: Buffer): DueRepeat => ({
  queueId: readU32(key, 1),
  key: key.slice(5),
  afterMs: decodeWith(field.u48, row),
});

/** @param externalTaskId - a hash, which the state machine cannot compute */
export function createRepeatsModule(externalTaskId: ExternalTaskId) {
  return {
    commands: [moveRepeats],
    rows: [
      {
        prefix: dueRepeatPrefix,
        memory: dueRepeatsState.memory,
        load: (state, key, row) => {
          state.moduleState(dueRepeatsState).all.set(key, decodeDue(key, row));
        },
        recover: recoverIfValid(decodeDue),
      },
    ],
    leaderJob: new RepeatJob(externalTaskId),
    createObserver,
  } as const satisfies QueueModule;
}

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    repeats: ReturnType<typeof createRepeatsModule>;
  }
}
