/**
 * Rebuilds the task rows of a damaged store for `recover`. Intact blocks are kept, and all index
 * rows are regenerated from their columns (engine/queue/state/block.ts).
 */

import { ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { UnsupportedFormatError } from "../../../common/base/unsupported-format.ts";
import { readResultRow } from "../../queue/commands/settle-groups.ts";
import type { KeyQueueRebuilder } from "../../queue/limiters.ts";
import type { BlockRebuilder, PutRow } from "../../queue/module.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import {
  col,
  doneStates,
  isFinished,
  isKeyedBlock,
  isPending,
  type TaskBlock,
  taskState,
} from "../../queue/state/block.ts";
import { decodeBlock, encodeBlock } from "../../queue/state/block-codec.ts";
import { idRowOf } from "../../queue/state/id-index.ts";
import {
  endOfPrefix,
  keyBytes,
  prefixes,
  readU48,
  readyPrefix,
  u32String,
  u48String,
  u64String,
} from "../../queue/state/keys.ts";
import type { Queue } from "../../queue/state/queue.ts";
import { firstRegularSeq } from "../../queue/state/ready-list.ts";
import { readyByPriority } from "../../queue/state/ready-rows.ts";
import { resultKey, type State } from "../../queue/state/state.ts";
import { type StoredBytes, sizeOfRow, taskOverheadBytes } from "../../queue/state/stored-bytes.ts";
import { historyKeys } from "../../queue/state/task-history.ts";
import { RecordCursor } from "../../queue/state/task-record.ts";
import {
  addDiagnosticCounts,
  creationKey,
  failedBlockKeys,
  failureKeys,
} from "../../queue/state/time-indexes.ts";
import { type Kv, type KvBatch, type KvRow, StorageError } from "../../storage/kv.ts";
import { decodeQueue, encodeQueue, forEachRow } from "../checkpoint.ts";

/** The destination of the rebuilt rows. */
export interface RebuildWriter extends Pick<KvBatch, "put"> {
  /** Called periodically, so that buffered rows can be written. */
  maybeFlush(): Promise<void>;
}

/** Receives a row that cannot be kept, so that it can be saved for manual inspection. */
export type RowQuarantine = (reason: string, key: Buffer, value: Buffer) => void;

/** The tenants' stored bytes in the rebuilt store, and its queues by id. */
export interface Recount {
  readonly stored: StoredBytes;
  readonly queues: Map<number, Queue>;
}

export interface BlocksReport {
  queues: number;
  /** Tasks kept, in any state. */
  tasks: number;
  /** Blocks whose row is unreadable. */
  brokenRuns: number;
  /** Tasks lost because their payload, state or queue is missing. */
  withoutPayload: number;
  withoutState: number;
  withoutQueue: number;
  /** Kept tasks whose result or error is missing. */
  withoutResult: number;
  /** Tasks dropped because a newer task has their id, which means that they had been removed. */
  duplicateIds: number;
  /** Index rows that were missing, and index rows that pointed to nothing. */
  missingRows: number;
  strayRows: number;
  /** The highest sequence number, time, queue id and claim log index found in the rows. */
  maxSeq: number;
  maxTimeMs: number;
  maxQueueId: number;
  maxClaimIndex: number;
}

/** A block row starts with the queue id, priority and count. */
const rowHeaderBytes = 7;
const noValue = Buffer.alloc(0);
const indexPrefixes = [
  prefixes.id,
  prefixes.ready,
  prefixes.due,
  prefixes.retention,
  prefixes.failed,
  prefixes.failure,
  prefixes.index,
  prefixes.creation,
] as const;

export async function rebuildBlocks(
  source: Kv,
  writer: RebuildWriter,
  quarantine: RowQuarantine,
  registry: ModuleRegistry,
  recount: Recount,
): Promise<BlocksReport> {
  const work = new BlocksRebuild(source, writer, quarantine, registry, recount);
  await work.readQueues();
  await work.findDisputedIds();
  await work.keepBlocks();
  await work.findOrphans();
  work.putQueues();
  await work.compareIndexes();
  return work.report;
}

class BlocksRebuild {
  readonly report: BlocksReport = {
    queues: 0,
    tasks: 0,
    brokenRuns: 0,
    withoutPayload: 0,
    withoutState: 0,
    withoutQueue: 0,
    withoutResult: 0,
    duplicateIds: 0,
    missingRows: 0,
    strayRows: 0,
    maxSeq: 0,
    maxTimeMs: 0,
    maxQueueId: 0,
    maxClaimIndex: 0,
  };
  private readonly source: Kv;
  private readonly writer: RebuildWriter;
  private readonly quarantine: RowQuarantine;
  private readonly state: State;
  private readonly recount: Recount;
  private readonly queues: Map<number, Queue>;
  private readonly keyQueues: KeyQueueRebuilder;
  private readonly rebuilders: readonly BlockRebuilder[];
  private readonly scratch = new ByteWriter(4096);
  private indexRows = 0;
  /** Blocks whose row exists but is unreadable. */
  private readonly broken = new Set<string>();
  /** By the key of each id row that is missing or wrong for some task: the newest block with that id. */
  private readonly disputedIds = new Map<string, string>();

  constructor(
    source: Kv,
    writer: RebuildWriter,
    quarantine: RowQuarantine,
    registry: ModuleRegistry,
    recount: Recount,
  ) {
    this.recount = recount;
    this.queues = recount.queues;
    this.state = registry.createState(false);
    this.keyQueues = this.state.limiters.createRebuilder();
    const put: PutRow = (key, row) => writer.put(keyBytes(key), row);
    this.rebuilders = registry.modules.flatMap(
      ({ createRebuilder }) => createRebuilder?.(put) ?? [],
    );
    this.source = source;
    this.writer = writer;
    this.quarantine = quarantine;
  }

  async readQueues(): Promise<void> {
    await forEachRow(this.source, prefixes.queue, (key, value) => {
      const queue = tryDecode(() => decodeQueue(this.state, key.readUInt32BE(1), value));
      if (!queue) {
        this.quarantine("a queue that cannot be read", key, value);
        return;
      }
      this.queues.set(queue.id, resetCounts(this.state, queue));
      this.report.maxQueueId = Math.max(this.report.maxQueueId, queue.id);
    });
    await forEachRow(this.source, prefixes.tenant, (key, value) => {
      if (value.length === 40) this.writer.put(key, value);
    });
    this.report.queues = this.queues.size;
    const { keyQueues } = this;
    for (const prefix of keyQueues.prefixes) {
      await forEachRow(this.source, prefix, (key, row) =>
        keyQueues.read(key.toString("latin1"), row),
      );
    }
    this.report.maxSeq = keyQueues.maxSeq;
  }

  /**
   * An outdated block row may hold a task that was removed, and whose id a later task has. The id's
   * row then fails to lead to at least one of the two. Block keys sort by time.
   */
  async findDisputedIds(): Promise<void> {
    const { source, disputedIds } = this;
    for await (const { key, value } of rowsOf(source, prefixes.block)) {
      const blockKey = key.toString("latin1", 1);
      const block = isKeyedBlock(blockKey) ? this.decode(blockKey, value) : null;
      for (let i = 0; block && i < block.count; i++) {
        if (block.get(col.STATE, i) === taskState.removed) continue;
        const [id, place] = idRowOf(block, i);
        if (disputedIds.has(id) || !(await source.get(keyBytes(id)))?.equals(place))
          disputedIds.set(id, blockKey);
      }
    }
  }

  private decode(blockKey: string, row: Buffer): TaskBlock | null {
    return tryDecode(() => decodeBlock(blockKey, row, (id) => this.queues.get(id)));
  }

  async keepBlocks(): Promise<void> {
    for await (const { key, value } of rowsOf(this.source, prefixes.block)) {
      await this.keepBlock(key, value);
      await this.writer.maybeFlush();
    }
  }

  private async keepBlock(key: Buffer, row: Buffer): Promise<void> {
    const { report } = this;
    const blockKey = key.toString("latin1", 1);
    const block = this.decode(blockKey, row);
    if (!block) {
      const hasUnknownQueue = row.length >= rowHeaderBytes && !this.queues.has(row.readUInt32BE(0));
      this.quarantine(
        hasUnknownQueue ? "a block of an unknown queue" : "a block that cannot be read",
        key,
        row,
      );
      if (hasUnknownQueue) report.withoutQueue += countOfRow(row);
      else report.brokenRuns++;
      if (!hasUnknownQueue) this.broken.add(blockKey);
      return;
    }
    const records = await this.source.get(keyBytes(block.payloadKey));
    if (!records || !holdsRecords(records, block)) {
      this.quarantine("a block without its payloads", key, row);
      report.withoutPayload += block.live;
      return;
    }
    if (this.removeDuplicates(block)) {
      this.quarantine("a block with ids of newer tasks", key, row);
      this.quarantine(
        "payloads of a block with ids of newer tasks",
        keyBytes(block.payloadKey),
        records,
      );
      if (block.live === 0) return;
    }
    this.writer.put(keyBytes(block.payloadKey), records);
    const bytes = (await this.keepResults(block)) + (await this.keepHistory(block));
    const ownBytes = sizeOfRow(block.payloadKey, records) + block.live * taskOverheadBytes;
    this.recount.stored.chargeQueue(block.queue, ownBytes + bytes);
    await this.keepAttachments(block);
    await this.putIndexes(block);
    this.count(block);
    for (const rebuilder of this.rebuilders) rebuilder.add(block);
    this.scratch.reset();
    encodeBlock(this.scratch, block);
    this.writer.put(key, this.scratch.copy());
  }

  /** Removes the tasks whose ids belong to a newer block. Returns whether there were any. */
  private removeDuplicates(block: TaskBlock): boolean {
    const { live } = block;
    for (let i = 0; block.ids !== null && i < block.count; i++) {
      const owner = this.disputedIds.get(idRowOf(block, i)[0]) ?? block.key;
      if (owner <= block.key || block.get(col.STATE, i) === taskState.removed) continue;
      block.clear(i);
      block.live--;
      // A time in the past: the first `expire` erases the record.
      block.eraseAt ||= block.createdAt;
      block.erasedResultRow = 0;
    }
    this.report.duplicateIds += live - block.live;
    return block.live < live;
  }

  /** Copies a block's results and clears references to missing ones. Returns their size. */
  private async keepResults(block: TaskBlock): Promise<number> {
    const kept = new Map<number, Buffer | null>();
    const sizes = new Map<number, number>();
    for (let i = 0; i < block.count; i++) {
      const reference = block.get(col.RESULT, i);
      if (reference < 256) continue;
      const number = Math.floor(reference / 256);
      this.report.maxSeq = Math.max(this.report.maxSeq, number);
      if (!kept.has(number)) {
        const key = keyBytes(resultKey(number));
        const row = (await this.source.get(key)) ?? null;
        kept.set(number, row);
      }
      const row = kept.get(number);
      if (row && tryDecode(() => readResultRow(row, reference % 256))) {
        this.writer.put(keyBytes(resultKey(number)), row);
        const bytes = sizeOfRow(resultKey(number), row);
        block.set(col.RESULT_BYTES, i, bytes);
        sizes.set(number, bytes);
        continue;
      }
      block.set(col.RESULT, i, 0);
      block.set(col.RESULT_BYTES, i, 0);
      this.report.withoutResult++;
    }
    return [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
  }

  /** Copies a block's task history, replacing missing rows with empty ones. Returns its size. */
  private async keepHistory(block: TaskBlock): Promise<number> {
    let total = 0;
    for (let i = 0; i < block.count; i++) {
      let bytes = 0;
      for (const key of historyKeys(block, i)) {
        const row = (await this.source.get(keyBytes(key))) ?? noValue;
        this.writer.put(keyBytes(key), row);
        bytes += sizeOfRow(key, row);
      }
      this.state.setOptional(block, col.HISTORY_BYTES, i, bytes);
      total += bytes;
    }
    return total;
  }

  /** Copies the rows attached to its tasks, replacing a missing first row with an empty one. */
  private async keepAttachments(block: TaskBlock): Promise<void> {
    for (let i = 0; i < block.count; i++) {
      const rows = this.state.attachmentsOf(block, i)?.rowsOf(block, i);
      if (!rows) continue;
      const { key: prefix, seq } = rows;
      this.report.maxSeq = Math.max(this.report.maxSeq, seq);
      if (!(await this.source.get(keyBytes(prefix)))) {
        this.writer.put(keyBytes(prefix), noValue);
        continue;
      }
      for await (const { key, value } of rowsOf(this.source, prefix)) this.writer.put(key, value);
      await this.writer.maybeFlush();
    }
  }

  private async putIndexes(block: TaskBlock): Promise<void> {
    const keys = new Set<string>();
    for (let i = 0; i < block.count; i++) {
      const state = block.get(col.STATE, i);
      const due = u48String(block.get(col.DUE, i)) + block.key;
      if (isPending(state)) keys.add(prefixes.due + due);
      else if (isFinished(state)) keys.add(prefixes.retention + due);
      if (block.waitsForStart(i)) {
        keys.add(prefixes.due + u48String(block.getOptional(col.START_BY, i)) + block.key);
      }
      if (state === taskState.failed) for (const key of failedBlockKeys(block)) keys.add(key);
      for (const key of failureKeys(block, i)) keys.add(key);
      await this.putInTaskIndex(block, i);
      if (block.ids !== null && state !== taskState.removed)
        await this.putIndex(...idRowOf(block, i));
    }
    if (block.isOrdered) keys.add(creationKey("ordered", block));
    if (block.eraseAt > 0) keys.add(prefixes.retention + u48String(block.eraseAt) + block.key);
    for (const key of keys) await this.putIndex(key, noValue);
    this.keyQueues.count(block);
    for (const [seq, { offset, updatedMs }] of readySequences(block)) {
      const priority = block.priorityOf(offset);
      const listId = this.keyQueues.listIdOf(block.queue, priority, block.fairnessKeyOf(offset));
      const key = readyPrefix(listId, priority) + u64String(seq);
      const since = (await this.readySince(key, block.key)) ?? updatedMs;
      await this.putIndex(key, keyBytes(u48String(since) + block.key));
    }
  }

  private async putInTaskIndex(block: TaskBlock, offset: number): Promise<void> {
    const position = block.getOptional(col.INDEX_POSITION, offset);
    const { index } = this.state;
    if (position === 0 || index === null) return;
    // The queue's row may be older than the block.
    block.queue.index ??= index.open(block.queue, null);
    index.recount(block, offset);
    const { report } = this;
    if (isPending(block.get(col.STATE, offset))) report.maxSeq = Math.max(report.maxSeq, position);
    const row = index.rowOf(block, offset);
    if (row !== null) await this.putIndex(...row);
  }

  private async putIndex(key: string, value: Buffer): Promise<void> {
    this.indexRows++;
    const before = await this.source.get(keyBytes(key));
    if (!before) this.report.missingRows++;
    this.writer.put(keyBytes(key), value);
  }

  /** Returns the time at which a ready row was added; null if the row is missing. */
  private async readySince(key: string, blockKey: string): Promise<number | null> {
    const text = (await this.source.get(keyBytes(key)))?.toString("latin1");
    return text?.slice(6) === blockKey ? readU48(text, 0) : null;
  }

  private count(block: TaskBlock): void {
    const { queue } = block;
    const { report } = this;
    for (const [priority, ready] of readyByPriority(block)) {
      queue.setReady(priority, (queue.ready[priority] as number) + ready);
    }
    queue.delayed += block.countState(taskState.delayed);
    queue.waiting += block.countState(taskState.waiting);
    queue.leased += block.countState(taskState.leased);
    queue.failed += block.countState(taskState.failed);
    queue.deadLetters += block.countDeadLetters();
    for (const ended of doneStates) {
      queue.ended += block.countState(ended);
    }
    addDiagnosticCounts(block);
    report.tasks += block.live;
    report.maxSeq = Math.max(report.maxSeq, block.arrival);
    for (let i = 0; i < block.count; i++) {
      const seq = block.get(col.SEQ, i);
      const shardSeq = (this.state.index?.shardSeqOf(seq) ?? seq) % firstRegularSeq;
      report.maxSeq = Math.max(report.maxSeq, shardSeq, block.getOptional(col.RETRY_ARRIVAL, i));
      report.maxTimeMs = Math.max(report.maxTimeMs, block.get(col.UPDATED, i), block.createdAt);
      const claim = Math.floor(block.get(col.TOKEN, i) / constants.entryCommands);
      report.maxClaimIndex = Math.max(report.maxClaimIndex, claim);
    }
  }

  /** Reports payloads without a block. Whether their tasks had finished is unknown. */
  async findOrphans(): Promise<void> {
    for await (const { key, value } of rowsOf(this.source, prefixes.payload)) {
      const blockKey = key.toString("latin1", 1);
      const row = await this.source.get(keyBytes(prefixes.block + blockKey));
      // A block of an unknown queue has already been counted.
      if (row && !this.broken.has(blockKey)) continue;
      this.quarantine("payloads of a missing block", key, value);
      this.report.withoutState += countOfRecords(value);
    }
  }

  putQueues(): void {
    for (const rebuilder of this.rebuilders) rebuilder.finish();
    this.keyQueues.write((key, row) => this.writer.put(keyBytes(key), row));
    for (const queue of this.queues.values()) {
      const row = encodeQueue(queue);
      this.writer.put(keyBytes(prefixes.queue + u32String(queue.id)), row);
    }
  }

  async compareIndexes(): Promise<void> {
    let found = 0;
    for (const prefix of indexPrefixes) {
      await forEachRow(this.source, prefix, () => {
        found++;
      });
    }
    this.report.strayRows = found - (this.indexRows - this.report.missingRows);
  }
}

function resetCounts({ index }: State, queue: Queue): Queue {
  for (let p = 0; p < 10; p++) queue.setReady(p, 0);
  queue.delayed = 0;
  queue.waiting = 0;
  queue.leased = 0;
  queue.deadLetters = 0;
  queue.ended = 0;
  queue.completed = 0;
  queue.failed = 0;
  queue.addUnindexed(-queue.unindexed);
  queue.index &&= index?.open(queue, null) ?? null;
  return queue;
}

interface ReadySequence {
  /** One of its tasks. */
  readonly offset: number;
  /** The time of the most recent update of its tasks. */
  readonly updatedMs: number;
}

/** Returns the ready rows of a block's tasks by sequence number. */
function readySequences(block: TaskBlock): ReadonlyMap<number, ReadySequence> {
  const found = new Map<number, ReadySequence>();
  for (let i = 0; i < block.count; i++) {
    if (block.get(col.STATE, i) !== taskState.ready) continue;
    const seq = block.get(col.SEQ, i);
    const updatedMs = Math.max(found.get(seq)?.updatedMs ?? 0, block.get(col.UPDATED, i));
    found.set(seq, { offset: i, updatedMs });
  }
  return found;
}

/** Returns whether `records` holds exactly the records of the block's tasks. */
function holdsRecords(records: Buffer, block: TaskBlock): boolean {
  if (records.length !== block.recordBytes) return false;
  const count = tryDecode(() => {
    const cursor = new RecordCursor(records);
    for (let i = 0; i < block.count; i++) cursor.next();
    return cursor.at;
  });
  return count === records.length;
}

function countOfRecords(records: Buffer): number {
  const cursor = new RecordCursor(records);
  let count = 0;
  while (cursor.at < records.length && tryDecode(() => cursor.next()) !== null) count++;
  return count;
}

/** Reads the task count from a block row whose queue is unknown. */
function countOfRow(row: Buffer): number {
  return row.readUInt16BE(5);
}

/** Yields the rows with this prefix, reading a limited number of rows and bytes at a time. */
export async function* rowsOf(kv: Kv, prefix: string): AsyncIterable<KvRow> {
  let gte = keyBytes(prefix);
  const lt = keyBytes(endOfPrefix(prefix));
  for (;;) {
    const rows = await kv.range({ gte, lt, limit: rowsAtOnce, limitBytes: bytesAtOnce });
    yield* rows;
    const last = rows[rows.length - 1];
    if (!last) return;
    gte = Buffer.concat([last.key, Buffer.alloc(1)]);
  }
}

const rowsAtOnce = 1000;
const bytesAtOnce = 16 * 1024 * 1024;

/** Returns null if the data is malformed. Data from a later release is still an error. */
export function tryDecode<T>(decode: () => T): T | null {
  try {
    return decode();
  } catch (error) {
    if (error instanceof UnsupportedFormatError) throw error;
    const isMalformed = error instanceof DecodeError || error instanceof RangeError;
    if (isMalformed || error instanceof StorageError) return null;
    throw error;
  }
}
