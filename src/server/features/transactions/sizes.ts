/** What transactions add to a shard, for admission and for the size of commands. */
import { constants } from "../../../common/base/constants/index.ts";
import { settleOps } from "../../../engine/queue/command.ts";
import { storedBytesOfTasks } from "../../../engine/queue/footprint.ts";
import type { LoggedCondition, LoggedOperation, LoggedTransaction } from "./operations.ts";

/** The size in the log of a condition or an operation, without its texts. */
const overheadBytes = 48;

/** Returns the approximate bytes that an operation stores. */
function storedBytesOf(operation: LoggedOperation): number {
  switch (operation.kind) {
    case "create": {
      const { record, rules, outcome, eventData } = operation;
      return record.length + sizeOf(rules) + sizeOf(outcome) + sizeOf(eventData);
    }
    case "settle": {
      // The group's header and the block key are not stored.
      const outcome = Math.max(0, operation.group.length - 24);
      return outcome + sizeOf(operation.exception) + sizeOf(operation.eventData);
    }
    case "update": {
      const { payload, attributes, report, eventData } = operation;
      const text = attributes === null ? 0 : Buffer.byteLength(attributes);
      return sizeOf(payload) + text + sizeOf(report) + sizeOf(eventData);
    }
    case "log":
      // A report without lines has three bytes.
      return operation.report.length - 3;
    case "put":
      return Buffer.byteLength(operation.key) + operation.value.length;
    case "defer":
      return 3 * operation.key.length + operation.value.length + storedBytesOf(operation.task);
    case "increment":
      return Buffer.byteLength(operation.key);
    case "publish":
      return operation.data.length;
    case "delete":
    case "trimEvents":
    case "throttle":
      return 0;
    default:
      return sizeOf(operation.eventData);
  }
}

function sizeOf(bytes: Buffer | null): number {
  return bytes === null ? 0 : bytes.length;
}

export interface TransactionSize {
  /** The tasks that it creates, and those that it adds to the quota. */
  readonly created: number;
  readonly unfinished: number;
  readonly storedBytes: number;
  /** The part of `storedBytes` that belongs to new tasks. */
  readonly createdBytes: number;
  /** The number of operations that store something. */
  readonly writes: number;
  readonly loggedBytes: number;
  /** Whether it ends a lease or removes a task. */
  readonly frees: boolean;
  /**
   * Whether it needs admission. One that frees something and adds no task does not: what it stores
   * counts as a task's result.
   */
  readonly grows: boolean;
  /** Whether it has no operation, as after a rejection. */
  readonly isEmpty: boolean;
  /** Whether it settles or extends a lease, and stores no more than a settle always may. */
  readonly isSmallSettle: boolean;
}

/** Returns the approximate size of conditions in the log, in bytes. */
export function sizeOfConditions(conditions: readonly LoggedCondition[]): number {
  let bytes = overheadBytes * conditions.length;
  for (const condition of conditions) {
    if ("key" in condition) bytes += 3 * condition.key.length;
    if (condition.kind === "value") bytes += condition.value.length;
  }
  return bytes;
}

export function sizeOfTransaction(transaction: LoggedTransaction): TransactionSize {
  const { rejection, conditions, operations } = transaction;
  let created = 0;
  let unfinished = 0;
  let storedBytes = 0;
  let createdBytes = 0;
  let writes = 0;
  let frees = false;
  let settles = false;
  let otherBytes =
    (rejection?.length ?? 0) + sizeOfConditions(conditions) + overheadBytes * operations.length;
  for (const operation of operations) {
    const bytes = storedBytesOf(operation);
    storedBytes += bytes;
    if (bytes > 0) writes++;
    if (operation.kind === "create") {
      created++;
      createdBytes += bytes;
      // A task that is created as failed counts against the quota too.
      if (operation.outcome?.[0] !== settleOps.complete) unfinished++;
    } else if (operation.kind === "settle") {
      settles = true;
      frees ||= operation.op !== settleOps.heartbeat;
      otherBytes += operation.workerId.length;
    } else if (operation.kind === "delete") otherBytes += 3 * operation.key.length;
    else if (operation.kind === "remove") frees = true;
    else if (operation.kind === "retry") unfinished++;
  }
  const grows = created + unfinished > 0 || (storedBytes > 0 && !frees);
  const isSmallSettle = settles && !grows && storedBytes <= constants.reserveResultBytes;
  const isEmpty = operations.length === 0;
  const loggedBytes = storedBytes + otherBytes;
  return {
    created,
    unfinished,
    storedBytes,
    createdBytes,
    writes,
    loggedBytes,
    frees,
    grows,
    isEmpty,
    isSmallSettle,
  };
}

/** Returns what a transaction needs of `tenants.storedBytes`, with the copies of its tasks. */
export function admittedBytesOf(size: TransactionSize, fanOut: number): number {
  const { grows, created, createdBytes, storedBytes } = size;
  if (!grows) return 0;
  return Math.max(
    1,
    storedBytes - createdBytes + storedBytesOfTasks(created, createdBytes, fanOut),
  );
}
