/**
 * The steps of a shard that wait for batches. Each has a row under its batch's key and a sequence number,
 * which is the step's `link`. The leader's job (jobs.ts) reads these batches whenever they change, and
 * logs the outcome of one that has finished. It also ends the waits that keep their batch from finishing.
 */
import { asBuffer, latin1Bytes } from "../../../common/base/bytes.ts";
import { encodeRow } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { ownerErrorMessages } from "../../../common/base/task/owner.ts";
import { holdsTasks, type QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { namedKey, parseNamedKey } from "../../../engine/queue/named-objects.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import { readU48, u48String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import { rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { batchTopicPrefix } from "../batches/state.ts";
import { type BacklogItem, sendItem, taskIdAt } from "./backlog.ts";
import { stepFlags, stepWorkPrefixes } from "./column.ts";
import { entryKind, entryState, type StepEntry, waitingOf } from "./entry.ts";
import { failureCodec, noBytes, plainFailure } from "./failure.ts";
import type { TaskSteps } from "./state.ts";

const awaitedBatches = {
  memory: { boundedBy: "the pool of batches" },
  create: () => new Map<string, number>(),
};

/** Returns the number of rows by the key of a batch. That of a batch which does not exist ends at once. */
export function awaitedBatchesOf(state: State): Map<string, number> {
  return state.moduleState(awaitedBatches);
}

export const batchWaitsPrefix = (batchKey: string) => `${stepWorkPrefixes.batchWaits}${batchKey}\0`;
const sequenceBytes = 6;

export const numberOfBatchWait = (rowKey: string) => readU48(rowKey, rowKey.length - sequenceBytes);

/** Counts a row that is loaded, added (1) or removed (-1). */
export function countBatchWait(state: State, rowKey: string, change: 1 | -1): void {
  const awaited = awaitedBatchesOf(state);
  const batchKey = rowKey.slice(stepWorkPrefixes.batchWaits.length, -1 - sequenceBytes);
  const count = (awaited.get(batchKey) ?? 0) + change;
  if (count > 0) awaited.set(batchKey, count);
  else awaited.delete(batchKey);
}

function removeRow(state: State, rowKey: string): void {
  state.overlay.remove(rowKey);
  countBatchWait(state, rowKey, -1);
}

const batchKeyFor = ({ block }: TaskSteps, { subject }: StepEntry) =>
  namedKey(block.queue.tenant.name, subject);

/** Removes the row of a step, if it still has one. That of a purged task stays until its batch finishes. */
export function unwatchBatch(steps: TaskSteps, step: StepEntry): void {
  const rowKey = batchWaitsPrefix(batchKeyFor(steps, step)) + u48String(step.link);
  if (steps.state.readRow(rowKey)) removeRow(steps.state, rowKey);
}

/** Gives a new row to a step that is being added or changed. */
export function watchBatch(steps: TaskSteps, step: StepEntry): void {
  const { state } = steps;
  const batchKey = batchKeyFor(steps, step);
  if (step.link > 0) unwatchBatch(steps, step);
  step.link = state.nextSeq();
  const rowKey = batchWaitsPrefix(batchKey) + u48String(step.link);
  state.overlay.put(rowKey, latin1Bytes(taskIdAt(state, steps)));
  countBatchWait(state, rowKey, 1);
  steps.flags |= stepFlags.hasChildren;
  state.events.changed(batchTopicPrefix + batchKey);
}

/** Has the leader check a tenant's waits again when one of its queues becomes ordered. */
export function recheckBatchWaits(state: State, queue: Queue, before: QueueSettings | null): void {
  if (!holdsTasks(queue.settings) || holdsTasks(before)) return;
  for (const batchKey of awaitedBatchesOf(state).keys()) {
    if (parseNamedKey(batchKey).tenant === queue.tenant.name)
      state.events.changed(batchTopicPrefix + batchKey);
  }
}

export interface EndBatchWaitsCommand {
  readonly kind: "endBatchWaits";
  /** Empty, because only the nodes send it. */
  readonly tenant: string;
  readonly batchKey: string;
  /** The shard's next sequence number before the batch was read. A later wait may follow a retry. */
  readonly before: number;
  /** The finished batch as JSON; empty if it does not exist. */
  readonly summary: Buffer;
  /** If not empty, the batch is unfinished, and only the waits with these numbers fail. */
  readonly deadlocked: readonly number[];
}

const rangeOf = ({ overlay }: State, { batchKey }: EndBatchWaitsCommand) =>
  rangeAfter(overlay, batchWaitsPrefix(batchKey), "", constants.stepDeliveryItems);

export function prefetchBatchWaits(state: State, command: EndBatchWaitsCommand): Prefetch[] | null {
  const range = rangeOf(state, command);
  return state.loadedRanges.has(range.gte) ? null : [{ kind: "range", ...range }];
}

/** Removes the row of a wait, if it still has one, and sends the outcome to its task. */
function endWait(state: State, rowKey: string, item: Pick<BacklogItem, "kind" | "value">): void {
  const row = state.readRow(rowKey);
  if (!row) return;
  removeRow(state, rowKey);
  const taskId = asBuffer(row).toString("latin1");
  sendItem(state, { ...item, taskId, number: numberOfBatchWait(rowKey) });
}

export function endBatchWaits(state: State, command: EndBatchWaitsCommand): void {
  for (const number of command.deadlocked) {
    const rowKey = batchWaitsPrefix(command.batchKey) + u48String(number);
    endWait(state, rowKey, { kind: "deadlock", value: noBytes });
  }
  if (command.deadlocked.length > 0) return;
  const range = rangeOf(state, command);
  const keys = rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
  for (const key of keys.slice(0, constants.stepDeliveryItems)) {
    if (numberOfBatchWait(key) >= command.before) break;
    endWait(state, key, { kind: "batch", value: command.summary });
  }
  if (awaitedBatchesOf(state).has(command.batchKey))
    state.events.changed(batchTopicPrefix + command.batchKey);
}

export const noSuchBatch = encodeRow(failureCodec, plainFailure(ownerErrorMessages.not_found));

const deadlockMessage =
  "the batch has a task that an ordered queue holds behind this task or one of its ancestors, so the step could never end";
const deadlock = encodeRow(failureCodec, plainFailure(deadlockMessage));

export function recordBatchOutcome(steps: TaskSteps, { kind, number, value }: BacklogItem): void {
  const failure = kind === "deadlock" ? deadlock : noSuchBatch;
  steps.update(waitingOf(entryKind.batch), (step) => {
    if (step.link !== number) return true;
    steps.finish(step, value.length > 0 ? entryState.completed : entryState.failed);
    steps.setValue(step, value.length > 0 ? value : failure);
    return true;
  });
  steps.commit();
}
