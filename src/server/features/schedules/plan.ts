/**
 * The leader's planning: which runs of a schedule are due, and when the next one is. Only this slice
 * consults the calendar. The command carries the results to the replicas.
 */

import type { Calendar } from "../../../common/base/calendar.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { LeaderTime } from "../../../engine/queue/module.ts";
import type { RunAdmission } from "./blocking.ts";
import {
  exhausted,
  hasDueRun,
  isHeldByWait,
  type Schedule,
  type ScheduleMove,
  type Schedules,
  unplanned,
} from "./state.ts";

/** Plans the moves of the due schedules, up to the limits of one command. */
export function planScheduleMoves(
  schedules: Schedules,
  now: LeaderTime,
  calendar: Calendar,
  admission: RunAdmission,
): ScheduleMove[] {
  const { due } = schedules;
  const { wallMs } = now;
  const moves: ScheduleMove[] = [];
  const unknown: Schedule[] = [];
  const computedMax = calendar.computed + constants.scheduleSliceTimes;
  const tasksMax = sliceTasks(wallMs - (due.first?.dueMs ?? wallMs));
  let tasks = 0;
  let visited = 0;
  let previous: Schedule | null = null;
  // Schedules stay in the heap until the command is applied, because it may fail.
  for (const schedule of due.upTo(wallMs)) {
    if (tasks >= tasksMax || visited++ >= constants.sliceTasks) break;
    // Computing next times has a budget. Schedules with due tasks come first in the heap.
    const needsPlanning = schedule.nextMs === unplanned || schedule.rules !== calendar.rules;
    // The missed-run policy needs the calendar for those too.
    const spareSteps = needsPlanning ? 0 : constants.scheduleSliceTimes;
    if (calendar.computed >= computedMax + spareSteps) break;
    const weight = weightOf(schedule);
    const capacity = Math.min(Math.ceil((tasksMax - tasks) / weight), admission.capacity(schedule));
    // The job's `wait` defers it.
    if (capacity === 0 && (schedule.isHeld || hasDueRun(schedule, wallMs))) continue;
    const move = planOrDefer(schedules, schedule, { calendar, wallMs, capacity, computedMax });
    if (move) moves.push(move);
    else unknown.push(schedule);
    tasks += Math.max(weight - 1, weight * (move?.runs.length ?? 0));
    if (move?.runs.length) {
      if (previous && !sharesBlock(previous, schedule)) tasks += constants.scheduleBlockTasks;
      previous = schedule;
    }
    admission.admit(schedule, move?.runs.length ?? 0);
  }
  for (const schedule of unknown) due.set(schedule, wallMs + constants.scheduleRetryMs);
  return moves;
}

/** Returns how many tasks of a small schedule take as long to create as one run of this one. */
function weightOf({ definition, runs }: Schedule): number {
  const { scheduleTaskBytes, scheduleTaskRuns } = constants;
  return (
    1 + Math.floor(definition.record.length / scheduleTaskBytes + runs.length / scheduleTaskRuns)
  );
}

/** Returns whether consecutive runs of these schedules are likely to be stored in one block. */
function sharesBlock({ definition: a }: Schedule, { definition: b }: Schedule): boolean {
  return a.queue === b.queue && a.priority === b.priority && a.tenant === b.tenant;
}

/** Returns null if there is no move yet. `continueSlowPlans` finishes a plan that takes too long. */
function planOrDefer(
  { slowPlans, slowMoves }: Schedules,
  schedule: Schedule,
  context: PlanContext,
): ScheduleMove | null {
  const finished = slowMoves.get(schedule);
  slowMoves.delete(schedule);
  if (finished && (context.capacity > 0 || finished.runs.length === 0)) return finished;
  if (slowPlans.has(schedule)) return null;
  const move = advance(planMove(schedule, context), constants.schedulePlanSlices);
  // It starts again, because thousands of suspended plans would hold too much memory.
  if (move === undefined) slowPlans.set(schedule, planMove(schedule, context));
  return move ?? null;
}

/**
 * Continues the oldest plan that was deferred, and makes its schedule due once it is finished.
 * @returns the ms until the next call
 */
export function continueSlowPlans(schedules: Schedules, { queueMs, wallMs }: LeaderTime): number {
  const { slowPlans, slowMoves, due } = schedules;
  for (const [schedule, plan] of slowPlans) {
    if (queueMs < schedules.slowPlansMs) return schedules.slowPlansMs - queueMs;
    schedules.slowPlansMs = queueMs + constants.schedulePlanPauseMs;
    const move = advance(plan, constants.scheduleSliceTimes);
    if (move !== undefined) slowPlans.delete(schedule);
    if (move) {
      slowMoves.set(schedule, move);
      due.set(schedule, wallMs);
    }
    return constants.schedulePlanPauseMs;
  }
  return Number.POSITIVE_INFINITY;
}

/** Runs up to `count` slices. Returns the result, or undefined if more are needed. */
function advance<Result>(slices: Slices<Result>, count: number): Result | undefined {
  for (let i = 0; i < count; i++) {
    const { done, value } = slices.next();
    if (done) return value;
  }
  return undefined;
}

/** Returns a schedule's first time after `afterMs`, or `exhausted`. */
export function* nextTime(schedule: Schedule, calendar: Calendar, afterMs: number): Slices<number> {
  let next = yield* nextOfTimings(schedule, calendar, afterMs);
  for (const pause of schedule.pastPauses) {
    const isSkipped = next > pause.afterMs && next <= pause.untilMs;
    if (isSkipped) next = yield* nextOfTimings(schedule, calendar, pause.untilMs);
  }
  return next;
}

function* nextOfTimings(schedule: Schedule, calendar: Calendar, afterMs: number): Slices<number> {
  let fromMs = afterMs;
  for (const { when, untilMs } of schedule.formerTimings) {
    if (fromMs >= untilMs) continue;
    const next = yield* calendar.next(when, fromMs);
    if (next !== exhausted && next <= untilMs) return next;
    fromMs = untilMs;
  }
  return yield* calendar.next(schedule.definition.when, fromMs);
}

/** Returns the task limit of one command, which grows with the lag of the first due schedule. */
function sliceTasks(lateMs: number): number {
  const more = Math.max(0, Math.floor(lateMs - constants.scheduleRampDelayMs));
  return Math.min(constants.scheduleSliceTasksMin + more, constants.scheduleSliceTasks);
}

interface PlanContext {
  readonly calendar: Calendar;
  readonly wallMs: number;
  /** The number of tasks that still fit into this command. With 0, only the next time is computed. */
  readonly capacity: number;
  /** The value of `calendar.computed` at which further times are left to a later command. */
  readonly computedMax: number;
}

/**
 * Returns null if this node's rules lack the schedule's time zone. The schedule is retried later
 * and does not block the others.
 */
function* planMove(schedule: Schedule, context: PlanContext): Slices<ScheduleMove | null> {
  try {
    return yield* new Planner(schedule, context).move();
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    return null;
  }
}

class Planner {
  private readonly schedule: Schedule;
  private readonly context: PlanContext;
  private runs: number[] = [];
  private lastMs: number;
  private nextMs: number;
  private isMissed = false;

  constructor(schedule: Schedule, context: PlanContext) {
    this.schedule = schedule;
    this.context = context;
    this.lastMs = schedule.lastMs;
    this.nextMs = schedule.nextMs;
  }

  *move(): Slices<ScheduleMove> {
    const { schedule, context } = this;
    const { definition, revision, nextMs: expectedMs } = schedule;
    const hasOtherRules = schedule.rules !== context.calendar.rules && !schedule.isHeld;
    if (this.nextMs === unplanned || hasOtherRules) this.nextMs = yield* this.after(this.lastMs);
    if (context.capacity > 0) yield* this.addDueRuns(context.wallMs - definition.shiftMs);
    const { runs, lastMs, nextMs, isMissed } = this;
    const { tenant, name } = definition;
    return { tenant, name, revision, expectedMs, runs, lastMs, nextMs, isMissed };
  }

  private *addDueRuns(nowMs: number): Slices<void> {
    const { schedule } = this;
    const { definition } = schedule;
    if (schedule.isHeld) yield* this.addRun();
    if (isHeldByWait(schedule, definition)) {
      yield* this.skipBefore(nowMs - Math.max(definition.missedMs, constants.scheduleWaitMaxMs));
    } else {
      yield* this.addRunsUntil(Math.min(nowMs, schedule.onTimeUntilMs));
      yield* this.handleMissed(nowMs);
    }
    yield* this.addRunsUntil(nowMs);
  }

  private *addRunsUntil(timeMs: number): Slices<void> {
    const { capacity } = this.context;
    while (this.nextMs > unplanned && this.nextMs <= timeMs && this.runs.length < capacity) {
      yield* this.addRun();
    }
  }

  /** Adds a run for the next time, and advances. */
  private *addRun(): Slices<void> {
    const { calendar, computedMax } = this.context;
    // Most moves have one run, and a push to an empty array reserves room for sixteen more.
    if (this.runs.length === 0) this.runs = [this.nextMs];
    else this.runs.push(this.nextMs);
    // After a pause, the position is already beyond a held run.
    this.lastMs = Math.max(this.lastMs, this.nextMs);
    this.nextMs = calendar.computed < computedMax ? yield* this.after(this.lastMs) : unplanned;
  }

  /** Applies the missed-run policy to overdue times, as after a long outage or a clock jump. */
  private *handleMissed(nowMs: number): Slices<void> {
    const { missed, missedMs } = this.schedule.definition;
    const lateMs = nowMs - constants.scheduleLateMs;
    if (this.nextMs <= unplanned || this.nextMs >= lateMs) return;
    if (this.nextMs <= this.schedule.onTimeUntilMs) return;
    yield* this.skipBefore(missed === "skip" ? lateMs : nowMs - missedMs);
    if (missed !== "once" || this.nextMs === exhausted || this.nextMs >= lateMs) return;
    const newest = yield* this.newestBefore(lateMs);
    if (newest !== this.nextMs) this.isMissed = true;
    this.nextMs = newest;
    yield* this.addRun();
  }

  private *skipBefore(timeMs: number): Slices<void> {
    if (this.nextMs <= unplanned || this.nextMs >= timeMs) return;
    this.isMissed = true;
    this.lastMs = timeMs - 1;
    this.nextMs = yield* this.after(this.lastMs);
  }

  /** Returns the last scheduled time before `endMs`. Requires `nextMs < endMs`. */
  private *newestBefore(endMs: number): Slices<number> {
    let low = this.nextMs;
    const second = yield* this.after(low);
    if (second === exhausted || second >= endMs) return low;
    for (let high = endMs - 1; low < high;) {
      const middle = Math.ceil((low + high) / 2);
      const found = yield* this.after(middle - 1);
      if (found !== exhausted && found < endMs) low = found;
      else high = middle - 1;
    }
    return low;
  }

  private after(timeMs: number): Slices<number> {
    return nextTime(this.schedule, this.context.calendar, timeMs);
  }
}
