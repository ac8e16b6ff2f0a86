/** steps.md: the steps and signals of one task, and when its waits end. */
import { timeText } from "../protocol.ts";
import type { Model } from "./model.ts";
import type { FailureReason, State, Task } from "./task.ts";

export interface TaskStep {
  readonly name: string;
  readonly kind: "run" | "loop" | "sleep" | "signal" | "child";
  state: "waiting" | "retrying" | "running" | "completed" | "failed" | "timed_out" | "canceled";
  readonly cleanup: true | undefined;
  readonly startedAt: number;
  finishedAt?: number | undefined;
  /** When the sleep or the backoff ends, or the wait or the child times out. */
  until?: number | undefined;
  /** When `until` was last found to have passed. */
  overdueAt?: number;
  /** The step may be listed as if it had finished at any time from this one to `finishedAt`. */
  earliestEnd?: number | undefined;
  reopenedAt?: number;
  /** Whether it has failed or was canceled, and the handler has not acted on that. */
  provisional?: true | undefined;
  /** Whether the cancel of its child may have arrived before that of its own task. */
  mayHaveFailed?: boolean;
  pinned?: true | undefined;
  waived?: true;
  /** Whether a cleanup step has begun before the child finished, and whether the child or a round has compensated. */
  precedesCleanup?: boolean;
  hasCompensated?: boolean;
  attempts?: number;
  rounds?: number;
  result?: string | undefined;
  error?: string | undefined;
  /** The name of the signal that it waits for, and the one that it has taken. */
  signal?: string;
  taken?: Signal;
  discardedSignals?: number;
  /** Whether the last suspension has named it, and whether the handler has ended with its error. */
  wasAwaited?: boolean;
  isCause?: boolean;
  child?: Task;
  timeoutMs?: number;
  cancelReason?: "handler" | "timeout" | "parent" | undefined;
  /** The queues and fairness keys of the child's ancestors. */
  held?: readonly string[];
  /** Whether the child has started over after it had completed. */
  isUnlinked?: boolean;
  /** Whether its child was retried, and it has yet to accept or refuse that. */
  owesReply?: boolean;
  /** Whether a retry with `repeat` allows a new child in the place of a purged one. */
  isReplaceable?: boolean;
  /** Until when the failed child needs its parent. */
  retainedUntil?: number;
  childState?: State | undefined;
  childFailureReason?: FailureReason | undefined;
}

export interface SignalFields {
  readonly name: string;
  readonly signalId?: string | undefined;
  readonly payload?: string | undefined;
}

interface Signal extends SignalFields {
  readonly receivedAt: number;
  /** The product's choice, once a response has shown it. */
  number?: number | undefined;
}

/** A step as a response shows it. */
export interface ShownStep {
  readonly name: string;
  readonly state: string;
  readonly until?: string;
  readonly provisional?: true;
  readonly signalNumber?: number;
  readonly discardedSignals?: number;
}

interface Suspension {
  /** In order of creation. */
  readonly awaited: readonly TaskStep[];
  /** Until when the outcomes of children are collected. */
  readonly coalesceUntil: number;
  /** The earliest time found so far at which the task resumes. */
  resumeAt: number;
}

export const isPending = ({ state }: TaskStep): boolean =>
  state === "waiting" || state === "retrying" || state === "running";

export const hasWorked = ({ kind, state, rounds = 0 }: TaskStep) =>
  rounds > 0 || (state === "completed" && kind !== "sleep" && kind !== "signal");

export const hasFailed = ({ state }: TaskStep): boolean =>
  state === "failed" || state === "canceled";

/** Returns whether a task is in a cleanup of which the step is no part. */
export const refuses = ({ ending }: Task, { cleanup }: TaskStep): boolean =>
  ending !== null && !cleanup;

export function finishStep({ now }: Model, step: TaskStep, state: TaskStep["state"]): void {
  step.state = state;
  step.finishedAt = now;
  step.earliestEnd = undefined;
  step.provisional = hasFailed(step) || undefined;
}

class TaskSteps {
  /** Both in order of creation. */
  steps: TaskStep[] = [];
  unread: Signal[] = [];
  /** A sequence has fewer signals than a task remembers. */
  readonly signalIds = new Set<string>();
  suspension: Suspension | null = null;
  /** When a worker last changed a step. */
  changedAt = 0;
  graceMs: number | undefined;
  isOpened = false;
  /** Whether a child has changed the steps under this lease. */
  isOutdated = false;
  /** The `Model.step` in which a child in another shard has changed them, perhaps only after a delivery. */
  changedByChildIn = -1;
  /** The `Model.step` of a retry that runs only its cleanup, and so does not concern its parent. */
  retriedForCleanupIn = -1;
  /** The step of the test in which the task was retried with `repeat`. */
  repeatedIn = -1;
  /** Whether the task's next retry does not wait for its parent. */
  startsAtOnce = false;
  /** The `Model.step` in which it was healed, but could not run again. */
  vetoedIn = -1;
  hasFailureHook = false;
  /** Whether the handler has sent `finish` under this lease, or in the attempt that began the cleanup. */
  isUnwound = false;
  /** The steps that existed when the last cleanup began. */
  beforeCleanup: readonly TaskStep[] = [];
  /** Whether a step may be running under this lease, and whether such a lease has ended. */
  isWorking = false;
  isInterrupted = false;

  /** No step can have had effects that a cleanup could still learn of. */
  settle(): void {
    this.isWorking = false;
    this.isInterrupted = false;
  }

  named(name: string | undefined): TaskStep | undefined {
    return this.steps.find((step) => step.name === name);
  }

  drop(isDropped: (step: TaskStep) => boolean | undefined): TaskStep[] {
    const dropped = this.steps.filter(isDropped);
    this.steps = this.steps.filter((step) => !dropped.includes(step));
    return dropped;
  }

  /** A replay must reach the compensation after which the handler has begun no work. */
  pinCompensation(): void {
    const last = this.steps.findLast((step) => !step.cleanup || hasWorked(step));
    if (!last?.cleanup) return;
    this.unpin();
    last.pinned = true;
  }

  unpin(): void {
    for (const step of this.steps) step.pinned = undefined;
  }

  /** Forgets how the handler has ended before a retry. */
  forgetHandler(): void {
    for (const step of this.steps)
      Object.assign(step, { provisional: undefined, wasAwaited: false, isCause: false });
  }

  /** Returns the signal that a wait shows, and can take. */
  signalOf({ state, signal: name, until = Number.POSITIVE_INFINITY }: TaskStep) {
    const oldest = state === "waiting" ? this.unread.find((one) => one.name === name) : undefined;
    return oldest && oldest.receivedAt <= until ? oldest : undefined;
  }

  /** Ends the sleeps, timeouts and backoffs whose time has come. */
  endOverdue(model: Model): void {
    for (const step of this.steps) {
      if (!isPending(step) || step.until === undefined || !model.isDue(step.until)) continue;
      if (step.kind === "child" || this.signalOf(step)) continue;
      step.overdueAt = model.now;
      if (step.kind === "run") step.until = undefined;
      else {
        finishStep(model, step, step.kind === "sleep" ? "completed" : "timed_out");
        // A retry can reopen a wait whose time has passed. It then follows all that a handler has seen.
        step.earliestEnd = Math.max(step.until, this.changedAt);
        step.finishedAt = Math.max(step.earliestEnd, step.reopenedAt ?? 0);
      }
    }
  }

  /** Returns when a step has finished, as far as a client can tell. */
  endOf(step: TaskStep): number {
    const signal = step.taken ?? this.signalOf(step);
    if (signal) return Math.max(signal.receivedAt, step.startedAt);
    return step.finishedAt ?? Number.MAX_VALUE;
  }

  /**
   * Returns when the awaited steps let a suspended task continue.
   * @param tiedAt - a time at which an awaited child counts as having failed before the others
   */
  continuesAt({ awaited, coalesceUntil }: Suspension, tiedAt?: number): number {
    const children = this.steps.filter(({ kind }) => kind === "child");
    const isLast = !children.some((one) => awaited.includes(one) && isPending(one));
    const hasSeenFailure = children.some(
      (one) => !awaited.includes(one) && one.state === "failed" && one.finishedAt !== tiedAt,
    );
    const times = awaited.map((step) => {
      if (isPending(step) && !this.signalOf(step))
        return step.until ?? (step.kind === "run" ? 0 : Number.POSITIVE_INFINITY);
      const isUrgent = step.kind !== "child" || isLast || (hasFailed(step) && !hasSeenFailure);
      return isUrgent ? 0 : coalesceUntil;
    });
    return Math.min(...times);
  }

  /** Returns the fields that a response must have for a step. */
  describe(step: TaskStep, shown?: ShownStep): object {
    if (step.mayHaveFailed && step.state === "canceled" && shown?.state === "failed")
      Object.assign(step, { state: "failed", cancelReason: undefined, mayHaveFailed: false });
    const { name, kind, state, until, child, childState, childFailureReason, error } = step;
    const { result, provisional, cleanup, pinned, attempts, rounds, discardedSignals } = step;
    const signal = step.taken ?? this.signalOf(step);
    if (signal) signal.number ??= shown?.signalNumber;
    return {
      name,
      kind,
      state,
      result,
      provisional,
      cleanup,
      pinned,
      waived: step.waived,
      attempts,
      rounds,
      childId: child?.id,
      childState,
      childFailureReason,
      discardedSignals,
      ...(isPending(step) && { until: until === undefined ? undefined : timeText(until) }),
      ...(kind === "run" && { error }),
      ...(signal && { state: "completed", result: signal.payload, signalNumber: signal.number }),
      ...(signal && !step.taken && { provisional: true }),
    };
  }
}

const byTask = new WeakMap<Task, TaskSteps>();

export function stepsOf(task: Task): TaskSteps {
  if (!byTask.has(task)) byTask.set(task, new TaskSteps());
  return byTask.get(task) as TaskSteps;
}

export function replaceSteps(task: Task, steps = new TaskSteps()): void {
  byTask.set(task, steps);
}

/** Returns the step that refers to a child, and its task. */
export function parentOf(model: Model, child: Task): [Task, TaskStep] | undefined {
  for (const parent of model.tasks) {
    const step = stepsOf(parent).steps.find((one) => one.child === child && !one.isUnlinked);
    if (step) return [parent, step];
  }
  return undefined;
}

export const wouldRepeat = (task: Task): boolean =>
  task.state === "completed" && stepsOf(task).steps.length > 0;
