/**
 * Lists a shard's tasks newest first: by finish time if only finished states are selected, and
 * otherwise by creation time. It merges the sources of newest-sources.ts, which defines positions.
 */

import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { col, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { readU48, u48String } from "../../queue/state/keys.ts";
import type { Queue } from "../../queue/state/queue.ts";
import { idTimeAheadMs, isIndexedByCreation } from "../../queue/state/time-indexes.ts";
import {
  type BlockFilter,
  blockFilterOf,
  readBlock,
  refOf,
  type Scan,
  type ScanBounds,
  type ScanFilter,
  selects,
  TaskMatcher,
  type TaskRef,
} from "./listing.ts";
import {
  creationSources,
  endOfList,
  failureSources,
  finishSources,
  type ListCandidate,
  type Source,
} from "./newest-sources.ts";
import type { Query, ShardData } from "./query.ts";

/** The candidates that one round takes from a source. Each may be a block of 256 tasks. */
const roundCandidates = 32;
/** The tasks that are kept of an unordered source if a filter may reject most of them. */
const filteredTasks = 4096;
/** The states that the index of failures covers. */
const failureStates = 1 << taskState.failed;
const unfinishedStates = (1 << taskState.completed) - 1;

/** A `ScanFilter` as JSON. The property names are wire names. */
export interface WireFilter extends Omit<ScanFilter, "allowed"> {
  readonly allowed: readonly string[] | null;
}

export interface NewestScan extends Scan {
  /** The position below which tasks may be missing, because a scan was truncated; "" = none. */
  readonly inexactBelow: string;
}

/** The refs have positions, which also are the values of `after` and `end`. */
export const newestQuery: Query<WireFilter & ScanBounds, NewestScan> = {
  name: "newest",
  run: scanNewest,
};

async function scanNewest(shard: ShardData, args: WireFilter & ScanBounds): Promise<NewestScan> {
  const filter = { ...args, allowed: args.allowed && new Set(args.allowed) };
  const wanted = blockFilterOf(shard.state, filter);
  if (!wanted) return { refs: [], end: null, inexactBelow: endOfList };
  const matcher = TaskMatcher.of(shard, filter);
  const walk = new NewestWalk(shard, wanted, {
    ...args,
    limit: matcher ? filteredTasks : args.limit,
  });
  const refs: TaskRef[] = [];
  for (let tasks = await walk.next(); tasks !== null; tasks = await walk.next()) {
    for (const group of groupByBlock(tasks)) {
      const { block, position } = group.at(-1) as PositionedTask;
      const ascending = () =>
        group.map((task) => refOf(shard, block, task.offset, task.position)).reverse();
      const matches = matcher ? await matcher.select(block, ascending) : ascending();
      for (const ref of matches.reverse()) {
        if (refs.push(ref) === args.limit)
          return { refs, end: ref.position as string, inexactBelow: walk.inexactBelow };
      }
      if (matcher?.isSpent) return { refs, end: position, inexactBelow: walk.inexactBelow };
    }
  }
  return { refs, end: walk.end, inexactBelow: walk.inexactBelow };
}

/** Groups consecutive tasks of one block with descending offsets. */
function* groupByBlock(tasks: readonly PositionedTask[]): Iterable<readonly PositionedTask[]> {
  let from = 0;
  for (const [i, { block, offset }] of tasks.entries()) {
    const next = tasks[i + 1];
    if (next?.block === block && next.offset < offset) continue;
    yield tasks.slice(from, i + 1);
    from = i + 1;
  }
}

export interface PositionedTask {
  readonly block: TaskBlock;
  readonly offset: number;
  readonly position: string;
}

/** Visits the tasks that a block filter selects, newest first. */
export class NewestWalk {
  /** See `NewestScan`. */
  inexactBelow = endOfList;
  private readonly shard: ShardData;
  private readonly wanted: BlockFilter;
  private readonly isByFinish: boolean;
  private readonly sources: readonly Source[];
  private readonly start: string;
  /** All tasks from this position on have been returned. */
  private before: string;
  /** The tasks that were found, but may be older than some that are not found yet. */
  private pending = new Map<string, PositionedTask>();
  private readonly pendingMax: number;
  /** Tasks below this position have been dropped from `pending`, so the walk ends there. */
  private cutoff = endOfList;
  private cutoffMs = 0;
  private rowsLeft: number;
  private readonly unorderedRows: number;

  /** @param bounds - `limit` is the number of tasks that are kept of an unordered source */
  constructor(shard: ShardData, wanted: BlockFilter, { after, limit, rows }: ScanBounds) {
    const { states, queue } = wanted;
    this.shard = shard;
    this.wanted = wanted;
    this.isByFinish = (states & unfinishedStates) === 0;
    this.start =
      after ||
      u48String(Math.ceil(Math.max(shard.now(), shard.state.counters.timeMs)) + idTimeAheadMs + 1);
    this.before = this.start;
    this.pendingMax = limit;
    this.rowsLeft = rows;
    this.unorderedRows = rows;
    const finished = (states & ~failureStates) === 0 ? failureSources : finishSources;
    const sourcesOf = this.isByFinish ? finished : creationSources;
    this.sources =
      queue && !mayHaveTasks(queue, states) ? [] : sourcesOf(shard, wanted, this.start);
  }

  /** The position at which another walk continues, or null if no tasks are left. */
  get end(): string | null {
    return this.before === endOfList ? null : this.before;
  }

  /** Returns the next tasks, possibly none; null at the end of the tasks or of the bounds. */
  async next(): Promise<PositionedTask[] | null> {
    if (this.before <= this.cutoff || (this.rowsLeft <= 0 && this.before < this.start)) return null;
    const source = this.highestSource();
    if (source?.isUnordered) await this.readUnordered(source);
    else if (source) this.rowsLeft -= await this.read(source);
    let reached = this.highestSource()?.floor ?? endOfList;
    if (reached < this.cutoff) reached = this.cutoff;
    if (reached >= this.before) return [];
    this.before = reached;
    const tasks = [...this.pending.values()].filter(({ position }) => position >= reached);
    for (const { position } of tasks) this.pending.delete(position);
    return tasks.sort(newestFirst);
  }

  private highestSource(): Source | undefined {
    let highest: Source | undefined;
    for (const source of this.sources)
      if (source.floor > (highest?.floor ?? endOfList)) highest = source;
    return highest;
  }

  private async readUnordered(source: Source): Promise<void> {
    for (let rows = 0; source.floor !== endOfList; rows += await this.read(source)) {
      if (rows < this.unorderedRows) continue;
      this.inexactBelow = source.floor;
      source.floor = endOfList;
      return;
    }
  }

  /** Adds the tasks of a source's next candidates, and returns the number of candidates. */
  private async read(source: Source): Promise<number> {
    const candidates: ListCandidate[] = [];
    while (candidates.length < roundCandidates && source.floor !== endOfList) {
      const { done, value } = await source.candidates.next();
      source.floor = done ? endOfList : value.floor;
      if (!done) candidates.push(value);
    }
    await this.shard.inSlices(this.wanted.tenant.name, this.add(candidates));
    return candidates.length;
  }

  private *add(candidates: readonly ListCandidate[]): Slices<void> {
    let block: TaskBlock | undefined;
    for (const { blockKey, offset } of candidates) {
      if (blockKey === null) continue;
      if (blockKey !== block?.key) block = readBlock(this.shard, blockKey, this.wanted);
      if (!block) continue;
      if (offset !== undefined) this.addTask(block, offset);
      else for (let i = 0; i < block.count; i++) this.addTask(block, i);
      if (this.pending.size > this.pendingMax + 256 * roundCandidates) this.dropOldest();
      yield;
    }
  }

  private addTask(block: TaskBlock, offset: number): void {
    if (!selects(this.shard.state, this.wanted, block, offset)) return;
    const timeMs = this.isByFinish ? block.get(col.UPDATED, offset) : creationMs(block, offset);
    if (timeMs < this.cutoffMs) return;
    const position = u48String(timeMs) + block.key + String.fromCharCode(offset, this.shard.id);
    if (position < this.before && position >= this.cutoff)
      this.pending.set(position, { block, offset, position });
  }

  private dropOldest(): void {
    const kept = [...this.pending.values()].sort(newestFirst).slice(0, this.pendingMax);
    this.pending = new Map(kept.map((task) => [task.position, task]));
    this.cutoff = (kept.at(-1) as PositionedTask).position;
    this.cutoffMs = readU48(this.cutoff, 0);
  }
}

function newestFirst(a: PositionedTask, b: PositionedTask): number {
  return a.position < b.position ? 1 : -1;
}

/** The time in a version 7 id decides, because the blocks are stored in its order. */
function creationMs(block: TaskBlock, offset: number): number {
  const isInKey = block.ids === null && isIndexedByCreation(block);
  return isInKey ? readU48(block.key, 0) : block.createdAtOf(offset);
}

/** Returns false if the queue's counts show that it has no task in any of the states. */
function mayHaveTasks(queue: Queue, states: number): boolean {
  const { delayed, waiting, readyTotal, leased, completed, failed, ended } = queue;
  const others = ended - completed;
  // In the order of `taskState`.
  const counts = [0, delayed, waiting, readyTotal, leased, completed, failed, others, others];
  return counts.some((count, state) => count > 0 && ((states >> state) & 1) === 1);
}
