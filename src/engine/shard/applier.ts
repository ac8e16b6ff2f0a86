/**
 * Applies committed entries in order: prefetches the rows of each command, applies it, and passes
 * the result to the local caller, if any. Work is done in time slices that yield to the event loop
 * between commands, so neither a long log nor a large entry blocks other work.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { beginEntry, Applier as QueueApplier } from "../queue/apply.ts";
import { EntryReader } from "../queue/command-codec.ts";
import type { Prefetch } from "../queue/prefetch.ts";
import type { Command, CommandResult, ModuleRegistry } from "../queue/registry.ts";
import type { State } from "../queue/state/state.ts";
import type { Entry } from "../raft/types.ts";
import type { Kv } from "../storage/kv.ts";
import type { AppliedPoint } from "./checkpoint.ts";
import { prefetchRows, type ReadAhead } from "./prefetch.ts";
import { failWithUnknownOutcome } from "./proposals.ts";
import type { CommandCallback } from "./proposer.ts";

/**
 * The length of a slice with several tenants and with one, ms. Shorter slices do not pay off:
 * results go out in more, smaller messages, so clients send smaller ones too. At one task per
 * message, 2 ms cost 25% more CPU than 6 ms.
 */
const sharedSliceMs = 6;
const singleTenantSliceMs = 8;
/**
 * Hot-path commands between two clock reads. An entry holds up to 4,096 commands of up to 1,000
 * tasks. Any other command may take a whole slice.
 */
const clockCheckInterval = 8;

/** From this many blocks on, a claim's response is sent before the settles after it are applied. */
const earlyResponseBlocks = 8;

/** A create with more tasks counts as a long command: each may have its own id, due time or queue. */
const hotPathTasks = 32;

function isHotPath(command: Command): boolean {
  const { kind } = command;
  if (kind === "settle") return !command.exceptions && !command.reports;
  if (kind === "create") return command.count <= hotPathTasks;
  return kind === "claim";
}

/** The checkpointer's state, as far as it affects applying. */
export interface CheckpointPressure {
  /** Too much data is unsaved, so applying pauses until `resume` is called. */
  readonly isOverfull: boolean;
  /** A checkpoint is due. It can only be taken between entries, at the end of a slice. */
  readonly isDue: boolean;
  /** A checkpoint used most of this event-loop iteration, so applying continues in the next. */
  readonly usedIteration: boolean;
}

export interface ApplierDeps extends Pick<Effects, "clock" | "timers"> {
  readonly registry: ModuleRegistry;
  readonly state: State;
  readonly kv: Kv;
  readonly readAhead: ReadAhead;
  /** Removes and returns the callbacks of an entry that this node proposed in the same term. */
  takeCallbacks(entry: Entry): readonly CommandCallback[] | null;
  /** Called before the feature level is raised. @throws StorageError unsupported_format */
  levelRaised(level: number): void;
  /** Applies a committed membership change. */
  confChange(entry: Entry): void;
  checkpoints(): CheckpointPressure;
  /** Returns whether the shard has several tenants. */
  isShared(): boolean;
  /** Reports the time that a command and its follow-ups took, while `isShared`. */
  charge(command: Command, ms: number): void;
  /** Called at once if `onSliceEnd` is put off, so that no client acts on a result before others can see it. */
  announce(): void;
  /** Called after each slice. */
  onSliceEnd(): void;
  fatal(error: unknown): void;
}

/** Why a slice ended: nothing is left, time is up, too much is unsaved, or rows are loading. */
type PauseReason = "done" | "yield" | "hold" | Promise<void>;

interface Batch {
  readonly entries: readonly Entry[];
  readonly done: () => void;
}

export class EntryApplier {
  private readonly deps: ApplierDeps;
  private readonly queue: QueueApplier;
  private readonly batches: Batch[] = [];
  private entryOffset = 0;
  private reader: EntryReader | null = null;
  private callbacks: readonly CommandCallback[] | null = null;
  private command: Command | null = null;
  /** Delivers the last command's result once its follow-up work is done. */
  private deferredResult: (() => void) | null = null;
  private running = false;
  private stopped = false;
  private paused = false;
  /** Whether the last slice ran in an immediate, and whether it was short. */
  private isImmediate = false;
  private isShort = false;
  /** Whether the rest of this entry consists of internal commands. */
  private inInternalCommands = false;
  /** The blocks that this entry has granted to local callers since it last yielded to them. */
  private grantedBlocks = 0;
  private point: AppliedPoint;
  /** The command whose time is being measured, and its time in earlier slices. */
  private timed: Command | null = null;
  private timedMs = 0;
  private timedFromMs = 0;

  constructor(deps: ApplierDeps, applied: AppliedPoint) {
    this.deps = deps;
    this.queue = new QueueApplier(deps.state, deps.registry);
    this.point = applied;
  }

  /** The last completely applied entry. */
  get applied(): AppliedPoint {
    return this.point;
  }

  /** Whether the state is at an entry boundary, which a checkpoint requires. */
  get isBetweenEntries(): boolean {
    return this.reader === null;
  }

  /** Resumes applying after a checkpoint has reduced the unsaved data. */
  resume(): void {
    if (!this.paused || this.stopped) return;
    this.paused = false;
    // A completed checkpoint triggers the next one, which uses part of this iteration.
    this.isImmediate = false;
    this.isShort = false;
    this.runLater();
  }

  /** Queues committed entries. Applying starts in a microtask. */
  add(entries: readonly Entry[], done: () => void): void {
    this.batches.push({ entries, done });
    if (!this.running && !this.stopped) this.schedule();
  }

  private schedule(): void {
    this.running = true;
    // A microtask, so that the next write is issued before this one's results are computed.
    queueMicrotask(() => this.run());
  }

  stop(): void {
    this.stopped = true;
  }

  /** Fails the remaining callers of an entry interrupted by `stop`, who would otherwise hang. */
  failAll(message: string): void {
    const { callbacks, reader, command, deferredResult } = this;
    this.callbacks = null;
    if (!callbacks || !reader) return;
    deferredResult?.();
    failWithUnknownOutcome(
      callbacks.slice(command ? reader.position - 1 : reader.position),
      message,
    );
  }

  /**
   * Continues in the next event-loop iteration. Immediates run at the end of an iteration, so one
   * scheduled from an earlier phase would still run in this iteration, which has had its slice.
   */
  private runLater(work = () => this.run(true)): void {
    const { timers } = this.deps;
    if (this.isImmediate || this.isShort) timers.soon(work);
    else timers.soon(() => timers.soon(work));
  }

  private run(isImmediate = false): void {
    const { clock } = this.deps;
    if (this.stopped) return;
    this.isImmediate = isImmediate;
    this.isShort = false;
    try {
      if (this.deps.checkpoints().usedIteration) {
        this.runLater();
        return;
      }
      const fromMs = clock.monotonicMs();
      this.timedFromMs = fromMs;
      const pause = this.runSlice();
      const toMs = clock.monotonicMs();
      this.timedMs += toMs - this.timedFromMs;
      this.isShort = toMs - fromMs <= constants.shardYieldMs;
      // A checkpoint is assembled after the responses have left, and not in a long slice's iteration.
      if ((pause === "done" || pause === "yield") && this.deps.checkpoints().isDue) {
        this.deps.announce();
        this.runLater(() => {
          this.isImmediate = true;
          this.endSlice(pause);
        });
      } else {
        this.endSlice(pause);
      }
    } catch (error) {
      this.stopped = true;
      this.deps.fatal(error);
    }
  }

  private endSlice(pause: PauseReason): void {
    if (this.stopped) return;
    try {
      this.deps.onSliceEnd();
      if (pause === "done") {
        this.running = false;
        if (this.batches.length > 0 && !this.stopped) this.schedule();
      } else if (pause === "hold") {
        this.paused = true;
      } else if (pause === "yield") {
        this.runLater();
      } else {
        pause.then(() => this.run()).catch((error: unknown) => this.deps.fatal(error));
      }
    } catch (error) {
      this.stopped = true;
      this.deps.fatal(error);
    }
  }

  private runSlice(): PauseReason {
    const { clock } = this.deps;
    const untilMs =
      clock.monotonicMs() + (this.deps.isShared() ? sharedSliceMs : singleTenantSliceMs);
    for (;;) {
      const batch = this.batches[0];
      if (!batch) return "done";
      const entry = batch.entries[this.entryOffset];
      if (!entry) {
        this.batches.shift();
        this.entryOffset = 0;
        batch.done();
        continue;
      }
      if (this.reader === null && this.deps.checkpoints().isOverfull) return "hold";
      const pause = this.applyEntry(entry, untilMs);
      if (pause) return pause;
      this.entryOffset++;
      this.point = { index: entry.index, term: entry.term };
      if (this.deps.checkpoints().isDue || clock.monotonicMs() > untilMs) return "yield";
    }
  }

  private applyEntry(entry: Entry, untilMs: number): "yield" | Promise<void> | null {
    if (entry.type !== "normal") {
      // Advance first: an immediate checkpoint must not save the membership without its index.
      this.point = { index: entry.index, term: entry.term };
      this.deps.confChange(entry);
      return null;
    }
    if (entry.data.length === 0) return null;
    if (!this.reader) {
      this.reader = new EntryReader(this.deps.registry, entry.data);
      this.callbacks = this.deps.takeCallbacks(entry);
      this.inInternalCommands = false;
      this.grantedBlocks = 0;
      beginEntry(this.deps.state, this.reader.timeMs);
    }
    for (;;) {
      const following = this.command ? null : this.queue.runFollowUps();
      if (following) {
        const pause = this.load(following);
        if (pause) return pause;
        // One command can have a thousand follow-ups, each with a synchronous read.
        if (this.deps.clock.monotonicMs() > untilMs) return "yield";
        continue;
      }
      this.deferredResult?.();
      this.deferredResult = null;
      const isNew = this.command === null;
      if (isNew) this.command = this.nextCommand(this.reader);
      if (!this.command) break;
      if (this.yieldsToResponses(this.command)) return "yield";
      // Decoding a large command, or the follow-ups before it, may have used up the slice.
      const mayBeLong = !isHotPath(this.command);
      if (isNew && mayBeLong && this.deps.clock.monotonicMs() > untilMs) return "yield";
      if (this.command.kind === "raiseLevel") this.deps.levelRaised(this.command.level);
      const needs = this.queue.prefetch(this.command);
      if (needs) {
        const pause = this.load(needs);
        if (pause) return pause;
        continue;
      }
      const position = this.reader.position - 1;
      const result = this.queue.apply(this.command, entry.index, position);
      const readsClock = mayBeLong || position % clockCheckInterval === clockCheckInterval - 1;
      this.command = null;
      this.deliverResult(this.callbacks?.[position], result);
      if (readsClock && this.deps.clock.monotonicMs() > untilMs) return "yield";
    }
    this.reader = null;
    this.callbacks = null;
    return null;
  }

  /** Charges the previous command, and starts to time the next one. */
  private nextCommand(reader: EntryReader): Command | null {
    if (this.timed === null && !this.deps.isShared()) return reader.next();
    const nowMs = this.deps.clock.monotonicMs();
    if (this.timed) this.deps.charge(this.timed, this.timedMs + nowMs - this.timedFromMs);
    this.timedMs = 0;
    this.timedFromMs = nowMs;
    this.timed = reader.next();
    return this.timed;
  }

  /**
   * Delivers a result. A settle result waits for its follow-up work, so that a worker that settles
   * a task finds those that depend on it ready even if rows must be loaded first.
   */
  private deliverResult(callback: CommandCallback | undefined, result: CommandResult): void {
    if (callback && result.kind === "claimed") this.grantedBlocks += result.grants.length;
    const waits = result.kind === "settled" && this.deps.state.pendingFollowUps.size > 0;
    if (waits) this.deferredResult = () => callback?.done(result);
    else callback?.done(result);
  }

  /**
   * Yields once before an entry's internal commands, so that client responses go out first.
   * Schedules, for example, take several ms per entry. It also yields between claims and settles,
   * so that workers run their tasks meanwhile (`Proposer.addBeforeSettles`).
   */
  private yieldsToResponses(command: Command): boolean {
    if (command.kind === "settle" && this.grantedBlocks >= earlyResponseBlocks) {
      this.grantedBlocks = 0;
      return true;
    }
    if (this.inInternalCommands || "tenant" in command) return false;
    this.inInternalCommands = true;
    return this.callbacks !== null && (this.reader?.position ?? 0) > 1;
  }

  private load(needs: readonly Prefetch[]): Promise<void> | null {
    return prefetchRows(this.deps.state, this.deps.kv, needs, this.deps.readAhead);
  }
}
