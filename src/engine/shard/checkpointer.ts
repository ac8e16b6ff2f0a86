/**
 * Schedules checkpoints and evicts cached rows after them. A checkpoint is due after a number of
 * changed rows, bytes or milliseconds (base/constants). It is written in the background, beside the
 * commits of later entries. Only one is in flight, because the overlay has one frozen generation.
 */

import type { LogIndex } from "../../common/base/brand.ts";
import { asBuffer, ByteWriter } from "../../common/base/bytes.ts";
import type { ShardBudget } from "../../common/base/constants/budget.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type { TaskBlock } from "../queue/state/block.ts";
import { prefixes } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import type { KvBatch } from "../storage/kv.ts";
import { type AppliedPoint, evictBlocks, evictFinished, putCheckpoint } from "./checkpoint.ts";
import { isReadDirectly, type PayloadCache } from "./record-reader.ts";

export interface CheckpointerDeps extends Pick<Effects, "clock" | "timers"> {
  readonly state: State;
  readonly payloads: PayloadCache;
  readonly budget: Pick<ShardBudget, "overlayBytes" | "windowBytes">;
  /** Returns the applied position if the state is at an entry boundary, otherwise null. */
  readonly boundary: () => AppliedPoint | null;
  /** Adds the log compaction that the checkpoint allows to its batch. */
  readonly compactLog: (batch: KvBatch, applied: LogIndex) => void;
  /** Returns whether the log retains saved entries, and if so, whether a replica still needs all. */
  readonly retainedLog: () => "none" | "needed" | "unneeded";
  /** Called when a checkpoint is durable. */
  readonly saved: () => void;
  /** Resumes applying if it was waiting for a checkpoint. */
  readonly resume: () => void;
  /** Calls `fill` with a batch now, and `done` when that is durable. */
  readonly write: (fill: (batch: KvBatch) => void, done: () => void) => void;
}

/** Ready lists scanned between two clock reads, at most 1 ms. */
const evictScanBatch = 256;
/** The time budget for evicting ready lists, ms. */
const evictMs = 0.5;

export class Checkpointer {
  /** Whether a checkpoint used most of this event-loop iteration; applying waits for the next. */
  usedIteration = false;
  private readonly deps: CheckpointerDeps;
  private readonly scratch = new ByteWriter(16 * 1024);
  /** Moving average of the time per row over recent large checkpoints, ms; 0 if unknown. */
  private msPerOp = 0;
  private generation = 1;
  private durableGeneration = 0;
  /** The blocks of the last durable checkpoint, until the finished ones have been evicted. */
  private savedBlocks: readonly TaskBlock[] | null = null;
  private inFlight = false;
  private firstChangeMs = -1;
  /** Whether a checkpoint was requested although no row may have changed. */
  private isRequested = false;
  private timer: TimerHandle | null = null;
  private trimTimer: TimerHandle | null = null;
  private isStopped = false;

  constructor(deps: CheckpointerDeps) {
    this.deps = deps;
  }

  /** The approximate size of the rows that are not in a checkpoint yet, bytes. */
  get unsavedBytes(): number {
    return this.deps.state.overlay.bytes + this.deps.state.dirtyBytes;
  }

  /** The number of rows to write. Twenty tasks of a dirty block cost about as much as one row. */
  private get unsavedOps(): number {
    const { overlay, dirtyBlocks, dirtyTasks, dirtyQueues, active } = this.deps.state;
    let rows = overlay.ops + dirtyBlocks.length + dirtyQueues.size;
    for (const { unsavedRows = 0 } of active) rows += unsavedRows;
    return rows + dirtyTasks / 20;
  }

  /**
   * Whether too much is unsaved while the next checkpoint waits for the previous one. Proposing
   * and applying pause in that case.
   */
  get isOverfull(): boolean {
    if (!this.inFlight) return false;
    return this.unsavedBytes > this.deps.budget.overlayBytes || this.unsavedOps > this.opsMax;
  }

  /** The number of rows that can be assembled within a checkpoint's time budget. */
  private get opsMax(): number {
    const isSingleTenant = this.deps.state.tenants.size < 2;
    const max = isSingleTenant ? constants.checkpointOpsSingleTenant : constants.checkpointOps;
    const putMs = isSingleTenant
      ? constants.checkpointPutMsSingleTenant
      : constants.checkpointPutMs;
    return Math.max(constants.checkpointOpsMin, Math.min(max, putMs / this.msPerOp));
  }

  /** Evicts cached rows and writes or schedules a checkpoint. Call after each apply slice. */
  poll(): void {
    const { state, clock, timers, budget } = this.deps;
    if (this.isStopped) return;
    // Never evict while a command is still loading its blocks, or it might never get all of them.
    if (this.deps.boundary()) {
      if (this.savedBlocks) {
        evictFinished(state, this.savedBlocks, budget.windowBytes, this.durableGeneration);
        this.savedBlocks = null;
      }
      if (state.blockBytes > budget.windowBytes) {
        evictBlocks(state, budget.windowBytes * 0.9, this.durableGeneration);
      }
      if (state.windows.isTight) this.evictLists();
    }
    this.scheduleLogTrim();
    if (this.unsavedOps === 0 && !this.isRequested && !this.isDue) return;
    if (this.firstChangeMs < 0) this.firstChangeMs = clock.monotonicMs();
    if (this.isDue) {
      this.write();
      return;
    }
    this.timer ??= timers.after(constants.checkpointMs, () => {
      this.timer = null;
      this.poll();
    });
  }

  /** Evicts ready lists within a time budget, which is ignored when far over the memory limit. */
  private evictLists(): void {
    const { clock, state } = this.deps;
    const { windows } = state;
    const untilMs = clock.monotonicMs() + evictMs;
    const isUrgent = () => windows.rows > 2 * windows.rowsMax;
    do windows.evict(windows.rowsMax, evictScanBatch);
    while (isUrgent() || (windows.isTight && clock.monotonicMs() < untilMs));
  }

  /**
   * Requests a checkpoint even if no row has changed, for example after a membership change. Call
   * it while applying, so that `poll` follows.
   */
  request(): void {
    this.isRequested = true;
  }

  /** Whether `poll` would write a checkpoint now. */
  get isDue(): boolean {
    // There is no boundary inside an entry. The slice that finishes the entry checks again.
    if (this.inFlight || !this.deps.boundary()) return false;
    const { clock, state } = this.deps;
    return (
      this.unsavedOps >= this.opsMax ||
      state.openBlocks.awaitsCheckpoint ||
      state.lastingRows >= constants.checkpointLongLivedRows ||
      this.unsavedBytes >= constants.checkpointBytes ||
      (this.firstChangeMs >= 0 &&
        clock.monotonicMs() - this.firstChangeMs >= constants.checkpointMs)
    );
  }

  private write(): void {
    const { generation } = this;
    this.deps.write(
      (batch) => this.put(batch),
      () => this.durable(generation),
    );
  }

  /** Adds a checkpoint to the batch, due or not, unless one is in flight or an entry is being applied. */
  put(batch: KvBatch): void {
    const applied = this.inFlight ? null : this.deps.boundary();
    if (!applied) return;
    const { state, clock, timers } = this.deps;
    const fromMs = clock.monotonicMs();
    const ops = this.unsavedOps;
    const generation = this.generation++;
    this.inFlight = true;
    this.firstChangeMs = -1;
    this.isRequested = false;
    putCheckpoint(state, batch, applied, generation, this.scratch);
    this.deps.compactLog(batch, applied.index as LogIndex);
    const tookMs = clock.monotonicMs() - fromMs;
    if (ops >= constants.checkpointOpsMin) {
      const before = this.msPerOp || tookMs / ops;
      this.msPerOp = (3 * before + tookMs / ops) / 4;
    }
    if (tookMs > constants.shardYieldMs) {
      this.usedIteration = true;
      timers.soon(() => {
        this.usedIteration = false;
      });
    }
  }

  private durable(generation: number): void {
    const { state, payloads } = this.deps;
    this.inFlight = false;
    this.durableGeneration = generation;
    state.overlay.forFrozenPuts(prefixes.payload, (key, records) => {
      const block = state.block(key.slice(1));
      if (block && !isReadDirectly(block)) payloads.put(key, asBuffer(records));
      else payloads.drop(key);
    });
    state.overlay.thaw();
    this.savedBlocks = state.savingBlocks;
    if (!state.overlay.isFrozen) state.savingBlocks = [];
    this.deps.saved();
    this.deps.resume();
    this.poll();
  }

  /** Without further changes, the entries that were kept for followers would stay on disk. */
  private scheduleLogTrim(): void {
    const { timers, retainedLog } = this.deps;
    if (this.trimTimer !== null || retainedLog() === "none") return;
    this.trimTimer = timers.after(constants.logTrimMs, () => {
      this.trimTimer = null;
      if (retainedLog() === "unneeded") this.request();
      this.poll();
    });
  }

  stop(): void {
    this.isStopped = true;
    this.trimTimer?.cancel();
    this.timer?.cancel();
    this.timer = null;
  }
}
