/**
 * Checks a transaction completely before anything changes: its conditions, and each operation against
 * the states that the earlier ones would leave. execute.ts relies on it.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { type ErrorCode, errorCodes } from "../../../common/base/errors.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import { hasAttachment } from "../../../engine/queue/attachments.ts";
import { settleOps } from "../../../engine/queue/command.ts";
import { hasKeyCapacity } from "../../../engine/queue/commands/create.ts";
import { checkQueueAccepts } from "../../../engine/queue/commands/queue-checks.ts";
import { checkLease } from "../../../engine/queue/commands/settle.ts";
import { changingHomeMessage, checkHomeShard } from "../../../engine/queue/commands/task-homes.ts";
import { loadTask } from "../../../engine/queue/commands/task-refs.ts";
import { storedRecords, updatedRecords } from "../../../engine/queue/commands/update.ts";
import { fanOutOf } from "../../../engine/queue/footprint.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import {
  col,
  isFinished,
  isQueued,
  type TaskBlock,
  taskState,
  waitsForOwner,
} from "../../../engine/queue/state/block.ts";
import { webhookOf } from "../../../engine/queue/state/on-finish.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { logKey } from "../../../engine/queue/state/task-history.ts";
import { fairnessKeysIn } from "../../../engine/queue/state/task-record.ts";
import { transactionConstants } from "./constants.ts";
import { dueRepeatsState } from "./due-repeats.ts";
import type {
  LoggedCondition,
  LoggedCreate,
  LoggedDefer,
  LoggedOperation,
  LoggedSettle,
  LoggedTransaction,
  LoggedUpdate,
  TaskOperation,
  ValueOperation,
} from "./operations.ts";
import { sectionCounts } from "./section-index.ts";
import {
  freeValues,
  isValuePresent,
  readValueRow,
  type StoredValue,
  storedValueKey,
  valueRowPrefix,
} from "./values.ts";

/** Why a transaction has no effect. The property names are those of the API. */
export interface Rejection {
  readonly code: ErrorCode;
  readonly error: string;
  readonly field?: string;
  readonly condition?: number;
  readonly operation?: number;
  readonly state?: string;
}

/** A task as the operations so far would leave it. */
interface PlannedTask {
  /** Null unless the task existed before the transaction, and still would. */
  block: TaskBlock | null;
  /** In its block, or in the record with which the transaction creates it. */
  offset: number;
  /** `ready` stands for `delayed` too, once the task has moved. */
  state: number;
  hasMoved: boolean;
  /** Whether a task of another queue has the id. */
  readonly isForeign: boolean;
}

const stateNames = ["absent", ...taskStates];

function rejection(code: ErrorCode, error: string, field?: string): Rejection {
  return field === undefined ? { code, error } : { code, error, field };
}

const noSuchTask = rejection("not_found", "no such task");
const leaseLost = rejection("lease_lost", "the caller does not hold the task's lease");
const exists = rejection("idempotency_conflict", "the queue has a task with this external id");
const wrongState = rejection(
  "precondition_failed",
  "the task's state does not allow the operation",
);
export const closedQueue = rejection("queue_closed", "the queue is closed");
export const unknownPriority = rejection(
  "invalid_argument",
  "priority is not one of the queue's priorities",
  "priority",
);
const conditionFailed = rejection("precondition_failed", "a condition is not met");
const needsProducer = rejection(
  "permission_denied",
  "replacing the payload of a task that is not leased needs the role producer or admin",
  "payload",
);
const movedTwice = rejection(
  "precondition_failed",
  "a task with a webhook, an ordered key, a unique key, steps, a workflow or a batch changes its state only once in a transaction",
);
const retryRejected = rejection(
  "precondition_failed",
  "the task's workflow or key does not let it run again",
);
const tooMuchWork = rejection(
  "payload_too_large",
  `the transaction reads and rewrites more than ${transactionConstants.transactionBytes} bytes: split it`,
);
const noEventLog = rejection("precondition_failed", "the queue has no event log", "eventLogSize");
export const notAnInteger = rejection(
  "precondition_failed",
  "the value and the sum must be decimal integers within ±(2^53 - 1)",
  "key",
);
const tooManyDueRepeats = rejection(
  "overloaded",
  `${transactionConstants.dueRepeatsPerTenant} repeats of the tenant cannot create their next task: see the health warning blocked_schedule`,
);
export const tooManyValues = rejection(
  "overloaded",
  `a queue has at most ${transactionConstants.valuesPerQueue} values`,
);

/** Returns the place of a task of the queue, and loads its block. That is null if there is no such task. */
export function findQueueTask(
  state: State,
  queue: Queue,
  task: TaskAddress,
): { readonly block: TaskBlock | null; readonly offset: number } {
  const found = loadTask(state, task);
  return found?.block.queue === queue ? found : { block: null, offset: 0 };
}

/** Returns whether a feature may redirect the task's moves, or follows them up after the command. */
export function isFollowedUp(block: TaskBlock, offset: number): boolean {
  const { rules, queue } = block;
  if (webhookOf(block) !== undefined || hasAttachment(block, offset)) return true;
  if (rules?.owner) return true;
  const isOrdered = queue.settings?.ordered === true || block.getOptional(col.POSITION, offset) > 0;
  return isOrdered && block.fairnessKeyOf(offset) !== "";
}

/** Returns a key that distinguishes the tasks of a shard. */
export function taskNameOf({ blockKey, offset }: TaskAddress): string {
  return offset === 0 ? blockKey : `${blockKey}${offset + 1000}`;
}

/** Returns the number in a value, 0 if it is absent, or NaN. */
export function integerOf(value: Buffer | null | undefined): number {
  if (!value) return 0;
  const text = value.length > 17 ? "" : value.toString("latin1");
  const number = /^-?\d+$/u.test(text) ? Number(text) : Number.NaN;
  return Number.isSafeInteger(number) ? number : Number.NaN;
}

/** Checks one transaction, or the conditions of a claim. */
export class TransactionCheck {
  /** The bytes that the transaction reads and rewrites. */
  workBytes = 0;
  private readonly state: State;
  private readonly queue: Queue;
  private tasks: Map<string, PlannedTask> | null = null;
  /** The records of the blocks that operations have created or updated, by block key. */
  private records: Map<string, Buffer> | null = null;
  private values: Map<string, Buffer | null> | null = null;
  /** How much updates have added since a create, whose task may join any of their blocks; null = no create. */
  private grownBytes: number | null = null;
  private newValues = 0;
  private hasMovedWorkflowTask = false;
  /** The unique keys that retried tasks take. */
  private retakenKeys: Set<string> | null = null;
  private operationCount = 0;

  constructor(state: State, queue: Queue) {
    this.state = state;
    this.queue = queue;
  }

  /** Returns null if the transaction can be executed. */
  run({ conditions, operations }: LoggedTransaction): Rejection | null {
    const unmet = this.checkConditions(conditions);
    if (unmet !== null) return unmet;
    this.operationCount = operations.length;
    if (operations.length > 1) this.tasks = new Map();
    for (let i = 0; i < operations.length; i++) {
      const rejected = this.checkOperation(operations[i] as LoggedOperation) ?? this.checkWork();
      if (rejected !== null) return { ...rejected, operation: i };
    }
    return null;
  }

  checkConditions(conditions: readonly LoggedCondition[]): Rejection | null {
    for (let i = 0; i < conditions.length; i++) {
      const rejected = this.checkCondition(conditions[i] as LoggedCondition) ?? this.checkWork();
      if (rejected !== null) return { ...rejected, condition: i };
    }
    return null;
  }

  private checkWork(): Rejection | null {
    return this.workBytes > transactionConstants.transactionBytes ? tooMuchWork : null;
  }

  private checkCondition(condition: LoggedCondition): Rejection | null {
    let isMet: boolean;
    if (condition.kind === "states") {
      const { state } = this.findTask(condition);
      return (condition.states >> state) & 1 ? null : withState(conditionFailed, state);
    }
    if (condition.kind === "atMost") {
      const counts = sectionCounts(this.queue);
      isMet = condition.bounds.every(({ name, max }) => counts[name] <= max);
    } else {
      const found = this.readValue(condition.key);
      isMet =
        condition.kind === "revision"
          ? (found?.revision ?? 0) === condition.revision
          : found?.value.equals(condition.value) === true;
    }
    return isMet ? null : conditionFailed;
  }

  /** Reads a value as it was before the transaction. An expired one costs as much as any other. */
  private readValue(key: string): StoredValue | null {
    const { state, queue } = this;
    const row = readValueRow(state, valueRowPrefix(queue.id) + storedValueKey(key));
    this.workBytes += row?.value.length ?? 0;
    return row && isValuePresent(state, queue, row, state.counters.timeMs) ? row : null;
  }

  private findTask(address: TaskAddress): PlannedTask {
    const name = this.tasks === null ? "" : taskNameOf(address);
    let task = this.tasks?.get(name);
    if (task === undefined) {
      const found = loadTask(this.state, address);
      if (found?.block.queue === this.queue) {
        const { block, offset } = found;
        const state = block.get(col.STATE, offset);
        task = { block, offset, state, hasMoved: false, isForeign: false };
      } else {
        const isForeign = found !== null;
        task = { block: null, offset: 0, state: taskState.removed, hasMoved: false, isForeign };
      }
      this.tasks?.set(name, task);
    }
    return task;
  }

  private checkOperation(operation: LoggedOperation): Rejection | null {
    switch (operation.kind) {
      case "put":
      case "delete":
      case "increment":
        return this.checkValue(operation);
      case "defer":
        return this.checkDefer(operation);
      case "publish":
        return this.queue.settings?.eventLogSize ? null : noEventLog;
      case "trimEvents":
      case "throttle":
        return null;
      default: {
        const task = this.findTask(operation);
        const { state } = task;
        const rejected = this.checkTask(operation, task);
        return rejected && withState(rejected, state);
      }
    }
  }

  private checkDefer(operation: LoggedDefer): Rejection | null {
    const { counts } = this.state.moduleState(dueRepeatsState);
    const isFull = counts.of(this.queue.tenant.name) >= transactionConstants.dueRepeatsPerTenant;
    if (isFull && operation.repeat !== null && this.readValue(operation.key) === null)
      return tooManyDueRepeats;
    return this.checkAccepts(operation.task) ?? this.checkValue(operation);
  }

  private checkValue(operation: ValueOperation | LoggedDefer): Rejection | null {
    const { key } = operation;
    this.values ??= new Map();
    const planned = this.values.get(key);
    const before = planned === undefined ? (this.readValue(key)?.value ?? null) : planned;
    let after = "value" in operation ? operation.value : null;
    if (operation.kind === "increment") {
      const sum = integerOf(before) + operation.by;
      if (!Number.isSafeInteger(sum)) return notAnInteger;
      after = Buffer.from(`${sum}`);
    }
    this.values.set(key, after);
    const isNew = before === null && after !== null;
    return isNew && ++this.newValues > freeValues(this.state, this.queue) ? tooManyValues : null;
  }

  private checkTask(operation: TaskOperation, task: PlannedTask): Rejection | null {
    if (operation.kind === "create") return this.checkCreate(operation, task);
    const { block, offset, state } = task;
    if (state === taskState.removed) return noSuchTask;
    switch (operation.kind) {
      case "settle":
        return this.checkSettle(operation, task);
      case "reschedule": {
        const waits =
          block &&
          (waitsForOwner(block, offset) || block.get(col.STATE, offset) === taskState.waiting);
        return isQueued(state) && !waits ? this.move(task, offset, taskState.ready) : wrongState;
      }
      case "retry":
        if (!isFinished(state)) return wrongState;
        return this.checkGuards(task, offset) ?? this.move(task, offset, taskState.ready);
      case "remove":
        return this.move(task, offset, taskState.removed);
      case "update":
        if (operation.onlyIfLeased && state !== taskState.leased) return needsProducer;
        return this.checkUpdate(operation, task);
      case "log":
        this.workBytes += operation.report.length + this.logBytesOf(block, offset);
        return null;
      case "rank":
        return null;
    }
  }

  private logBytesOf(block: TaskBlock | null, offset: number): number {
    const key = block && logKey(block, offset);
    return key === null ? 0 : (this.state.readRow(key)?.length ?? 0);
  }

  private move(task: PlannedTask, offset: number, to: number): Rejection | null {
    const { block } = task;
    if (task.hasMoved && block !== null && isFollowedUp(block, offset)) return movedTwice;
    if (block && ownerIdOf(block, "workflow")) this.hasMovedWorkflowTask = true;
    task.hasMoved = true;
    task.state = to;
    if (to === taskState.removed) task.block = null;
    return null;
  }

  private checkAccepts({ priority }: LoggedCreate): Rejection | null {
    const { state, queue } = this;
    const placed = { tenant: queue.tenant.name, queue: queue.name, priority };
    const code = checkQueueAccepts(state, placed);
    if (code === 0) return null;
    return code === errorCodes.queue_closed.number ? closedQueue : unknownPriority;
  }

  private checkCreate(operation: LoggedCreate, task: PlannedTask): Rejection | null {
    const { state, queue } = this;
    if (task.state !== taskState.removed || task.isForeign) return exists;
    const { priority, record: records } = operation;
    const placed = { tenant: queue.tenant.name, queue: queue.name, priority, records };
    const refusal = this.checkAccepts(operation);
    if (refusal !== null) return refusal;
    if (checkHomeShard(state, placed) !== 0) return rejection("no_leader", changingHomeMessage);
    const fanOut = fanOutOf(state, placed);
    // Any operation before this one may add a key as well.
    if (
      !hasKeyCapacity(state, fanOut * this.operationCount) &&
      fairnessKeysIn(operation.record).size > 0
    ) {
      return rejection("overloaded", "the shard has too many fairness keys");
    }
    this.workBytes += (fanOut - 1) * operation.record.length;
    task.state = operation.outcome === null ? taskState.ready : finalStateOf(operation.outcome);
    task.offset = 0;
    if (this.tasks === null) return null;
    this.records ??= new Map();
    this.records.set(operation.blockKey, operation.record);
    this.grownBytes ??= constants.keyedBlockBytes;
    return null;
  }

  private checkSettle(operation: LoggedSettle, task: PlannedTask): Rejection | null {
    const { block, offset } = task;
    const { op, token, workerId } = operation;
    if (block === null || task.state !== taskState.leased) return leaseLost;
    if (checkLease(block, { offset, token }, workerId) !== 0) return leaseLost;
    if (op === settleOps.heartbeat) return null;
    const isFinal = op === settleOps.complete || op === settleOps.fail;
    return this.move(task, offset, isFinal ? finalStateOf(operation.group) : taskState.ready);
  }

  /** The guards judge by the states of other tasks, which must therefore be current. */
  private checkGuards({ block }: PlannedTask, offset: number): Rejection | null {
    if (block === null) return null;
    if (ownerIdOf(block, "workflow") && this.hasMovedWorkflowTask) return retryRejected;
    const uniqueKey = block.ownerIds?.[offset];
    if (uniqueKey !== undefined) {
      this.retakenKeys ??= new Set();
      const name = `${block.queue.id} ${uniqueKey}`;
      if (this.retakenKeys.has(name)) return retryRejected;
      this.retakenKeys.add(name);
    }
    const groups = [{ block, offsets: [offset] }];
    const { state } = this;
    const isVetoed = state.guards.some((guard) => guard.veto(state, groups)(block, offset));
    return isVetoed ? retryRejected : null;
  }

  private checkUpdate(operation: LoggedUpdate, { block, offset }: PlannedTask): Rejection | null {
    const { payload, attributes } = operation;
    const blockKey = block?.key ?? operation.blockKey;
    if (payload === null && attributes === null) return null;
    this.records ??= new Map();
    const before = this.records.get(blockKey) ?? storedRecords(this.state, block as TaskBlock);
    const update = { payload: payload ?? undefined, attributes: attributes ?? undefined };
    const after = updatedRecords(before, offset, update);
    if (after && this.grownBytes !== null)
      this.grownBytes += Math.max(0, after.length - before.length);
    if (after === null || (this.grownBytes ?? 0) > constants.blockBytes) {
      const text = `the attributes would exceed ${constants.attributesBytes} bytes, or the task's block its size`;
      return rejection("payload_too_large", text);
    }
    this.records.set(blockKey, after);
    this.workBytes += Math.max(before.length, after.length);
    // Merging attributes takes several times as long as copying them.
    if (attributes !== null) {
      const own = (block?.get(col.SIZE, offset) ?? before.length) + after.length - before.length;
      const merged = Math.min(own, constants.attributesBytes);
      this.workBytes += 3 * Math.max(merged, attributes.length);
    }
    return null;
  }
}

/** Returns the state in which a settle group with a complete or a fail leaves its task. */
export function finalStateOf(group: Buffer): number {
  return group[0] === settleOps.complete ? taskState.completed : taskState.failed;
}

function withState(rejected: Rejection, state: number): Rejection {
  return { ...rejected, state: stateNames[state] as string };
}
