/** What transactions add to a shard, for admission and for the size of commands. */
import { settleOps } from "../../queue/command.ts";
import type { LoggedOperation, LoggedTransaction } from "./operations.ts";

/** The size in the log of a condition or an operation, without its texts. */
const overheadBytes = 48;

/** Returns the approximate bytes that an operation stores; 0 if it only removes or moves. */
function storedBytesOf(operation: LoggedOperation): number {
  switch (operation.kind) {
    case "create": {
      const { record, rules, outcome, eventData } = operation;
      return record.length + rules.length + sizeOf(outcome) + sizeOf(eventData);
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
    case "increment":
      return Buffer.byteLength(operation.key);
    case "publish":
      return operation.data.length;
    default:
      // Their events displace older ones.
      return 0;
  }
}

function sizeOf(bytes: Buffer | null): number {
  return bytes === null ? 0 : bytes.length;
}

export interface TransactionSize {
  /** The tasks that it creates, and those that it makes unfinished. */
  readonly created: number;
  readonly unfinished: number;
  readonly storedBytes: number;
  readonly loggedBytes: number;
  /**
   * Whether it needs admission. One that ends a lease and adds no task does not: what it stores counts as
   * the task's result.
   */
  readonly grows: boolean;
}

export function sizeOfTransaction(transaction: LoggedTransaction): TransactionSize {
  const { rejection, conditions, operations } = transaction;
  let [created, unfinished, storedBytes, endsLease] = [0, 0, 0, false];
  let otherBytes =
    (rejection?.length ?? 0) + overheadBytes * (conditions.length + operations.length);
  for (const condition of conditions) {
    if ("key" in condition) otherBytes += 3 * condition.key.length;
    if (condition.kind === "value") otherBytes += condition.value.length;
  }
  for (const operation of operations) {
    const bytes = storedBytesOf(operation);
    storedBytes += bytes;
    if (operation.kind === "create") {
      created++;
      if (operation.outcome === null) unfinished++;
    } else if (operation.kind === "settle") {
      endsLease ||= operation.op !== settleOps.heartbeat;
      otherBytes += operation.workerId.length;
    } else if (operation.kind === "delete") otherBytes += 3 * operation.key.length;
    else if (bytes === 0 && "eventData" in operation) otherBytes += sizeOf(operation.eventData);
    if (operation.kind === "redrive") unfinished++;
  }
  const grows = created + unfinished > 0 || (storedBytes > 0 && !endsLease);
  return { created, unfinished, storedBytes, loggedBytes: storedBytes + otherBytes, grows };
}
