/** Creates the tasks of schedules, and checks whether earlier runs are still unfinished. */

import { ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { emptyMetadata, rulesIn } from "../../../common/base/task/metadata.ts";
import type { WithAllowedQueues } from "../../../engine/queue/allowed-queues.ts";
import { isInCleanup } from "../../../engine/queue/attachments.ts";
import { cancel } from "../../../engine/queue/commands/admin.ts";
import { create, newBlockKey } from "../../../engine/queue/commands/create.ts";
import { prefetchTask } from "../../../engine/queue/commands/task-refs.ts";
import type { StoreReader } from "../../../engine/queue/guard.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import type { TaskBlock } from "../../../engine/queue/state/block.ts";
import { col, isFinished, taskState } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { encodeTaskRecord, RecordCursor } from "../../../engine/queue/state/task-record.ts";
import type { ManualRun, Schedule, ScheduleDefinition, ScheduleRun } from "./state.ts";

/** Tasks with the same queue, priority and rules, which are stored as one block. */
interface PendingBlock {
  readonly rules: Buffer | null;
  readonly definition: ScheduleDefinition;
  readonly records: ByteWriter;
  readonly key: string;
  count: number;
}

/** Collects the tasks that one command creates. Consecutive tasks of a queue share a block. */
export class ScheduledTaskBatch {
  private readonly state: State;
  private group: PendingBlock | null = null;
  private readonly metadata = new ByteWriter(256);
  /** The last formatted time, and its string. */
  private timeMs = Number.NaN;
  private time = "";
  /** The schedule of the last run, whose older runs need no further check. */
  private checked: Schedule | null = null;

  constructor(state: State) {
    this.state = state;
  }

  /**
   * Adds the task for one run. The schedule's tracked runs must have been prefetched.
   */
  add(schedule: Schedule, atMs: number, isManual: boolean, key = ""): ScheduleRun {
    const { definition } = schedule;
    const cursor = new RecordCursor(definition.record);
    cursor.next();
    const configured = cursor.metadata();
    const group = this.groupFor(definition, configured && rulesIn(configured), key);
    const metadata = this.metadataOf(configured, definition.name, atMs);
    const task = { maxAttempts: cursor.maxAttempts, delayMs: 0, runAtMs: 0, metadata };
    const { payloadFrom, payloadTo } = cursor;
    encodeTaskRecord(group.records, task, definition.record, payloadFrom, payloadTo);
    const offset = group.count++;
    const run = { atMs, isManual, blockKey: group.key, offset, isDone: false, isMoved: false };
    schedule.runs.push(run);
    forgetOldRuns(this.state, schedule, this.checked === schedule);
    this.checked = schedule;
    return run;
  }

  /** Creates the task of a manual run at once, in a block of its own. */
  addManual(schedule: Schedule, { atMs, key }: ManualRun): ScheduleRun {
    this.finish();
    const run = this.add(schedule, atMs, true, key);
    this.finish();
    return run;
  }

  /** Returns the configured metadata plus the schedule's name and the scheduled time. */
  private metadataOf(configured: Buffer | null, name: string, atMs: number): Buffer {
    // Cached, because 10,000 schedules may be due at the same instant.
    if (atMs !== this.timeMs) this.time = formatTime(atMs);
    this.timeMs = atMs;
    const { metadata: out } = this;
    out.reset();
    out.bytes(configured ?? emptyMetadata);
    out.u8(taskFields.schedule.create);
    out.latin1(name);
    out.u8(taskFields.scheduledAt.create);
    out.latin1(this.time);
    return out.buffer.subarray(0, out.length);
  }

  /**
   * @param rules - the task fields that the queue acts on
   * @param ownKey - the key of a new block, or "" to derive it from the command
   */
  private groupFor(
    definition: ScheduleDefinition,
    rules: Buffer | null,
    ownKey: string,
  ): PendingBlock {
    const { tenant, queue, priority } = definition;
    const open = this.group;
    const isSame = rules === null ? open?.rules === null : open?.rules?.equals(rules) === true;
    const fits =
      isSame &&
      open?.definition.tenant === tenant &&
      open.definition.queue === queue &&
      open.definition.priority === priority &&
      open.count < constants.blockTasks;
    if (open && fits) return open;
    this.finish();
    const key = ownKey || newBlockKey(this.state);
    this.group = { definition, rules, records: new ByteWriter(1024), key, count: 0 };
    return this.group;
  }

  /** Writes the pending block to the state. Call it before reading tasks, and at the end. */
  finish(): void {
    const { group, state } = this;
    if (!group) return;
    this.group = null;
    const { tenant, queue, priority } = group.definition;
    const { count, rules } = group;
    const records = group.records.finish();
    create(state, { tenant, queue, priority, count, records, rules }, group.key);
  }
}

/**
 * Returns whether a run is remembered for as long as it is unfinished. Scheduled runs with `allow`
 * are not, so that such a schedule never has to read its earlier tasks.
 */
export function isTracked({ definition }: Schedule, { isManual }: ScheduleRun): boolean {
  return isManual || definition.overlap !== "allow";
}

/**
 * Keeps the recent runs, and the older ones that are tracked and unfinished.
 * @param checksOne - checks only the run that has just become old
 */
function forgetOldRuns(state: State, schedule: Schedule, checksOne: boolean): void {
  const { runs } = schedule;
  const last = runs.length - constants.scheduleRunsKept - 1;
  for (let i = last; i >= (checksOne ? Math.max(last, 0) : 0); i--) {
    const run = runs[i] as ScheduleRun;
    if (!(isTracked(schedule, run) && isUnfinished(state, run))) runs.splice(i, 1);
  }
  if (runs.length > constants.scheduleRunsTracked) runs.shift();
}

/** Returns the blocks that `isUnfinished` needs, or null if all are in memory. */
export function prefetchRuns(state: State, runs: readonly ScheduleRun[]): Prefetch[] | null {
  let missing: Prefetch[] | null = null;
  for (const { blockKey, offset, isDone } of runs)
    if (!isDone) missing = prefetchTask(state, { blockKey, offset }, missing);
  return missing;
}

/**
 * Returns the block of a run's task if that is in memory, and the task's state.
 * @param blocks - another source of blocks
 */
export function taskOfRun(
  state: State,
  run: TaskAddress,
  blocks: Pick<StoreReader, "block"> | State = state,
): { readonly block: TaskBlock | null; readonly current: number } {
  const { blockKey, offset } = state.ids.locate(run);
  const block = blocks.block(blockKey) ?? null;
  return { block, current: block?.get(col.STATE, offset) ?? taskState.removed };
}

/**
 * Returns whether a run's task is unfinished, or was canceled while its handler may still be
 * running. Its block must be in memory or deleted.
 */
export function isUnfinished(state: State, run: ScheduleRun): boolean {
  if (state.revoked.has(run.blockKey, run.offset)) return true;
  if (run.isDone) return false;
  const { current } = taskOfRun(state, run);
  return current !== taskState.removed && !isFinished(current);
}

/** Returns whether a run's task is known to be in its cleanup, or its canceled handler may still be running. */
export function isEnding(state: State, run: ScheduleRun): boolean {
  if (state.revoked.has(run.blockKey, run.offset)) return true;
  const { blockKey, offset } = state.ids.locate(run);
  const block = run.isDone ? undefined : state.block(blockKey);
  return !!block && isInCleanup(state, block, offset);
}

/** Returns the runs that a new one would overlap. Call `prefetchRuns` first. */
export function unfinishedRuns(state: State, { runs }: Schedule): ScheduleRun[] {
  for (const run of runs) markIfDone(state, run);
  return runs.filter((run) => isUnfinished(state, run));
}

/** Marks a run whose task is completed or removed. Other finished tasks can still be retried. */
function markIfDone(state: State, run: ScheduleRun): void {
  const { current } = taskOfRun(state, run);
  if (current === taskState.removed || current === taskState.completed) run.isDone = true;
}

/**
 * Returns whether a run's task is in a queue that a token does not allow, as it may be after the
 * schedule was moved. Call `prefetchRuns` first.
 */
export function isForeign(state: State, run: ScheduleRun, { allowed }: WithAllowedQueues): boolean {
  if (!allowed || run.isDone) return false;
  const queue = taskOfRun(state, run).block?.queue.name;
  return queue !== undefined && !allowed.includes(queue);
}

export function cancelRun(state: State, { definition }: Schedule, run: ScheduleRun): void {
  const { tenant } = definition;
  cancel(state, { tenant, blockKey: run.blockKey, offset: run.offset });
}
