/**
 * The admission of runs. A run that is not admitted stays due, and its schedule is *blocked*: the
 * leader logs nothing for it, and retries every second. To the schedule this is like an outage,
 * after which its `missed` policy applies. No replicated state is involved, so a new leader or a
 * restarted node repeats the check.
 */

import { constants } from "../../../common/base/constants/index.ts";
import {
  type Footprint,
  footprintOfTasks,
  type JobAdmission,
  noFootprint,
  type StoreReader,
} from "../../../engine/queue/footprint.ts";
import { isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { webhookOf } from "../../../engine/queue/state/on-finish.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { taskOfRun } from "./run.ts";
import { type Overlap, type Schedule, schedulesOf } from "./state.ts";

/** Returns what runs add. One that is skipped adds nothing, and one that cancels replaces a task. */
export function footprintOfRuns(
  state: State,
  schedule: Schedule,
  count: number,
  overlap: Overlap,
  mayExceed = false,
): Footprint {
  const { definition } = schedule;
  const size = count * definition.record.length;
  const footprint = { ...footprintOfTasks(state, definition, count, size), mayExceed };
  if (overlap !== "skip" && overlap !== "cancel") return footprint;
  const refine = (store: StoreReader): Footprint => {
    const previous = findUnfinished(state, store, schedule);
    if (!previous) return footprint;
    if (overlap === "skip") return noFootprint;
    // A webhook call would take the canceled task's place in the quota.
    return webhookOf(previous) ? footprint : { ...footprint, tasks: footprint.tasks - 1 };
  };
  return { ...footprint, refine };
}

/** Returns the block of the newest unfinished task among the schedule's recent runs, or null. */
function findUnfinished(state: State, store: StoreReader, { runs }: Schedule): TaskBlock | null {
  for (const run of runs.slice(-constants.scheduleRunsKept).reverse()) {
    if (run.isDone) continue;
    const { block, current } = taskOfRun(state, run, store);
    if (current !== taskState.removed && !isFinished(current)) return block;
  }
  return null;
}

/** The admission of the runs in one command of a leader job. */
export class RunAdmission {
  private readonly state: State;
  private readonly admission: JobAdmission | undefined;
  private readonly overlap: Overlap | undefined;

  /** @param overlap - the policy of the runs, if it is not that of their schedule */
  constructor(state: State, admission: JobAdmission | undefined, overlap?: Overlap) {
    this.overlap = overlap;
    this.state = state;
    this.admission = admission;
  }

  /** Returns how many runs the schedule may create now. */
  capacity(schedule: Schedule): number {
    const { state, admission } = this;
    if (!admission) return Number.POSITIVE_INFINITY;
    if (this.rejection(schedule)) return 0;
    const { definition } = schedule;
    const { tenant, record } = definition;
    const { tasks, bytes } = footprintOfTasks(state, definition, 1, record.length);
    const fitting = Math.min(
      admission.freeTasks(tenant) / tasks,
      admission.freeBytes(tenant) / bytes,
    );
    // A run that adds no task is admitted even at the quota.
    return Math.max(1, Math.ceil(fitting));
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
    const overlap = this.overlap ?? schedule.definition.overlap;
    return footprintOfRuns(this.state, schedule, count, overlap, true);
  }
}
