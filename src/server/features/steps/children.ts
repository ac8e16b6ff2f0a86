/** What parents and their children do to each other. */
import { encodeRow } from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { formatTaskAt } from "../../../common/base/task/id.ts";
import { internalItems, rulesIn, withItem } from "../../../common/base/task/metadata.ts";
import { cancelTask } from "../../../engine/queue/commands/admin.ts";
import { createBlock } from "../../../engine/queue/commands/create.ts";
import { checkQueuePriority } from "../../../engine/queue/commands/queue-checks.ts";
import { loadTask } from "../../../engine/queue/commands/task-refs.ts";
import {
  col,
  isFinished,
  parentCanceledResult,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import type { StepChange } from "./change.ts";
import { stepFlags } from "./column.ts";
import type { StepDirectory } from "./directory.ts";
import {
  dueOfEntry,
  type EntryTest,
  entryKind,
  entryState,
  type StepEntry,
  waitingOf,
} from "./entry.ts";
import { failureCodec, failureOfTask, noBytes, plainFailure, storedResultOf } from "./failure.ts";
import { parseAddress, type TaskSteps } from "./state.ts";

export interface ChildReport {
  /** The STATE in which the child finished. */
  readonly childState: number;
  /** Its FAILURE_REASON; 0 unless it has failed. */
  readonly childReason: number;
  /** Its result if it completed, otherwise its failure (failure.ts). */
  readonly value: Buffer;
}

/** The work of canceling a task, in the unit of `constants.stepWorkBytes`. */
const cancelWork = 2048;

function failure(childState: number, error: string): ChildReport {
  return { childState, childReason: 0, value: encodeRow(failureCodec, plainFailure(error)) };
}

export const purgedOutcome = failure(taskState.canceled, "PURGED");

/** Returns the outcome of a child that has, or is about to get, the final STATE `childState`. */
export function outcomeOfChild(state: State, child: TaskPlace, childState: number): ChildReport {
  const { block, offset } = child;
  if (childState === taskState.expired) return failure(childState, "EXPIRED");
  if (childState === taskState.canceled) {
    const isByParent = block.get(col.RESULT, offset) === parentCanceledResult;
    return failure(childState, isByParent ? "PARENT_CANCELED" : "CANCELED");
  }
  const childReason = block.getOptional(col.FAILURE_REASON, offset);
  if (childState === taskState.failed)
    return { childState, childReason, value: encodeRow(failureCodec, failureOfTask(state, child)) };
  const { result } = splitResult(storedResultOf(state, child).result);
  return { childState, childReason, value: result ?? noBytes };
}

/** Finishes a child's step, which is being changed, with the child's outcome. */
export function finishChildStep(steps: TaskSteps, step: StepEntry, report: ChildReport): void {
  const { childState, childReason, value } = report;
  const fits = steps.hasCapacity(value.length);
  if (childState === taskState.canceled && steps.refuses(step.flags))
    steps.finish(step, entryState.canceled);
  else if (fits && childState === taskState.completed) steps.finish(step, entryState.completed);
  else steps.finish(step, entryState.failed);
  step.link = childState;
  step.count = childReason;
  steps.setValue(step, fits ? value : failure(childState, "RESULT_TOO_LARGE").value);
}

/** Cancels the child of a waiting step. The child reports when it has ended, after its own cleanup. */
export function cancelChild(steps: StepDirectory, step: StepEntry): void {
  const { state } = steps;
  const child = loadTask(state, parseAddress(step.subject));
  steps.work += cancelWork;
  if (!child || isFinished(child.block.get(col.STATE, child.offset))) return;
  cancelTask(state, child.block, child.offset, { reason: parentCanceledResult });
}

/** Cancels the children whose time is up. Their steps end with their true outcomes. */
export function cancelOverdueChildren(steps: TaskSteps): void {
  const isWaitingChild = waitingOf(entryKind.child);
  const isOverdue: EntryTest = (row, at) => {
    const dueMs = isWaitingChild(row, at) ? dueOfEntry(row, at) : 0;
    return dueMs > 0 && !steps.state.isFuture(dueMs);
  };
  steps.update(isOverdue, (step) => {
    step.dueMs = 0;
    cancelChild(steps, step);
    return true;
  });
}

/** The work of creating a task, in the unit of `constants.stepWorkBytes`. */
const createWork = 2048;

/** Begins a child's step, and creates the child unless the task is ending. */
export function invoke(steps: TaskSteps, change: StepChange, step: StepEntry) {
  const { state } = steps;
  const { subject: queue, number: priority, value: records } = change;
  step.subject = "";
  if (steps.refuses(step.flags)) return steps.begin(step);
  const tenant = steps.block.queue.tenant.name;
  // A closed queue takes children, because their parents could not finish otherwise.
  if (checkQueuePriority(state, { tenant, queue, priority }) !== 0) {
    const message = `queue ${queue} takes no tasks of priority ${priority}`;
    return new QueueError("invalid_argument", message, { field: "task.priority" });
  }
  const cursor = new RecordCursor(records);
  cursor.next();
  const metadata = cursor.metadata();
  const parentId = Buffer.from(formatTaskAt(change, state.home), "latin1");
  const rules = withItem(metadata && rulesIn(metadata), internalItems.parent, parentId);
  const blockKey = createBlock(state, { tenant, queue, priority, count: 1, records, rules });
  step.subject = formatTaskAt({ blockKey, offset: 0 }, state.home);
  steps.flags |= stepFlags.hasChildren;
  steps.work += createWork;
  state.tally("step invoked");
  return steps.begin(step);
}
