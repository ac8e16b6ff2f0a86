/**
 * Gives positions to the tasks that are unfinished when their queue becomes ordered. A leader job does
 * this in two phases, so that other queues need no index for it:
 *
 * 1. `scan` reads the shard's blocks, and lists those of the queue in rows that sort newest first. A task
 *    that a retry has put last in its key has a row of its own, which sorts by that retry.
 * 2. `adopt` consumes these rows, and puts each block before the first position of its keys.
 *
 * New tasks take the last position meanwhile. No task of the queue starts until the job is done
 * (`Queue.awaitsPositions`).
 */
import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { blockKeyBytes } from "../../../common/base/task/id.ts";
import { holdsTasks, type QueueSettings } from "../../../common/base/task/queue-settings.ts";
import {
  type BlockRebuilder,
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type PutRow,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import {
  col,
  isUnfinishedState,
  never,
  type TaskBlock,
  taskState,
  untilItsTurn,
} from "../../../engine/queue/state/block.ts";
import { decodeBlock, queueIdInRow } from "../../../engine/queue/state/block-codec.ts";
import {
  prefixes,
  readU32,
  readU48,
  u32String,
  u48String,
} from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import { type RowRange, rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { operations, Transition } from "../../../engine/queue/transition.ts";
import {
  type Adoption,
  adoptions,
  adoptionsOf,
  blocksSince,
  firstOf,
  keyOrderOf,
  type OrderedKey,
  takesPosition,
} from "./state.ts";

/** Followed by a queue id u32. The value is an `Adoption`. */
const adoptionPrefix = "<";
/** See `listedKey`. The value is empty. */
const listPrefix = ">";

const adoptionRow = recordOf<Adoption>({
  sinceMs: field.varint,
  firstArrival: field.varint,
  isScanning: field.bool,
  cursor: field.latin1,
});

const atStart = { isScanning: true, cursor: "" };
const noValue = Buffer.alloc(0);
const u48Max = 2 ** 48 - 1;

const arrivalOf = (block: TaskBlock, offset: number) =>
  block.getOptional(col.RETRY_ARRIVAL, offset) || block.arrival;

function listedKey(queueId: number, arrival: number, blockKey: string): string {
  return listPrefix + u32String(queueId) + u48String(u48Max - arrival) + blockKey;
}

const arrivalIn = (rowKey: string) => u48Max - readU48(rowKey, listPrefix.length + 4);

/** @param adoption - null ends it */
function setAdoption(state: State, queueId: number, adoption: Adoption | null): void {
  const rowKey = adoptionPrefix + u32String(queueId);
  // The leader job takes the first queue, so that they take turns.
  const existed = adoptionsOf(state).delete(queueId);
  if (adoption) {
    adoptionsOf(state).set(queueId, adoption);
    state.overlay.replace(rowKey, encodeRow(adoptionRow, adoption));
  } else if (existed) state.overlay.remove(rowKey);
  const queue = state.queues.get(queueId);
  if (!queue) return;
  queue.awaitsPositions = adoption !== null && holdsTasks(queue.settings);
  state.limiters.pauseChanged(queue);
}

function settingsChanged(state: State, queue: Queue, before: QueueSettings | null): void {
  const isOrdered = holdsTasks(queue.settings);
  if (isOrdered === holdsTasks(before)) return;
  // If the setting is taken back, the job goes on to remove its rows.
  const running = adoptionsOf(state).get(queue.id) ?? null;
  const starts = isOrdered && (running !== null || queue.storedTasks > queue.failed);
  if (starts) queue.lastAdoption = state.nextSeq();
  const next = { sinceMs: state.counters.timeMs, firstArrival: queue.lastAdoption, ...atStart };
  setAdoption(state, queue.id, starts ? next : running);
}

/** Returns whether a task would have a position if it had got one at the time of the change. */
function needsPosition(block: TaskBlock, offset: number, adoption: Adoption): boolean {
  if (block.fairnessKeyOf(offset) === "") return false;
  if (arrivalOf(block, offset) >= adoption.firstArrival) return false;
  // It stays among the others if `ordered` was turned off too briefly to release it.
  if (block.getOptional(col.POSITION, offset) > 0) return true;
  return isUnfinishedState(block.get(col.STATE, offset)) || blocksSince(block, offset, adoption);
}

function offsetsToAdopt(block: TaskBlock, adoption: Adoption): number[] {
  const offsets = Array.from({ length: block.count }, (_, offset) => offset);
  return offsets.filter((offset) => needsPosition(block, offset, adoption));
}

function hold(state: State, block: TaskBlock, offsets: readonly number[]): void {
  const transition = new Transition(state, block);
  for (const offset of offsets) {
    if (block.get(col.STATE, offset) === taskState.ready)
      transition.move(operations.recall, offset, taskState.delayed, untilItsTurn);
  }
  transition.commit();
}

function holdHead(state: State, ordered: OrderedKey): void {
  const block = keyOrderOf(state).loadFirstBlock(ordered);
  const head = block ? firstOf(block, ordered) : -1;
  if (block && head >= 0) hold(state, block, [head]);
}

/** A failed task that blocks its key must not expire. */
function retainFailed(state: State, block: TaskBlock, offsets: readonly number[]): void {
  const transition = new Transition(state, block);
  for (const offset of offsets)
    if (block.get(col.STATE, offset) === taskState.failed) transition.setDue(offset, never);
  transition.commit();
}

function adoptBlock(state: State, block: TaskBlock, adopted: readonly number[]): void {
  const order = keyOrderOf(state);
  const byKey = new Map<string, number[]>();
  for (const offset of adopted) {
    if (!takesPosition(state, block, offset)) continue;
    const offsets = byKey.get(block.fairnessKeyOf(offset)) ?? [];
    byKey.set(block.fairnessKeyOf(offset), offsets);
    offsets.push(offset);
  }
  for (const [key, offsets] of byKey) {
    const ordered = order.find(block.queue.id, key);
    if (ordered) holdHead(state, ordered);
    order.prepend(block, offsets, key);
    hold(state, block, offsets.slice(1));
    retainFailed(state, block, offsets);
  }
}

/** Continues the current phase of a queue's adoption. */
export interface AdoptTasksCommand {
  readonly kind: "adoptTasks";
  readonly queueId: number;
  /** The number of blocks to scan or rows to list, or of tasks after which it adopts no further block. */
  readonly limit: number;
}

function rangeOf(state: State, { queueId, limit }: AdoptTasksCommand, adoption: Adoption) {
  const prefix = adoption.isScanning ? prefixes.block : listPrefix + u32String(queueId);
  return rangeAfter(state.overlay, prefix, adoption.cursor, limit);
}

function loadedKeys(state: State, range: RowRange): string[] {
  return rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
}

/** Returns the keys of the blocks in a range, in order. The overlay lacks those that are unsaved. */
function blockKeysIn(state: State, range: RowRange): string[] {
  const keys = new Set(loadedKeys(state, range).map((rowKey) => rowKey.slice(1)));
  const first = range.gte.slice(1);
  for (const blocks of [state.dirtyBlocks, state.overlay.isFrozen ? state.savingBlocks : []])
    for (const { key, live } of blocks) if (live > 0 && key >= first) keys.add(key);
  return [...keys].sort();
}

/** Returns a block if it belongs to the queue, without keeping it in memory. */
function peekBlock(state: State, queue: Queue, key: string): TaskBlock | undefined {
  const block = state.block(key);
  if (block) return block.queue === queue ? block : undefined;
  const row = state.readRow(prefixes.block + key);
  if (!row || queueIdInRow(asBuffer(row)) !== queue.id) return undefined;
  return decodeBlock(key, asBuffer(row), () => queue);
}

function scan(state: State, command: AdoptTasksCommand, adoption: Adoption): Adoption {
  const { queueId, limit } = command;
  const scanned = { ...adoption, isScanning: false, cursor: "" };
  const queue = state.queues.get(queueId);
  if (!queue?.awaitsPositions) return scanned;
  const keys = blockKeysIn(state, rangeOf(state, command, adoption)).slice(0, limit);
  let left = limit;
  for (const key of keys) {
    const block = peekBlock(state, queue, key);
    const offsets = block && block.arrival > 0 ? offsetsToAdopt(block, adoption) : [];
    const arrivals = new Set(block && offsets.map((offset) => arrivalOf(block, offset)));
    for (const arrival of arrivals)
      state.overlay.replace(listedKey(queueId, arrival, key), noValue);
    left -= Math.max(1, arrivals.size);
    if (left <= 0) return { ...adoption, cursor: key };
  }
  return scanned;
}

/** Returns null if no block is left. */
function adopt(state: State, command: AdoptTasksCommand, adoption: Adoption): Adoption | null {
  const awaitsPositions = state.queues.get(command.queueId)?.awaitsPositions;
  let left = command.limit;
  let previous: TaskBlock | undefined;
  for (const rowKey of loadedKeys(state, rangeOf(state, command, adoption))) {
    state.overlay.remove(rowKey);
    const block = awaitsPositions ? state.loadBlock(rowKey.slice(-blockKeyBytes)) : undefined;
    // The block may have been removed since the scan, and its key used again.
    const all = block?.queue.id === command.queueId ? offsetsToAdopt(block, adoption) : [];
    const arrival = arrivalIn(rowKey);
    const offsets = block ? all.filter((offset) => arrivalOf(block, offset) === arrival) : [];
    if (block && offsets.length > 0) {
      adoptBlock(state, block, offsets);
      left -= block === previous ? offsets.length : block.count;
      previous = block;
    } else left--;
    if (left <= 0) return { ...adoption, cursor: rowKey.slice(listPrefix.length + 4) };
  }
  return null;
}

const adoptTasks: CommandType<AdoptTasksCommand, DoneResult> = {
  ...structCodec<AdoptTasksCommand>("adoptTasks", { queueId: field.varint, limit: field.varint }),
  number: 96,
  admission: "leader",
  result: doneCodec,
  prefetch(state, command) {
    const adoption = adoptionsOf(state).get(command.queueId);
    const range = adoption && rangeOf(state, command, adoption);
    return range && !state.loadedRanges.has(range.gte) ? [{ kind: "range", ...range }] : null;
  },
  apply(state, command) {
    const adoption = adoptionsOf(state).get(command.queueId);
    if (!adoption) return doneResult;
    const phase = adoption.isScanning ? scan : adopt;
    setAdoption(state, command.queueId, phase(state, command, adoption));
    return doneResult;
  },
};

const leaderJob: LeaderJob<AdoptTasksCommand> = {
  admission: "settle",
  watches: adoptionsOf,
  wait: (state) => (adoptionsOf(state).size > 0 ? 0 : Number.POSITIVE_INFINITY),
  command(state) {
    const [queueId = 0] = adoptionsOf(state).keys();
    const isScanning = adoptionsOf(state).get(queueId)?.isScanning;
    const limit = isScanning ? constants.adoptionScanBlocks : constants.adoptedTasksPerCommand;
    return { kind: "adoptTasks", queueId, limit };
  },
};

/** Starts an adoption in each ordered queue whose salvaged tasks lack positions, in case its row is lost. */
function createRebuilder(put: PutRow): BlockRebuilder {
  const queueIds = new Set<number>();
  let [sinceMs, firstArrival] = [0, 0];
  return {
    add(block) {
      firstArrival = Math.max(firstArrival, block.arrival + 1);
      for (let i = 0; holdsTasks(block.queue.settings) && i < block.count; i++) {
        firstArrival = Math.max(firstArrival, arrivalOf(block, i) + 1);
        sinceMs = Math.max(sinceMs, block.get(col.UPDATED, i));
        const hasNone = block.fairnessKeyOf(i) !== "" && block.getOptional(col.POSITION, i) === 0;
        if (hasNone && isUnfinishedState(block.get(col.STATE, i))) queueIds.add(block.queue.id);
      }
    },
    finish() {
      const row = encodeRow(adoptionRow, { sinceMs, firstArrival, ...atStart });
      for (const queueId of queueIds) put(adoptionPrefix + u32String(queueId), row);
    },
  };
}

export const adoptionModule = {
  commands: [adoptTasks],
  rows: [
    {
      prefix: adoptionPrefix,
      memory: adoptions.memory,
      load(state, key, row) {
        const queueId = readU32(key, 1);
        adoptionsOf(state).set(queueId, adoptionRow.read(new ByteReader(row)));
        const queue = state.queues.get(queueId);
        if (queue) queue.awaitsPositions = holdsTasks(queue.settings);
      },
      // Salvaged blocks may be older than the cursor, and the list is dropped.
      recover(key, row, put) {
        put(key, encodeRow(adoptionRow, { ...adoptionRow.read(new ByteReader(row)), ...atStart }));
      },
    },
    {
      prefix: listPrefix,
      storage: { boundedBy: "at most one per task, until the leader job is done" },
    },
  ],
  leaderJob,
  settingsChanged,
  createRebuilder,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    adoption: typeof adoptionModule;
  }
}
