/** The upkeep of the event logs (event-log.ts). */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, structCodec } from "../../../common/base/codec.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import { readU32 } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { queueInKey } from "../../../engine/queue/state/stored-bytes.ts";
import { transactionConstants } from "./constants.ts";
import { decodeEvent } from "./event-codec.ts";
import {
  chunkHeaderBytes,
  createEventObserver,
  type EventLog,
  eventLogHeaderCodec,
  eventLogPrefixes,
  eventLogsOf,
} from "./event-log.ts";

/** Deletes chunks that a trim, or a lower `eventLogSize`, has left behind. */
export interface SweepEventsCommand {
  readonly kind: "sweepEvents";
  readonly queueId: number;
}

const sweepEvents: CommandType<SweepEventsCommand, DoneResult> = {
  ...structCodec<SweepEventsCommand>("sweepEvents", { queueId: field.varint }),
  number: 78,
  admission: "leader",
  result: doneCodec,
  apply(state, { queueId }) {
    const eventLogs = eventLogsOf(state);
    const log = eventLogs.byQueue.get(queueId);
    if (log) eventLogs.sweep(log, transactionConstants.sweepRows);
    return doneResult;
  },
};

const leaderJob: LeaderJob<SweepEventsCommand> = {
  admission: "settle",
  freesSpace: true,
  watches: eventLogsOf,
  wait: (state) => (eventLogsOf(state).excessive.size > 0 ? 0 : Number.POSITIVE_INFINITY),
  command(state) {
    const [log] = eventLogsOf(state).excessive;
    return { kind: "sweepEvents", queueId: log?.queueId ?? 0 };
  },
};

export const eventLogModule = {
  commands: [sweepEvents],
  // `recover` drops the logs, because a log cannot have gaps. Readers learn of it from the new epoch.
  rows: [
    {
      prefix: eventLogPrefixes.header,
      memory: { boundedBy: "one per queue with settings, whose charge includes it" },
      load: (state, key, row) => eventLogsOf(state).load(readU32(key, 1), row),
    },
    { prefix: eventLogPrefixes.chunk, storage: queueInKey },
  ],
  leaderJob,
  createObserver: createEventObserver,
  settingsChanged(state, queue) {
    const eventLogs = eventLogsOf(state);
    const log = eventLogs.byQueue.get(queue.id);
    if (log) eventLogs.trim(log, log.size === 0 ? 0 : Number.POSITIVE_INFINITY);
  },
  historyLost(state) {
    for (const log of eventLogsOf(state).byQueue.values()) {
      log.header.epoch = state.nextRevision();
      log.header.epochStart = log.header.end;
      eventLogsOf(state).touch(log);
    }
  },
  check(state, rows) {
    let expected = 0;
    for (const log of eventLogsOf(state).byQueue.values()) expected += checkLog(state, log, rows);
    const { header, chunk } = eventLogPrefixes;
    const stored = [...rows.keys()].filter((key) => key[0] === header || key[0] === chunk).length;
    assert(stored === expected, "every row of an event log is known", stored, expected);
  },
} as const satisfies QueueModule;

/** Checks a log against its rows, and returns their number. */
function checkLog(state: State, log: EventLog, rows: ReadonlyMap<string, Uint8Array>): number {
  const { header, queueId } = log;
  const row = rows.get(log.key);
  assert(row !== undefined && encodeRow(eventLogHeaderCodec, header).equals(row), "log", queueId);
  const isListed = eventLogsOf(state).excessive.has(log);
  assert(!isListed || log.hasExcess, "a log that waits for a sweep has excess", queueId);
  assert(log.size > 0 || isListed, "a log that was turned off is being deleted", queueId);
  const lastChunk = header.tailChunk - (header.end === header.tailStart ? 1 : 0);
  let [number, bytes] = [log.startOf(header.firstChunk), 0];
  assert(number <= header.dropped && header.dropped <= header.end, "dropped events", queueId);
  for (let chunk = header.firstChunk; chunk <= lastChunk; chunk++) {
    const stored = rows.get(log.chunkKey(chunk));
    assert(stored !== undefined && log.startOf(chunk) === number, "chunks have no gaps", chunk);
    const input = new ByteReader(asBuffer(stored), chunkHeaderBytes);
    for (; input.left > 0; number++) decodeEvent(input);
    if (chunk === header.tailChunk) break;
    bytes += stored.length;
    assert(chunk > header.firstChunk || number === header.firstChunkEnd, "first chunk", queueId);
  }
  assert(number === header.end && bytes === header.bytes, "a log's totals", number, bytes);
  return 2 + lastChunk - header.firstChunk;
}

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    eventLog: typeof eventLogModule;
  }
}
