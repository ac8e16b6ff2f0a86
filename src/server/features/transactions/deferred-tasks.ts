/**
 * Tasks that the server creates later, each stored beside a value of its queue and deleted with it:
 *
 * - The value `next:<key>` has the task that follows the holder of `<key>` (held-values.ts).
 * - A value `repeat:<name>` is a *repeat*. It has one pending task at a time, with the external id
 *   `repeat:<name>:<time>`, and is *due* from the start of that task until it has the next (repeats.ts).
 *
 * The tasks, the repeats' index by time and their count are values with reserved keys.
 */
import { decodeWith, encodeRow } from "../../../common/base/codec.ts";
import { externalIdIn } from "../../../common/base/task/metadata.ts";
import { create } from "../../../engine/queue/commands/create.ts";
import { storeOutcome } from "../../../engine/queue/commands/settle.ts";
import type { PutRow } from "../../../engine/queue/module.ts";
import type { TaskBlock } from "../../../engine/queue/state/block.ts";
import { readU32 } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { finalStateOf, integerOf } from "./check.ts";
import { putDueRepeat, unmarkRepeat } from "./due-repeats.ts";
import { type DeferredTask, deferredTaskCodec, type LoggedCreate } from "./operations.ts";
import {
  decodeStoredValue,
  deleteValue,
  putValue,
  readValue,
  storedValueKey,
  valueRowPrefix,
} from "./values.ts";

export const repeatKeyPrefix = "repeat:";
export const nextKeyPrefix = "next:";

/** No session has a control character in its name, which is also a reserved key. */
export const repeatIndexPrefix = "\0i";
export const repeatTimeDigits = 15;
const countKey = { reserved: "\0c" };
const taskKeyOf = (key: string) => ({ reserved: `\0t${key}` });
const indexKeyOf = (key: string, atMs: number) => ({
  reserved: repeatIndexPrefix + `${atMs}`.padStart(repeatTimeDigits, "0") + key,
});

export function mayHaveDeferredTask(key: string): boolean {
  return key.startsWith(repeatKeyPrefix) || key.startsWith(nextKeyPrefix);
}

/**
 * Makes a repeat due in a store that `recover` rebuilds, because its pending task may be lost. It ignores
 * the rows of other values.
 * @throws DecodeError
 */
export function recoverDeferredTask(rowKey: string, row: Buffer, put: PutRow): void {
  const queueId = readU32(rowKey, 1);
  const prefix = valueRowPrefix(queueId) + storedValueKey(taskKeyOf(""));
  if (!rowKey.startsWith(prefix)) return;
  const { repeat } = decodeWith(deferredTaskCodec, decodeStoredValue(row).value);
  const key = rowKey.slice(prefix.length);
  if (repeat !== null) putDueRepeat({ queueId, key, tenant: "", afterMs: repeat.atMs }, put);
}

/** Returns the task that is stored beside a value, with a revision of its own; null if there is none. */
export function readDeferredTask(state: State, queue: Queue, key: string) {
  const found = readValue(state, queue, taskKeyOf(key));
  return found && { ...decodeWith(deferredTaskCodec, found.value), revision: found.revision };
}

export function storeDeferredTask(state: State, queue: Queue, key: string, task: DeferredTask) {
  dropDeferredTask(state, queue, key);
  putValue(state, queue, taskKeyOf(key), encodeRow(deferredTaskCodec, task));
  if (task.repeat === null) return;
  putValue(state, queue, indexKeyOf(key, task.repeat.atMs), Buffer.alloc(0));
  addToRepeatCount(state, queue, 1);
}

/** Deletes the task that is stored beside a value, if there is one. */
export function dropDeferredTask(state: State, queue: Queue, key: string): void {
  if (!mayHaveDeferredTask(key)) return;
  const stored = readDeferredTask(state, queue, key);
  if (stored === null) return;
  deleteValue(state, queue, taskKeyOf(key));
  if (stored.repeat === null) return;
  deleteValue(state, queue, indexKeyOf(key, stored.repeat.atMs));
  addToRepeatCount(state, queue, -1);
  unmarkRepeat(state, queue.id, key);
}

export function countRepeats(state: State, queue: Queue): number {
  return integerOf(readValue(state, queue, countKey)?.value);
}

function addToRepeatCount(state: State, queue: Queue, change: number): void {
  const count = countRepeats(state, queue) + change;
  if (count > 0) putValue(state, queue, countKey, Buffer.from(`${count}`));
  else deleteValue(state, queue, countKey);
}

/** Creates the task of an operation. No task may have its external id. */
export function createQueueTask(state: State, queue: Queue, operation: LoggedCreate): void {
  const { blockKey, priority, rank, front, outcome } = operation;
  const { record: records, rules } = operation;
  const tasks = {
    tenant: queue.tenant.name,
    queue: queue.name,
    priority,
    count: 1,
    records,
    rules,
  };
  const finishedAs = outcome === null ? undefined : finalStateOf(outcome);
  const eventData = operation.eventData ?? undefined;
  const cursor = new RecordCursor(records);
  cursor.next();
  const externalId = externalIdIn(cursor.metadata());
  create(state, tasks, blockKey, { externalId, rank, front, eventData, finishedAs });
  if (outcome !== null) {
    const task = state.ids.locate(operation);
    storeOutcome(state, state.block(task.blockKey) as TaskBlock, task.offset, outcome);
  }
}
