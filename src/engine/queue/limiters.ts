/**
 * The hooks through which limits, task keys and circuit breakers hold back ready tasks.
 * features/limits has the only implementation, so the calls stay monomorphic.
 *
 * Hooks that run per task are called only if `queue.limiter` is set or the task has a key. A queue
 * without limits, keys or breakers therefore pays one comparison with null.
 */
import type { QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { ActiveState } from "./active-state.ts";
import type { PoolLedger } from "./pools.ts";
import type { TaskBlock } from "./state/block.ts";
import type { Overlay } from "./state/overlay.ts";
import type { Queue } from "./state/queue.ts";
import type { ReadyList, ReadyWindows } from "./state/ready-list.ts";
import type { BlockSource, ClaimPlan, QueueWalker } from "./state/ready-walker.ts";

/** How a lease ended. `none`: the worker reported neither success nor failure. */
export type LeaseOutcome = "success" | "failure" | "none";

/** The part of a shard's state that limiters use. */
export interface LimiterHost extends BlockSource {
  readonly memory: PoolLedger;
  readonly slotsMax: number;
  readonly overlay: Overlay;
  readonly windows: ReadyWindows;
  readonly counters: { readonly timeMs: number };
  readonly home: { readonly shard: number; readonly shards: number };
  readonly events: { readyAdded(queue: Queue): void };
  wake(watched: object): void;
  activate(part: ActiveState): void;
  nextSeq(): number;
  readRow(key: string): Uint8Array | undefined;
  list(queue: Queue, priority: number): ReadyList;
}

export interface MissingLimit {
  readonly queue: Queue;
  readonly limit: string;
}

/** The limiters of all queues in one shard. */
export interface Limiters {
  /** The key queues in memory. A key queue is a (queue, priority, key) triple with tasks. */
  readonly keyQueueIds: { readonly size: number };

  /** Creates the key queue if it does not exist. Here and below, the key "" stands for none. */
  openKeyQueue(queue: Queue, priority: number, key: string): void;
  /** Returns the ready list of a key; null if the tasks are in the queue's own list. */
  listOf(queue: Queue, priority: number, key: string): ReadyList | null;
  /** Returns the id in the keys of a list's ready rows: that of its key queue or its queue. */
  listIdOf(queue: Queue, priority: number, key: string): number;
  /** Returns the walker that plans a claim's share of a queue that has a limiter. */
  createWalker(plan: ClaimPlan, queue: Queue, priority: number): QueueWalker;

  /** Records that tasks became ready (count > 0) or stopped being ready (count < 0). */
  readyChanged(block: TaskBlock, priority: number, key: string, count: number): void;
  /** Records that leases, also revoked ones, took (count > 0) or returned (count < 0) permits. */
  leasedChanged(of: Pick<TaskBlock, "queue" | "priority">, key: string, count: number): void;
  /**
   * Charges the claimed tasks of one ready row to the rate limits that apply to them.
   * @param offset - that of one of them
   */
  tasksStarted(block: TaskBlock, key: string, count: number, offset: number): void;
  /** Replaces the cost that a leased task was charged. A resumed task gets no refund. */
  correctCost(block: TaskBlock, offset: number, cost: number): void;
  /**
   * Lets a queue's own rate limit, if it has one, admit no start for this long, in place of any earlier delay.
   * @param resetsStarts - whether the starts so far no longer count
   */
  throttle(queue: Queue, delayMs: number, resetsStarts: boolean): void;
  /** Reports the outcome of a lease to the circuit breakers. */
  leaseEnded(queue: Queue, key: string, leaseToken: number, outcome: LeaseOutcome): void;
  /** Applies the limits, key weights and breaker rule in the queue's settings. */
  settingsChanged(queue: Queue): void;
  /** Returns the bytes that `settingsChanged` would add to the pools for these settings. */
  settingsGrowth(tenant: string, queue: Queue | undefined, settings: QueueSettings): number;
  /** Yields the names in queues' `limits` for which no limit is defined. */
  missingLimits(): Iterable<MissingLimit>;
  /** Records that the queue was paused or resumed, or that `Queue.awaitsPositions` has changed. */
  pauseChanged(queue: Queue): void;
  /** Gives up the permits allocated by other shards, because log entries may have been lost. */
  invalidateAllocations(): void;

  /** Called once at startup, after all rows are loaded. */
  loaded(): void;
  createRebuilder(): KeyQueueRebuilder;
}

/** Recounts the key queues of a damaged store from its blocks, for `quorumq recover`. */
export interface KeyQueueRebuilder {
  /** The prefixes of the rows to pass to `read`, in order. */
  readonly prefixes: readonly string[];
  /** The highest sequence number in the rows that were read. */
  readonly maxSeq: number;
  /** Reads an old row, so that its key queue keeps its id. Ignores a malformed row. */
  read(key: string, row: Buffer): void;
  /** Counts the tasks of a block that is kept. */
  count(block: TaskBlock): void;
  /** See `Limiters.listIdOf`. */
  listIdOf(queue: Queue, priority: number, key: string): number;
  /** Writes the new rows. Called after all blocks are counted. */
  write(put: (key: string, row: Uint8Array) => void): void;
}
