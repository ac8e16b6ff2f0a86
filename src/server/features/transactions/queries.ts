/** Reads tasks of a single-shard queue. The replica serializes them, so they are copied only once. */

import { JsonReader } from "../../../common/api/json/reader.ts";
import { field, listOf, nullable } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { formatTaskAt, type TaskAddress } from "../../../common/base/task/id.ts";
import { withItem } from "../../../common/base/task/metadata.ts";
import { isClosed } from "../../../engine/queue/commands/closed-queues.ts";
import { col, type TaskBlock } from "../../../engine/queue/state/block.ts";
import { type Query, runQuery, type ShardData } from "../../../engine/shard/queries/query.ts";
import {
  completeRead,
  findTask,
  fixedOutcome,
  headOf,
  readOutcome,
  readTask,
  type TaskRead,
} from "../../../engine/shard/queries/task-reads.ts";
import { TaskSerializer } from "../../edge/http/task-json.ts";
import { transactionConstants } from "./constants.ts";
import { sectionCounts } from "./section-index.ts";
import { findSingleShardQueue, type QueueName, requireSingleShardQueue } from "./single-shard.ts";
import { valuesQuery } from "./value-queries.ts";
import { freeValues } from "./values.ts";

/** `ids` leaves out payload, attributes and result. */
export type TaskDetail = "ids" | "full";

export interface QueueTasksArgs extends QueueName {
  readonly addresses: readonly TaskAddress[];
  readonly view: TaskDetail;
  /** Reads the tasks of a claim: only those that are leased with this token, with shortened errors. */
  readonly leaseToken?: number;
}

/** The reader only checks that payloads are JSON, for which it needs no secret seed. */
const serializer = new TaskSerializer(new JsonReader(0), "v1");
const noBytes = Buffer.alloc(0);
/**
 * Returns the JSON of each task, or null if the queue does not have it. The list ends early once the
 * tasks reach `constants.listBytes`; those of a claim only if they have grown beyond a claim's size.
 * @throws QueueError precondition_failed
 */
export async function readQueueTasks(
  shard: ShardData,
  args: QueueTasksArgs,
): Promise<(string | null)[]> {
  const { tenant, view, leaseToken } = args;
  const queue = requireSingleShardQueue(shard.state, args);
  const reads: (TaskRead | null)[] = [];
  const bytesMax = leaseToken === undefined ? constants.listBytes : constants.claimHttpBytes;
  const errorChars = Math.floor(transactionConstants.claimErrorChars / args.addresses.length);
  let bytes = 0;
  for (const address of args.addresses) {
    const { block, offset } = findTask(shard, address);
    let read: TaskRead | null = null;
    if (block?.queue === queue) {
      if (view === "ids") read = await readWithoutRecord(shard, block, offset);
      else read = tryRead(shard, block, offset) ?? (await readTask(shard, tenant, address));
    }
    if (leaseToken !== undefined)
      read = read?.leaseToken === leaseToken ? withErrorUpTo(read, errorChars) : null;
    reads.push(read);
    if (read !== null) bytes += sizeOf(read) + (leaseToken === undefined ? read.error.length : 0);
    if (bytes > bytesMax) break;
  }
  return reads.length === 0 ? [] : shard.inSlices(tenant, serializeTasks(shard, args, reads));
}

/** Returns null if the task is not entirely in memory. */
function tryRead(shard: ShardData, block: TaskBlock, offset: number): TaskRead | null {
  const head = headOf(shard.state, block, offset);
  const outcome = fixedOutcome(block.get(col.RESULT, offset));
  const records = head && outcome && shard.records.tryRead(block);
  return records ? completeRead(head, records, offset, outcome) : null;
}

async function readWithoutRecord(shard: ShardData, block: TaskBlock, offset: number) {
  const head = headOf(shard.state, block, offset);
  if (head === null) return null;
  const reference = head.state === "completed" ? 0 : block.get(col.RESULT, offset);
  const error = (await readOutcome(shard, reference))?.error ?? "";
  let metadata = block.rules?.bytes ?? null;
  for (const [{ create }, text] of [
    [taskFields.fairnessKey, block.fairnessKeyOf(offset)],
    [taskFields.externalId, block.externalIds?.[offset]],
  ] as const) {
    if (text) metadata = withItem(metadata, create, Buffer.from(text));
  }
  return { ...head, payload: noBytes, error, metadata, result: null };
}

function withErrorUpTo(read: TaskRead, chars: number): TaskRead {
  if (read.error.length <= chars) return read;
  // Copied, because a slice would keep the whole text in memory.
  return { ...read, error: Buffer.from(read.error.slice(0, chars)).toString() };
}

function sizeOf({ payload, metadata, result }: TaskRead): number {
  return payload.length + (metadata?.length ?? 0) + (result?.result?.length ?? 0);
}

/** Serializes a task with its result, or with `ids` without its payload. */
function serializeTask(task: TaskRead & { readonly id: string }, view: TaskDetail): string {
  if (view === "ids") return serializer.write(task, "", "");
  const { result } = splitResult(task.result?.result ?? null);
  const more = result !== null && result.length > 0 ? `,${serializer.resultValue(result)}` : "";
  return serializer.write(task, serializer.payload(task.payload), more);
}

function* serializeTasks(
  shard: ShardData,
  { addresses, view }: QueueTasksArgs,
  reads: readonly (TaskRead | null)[],
): Slices<(string | null)[]> {
  const texts: (string | null)[] = [];
  for (const [i, read] of reads.entries()) {
    if (read === null) texts.push(null);
    else {
      const id = formatTaskAt(addresses[i] as TaskAddress, shard.state.home);
      texts.push(serializeTask(Object.assign(read, { id }), view));
    }
    yield;
  }
  return texts;
}

export const queueTasksQuery: Query<QueueTasksArgs, readonly (string | null)[]> = {
  name: "queueTasks",
  result: listOf(nullable(field.utf8)),
  run: readQueueTasks,
};

interface QueueReadArgs extends QueueName {
  readonly addresses: readonly TaskAddress[];
  readonly keys: readonly string[];
}

/** Returns the response of `POST /queues/:queue/read`. @throws QueueError precondition_failed */
export const queueReadQuery: Query<QueueReadArgs, string> = {
  name: "queueRead",
  result: field.utf8,
  async run(shard, args) {
    const queue = requireSingleShardQueue(shard.state, args);
    const nowMs = Math.floor(
      shard.state.wall.of(Math.max(shard.now(), shard.state.counters.timeMs)),
    );
    const head = JSON.stringify({ nowMs, counts: sectionCounts(queue), paused: queue.paused });
    const values = JSON.stringify(
      args.keys.length === 0 ? [] : await runQuery(shard, valuesQuery, args),
    );
    // Both lists at their largest would not fit in a frame between nodes.
    const addresses = values.length < constants.listBytes ? args.addresses : [];
    const tasks = await readQueueTasks(shard, { ...args, addresses, view: "full" });
    return `${head.slice(0, -1)},"tasks":[${tasks.map((text) => text ?? "null").join()}],"values":${values}}`;
  },
};

export const isSingleShardQuery: Query<QueueName, boolean> = {
  name: "isSingleShard",
  run: ({ state }, name) => findSingleShardQueue(state, name) !== null,
};

/** Returns what a queue accepts, also before it is declared. */
export const queueCapacityQuery: Query<QueueName, { isClosed: boolean; values: number }> = {
  name: "queueCapacity",
  run({ state }, name) {
    const queue = findSingleShardQueue(state, name);
    return {
      isClosed: isClosed(state, name.tenant, name.queue),
      values: queue === null ? transactionConstants.valuesPerQueue : freeValues(state, queue),
    };
  },
};
