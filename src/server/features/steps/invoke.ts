/** How a step chooses its child's options and shard, and how it begins to wait for a batch. */

import { encodeRow } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { requiredShardOf } from "../../../common/base/task/home-shard.ts";
import { formatTaskAt } from "../../../common/base/task/id.ts";
import { fairnessKeyIn, rulesIn } from "../../../common/base/task/metadata.ts";
import { ownerErrorMessages, ownerIn } from "../../../common/base/task/owner.ts";
import { keepsKeyOrder } from "../../../common/base/task/queue-settings.ts";
import { newBlockKey } from "../../../engine/queue/commands/create.ts";
import { checkQueuePriority } from "../../../engine/queue/commands/queue-checks.ts";
import { checkHomeShard, requiredHomesOf } from "../../../engine/queue/commands/task-homes.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { withUniqueOptions } from "../unique/commands.ts";
import { indexLink } from "./audit.ts";
import { sendItem, taskIdAt } from "./backlog.ts";
import { noSuchBatch, watchBatch } from "./batch-waits.ts";
import { type ChildOptions, changeFlags, type StepChange } from "./change.ts";
import { stepFlags } from "./column.ts";
import { type ChildLink, entryState, type StepEntry } from "./entry.ts";
import type { TaskSteps } from "./state.ts";
import {
  createChild,
  failedOutcome,
  heldByAncestors,
  heldNames,
  isKeyHeld,
  newChildCodec,
  withFairnessKey,
} from "./watchers.ts";

/** The work of creating a task, in the unit of `constants.stepWorkBytes`. */
const createWork = 4096;

/** Returns what a task and its nearest ancestors hold. A step that waited for it would never end. */
function heldBy(steps: TaskSteps): string[] {
  const { block, offset } = steps;
  const held = new Set(heldByAncestors(steps.state, steps));
  const { name } = block.queue;
  const batchId = ownerIdOf(block, "batch");
  if (batchId !== null) held.add(heldNames.batch(batchId));
  // The queue may become ordered while the task waits.
  const key = block.fairnessKeyOf(offset);
  if (key !== "") held.add(heldNames.ordered(name, key));
  if (ownerIdOf(block, "unique") !== null)
    held.add(heldNames.unique(name, block.ownerIds?.[offset] as string));
  return [...held].slice(-constants.stepAncestorKeys);
}

function deadlock(field: string, what: string): QueueError {
  const message = `${field}: this task or one of its ancestors ${what}, so the step could never end`;
  return new QueueError("invalid_argument", message, { field });
}

/** Returns a child with what it inherits, and the shard that must store it. */
function planChild(steps: TaskSteps, change: StepChange) {
  const { state, block, offset } = steps;
  const { subject: queue, value } = change;
  const { hasPriority, unique, uniqueShard } = change.child as ChildOptions;
  const tenant = block.queue.tenant.name;
  // A closed queue takes children, because their parents could not finish otherwise.
  const allows = (priority: number) => checkQueuePriority(state, { tenant, queue, priority }) === 0;
  const inherited = block.priorityOf(offset);
  const priority = !hasPriority && allows(inherited) ? inherited : change.number;
  if (!allows(priority)) {
    const message = `queue ${queue} takes no tasks of priority ${priority}`;
    return new QueueError("invalid_argument", message, { field: "task.priority" });
  }
  const cursor = new RecordCursor(value);
  cursor.next();
  const metadata = cursor.metadata();
  const settingsOf = (name: string) => state.findQueue(tenant, name)?.settings;
  const isOrdered = keepsKeyOrder(queue, settingsOf);
  const held = heldBy(steps);
  const isHeld = (key: string) => isKeyHeld(state, { tenant, queue, held }, key);
  const own = fairnessKeyIn(metadata);
  if (isHeld(own)) return deadlock("task.fairnessKey", `holds it in the ordered queue ${queue}`);
  if (unique && held.includes(heldNames.unique(queue, unique.key)))
    return deadlock("task.uniqueKey", `has it in the queue ${queue}`);
  const parentKey = block.fairnessKeyOf(offset);
  const key = own || (isHeld(parentKey) || (unique && isOrdered) ? "" : parentKey);
  const rules = metadata && rulesIn(metadata);
  const batchId = ownerIn(rules)?.id;
  const { shard: here, shards } = state.home;
  const [home = here] = requiredHomesOf(state, { tenant, queue, key });
  const child = {
    tenant,
    queue,
    priority,
    rules: unique ? withUniqueOptions(rules, unique) : rules,
    uniqueKey: unique?.key ?? "",
    isSibling: batchId === ownerIdOf(block, "batch"),
    held,
    records: key === own ? value : withFairnessKey(value, key),
  };
  const required = requiredShardOf(tenant, queue, settingsOf(queue), shards);
  return { child, shard: unique ? (required ?? uniqueShard) : home };
}

/** Begins a child's step. Unless the task is ending, it creates the child, or sends for that. */
export function invoke(steps: TaskSteps, change: StepChange, step: StepEntry) {
  const { state } = steps;
  const link = step.child as ChildLink;
  step.subject = "";
  if (steps.refuses(step.flags)) return steps.begin(step);
  const plan = planChild(steps, change);
  if (plan instanceof QueueError) return plan;
  const { child, shard } = plan;
  if (change.flags & changeFlags.isBatchHidden && !child.isSibling)
    return refuseChild(
      steps,
      step,
      0,
      `the child was not created: ${ownerErrorMessages.not_found}`,
    );
  const blockKey = newBlockKey(state, child.uniqueKey === "" ? 7 : 8);
  const linkId = formatTaskAt({ blockKey, offset: 0 }, { ...state.home, shard });
  const ids = { taskId: linkId, linkId, senderId: taskIdAt(state, steps) };
  step.subject = linkId;
  link.timeoutMs = change.amount;
  // An owner may refuse the child, and so may pending settings.
  const mayBeRefused = ownerIn(child.rules) !== null || checkHomeShard(state, child) !== 0;
  link.isPending = shard !== state.home.shard || mayBeRefused;
  if (link.isPending)
    sendItem(state, { kind: "create", ...ids, value: encodeRow(newChildCodec, child) });
  else createChild(state, ids, child);
  steps.flags |= stepFlags.hasChildren;
  steps.work += createWork;
  state.tally("step invoked");
  steps.begin(step);
  indexLink(steps, linkId);
  return step;
}

/** Stores a child's step as failed, or as canceled if the task is ending, without creating the child. */
export function refuseChild(steps: TaskSteps, step: StepEntry, childState: number, error: string) {
  if (steps.refuses(step.flags)) return steps.begin(step);
  steps.finish(step, entryState.failed);
  step.link = childState;
  return steps.begin(step, failedOutcome(childState, error).value);
}

export function beginBatchWait(steps: TaskSteps, { flags }: StepChange, step: StepEntry) {
  if (steps.refuses(step.flags)) {
    // A retry of the task drops the step, so that the checks below apply to it.
    step.subject = "";
    return steps.begin(step);
  }
  if (heldBy(steps).includes(heldNames.batch(step.subject)))
    return deadlock("batchId", "belongs to the batch");
  if (flags & changeFlags.isBatchHidden) {
    step.subject = "";
    steps.finish(step, entryState.failed);
    return steps.begin(step, noSuchBatch);
  }
  watchBatch(steps, step);
  return steps.begin(step);
}
