/** Plans which tasks a claim takes from one ready list, in FIFO order. Changes no state. */
import { assert } from "../../../common/base/assert.ts";
import type { ClaimCommand } from "../command.ts";
import type { Prefetch } from "../prefetch.ts";
import { isSuspect } from "../suspects.ts";
import { col, type TaskBlock } from "./block.ts";
import type { Queue } from "./queue.ts";
import type { ReadyList, Segment } from "./ready-list.ts";

/** The maximum bytes that a task adds to a response, besides its record and its queue's name. */
const responseOverheadBytes = 420;

/** The number of blocks to prefetch at once when one is missing. */
export const readAheadBlocks = 32;

/** Tasks of one ready row that a claim will take. */
export interface ClaimPick {
  readonly list: ReadyList;
  readonly segment: Segment;
  readonly block: TaskBlock;
  readonly offsets: number[];
}

export interface ClaimPlan {
  readonly command: ClaimCommand;
  readonly picks: ClaimPick[];
  /** Rows that must be loaded first. If there are any, the plan is discarded. */
  readonly prefetch: Prefetch[];
  /** The number of tasks that the claim may still take. */
  left: number;
  /** How many of them may come from limited queues (`Queue.isLimited`). */
  slotsLeft: number;
  bytes: number;
  /** Whether the next task does not fit: it exceeds the byte limit, or a suspect must be alone. */
  full: boolean;
  /** Whether the plan's only task is a suspect (suspects.ts). */
  hasSuspect: boolean;
  /** The queue whose suspect would have been the first task, but for `leavesSuspects`. */
  suspectQueue: Queue | null;
  /** The queue that was served last. */
  last: Queue | null;
  /** The priorities at which several queues have competed, with the queues and the one after which the next claim continues. */
  readonly rounds: { priority: number; queues: readonly Queue[]; last: Queue }[];
  /** The limiters' part of the plan; null if no queue so far has a limiter. */
  limited: LimitedPlan | null;
}

export interface LimitedPlan {
  /** Whether the claim has reached keys that are parked on disk. */
  readonly needsKeys: boolean;
  /** Brings up to `max` of them into memory, which invalidates the plan. Returns their number. */
  unparkKeys(max: number): number;
  hasUsedUp(queue: Queue): boolean;
  commit(): void;
}

export interface QueueWalker {
  /** Adds up to `count` tasks to the plan. Returns false if it cannot add any more. */
  take(plan: ClaimPlan, count: number): boolean;
}

export interface BlockSource {
  block(key: string): TaskBlock | undefined;
  isKnownAbsent(key: string): boolean;
  isFuture(dueMs: number): boolean;
}

/**
 * How far `expire` may lag before claims wait for it, in ms. Without this, the first task of an overloaded
 * queue would always have just missed its start.
 */
export const expiryLagMs = 1000;

export class ReadyListWalker implements QueueWalker {
  private readonly source: BlockSource;
  private readonly list: ReadyList;
  private index = 0;
  private offset = 0;
  private pick: ClaimPick | null = null;

  constructor(source: BlockSource, list: ReadyList) {
    this.source = source;
    this.list = list;
  }

  take(plan: ClaimPlan, count: number): boolean {
    let left = count;
    while (left > 0) {
      const segment = this.list.at(this.index);
      if (!segment) {
        if (!this.list.complete) plan.prefetch.push({ kind: "ready", list: this.list });
        return false;
      }
      const block = segment.gone
        ? undefined
        : (this.pick?.block ?? this.source.block(segment.blockKey));
      if (!segment.gone && !block) {
        this.prefetchBlocks(plan, readAheadBlocks);
        return false;
      }
      const offset = block ? block.findReady(segment.seq, Math.max(this.offset, segment.from)) : -1;
      if (!block || offset < 0) {
        this.index++;
        this.offset = 0;
        this.pick = null;
        continue;
      }
      if (!this.add(plan, segment, block, offset)) return false;
      left--;
    }
    return true;
  }

  /** Adds one task to the plan. Returns false if it does not fit. */
  protected add(plan: ClaimPlan, segment: Segment, block: TaskBlock, offset: number): boolean {
    if (block.hasOptionalColumns && this.isStale(block, offset)) {
      plan.full = true;
      return false;
    }
    const size = block.get(col.SIZE, offset) + responseOverheadBytes + 2 * block.queue.name.length;
    const runsAlone = block.hasOptionalColumns && isSuspect(block, offset);
    const isApart = runsAlone || plan.hasSuspect;
    if (plan.bytes > 0 && (isApart || plan.bytes + size > plan.command.bytesMax)) {
      plan.full = true;
      return false;
    }
    if (runsAlone && plan.command.leavesSuspects) {
      plan.suspectQueue = block.queue;
      plan.full = true;
      return false;
    }
    plan.hasSuspect = runsAlone;
    plan.bytes += size;
    plan.left--;
    plan.last = block.queue;
    if (this.pick) this.pick.offsets.push(offset);
    else {
      this.pick = { list: this.list, segment, block, offsets: [offset] };
      plan.picks.push(this.pick);
    }
    this.offset = offset + 1;
    return true;
  }

  /** After an outage, `expire` needs many commands to reach all tasks that have missed their start. */
  private isStale(block: TaskBlock, offset: number): boolean {
    if (!block.waitsForStart(offset)) return false;
    return !this.source.isFuture(block.getOptional(col.START_BY, offset) + expiryLagMs);
  }

  /** Requests whatever the list's first task needs in memory. */
  prefetchFirst(plan: ClaimPlan): void {
    if (this.list.at(0)) this.prefetchBlocks(plan, 1);
    else if (!this.list.complete) plan.prefetch.push({ kind: "ready", list: this.list });
  }

  private prefetchBlocks(plan: ClaimPlan, max: number): void {
    for (let i = this.index; i < this.index + max; i++) {
      const segment = this.list.at(i);
      if (!segment) break;
      if (!segment.gone && !this.source.block(segment.blockKey)) {
        const absent = this.source.isKnownAbsent(segment.blockKey);
        assert(!absent, "a ready row points to a block", this.list.queue.id, segment.seq);
        // The lists of several keys may point to the same block.
        const key = segment.blockKey;
        if (!plan.prefetch.some((need) => need.kind === "block" && need.key === key))
          plan.prefetch.push({ kind: "block", key });
      }
    }
  }
}
