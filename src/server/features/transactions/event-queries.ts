/** The reads of a single-shard queue that can wait: its event log, and whether it has work. */

import { JsonReader } from "../../../common/api/json/reader.ts";
import { ByteReader } from "../../../common/base/bytes.ts";
import { field, recordOf } from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { formatTaskId, taskIdBytes, writeTaskId } from "../../../common/base/task/id.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { WaitingQuery } from "../../../engine/shard/queries/query.ts";
import { TaskSerializer } from "../../edge/http/task-json.ts";
import { transactionConstants } from "./constants.ts";
import { decodeEvent, type StoredEvent, skipEvent } from "./event-codec.ts";
import {
  chunkHeaderBytes,
  type EventLog,
  eventLogsOf,
  eventLogTopic,
  formatEventCursor,
} from "./event-log.ts";
import { claimableTopic } from "./queue-sections.ts";
import { type QueueName, requireSingleShardQueue } from "./single-shard.ts";

/** The parts of a cursor. The epoch 0 is that of a queue which has had no event yet. */
export interface EventPosition {
  readonly epoch: number;
  readonly number: number;
}

export interface EventLogArgs extends QueueName {
  /** `start` is before the oldest event that remains, and `end` after the newest. */
  readonly after: EventPosition | "start" | "end";
  readonly operation?: string | undefined;
  /** With `after` at the end: the external id of the task whose last event is wanted. */
  readonly lastOf?: string | undefined;
  readonly limit: number;
}

export interface EventLogRead extends EventPosition {
  /** The events as JSON objects, joined by commas. */
  readonly json: string;
  readonly isTruncated: boolean;
  /** Whether the position is the end of the log. */
  readonly isAtEnd: boolean;
}

const noEventLog = new QueueError(
  "precondition_failed",
  "the queue has no event log: set eventLogSize with PUT /queues/:queue",
  { field: "eventLogSize" },
);

/** Reads a page of events. @throws QueueError precondition_failed */
export function readEventLog(state: State, args: EventLogArgs): EventLogRead {
  const queue = requireSingleShardQueue(state, args);
  if (!queue.settings?.eventLogSize) throw noEventLog;
  const { after } = args;
  const log = eventLogsOf(state).byQueue.get(queue.id);
  const { epoch = 0, epochStart = 0, dropped = 0, end = 0 } = log?.header ?? {};
  let number = after === "start" ? dropped : end;
  let isTruncated = false;
  if (typeof after === "object") {
    // The events of another epoch may differ from this log's after the point where that began.
    const isKnown = after.epoch === epoch || (after.epoch === 0 && after.number === 0);
    number = Math.max(dropped, Math.min(after.number, isKnown ? end : epochStart));
    isTruncated = !isKnown || number !== after.number;
  }
  const page = log && number < end ? scan(state, log, number, args) : { json: "", number };
  if (log && args.lastOf !== undefined) page.json = findLast(state, log, args.lastOf, args);
  return { ...page, epoch, isTruncated, isAtEnd: page.number === end };
}

/** Serializes the events after a number, and returns the number of the last one that it examined. */
function scan(state: State, log: EventLog, after: number, { operation, limit }: EventLogArgs) {
  const { epoch, end } = log.header;
  const last = Math.min(end, after + transactionConstants.eventScanEvents);
  let chunk = log.chunkAfter(after);
  let input = new ByteReader(log.readChunk(chunk), chunkHeaderBytes);
  for (let number = log.startOf(chunk); number < after; number++) skipEvent(input);
  const texts: string[] = [];
  let [number, bytes] = [after, 0];
  while (number < last && texts.length < limit && bytes < transactionConstants.eventScanBytes) {
    if (input.left === 0) input = new ByteReader(log.readChunk(++chunk), chunkHeaderBytes);
    const { at } = input;
    const event = decodeEvent(input, operation);
    number++;
    const text = event && eventJson(state, event, formatEventCursor(epoch, number));
    if (text !== null) texts.push(text);
    bytes += Math.max(input.at - at, text?.length ?? 0);
  }
  return { json: texts.join(), number };
}

/** Serializes the last event of a task, searching backward for as long as one read may. */
function findLast(state: State, log: EventLog, externalId: string, { operation }: EventLogArgs) {
  const { epoch, dropped, end } = log.header;
  const oldest = Math.max(dropped, end - transactionConstants.eventScanEvents);
  let [number, bytes] = [end, 0];
  let chunk = end > oldest ? log.chunkAfter(end - 1) : 0;
  while (number > oldest && bytes < transactionConstants.eventScanBytes) {
    const stored = log.readChunk(chunk);
    number = log.startOf(chunk--);
    bytes += stored.length;
    if (!stored.includes(externalId, chunkHeaderBytes, "latin1")) continue;
    const input = new ByteReader(stored, chunkHeaderBytes);
    let last: { event: StoredEvent; at: number } | undefined;
    for (let at = number + 1; input.left > 0; at++) {
      const event = decodeEvent(input, operation);
      if (event?.externalId === externalId && at > dropped) last = { event, at };
    }
    if (last) return eventJson(state, last.event, formatEventCursor(epoch, last.at));
  }
  return "";
}

/** The reader only checks that results are JSON, for which it needs no secret seed. */
const serializer = new TaskSerializer(new JsonReader(0), "v1");
const id = Buffer.alloc(taskIdBytes);

function eventJson({ home }: State, event: StoredEvent, cursor: string): string {
  let json = `{"cursor":"${cursor}","atMs":${event.atMs},"operation":"${event.operation}"`;
  if (event.blockKey.length > 0) {
    writeTaskId(event.blockKey, event.offset, home.shard, home.shards, id);
    json += `,"taskId":"${formatTaskId(id)}"`;
  }
  if (event.externalId !== "") json += `,"externalId":${JSON.stringify(event.externalId)}`;
  if (event.from > 0) json += `,"from":"${taskStates[event.from - 1]}"`;
  if (event.to > 0) json += `,"to":"${taskStates[event.to - 1]}"`;
  if (event.runAtMs > 0) json += `,"runAtMs":${event.runAtMs}`;
  const result = event.result && splitResult(event.result).result;
  if (result?.length) json += `,${serializer.resultValue(result)}`;
  if (event.error?.length) json += `,"error":${JSON.stringify(event.error.toString())}`;
  if (event.data?.length) json += `,"data":${event.data.toString()}`;
  return `${json}}`;
}

export const eventLogQuery: WaitingQuery<EventLogArgs, EventLogRead> = {
  name: "eventLog",
  result: recordOf<EventLogRead>({
    epoch: field.varint,
    number: field.varint,
    json: field.utf8,
    isTruncated: field.bool,
    isAtEnd: field.bool,
  }),
  run: ({ state }, args) => readEventLog(state, args),
  topicOf: ({ tenant, queue }) => eventLogTopic(tenant, queue),
  continueWith(args, { epoch, number, json, isTruncated, isAtEnd }) {
    if (json !== "" || isTruncated || !isAtEnd || args.after === "end") return null;
    return { ...args, after: { epoch, number } };
  },
};

/** Returns whether a claim would get a task. @throws QueueError precondition_failed */
export const claimableQuery: WaitingQuery<QueueName, boolean> = {
  name: "claimable",
  run({ state }, args) {
    const { paused, openTotal } = requireSingleShardQueue(state, args);
    return !paused && openTotal > 0;
  },
  topicOf: ({ tenant, queue }) => claimableTopic(tenant, queue),
  continueWith: (args, isClaimable) => (isClaimable ? null : args),
};
