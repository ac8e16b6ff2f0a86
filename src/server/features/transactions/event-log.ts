/**
 * The event logs of queues with `eventLogSize`. Events are numbered from 1, and stored in chunks:
 * rows with consecutive numbers, so that reading and trimming need only point operations. A chunk
 * that is trimmed before the next checkpoint never reaches the store.
 *
 *      dropped                                 tailStart      end
 *   ───────┼──────────────────────────────────────┼────────────┤
 *     │ firstChunk │     ...     │      ...       │ tailChunk
 *
 * Only the last chunk, the tail, is open. It is in memory from an append until the next checkpoint.
 * Where a chunk ends depends only on its events.
 */

import { present } from "../../../common/base/assert.ts";
import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import type { TaskObserver } from "../../../engine/queue/observer.ts";
import type { ModuleState } from "../../../engine/queue/pools.ts";
import { col, isDeferred, isFinished, untilResumed } from "../../../engine/queue/state/block.ts";
import { u32String, u48String } from "../../../engine/queue/state/keys.ts";
import { storedOutcome } from "../../../engine/queue/state/outcome.ts";
import type { DeferredRows } from "../../../engine/queue/state/overlay.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { transactionConstants } from "./constants.ts";
import { encodeEvent, type NewEvent } from "./event-codec.ts";

export const eventLogPrefixes = { header: "$", chunk: "%" } as const;

/** A chunk starts with the number of the event before its first, a u48. */
export const chunkHeaderBytes = 6;

/** Larger than a trim needs on average, so that an append rarely leaves work to the leader job. */
const chunksPerAppend = 4;

/** A log's row, which is always in memory. */
export interface EventLogHeader {
  /** The first part of its cursors. It rises when the log is created, and when history is lost. */
  epoch: number;
  /** The number of the last event before this epoch. */
  epochStart: number;
  /** The events up to this number can no longer be read. */
  dropped: number;
  /** The number of the last event. */
  end: number;
  /** The oldest stored chunk, and the number of its last event unless it is the tail. */
  firstChunk: number;
  firstChunkEnd: number;
  /** The open chunk, and the number of the event before its first. It has no row while it is empty. */
  tailChunk: number;
  tailStart: number;
  /** The bytes of the chunks before the tail. */
  bytes: number;
}

export const eventLogHeaderCodec = recordOf<EventLogHeader>({
  epoch: field.varint,
  epochStart: field.varint,
  dropped: field.varint,
  end: field.varint,
  firstChunk: field.varint,
  firstChunkEnd: field.varint,
  tailChunk: field.varint,
  tailStart: field.varint,
  bytes: field.varint,
});

/** Returns the topic (`ApplyEvents.changed`) of a queue's log. */
export function eventLogTopic(tenant: string, queue: string): string {
  return `${eventLogPrefixes.header}${tenant}\0${queue}`;
}

export class EventLog {
  readonly queueId: number;
  readonly header: EventLogHeader;
  private readonly state: State;
  /** The tail, if it has events that its row lacks. */
  private tail: ByteWriter | null = null;
  private hasTailRow = false;
  private topic = "";

  constructor(state: State, queueId: number, header: EventLogHeader) {
    this.state = state;
    this.queueId = queueId;
    this.header = header;
  }

  get key(): string {
    return eventLogPrefixes.header + u32String(this.queueId);
  }

  /** The queue's `eventLogSize`; 0 if the log only waits to be deleted. */
  get size(): number {
    return this.state.queues.get(this.queueId)?.settings?.eventLogSize ?? 0;
  }

  /** Whether the oldest chunk is to be deleted. */
  get hasExcess(): boolean {
    const { firstChunk, firstChunkEnd, tailChunk, dropped, end, bytes } = this.header;
    if (firstChunk === tailChunk) return false;
    return (
      firstChunkEnd <= Math.max(dropped, end - this.size) ||
      bytes > transactionConstants.eventLogBytes
    );
  }

  chunkKey(chunk: number): string {
    return eventLogPrefixes.chunk + u32String(this.queueId) + u48String(chunk);
  }

  /** Returns a stored chunk, or the tail if it has events. It is valid until the next append. */
  readChunk(chunk: number): Buffer {
    const { tail } = this;
    if (tail && chunk === this.header.tailChunk) return tail.buffer.subarray(0, tail.length);
    return asBuffer(present(this.state.readRow(this.chunkKey(chunk)), "a chunk of events"));
  }

  /** Returns the number of the event before a chunk's first. */
  startOf(chunk: number): number {
    const { tailChunk, tailStart } = this.header;
    return chunk === tailChunk ? tailStart : this.readChunk(chunk).readUIntBE(0, chunkHeaderBytes);
  }

  /** Returns the chunk with the event after `after`, which must be stored. */
  chunkAfter(after: number): number {
    const { firstChunk, tailChunk, tailStart } = this.header;
    // Chunks are usually full, and then this bound is the answer.
    let high =
      tailChunk -
      Math.max(0, Math.ceil((tailStart - after) / transactionConstants.eventChunkEvents));
    if (this.startOf(high) <= after) return high;
    let low = firstChunk;
    while (high - low > 1) {
      const middle = Math.floor((low + high) / 2);
      if (this.startOf(middle) <= after) low = middle;
      else high = middle;
    }
    return low;
  }

  /** Appends an event. Returns whether that closed the tail. */
  append(queue: Queue, event: NewEvent): boolean {
    const { header, state } = this;
    const tail = this.tail ?? this.openTail();
    encodeEvent(tail, event, state.wallMs);
    header.end++;
    this.topic ||= eventLogTopic(queue.tenant.name, queue.name);
    state.events.changed(this.topic);
    const isFull =
      header.end - header.tailStart >= transactionConstants.eventChunkEvents ||
      tail.length >= transactionConstants.eventChunkBytes;
    if (isFull) this.closeTail();
    return isFull;
  }

  private openTail(): ByteWriter {
    const { tailChunk, tailStart, end } = this.header;
    const tail = new ByteWriter(1024);
    this.hasTailRow = end > tailStart;
    if (this.hasTailRow) tail.bytes(this.readChunk(tailChunk));
    else tail.u48(tailStart);
    this.tail = tail;
    return tail;
  }

  /** Starts a new chunk, unless the tail is empty. */
  closeTail(): void {
    const { header } = this;
    if (header.end === header.tailStart) return;
    header.bytes += this.readChunk(header.tailChunk).length;
    this.saveTail();
    if (header.firstChunk === header.tailChunk) header.firstChunkEnd = header.end;
    header.tailChunk++;
    header.tailStart = header.end;
  }

  saveTail(): void {
    const { tail, state } = this;
    if (tail === null) return;
    const key = this.chunkKey(this.header.tailChunk);
    if (this.hasTailRow) state.overlay.replace(key, tail.finish());
    else state.overlay.put(key, tail.finish());
    this.tail = null;
  }

  /** Deletes up to `max` excess chunks. */
  deleteExcess(max: number): void {
    const { header } = this;
    for (
      let i = 0, bytes = 0;
      i < max && bytes < transactionConstants.sweepBytes && this.hasExcess;
      i++
    ) {
      const { length } = this.readChunk(header.firstChunk);
      this.state.overlay.remove(this.chunkKey(header.firstChunk++));
      bytes += length;
      header.bytes -= length;
      header.dropped = Math.max(header.dropped, header.firstChunkEnd);
      const isTail = header.firstChunk === header.tailChunk;
      header.firstChunkEnd = isTail ? 0 : this.startOf(header.firstChunk + 1);
    }
  }
}

/** The event logs of one shard. */
export class EventLogs implements DeferredRows {
  readonly byQueue = new Map<number, EventLog>();
  /** The logs with excess chunks that are left to the leader job. */
  readonly excessive = new Set<EventLog>();
  private readonly dirty = new Set<EventLog>();
  private readonly state: State;

  constructor(state: State) {
    this.state = state;
  }

  load(queueId: number, row: Buffer): void {
    const log = new EventLog(this.state, queueId, eventLogHeaderCodec.read(new ByteReader(row)));
    this.byQueue.set(queueId, log);
    if (log.hasExcess) this.excessive.add(log);
  }

  /** Appends an event to the log of a queue with `eventLogSize`. */
  append(queue: Queue, event: NewEvent): EventLog {
    const log = this.byQueue.get(queue.id) ?? this.create(queue);
    this.touch(log);
    if (log.append(queue, event)) this.sweep(log, chunksPerAppend);
    return log;
  }

  private create({ id }: Queue): EventLog {
    const log = new EventLog(this.state, id, {
      epoch: this.state.nextRevision(),
      epochStart: 0,
      dropped: 0,
      end: 0,
      firstChunk: 0,
      firstChunkEnd: 0,
      tailChunk: 0,
      tailStart: 0,
      bytes: 0,
    });
    this.byQueue.set(id, log);
    return log;
  }

  /** Drops all but the last `keep` events at once, and returns their number. Rows follow in steps. */
  trim(log: EventLog, keep: number): number {
    const { header } = log;
    const count = Math.max(0, header.end - keep - header.dropped);
    header.dropped += count;
    if (header.dropped === header.end) log.closeTail();
    // Deleting a chunk reads it, and one command may have a thousand trims.
    this.sweep(log, 0);
    return count;
  }

  /** Deletes up to `max` excess chunks, and the log itself if its queue no longer has one. */
  sweep(log: EventLog, max: number): void {
    this.touch(log);
    log.deleteExcess(max);
    if (log.hasExcess) {
      this.excessive.add(log);
      this.state.wake(this);
      return;
    }
    this.excessive.delete(log);
    if (log.size > 0) return;
    this.byQueue.delete(log.queueId);
    this.dirty.delete(log);
    this.state.overlay.remove(log.key);
  }

  /** Call it for each change of a log's header. */
  touch(log: EventLog): void {
    if (this.dirty.has(log)) return;
    this.dirty.add(log);
    this.state.overlay.defer(this, 1);
  }

  putDeferred(): void {
    for (const log of this.dirty) {
      log.saveTail();
      this.state.overlay.replace(log.key, encodeRow(eventLogHeaderCodec, log.header));
    }
    this.dirty.clear();
  }
}

const eventLogs: ModuleState<EventLogs, State> = {
  memory: { boundedBy: "one per queue with settings, whose charge includes it" },
  create: (_ledger, state) => new EventLogs(state),
};

export function eventLogsOf(state: State): EventLogs {
  return state.moduleState(eventLogs);
}

/** Logs the moves and updates of the tasks of queues with `eventLogSize`. */
export function createEventObserver(state: State): TaskObserver {
  // A lookup per event would wake the leader job.
  const logs = eventLogsOf(state);
  return {
    observes: ({ settings }) => Boolean(settings?.eventLogSize),
    beforeMove(block, offset, { name, from, to, dueMs, data }) {
      if (name === null) return;
      const outcome = isFinished(to) ? storedOutcome(state, block.get(col.RESULT, offset)) : null;
      logs.append(block.queue, {
        operation: name,
        block,
        offset,
        from,
        to,
        runAtMs: isDeferred(to) && dueMs < untilResumed ? state.wall.ofDue(dueMs) : 0,
        result: outcome?.result,
        error: outcome?.error,
        data,
      });
    },
    taskUpdated(block, offset) {
      logs.append(block.queue, { operation: "update", block, offset });
    },
  };
}

/** Returns the cursor of the event with this number. */
export function formatEventCursor(epoch: number, number: number): string {
  return `${epoch}-${number}`;
}

/** Appends an event to a queue's log. Returns its cursor; null if the queue has no log. */
export function logEvent(state: State, queue: Queue, event: NewEvent): string | null {
  if (!queue.settings?.eventLogSize) return null;
  const { epoch, end } = eventLogsOf(state).append(queue, event).header;
  return formatEventCursor(epoch, end);
}

/** Drops all but the last `keep` events of a queue's log, and returns the number of dropped ones. */
export function trimEvents(state: State, queue: Queue, keep: number): number {
  const log = eventLogsOf(state).byQueue.get(queue.id);
  return log ? eventLogsOf(state).trim(log, keep) : 0;
}
