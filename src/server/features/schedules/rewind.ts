/**
 * What a step back of the wall clock does to schedules. Each continues from the new time, and skips
 * the times for which it has already created a task. The clock may have been wrong before the step
 * or after it, so a schedule returns to the position that it left if a later step goes past it.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { State, WallPositions } from "../../../engine/queue/state/state.ts";
import {
  exhausted,
  type Schedule,
  saveProgress,
  schedulesOf,
  type TimeRange,
  unplanned,
} from "./state.ts";

export const schedulePositions: WallPositions = {
  areAfter(state, wallMs) {
    for (const { lastMs } of schedulesOf(state).all()) if (lastMs > wallMs) return true;
    return false;
  },
  rewind(state, isRepair) {
    const schedules = schedulesOf(state);
    for (const schedule of schedules.all()) {
      if (mustRewind(state, schedule, isRepair)) rewind(state, schedule, isRepair);
      // The next poll of a held or blocked run is a wall time too.
      else if (schedule.isHeld || schedules.blocked.has(schedule)) schedules.reschedule(schedule);
    }
  },
  stepForward(state) {
    for (const schedule of schedulesOf(state).all()) undoRewind(state, schedule);
  },
};

/** A schedule that is only a little ahead, of a time that has passed once, waits for the clock. */
function mustRewind(state: State, schedule: Schedule, isRepair: boolean): boolean {
  const aheadMs = latestTimeOf(schedule, isRepair) - state.wallMs;
  if (isRepair) return aheadMs > 0 || schedule.rewoundFrom.length > 0;
  return aheadMs > (state.wall.hasPassed(state.wallMs) ? constants.scheduleClockWaitMs : 0);
}

/** Returns to the latest position that a step back left, and that the clock has now passed again. */
function undoRewind(state: State, schedule: Schedule): void {
  const reachedMs = state.wallMs + constants.clockToleranceMs;
  const positionMs = Math.max(0, ...schedule.rewoundFrom.filter((ms) => ms <= reachedMs));
  if (positionMs <= schedule.lastMs) return;
  schedule.rewoundFrom = schedule.rewoundFrom.filter((ms) => ms > reachedMs);
  schedule.lastMs = positionMs;
  schedule.isHeld = false;
  // Runs that were waiting at that position have not been missed.
  if (schedule.definition.overlap === "wait") schedule.onTimeUntilMs = state.wallMs;
  if (schedule.nextMs !== exhausted) schedule.nextMs = unplanned;
  saveProgress(state, schedule);
}

function latestTimeOf(schedule: Schedule, isRepair: boolean): number {
  const { lastMs, pausedAfterMs, onTimeUntilMs, formerTimings, pastPauses, covered } = schedule;
  const ranges = isRepair ? [...formerTimings, ...pastPauses, ...covered] : formerTimings;
  return Math.max(lastMs, pausedAfterMs, onTimeUntilMs, ...ranges.map(({ untilMs }) => untilMs));
}

/** @param isRepair - whether future times run again although they already have a task */
function rewind(state: State, schedule: Schedule, isRepair: boolean): void {
  const nowMs = state.wallMs;
  const { maxRuns, shiftMs } = schedule.definition;
  const untilNow = <T extends { readonly untilMs: number }>(range: T): T => {
    return { ...range, untilMs: Math.min(range.untilMs, nowMs) };
  };
  const covered = schedule.covered;
  if (isRepair) {
    const hasBegun = ({ afterMs }: TimeRange) => afterMs < nowMs;
    schedule.rewoundFrom = [];
    schedule.covered = covered.filter(hasBegun).map(untilNow);
    schedule.pastPauses = schedule.pastPauses.filter(hasBegun).map(untilNow);
    // An empty list would be filled from the recent runs again.
    if (schedule.covered.length === 0) schedule.covered = [{ afterMs: 0, untilMs: 0 }];
  } else {
    state.wall.setBackFromMs = Math.max(state.wall.setBackFromMs, schedule.lastMs);
    if (schedule.lastMs > nowMs) {
      const positions = [...schedule.rewoundFrom, schedule.lastMs];
      schedule.rewoundFrom = positions.slice(-constants.scheduleRewindsKept);
    }
    const future = covered.filter(({ untilMs }) => untilMs > nowMs);
    schedule.pastPauses = merge([...schedule.pastPauses, ...future], constants.schedulePauses);
  }
  schedule.formerTimings = schedule.formerTimings.map(untilNow);
  schedule.pausedAfterMs = Math.min(schedule.pausedAfterMs, nowMs - shiftMs);
  schedule.onTimeUntilMs = Math.min(schedule.onTimeUntilMs, nowMs);
  schedule.lastMs = Math.min(schedule.lastMs, nowMs);
  if (schedule.nextMs > nowMs) schedule.isHeld = false;
  if (maxRuns > 0 && schedule.runCount >= maxRuns) schedule.nextMs = exhausted;
  else if (!schedule.isHeld) schedule.nextMs = unplanned;
  saveProgress(state, schedule);
}

/** Records a scheduled time for which a task is about to be created. */
export function cover(schedule: Schedule, atMs: number): void {
  const ranges = [...schedule.covered, rangeOf(atMs)];
  schedule.covered = merge(ranges, constants.scheduleCoveredRanges);
}

function rangeOf(atMs: number): TimeRange {
  return { afterMs: atMs - 1, untilMs: atMs };
}

/**
 * Sorts ranges and joins them until they are disjoint and at most `max`. A gap that a jump of the
 * clock left matters until the true time has crossed it, which takes as long as the gap is wide. The
 * gap for which that happens first is closed.
 */
function merge(unsorted: readonly TimeRange[], max: number): TimeRange[] {
  const ranges = unsorted.toSorted((a, b) => a.afterMs - b.afterMs);
  for (;;) {
    const mattersUntil = ranges.slice(1).map(({ afterMs }, i) => {
      const widthMs = afterMs - (ranges[i] as TimeRange).untilMs;
      return widthMs <= 0 ? 0 : afterMs + widthMs;
    });
    const soonestMs = Math.min(...mattersUntil);
    if (soonestMs > 0 && ranges.length <= max) return ranges;
    const at = mattersUntil.indexOf(soonestMs);
    const [first, second] = ranges.slice(at, at + 2) as [TimeRange, TimeRange];
    const untilMs = Math.max(first.untilMs, second.untilMs);
    ranges.splice(at, 2, { afterMs: first.afterMs, untilMs });
  }
}
