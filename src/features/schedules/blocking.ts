/**
 * The admission of runs. A run that is not admitted stays due, and its schedule is *blocked*: the
 * leader logs nothing for it, and retries every second. To the schedule this is like an outage,
 * after which its `missed` policy applies. No replicated state is involved, so a new leader or a
 * restarted node repeats the check.
 */
import { constants } from "../../base/constants/index.ts";
import {
  type Footprint,
  fanOutOf,
  footprintOfTasks,
  type JobAdmission,
} from "../../queue/footprint.ts";
import type { State } from "../../queue/state/state.ts";
import { type Schedule, schedulesOf } from "./state.ts";

export function footprintOfRuns(state: State, { definition }: Schedule, count: number): Footprint {
  return footprintOfTasks(state, definition, count, count * definition.record.length);
}

/** The admission of the runs in one command of a leader job. */
export class RunAdmission {
  private readonly state: State;
  private readonly admission: JobAdmission | undefined;

  constructor(state: State, admission: JobAdmission | undefined) {
    this.state = state;
    this.admission = admission;
  }

  /** Returns how many runs the schedule may create now. */
  capacity(schedule: Schedule): number {
    const { state, admission } = this;
    if (!admission) return Number.POSITIVE_INFINITY;
    if (this.rejection(schedule)) return 0;
    const { definition } = schedule;
    return Math.ceil(admission.freeTasks(definition.tenant) / fanOutOf(state, definition));
  }

  /** Counts runs for which `capacity` was positive. */
  admit(schedule: Schedule, count: number): void {
    if (count > 0)
      this.admission?.admit(schedule.definition.tenant, this.footprint(schedule, count));
  }

  /**
   * Records whether a schedule with a due run is blocked.
   * @returns the ms after which to retry, or 0 if it is not blocked
   */
  block(schedule: Schedule): number {
    const { blocked, slowMoves } = schedulesOf(this.state);
    const error = this.rejection(schedule);
    if (!error) {
      blocked.delete(schedule);
      return 0;
    }
    blocked.set(schedule, error.message);
    // Its runs may have been missed by the time that they are admitted.
    slowMoves.delete(schedule);
    return constants.admissionRetryMs;
  }

  private rejection(schedule: Schedule) {
    return this.admission?.check(schedule.definition.tenant, this.footprint(schedule, 1));
  }

  private footprint(schedule: Schedule, count: number): Footprint {
    const { tasks, queues, bytes } = footprintOfRuns(this.state, schedule, count);
    return { tasks, queues, bytes, mayExceed: true };
  }
}
