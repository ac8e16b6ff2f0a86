/**
 * A task that kills its worker expires the leases of all that worker's tasks, and the queue cannot
 * tell which one it was. So that only the culprit fails, a task becomes a suspect when it has
 * crashed and one more crash would fail it. A suspect is the only task of its claim, and a
 * worker stream runs nothing beside it (server/edge/grpc/suspect-isolation.ts).
 */
import { constants } from "../../common/base/constants/index.ts";
import { effectiveRule, maxAttemptsAt } from "./rules.ts";
import { col, leaseExpiredResult, type TaskBlock } from "./state/block.ts";

/** Returns whether a ready task must run alone. */
export function isSuspect(block: TaskBlock, offset: number): boolean {
  const crashes = block.getOptional(col.CRASHES, offset);
  return crashes > 0 && isNextCrashFatal(block, offset, crashes);
}

/**
 * Returns whether an expired lease is not counted as a crash. Suspects run one at a time, which is
 * too slow for all tasks of a large worker that was merely killed. They get another run together,
 * unless `maxCrashes` is 1. BullMQ's workers bound a task's expired leases themselves, each by its own
 * `maxStalledCount`.
 * @param leased - the number of leases in the task's queue, including the expired ones
 */
export function isCrashExcused(block: TaskBlock, offset: number, leased: number): boolean {
  const requeues = block.queue.settings?.requeueExpiredLeases === true;
  if (requeues && block.workerOf(offset).startsWith(constants.bullmqWorkerPrefix)) return true;
  const isFirst = block.get(col.RESULT, offset) !== leaseExpiredResult;
  const isMassCrash = isFirst && leased > constants.firstCrashSuspects;
  return (
    isMassCrash && effectiveRule(block, "maxCrashes") !== 1 && isNextCrashFatal(block, offset, 1)
  );
}

function isNextCrashFatal(block: TaskBlock, offset: number, crashes: number): boolean {
  const usesAttempt = block.queue.settings?.requeueExpiredLeases !== true;
  const isLastAttempt = block.get(col.ATTEMPTS, offset) + 1 >= maxAttemptsAt(block, offset);
  const maxCrashes = effectiveRule(block, "maxCrashes");
  return (usesAttempt && isLastAttempt) || (maxCrashes > 0 && crashes + 1 >= maxCrashes);
}
