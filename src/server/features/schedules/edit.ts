/**
 * What an edit, a pause and a resume do to a schedule's progress. None of them resets the count of
 * runs or moves the position backwards. `nowMs` is always the leader's wall clock.
 */
import type { ScheduleSpec } from "../../../common/base/calendar.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { parseTime } from "../../../common/base/rfc3339.ts";
import {
  exhausted,
  isHeldByWait,
  type Schedule,
  type ScheduleDefinition,
  unplanned,
} from "./state.ts";

/** Continues a schedule whose definition has just replaced `old`. */
export function continueAfterEdit(
  schedule: Schedule,
  old: ScheduleDefinition,
  nowMs: number,
): void {
  const { when, shiftMs, maxRuns } = schedule.definition;
  if (maxRuns > 0 && schedule.runCount >= maxRuns) {
    schedule.isHeld = false;
    schedule.nextMs = exhausted;
  } else if (schedule.nextMs === exhausted) {
    // Times that passed while the schedule had ended are not made up.
    continueFrom(schedule, when === old.when ? nowMs - shiftMs : nowMs);
  } else {
    // Runs that a shorter spread makes overdue have not been missed, nor have those that waited.
    if (shiftMs < old.shiftMs || isHeldByWait(schedule, old)) schedule.onTimeUntilMs = nowMs;
    if (when !== old.when) changeTiming(schedule, old.when, nowMs);
  }
}

/** Applies the new timing to times after `nowMs`. Earlier ones keep the old timing. */
function changeTiming(schedule: Schedule, oldWhen: string, nowMs: number): void {
  const { endAt } = JSON.parse(schedule.definition.when) as ScheduleSpec;
  const endMs = parseTime(endAt ?? "") ?? Number.POSITIVE_INFINITY;
  if (schedule.nextMs > endMs) schedule.isHeld = false;
  if (schedule.nextMs > nowMs) {
    continueFrom(schedule, nowMs);
    return;
  }
  const timings = [...schedule.formerTimings];
  const isFull = timings.length >= constants.scheduleFormerTimings;
  const when = (isFull && timings.pop()?.when) || oldWhen;
  schedule.formerTimings = [...timings, { when, untilMs: nowMs }].map((timing) => {
    return { when: timing.when, untilMs: Math.min(timing.untilMs, endMs) };
  });
  continueFrom(schedule, schedule.lastMs);
}

/** Keeps the runs that are already due, so that they are created after the pause. */
export function holdDueRuns(schedule: Schedule, nowMs: number): void {
  const { nextMs, definition } = schedule;
  const dueMs = Math.max(0, nowMs - definition.shiftMs);
  if (nextMs > unplanned && nextMs <= dueMs) schedule.isHeld = true;
  schedule.pausedAfterMs = dueMs;
  schedule.onTimeUntilMs = Math.max(schedule.onTimeUntilMs, dueMs);
}

/** Skips the times that fell due during the pause. Returns whether earlier runs were dropped. */
export function continueAfterPause(schedule: Schedule, nowMs: number): boolean {
  const { pausedAfterMs, definition } = schedule;
  const untilMs = Math.max(0, nowMs - definition.shiftMs);
  schedule.pausedAfterMs = 0;
  if (schedule.nextMs === exhausted) return false;
  if (pausedAfterMs === 0 || schedule.nextMs > pausedAfterMs) {
    continueFrom(schedule, untilMs);
    return false;
  }
  const pauses = [...schedule.pastPauses];
  const merged = pauses.length >= constants.schedulePauses ? pauses.pop() : undefined;
  schedule.pastPauses = [...pauses, { afterMs: merged?.afterMs ?? pausedAfterMs, untilMs }];
  continueFrom(schedule, schedule.lastMs);
  return merged !== undefined;
}

/** Skips the scheduled times up to and including `timeMs`, except for a held run. */
function continueFrom(schedule: Schedule, timeMs: number): void {
  schedule.lastMs = Math.max(schedule.lastMs, timeMs);
  if (!schedule.isHeld) schedule.nextMs = unplanned;
}
