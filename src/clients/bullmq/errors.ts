/**
 * The errors that BullMQ and its applications recognize by their message or code. These messages, and
 * those of `obliterate` and of a job that has stalled too often, are therefore BullMQ's (MIT license).
 */

import type { TransactionResultRecord } from "../../common/api/generated/types.ts";
import { errorOfAck, QuorumQError } from "../typescript/errors.ts";
import { inBullTerms } from "./refusals.ts";

function coded(code: number, message: string): Error {
  return Object.assign(new Error(message), { code });
}

/** Each takes the name of the Redis command that would have failed. */
export const jobErrors = {
  missing: (jobId: string, command: string) =>
    coded(-1, `Missing key for job ${jobId}. ${command}`),
  unlocked: (jobId: string, command: string) =>
    coded(-2, `Missing lock for job ${jobId}. ${command}`),
  notInState: (jobId: string, command: string, state: string) =>
    coded(-3, `Job ${jobId} is not in the ${state} state. ${command}`),
  lockMismatch: (jobId: string, command: string) =>
    coded(-6, `Lock mismatch for job ${jobId}. Cmd ${command} from active`),
  scheduled: (jobId: string, command: string) =>
    coded(-8, `Job ${jobId} belongs to a job scheduler and cannot be removed directly. ${command}`),
  iterationExists: (command: string) =>
    coded(-10, `Cannot create job scheduler iteration - job ID already exists. ${command}`),
  slotsBusy: (command: string) =>
    coded(
      -11,
      `Cannot create job scheduler iteration - current and next time slots already have jobs. ${command}`,
    ),
};

/** BullMQ takes this message for an outage: it repeats the call later, and does not fail the job. */
const closedMessage = "Connection is closed.";

export function connectionClosed(cause?: unknown): Error {
  return new Error(closedMessage, cause === undefined ? undefined : { cause });
}

export function isConnectionClosed(error: unknown): boolean {
  return error instanceof Error && error.message === closedMessage;
}

export function flowsUnsupported(): Error {
  return new Error(
    "QuorumQ does not support BullMQ's flows (parent and child jobs). Use a QuorumQ workflow, " +
      "or keep the queues of the flow on Redis by passing createRedisBackend to their constructors.",
  );
}

const rejectionCodes = new Set(["invalid_argument", "payload_too_large", "insufficient_storage"]);

/**
 * BullMQ takes a failed completion for a failed attempt, and would repeat the processor's side effects.
 * It does not retry after an error with this name.
 */
export function throwCompletionError(error: unknown): never {
  if (!(error instanceof QuorumQError && rejectionCodes.has(error.code))) throw error;
  const { message } = inBullTerms(error, "moveToCompleted") as Error;
  const text = `The processor succeeded, but its return value was rejected: ${message}`;
  throw Object.assign(new Error(text, { cause: error }), { name: "UnrecoverableError" });
}

/** Returns the error of an `addBulk` of which some jobs have failed. */
export function errorOfBulk(outcomes: readonly PromiseSettledResult<string>[]): unknown {
  const jobIds = outcomes.map((one) => (one.status === "fulfilled" ? one.value : undefined));
  const reasons = outcomes.map((one) => (one.status === "rejected" ? one.reason : undefined));
  // A definite error must not hide that another job may have been added.
  const inDoubt = reasons.findIndex(
    (one) => one?.code === "unknown_outcome" || isConnectionClosed(one),
  );
  const index = inDoubt >= 0 ? inDoubt : jobIds.indexOf(undefined);
  const cause = inBullTerms(reasons[index], "addJobs") as Error;
  const added = jobIds.filter((id) => id !== undefined).length;
  // BullMQ and its applications recognize the errors of Redis by their message.
  if (isConnectionClosed(cause) || (added === 0 && !(cause instanceof QuorumQError))) return cause;
  const text = `addBulk added ${added} of ${jobIds.length} jobs. The job at index ${index} failed: ${cause.message}`;
  const error =
    cause instanceof QuorumQError
      ? new QuorumQError(cause.code, text, { cause })
      : new Error(text, { cause });
  return Object.assign(error, { jobIds });
}

export function errorOfResult({
  code = "internal",
  error = "",
  field,
}: TransactionResultRecord): QuorumQError {
  // The position in the request means nothing to the application.
  const message = error.replace(/^transactions\[\d+\]\.operations\[\d+\]\./u, "");
  return errorOfAck({ code, message, field });
}
