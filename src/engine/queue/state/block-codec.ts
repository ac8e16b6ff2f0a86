/**
 * The row format of a block. A column whose values are all equal is stored as one number. The tasks
 * of most blocks change together, so a row takes about 60 bytes regardless of their number.
 *
 *   queue id u32, priority u8, count u16, created u48
 *   column count u8, flags u8 (1 repeatable, 2 ordered, 4 external ids)
 *   record bytes, erase time, last erased result row, arrival, prefetched ready time: varints
 *   rules sized (task-rules.ts), empty if there are none
 *   workers: count varint, each UTF-8 sized
 *   per column: mode u8 (0 all zero, 1 one varint for all, 2 one varint each), values
 *   if the tasks are keyed, for each: id 16, ms after the block's creation u16
 *   if each task has its own owner, for each: the owner's id, sized
 *   if the tasks have external ids, for each: that id, sized
 *   for each range of tasks with the same fairness key: offset u8, count - 1 u8, key latin1
 */

import { ByteReader, type ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { field } from "../../../common/base/codec.ts";
import { Slab } from "../../../common/base/slab.ts";
import { UnsupportedFormatError } from "../../../common/base/unsupported-format.ts";
import {
  type ColumnAllocator,
  columnCount,
  columnCountMax,
  isKeyedBlock,
  keyedItemBytes,
  TaskBlock,
  taskState,
} from "./block.ts";
import type { Queue } from "./queue.ts";
import { readRules } from "./task-rules.ts";

const modeZero = 0;
const modeUniform = 1;
const modeEach = 2;
const repeatableFlag = 1;
const orderedFlag = 2;
const externalIdsFlag = 4;
const keptIds = new Slab();

/** Appends a block's row. Equal blocks produce equal bytes, regardless of their history. */
export function encodeBlock(out: ByteWriter, block: TaskBlock): void {
  block.compactWorkers();
  out.u32(block.queue.id);
  out.u8(block.priority);
  out.u16(block.count);
  out.u48(block.createdAt);
  const columns = usedColumns(block);
  out.u8(columns);
  const flags = (block.isRepeatable ? repeatableFlag : 0) | (block.isOrdered ? orderedFlag : 0);
  out.u8(flags | (block.externalIds ? externalIdsFlag : 0));
  out.varint(block.recordBytes);
  out.varint(block.eraseAt);
  out.varint(block.erasedResultRow);
  out.varint(block.arrival);
  out.varint(block.prefetchedReadyAt);
  field.sizedOrNull.write(out, block.rules?.bytes ?? null);
  out.varint(block.workers.length);
  for (const worker of block.workers) out.utf8(worker);
  for (let c = 0; c < columns; c++) encodeColumn(out, block, c);
  if (block.ids) out.range(block.ids, 0, block.count * keyedItemBytes);
  if (block.ownerIds) for (const id of block.ownerIds) out.latin1(id);
  if (block.externalIds) for (const id of block.externalIds) out.latin1(id);
  if (block.fairnessKeys) encodeFairnessKeys(out, block.fairnessKeys);
}

function encodeFairnessKeys(out: ByteWriter, keys: readonly string[]): void {
  for (let from = 0, to = 1; from < keys.length; from = to++) {
    const key = keys[from] as string;
    while (to < keys.length && keys[to] === key) to++;
    if (key === "") continue;
    out.u8(from);
    out.u8(to - from - 1);
    out.latin1(key);
  }
}

/** Optional columns are written only if the block uses them. */
function usedColumns(block: TaskBlock): number {
  let columns = block.width;
  while (columns > columnCount && isZero(block, columns - 1)) columns--;
  return columns;
}

function isZero(block: TaskBlock, column: number): boolean {
  for (let i = 0; i < block.count; i++) if (block.get(column, i) !== 0) return false;
  return true;
}

function encodeColumn(out: ByteWriter, block: TaskBlock, column: number): void {
  const from = column * block.capacity;
  const { columns, count } = block;
  const first = columns[from] as number;
  let uniform = true;
  for (let i = 1; i < count; i++) {
    if (columns[from + i] !== first) {
      uniform = false;
      break;
    }
  }
  if (!uniform) {
    out.u8(modeEach);
    out.reserve(8 * count);
    for (let i = 0; i < count; i++) out.varint(columns[from + i] as number);
  } else if (first === 0) {
    out.u8(modeZero);
  } else {
    out.u8(modeUniform);
    out.varint(first);
  }
}

/**
 * Decodes a block's row.
 * @param allocator - allocates the columns of a block that will stay in memory
 * @throws DecodeError if the row is malformed
 */
export function decodeBlock(
  key: string,
  row: Buffer,
  queueById: (id: number) => Queue | undefined,
  allocator?: ColumnAllocator,
): TaskBlock {
  const input = new ByteReader(row);
  const queue = queueById(input.u32());
  if (!queue) throw new DecodeError("block of an unknown queue");
  const priority = input.u8();
  const count = input.u16();
  if (count < 1 || count > 256) throw new DecodeError(`block of ${count} tasks`);
  const createdAt = input.u48();
  const stored = input.u8();
  if (stored > columnCountMax) throw new UnsupportedFormatError(`block with ${stored} columns`);
  const flags = input.u8();
  const isRepeatable = (flags & repeatableFlag) !== 0;
  const recordBytes = input.varint();
  const eraseAt = input.varint();
  const erasedResultRow = input.varint();
  const arrival = input.varint();
  const prefetchedReadyAt = input.varint();
  const encodedRules = field.sizedOrNull.read(input);
  const rules = encodedRules && readRules(encodedRules);
  const workers: string[] = [];
  const workerCount = input.varint();
  for (let i = 0; i < workerCount; i++) workers.push(input.utf8());
  const columns =
    allocator && stored <= columnCount
      ? allocator.allocate(count)
      : new Float64Array(Math.max(columnCount, stored) * count);
  for (let c = 0; c < stored; c++) decodeColumn(input, columns, c * count, count);
  const ids = isKeyedBlock(key) ? keptIds.copy(input.bytes(count * keyedItemBytes)) : null;
  const block = new TaskBlock({
    key,
    count,
    capacity: count,
    queue,
    priority,
    createdAt,
    arrival,
    isRepeatable,
    rules,
    columns,
    ids,
    recordBytes,
  });
  if (block.ownerIds) for (let i = 0; i < count; i++) block.setOwnerId(i, input.latin1());
  if (flags & externalIdsFlag)
    for (let i = 0; i < count; i++) block.setExternalId(i, input.string(input.varint()));
  while (input.left > 0) {
    const [from, more, fairnessKey] = [input.u8(), input.u8(), input.latin1()];
    if (from + more >= count) throw new DecodeError(`fairness key of task ${from + more}`);
    for (let i = from; i <= from + more; i++) block.addFairnessKey(i, fairnessKey);
  }
  block.workers = workers;
  block.eraseAt = eraseAt;
  block.erasedResultRow = erasedResultRow;
  block.prefetchedReadyAt = prefetchedReadyAt;
  block.live = count - block.countState(taskState.removed);
  block.isOrdered = (flags & orderedFlag) !== 0;
  block.saved = true;
  return block;
}

export function queueIdInRow(row: Buffer): number {
  return new ByteReader(row).u32();
}

/**
 * Returns the states of a row's tasks as a bit mask. This costs 1% of decoding the block, so
 * listings use it to skip blocks.
 */
export function statesInRow(row: Buffer): number {
  const input = new ByteReader(row);
  input.bytes(5);
  const count = input.u16();
  input.bytes(8);
  for (let i = 0; i < 5; i++) input.varint();
  input.sized();
  for (let workers = input.varint(); workers > 0; workers--) input.sized();
  // The first column is STATE.
  const mode = input.u8();
  if (mode === modeZero) return 1;
  const values = mode === modeUniform ? 1 : count;
  let states = 0;
  for (let i = 0; i < values; i++) states |= 1 << input.varint();
  return states;
}

function decodeColumn(input: ByteReader, columns: Float64Array, from: number, count: number): void {
  const mode = input.u8();
  if (mode === modeZero) return;
  if (mode === modeUniform) {
    // For the few tasks of most blocks, a loop is faster than a call of `fill`.
    const value = input.varint();
    for (let i = 0; i < count; i++) columns[from + i] = value;
    return;
  }
  if (mode !== modeEach) throw new DecodeError(`column mode ${mode}`);
  for (let i = 0; i < count; i++) columns[from + i] = input.varint();
}
