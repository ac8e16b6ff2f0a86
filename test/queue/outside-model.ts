/** Commands that the naive model does not cover. They have tests of their own. */
import type { Op } from "./ops.ts";

const kinds = [
  "renewOwners",
  "releaseResources",
  "leaveGroup",
  "editResources",
  "endOwners",
  "requestRuns",
  "startWaitingRuns",
  "createUnique",
  "createBatch",
  "changeBatch",
  "syncBatch",
  "observeBatch",
  "raiseBatchRevision",
  "acceptBatchLoss",
  "expireBatch",
  "sweepBatch",
  "createWorkflow",
  "extendWorkflow",
  "changeWorkflow",
  "copyDeadLetters",
  "advanceKeys",
  "loadOrderedKeys",
  "wakeKeys",
  "evictPools",
  "parkKeys",
  "skipHead",
  "publishChange",
  "adoptChanges",
  "trimChanges",
  "subscribe",
  "endSubscriptions",
  "lendKeys",
  "setKeyParts",
  "setSlots",
  "setPlacement",
  "changeSteps",
  "signalTask",
  "retryFromStep",
  "continueSteps",
] as const;

export function isOutsideModel(op: Op): op is Extract<Op, { kind: (typeof kinds)[number] }> {
  return kinds.some((kind) => kind === op.kind);
}
