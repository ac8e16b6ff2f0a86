/**
 * Task states. The order matches the values of the STATE column (from 1) and the numbers sent
 * between nodes, so the list is append-only. The states from `completed` on are final.
 */
export const taskStates = [
  "delayed",
  "ready",
  "leased",
  "completed",
  "failed",
  "dead",
  "canceled",
  "expired",
] as const;

export type TaskState = (typeof taskStates)[number];

/** The states that a group of errors covers by default. */
export const errorGroupStates: readonly TaskState[] = ["dead", "failed"];

/** The `waitsFor` of a task that an ordered queue holds back. No limit can have this name. */
export const waitsForEarlierTask = "earlier task";
