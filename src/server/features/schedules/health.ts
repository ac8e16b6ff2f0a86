/** Reports schedules that do not run although they are due. */
import { formatAge } from "../../../common/base/age.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { schedulesOf, unplanned } from "./state.ts";

/** The delay from which a run counts as late. */
const lateMs = 30_000;
/** The most schedules that are reported per shard, since one cause may delay thousands. */
const lateSchedulesMax = 10;

export function* findScheduleProblems(state: State, wallMs: number): Slices<HealthWarning[]> {
  return [...findBlockedSchedules(state), ...(yield* findLateSchedules(state, wallMs))];
}

/** Reports one schedule per tenant, because the cause is usually the same for all of them. */
function findBlockedSchedules(state: State): HealthWarning[] {
  const found = new Map<string, HealthWarning>();
  for (const [{ definition }, reason] of schedulesOf(state).blocked) {
    const { tenant, queue, name } = definition;
    if (found.has(tenant)) continue;
    const text = `schedule ${name} creates no tasks: ${reason}: free or add capacity, and it resumes by its missed policy`;
    found.set(tenant, { kind: "blocked_schedule", about: `${tenant}/${queue}`, text });
    if (found.size === lateSchedulesMax) break;
  }
  return [...found.values()];
}

/** Paused and blocked schedules, and those that wait for their previous run, are not late. */
export function* findLateSchedules(state: State, wallMs: number): Slices<HealthWarning[]> {
  const found: HealthWarning[] = [];
  const schedules = schedulesOf(state);
  let visited = 0;
  for (const schedule of schedules.all()) {
    if (++visited % constants.scanSliceItems === 0) yield;
    const { definition, nextMs, isPaused, isHeld } = schedule;
    const byMs = wallMs - nextMs - definition.shiftMs;
    if (isPaused || isHeld || nextMs <= unplanned || byMs < lateMs) continue;
    if (schedules.blocked.has(schedule)) continue;
    const { tenant, queue, name } = definition;
    const text = `schedule ${name}: its run is ${formatAge(byMs)} late: check that the leader knows its time zone, and is not overloaded or completely out of disk space`;
    const count = found.push({ kind: "late_schedule", about: `${tenant}/${queue}`, text });
    if (count === lateSchedulesMax) break;
  }
  return found;
}
