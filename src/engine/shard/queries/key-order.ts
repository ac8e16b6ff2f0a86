/**
 * Finds tasks for an action that takes several commands, in an order that keeps that of ordered keys.
 * Workers run between the commands.
 *
 * - A retried task takes the last position of its key, so a retry takes the oldest tasks first.
 * - When a task is canceled or purged, the next one of its key may run. So these take the last
 *   positions first, and no task starts whose predecessors were skipped.
 *
 * A scan has up to two passes, one of them for the tasks without an order. Its position is the number of
 * the pass, followed by the position within it.
 *
 * A task that gets its position between these passes would be missed. So while a queue awaits positions,
 * a removal has one pass of its own over the blocks, newest first. It starts over when that changes.
 * An adoption may also begin and end between two pages, so a removal's position starts with the number
 * of the last one, and is void after another.
 */

import { asBuffer } from "../../../common/base/bytes.ts";
import { blockKeyBytes } from "../../../common/base/task/id.ts";
import { col, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { endOfPrefix, prefixes, u32String, u48String } from "../../queue/state/keys.ts";
import { creationSections } from "../../queue/state/time-indexes.ts";
import {
  blockFilterOf,
  readBlock,
  readKeys,
  refOf,
  type Scan,
  type ScanBounds,
  type ScanFilter,
  scanTasks,
  selects,
  TaskMatcher,
  type TaskRef,
} from "./listing.ts";
import { keysDescending } from "./newest-sources.ts";
import type { ShardData } from "./query.ts";
import { findBlock } from "./task-reads.ts";

/** Rows that each name some tasks of a block. A queue id u32 follows any prefix but that of blocks. */
interface BlockIndex {
  readonly prefix: string;
  readonly isDescending: boolean;
  /** Returns undefined if the row is gone. */
  blockKeyOf(rowKey: string): string | undefined;
  /** In ascending order. */
  offsetsOf(rowKey: string, block: TaskBlock): number[];
}

type Pass = (bounds: ScanBounds) => Promise<Scan>;

const newestPass = String.fromCharCode(2);

function awaitsPositions({ state }: ShardData, filter: ScanFilter): boolean {
  const wanted = blockFilterOf(state, filter);
  if (!wanted) return false;
  const queues = wanted.queue ? [wanted.queue] : [...wanted.tenant.queues.values()];
  return queues.some((queue) => queue.awaitsPositions && wanted.mayHold(queue));
}

function lastAdoptionOf({ state }: ShardData, filter: ScanFilter): string {
  const wanted = blockFilterOf(state, filter);
  let last = 0;
  for (const queue of wanted?.queue ? [wanted.queue] : (wanted?.tenant.queues.values() ?? []))
    last = Math.max(last, queue.lastAdoption);
  return u48String(last);
}

/** Returns the first tasks that match the filter, in the order that its action needs. */
export async function scanInKeyOrder(
  shard: ShardData,
  filter: ScanFilter,
  bounds: ScanBounds,
): Promise<Scan> {
  if (filter.action === "retry") return scanPasses(shard, filter, bounds);
  const adoption = lastAdoptionOf(shard, filter);
  const after = bounds.after.startsWith(adoption) ? bounds.after.slice(adoption.length) : "";
  const scan = awaitsPositions(shard, filter) ? scanNewest : scanPasses;
  const { refs, end } = await scan(shard, filter, { ...bounds, after });
  if (lastAdoptionOf(shard, filter) !== adoption) return { refs: [], end: adoption };
  return { refs, end: end && adoption + end };
}

async function scanNewest(shard: ShardData, filter: ScanFilter, bounds: ScanBounds): Promise<Scan> {
  const after = bounds.after.startsWith(newestPass) ? bounds.after.slice(1) : "";
  const newest = { ...creationIndex(prefixes.block), isDescending: true };
  const { refs, end } = await scanIndex(shard, filter, { ...bounds, after }, newest);
  return { refs, end: end && newestPass + end };
}

async function scanPasses(shard: ShardData, filter: ScanFilter, bounds: ScanBounds): Promise<Scan> {
  const refs: TaskRef[] = [];
  const position = bounds.after.startsWith(newestPass) ? "" : bounds.after;
  const first = position.charCodeAt(0) || 0;
  for (const [number, pass] of passesOf(shard, filter).entries()) {
    if (number < first) continue;
    const after = number === first ? position.slice(1) : "";
    const scan = await pass({ ...bounds, after, limit: bounds.limit - refs.length });
    refs.push(...scan.refs);
    if (scan.end !== null) return { refs, end: String.fromCharCode(number) + scan.end };
  }
  return { refs, end: null };
}

/** Sorts tasks that a caller has named, as a scan for their removal would find them. */
export function inRemovalOrder(shard: ShardData, refs: readonly TaskRef[]): TaskRef[] {
  const blocks = new Map<string, TaskBlock | null>();
  const found = refs.map((ref) => {
    const { blockKey, offset } = shard.state.ids.locate(ref);
    if (!blocks.has(blockKey)) blocks.set(blockKey, findBlock(shard, blockKey));
    const block = blocks.get(blockKey);
    const position = block && offset < block.count ? block.getOptional(col.POSITION, offset) : 0;
    // Tasks that were created together share a position.
    return { ref, position, offset: position > 0 ? offset : 0 };
  });
  return found.sort((a, b) => b.position - a.position || b.offset - a.offset).map(({ ref }) => ref);
}

function passesOf(shard: ShardData, filter: ScanFilter): Pass[] {
  const { state } = shard;
  const byBlock =
    (skips?: (block: TaskBlock, offset: number) => boolean): Pass =>
    (bounds) =>
      scanTasks(shard, filter, bounds, skips);
  const byIndex =
    (index: BlockIndex): Pass =>
    (bounds) =>
      scanIndex(shard, filter, bounds, index);
  if (filter.action === "retry") {
    const isFailedOnly = blockFilterOf(state, filter)?.states === 1 << taskState.failed;
    if (isFailedOnly) return [byIndex(creationIndex(creationSections.failed))];
    return [
      byBlock(({ isOrdered }) => isOrdered),
      byIndex(creationIndex(creationSections.ordered)),
    ];
  }
  const prefix = state.holds.positionPrefix;
  // Only the head of a key can be ready, and the others that may start next are delayed.
  if (prefix === null || (filter.states & (1 << taskState.delayed)) === 0) return [byBlock()];
  const positions: BlockIndex = {
    prefix,
    isDescending: true,
    blockKeyOf(rowKey) {
      const row = state.readRow(rowKey);
      return row && asBuffer(row).toString("latin1");
    },
    offsetsOf: (rowKey, block) => state.holds.offsetsAt(rowKey, block),
  };
  return [byIndex(positions), byBlock((block, i) => block.getOptional(col.POSITION, i) > 0)];
}

function creationIndex(prefix: string): BlockIndex {
  return {
    prefix,
    isDescending: false,
    blockKeyOf: (rowKey) => rowKey.slice(-blockKeyBytes),
    offsetsOf: (_, { count }) => Array.from({ length: count }, (__, offset) => offset),
  };
}

/** A position is the key of a row, followed by the last offset that has been examined. */
async function scanIndex(
  shard: ShardData,
  filter: ScanFilter,
  { after, limit, rows }: ScanBounds,
  index: BlockIndex,
): Promise<Scan> {
  const refs: TaskRef[] = [];
  const wanted = blockFilterOf(shard.state, filter);
  if (!wanted) return { refs, end: null };
  const matcher = TaskMatcher.of(shard, filter);
  const { isDescending } = index;
  const queue = index.prefix === prefixes.block ? null : wanted.queue;
  const prefix = index.prefix + (queue ? u32String(queue.id) : "");
  const rowKeys = isDescending
    ? keysDescending(shard, prefix, after || endOfPrefix(prefix))
    : keysAscending(shard, after.slice(0, -1) || prefix, endOfPrefix(prefix));
  const isNew = (position: string) =>
    after === "" || (isDescending ? position < after : position > after);
  let rowsLeft = rows;
  for await (const rowKey of rowKeys) {
    const blockKey = index.blockKeyOf(rowKey);
    const block = blockKey === undefined ? undefined : readBlock(shard, blockKey, wanted);
    if (block) {
      const candidates = () =>
        index
          .offsetsOf(rowKey, block)
          .filter((offset) => selects(shard.state, wanted, block, offset))
          .map((offset) => refOf(shard, block, offset, rowKey + String.fromCharCode(offset)))
          .filter(({ position }) => isNew(position as string));
      const found = matcher ? await matcher.select(block, candidates) : candidates();
      for (const ref of isDescending ? found.toReversed() : found) {
        if (refs.push(ref) === limit) return { refs, end: ref.position as string };
      }
    }
    if (rowsLeft-- <= 0 || matcher?.isSpent)
      return { refs, end: rowKey + (isDescending ? "\0" : "\xff") };
  }
  return { refs, end: null };
}

async function* keysAscending(shard: ShardData, from: string, lt: string): AsyncIterable<string> {
  for (let gte = from; gte < lt;) {
    const { keys, end } = await readKeys(shard, gte, lt);
    yield* [...keys].sort();
    gte = end;
  }
}
