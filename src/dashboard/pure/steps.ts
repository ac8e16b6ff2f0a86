/** Orders and describes the steps and signals of a task. */
import { plural, span } from "./format.ts";
import { attemptsOf, isFinishedState } from "./timeline.ts";
import type { AttemptJson, SignalJson, StepJson, TaskJson, TaskStepsJson } from "./types.ts";

/** A line of the timeline of a task that has steps. An attempt that still runs has no `at`. */
export type TimelineEntry = { readonly key: string; readonly at: string | undefined } & (
  | { readonly kind: "step"; readonly step: StepJson }
  | { readonly kind: "signal"; readonly signal: SignalJson }
  | { readonly kind: "attempt"; readonly attempt: AttemptJson }
);

/**
 * Merges steps, signals and attempts by time. An attempt is listed where it ended, because it can
 * span several suspensions and only its last claim is recorded.
 */
export function timelineEntries(task: TaskJson, { steps, signals }: TaskStepsJson) {
  const entries: TimelineEntry[] = [];
  for (const step of steps) {
    entries.push({ kind: "step", key: `step ${step.name}`, at: step.startedAt, step });
  }
  for (const [i, signal] of signals.entries()) {
    entries.push({ kind: "signal", key: `signal ${i}`, at: signal.receivedAt, signal });
  }
  for (const [i, attempt] of attemptsOf(task).entries()) {
    entries.push({ kind: "attempt", key: `attempt ${i}`, at: attempt.finishedAt, attempt });
  }
  const timeOf = ({ at }: TimelineEntry) => (at ? Date.parse(at) : Number.MAX_SAFE_INTEGER);
  return entries.sort((a, b) => timeOf(a) - timeOf(b));
}

export function isOpenStep({ state }: StepJson): boolean {
  return ["waiting", "retrying", "running", "unfinished"].includes(state);
}

/** Returns the last `count` entries, and the earlier steps that are unfinished or have failed. */
export function recentEntries(entries: readonly TimelineEntry[], count: number) {
  const needsAttention = (entry: TimelineEntry) =>
    entry.kind === "step" && (isOpenStep(entry.step) || entry.step.state === "failed");
  return entries.filter((entry, i) => i >= entries.length - count || needsAttention(entry));
}

/** Returns a step's position and length as fractions of the task's lifetime so far. */
export function stepExtent(task: TaskJson, step: StepJson, nowMs: number) {
  const fromMs = Date.parse(task.createdAt);
  const toMs = isFinishedState(task.state) ? Date.parse(task.updatedAt) : nowMs;
  const fractionAt = (at: string) =>
    Math.min(1, Math.max(0, (Date.parse(at) - fromMs) / Math.max(1, toMs - fromMs)));
  const start = fractionAt(step.startedAt);
  const end = step.finishedAt === undefined ? 1 : fractionAt(step.finishedAt);
  return { start, length: Math.max(0, end - start) };
}

/** Describes what a step did or does, as the words that follow its name. */
export function stepOutcome(step: StepJson): string {
  const { kind, startedAt, finishedAt = startedAt } = step;
  const isTaskFinished = step.state === "unfinished";
  const lastState = kind === "run" ? "retrying" : kind === "loop" ? "running" : "waiting";
  const state = isTaskFinished ? lastState : step.state;
  const signal = step.signal === undefined || step.signal === step.name ? "" : ` ${step.signal}`;
  const otherwise = kind === "batch" ? "the batch" : "the child task";
  const awaited = kind === "signal" ? `${signal ? "the" : "its"} signal${signal}` : otherwise;
  if (state === "waiting") {
    if (kind === "sleep") return isTaskFinished ? "was sleeping" : "sleeps";
    return `${isTaskFinished ? "was waiting" : "waits"} for ${awaited}`;
  }
  const attempts = plural(step.attempts ?? 0, "attempt");
  if (kind === "run" && step.attempts === 0 && (isTaskFinished || state === "running"))
    return isTaskFinished ? "had begun" : "has begun";
  if (state === "retrying")
    return `has failed ${attempts}${isTaskFinished ? "" : ", and is retried"}`;
  const rounds = plural(step.rounds ?? 0, "round");
  if (state === "running") return `has finished ${rounds}`;
  const took = span(Date.parse(finishedAt) - Date.parse(startedAt));
  if (state === "canceled") return `was canceled after ${took}`;
  if (state === "timed_out") return `timed out after ${took} without ${awaited}`;
  if (kind === "loop") return `completed ${rounds} in ${took}`;
  if (kind === "sleep") return `slept for ${took}`;
  if (kind === "signal") return `received ${awaited} after ${took}`;
  if (kind === "child" || kind === "batch") return `waited ${took} for ${awaited}`;
  if (state === "failed") return `failed permanently after ${attempts} in ${took}`;
  return `completed in ${took}${(step.attempts ?? 0) > 1 ? `, after ${attempts}` : ""}`;
}

/** Returns the names of the signals that steps wait for, newest first. */
export function awaitedSignals(steps: readonly StepJson[]): readonly string[] {
  const waits = steps.filter(({ kind, state }) => kind === "signal" && state === "waiting");
  return [...new Set(waits.reverse().map(({ name, signal }) => signal ?? name))];
}

/** Describes the `waitsFor` of a delayed or waiting task. */
export function delayReason(waitsFor: string, steps: readonly StepJson[]): string {
  if (waitsFor === "sleep") return "sleeps";
  if (waitsFor === "child") return "waits for a child task";
  if (waitsFor === "batch") return "waits for a batch";
  if (waitsFor === "parent") return "waits for its parent to accept the retry";
  if (waitsFor !== "signal") return "waits for an earlier task of its fairness key";
  const [name, ...others] = awaitedSignals(steps);
  if (name === undefined) return "waits for a signal";
  return `waits for the signal ${name}${others.length > 0 ? ` and ${others.length} more` : ""}`;
}

/** A failed task keeps signals, because it can be retried. */
export function acceptsSignals({ state }: TaskJson): boolean {
  return !isFinishedState(state) || state === "failed";
}
