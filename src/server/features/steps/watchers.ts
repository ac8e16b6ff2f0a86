/**
 * The child's side of its link to a step (children.ts). The link is a *watcher* entry in the child's
 * directory, so a child can also have an owner, and a unique task can have several parents. A task with a
 * watcher is retained.
 *
 * A watcher counts the outcomes that it has reported, and a `watch` says how many its step has seen. A child
 * is retried only if these agree, so it runs once even if an operator retries it at the same time.
 *
 * A retried child stays delayed until the step that has created it replies, because that may already
 * have acted on the failure. A parent that is retried in turn replies only when its own parent has.
 */

import { ByteWriter, latin1Bytes } from "../../../common/base/bytes.ts";
import { decodeWith, encodeRow, field, listOf, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { withItem, withoutField } from "../../../common/base/task/metadata.ts";
import { ownerErrorMessages, ownerIn } from "../../../common/base/task/owner.ts";
import { holdsTasks } from "../../../common/base/task/queue-settings.ts";
import { cancelTask } from "../../../engine/queue/commands/admin.ts";
import { create, createOwned } from "../../../engine/queue/commands/create.ts";
import { holderIdOf } from "../../../engine/queue/commands/retry.ts";
import { checkHomeShard } from "../../../engine/queue/commands/task-homes.ts";
import { loadTask } from "../../../engine/queue/commands/task-refs.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import { effectiveSettings } from "../../../engine/queue/rules.ts";
import {
  col,
  isFinished,
  never,
  parentCanceledResult,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  encodeTaskRecord,
  fairnessKeysIn,
  RecordCursor,
} from "../../../engine/queue/state/task-record.ts";
import { moveTask, operations, retryTasks, Transition } from "../../../engine/queue/transition.ts";
import { indexLink } from "./audit.ts";
import { type BacklogItem, sendItem, taskIdAt } from "./backlog.ts";
import { stepFlags, stepFlagsOf, stepNumberOf, waitsForParent } from "./column.ts";
import { StepDirectory } from "./directory.ts";
import {
  type EntryTest,
  entryFlags,
  entryKind,
  entryState,
  hasFlag,
  hasName,
  isOpenFailureAt,
  isOwedAt,
  isWaitingAt,
  isWorkAt,
  kindOf,
  newEntry,
  ofKind,
  type StepEntry,
  stateOf,
} from "./entry.ts";
import { failureCodec, failureOfTask, noBytes, plainFailure, storedResultOf } from "./failure.ts";
import { parseAddress, TaskSteps } from "./state.ts";

/** The value of the item `create`. */
export interface NewChild {
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
  readonly rules: Buffer | null;
  /** "" = none. */
  readonly uniqueKey: string;
  /** Whether it joins the batch of its running parent, which may be closed. */
  readonly isSibling: boolean;
  /** What its ancestors hold, and it must not wait for (invoke.ts). */
  readonly held: readonly string[];
  readonly records: Buffer;
}

const heldCodec = listOf(field.latin1);

export const newChildCodec = recordOf<NewChild>({
  tenant: field.latin1,
  queue: field.latin1,
  priority: field.u8,
  rules: field.sizedOrNull,
  uniqueKey: field.latin1,
  isSibling: field.bool,
  held: heldCodec,
  records: field.rest,
});

type ChildOutcome = Pick<BacklogItem, "childState" | "childReason" | "value">;
type Link = Pick<BacklogItem, "senderId" | "linkId">;

export const isWatcher = ofKind(entryKind.watcher);

function watcherOf(linkId: string): EntryTest {
  return (row, at) => isWatcher(row, at) && hasName(row, at, linkId);
}

/** The names of what a task holds until it has finished. */
export const heldNames = {
  ordered: (queue: string, key: string) => `o ${queue} ${key}`,
  unique: (queue: string, key: string) => `u ${queue} ${key}`,
  batch: (id: string) => `b ${id}`,
};

/** Returns what the ancestors of a task hold. Of those that have not created it, only its own fairness key. */
export function heldByAncestors(state: State, task: TaskPlace): readonly string[] {
  if ((stepFlagsOf(task.block, task.offset) & stepFlags.isWatched) === 0) return [];
  const steps = directoryOf(state, task);
  return steps.select(isWatcher).flatMap((watcher) => {
    const value = steps.wholeValue(watcher);
    return value ? decodeWith(heldCodec, value) : [];
  });
}

/** Returns the ids of the tasks whose steps wait for a task. */
export function parentsOf(state: State, task: TaskPlace): string[] {
  if ((stepFlagsOf(task.block, task.offset) & stepFlags.isWatched) === 0) return [];
  return directoryOf(state, task)
    .select(isWatcher)
    .map(({ subject }) => subject);
}

/** Returns whether the step that has created a task still refers to it. */
export function hasCreator(state: State, task: TaskPlace): boolean {
  if ((stepFlagsOf(task.block, task.offset) & stepFlags.isWatched) === 0) return false;
  return directoryOf(state, task).some(watcherOf(taskIdAt(state, task)));
}

/** Returns whether a child with this fairness key would be queued behind one of its ancestors. */
export function isKeyHeld(
  state: State,
  { tenant, queue, held }: Pick<NewChild, "tenant" | "queue" | "held">,
  key: string,
): boolean {
  const isOrdered = holdsTasks(state.findQueue(tenant, queue)?.settings ?? null);
  return isOrdered && held.includes(heldNames.ordered(queue, key));
}

/** Returns a copy of a task record with another fairness key; "" = none. */
export function withFairnessKey(record: Buffer, key: string): Buffer {
  const cursor = new RecordCursor(record);
  cursor.next();
  const { maxAttempts, delayMs, runAtMs, payloadFrom, payloadTo } = cursor;
  const others = withoutField(cursor.metadata(), taskFields.fairnessKey);
  const metadata =
    key === "" ? others : withItem(others, taskFields.fairnessKey.create, latin1Bytes(key));
  const out = new ByteWriter(record.length + key.length + 48);
  encodeTaskRecord(
    out,
    { maxAttempts, delayMs, runAtMs, metadata },
    record,
    payloadFrom,
    payloadTo,
  );
  return out.finish();
}

export function failedOutcome(childState: number, error: string): ChildOutcome {
  return { childState, childReason: 0, value: encodeRow(failureCodec, plainFailure(error)) };
}

const clientCancelError = "CANCELED";

/** Returns whether a canceled child was canceled by someone other than its parent, or in addition to it. */
export function isCanceledByClient({ value }: ChildOutcome): boolean {
  return failedOutcome(taskState.canceled, clientCancelError).value.equals(value);
}

/** Returns the outcome of a child that has, or is about to get, the STATE `childState`. */
function outcomeOf(state: State, child: TaskPlace, childState: number): ChildOutcome {
  const { block, offset } = child;
  if (childState === taskState.removed) return failedOutcome(taskState.canceled, "PURGED");
  if (childState === taskState.expired) return failedOutcome(childState, "EXPIRED");
  if (childState === taskState.canceled) {
    const isByParent = block.get(col.RESULT, offset) === parentCanceledResult;
    return failedOutcome(childState, isByParent ? "PARENT_CANCELED" : clientCancelError);
  }
  const childReason = block.getOptional(col.FAILURE_REASON, offset);
  if (childState === taskState.failed)
    return { childState, childReason, value: encodeRow(failureCodec, failureOfTask(state, child)) };
  const { result } = splitResult(storedResultOf(state, child).result);
  return { childState, childReason, value: result ?? noBytes };
}

const isFailedChild: EntryTest = (row, at) =>
  kindOf(row, at) === entryKind.child && stateOf(row, at) === entryState.failed;

/** Returns the queue time until which a task's failed children need it; 0 if it has none. */
export function neededUntil(state: State, { block, offset }: TaskPlace): number {
  const flags = stepFlagsOf(block, offset);
  if ((flags & stepFlags.hasChildren) === 0) return 0;
  const failed = new StepDirectory(state, stepNumberOf(block, offset), flags).select(isFailedChild);
  return Math.max(0, ...failed.map(({ child }) => child?.retainedUntilMs ?? 0));
}

/** Extends the retention of a finished task as its links require, or starts it when its last watcher is gone. */
export function updateRetention(steps: TaskSteps): void {
  const { state, block, offset, flags } = steps;
  const [current, dueMs] = [block.get(col.STATE, offset), block.get(col.DUE, offset)];
  // A workflow decides on the retention of its tasks.
  if (!isFinished(current) || ownerIdOf(block, "workflow") !== null) return;
  const isWatched = (flags & stepFlags.isWatched) !== 0;
  if (dueMs !== never && !isWatched && neededUntil(state, steps) <= dueMs) return;
  const transition = new Transition(state, block);
  transition.setDue(
    offset,
    transition.retentionEnd(offset, current, block.get(col.UPDATED, offset)),
  );
  transition.commit();
}

/** The work of sending an item, in the unit of `constants.stepWorkBytes`. */
const sendWork = 512;

/** Sends an item to the child of a step. Other steps, and one whose child was refused, have none. */
export function sendToChild(
  steps: StepDirectory,
  { subject: taskId, child }: StepEntry,
  kind: "watch" | "cancel" | "abandon" | "release" | "accept" | "refuse",
): void {
  if (child === null || taskId === "") return;
  const { state } = steps;
  const senderId = steps instanceof TaskSteps ? taskIdAt(state, steps) : "";
  sendItem(state, { kind, taskId, senderId, linkId: child.id || taskId, reports: child.reports });
  steps.work += sendWork;
}

function sendToParent(state: State, child: TaskPlace, watcher: StepEntry, item: NewReply): void {
  const { subject: taskId, name: linkId, count: reports } = watcher;
  sendItem(state, { ...item, taskId, linkId, reports, senderId: taskIdAt(state, child) });
}

type NewReply = Pick<BacklogItem, "kind"> & Partial<BacklogItem>;

function report(state: State, child: TaskPlace, watcher: StepEntry, outcome: ChildOutcome): void {
  const hasFailed = outcome.childState === taskState.failed;
  const isEnd = hasFailed || outcome.childState === taskState.canceled;
  const ownMs = hasFailed ? effectiveSettings(state.settings, child.block).failedRetentionMs : 0;
  const retainMs = Math.max(ownMs, neededUntil(state, child) - state.counters.timeMs);
  sendToParent(state, child, watcher, {
    kind: "report",
    retainMs,
    ...outcome,
    hasCompensated: isEnd && hasCompensated(state, child),
  });
}

const isCompensatedAt: EntryTest = (row, at) =>
  isOpenFailureAt(row, at) && hasFlag(row, at, entryFlags.hasCompensated);

/** Matches a failure, a timeout or a cancel on which the handler may have acted. */
const isHandledFailureAt: EntryTest = (row, at) =>
  isWorkAt(row, at) && stateOf(row, at) > entryState.completed && !isOpenFailureAt(row, at);

/** Returns whether a task has acted on its failure, or a child has whose step its retry would reopen. */
export function hasCompensated(state: State, task: TaskPlace): boolean {
  const flags = stepFlagsOf(task.block, task.offset);
  if (flags & stepFlags.isDecided) return true;
  // A child's failed compensation counts, because its ordinary retry would also continue its siblings.
  if ((flags & (stepFlags.isWatched | stepFlags.isRetried)) === stepFlags.isWatched) {
    const steps = directoryOf(state, task);
    if (
      steps.some(isOwedAt) &&
      (flags & stepFlags.isEndConfirmed || steps.some(isHandledFailureAt))
    )
      return true;
  }
  // The retry of an unfinished cleanup only continues that.
  if ((flags & (stepFlags.hasChildren | stepFlags.isEndConfirmed)) !== stepFlags.hasChildren)
    return false;
  return directoryOf(state, task).some(isCompensatedAt);
}

export function directoryOf(state: State, { block, offset }: TaskPlace): StepDirectory {
  return new StepDirectory(state, stepNumberOf(block, offset), stepFlagsOf(block, offset));
}

/** Reports that a child is about to finish, or to be removed before it has. It moves no task. */
export function reportEnd(state: State, child: TaskPlace, to: number): void {
  const steps = directoryOf(state, child);
  const [outcome, taskId] = [outcomeOf(state, child, to), taskIdAt(state, child)];
  steps.update(isWatcher, (watcher) => {
    const { name: linkId, subject: senderId } = watcher;
    const reports = watcher.count++;
    // A large result is copied for each of many parents within the budget of the backlog.
    if (linkId !== taskId && outcome.value.length > constants.stepInlineBytes)
      sendItem(state, { kind: "watch", taskId, senderId, linkId, reports });
    else report(state, child, watcher, outcome);
    return true;
  });
  steps.save();
}

/** Sends an item without a value to all parents of a task. */
export function notifyParents(state: State, child: TaskPlace, kind: "created" | "retried"): void {
  for (const watcher of directoryOf(state, child).select(isWatcher))
    sendToParent(state, child, watcher, { kind });
}

/** Adds a watcher, and commits the steps. */
function addWatcher(steps: TaskSteps, { senderId, linkId }: Link, held: readonly string[]) {
  const watcher = newEntry(entryKind.watcher, linkId, senderId);
  steps.append(watcher, held.length > 0 ? encodeRow(heldCodec, held) : null);
  steps.flags |= stepFlags.isWatched;
  indexLink(steps, senderId);
  steps.commit();
  updateRetention(steps);
  return watcher;
}

function stepsOfTask(state: State, id: string): TaskSteps | null {
  const task = loadTask(state, parseAddress(id));
  return task && new TaskSteps(state, task.block, task.offset);
}

/** Creates a child that is not unique, under the id of its link, together with its watcher. */
export function createChild(state: State, link: Link, child: NewChild): TaskSteps {
  const { blockKey } = parseAddress(link.linkId);
  if (!state.loadBlock(blockKey)) create(state, { ...child, count: 1 }, blockKey, uncopied);
  const steps = stepsOfTask(state, link.linkId) as TaskSteps;
  if (!steps.some(watcherOf(link.linkId))) addWatcher(steps, link, child.held);
  return steps;
}

const uncopied = { isUncopied: true };

/** Returns the task for which a step waits, or why there is none. */
function admitChild(state: State, link: Link, child: NewChild): TaskSteps | string {
  const { tenant, uniqueKey } = child;
  if (checkHomeShard(state, child) !== 0) return "the settings of its queue have changed meanwhile";
  if (uniqueKey === "") {
    const owner = ownerIn(child.rules);
    const code = (owner && state.owners.get(owner.kind)?.checkOpen?.(tenant, owner.id)) ?? 0;
    if (code === errorCodes.not_found.number) return ownerErrorMessages.not_found;
    if (code !== 0 && !child.isSibling) return ownerErrorMessages.batch_closed;
    return createChild(state, link, child);
  }
  const key = latin1Bytes(parseAddress(link.linkId).blockKey);
  const id = createOwned(state, {
    ...child,
    count: 1,
    key,
    isRepeatable: true,
    ownerIds: [uniqueKey],
  });
  if (id === null) return "another task holds the unique key";
  const steps = stepsOfTask(state, formatTaskId(id)) as TaskSteps;
  if (steps.some(watcherOf(link.linkId))) return steps;
  if (steps.select(isWatcher).length >= constants.stepParents)
    return `${constants.stepParents} steps already wait for the task that holds the unique key`;
  // The holder can have a fairness key from before its queue was ordered.
  const { block, offset } = steps;
  const ownKey = heldNames.ordered(child.queue, block.fairnessKeyOf(offset));
  const shared = child.held.includes(ownKey) ? [ownKey] : [];
  if (shared.length > 0 && block.getOptional(col.POSITION, offset) > 0)
    return "the task that holds the unique key has the ordered key of this task or of an ancestor, so the step could never end";
  addWatcher(steps, link, formatTaskId(id) === link.linkId ? child.held : shared);
  return steps;
}

function receiveCreate(state: State, item: BacklogItem): number {
  const { senderId: taskId, linkId } = item;
  const child = decodeWith(newChildCodec, item.value);
  const [key = ""] = fairnessKeysIn(child.records);
  // Its queue may have become ordered since the step began.
  const records = isKeyHeld(state, child, key) ? withFairnessKey(child.records, "") : child.records;
  const steps = admitChild(state, item, { ...child, records });
  if (typeof steps === "string") {
    const outcome = failedOutcome(0, `the child was not created: ${steps}`);
    sendItem(state, { kind: "report", taskId, senderId: linkId, linkId, reports: 1, ...outcome });
    return 0;
  }
  watch(steps, item);
  return steps.work;
}

function watch(steps: TaskSteps, item: BacklogItem): void {
  const { state, block, offset } = steps;
  const { linkId, reports } = item;
  // The shard may have lost the watcher with its history, or the child has completed and was retried.
  const watcher = steps.find(watcherOf(linkId)) ?? addWatcher(steps, item, []);
  const current = block.get(col.STATE, offset);
  const isSeen = reports > 0 && watcher.count <= reports;
  const setCount = (count: number) => {
    if (count <= watcher.count) return;
    watcher.count = count;
    steps.update(watcherOf(linkId), (stored) => void Object.assign(stored, { count }));
    steps.commit();
  };
  setCount(reports);
  if (reports === 0) sendToParent(state, steps, watcher, { kind: "created" });
  if (!isFinished(current)) return;
  const retries = isSeen && current !== taskState.completed;
  const refusal = retries ? retryChild(steps, linkId) : null;
  if (retries && refusal === null) return;
  setCount(reports + 1);
  const outcome = outcomeOf(state, steps, current);
  const value = refusal === null ? outcome.value : failedOutcome(current, refusal).value;
  report(state, steps, watcher, { ...outcome, value });
}

/** Returns why a child cannot run again, or null if it does. */
function retryChild(steps: TaskSteps, linkId: string): string | null {
  const { state, block, offset } = steps;
  if (linkId === taskIdAt(state, steps)) steps.flags &= ~stepFlags.isAbandoned;
  steps.commit();
  if (retryTasks(state, [{ block, offsets: [offset] }])[0] === 0) return null;
  if (steps.flags & stepFlags.isAbandoned || hasCompensated(state, steps))
    return "the child has already acted on its failure: retry it with force, or the parent with fromStep";
  const holder = holderIdOf(state, steps);
  if (holder) return `the child cannot run again, because the task ${holder} holds its unique key`;
  return block.isSuperseded(offset)
    ? "the child cannot run again, because a newer task has replaced it"
    : "the child cannot run again, because its queue has become ordered";
}

/** The work of canceling or resuming a task, in the unit of `constants.stepWorkBytes`. */
const moveWork = 2048;

/** A task that the step has not created continues, and only the step ends. */
function cancel(steps: TaskSteps, { kind, linkId, taskId }: BacklogItem): void {
  const { state, block, offset } = steps;
  const current = block.get(col.STATE, offset);
  // Each ancestor that ends sends one, so passing all of them on would be quadratic in the depth of a tree.
  if (isFinished(current) && steps.flags & stepFlags.isAbandoned) return;
  if (kind === "abandon" && linkId === taskId && current !== taskState.completed) {
    steps.flags |= stepFlags.isAbandoned;
    // The children that the cancel ends are told now, because the task may be removed before they report.
    const isAffected: EntryTest = (row, at) =>
      isOpenFailureAt(row, at) ||
      (!isFinished(current) && isWaitingAt(row, at) && !hasFlag(row, at, entryFlags.isCleanup));
    for (const step of steps.select(isAffected)) sendToChild(steps, step, "abandon");
    steps.commit();
  }
  if (isFinished(current)) return;
  steps.work += moveWork;
  if (linkId === taskId) {
    cancelTask(state, block, offset, { reason: parentCanceledResult });
    return;
  }
  // It is the reply to this report, so the two would alternate until the task has finished.
  if (kind === "abandon") return;
  steps.update(watcherOf(linkId), (watcher) => {
    watcher.count++;
    report(state, steps, watcher, failedOutcome(taskState.canceled, "PARENT_CANCELED"));
    return true;
  });
  steps.commit();
}

/** Ends the wait of a retried child, unless the item replies to an earlier retry. */
function receiveReply(steps: TaskSteps, item: BacklogItem): void {
  const { state, block, offset } = steps;
  const { kind, linkId, taskId, reports } = item;
  if (linkId !== taskId || !waitsForParent(block, offset)) return;
  if (reports < (steps.find(watcherOf(linkId))?.count ?? 0)) return;
  if (kind === "refuse") cancel(steps, { ...item, kind: "abandon" });
  else {
    steps.work += moveWork;
    moveTask(state, operations.resume, block, offset, taskState.ready);
  }
}

function release(steps: TaskSteps, item: BacklogItem): void {
  const { linkId } = item;
  steps.update(watcherOf(linkId), () => false);
  if (!steps.some(isWatcher)) steps.flags &= ~stepFlags.isWatched;
  steps.commit();
  updateRetention(steps);
  receiveReply(steps, item);
}

/** Processes an item from a step to its child. Returns the work that it took. */
export function receiveFromParent(state: State, item: BacklogItem): number {
  const { kind, taskId, senderId, linkId } = item;
  if (kind === "create") return receiveCreate(state, item);
  const steps = stepsOfTask(state, taskId);
  if (kind === "watch") {
    if (steps) watch(steps, item);
    else sendItem(state, { kind: "missing", taskId: senderId, senderId: taskId, linkId });
  } else if (steps?.some(watcherOf(linkId))) {
    if (kind === "release") release(steps, item);
    else if (kind === "accept" || kind === "refuse") receiveReply(steps, item);
    else cancel(steps, item);
  }
  return steps?.work ?? 0;
}
