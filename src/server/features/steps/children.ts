/** What parents and their children do to each other. */
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { cancelTask } from "../../../engine/queue/commands/admin.ts";
import { readResultRow } from "../../../engine/queue/commands/settle-groups.ts";
import { loadTask } from "../../../engine/queue/commands/task-refs.ts";
import {
  col,
  isFinished,
  leaseExpiredResult,
  parentCanceledResult,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { resultKey, type State } from "../../../engine/queue/state/state.ts";
import type { StepDirectory } from "./directory.ts";
import { entryState, type StepEntry } from "./entry.ts";
import { parseAddress, rowOrNull } from "./state.ts";

export interface ChildReport {
  /** The STATE in which the child finished. */
  readonly childState: number;
  /** Its FAILURE_REASON; 0 unless it has failed. */
  readonly childReason: number;
  /** Its result if it completed, otherwise its error. */
  readonly value: Buffer;
}

const noValue = Buffer.alloc(0);

/** The work of canceling a task, in the unit of `constants.stepWorkBytes`. */
const cancelWork = 2048;

function failure(childState: number, error: string, childReason = 0): ChildReport {
  return { childState, childReason, value: Buffer.from(error) };
}

export const purgedOutcome = failure(taskState.canceled, "PURGED");
export const parentCanceledOutcome = failure(taskState.canceled, "PARENT_CANCELED");

/** Returns the outcome of a child that has, or is about to get, the final STATE `childState`. */
export function outcomeOfChild(
  state: State,
  { block, offset }: TaskPlace,
  childState: number,
): ChildReport {
  const reference = block.get(col.RESULT, offset);
  if (childState === taskState.expired) return failure(childState, "EXPIRED");
  if (reference === parentCanceledResult) return parentCanceledOutcome;
  if (childState === taskState.canceled) return failure(childState, "CANCELED");
  const childReason = block.getOptional(col.FAILURE_REASON, offset);
  if (reference === leaseExpiredResult) return failure(childState, "LEASE_EXPIRED", childReason);
  const row = reference < 256 ? null : rowOrNull(state, resultKey(Math.floor(reference / 256)));
  if (!row) return { childState, childReason, value: noValue };
  const { result, error } = readResultRow(row, reference % 256);
  const value = childState === taskState.completed ? splitResult(result).result : error;
  return { childState, childReason, value: value ?? noValue };
}

/** Finishes a child's step, which is being changed, with the child's outcome. */
export function finishChildStep(
  state: State,
  steps: StepDirectory,
  step: StepEntry,
  { childState, childReason, value }: ChildReport,
): void {
  const fits = steps.hasCapacity(value.length);
  step.state =
    fits && childState === taskState.completed ? entryState.completed : entryState.failed;
  step.link = childState;
  step.childReason = childReason;
  step.finishedMs = state.counters.timeMs;
  steps.setValue(step, fits ? value : Buffer.from("RESULT_TOO_LARGE"));
}

/**
 * Cancels the child of a waiting step. The child does not report this, because the caller changes
 * the step itself.
 * @returns false if the child has finished or is gone; its report is then pending
 */
export function cancelChild(state: State, steps: StepDirectory, step: StepEntry): boolean {
  const child = loadTask(state, parseAddress(step.subject));
  steps.work += cancelWork;
  if (!child || isFinished(child.block.get(col.STATE, child.offset))) return false;
  state.setResult(child.block, child.offset, parentCanceledResult);
  cancelTask(state, child.block, child.offset);
  return true;
}
