/**
 * cancel, purge and pause. Each command does a bounded amount of work, and callers repeat it as
 * needed.
 */

import { enumOf, field, optional, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import type {
  CancelCommand,
  CancelResult,
  ExpireCommand,
  PauseCommand,
  PauseResult,
  PurgeCommand,
  PurgeResult,
} from "../command.ts";
import { footprintOfQueues } from "../footprint.ts";
import type { CommandType, LeaderJob, QueueModule } from "../module.ts";
import { queuePool } from "../pools.ts";
import { cancelReasonOf, col, isFinished, type TaskBlock, taskState } from "../state/block.ts";
import { queueBytes } from "../state/queue.ts";
import { revokedLeasePool, revokedLeasePrefix } from "../state/revoked-leases.ts";
import type { State } from "../state/state.ts";
import { recordAttempt } from "../state/task-history.ts";
import { moveTask, operations } from "../transition.ts";
import {
  findTasks,
  matchesFilter,
  prefetchedTask,
  prefetchTask,
  prefetchTasks,
} from "./task-refs.ts";
import { setQueuePaused } from "./timed-pause.ts";

/** Cancels a task whose block is in memory. */
export function cancel(state: State, command: Omit<CancelCommand, "kind">): CancelResult {
  const task = prefetchedTask(state, command);
  return task
    ? cancelTask(state, task.block, task.offset, { force: command.force })
    : canceled(errorCodes.not_found.number);
}

interface CancelOptions {
  /** Whether to skip or end the cleanup. */
  readonly force?: boolean | undefined;
  /** The RESULT with which the task's owner cancels it (`cancelReasonOf`); 0 = none. */
  readonly reason?: number;
}

/** Cancels a task of a block that is in memory. One that needs a cleanup stays unfinished until that is done. */
export function cancelTask(
  state: State,
  block: TaskBlock,
  offset: number,
  { force = false, reason = 0 }: CancelOptions = {},
): CancelResult {
  const was = block.get(col.STATE, offset);
  if (was === taskState.removed) return canceled(errorCodes.not_found.number);
  if (isFinished(was) && was !== taskState.canceled)
    return canceled(errorCodes.already_settled.number);
  if (reason === 0) makeCancelFinal(state, block, offset);
  if (was === taskState.canceled) return canceled(0);
  const cleanup = state.attachmentsOf(block, offset)?.cleanupOf(block, offset, taskState.canceled);
  if (cleanup === "running" && !force) return { ...canceled(0), cleanup: "continued" };
  if (reason !== 0) state.setResult(block, offset, reason);
  if (cleanup === "due" && !force) {
    moveTask(state, operations.cancel, block, offset, taskState.canceled);
    return { ...canceled(0), cleanup: "begun" };
  }
  const token = was === taskState.leased ? block.get(col.TOKEN, offset) : 0;
  const workerId = block.workerOf(offset);
  if (token !== 0) recordAttempt(state, block, offset, "canceled", new Uint8Array(0));
  const operation = force ? operations.forceCancel : operations.cancel;
  moveTask(state, operation, block, offset, taskState.canceled);
  return { kind: "canceled", code: 0, leaseToken: token, workerId };
}

/** An owner or a parent may revive the tasks that it canceled itself, unless a client has canceled them too. */
function makeCancelFinal(state: State, block: TaskBlock, offset: number): void {
  // A child that has ended has already reported the reason to its parent.
  if (isFinished(block.get(col.STATE, offset)) && !state.ownersOf(block)?.revivesCanceled) return;
  state.attachmentsOf(block, offset)?.dropCancelReason(block, offset);
  if (cancelReasonOf(block.get(col.RESULT, offset)) === null) return;
  state.setResult(block, offset, 0);
  state.touch(block);
}

function canceled(code: number): CancelResult {
  return { kind: "canceled", code, leaseToken: 0, workerId: "" };
}

function pause(state: State, command: PauseCommand): PauseResult {
  const queue =
    state.findQueue(command.tenant, command.queue) ?? state.addQueue(command.tenant, command.queue);
  setQueuePaused(state, queue, command.paused, command.forMs ?? 0);
  return { kind: "paused", paused: queue.paused };
}

function purge(state: State, command: PurgeCommand): PurgeResult {
  let count = 0;
  for (const [block, offset] of findTasks(state, command)) {
    const was = block.get(col.STATE, offset);
    if (was === taskState.removed || !matchesFilter(command, block, offset)) continue;
    moveTask(state, operations.purge, block, offset, taskState.removed);
    count++;
  }
  return { kind: "purged", count };
}

const cancelCommand: CommandType<CancelCommand, CancelResult> = {
  ...structCodec<CancelCommand>("cancel", {
    tenant: field.latin1,
    blockKey: field.latin1,
    offset: field.u8,
    force: {
      write: (out, force) => out.u8(force ? 1 : 0),
      read: (from) => from.u8() === 1 || undefined,
    },
  }),
  number: 5,
  purpose: () => "remove",
  admission: "settle",
  prefetch: (state, command) => prefetchTask(state, command, null),
  apply: cancel,
  result: structCodec<CancelResult>("canceled", {
    code: field.u8,
    leaseToken: field.u64,
    workerId: field.utf8,
    cleanup: optional(enumOf(["begun", "continued"] as const)),
  }),
};

const purgeCommand: CommandType<PurgeCommand, PurgeResult> = {
  ...structCodec<PurgeCommand>("purge", {
    tenant: field.latin1,
    queue: field.latin1,
    states: field.u16,
    failureReason: field.u8,
    ids: field.rest,
  }),
  number: 7,
  purpose: () => "remove",
  admission: "settle",
  prefetch: prefetchTasks,
  apply: purge,
  result: structCodec<PurgeResult>("purged", { count: field.varint }),
};

const pauseCommand: CommandType<PauseCommand, PauseResult> = {
  ...structCodec<PauseCommand>("pause", {
    tenant: field.latin1,
    queue: field.latin1,
    paused: field.bool,
    forMs: { write: (out, ms) => out.varint(ms ?? 0), read: (from) => from.varint() || undefined },
  }),
  number: 12,
  admission: (_, { queue }) => footprintOfQueues([queue]),
  growth: (state, { tenant, queue }) => ({
    pool: queuePool,
    bytes: state.findQueue(tenant, queue) ? 0 : queueBytes(queue),
    isInEveryShard: true,
  }),
  apply: pause,
  result: structCodec<PauseResult>("paused", { paused: field.bool }),
};

/** Ends the grace periods of revoked leases. Any entry does so, because it advances queue time. */
const leaderJob: LeaderJob<ExpireCommand> = {
  admission: "settle",
  watches: ({ revoked }) => revoked,
  wait: ({ revoked }, { queueMs }) => revoked.nextMs - queueMs,
  command: () => ({ kind: "expire", limit: constants.sliceTasks }),
};

export const adminModule = {
  commands: [cancelCommand, purgeCommand, pauseCommand],
  // `recover` drops these rows, and recounts the key queues without them.
  rows: [
    {
      prefix: revokedLeasePrefix,
      memory: revokedLeasePool,
      load: ({ revoked }, key, row) => revoked.load(key, row),
    },
  ],
  leaderJob,
  check: ({ revoked }, rows) => revoked.check(rows),
} as const satisfies QueueModule;
