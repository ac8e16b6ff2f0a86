/** The errors that BullMQ and its applications recognize by their message or code. */
import { errorOfAck, type QuorumQError } from "../errors.ts";
import type { TransactionResult } from "../http/types/transactions.ts";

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
export function connectionClosed(cause?: unknown): Error {
  return new Error("Connection is closed.", cause === undefined ? undefined : { cause });
}

export function flowsUnsupported(): Error {
  return new Error(
    "QuorumQ does not support BullMQ's flows (parent and child jobs). Use a QuorumQ workflow, " +
      "or keep the queues of the flow on Redis by passing createRedisBackend to their constructors.",
  );
}

export function errorOfResult({ code = "", error = "", field }: TransactionResult): QuorumQError {
  return errorOfAck({ code, message: error, field });
}
