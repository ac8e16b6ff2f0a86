/**
 * The one place where a task changes state. A command decides which tasks to move and why;
 * `Transition` checks the move against `operations`, and applies everything that follows from it:
 * attempts, the start deadline, indexes and counts, limits and breakers, webhooks, dead letters,
 * and the follow-ups of the tasks' owners. docs/internals/transitions.md has the table of
 * operations against features.
 */

import { assert } from "../../common/base/assert.ts";
import { constants } from "../../common/base/constants/index.ts";
import { holdsTasks } from "../../common/base/task/queue-settings.ts";
import type { Attachments } from "./attachments.ts";
import type { RetryOverrides, TaskGroup } from "./guard.ts";
import type { LeaseOutcome } from "./limiters.ts";
import type { Prefetch } from "./prefetch.ts";
import { effectiveRule, secondsToMs } from "./rules.ts";
import type { QueueEvent } from "./state/activity.ts";
import {
  cancelReasonOf,
  col,
  columnCount,
  creationOrderOf,
  failureReason,
  isDeadLetter,
  isDeferred,
  isFinished,
  isPending,
  isQueued,
  never,
  type TaskBlock,
  taskState,
  untilItsTurn,
} from "./state/block.ts";
import type { DueIndex } from "./state/due-index.ts";
import { onTaskFinished } from "./state/on-finish.ts";
import type { State } from "./state/state.ts";
import { taskOverheadBytes } from "./state/stored-bytes.ts";
import { dropHistory, recordAttempt } from "./state/task-history.ts";
import {
  failedChanged,
  indexFailure,
  unindexCreation,
  unindexFailure,
} from "./state/time-indexes.ts";
import { wallDueBase } from "./state/wall-time.ts";
import type { TaskIndex } from "./task-index.ts";

/** A reason for a task to change state, with the moves that it allows and their side effects. */
export interface Operation {
  /** The name under which observers report it; null = they do not. Defaults to its name in `operations`. */
  readonly logName: string | null;
  /** Bit masks: bit s stands for `taskState` value s. */
  readonly from: number;
  readonly to: number;
  /** The state that `Transition.enqueue` gives a task which is not due yet. */
  readonly deferredState: number;
  /** `refund`: the claim does not count. `reset`: the task starts over, without its result. */
  readonly attempts: "keep" | "count" | "refund" | "reset";
  /** `restart`: the deadline counts from when the task next becomes ready, if it never started. */
  readonly startDeadline: "keep" | "restart" | "clear";
  /** What becomes of the mark that the task's next execution resumes it (`TaskBlock.isResumed`). */
  readonly resumption: "keep" | "set" | "clear";
  /** The `failureReason` of a task that it moves to `failed`. */
  readonly failureReason: number;
  /** What circuit breakers learn if a lease ends. */
  readonly outcome: LeaseOutcome;
  /** The event that the queue's metrics count; null = none. */
  readonly event: QueueEvent | null;
  /**
   * Whether a lease ends without its worker's knowledge. The worker is notified, and the permits
   * stay held until it confirms (state/revoked-leases.ts).
   */
  readonly revokesLease: boolean;
  /** Whether a task is canceled or fails at once, even if it needs a cleanup (attachments.ts). */
  readonly skipsCleanup: boolean;
  /** Whether the task's owner and those who wait for it treat its removal as a finish. */
  readonly countsAsFinish: boolean;
  /** Whether the task finished elsewhere, so that it takes no position in a key and calls no webhook. */
  readonly isImport: boolean;
}

/** What a command adds to the moves of a `Transition`. All but the first apply only in a queue with an index. */
export interface MoveOptions {
  /** Whether a task runs as a part of an ancestor, and so takes no position in its ordered key. */
  readonly sharesKey?: boolean | undefined;
  /** Whether a task that becomes ready goes before the others of its priority and rank. */
  readonly front?: boolean | undefined;
  /** The JSON object that the event of each move gets as its `data`. */
  readonly eventData?: Uint8Array | undefined;
  /** The retention of a task that finishes, in place of its own. */
  readonly retentionMs?: number | undefined;
  /** Whether the command applies a retention by count, in place of the task's own. */
  readonly hasKeepCount?: boolean | undefined;
}

const { removed, delayed, waiting, ready, leased, completed, failed, canceled, expired } =
  taskState;
/** The states in which `Transition.enqueue` leaves a task, unless it is suspended. */
const enqueued = [delayed, ready];
const queued = [...enqueued, waiting];
const unfinished = [...queued, leased];
const finished = [completed, failed, canceled, expired];

function operation(from: number[], to: number[], effects: Partial<Operation> = {}): Operation {
  const mask = (states: number[]) => states.reduce((bits, state) => bits | (1 << state), 0);
  return {
    logName: "",
    from: mask(from),
    to: mask(to),
    deferredState: delayed,
    attempts: "keep",
    startDeadline: "keep",
    resumption: "keep",
    failureReason: failureReason.permanent,
    outcome: "none",
    event: null,
    revokesLease: false,
    skipsCleanup: false,
    countsAsFinish: false,
    isImport: false,
    ...effects,
  };
}

function withLogNames<Table extends Record<string, Operation>>(table: Table): Readonly<Table> {
  const named = Object.entries(table).map(([name, operation]) => {
    return [name, operation.logName === "" ? { ...operation, logName: name } : operation];
  });
  return Object.fromEntries(named) as Table;
}

/** Beyond this many changed due times, one pass over the block is faster than one per time. */
const countedTimesMin = 8;

/** The worker received the task and responded. */
const reported = { startDeadline: "clear", resumption: "clear" } as const;
const handedBack = { ...reported, attempts: "refund" } as const;

/** Every way in which a task can change state. */
export const operations = withLogNames({
  create: operation([removed], enqueued, { startDeadline: "restart", event: "created" }),
  createFinished: operation([removed], [completed, failed], { logName: null, isImport: true }),
  claim: operation([ready], [leased], { attempts: "count" }),

  // Workers
  complete: operation([leased], [completed], {
    ...reported,
    outcome: "success",
    event: "completed",
  }),
  fail: operation([leased], [failed], { ...reported, outcome: "failure", event: "failed" }),
  nack: operation([leased], [...enqueued, failed], {
    failureReason: failureReason.out_of_attempts,
    ...reported,
    outcome: "failure",
    event: "nacked",
  }),
  /** A step has failed. It has attempts of its own, so the task's is refunded. */
  retryStep: operation([leased], enqueued, { ...handedBack, outcome: "failure", event: "nacked" }),
  /** The task has run its cleanup, and gets the state that it was about to get before. */
  endCleanup: operation([leased], [canceled, failed], { ...reported, skipsCleanup: true }),
  /** An abandon or a postpone. */
  handBack: operation([leased], enqueued, handedBack),
  /** The task did not reach the worker that claimed it, or was prefetched and never started. */
  release: operation([leased], [ready], { attempts: "refund" }),

  // Time
  delayEnd: operation([delayed], [ready]),
  leaseExpiry: operation([leased], [...enqueued, failed], {
    failureReason: failureReason.out_of_attempts,
    resumption: "clear",
    outcome: "failure",
    event: "lease_expired",
  }),
  /** The expiry of a lease that reaches the task's `maxCrashes`. */
  crash: operation([leased], [failed], {
    logName: "leaseExpiry",
    failureReason: failureReason.crashed,
    outcome: "failure",
    event: "lease_expired",
  }),
  /** The expiry of a lease in a queue with `requeueExpiredLeases`. */
  leaseRequeue: operation([leased], [ready], {
    logName: "leaseExpiry",
    ...handedBack,
    outcome: "failure",
    event: "lease_expired",
  }),
  /** The expiry of a provisional lease that no worker confirmed. */
  lostGrant: operation([leased], enqueued, { ...handedBack, event: "lease_expired" }),
  missedStart: operation(queued, [expired]),
  retentionEnd: operation(finished, [removed], { logName: null }),

  // Operators and features
  cancel: operation(unfinished, [canceled], { revokesLease: true }),
  forceCancel: operation(unfinished, [canceled], {
    logName: "cancel",
    revokesLease: true,
    skipsCleanup: true,
  }),
  /** Takes the place of an operation that would cancel or fail a task which needs a cleanup. */
  beginCleanup: operation(unfinished, [ready], { ...reported, resumption: "set" }),
  purge: operation([...unfinished, ...finished], [removed], {
    revokesLease: true,
    countsAsFinish: true,
  }),
  /** Commands use `retryTasks`, which asks the guards first. */
  retry: operation(finished, enqueued, {
    attempts: "reset",
    startDeadline: "restart",
    resumption: "clear",
  }),
  reschedule: operation(queued, enqueued, { startDeadline: "restart" }),
  /** A running task begins to wait for its steps, which may have finished. Its handler has not failed. */
  suspend: operation([leased], [waiting, ready], {
    ...handedBack,
    deferredState: waiting,
    resumption: "set",
    outcome: "success",
  }),
  /** A queued task waits again, because a task that it depends on runs again, or its queue became ordered. */
  recall: operation(queued, [delayed], { startDeadline: "restart" }),
  /** The tasks or the step that a task waits for have finished, or its parent has accepted its retry. */
  resume: operation([delayed, waiting], enqueued, { startDeadline: "restart" }),
  /** The earlier tasks of a task's key have finished. */
  takeTurn: operation([delayed], [ready], { startDeadline: "restart" }),
});

/**
 * Moves tasks of one block. Call `move` for each task, and then `commit`. Columns change at once,
 * but indexes and counts only by then, so that a task costs no map lookup or allocation.
 */
export class Transition {
  private readonly state: State;
  private readonly block: TaskBlock;
  readonly options: MoveOptions | null;
  /** Pairs of a time and the change in the number of tasks that belong to its index row. */
  private readonly dueChanges: number[] = [];
  private readonly retentionChanges: number[] = [];
  /** The ready row that the moved tasks enter; 0 = a new one. And their number. */
  private readySeq: number;
  private readyCount = 0;
  /** The offset of one of them. */
  private readyOffset = 0;
  /** The tasks that become ready, each in a row of its own; see `nextSeq`. */
  private placed: number[] | null = null;
  /** The released tasks that return to their former rows; see `State.reenterReady`. */
  private returned: { readonly offset: number; readonly hasRow: boolean }[] | null = null;
  private failedChange = 0;
  private hasFinished = false;
  private hasRemoved = false;
  private isChanged = false;
  /** The current series: consecutive, equal moves of tasks of one key that entered their state together. */
  private count = 0;
  private operation: Operation = operations.create;
  private from = 0;
  private to = 0;
  private sinceMs = 0;
  private seq = 0;
  private fromDueMs = 0;
  private toDueMs = 0;
  private priority = 0;
  private fairnessKey = "";
  private last = 0;
  /** Whether the series creates, claims or completes tasks to which no feature applies. */
  private isPlain = false;

  /** @param readySeq - a row of the block at the end of its list, for the tasks that become ready */
  constructor(state: State, block: TaskBlock, options: MoveOptions | null = null, readySeq = 0) {
    this.readySeq = readySeq;
    this.state = state;
    this.block = block;
    this.options = options;
  }

  /** Makes a task ready if `dueMs` has passed, and otherwise defers it until then. */
  enqueue(operation: Operation, offset: number, dueMs: number): void {
    if (this.state.isFuture(dueMs)) this.move(operation, offset, operation.deferredState, dueMs);
    else this.move(operation, offset, ready);
  }

  /**
   * Moves a task to the state `to`. A task that becomes ready goes to the end of its list, unless it
   * was prefetched and is released. It may be held instead (holds.ts).
   * @param untilMs - the queue time at which the delay or lease ends; `never` if its owner ends the delay
   */
  move(operation: Operation, offset: number, to: number, untilMs = 0): void {
    if (this.isPlain && this.repeatLastMove(operation, offset, to, untilMs)) return;
    const { block, state } = this;
    const from = block.get(col.STATE, offset);
    if (((operation.from >> from) & (operation.to >> to) & 1) === 0) {
      assert(false, "a valid move", from, to);
    }
    const attachments = block.hasOptionalColumns ? state.attachmentsOf(block, offset) : null;
    if (attachments !== null && !operation.skipsCleanup) {
      const hasFailed = from === leased && to !== completed && !operation.revokesLease;
      const reason = hasFailed ? attachments.pendingCancelOf(block, offset) : null;
      if (reason !== null) {
        state.setResult(block, offset, reason);
        if (operation === operations.handBack)
          recordAttempt(state, block, offset, "canceled", new Uint8Array(0));
        const effects = { to: 1 << canceled, skipsCleanup: true };
        this.move({ ...withoutFailedTask(operation), ...effects }, offset, canceled);
        return;
      }
      if (this.defersEnd(attachments, operation, offset, to)) return;
    }
    // A nack or hand-back would run an old payload after the newer one.
    if (
      from === leased &&
      isQueued(to) &&
      block.isSuperseded(offset) &&
      attachments?.cleanupOf(block, offset, canceled) !== "running"
    ) {
      this.move({ ...operation, to: 1 << canceled }, offset, canceled);
      return;
    }
    const mayBeHeld =
      (holdsTasks(block.queue.settings) && !this.options?.sharesKey) || this.hasPosition(offset);
    if (
      mayBeHeld &&
      !operation.isImport &&
      state.holds.beforeMove(block, offset, to) &&
      to === ready
    ) {
      this.execute(operation, offset, from, delayed, untilItsTurn);
    } else this.execute(operation, offset, from, to, untilMs);
  }

  /**
   * Keeps a task from being canceled or failing if it needs a cleanup. It becomes ready with new attempts,
   * except that a canceled task keeps its lease, and its worker is notified.
   */
  private defersEnd(attachments: Attachments, operation: Operation, offset: number, to: number) {
    if (to !== canceled && to !== failed) return false;
    const { block, state } = this;
    const cleanup = attachments.cleanupOf(block, offset, to, !operation.revokesLease);
    if (cleanup !== "due") return cleanup === "running" && to === canceled;
    const result = block.get(col.RESULT, offset);
    const cancelReason = cancelReasonOf(result) === null ? 0 : result;
    const reason = to === failed ? operation.failureReason : cancelReason;
    attachments.beginCleanup(block, offset, to, reason);
    const keepsLease = block.get(col.STATE, offset) === leased && operation.revokesLease;
    if (keepsLease) {
      // A start deadline would apply again if the task is released.
      state.setOptional(block, col.START_BY, offset, 0);
      const token = block.get(col.TOKEN, offset);
      state.events.leaseCanceled(block, offset, token, block.workerOf(offset), "cleanup");
      this.isChanged = true;
    } else {
      const { outcome, event } = withoutFailedTask(operation);
      this.move({ ...operations.beginCleanup, outcome, event }, offset, ready);
    }
    block.set(col.ATTEMPTS, offset, keepsLease ? 1 : 0);
    state.setOptional(block, col.STARTED, offset, 1);
    return true;
  }

  /**
   * Gives a task the columns of the one that moved before it, if it continues the series. This is
   * the hot path: a plain task then costs a few array accesses.
   */
  private repeatLastMove(operation: Operation, offset: number, to: number, untilMs: number) {
    const { columns, capacity } = this.block;
    const { last } = this;
    const dueAt = col.DUE * capacity;
    const updatedAt = col.UPDATED * capacity;
    const seqAt = col.SEQ * capacity;
    const isSame =
      operation === this.operation &&
      to === this.to &&
      (untilMs === this.toDueMs || to > leased) &&
      columns[offset] === this.from &&
      columns[dueAt + offset] === this.fromDueMs &&
      columns[updatedAt + offset] === this.sinceMs &&
      columns[seqAt + offset] === this.seq;
    if (!isSame || columns.length > columnCount * capacity) return false;
    columns[offset] = to;
    columns[dueAt + offset] = this.toDueMs;
    columns[updatedAt + offset] = columns[updatedAt + last] as number;
    columns[seqAt + offset] = columns[seqAt + last] as number;
    if (to === leased) (columns[col.ATTEMPTS * capacity + offset] as number)++;
    if (to === ready) this.readyCount++;
    this.count++;
    this.last = offset;
    return true;
  }

  private hasPosition(offset: number): boolean {
    const { block } = this;
    return block.fairnessKeys !== null && block.getOptional(col.POSITION, offset) > 0;
  }

  private execute(
    operation: Operation,
    offset: number,
    from: number,
    to: number,
    untilMs: number,
  ): void {
    const { block, state } = this;
    const dueMs = isFinished(to) ? this.retentionEnd(offset, to) : untilMs;
    this.extendSeries(operation, offset, from, to, dueMs);
    if (block.queue.observers !== 0) this.reportMove(operation, offset, from, to, dueMs);
    const needsHooks = block.queue.limiter !== null || operation.revokesLease;
    if (from === leased && needsHooks) this.endLease(operation, offset);
    if (block.hasOptionalColumns) this.indexStartDeadline(offset, -1);
    // Before the hooks, which copy the reason into the step of the task's parent.
    if (to === failed)
      state.setOptional(block, col.FAILURE_REASON, offset, operation.failureReason);
    state.ownersOf(block)?.beforeMove?.(block, offset, from, to);
    if (block.hasOptionalColumns) {
      const isRescheduled = operation === operations.reschedule;
      state.attachmentsOf(block, offset)?.beforeMove(block, offset, from, to, isRescheduled);
    }
    if (from === failed) this.leaveFailed(offset);
    if (operation.resumption !== "keep")
      state.setOptional(block, col.RESUMED, offset, operation.resumption === "set" ? 1 : 0);
    const { queue } = block;
    const { settings } = queue;
    const index = queue.index?.isEnabled ? state.index : null;
    // Before the task leaves the index, which may restart the counters at the number that it has.
    const seq = to === ready ? this.nextSeq(offset, index) : 0;
    state.indexOf(queue)?.leave(block, offset);
    if (to === removed) {
      this.remove(offset);
      return;
    }
    block.set(col.SEQ, offset, seq);
    block.set(col.STATE, offset, to);
    block.set(col.DUE, offset, dueMs);
    block.set(col.UPDATED, offset, state.counters.timeMs);
    if (isQueued(to)) block.set(col.WORKER, offset, 0);
    if (operation.attempts !== "keep") this.changeAttempts(operation, offset);
    index?.enter(block, offset, operation.event);
    // A held task has no start deadline, whichever operation moved it.
    if (block.hasOptionalColumns || block.rules !== null || settings !== null) {
      if (operation.startDeadline !== "keep" || untilMs === untilItsTurn) {
        this.changeStartDeadline(operation, offset);
      }
      this.indexStartDeadline(offset, 1);
    }
    if (to === failed) this.enterFailed(offset);
    if (!isFinished(to) || (block.rules === null && settings === null)) return;
    if (!operation.isImport) onTaskFinished(state, block, offset);
    const usesOwnCount = !operation.isImport && !this.options?.hasKeepCount;
    for (const observer of state.observersOf(queue))
      observer.taskFinished?.(block, offset, usesOwnCount);
  }

  private enterFailed(offset: number): void {
    const { block, state } = this;
    if (isDeadLetter(block, offset)) block.queue.deadLetters++;
    indexFailure(state, block, offset);
  }

  private leaveFailed(offset: number): void {
    const { block, state } = this;
    unindexFailure(state, block, offset);
    if (isDeadLetter(block, offset)) block.queue.deadLetters--;
    state.setOptional(block, col.FAILURE_REASON, offset, 0);
  }

  /**
   * Returns the sequence number of the ready row that a task enters. It has a row of its own in a queue
   * with an index, if it is resumed, and if it has its own owner, which may give its place to another task.
   */
  private nextSeq(offset: number, index: TaskIndex | null): number {
    const { block } = this;
    const former = this.operation === operations.release ? block.get(col.SEQ, offset) : 0;
    if (former > 0 && block.hasPlainPlace(offset)) {
      this.returned ??= [];
      this.returned.push({ offset, hasRow: block.findReady(former, 0) >= 0 });
      return former;
    }
    if (index === null && block.ownerIds === null && !block.isResumed(offset)) {
      this.readyCount++;
      this.readyOffset = offset;
      this.readySeq ||= this.state.nextRegularSeq();
      return this.readySeq;
    }
    if (this.placed === null) this.placed = [offset];
    else this.placed.push(offset);
    return this.state.nextReadySeq(block, offset, this.options?.front === true);
  }

  private reportMove(
    operation: Operation,
    offset: number,
    from: number,
    to: number,
    dueMs: number,
  ) {
    const { block, state } = this;
    const move = { name: operation.logName, from, to, dueMs, data: this.options?.eventData };
    for (const observer of state.observersOf(block.queue))
      observer.beforeMove?.(block, offset, move);
  }

  /** A finished task that keeps its position blocks its key, and must not expire meanwhile. */
  retentionEnd(offset: number, to: number, fromMs?: number): number {
    if (this.hasPosition(offset)) return never;
    return this.state.retentionEnd(this.block, offset, to, this.options?.retentionMs, fromMs);
  }

  /** Changes when a task's wait, lease or retention ends. Its state stays the same. */
  setDue(offset: number, dueMs: number): void {
    const { block, state } = this;
    const before = block.get(col.DUE, offset);
    if (before === dueMs) return;
    const current = block.get(col.STATE, offset);
    this.isChanged = true;
    this.index(current, before, -1);
    this.index(current, dueMs, 1);
    // A queue's index sorts these tasks by their due time.
    const isSorted = isDeferred(current) && block.getOptional(col.INDEX_POSITION, offset) > 0;
    if (isSorted) state.index?.leave(block, offset);
    block.set(col.DUE, offset, dueMs);
    if (isSorted) state.index?.enter(block, offset, null);
    if (before === never && isFinished(current)) state.releaseTask(block, offset);
  }

  /** Updates the indexes and counts. The transition must not be used afterwards. */
  commit(): void {
    const { block, state } = this;
    const hasMoved = this.count > 0;
    if (!hasMoved && !this.isChanged) return;
    if (hasMoved) {
      this.endSeries();
      state.touchQueue(block.queue);
    }
    if (this.hasRemoved) this.scheduleErasure();
    this.updateRows(state.due, this.dueChanges);
    this.updateRows(state.retention, this.retentionChanges);
    if (this.readyCount > 0) state.addReady(block, this.readyOffset, this.readyCount);
    if (this.returned !== null) {
      for (const { offset, hasRow } of this.returned) state.reenterReady(block, offset, hasRow);
    }
    if (this.placed !== null) {
      for (const offset of this.placed) state.enterReady(block, offset, 1);
    }
    if (this.failedChange !== 0) failedChanged(state, block, this.failedChange);
    if (this.hasFinished) state.events.finished(block);
    if (block.live === 0) state.dropBlock(block);
    else state.touch(block);
  }

  /** The delay lets most blocks go as a whole, and bounds how often the others are rewritten. */
  private scheduleErasure(): void {
    const { block, retentionChanges } = this;
    block.erasedResultRow = 0;
    if (block.live === 0) this.endErasure();
    else if (block.eraseAt === 0) {
      const { eraseMs } = constants;
      block.eraseAt = (Math.ceil(this.state.counters.timeMs / eraseMs) + 1) * eraseMs;
      addChange(retentionChanges, block.eraseAt, 1);
    }
  }

  /** Records that the block no longer holds anything of the tasks that were removed so far. */
  endErasure(): void {
    const { block } = this;
    if (block.eraseAt !== 0) addChange(this.retentionChanges, block.eraseAt, -1);
    block.eraseAt = 0;
    block.erasedResultRow = 0;
    this.isChanged = true;
  }

  private endLease({ outcome, revokesLease }: Operation, offset: number): void {
    const { block, state } = this;
    const token = block.get(col.TOKEN, offset);
    if (block.queue.limiter !== null)
      state.limiters.leaseEnded(block.queue, this.fairnessKey, token, outcome);
    if (!revokesLease) return;
    state.revoked.revoke(block, offset);
    state.events.leaseCanceled(block, offset, token, block.workerOf(offset));
  }

  private changeAttempts({ attempts, startDeadline }: Operation, offset: number): void {
    const { block, state } = this;
    if (attempts !== "reset") {
      const change = attempts === "count" ? 1 : -1;
      block.set(col.ATTEMPTS, offset, block.get(col.ATTEMPTS, offset) + change);
      // Without this mark, a task that a worker hands back would look new.
      const looksNew = change < 0 && startDeadline === "clear" && !block.hasStarted(offset);
      if (looksNew) state.setOptional(block, col.STARTED, offset, 1);
      return;
    }
    state.setOptional(block, col.STARTED, offset, 0);
    block.set(col.ATTEMPTS, offset, 0);
    block.set(col.ABANDONS, offset, 0);
    state.setOptional(block, col.CRASHES, offset, 0);
    state.setOptional(block, col.STARTED_AT, offset, 0);
    state.setOptional(block, col.EXPIRED_LEASES, offset, 0);
    state.setResult(block, offset, 0);
  }

  /** `startWithinSeconds` counts from when the task becomes ready, until a worker starts it. */
  private changeStartDeadline({ startDeadline }: Operation, offset: number): void {
    const { block, state } = this;
    const seconds = startDeadline === "clear" ? 0 : effectiveRule(block, "startWithinSeconds");
    if (seconds === 0 && !block.hasOptionalColumns) return;
    const readyMs = block.get(col.DUE, offset) || state.counters.timeMs;
    const isSet = seconds > 0 && readyMs < untilItsTurn && !block.hasStarted(offset);
    state.setOptional(block, col.START_BY, offset, isSet ? readyMs + secondsToMs(seconds) : 0);
  }

  private remove(offset: number): void {
    const { block, state } = this;
    if (--block.live === 0) unindexCreation(state, block);
    this.hasRemoved = true;
    if (block.ids !== null) state.ids.remove(block, offset);
    state.stored.chargeQueue(block.queue, -taskOverheadBytes);
    dropHistory(state, block, offset);
    state.setResult(block, offset, 0);
    state.blockBytes += block.clear(offset);
  }

  /** Records that tasks in the state `of` enter (change > 0) or leave the index row of `dueMs`. */
  private index(of: number, dueMs: number, change: number): void {
    if (isPending(of)) addChange(this.dueChanges, dueMs, change);
    else if (isFinished(of)) addChange(this.retentionChanges, dueMs, change);
  }

  private indexStartDeadline(offset: number, change: 1 | -1): void {
    const { block } = this;
    if (!block.waitsForStart(offset)) return;
    addChange(this.dueChanges, block.getOptional(col.START_BY, offset), change);
  }

  /** An index row exists if and only if some task of the block belongs to it. */
  private updateRows(index: DueIndex, changes: readonly number[]): void {
    const { block, state } = this;
    const isDue = index === state.due;
    const counts = isDue && changes.length > 2 * countedTimesMin ? block.countsByDue() : null;
    for (let i = 0; i < changes.length; i += 2) {
      const timeMs = changes[i] as number;
      const change = changes[i + 1] as number;
      if (change === 0) continue;
      const entered = Math.max(change, 0);
      let count = counts && (counts.get(timeMs) ?? 0);
      count ??= isDue ? block.countDue(timeMs) : block.countRetained(timeMs, entered + 1);
      if (count !== entered) continue;
      const rows = isDue && timeMs >= wallDueBase ? state.wallDue : index;
      if (change > 0) rows.add(state.overlay, timeMs, block.key);
      else rows.remove(state.overlay, timeMs, block.key);
    }
  }

  /** Call it before the task's columns change. */
  private extendSeries(
    operation: Operation,
    offset: number,
    from: number,
    to: number,
    dueMs: number,
  ): void {
    const { block } = this;
    const isSame =
      this.count > 0 &&
      operation === this.operation &&
      from === this.from &&
      to === this.to &&
      dueMs === this.toDueMs &&
      block.get(col.DUE, offset) === this.fromDueMs &&
      block.get(col.UPDATED, offset) === this.sinceMs &&
      block.get(col.SEQ, offset) === this.seq &&
      block.fairnessKeyOf(offset) === this.fairnessKey;
    if (!isSame) {
      if (this.count > 0) this.endSeries();
      this.operation = operation;
      this.from = from;
      this.to = to;
      this.toDueMs = dueMs;
      this.readSeries(offset);
    }
    this.count++;
    this.last = offset;
  }

  /** Reads what the series' tasks have in common, before a move overwrites it. */
  private readSeries(offset: number): void {
    const { block } = this;
    this.fromDueMs = block.get(col.DUE, offset);
    this.sinceMs = block.get(col.UPDATED, offset);
    this.seq = block.get(col.SEQ, offset);
    // A ready row has one priority.
    this.priority = block.priorityOf(offset);
    // A plain series may span keys: without a limiter, only `addReady` depends on them.
    this.fairnessKey = block.fairnessKeyOf(offset);
    const hasRules = block.rules !== null && !block.rules.isOnlyOwner;
    const hasFeatures = hasRules || block.queue.settings !== null || block.queue.limiter !== null;
    const { operation } = this;
    const { create, claim, complete } = operations;
    this.isPlain =
      !hasFeatures && (operation === create || operation === claim || operation === complete);
  }

  private endSeries(): void {
    const { block, state, count, operation, from, to } = this;
    const { queue } = block;
    this.count = 0;
    if (to === leased && queue.limiter !== null) {
      state.limiters.tasksStarted(block, this.fairnessKey, count, this.last);
    }
    this.index(from, this.fromDueMs, -count);
    this.index(to, this.toDueMs, count);
    this.addToCount(to, count);
    this.addToCount(from, -count);
    if (from === ready) state.leaveReady(block, this.priority, this.fairnessKey, this.seq, count);
    if (isFinished(to) && to !== failed) state.recentFinishes.add(block, state.counters.timeMs);
    const isFinish = isFinished(to) || operation.countsAsFinish;
    if (isFinish) this.hasFinished = true;
    state.ownersOf(block)?.tasksMoved?.(block, { from, to, count, isFinish });
    this.recordMetrics(count);
  }

  /** Ready tasks are counted when they enter or leave their list. */
  private addToCount(of: number, count: number): void {
    const { block, state } = this;
    const { queue } = block;
    if (of === delayed) queue.delayed += count;
    else if (of === leased) state.addLeased(block, this.fairnessKey, count);
    else if (of === waiting) queue.waiting += count;
    else if (of === failed) this.failedChange += count;
    else if (isFinished(of)) queue.ended += count;
    if (of === completed) queue.completed += count;
  }

  private recordMetrics(count: number): void {
    const { block, state, from, to, sinceMs } = this;
    const { event, outcome } = this.operation;
    const { timeMs } = state.counters;
    if (from === removed) state.rates.addCreated(block.queue.id, count, timeMs);
    if (isFinished(to)) state.rates.addSettled(block.queue.id, count, timeMs);
    if (event === "completed") state.rates.addCompleted(block.queue.id, count, timeMs);
    else if (outcome === "failure") state.rates.addFailed(block.queue.id, count, timeMs);
    if (event === null && from !== leased && to !== leased) return;
    const activity = state.activities.of(block.queue, timeMs);
    if (event !== null) activity.add(event, count);
    if (to === failed && event !== "failed") activity.add("failed", count);
    if (event !== null && from === leased) activity.addAttempts(event === "completed", count);
    if (to === leased) {
      activity.addWaiting(count, timeMs - sinceMs);
      activity.leases.begun(count, timeMs);
    } else if (from === leased) {
      activity.leases.ended(count, sinceMs);
      if (event !== null && event !== "lease_expired") activity.addWorking(count, timeMs - sinceMs);
    }
  }
}

/** Returns an operation whose metrics count only a failed attempt, because its task does not become `failed`. */
function withoutFailedTask(operation: Operation): Operation {
  return operation.event === "failed" ? { ...operation, event: "nacked" } : operation;
}

function addChange(changes: number[], timeMs: number, change: number): void {
  let at = changes.length - 2;
  while (at >= 0 && changes[at] !== timeMs) at -= 2;
  if (at < 0) changes.push(timeMs, change);
  else (changes[at + 1] as number) += change;
}

/** Moves one task; see `Transition.move`. */
export function moveTask(
  state: State,
  operation: Operation,
  block: TaskBlock,
  offset: number,
  to: number,
  options: MoveOptions | null = null,
): void {
  const transition = new Transition(state, block, options);
  transition.move(operation, offset, to);
  transition.commit();
}

/** Makes tasks ready, or delays them until `dueMs`; see `Transition.enqueue`. */
export function enqueueTasks(
  state: State,
  operation: Operation,
  block: TaskBlock,
  offsets: readonly number[],
  dueMs = 0,
  options: MoveOptions | null = null,
): void {
  const transition = new Transition(state, block, options);
  for (const offset of offsets) transition.enqueue(operation, offset, dueMs);
  transition.commit();
}

/** Returns what `retryTasks` needs in memory for these tasks; null = nothing. */
export function prefetchGuards(state: State, groups: readonly TaskGroup[]): Prefetch[] | null {
  const missing = state.guards.flatMap((guard) => guard.prefetch(state, groups) ?? []);
  return missing.length > 0 ? missing : null;
}

/**
 * Reruns finished tasks, except those that a guard refuses. The tasks of a group become ready
 * together, unless a guard defers them. The tasks of an ordered key take their positions in the
 * order of their creation. No task may be given twice.
 * @returns for each group, the number of its tasks that were rejected
 */
export function retryTasks(
  state: State,
  groups: readonly TaskGroup[],
  options: MoveOptions | null = null,
  overrides?: RetryOverrides,
): number[] {
  const { guards } = state;
  let allowed = groups;
  for (const guard of guards) {
    const veto = guard.veto(state, allowed, overrides);
    allowed = allowed.map(({ block, offsets }) => {
      return { block, offsets: offsets.filter((offset) => !veto(block, offset)) };
    });
  }
  for (const { block, offsets } of withOrderedKeysSorted(allowed)) {
    const transition = new Transition(state, block, options);
    for (const offset of offsets) {
      const isDeferred =
        overrides?.isDeferred || guards.some((guard) => guard.defers(state, { block, offset }));
      transition.enqueue(operations.retry, offset, isDeferred ? never : 0);
    }
    transition.commit();
  }
  return allowed.map(({ offsets }, i) => (groups[i] as TaskGroup).offsets.length - offsets.length);
}

/** The groups of other queues come first, as they were given. */
function withOrderedKeysSorted(groups: readonly TaskGroup[]): TaskGroup[] {
  const orderOf = ({ block, offsets: [first = 0] }: TaskGroup) =>
    holdsTasks(block.queue.settings)
      ? creationOrderOf(block) + block.key + String.fromCharCode(first)
      : "";
  return groups
    .map((group) => ({ group, order: orderOf(group) }))
    .sort((a, b) => Number(a.order > b.order) - Number(a.order < b.order))
    .map(({ group }) => group);
}
