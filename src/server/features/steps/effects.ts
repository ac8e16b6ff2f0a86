/** Processes the items of the backlog (backlog.ts). */

import { ByteReader } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { loadTask, prefetchTask } from "../../../engine/queue/commands/task-refs.ts";
import type { BlockRebuilder, FollowUp, PutRow } from "../../../engine/queue/module.ts";
import { col, taskState } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { prefetchGuards, retryTasks } from "../../../engine/queue/transition.ts";
import { indexLink, startAudit } from "./audit.ts";
import {
  addToBacklog,
  type BacklogItem,
  backlogItemCodec,
  backlogKeyAt,
  encodeBacklogItem,
  sendItem,
  stepBacklogOf,
} from "./backlog.ts";
import { recordBatchOutcome } from "./batch-waits.ts";
import {
  alignChildren,
  cancelChildren,
  healParent,
  receiveFromChild,
  repeatAbandons,
  replyToChildren,
} from "./children.ts";
import {
  stepDirectoryKey,
  stepFlags,
  stepNumberOf,
  stepWorkPrefixes,
  suspendedFlags,
  waitsForParent,
} from "./column.ts";
import { StepDirectory } from "./directory.ts";
import { anyEntry, entryFlags, entryKind, entryState, type StepEntry, waitingOf } from "./entry.ts";
import { deleteSignals } from "./inbox.ts";
import { parseAddress, rowOrNull, TaskSteps } from "./state.ts";
import {
  isWatcher,
  notifyParents,
  receiveFromParent,
  sendToChild,
  updateRetention,
} from "./watchers.ts";

/** The work of an item apart from its task's directory, in bytes copied. */
const itemWork = 1024;

/** Processes items until the FIFO is empty or the budget of one command is used. */
export function processStepBacklog(state: State): void {
  const backlog = stepBacklogOf(state);
  for (let work = 0; backlog.first < backlog.next && work < constants.stepWorkBytes;) {
    const key = backlogKeyAt(backlog.first++);
    const row = rowOrNull(state, key);
    state.overlay.remove(key);
    work += itemWork;
    if (row) work += row.length + processItem(state, backlogItemCodec.read(new ByteReader(row)));
  }
  if (backlog.first === backlog.next) Object.assign(backlog, { first: 0, next: 0 });
  // The items that these have added must not start another budget.
  state.pendingFollowUps.delete(stepWorkPrefixes.all);
}

function failedTasks(state: State, id: string) {
  const task = loadTask(state, parseAddress(id));
  const isFailed = task?.block.get(col.STATE, task.offset) === taskState.failed;
  return task && isFailed ? [{ block: task.block, offsets: [task.offset] }] : [];
}

function retryHealed(state: State, id: string): void {
  const [refused] = retryTasks(state, failedTasks(state, id));
  const task = loadTask(state, parseAddress(id));
  if (task) replyToChildren(new TaskSteps(state, task.block, task.offset), refused === 1);
}

/** Processes the backlog or, with the id of a parent that has been healed, retries that. */
export const stepsFollowUp: FollowUp = {
  prefix: stepWorkPrefixes.all,
  prefetch(state, id) {
    if (id === "") return null;
    return (
      prefetchTask(state, parseAddress(id), null) ?? prefetchGuards(state, failedTasks(state, id))
    );
  },
  apply(state, id) {
    if (id === "") processStepBacklog(state);
    else retryHealed(state, id);
  },
};

/** Returns the work that it took. */
function processItem(state: State, item: BacklogItem): number {
  switch (item.kind) {
    case "create":
    case "watch":
    case "cancel":
    case "abandon":
    case "release":
    case "accept":
    case "refuse":
      return receiveFromParent(state, item);
    case "created":
    case "report":
    case "retried":
    case "missing":
      return receiveFromChild(state, item);
    case "audit":
      startAudit(state);
      return 0;
    default:
      return continueMove(state, item);
  }
}

function continueMove(state: State, item: BacklogItem): number {
  const { kind, number } = item;
  const task = kind === "delete" ? null : loadTask(state, parseAddress(item.taskId));
  const endsBatchWait = kind === "batch" || kind === "deadlock";
  if (!task || (!endsBatchWait && stepNumberOf(task.block, task.offset) !== number)) {
    if (kind !== "ended" && kind !== "delete") return 0;
    const orphaned = new StepDirectory(state, number, 0);
    if (kind === "ended") cancelChildren(orphaned);
    else if (!deleteRows(orphaned)) sendItem(state, item);
    return orphaned.work;
  }
  const steps = new TaskSteps(state, task.block, task.offset);
  if (endsBatchWait) recordBatchOutcome(steps, item);
  else if (kind === "reply") healParent(steps);
  else if (kind === "repair") repair(steps);
  else {
    if (kind === "wake") endFirstSleep(state, steps, item);
    else if (kind === "align" || kind === "realign") {
      if (kind === "realign") repeatAbandons(steps);
      alignChildren(steps);
      // A parent that no longer has the step responds with a release.
      notifyParents(state, steps, "created");
      if (kind === "realign" && waitsForParent(steps.block, steps.offset))
        notifyParents(state, steps, "retried");
    }
    cancelChildren(steps);
    steps.commit();
  }
  return steps.work;
}

/** Returns whether all rows are deleted. A task's signals can exceed the budget of one command. */
function deleteRows(steps: StepDirectory): boolean {
  const isDone = deleteSignals(steps);
  if (isDone) {
    steps.update(anyEntry, (entry) => {
      sendToChild(steps, entry, "release");
      return false;
    });
  }
  steps.save();
  if (isDone) steps.state.overlay.remove(stepDirectoryKey(steps.number));
  return isDone;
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
 * Drops the entries whose values were lost, so that those steps run again, and aligns the task with its
 * children and parents. A task that is left with nothing to wait for is resumed.
 */
function repair(steps: TaskSteps): void {
  const { state, block, offset } = steps;
  steps.flags |= stepFlags.hasChildren | stepFlags.hasParts;
  steps.nextGeneration();
  let isWaiting = false;
  const relatives: string[] = [];
  steps.update(anyEntry, (entry) => {
    const isLost = entry.valueBytes > 0 && !steps.wholeValue(entry);
    if (isLost && entry.child === null) return false;
    // The child still has its outcome.
    if (isLost) steps.reopen(entry);
    if (isLost && entry.child) entry.child.reports = 0;
    isWaiting ||= entry.state === entryState.waiting && isAwaited(entry);
    const isLink = entry.kind === entryKind.child || entry.kind === entryKind.watcher;
    if (isLink && entry.subject !== "") relatives.push(entry.subject);
    return !isLost || entry.subject !== "";
  });
  steps.flags &= ~stepFlags.hasRemoteLinks;
  for (const id of relatives) indexLink(steps, id);
  if (steps.some(isWatcher)) steps.flags |= stepFlags.isWatched;
  else steps.flags &= ~stepFlags.isWatched;
  const resumes = !isWaiting && (steps.flags & suspendedFlags) !== 0;
  if (resumes) steps.flags &= ~suspendedFlags;
  steps.commit();
  if (resumes) steps.resumeAt(0);
  updateRetention(steps);
  addToBacklog(state, "realign", block, offset);
}

/** `recover` drops the FIFO, and starts a new one that repairs every task with steps. */
export function createStepsRebuilder(put: PutRow): BlockRebuilder {
  let position = 0;
  return {
    add(block) {
      for (let offset = 0; offset < block.count; offset++) {
        const number = stepNumberOf(block, offset);
        if (number === 0) continue;
        // The last byte, which depends on the shard, is not part of a task's address.
        const taskId = formatTaskId(block.idOf(offset, { shard: 0, shards: 1 }));
        put(backlogKeyAt(position++), encodeBacklogItem({ kind: "repair", taskId, number }));
      }
    },
    finish: () => undefined,
  };
}
