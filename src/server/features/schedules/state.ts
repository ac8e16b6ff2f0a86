/**
 * The in-memory state and the rows of a shard's schedules. Definition and progress are separate
 * rows, so a run writes only a few bytes however large the payload is.
 *
 *   set → planned by the leader → due → task created, planned again → … → exhausted or deleted
 */

import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { enumOf, field, listOf, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { type Pool, type PoolLedger, stringBytes } from "../../../engine/queue/pools.ts";
import { DueHeap, type DueItem } from "../../../engine/queue/state/due-heap.ts";
import type { State } from "../../../engine/queue/state/state.ts";

/** The policies for a run that is due while an earlier one is unfinished. Stored by index. */
export const overlaps = ["allow", "skip", "wait", "cancel"] as const;
export type Overlap = (typeof overlaps)[number];

/** The policies for runs that are more than `constants.scheduleLateMs` late. Stored by index. */
export const missedRules = ["skip", "once", "all"] as const;
export type MissedRule = (typeof missedRules)[number];

/** A schedule as the user defined it. */
export interface ScheduleDefinition {
  readonly tenant: string;
  readonly name: string;
  /** The timing as normalized by the calendar (common/base/calendar.ts). It is opaque to the queue. */
  readonly when: string;
  /** The schedule's offset within the spread window. Each run is delayed by this much. */
  readonly shiftMs: number;
  /** The length of the spread window. It is only displayed. */
  readonly spreadMs: number;
  readonly overlap: Overlap;
  readonly missed: MissedRule;
  /** The maximum age of a missed run that is still created. */
  readonly missedMs: number;
  /** 0 for no limit. */
  readonly maxRuns: number;
  readonly queue: string;
  readonly priority: number;
  /** The task record that each run copies. */
  readonly record: Buffer;
}

/** One task that a schedule created. */
export interface ScheduleRun extends TaskAddress {
  /** The scheduled time. */
  readonly atMs: number;
  /** Whether the run was triggered manually. */
  readonly isManual: boolean;
  /** Whether the task was seen completed or removed, so that it need not be read again. */
  isDone: boolean;
  /** Whether an edit has since moved the schedule to another queue. */
  isMoved: boolean;
}

/** A run that a client requested. */
export interface ManualRun {
  readonly atMs: number;
  /** The block key of a backfilled task, which makes the request idempotent; "" for "run now". */
  readonly key: string;
}

export const manualRunsCodec = listOf(recordOf<ManualRun>({ atMs: field.u48, key: field.latin1 }));

/** The manual runs that wait for a schedule's earlier runs, oldest first. Due in queue time. */
export interface Backlog extends DueItem {
  readonly schedule: Schedule;
  readonly runs: ManualRun[];
}

/** A timing that an edit replaced. It still applies to the times up to and including `untilMs`. */
export interface FormerTiming {
  readonly when: string;
  readonly untilMs: number;
}

const formerTimingsCodec = listOf(recordOf<FormerTiming>({ when: field.utf8, untilMs: field.u48 }));

/** The scheduled times after `afterMs`, up to and including `untilMs`. */
export interface TimeRange {
  readonly afterMs: number;
  readonly untilMs: number;
}

const rangesCodec = listOf(recordOf<TimeRange>({ afterMs: field.u48, untilMs: field.u48 }));
const noRanges: readonly TimeRange[] = [];
const positionsCodec = listOf(field.u48);
const noPositions: readonly number[] = [];
const noTimings: readonly FormerTiming[] = [];

/** Sentinels for `nextMs`: there are no further runs, or the next one is not yet computed. */
export const exhausted = 0;
export const unplanned = 1;

export class Schedule implements DueItem {
  definition: ScheduleDefinition;
  /** The key of the progress row, cached because each run writes that row. */
  readonly progressKey: string;
  /** Changes with the definition, which invalidates moves planned for the previous one. */
  revision = 0;
  /** The first revision, which tells the schedule from a deleted one of its name; 0 if unknown. */
  incarnation = 0;
  isPaused = false;
  /** The current pause skips the scheduled times after this one; 0 if unknown or not paused. */
  pausedAfterMs = 0;
  /**
   * Ranges to skip, oldest first: pauses before which runs may still be waiting, and times that ran
   * while the clock was ahead.
   */
  pastPauses = noRanges;
  /** A few ranges that contain every time for which a task was created (rewind.ts). */
  covered = noRanges;
  /** The values of `lastMs` before the latest slices back of the clock (rewind.ts). */
  rewoundFrom = noPositions;
  /** All scheduled times up to and including this one have been processed. */
  lastMs = 0;
  /** The next scheduled time, `unplanned` or `exhausted`. */
  nextMs = unplanned;
  /** The version of the time-zone rules with which `nextMs` was computed. */
  rules = "";
  /** Whether the run at `nextMs` became due, and waits for an earlier run or for a pause to end. */
  isHeld = false;
  /** The number of scheduled runs, excluding manual ones. */
  runCount = 0;
  /** The most recent runs and older unfinished ones, oldest first. */
  runs: ScheduleRun[] = [];
  /** Oldest first. Empty unless an edit was made while runs may have been due or spread. */
  formerTimings = noTimings;
  /** Scheduled times up to and including this one never count as missed; 0 for none. */
  onTimeUntilMs = 0;
  backlog: Backlog | null = null;

  dueMs = 0;
  heapAt = -1;
  chargedBytes = 0;

  constructor(definition: ScheduleDefinition) {
    this.definition = definition;
    this.progressKey = runProgressPrefix + scheduleKey(definition);
  }

  addWaiting(runs: readonly ManualRun[]): void {
    if (runs.length === 0) return;
    this.backlog ??= { schedule: this, runs: [], dueMs: 0, heapAt: -1 };
    this.backlog.runs.push(...runs);
    this.backlog.runs.sort((a, b) => a.atMs - b.atMs);
  }
}

/** The memory of one run that a schedule remembers or has yet to start. */
export const runBytes = 110;
/** The runs that every schedule is charged for: the recent ones, and a few unfinished ones. */
export const prepaidRuns = constants.scheduleRunsKept + 2;
/** The memory of a past pause, and the number for which every schedule is charged. */
export const pauseBytes = 80;
export const prepaidPauses = 2;

export function definitionBytes({ name, when, queue, record }: ScheduleDefinition): number {
  return 3 * stringBytes(name) + stringBytes(when) + stringBytes(queue) + record.length;
}

export function formerTimingBytes(when: string): number {
  return 80 + stringBytes(when);
}

/** Returns the number of runs that a schedule remembers or has yet to start. */
export function runCountOf({ runs, backlog }: Schedule): number {
  return runs.length + (backlog?.runs.length ?? 0);
}

/** Returns the memory of a schedule, including what its regular runs will add. */
export function scheduleBytes(schedule: Schedule): number {
  let bytes = 650 + definitionBytes(schedule.definition);
  for (const { when } of schedule.formerTimings) bytes += formerTimingBytes(when);
  bytes += pauseBytes * Math.max(prepaidPauses, schedule.pastPauses.length);
  return bytes + runBytes * Math.max(prepaidRuns, runCountOf(schedule));
}

/** Returns whether the time of the schedule's next run is known and has come. */
export function hasDueRun({ nextMs, definition }: Schedule, wallMs: number): boolean {
  return nextMs > unplanned && nextMs + definition.shiftMs <= wallMs;
}

/** Returns whether `overlap: wait` holds back a run, and with it all later times. */
export function isHeldByWait({ isHeld }: Schedule, { overlap }: ScheduleDefinition): boolean {
  return isHeld && overlap === "wait";
}

/** This replica's counters since the process started, for metrics. */
export interface ScheduleCounts {
  made: number;
  /** Runs skipped because the previous one was unfinished. */
  overlapped: number;
  /** How often a schedule skipped missed or expired runs, or the shard lacked capacity. */
  missed: number;
}

/** The planned advance of one schedule. */
export interface ScheduleMove {
  readonly tenant: string;
  readonly name: string;
  readonly revision: number;
  /** The `nextMs` that the leader saw. The move is ignored if the schedule has advanced since. */
  readonly expectedMs: number;
  /** The times for which to create tasks, in order. */
  readonly runs: readonly number[];
  /** The new `Schedule.lastMs`. */
  readonly lastMs: number;
  readonly nextMs: number;
  /** Whether earlier times were skipped because they were missed or had waited too long. */
  readonly isMissed: boolean;
}

export class Schedules {
  /** By tenant and name. */
  private readonly tenants = new Map<string, Map<string, Schedule>>();
  readonly due = new DueHeap<Schedule>();
  readonly backlogs = new DueHeap<Backlog>();
  /** Why the due runs of schedules were not admitted (blocking.ts). Only a leader's is current. */
  readonly blocked = new Map<Schedule, string>();
  size = 0;
  readonly counts: ScheduleCounts = { made: 0, overlapped: 0, missed: 0 };
  /** The version of the time-zone rules against which this replica last checked the next times. */
  comparedRules = "";
  /** The leader's plans that take too long for one command, oldest first, and their results. */
  readonly slowPlans = new Map<Schedule, Slices<ScheduleMove | null>>();
  readonly slowMoves = new Map<Schedule, ScheduleMove>();
  /** The queue time at which the oldest of them continues. */
  slowPlansMs = 0;
  private readonly ledger: PoolLedger;

  constructor(ledger: PoolLedger) {
    this.ledger = ledger;
  }

  find(tenant: string, name: string): Schedule | undefined {
    return this.tenants.get(tenant)?.get(name);
  }

  add(schedule: Schedule): void {
    const { tenant, name } = schedule.definition;
    let own = this.tenants.get(tenant);
    if (!own) {
      own = new Map();
      this.tenants.set(tenant, own);
    }
    own.set(name, schedule);
    this.size++;
  }

  remove(schedule: Schedule): void {
    const { tenant, name } = schedule.definition;
    const own = this.tenants.get(tenant);
    own?.delete(name);
    if (own?.size === 0) this.tenants.delete(tenant);
    this.forgetPlan(schedule);
    this.due.remove(schedule);
    this.blocked.delete(schedule);
    if (schedule.backlog) this.backlogs.remove(schedule.backlog);
    this.size--;
    this.ledger.recharge(schedulePool, tenant, schedule, 0);
  }

  *all(): Iterable<Schedule> {
    for (const own of this.tenants.values()) yield* own.values();
  }

  countOf(tenant: string): number {
    return this.tenants.get(tenant)?.size ?? 0;
  }

  of(tenant: string): Iterable<Schedule> {
    return this.tenants.get(tenant)?.values() ?? [];
  }

  private forgetPlan(schedule: Schedule): void {
    this.slowPlans.delete(schedule);
    this.slowMoves.delete(schedule);
  }

  /** Updates the charge of a schedule, and when the leader next checks it. Called after every change. */
  reschedule(schedule: Schedule): void {
    const { nextMs, lastMs, isPaused, definition, backlog } = schedule;
    this.forgetPlan(schedule);
    this.ledger.recharge(schedulePool, definition.tenant, schedule, scheduleBytes(schedule));
    this.blocked.delete(schedule);
    if (backlog?.runs.length === 0) {
      this.backlogs.remove(backlog);
      schedule.backlog = null;
    } else if (backlog && backlog.heapAt < 0) this.backlogs.set(backlog, 0);
    if (isPaused || nextMs === exhausted) this.due.remove(schedule);
    // Runs that are due at the same time take precedence over computing the next time.
    else if (nextMs === unplanned) this.due.set(schedule, lastMs + definition.shiftMs + 1);
    else this.due.set(schedule, nextMs + definition.shiftMs);
  }
}

export const schedulePool: Pool = {
  name: "schedules",
  remedy: "delete schedules, or make their payloads smaller",
};

const schedules = { memory: schedulePool, create: (ledger: PoolLedger) => new Schedules(ledger) };
export const schedulesOf = (state: State): Schedules => state.moduleState(schedules);

/** Returns the values that the metrics report. */
export function scheduleStats(state: State, wallMs: number) {
  const { size: count, due, counts } = schedulesOf(state);
  const { first } = due;
  // A schedule that waits for its previous run does not count as late.
  const lateMs = first && !first.isHeld ? Math.max(0, wallMs - first.dueMs) : 0;
  return { count, lateMs, ...counts };
}

export const scheduleRowPrefix = "S";
export const runProgressPrefix = "s";

export function scheduleKey({ tenant, name }: Pick<ScheduleDefinition, "tenant" | "name">): string {
  return `${tenant}\0${name}`;
}

export const definitionCodec = recordOf<ScheduleDefinition>({
  tenant: field.latin1,
  name: field.latin1,
  when: field.utf8,
  shiftMs: field.varint,
  spreadMs: field.varint,
  overlap: enumOf(overlaps),
  missed: enumOf(missedRules),
  missedMs: field.varint,
  maxRuns: field.varint,
  queue: field.latin1,
  priority: field.u8,
  record: field.sizedKept,
});

export function encodedDefinition(definition: ScheduleDefinition): Buffer {
  const out = new ByteWriter(256 + definition.record.length);
  definitionCodec.write(out, definition);
  return out.finish();
}

/** Reads only the name from an encoded definition. */
export function nameOfDefinition(row: Buffer): string {
  const input = new ByteReader(row);
  input.latin1();
  return input.latin1();
}

export function encodeRunProgress(schedule: Schedule): Buffer {
  const out = new ByteWriter(64 + 32 * schedule.runs.length);
  out.varint(schedule.revision);
  out.u8((schedule.isPaused ? 1 : 0) | (schedule.isHeld ? 2 : 0));
  out.u48(schedule.lastMs);
  out.u48(schedule.nextMs);
  out.latin1(schedule.rules);
  out.varint(schedule.runCount);
  out.varint(schedule.runs.length);
  for (const { atMs, isManual, isDone, isMoved, blockKey, offset } of schedule.runs) {
    out.u48(atMs);
    out.u8((isManual ? 1 : 0) | (isDone ? 2 : 0) | (isMoved ? 4 : 0));
    out.latin1(blockKey);
    out.u8(offset);
  }
  formerTimingsCodec.write(out, schedule.formerTimings);
  out.u48(schedule.onTimeUntilMs);
  manualRunsCodec.write(out, schedule.backlog?.runs ?? []);
  out.varint(schedule.incarnation);
  out.u48(schedule.pausedAfterMs);
  rangesCodec.write(out, schedule.pastPauses);
  rangesCodec.write(out, schedule.covered);
  positionsCodec.write(out, schedule.rewoundFrom);
  return out.finish();
}

/** @throws DecodeError */
export function readRunProgress(schedule: Schedule, input: ByteReader): void {
  schedule.revision = input.varint();
  const flags = input.u8();
  schedule.isPaused = (flags & 1) !== 0;
  schedule.isHeld = (flags & 2) !== 0;
  schedule.lastMs = input.u48();
  schedule.nextMs = input.u48();
  schedule.rules = input.latin1();
  schedule.runCount = input.varint();
  const count = input.varint();
  schedule.runs = Array.from({ length: count }, () => {
    const [atMs, bits] = [input.u48(), input.u8()];
    const mark = {
      isManual: (bits & 1) !== 0,
      isDone: (bits & 2) !== 0,
      isMoved: (bits & 4) !== 0,
    };
    return { atMs, ...mark, blockKey: input.latin1(), offset: input.u8() };
  });
  schedule.formerTimings = formerTimingsCodec.read(input);
  schedule.onTimeUntilMs = input.u48();
  schedule.addWaiting(manualRunsCodec.read(input));
  schedule.incarnation = input.varint();
  schedule.pausedAfterMs = input.u48();
  schedule.pastPauses = rangesCodec.read(input);
  schedule.covered = rangesCodec.read(input);
  schedule.rewoundFrom = positionsCodec.read(input);
}

/** Stores a schedule's progress and updates its position in the due heap. */
export function saveProgress(state: State, schedule: Schedule): void {
  forgetPastEdits(schedule);
  state.overlay.replace(schedule.progressKey, encodeRunProgress(schedule));
  state.lastingRows++;
  schedulesOf(state).reschedule(schedule);
}

/** Drops what edits and pauses left behind, once the times that it concerns have been processed. */
function forgetPastEdits(schedule: Schedule): void {
  const { formerTimings, pastPauses, nextMs } = schedule;
  if (formerTimings.length + pastPauses.length === 0 && schedule.onTimeUntilMs === 0) return;
  const firstOpenMs = nextMs === unplanned ? schedule.lastMs + 1 : nextMs;
  const isPast = (timeMs: number) => nextMs === exhausted || timeMs < firstOpenMs;
  if (isPast(schedule.onTimeUntilMs)) schedule.onTimeUntilMs = 0;
  schedule.formerTimings = formerTimings.filter(({ untilMs }) => !isPast(untilMs));
  schedule.pastPauses = pastPauses.filter(({ untilMs }) => !isPast(untilMs));
  for (const { untilMs } of [...formerTimings, ...pastPauses]) {
    if (isPast(untilMs)) schedule.lastMs = Math.max(schedule.lastMs, untilMs);
  }
}
