/**
 * Invariants between a shard's rows, its blocks in memory and its counters. The checks scan
 * everything, so only tests and the simulator run them.
 */

import { assert, present } from "../../common/base/assert.ts";
import { asBuffer, ByteWriter } from "../../common/base/bytes.ts";
import { TenantCounts } from "./pools.ts";
import type { ModuleRegistry } from "./registry.ts";
import { col, doneStates, isPending, type TaskBlock, taskState } from "./state/block.ts";
import { decodeBlock, encodeBlock } from "./state/block-codec.ts";
import { idRowOf } from "./state/id-index.ts";
import {
  prefixes,
  readU32,
  readU48,
  readU64,
  readyPrefix,
  u48String,
  u64String,
} from "./state/keys.ts";
import type { Queue } from "./state/queue.ts";
import { isResumedSeq, ReadyList, ReadyWindows } from "./state/ready-list.ts";
import { readyByPriority } from "./state/ready-rows.ts";
import { resultKey, type State } from "./state/state.ts";
import { payerOf, sizeOfRow, taskOverheadBytes } from "./state/stored-bytes.ts";
import { historyKeys } from "./state/task-history.ts";
import { RecordCursor } from "./state/task-record.ts";
import {
  creationKey,
  diagnosticCountsOf,
  failedBlockKeys,
  failureKeys,
} from "./state/time-indexes.ts";

/** Rows by key, as latin1 strings. */
export type Rows = ReadonlyMap<string, Uint8Array>;

const ownPrefixes: ReadonlySet<string> = new Set([
  prefixes.block,
  prefixes.payload,
  prefixes.id,
  prefixes.ready,
  prefixes.due,
  prefixes.retention,
  prefixes.result,
  prefixes.failed,
  prefixes.history,
  prefixes.failure,
  prefixes.index,
  prefixes.creation,
]);

/**
 * Returns the rows of blocks, payloads, indexes, results and modules as the store will hold them
 * after the next checkpoint. They are equal on all replicas at the same log index, whatever is
 * cached.
 * @param stored - all rows of the store
 */
export function exportRows(
  state: State,
  stored: Iterable<readonly [string, Uint8Array]>,
  registry: ModuleRegistry,
): Map<string, Uint8Array> {
  state.saveActive();
  const rows = new Map<string, Uint8Array>();
  const kept = new Set([...ownPrefixes, ...registry.rows.map(({ prefix }) => prefix)]);
  for (const [key, value] of stored) {
    if (kept.has(key.charAt(0))) rows.set(key, value);
  }
  state.overlay.forRange("", "\xff", (key, value) => {
    if (value === null) rows.delete(key);
    else rows.set(key, value);
  });
  for (const block of state.blocks.values()) {
    const row = encodedBlock(block);
    const key = prefixes.block + block.key;
    if (block.saved && !block.dirty && !state.overlay.isFrozen) {
      const before = rows.get(key);
      assert(
        before !== undefined && row.equals(before),
        "a clean block matches its row",
        block.count,
      );
    }
    rows.set(key, row);
  }
  return new Map([...rows].sort(([a], [b]) => (a < b ? -1 : 1)));
}

function encodedBlock(block: TaskBlock): Buffer {
  const out = new ByteWriter(256);
  encodeBlock(out, block);
  return out.finish();
}

/** @throws InvariantError for the first invariant that is violated */
export function checkInvariants(state: State, rows: Rows, registry: ModuleRegistry): void {
  const wanted = new Set<string>();
  const blocks: TaskBlock[] = [];
  const counts = new Map<number, Counts>();
  for (const queue of state.queues.values()) counts.set(queue.id, new Counts());
  for (const [key, value] of rows) {
    if (!key.startsWith(prefixes.block)) continue;
    const row = asBuffer(value);
    const block = decodeBlock(key.slice(1), row, (id) => state.queues.get(id));
    assert(block.live > 0, "a stored block has live tasks", key.length);
    blocks.push(block);
    wanted.add(key);
    wantRows(state, block, wanted);
    checkRecordsAndIds(block, rows, wanted);
    (counts.get(block.queue.id) as Counts).add(block);
  }
  for (const key of wanted) assert(rows.has(key), "a required row exists", nameOf(key));
  for (const key of rows.keys()) {
    const isOwn = ownPrefixes.has(key.charAt(0));
    assert(!isOwn || wanted.has(key), "a row without a task", nameOf(key));
  }
  for (const queue of state.queues.values()) {
    checkQueue(queue, counts.get(queue.id) as Counts);
    const held = state.activities.find(queue)?.leases.count ?? 0;
    // Leases from before the process started are not counted.
    assert(held >= 0 && held <= queue.leased, "leases counted by age", held, queue.leased);
    checkWindows(queue, rows);
  }
  checkDue(state, rows);
  for (const module of registry.modules) module.check?.(state, rows);
  checkStoredBytes(state, rows, blocks);
}

/** Checks each tenant's stored bytes against a recount of the rows. */
function checkStoredBytes({ stored }: State, rows: Rows, blocks: readonly TaskBlock[]): void {
  const counts = new TenantCounts();
  for (const block of blocks) counts.add(payerOf(block.queue), recountBlock(block, rows));
  const read = (key: string) => rows.get(key);
  for (const [key, row] of rows) {
    const owner = stored.owners[key.charCodeAt(0)]?.(key, read) ?? null;
    const tenant = owner === null ? undefined : stored.tenantOf(owner);
    if (tenant !== undefined) counts.add(tenant, sizeOfRow(key, row));
  }
  const tenants = stored.tenants();
  for (const name of tenants) {
    const bytes = stored.of(name);
    assert(bytes === counts.of(name), "stored bytes", name, bytes, counts.of(name));
  }
  assert(tenants.length === counts.tenants, "tenants with stored bytes", counts.tenants);
}

function recountBlock(block: TaskBlock, rows: Rows): number {
  const sizeOf = (key: string) => sizeOfRow(key, present(rows.get(key), "a task's row"));
  const results = new Map<number, number>();
  let bytes = sizeOf(block.payloadKey) + block.live * taskOverheadBytes;
  for (let i = 0; i < block.count; i++) {
    const number = Math.floor(block.get(col.RESULT, i) / 256);
    if (number > 0 && !results.has(number)) results.set(number, sizeOf(resultKey(number)));
    const result = results.get(number) ?? 0;
    assert(block.get(col.RESULT_BYTES, i) === result, "the size of a result row", i);
    const history = historyKeys(block, i).reduce((sum, key) => sum + sizeOf(key), 0);
    assert(block.getOptional(col.HISTORY_BYTES, i) === history, "the size of a history", i);
    bytes += history;
  }
  for (const size of results.values()) bytes += size;
  return bytes;
}

const diagnosticCounts = ["completed", "unindexed"] as const;

/** A queue's tasks by state, counted from its blocks. */
class Counts {
  readonly ready = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
  delayed = 0;
  waiting = 0;
  leased = 0;
  deadLetters = 0;
  ended = 0;
  completed = 0;
  failed = 0;
  unindexed = 0;

  add(block: TaskBlock): void {
    const more = diagnosticCountsOf(block);
    assert(more.untilMs <= block.queue.unindexedUntilMs, "time of unindexed tasks", more.untilMs);
    for (const name of diagnosticCounts) this[name] += more[name];
    for (const [priority, ready] of readyByPriority(block)) {
      this.ready[priority] = (this.ready[priority] as number) + ready;
    }
    this.delayed += block.countState(taskState.delayed);
    this.waiting += block.countState(taskState.waiting);
    this.leased += block.countState(taskState.leased);
    this.failed += block.countState(taskState.failed);
    this.deadLetters += block.countDeadLetters();
    for (const ended of doneStates) {
      this.ended += block.countState(ended);
    }
  }
}

/** Adds the keys of all rows that the block's tasks require. */
function wantRows(state: State, block: TaskBlock, wanted: Set<string>): void {
  if (block.eraseAt > 0) wanted.add(prefixes.retention + u48String(block.eraseAt) + block.key);
  for (let i = 0; i < block.count; i++) {
    const current = block.get(col.STATE, i);
    if (current === taskState.removed) {
      assertEmpty(block, i);
      continue;
    }
    checkTask(block, i, current);
    const hasReason = block.getOptional(col.FAILURE_REASON, i) > 0;
    assert(
      hasReason === (current === taskState.failed),
      "only a failed task has a reason",
      current,
    );
    const due = u48String(block.get(col.DUE, i)) + block.key;
    if (current === taskState.ready) {
      const priority = block.priorityOf(i);
      // Tasks with a key are in the ready list of their key queue.
      const listId = state.limiters.listIdOf(block.queue, priority, block.fairnessKeyOf(i));
      wanted.add(readyPrefix(listId, priority) + u64String(block.get(col.SEQ, i)));
    } else {
      wanted.add((isPending(current) ? prefixes.due : prefixes.retention) + due);
    }
    if (block.waitsForStart(i)) {
      wanted.add(prefixes.due + u48String(block.getOptional(col.START_BY, i)) + block.key);
    }
    if (current === taskState.failed) for (const key of failedBlockKeys(block)) wanted.add(key);
    if (block.isOrdered) wanted.add(creationKey("ordered", block));
    for (const key of [...historyKeys(block, i), ...failureKeys(block, i)]) wanted.add(key);
    const isIndexed = block.getOptional(col.INDEX_POSITION, i) > 0;
    assert(!isIndexed || block.queue.index !== null, "an indexed task's queue has an index", i);
    const [indexKey] = state.indexOf(block.queue)?.rowOf(block, i) ?? [];
    if (indexKey !== undefined) wanted.add(indexKey);
    const result = block.get(col.RESULT, i);
    if (result >= 256) wanted.add(resultKey(Math.floor(result / 256)));
  }
}

function checkRecordsAndIds(block: TaskBlock, rows: Rows, wanted: Set<string>): void {
  wanted.add(block.payloadKey);
  const records = rows.get(block.payloadKey);
  assert(records?.length === block.recordBytes, "a block has its records", block.recordBytes);
  const cursor = new RecordCursor(asBuffer(records));
  for (let i = 0; i < block.count; i++) {
    cursor.next();
    const isRemoved = block.get(col.STATE, i) === taskState.removed;
    const fairnessKey = isRemoved ? "" : cursor.fairnessKey();
    assert(block.fairnessKeyOf(i) === fairnessKey, "a task has the key of its record", i);
    if (isRemoved) {
      assert(cursor.maxAttempts === 0 || block.eraseAt > 0, "a removed task will be erased", i);
    } else if (block.ids !== null) {
      const [key, place] = idRowOf(block, i);
      const row = rows.get(key);
      assert(row !== undefined && place.equals(row), "an id leads to its task", nameOf(key));
      wanted.add(key);
    }
  }
}

function assertEmpty(block: TaskBlock, offset: number): void {
  for (let c = 0; c < block.width; c++) {
    assert(block.get(c, offset) === 0, "a removed task leaves nothing", c, block.get(c, offset));
  }
}

function checkTask(block: TaskBlock, offset: number, state: number): void {
  const attempts = block.get(col.ATTEMPTS, offset);
  assert(attempts >= 0 && attempts <= block.get(col.MAX_ATTEMPTS, offset), "attempts", attempts);
  const seq = block.get(col.SEQ, offset);
  const due = block.get(col.DUE, offset);
  if (state !== taskState.leased)
    assert(seq > 0 === (state === taskState.ready), "ready tasks have a sequence", state, seq);
  if (state === taskState.ready)
    assert(isResumedSeq(seq) === block.isResumed(offset), "only resumed tasks go first", seq);
  assert(due > 0 === (state !== taskState.ready), "only ready tasks have no due time", state, due);
  if (state === taskState.leased) {
    assert(attempts > 0 && block.get(col.TOKEN, offset) > 0, "a lease has a token", attempts);
  } else if (isPending(state) || state === taskState.ready) {
    assert(block.get(col.WORKER, offset) === 0, "only claimed tasks have a worker", state);
  }
  const worker = block.get(col.WORKER, offset);
  assert(worker <= block.workers.length, "worker", worker, block.workers.length);
}

function checkQueue(queue: Queue, counts: Counts): void {
  for (let p = 0; p < 10; p++) {
    assert(
      queue.ready[p] === counts.ready[p],
      "ready",
      queue.name,
      queue.ready[p],
      counts.ready[p],
    );
    const claimable = (queue.tenant.claimable[p] as Queue[]).includes(queue);
    const wanted = !queue.paused && queue.open[p] !== 0;
    assert(claimable === wanted, "claimable", queue.name, p, wanted);
  }
  assert(queue.delayed === counts.delayed, "delayed", queue.name, queue.delayed, counts.delayed);
  assert(queue.leased === counts.leased, "leased", queue.name, queue.leased, counts.leased);
  for (const name of ["waiting", "failed", "deadLetters"] as const) {
    assert(queue[name] === counts[name], name, queue.name, queue[name], counts[name]);
  }
  assert(queue.ended === counts.ended, "ended", queue.name, queue.ended, counts.ended);
  for (const name of diagnosticCounts) {
    assert(queue[name] === counts[name], name, queue.name, queue[name], counts[name]);
  }
}

/** Returns an unpacked copy of a packed list, and leaves the queue's list packed. */
function unpacked(queue: Queue, priority: number): ReadyList | null {
  const { packed } = queue;
  if (queue.takePacked(priority) === "") return null;
  queue.packed = packed;
  const list = new ReadyList(queue, priority, new ReadyWindows(), true);
  list.unpack(packed);
  return list;
}

/**
 * Checks that each ready window is a prefix of its list's rows, and all of them if it is complete.
 */
function checkWindows(queue: Queue, rows: Rows): void {
  for (let p = 0; p < 10; p++) {
    const list = queue.listOf(p) ?? unpacked(queue, p);
    if (!list) continue;
    const prefix = readyPrefix(queue.id, p);
    const keys = [...rows.keys()].filter((key) => key.startsWith(prefix));
    let found = 0;
    for (let i = 0; ; i++) {
      const segment = list.at(i);
      if (!segment) break;
      if (segment.gone) continue;
      const key = keys[found++];
      assert(key === prefix + u64String(segment.seq), "ready window", queue.name, p, segment.seq);
      const value = Buffer.from(rows.get(key) as Uint8Array).toString("latin1");
      assert(value.slice(6) === segment.blockKey, "ready row's block", queue.name, p);
      assert(readU48(value, 0) === segment.readyAt, "ready row's time", segment.readyAt);
    }
    if (list.complete) assert(found === keys.length, "complete list", found, keys.length);
  }
}

function checkDue(state: State, rows: Rows): void {
  const indexes = [
    [prefixes.due, state.due],
    [prefixes.due, state.wallDue],
    [prefixes.retention, state.retention],
  ] as const;
  for (const [prefix, index] of indexes) {
    const window = index.windowKeys();
    const keys = [...rows.keys()].filter((key) => key >= index.gte && key < index.lt);
    window.forEach((key, i) => {
      assert(keys[i] === key, "due window", prefix, i, nameOf(key));
    });
    if (index.complete) assert(window.length === keys.length, "complete index", window.length);
  }
}

/** Formats a row key for messages. */
function nameOf(key: string): string {
  const prefix = key.charAt(0);
  if (prefix === prefixes.ready)
    return `I ${readU32(key, 1)} ${key.charCodeAt(5)} ${readU64(key, 6)}`;
  if (prefix === prefixes.due || prefix === prefixes.retention)
    return `${prefix} ${readU48(key, 1)}`;
  return `${prefix} ${Buffer.from(key.slice(1), "latin1").toString("hex")}`;
}
