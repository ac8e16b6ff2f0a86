/** Executes the operations of a transaction that has passed its check (check.ts). */

import { decodeProgressReport } from "../../../common/base/task/progress.ts";
import { settleOps } from "../../../engine/queue/command.ts";
import { reportProgress } from "../../../engine/queue/commands/progress.ts";
import { settleTask } from "../../../engine/queue/commands/settle.ts";
import { updateTask } from "../../../engine/queue/commands/update.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { appendLog } from "../../../engine/queue/state/task-history.ts";
import {
  enqueueTasks,
  moveTask,
  operations,
  retryTasks,
} from "../../../engine/queue/transition.ts";
import { integerOf } from "./check.ts";
import { createQueueTask, dropDeferredTask, storeDeferredTask } from "./deferred-tasks.ts";
import { logEvent, trimEvents } from "./event-log.ts";
import { passOnEndedValues, passOnHeldValue } from "./held-values.ts";
import type {
  LoggedCreate,
  LoggedDefer,
  LoggedOperation,
  LoggedPlacement,
  LoggedSettle,
  LoggedUpdate,
  TaskOperation,
  ValueOperation,
} from "./operations.ts";
import { resumeUnlessPending } from "./repeats.ts";
import { setRank } from "./section-module.ts";
import { keepAtMost } from "./trim-commands.ts";
import { deleteValue, putValue, readValue } from "./values.ts";

/** What an operation returns. The property names are those of the API. */
type Output =
  { readonly count: number } | { readonly revision: number } | { readonly cursor: string };

/** Executes the transactions of one command. */
export class TransactionExecutor {
  /** The tasks that were created, and the operations on leases, for metrics. */
  created = 0;
  settled = 0;
  private readonly state: State;
  private readonly queue: Queue;
  /** Retention by count waits for the end of a transaction, whose other operations need the tasks. */
  private readonly retained: (readonly [block: TaskBlock, offset: number, count: number])[] = [];

  private isLastOperation = false;

  constructor(state: State, queue: Queue) {
    this.state = state;
    this.queue = queue;
  }

  /** Returns the output of each operation; null if none has any. */
  run(all: readonly LoggedOperation[]): object[] | null {
    let outputs: object[] | null = null;
    for (let i = 0; i < all.length; i++) {
      this.isLastOperation = i === all.length - 1;
      const output = this.execute(all[i] as LoggedOperation);
      if (output === null) continue;
      outputs ??= new Array<object>(all.length).fill({});
      outputs[i] = output;
    }
    passOnEndedValues(this.state);
    if (this.retained.length === 0) return outputs;
    for (const [block, offset, count] of this.retained.splice(0)) {
      keepAtMost(this.state, block, offset, count);
    }
    return outputs;
  }

  private execute(operation: LoggedOperation): Output | null {
    const { state, queue } = this;
    switch (operation.kind) {
      case "create":
        createQueueTask(state, queue, operation);
        this.created++;
        return null;
      case "defer":
        return this.defer(operation);
      case "put":
      case "delete":
      case "increment":
        return changeValue(state, queue, operation);
      case "publish":
        return {
          cursor: logEvent(state, queue, { operation: "publish", data: operation.data }) ?? "",
        };
      case "throttle":
        state.limiters.throttle(queue, operation.delayMs, operation.resetsStarts);
        return null;
      case "trimEvents":
        return { count: trimEvents(state, queue, operation.keep) };
      default: {
        const { blockKey, offset } = state.ids.placeOf(operation);
        return this.changeTask(operation, state.block(blockKey) as TaskBlock, offset);
      }
    }
  }

  private changeTask(
    operation: Exclude<TaskOperation, LoggedCreate>,
    block: TaskBlock,
    offset: number,
  ): Output | null {
    const { state } = this;
    if (operation.kind === "log") {
      const { lines } = decodeProgressReport(operation.report);
      return { count: appendLog(state, block, offset, lines, operation.keep) };
    }
    const eventData = operation.eventData ?? undefined;
    switch (operation.kind) {
      case "settle":
        this.settle(operation, block, offset);
        break;
      case "reschedule": {
        const [dueMs, { front }] = [this.dueOf(operation), operation];
        const isReady = block.get(col.STATE, offset) === taskState.ready;
        if (isReady && !front && !state.isFuture(dueMs)) break;
        enqueueTasks(state, operations.reschedule, block, [offset], dueMs, { front, eventData });
        break;
      }
      case "rank":
        setRank(state, block, offset, operation.rank, operation.front);
        this.logUpdate(block, offset, eventData);
        break;
      case "retry":
        retryTasks(state, [{ block, offsets: [offset] }], { front: operation.front, eventData });
        break;
      case "remove":
        moveTask(state, operations.purge, block, offset, taskState.removed, { eventData });
        break;
      case "update":
        this.update(operation, block, offset);
        this.logUpdate(block, offset, eventData);
    }
    return null;
  }

  private dueOf({ runAtMs, delayMs }: LoggedPlacement): number {
    return runAtMs > 0 ? this.state.dueAt(runAtMs) : this.state.counters.timeMs + delayMs;
  }

  private defer({ key, value, task, repeat }: LoggedDefer): Output {
    const { state, queue } = this;
    storeDeferredTask(state, queue, key, { task, repeat });
    resumeUnlessPending(state, queue, key, { task, repeat });
    return { revision: putValue(state, queue, key, value) };
  }

  private settle(operation: LoggedSettle, block: TaskBlock, offset: number): void {
    const { op, keepCount } = operation;
    // The task that follows is created before this one is seen to finish. That must wait if there are
    // further operations, which were checked without it.
    if (this.isLastOperation && (op === settleOps.complete || op === settleOps.fail))
      passOnHeldValue(this.state, block, offset);
    settleTask(this.state, block, offset, operation.group, {
      front: operation.front,
      eventData: operation.eventData ?? undefined,
      retentionMs: operation.retentionMs ?? undefined,
      hasKeepCount: keepCount !== null,
      exception: operation.exception ?? undefined,
      dueMs: op === settleOps.nack || op === settleOps.postpone ? this.dueOf(operation) : 0,
    });
    if (keepCount !== null) this.retained.push([block, offset, keepCount]);
    this.settled++;
  }

  private update(
    { payload, attributes, report }: LoggedUpdate,
    block: TaskBlock,
    offset: number,
  ): void {
    const { state } = this;
    updateTask(state, block, offset, {
      payload: payload ?? undefined,
      attributes: attributes ?? undefined,
    });
    if (report !== null) reportProgress(state, block, offset, decodeProgressReport(report), null);
  }

  private logUpdate(block: TaskBlock, offset: number, data: Buffer | undefined): void {
    if (data === undefined) return;
    const current = block.get(col.STATE, offset);
    const event = { operation: "update", block, offset, from: current, to: current, data };
    logEvent(this.state, this.queue, event);
  }
}

/** Executes an operation on a value. An increment must have been checked. */
export function changeValue(state: State, queue: Queue, operation: ValueOperation): Output {
  const { key } = operation;
  dropDeferredTask(state, queue, key);
  if (operation.kind === "delete") return { count: deleteValue(state, queue, key) ? 1 : 0 };
  const expiresAtMs = operation.ttlMs === 0 ? 0 : state.counters.timeMs + operation.ttlMs;
  if (operation.kind === "put") {
    const kept = operation.keepTtl ? readValue(state, queue, key)?.expiresAtMs : 0;
    return { revision: putValue(state, queue, key, operation.value, kept || expiresAtMs) };
  }
  const before = readValue(state, queue, key);
  const count = integerOf(before?.value) + operation.by;
  putValue(state, queue, key, Buffer.from(`${count}`), before?.expiresAtMs ?? expiresAtMs);
  return { count };
}
