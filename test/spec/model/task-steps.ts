/** steps.md: the steps and signals of one task, and when its waits end. */
import type { Model } from "./model.ts";
import type { FailureReason, State, Task } from "./task.ts";

export interface TaskStep {
  readonly name: string;
  readonly kind: "run" | "variable" | "sleep" | "signal" | "child";
  state: "waiting" | "completed" | "failed" | "timed_out";
  /** When the sleep ends, or the wait for a signal times out. */
  readonly until?: number | undefined;
  readonly signal?: string;
  readonly child?: Task;
  childState?: State;
  childFailureReason?: FailureReason | undefined;
  readonly startedAt: number;
  finishedAt?: number | undefined;
  result?: string | undefined;
  error?: string | undefined;
  readonly errorName?: string | undefined;
  /** Whether no worker has confirmed the signal that it has consumed. */
  provisional?: true | undefined;
}

export interface Signal {
  readonly name: string;
  readonly signalId?: string | undefined;
  readonly payload?: string | undefined;
  consumedBy?: string | undefined;
}

export const isSuspended = ({ state }: Task): boolean => state === "waiting";

export const isPending = ({ state }: TaskStep): boolean => state === "waiting";

class TaskSteps {
  /** Both in order of creation. */
  steps: TaskStep[] = [];
  signals: Signal[] = [];
  /** The steps that the task named when it was last suspended. */
  awaited: readonly TaskStep[] = [];
  /** When a worker last changed a step. */
  changedAt = 0;

  named(name: string): TaskStep | undefined {
    return this.steps.find((step) => step.name === name);
  }

  add(model: Model, step: TaskStep, replaces: readonly string[] = []): TaskStep {
    this.steps.push(step);
    this.takeSignal(model, step, replaces);
    return step;
  }

  /** A wait that loses its signal to a new one continues. */
  private takeSignal(model: Model, step: TaskStep, replaces: readonly string[]): void {
    const isFree = ({ consumedBy }: Signal) =>
      !consumedBy || (replaces.includes(consumedBy) && this.named(consumedBy)?.provisional);
    const signal = this.signals.find((one) => one.name === step.signal && isFree(one));
    const previous = this.named(signal?.consumedBy ?? "");
    if (signal) consume(model, step, signal);
    if (!previous) return;
    const unset = { finishedAt: undefined, result: undefined, provisional: undefined };
    Object.assign(previous, { state: "waiting" }, unset);
    const { until } = previous;
    if (until !== undefined && model.isDue(until)) finishStep(model, previous, "timed_out");
    else this.takeSignal(model, previous, []);
  }

  /** Of several waits for a signal, the newest gets it. */
  receive(model: Model, signal: Signal): void {
    this.signals.push(signal);
    const step = this.steps.findLast((one) => isPending(one) && one.signal === signal.name);
    if (step) consume(model, step, signal);
  }

  /** Removes steps. The signals that they consumed can be consumed again, or are discarded. */
  drop(dropped: readonly TaskStep[], discardsSignals = false): void {
    const isKept = ({ consumedBy }: Signal) => !dropped.some(({ name }) => name === consumedBy);
    const isUnseen = ({ consumedBy = "" }: Signal) => this.named(consumedBy)?.provisional;
    if (discardsSignals) this.signals = this.signals.filter((one) => isKept(one) || isUnseen(one));
    this.steps = this.steps.filter((step) => !dropped.includes(step));
    for (const signal of this.signals) {
      if (!isKept(signal)) signal.consumedBy = undefined;
    }
  }

  /** Ends the sleeps and timeouts whose time has come. */
  endOverdue(model: Model): void {
    for (const step of this.steps) {
      if (!isPending(step) || step.until === undefined || !model.isDue(step.until)) continue;
      step.state = step.kind === "sleep" ? "completed" : "timed_out";
      step.finishedAt = Math.max(step.until, step.startedAt);
    }
  }
}

const byTask = new WeakMap<Task, TaskSteps>();

export function stepsOf(task: Task): TaskSteps {
  if (!byTask.has(task)) byTask.set(task, new TaskSteps());
  return byTask.get(task) as TaskSteps;
}

export function finishStep({ now }: Model, step: TaskStep, state: TaskStep["state"]): void {
  step.state = state;
  step.finishedAt = now;
}

function consume(model: Model, step: TaskStep, signal: Signal): void {
  signal.consumedBy = step.name;
  finishStep(model, step, "completed");
  step.result = signal.payload;
  step.provisional = true;
}
