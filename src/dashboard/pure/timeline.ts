/** Computes a task's timeline. */
import type { AttemptJson, TaskJson, TaskStateJson } from "./types.ts";

export interface Phase {
  readonly kind: "delayed" | "waiting" | "running";
  readonly fromMs: number;
  readonly toMs: number;
  /** The attempt of a running phase. */
  readonly attempt?: AttemptJson;
}

const ended: readonly TaskStateJson[] = ["completed", "failed", "canceled", "expired"];

export function isFinishedState(state: TaskStateJson): boolean {
  return ended.includes(state);
}

/** Returns the contiguous phases from the task's creation until it finished, or until now. */
export function phasesOf(task: TaskJson, nowMs: number): readonly Phase[] {
  const createdMs = Date.parse(task.createdAt);
  const updatedMs = Date.parse(task.updatedAt);
  const endMs = Math.max(createdMs, isFinishedState(task.state) ? updatedMs : nowMs);
  const phases: Phase[] = [];
  let atMs = createdMs;
  const addPhase = (kind: Phase["kind"], toMs: number, attempt?: AttemptJson): void => {
    const until = Math.min(Math.max(atMs, toMs), endMs);
    if (until > atMs || kind === "running") {
      phases.push({ kind, fromMs: atMs, toMs: until, ...(attempt && { attempt }) });
    }
    atMs = until;
  };
  for (const attempt of attemptsOf(task)) {
    const fromMs = attempt.startedAt === undefined ? atMs : Date.parse(attempt.startedAt);
    addPhase("waiting", fromMs);
    addPhase(
      "running",
      attempt.finishedAt === undefined ? endMs : Date.parse(attempt.finishedAt),
      attempt,
    );
  }
  if (!isFinishedState(task.state))
    addPhase(task.state === "delayed" ? "delayed" : "waiting", endMs);
  return phases;
}

/** Returns the attempt history, or the current attempt if there is no history. */
export function attemptsOf(task: TaskJson): readonly AttemptJson[] {
  if (task.attemptHistory !== undefined && task.attemptHistory.length > 0)
    return task.attemptHistory;
  if (task.state !== "leased") return [];
  // `updatedAt` is the claim time, because a heartbeat changes only the lease.
  return [
    {
      number: task.attempts,
      startedAt: task.updatedAt,
      ...(task.workerId !== undefined && { workerId: task.workerId }),
    },
  ];
}
