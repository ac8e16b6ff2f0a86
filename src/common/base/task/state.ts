/**
 * Task states. The order matches the values of the STATE column (from 1) and the numbers sent
 * between nodes. The states before `leased` are queued, and those from `completed` on are final.
 */
export const taskStates = [
  "delayed",
  "waiting",
  "ready",
  "leased",
  "completed",
  "failed",
  "canceled",
  "expired",
] as const;

export type TaskState = (typeof taskStates)[number];

export const unfinishedStates: readonly TaskState[] = ["delayed", "waiting", "ready", "leased"];

/** The final states before which a task may run its cleanup. */
export const taskEndings = ["canceled", "failed"] as const;

/**
 * Why a task has failed. The list is append-only, because `failureReasonNumber` is stored.
 * - `out_of_attempts`: its last attempt was nacked, or its lease expired.
 * - `permanent`: its handler failed it, regardless of the attempts left.
 * - `crashed`: its lease expired `maxCrashes` times in a row.
 */
export const failureReasons = ["out_of_attempts", "permanent", "crashed"] as const;

export type FailureReason = (typeof failureReasons)[number];

/** Returns the number by which commands and blocks name a reason, from 1; 0 for none. */
export function failureReasonNumber(reason: FailureReason | undefined): number {
  return reason === undefined ? 0 : failureReasons.indexOf(reason) + 1;
}

/** The `waitsFor` of a task that an ordered queue holds back. No limit can have this name. */
export const waitsForEarlierTask = "earlier task";

/** What became of a task that its worker wanted to return to the queue. A superseded one is canceled. */
export const settleEndings = { requeued: 0, failed: 1, canceled: 2 } as const;
