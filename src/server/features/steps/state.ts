/**
 * The steps of one task, joined to its columns. Nothing per task stays in memory.
 *
 * A retry, the beginning of a cleanup and the passing of time change steps without rewriting their row,
 * because one command can do that to a thousand tasks. Every reader catches up first.
 */
import { asBuffer } from "../../../common/base/bytes.ts";
import { encodeRow } from "../../../common/base/codec.ts";
import {
  addressOfId,
  parseTaskId,
  type TaskAddress,
  taskIdBytes,
} from "../../../common/base/task/id.ts";
import { col, type TaskBlock, taskState, untilResumed } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { moveTask, operations, Transition } from "../../../engine/queue/transition.ts";
import {
  endingFlags,
  setStepColumns,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  suspendedFlags,
  unsettledFlags,
} from "./column.ts";
import { isRestartEntry, StepDirectory } from "./directory.ts";
import {
  anyEntry,
  cancelReasons,
  dueOfEntry,
  type EntryTest,
  entryFlags,
  entryKind,
  entryState,
  hasFlag,
  isOwedAt,
  isWaitingAt,
  isWorkAt,
  kindOf,
  lastingFlags,
  newEntry,
  ofKind,
  type StepEntry,
  stateOf,
  waitingOf,
  withFlag,
} from "./entry.ts";
import { failureCodec, failureOfTask, plainFailure } from "./failure.ts";
import { type SignalFinder, signalFinder, signalFor } from "./inbox.ts";

export const isEndingEntry = ofKind(entryKind.ending);

const cleanupWasRetried = plainFailure(
  "a retry has finished the task's cleanup; its steps and attempts show what had failed",
);

export class TaskSteps extends StepDirectory {
  readonly block: TaskBlock;
  readonly offset: number;

  constructor(state: State, block: TaskBlock, offset: number) {
    super(state, stepNumberOf(block, offset), stepFlagsOf(block, offset));
    this.block = block;
    this.offset = offset;
    this.header.queueId = block.queue.id;
    if (this.flags & stepFlags.isRetried) this.reopenFailures();
    if (this.flags & stepFlags.skipsBackoff) this.skipBackoff();
    this.endOverdueSteps();
    if (this.flags & endingFlags && !this.some(isEndingEntry)) this.beginEnding();
  }

  /** Returns whether the task is in its cleanup, which a step with these `entryFlags` is not part of. */
  refuses(flags: number): boolean {
    return (this.flags & endingFlags) !== 0 && (flags & entryFlags.isCleanup) === 0;
  }

  /** Adds a step that starts now, unless it has a start time. */
  begin(entry: StepEntry, value: Buffer | null = null): StepEntry {
    entry.startedMs ||= this.state.counters.timeMs;
    if (entry.state === entryState.waiting && entry.kind !== entryKind.loop) {
      // A `run` is refused by its item.
      if (entry.kind !== entryKind.run && this.refuses(entry.flags)) {
        // It has not begun, so its time must not run until a retry.
        entry.dueMs = 0;
        this.finish(entry, entryState.canceled);
      } else if (this.isOverdue(entry, (wait) => signalFor(this, wait))) this.endByTime(entry);
    }
    this.append(entry, value);
    return entry;
  }

  /** Gives a step that is being added or changed its outcome. A failure is provisional at first. */
  finish(entry: StepEntry, state: number): void {
    const isFailure = state === entryState.failed || state === entryState.canceled;
    entry.state = state;
    entry.flags &= ~entryFlags.isProvisional;
    if (isFailure) entry.flags |= entryFlags.isProvisional;
    entry.finishOrder = 0;
    entry.finishedMs = this.state.counters.timeMs;
  }

  /**
   * Takes back the failure of a step that is being changed.
   * @returns false if the step must be dropped instead, so that it begins again
   */
  reopen(entry: StepEntry): boolean {
    const { kind, child } = entry;
    entry.state = entryState.waiting;
    entry.flags &= ~entryFlags.isProvisional;
    entry.finishedMs = 0;
    this.setValue(entry, null);
    if (child) {
      entry.flags &= ~(entryFlags.precedesCleanup | entryFlags.hasCompensated);
      entry.dueMs = child.timeoutMs && this.state.counters.timeMs + child.timeoutMs - 1;
      entry.link = 0;
      entry.count = 0;
      child.cancelReason = cancelReasons.none;
      child.retainedUntilMs = 0;
    }
    if (kind === entryKind.child || kind === entryKind.batch) return entry.subject !== "";
    // A wait without a time loses nothing by beginning again.
    return kind !== entryKind.run && entry.dueMs !== 0;
  }

  /** Tells the workers that keep an execution of the handler that it no longer matches the steps. */
  nextGeneration(): void {
    this.header.generation = this.nextSequence();
  }

  /**
   * Gives the steps new idempotency keys, so that services do not ignore those that run again.
   * @param kept - the steps that keep their keys
   */
  countRestart(before = this.restarts, kept: Iterable<string> = []): void {
    const count = before.get("") ?? 0;
    const add = (name: string, own: number) =>
      this.append({ ...newEntry(entryKind.restart, name), count: own }, null);
    this.update(isRestartEntry, () => false);
    add("", count + 1);
    for (const name of kept) add(name, before.get(name) ?? count);
    this.nextGeneration();
  }

  /** Writes the changes, and resumes the task if a step that it waits for has finished. */
  commit(): void {
    const { state, block, offset, isChanged } = this;
    this.save();
    setStepColumns(state, block, offset, this.flags, this.number);
    if (!isChanged || (this.flags & suspendedFlags) === 0) return;
    this.resumeAt(this.earlierOf(this.resumeDue(), block.get(col.DUE, offset)));
  }

  /** Sets when the suspended task resumes. */
  resumeAt(dueMs: number): void {
    const { state, block, offset } = this;
    if (!state.isFuture(dueMs)) {
      moveTask(state, operations.resume, block, offset, taskState.ready);
      return;
    }
    const transition = new Transition(state, block);
    transition.setDue(offset, dueMs);
    transition.commit();
  }

  /** Returns the due time at which the awaited steps let the task continue; 0 if they do now. */
  resumeDue(): number {
    const { coalesceUntil } = this.header;
    const ended = { completed: false, failed: false, wasFailed: false, waiting: false };
    let dueMs = untilResumed;
    const waits = this.select((row, at) => {
      const [kind, state] = [kindOf(row, at), stateOf(row, at)];
      const isChild = kind === entryKind.child;
      if (!hasFlag(row, at, entryFlags.isAwaited)) {
        ended.wasFailed ||= isChild && state === entryState.failed;
      } else if (state !== entryState.waiting) {
        if (!isChild) dueMs = 0;
        else ended[state === entryState.completed ? "completed" : "failed"] = true;
      } else {
        const ownMs = dueOfEntry(row, at);
        if (ownMs > 0 || kind === entryKind.run) dueMs = this.earlierOf(dueMs, ownMs);
        ended.waiting ||= isChild;
        return kind === entryKind.wait;
      }
      return false;
    });
    if (waits.some(signalFinder(this))) return 0;
    if (!ended.completed && !ended.failed) return dueMs;
    // The first failure may end a `Promise.all`. A handler that has ignored one is likely to ignore more.
    const isUrgent = !ended.waiting || (ended.failed && !ended.wasFailed);
    return isUrgent ? 0 : this.earlierOf(dueMs, coalesceUntil);
  }

  earlierOf(oneDue: number, otherDue: number): number {
    const { wall } = this.state;
    return wall.queueTimeOfDue(otherDue) < wall.queueTimeOfDue(oneDue) ? otherDue : oneDue;
  }

  private isOverdue(entry: StepEntry, findSignal: SignalFinder): boolean {
    if (entry.dueMs === 0 || this.state.isFuture(entry.dueMs)) return false;
    // A child's step ends with the child, which its timeout only cancels.
    if (entry.kind === entryKind.child) return false;
    return entry.kind !== entryKind.wait || findSignal(entry) === null;
  }

  endOverdueSteps(): void {
    if (!this.hasWaiting) return;
    const { state } = this;
    const isDue: EntryTest = (row, at) => {
      const dueMs = isWaitingAt(row, at) ? dueOfEntry(row, at) : 0;
      return dueMs > 0 && !state.isFuture(dueMs);
    };
    const findSignal = signalFinder(this);
    const overdue = this.select(isDue).filter((entry) => this.isOverdue(entry, findSignal));
    if (overdue.length === 0) return;
    const endOf = ({ dueMs }: StepEntry) => state.wall.queueTimeOfDue(dueMs);
    overdue.sort((a, b) => endOf(a) - endOf(b));
    const orders = new Map(overdue.map(({ sequence }) => [sequence, this.nextSequence()]));
    this.update(isDue, (entry) => {
      const order = orders.get(entry.sequence);
      if (order === undefined) return true;
      this.endByTime(entry);
      entry.finishOrder = order;
      return true;
    });
  }

  /** Ends a sleep, a wait or a backoff whose due time has been reached. */
  private endByTime(entry: StepEntry): void {
    if (entry.kind === entryKind.run) {
      entry.dueMs = 0;
      return;
    }
    entry.state = entry.kind === entryKind.sleep ? entryState.completed : entryState.timedOut;
    entry.finishedMs = Math.max(entry.startedMs, this.state.wall.queueTimeOfDue(entry.dueMs));
  }

  private skipBackoff(): void {
    this.flags &= ~stepFlags.skipsBackoff;
    this.update(waitingOf(entryKind.run), (entry) => {
      entry.dueMs = 0;
      return true;
    });
  }

  /** Records why the task ends, and cancels what it waits for. Its children end by themselves. */
  beginEnding(
    link = this.block.get(col.RESULT, this.offset),
    failure = this.flags & stepFlags.endsFailed ? failureOfTask(this.state, this) : null,
  ): void {
    const ending = { ...newEntry(entryKind.ending, ""), link };
    this.append(ending, failure && encodeRow(failureCodec, failure));
    const isUnsettled = (this.flags & unsettledFlags) !== 0;
    this.update(isWaitingAt, (entry) => {
      const isWait = entry.kind !== entryKind.child && entry.kind !== entryKind.loop;
      const mayRun = entry.kind === entryKind.run && entry.dueMs === 0 && isUnsettled;
      if (isWait && !mayRun && this.refuses(entry.flags)) this.finish(entry, entryState.canceled);
      return true;
    });
  }

  /** Keeps a task in its cleanup from completing, because a hook or its parent may have undone its work. */
  sealEnding(): void {
    this.update(isEndingEntry, (ending) => void Object.assign(ending, { count: 1 }));
  }

  /** Has the handler replayed if it owes a cleanup step, which the hook alone would not reach. */
  private rewindEnding(): void {
    const endingAt = this.find(isEndingEntry)?.sequence ?? 0;
    if ((this.find(isOwedAt)?.sequence ?? endingAt) >= endingAt) return;
    if (this.flags & stepFlags.isUnwound) this.sealEnding();
    this.flags &= ~stepFlags.isUnwound;
    // The task ends with the error that has led to the compensation, not with that of the compensation.
    if ((this.flags & stepFlags.endsFailed) === 0) return;
    const last = this.select(isWorkAt).at(-1);
    const cause = this.find(withFlag(entryFlags.isCause));
    let value = last?.state === entryState.failed ? this.wholeValue(last) : null;
    if (cause && !this.refuses(cause.flags)) value ??= encodeRow(failureCodec, cleanupWasRetried);
    if (value) this.update(isEndingEntry, (ending) => void this.setValue(ending, value));
  }

  /** After a retry, the steps that have failed run again, unless the handler has acted on that. */
  private reopenFailures(): void {
    this.flags &= ~stepFlags.isRetried;
    this.nextGeneration();
    const isCleaningUp = (this.flags & stepFlags.isEndConfirmed) !== 0;
    if (isCleaningUp) this.rewindEnding();
    this.update(anyEntry, (entry) => {
      const { kind, flags } = entry;
      if (kind === entryKind.ending) return isCleaningUp;
      entry.flags &= lastingFlags | entryFlags.isPinned;
      // If the retry continues a cleanup, the other steps stay refused.
      const isOpen =
        (flags & entryFlags.isProvisional) !== 0 && !(isCleaningUp && this.refuses(flags));
      if (kind !== entryKind.run) return !isOpen || this.reopen(entry);
      if (!isOpen && entry.state !== entryState.waiting) return true;
      if (isCleaningUp || (flags & entryFlags.isCleanup) === 0) return false;
      // It may have taken effect, so it stays in the way of a replay that would continue the work.
      this.reopen(Object.assign(entry, { count: 0, dueMs: 0 }));
      return true;
    });
  }
}

/** Returns an entry as clients see it: with wall times, and for a wait with the signal that it can take. */
export function viewOfEntry(
  steps: TaskSteps,
  entry: StepEntry,
  findSignal: SignalFinder = (wait) => signalFor(steps, wait),
): StepEntry {
  const { wall } = steps.state;
  const isOpenWait = entry.kind === entryKind.wait && entry.state === entryState.waiting;
  const signal = isOpenWait ? findSignal(entry) : null;
  const view = {
    ...entry,
    dueMs: entry.dueMs && wall.ofDue(entry.dueMs),
    startedMs: wall.of(entry.startedMs),
    finishedMs: entry.finishedMs && wall.of(entry.finishedMs),
  };
  if (signal === null) return view;
  return {
    ...view,
    state: entryState.completed,
    flags: entry.flags | entryFlags.isProvisional,
    finishOrder: Math.max(signal.number, entry.sequence),
    finishedMs: wall.of(Math.max(signal.receivedMs, entry.startedMs)),
    link: signal.number,
    valueBytes: signal.payload.length,
    value: signal.payload.length > 0 ? signal.payload : null,
  };
}

const scratchId = Buffer.alloc(taskIdBytes);

/** @param id - a valid task id of this shard */
export function parseAddress(id: string): TaskAddress {
  parseTaskId(id, scratchId);
  return addressOfId(scratchId);
}

/** Returns a row as a Buffer; null if it does not exist. */
export function rowOrNull(state: State, key: string): Buffer | null {
  const row = state.readRow(key);
  return row ? asBuffer(row) : null;
}
