/**
 * A task may hold a value of its queue, such as a deduplication key. However the task ends, the value is
 * released, and passes to the task that was deferred until then (deferred-tasks.ts).
 */
import { internalItems, itemIn } from "../../../common/base/task/metadata.ts";
import { hasAttachment } from "../../../engine/queue/attachments.ts";
import type { FollowUp, QueueModule } from "../../../engine/queue/module.ts";
import type { TaskObserver } from "../../../engine/queue/observer.ts";
import { isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { findQueueTask } from "./check.ts";
import {
  createQueueTask,
  dropDeferredTask,
  nextKeyPrefix,
  readDeferredTask,
} from "./deferred-tasks.ts";
import { deleteValue, putValue, readValue } from "./values.ts";

/** The value `key` is held for as long as its text is `value`. */
interface Hold {
  readonly key: string;
  readonly value: Buffer;
}

/** The key of the follow-up, which has no rows. */
const followUpKey = "&";

const ended = {
  memory: { boundedBy: "the tasks of one command" },
  create: (): (readonly [Queue, Hold])[] => [],
};

function holdIn(rules: Buffer | null | undefined): Hold | null {
  const key = rules && itemIn(rules, internalItems.heldKey);
  return key
    ? { key: key.toString(), value: itemIn(rules, internalItems.heldValue) as Buffer }
    : null;
}

/** Deletes a value that is still held. One that expires outlasts its task, unless that is removed. */
function release(state: State, queue: Queue, { key, value }: Hold, isRemoved: boolean): boolean {
  const found = readValue(state, queue, key);
  if (!found?.value.equals(value) || (found.expiresAtMs > 0 && !isRemoved)) return false;
  return deleteValue(state, queue, key);
}

function dropNext(state: State, queue: Queue, { key }: Hold): void {
  dropDeferredTask(state, queue, nextKeyPrefix + key);
  deleteValue(state, queue, nextKeyPrefix + key);
}

/** The deferred task was admitted when it was stored, so only a task with its external id stops it. */
function passOn(state: State, queue: Queue, hold: Hold): void {
  release(state, queue, hold, false);
  const task = readDeferredTask(state, queue, nextKeyPrefix + hold.key)?.task;
  if (task === undefined) return;
  dropNext(state, queue, hold);
  if (findQueueTask(state, queue, task).block !== null) return;
  const own = holdIn(task.rules);
  if (own !== null) putValue(state, queue, own.key, own.value);
  createQueueTask(state, queue, task);
}

/** Releases the value of a task that is about to be settled for good, and creates the task that follows it. */
export function passOnHeldValue(state: State, block: TaskBlock, offset: number): void {
  const hold = holdIn(block.rules?.bytes);
  // A task with steps may need a cleanup first.
  if (hold !== null && !hasAttachment(block, offset)) passOn(state, block.queue, hold);
}

/** The same for the tasks that have finished since the last call. */
export function passOnEndedValues(state: State): void {
  if (!state.pendingFollowUps.has(followUpKey)) return;
  state.pendingFollowUps.delete(followUpKey);
  passOnAll(state);
}

function passOnAll(state: State): void {
  for (const [queue, hold] of state.moduleState(ended).splice(0)) passOn(state, queue, hold);
}

function createObserver(state: State): TaskObserver {
  return {
    observes: ({ index }) => index !== null,
    beforeMove({ rules, queue }, _offset, { from, to }) {
      const isRemoved = to === taskState.removed;
      if (from === taskState.removed || isFinished(from) || !(isRemoved || isFinished(to))) return;
      const hold = holdIn(rules?.bytes);
      if (hold === null) return;
      if (isRemoved) {
        if (release(state, queue, hold, true)) dropNext(state, queue, hold);
      } else if (readValue(state, queue, nextKeyPrefix + hold.key) === null) {
        release(state, queue, hold, false);
      } else {
        state.moduleState(ended).push([queue, hold]);
        state.pendingFollowUps.add(followUpKey);
      }
    },
  };
}

const followUp: FollowUp = { prefix: followUpKey, prefetch: () => null, apply: passOnAll };

export const heldValuesModule = {
  commands: [],
  followUp,
  createObserver,
} as const satisfies QueueModule;
