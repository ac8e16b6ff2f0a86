/** steps.md: the steps and signals of one task, and when its waits end. */
import type { Model } from "./model.ts";
import type { State, Task } from "./task.ts";

export interface TaskStep {
  readonly name: string;
  readonly kind: "run" | "cursor" | "sleep" | "signal" | "child";
  state: "waiting" | "completed" | "failed" | "timed_out";
  /** When the sleep ends, or the wait for a signal times out. */
  readonly until?: number | undefined;
  readonly signal?: string;
  readonly child?: Task;
  childState?: State;
  readonly startedAt: number;
  finishedAt?: number | undefined;
  result?: string | undefined;
  error?: string | undefined;
}

export interface Signal {
  readonly name: string;
  readonly signalId?: string | undefined;
  readonly payload?: string | undefined;
  consumedBy?: string | undefined;
}

export const isSuspended = ({ state, cause }: Task): boolean =>
  state === "delayed" && cause === "suspend";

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

  add(model: Model, step: TaskStep): TaskStep {
    this.steps.push(step);
    const signal = this.signals.find((one) => one.name === step.signal && !one.consumedBy);
    if (signal) consume(model, step, signal);
    return step;
  }

  /** Of several waits for a signal, the newest gets it. */
  receive(model: Model, signal: Signal): void {
    this.signals.push(signal);
    const step = this.steps.findLast((one) => isPending(one) && one.signal === signal.name);
    if (step) consume(model, step, signal);
  }

  /** Removes steps. The signals that they consumed can be consumed again. */
  drop(dropped: readonly TaskStep[]): void {
    this.steps = this.steps.filter((step) => !dropped.includes(step));
    for (const signal of this.signals) {
      if (dropped.some(({ name }) => name === signal.consumedBy)) signal.consumedBy = undefined;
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
}
