/**
 * The work that a task's move causes for steps. One command can move a thousand tasks, each with a
 * thousand children or values, and a cancel spreads down a tree of any size. A move therefore only
 * appends an item to a durable FIFO. The command's follow-up processes the FIFO up to a budget, which
 * usually empties it, and the leader logs further commands for the rest.
 *
 * An item's key is its position (u48). Positions start at 0 whenever the FIFO is empty, so that they
 * follow from the rows alone.
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, enumOf, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { loadTask } from "../../../engine/queue/commands/task-refs.ts";
import type { BlockRebuilder, PutRow } from "../../../engine/queue/module.ts";
import { type Owners, ownerIdOf } from "../../../engine/queue/owners.ts";
import { fixedSize } from "../../../engine/queue/pools.ts";
import { col, isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { readU48, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  type ChildReport,
  cancelChild,
  finishChildStep,
  outcomeOfChild,
  purgedOutcome,
} from "./children.ts";
import { stepDirectoryKey, stepFlags, stepNumberOf, suspendedFlags } from "./column.ts";
import { StepDirectory } from "./directory.ts";
import {
  anyEntry,
  entryFlags,
  entryKind,
  entryState,
  hasSubject,
  type StepEntry,
  waitingOf,
} from "./entry.ts";
import { deleteSignals } from "./inbox.ts";
import { parseAddress, rowOrNull, TaskSteps } from "./state.ts";

export const stepBacklogPrefix = "i";

/**
 * Append-only: the index is stored.
 * - report: a child has finished. The item's task is its parent.
 * - cancel: the task has begun its cleanup, was canceled, or was purged before it finished.
 * - delete: the rows no longer belong to a task.
 * - wake: an operator has ended the task's sleep.
 * - repair: `recover` may have lost the task's children, its values or items of this FIFO.
 */
const itemKinds = ["report", "cancel", "delete", "wake", "repair"] as const;

interface BacklogItem extends TaskAddress, ChildReport {
  readonly kind: (typeof itemKinds)[number];
  /** The number of the task's rows, and its lease token, when the item was added; 0 in a report. */
  readonly number: number;
  readonly token: number;
  /** The id of the child in a report; otherwise "". */
  readonly childId: string;
}

const itemCodec = recordOf<BacklogItem>({
  kind: enumOf(itemKinds),
  blockKey: field.latin1,
  offset: field.u8,
  number: field.varint,
  token: field.varint,
  childId: field.latin1,
  childState: field.u8,
  childReason: field.u8,
  value: field.rest,
});

/** The work of an item apart from its task's directory, in bytes copied. */
const itemWork = 1024;
const noValue = Buffer.alloc(0);

/** The positions of the first item, and of the next new one. */
const bounds = { memory: fixedSize, create: () => ({ first: 0, next: 0 }) };

export function stepBacklogOf(state: State): { first: number; next: number } {
  return state.moduleState(bounds);
}

const keyAt = (position: number) => stepBacklogPrefix + u48String(position);

/** Counts a row at startup. Rows are loaded in order. */
export function loadBacklogRow(state: State, key: string): void {
  const backlog = stepBacklogOf(state);
  const position = readU48(key, 1);
  if (backlog.next === 0) backlog.first = position;
  backlog.next = position + 1;
}

function itemOf(kind: BacklogItem["kind"], block: TaskBlock, offset: number): BacklogItem {
  const [number, token] = [stepNumberOf(block, offset), block.get(col.TOKEN, offset)];
  const noReport = { childId: "", childState: 0, childReason: 0, value: noValue };
  return { kind, blockKey: block.key, offset, number, token, ...noReport };
}

function add(state: State, item: BacklogItem): void {
  state.overlay.put(keyAt(stepBacklogOf(state).next++), encodeRow(itemCodec, item));
  state.pendingFollowUps.add(stepBacklogPrefix);
}

export function addToBacklog(
  state: State,
  kind: BacklogItem["kind"],
  block: TaskBlock,
  offset: number,
): void {
  add(state, itemOf(kind, block, offset));
}

/** Returns whether a move finishes a task, or removes one that has not finished. */
export function endsTask(from: number, to: number): boolean {
  return (to === taskState.removed || isFinished(to)) && !isFinished(from);
}

/** A task owns the children that it has invoked. */
export function createParents(state: State): Owners {
  return {
    kind: "parent",
    beforeMove(block, offset, from, to) {
      if (endsTask(from, to)) reportToParent(state, block, offset, to);
    },
  };
}

/** The item carries the outcome, because the child may be retried or removed before its turn. */
function reportToParent(state: State, block: TaskBlock, offset: number, to: number): void {
  const outcome =
    to === taskState.removed ? purgedOutcome : outcomeOfChild(state, { block, offset }, to);
  const parent = parseAddress(ownerIdOf(block, "parent") ?? "");
  const childId = formatTaskId(block.idOf(offset, state.home));
  add(state, { kind: "report", number: 0, token: 0, childId, ...parent, ...outcome });
}

/** Processes items until the FIFO is empty or the budget of one command is used. */
export function processStepBacklog(state: State): void {
  const backlog = stepBacklogOf(state);
  for (let work = 0; backlog.first < backlog.next && work < constants.stepWorkBytes; ) {
    const key = keyAt(backlog.first++);
    const row = rowOrNull(state, key);
    state.overlay.remove(key);
    work += itemWork;
    if (row) work += row.length + processItem(state, itemCodec.read(new ByteReader(row)));
  }
  if (backlog.first === backlog.next) Object.assign(backlog, { first: 0, next: 0 });
  // The items that these have added must not start another budget.
  state.pendingFollowUps.delete(stepBacklogPrefix);
}

/** Returns the work that it took. */
function processItem(state: State, item: BacklogItem): number {
  const { kind, number } = item;
  const task = kind === "delete" ? null : loadTask(state, item);
  if (!task || (kind !== "report" && stepNumberOf(task.block, task.offset) !== number)) {
    if (kind !== "cancel" && kind !== "delete") return 0;
    const orphaned = new StepDirectory(state, number, 0);
    if (kind === "cancel") cancelChildren(orphaned, () => true);
    else if (!deleteRows(orphaned)) add(state, item);
    return orphaned.work;
  }
  const steps = new TaskSteps(state, task.block, task.offset);
  if (kind === "report") recordReport(steps, item);
  else if (kind === "wake") endFirstSleep(state, steps, item);
  else if (kind === "repair") repair(state, steps);
  // A task that was retried in the meantime keeps its children.
  const isCanceled = task.block.get(col.STATE, task.offset) === taskState.canceled;
  if (kind !== "report") cancelChildren(steps, ({ flags }) => isCanceled || steps.refuses(flags));
  steps.commit();
  return steps.work;
}

/** Returns whether all rows are deleted. A task's signals can exceed the budget of one command. */
function deleteRows(steps: StepDirectory): boolean {
  const isDone = deleteSignals(steps);
  if (isDone) steps.update(anyEntry, () => false);
  steps.save();
  if (isDone) steps.state.overlay.remove(stepDirectoryKey(steps.number));
  return isDone;
}

const isWaitingChild = waitingOf(entryKind.child);

function recordReport(steps: TaskSteps, item: BacklogItem): void {
  steps.update(
    (row, at) => isWaitingChild(row, at) && hasSubject(row, at, item.childId),
    (step) => void finishChildStep(steps, step, item),
  );
}

function cancelChildren(steps: StepDirectory, test: (step: StepEntry) => boolean): void {
  for (const step of steps.select(isWaitingChild)) if (test(step)) cancelChild(steps, step);
}

function endFirstSleep(state: State, steps: TaskSteps, { token }: BacklogItem): void {
  const isSameSuspension =
    steps.flags & stepFlags.awaitsSleep && steps.block.get(col.TOKEN, steps.offset) === token;
  if (!isSameSuspension || !state.isFuture(steps.resumeDue())) return;
  const endOf = ({ dueMs }: StepEntry) => state.wall.queueTimeOfDue(dueMs);
  const sleeps = steps.select(waitingOf(entryKind.sleep)).filter(isAwaited);
  const [first] = sleeps.sort((a, b) => endOf(a) - endOf(b));
  if (!first) return;
  steps.updateStep(first.name, (step) => steps.finish(step, entryState.completed));
}

const isAwaited = ({ flags }: StepEntry) => (flags & entryFlags.isAwaited) !== 0;

/**
 * Drops the entries whose values were lost, so that those steps run again, and finishes the steps of
 * children that can no longer report. A task that is left with nothing to wait for is resumed.
 */
function repair(state: State, steps: TaskSteps): void {
  steps.flags |= stepFlags.hasChildren | stepFlags.hasParts;
  steps.nextGeneration();
  let isWaiting = false;
  steps.update(anyEntry, (entry) => {
    if (entry.valueBytes > 0 && !steps.wholeValue(entry)) return false;
    if (entry.state !== entryState.waiting) return true;
    isWaiting ||= isAwaited(entry);
    if (entry.kind !== entryKind.child) return true;
    const child = loadTask(state, parseAddress(entry.subject));
    const childState = child?.block.get(col.STATE, child.offset) ?? taskState.canceled;
    if (!isFinished(childState)) return true;
    finishChildStep(steps, entry, child ? outcomeOfChild(state, child, childState) : purgedOutcome);
    return true;
  });
  if (isWaiting || (steps.flags & suspendedFlags) === 0) return;
  steps.flags &= ~suspendedFlags;
  steps.resumeAt(0);
}

/** `recover` drops the FIFO, and starts a new one that repairs every task with steps. */
export function createStepsRebuilder(put: PutRow): BlockRebuilder {
  let position = 0;
  return {
    add(block) {
      for (let offset = 0; offset < block.count; offset++) {
        if (stepNumberOf(block, offset) === 0) continue;
        put(keyAt(position++), encodeRow(itemCodec, itemOf("repair", block, offset)));
      }
    },
    finish: () => undefined,
  };
}
