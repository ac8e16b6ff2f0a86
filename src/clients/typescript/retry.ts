/** The SDK's retry policy for both transports, driven by the `retry` column of the error table. */

import { constants } from "../../common/base/constants/index.ts";
import type { Random } from "../../common/base/effects.ts";
import { errorCodes } from "../../common/base/errors.ts";
import { type ClientErrorCode, isErrorCode, QuorumQError } from "./errors.ts";
import type { ClientEffects } from "./system.ts";

/**
 * `give up`: report the error. `later`: back off, then retry at any node. `elsewhere`: retry at the
 * leader or the next node.
 */
export type RetryDecision = "give up" | "later" | "elsewhere";

export interface FailedAttempt {
  readonly code: ClientErrorCode;
  /** Number of attempts so far, including this one. */
  readonly attempts: number;
  /** Whether the operation is idempotent: a read, or a write with a key, run id or lease token. */
  readonly isRepeatable: boolean;
}

/** Default time limit of a call, including its retries, in ms. */
export const defaultCallTimeoutMs = 30_000;

/** Transient errors that can last for hours, so the caller is notified instead of kept waiting. */
const longLasting: ReadonlySet<ClientErrorCode> = new Set(["insufficient_storage", "upgrading"]);

export function decideRetry({ code, attempts, isRepeatable }: FailedAttempt): RetryDecision {
  // An election would have finished by now, so this node is probably partitioned from the others.
  if (code === "no_leader" && attempts >= constants.clientNoLeaderAttempts) return "elsewhere";
  if (!isErrorCode(code) || longLasting.has(code)) return "give up";
  switch (errorCodes[code].retry) {
    case "never":
      return "give up";
    case "there":
    case "elsewhere":
      return "elsewhere";
    case "later":
      return "later";
    case "once":
      return isRepeatable && attempts < 2 ? "later" : "give up";
    case "yes":
      return isRepeatable ? "later" : "give up";
  }
}

/** Returns whether an operation that failed with this code may still have taken effect. */
export function isAmbiguous(code: ClientErrorCode): boolean {
  return code === "unknown_outcome" || code === "timeout" || code === "internal";
}

/** Returns whether the last attempt found no leader, even if an earlier one may have taken effect. */
export function isLeaderless({ code, cause }: QuorumQError): boolean {
  return (isAmbiguous(code) && cause instanceof QuorumQError ? cause.code : code) === "no_leader";
}

/** Errors that an earlier attempt would have met too, or that its success would have prevented. */
const conclusiveCodes: ReadonlySet<ClientErrorCode> = new Set([
  "invalid_argument",
  "payload_too_large",
  "idempotency_conflict",
  "queue_closed",
  "batch_closed",
]);

/**
 * Returns the error to report when a retry fails, and an earlier attempt may have taken effect. A
 * repeated delete, for example, gets `not_found` precisely because the first one succeeded.
 */
export function errorAfterDoubt(error: QuorumQError): QuorumQError {
  return conclusiveCodes.has(error.code) ? error : asAmbiguous(error);
}

/** Like `errorAfterDoubt`, for an error that is not a response to the request itself. */
export function asAmbiguous(error: QuorumQError): QuorumQError {
  if (isAmbiguous(error.code)) return error;
  const text = `the request may have taken effect, but could not be confirmed: ${error.message}`;
  return new QuorumQError("unknown_outcome", text, { cause: error });
}

/**
 * Returns an exponential backoff in ms, with jitter so that clients do not retry in lockstep: 50 to
 * 100% of base · 2^round, at most `constants.clientBackoffMsMax`.
 * @param round - number of failed rounds so far, 0 or more
 */
export function backoffMs(round: number, random: Random): number {
  const grown = constants.clientBackoffMs * 2 ** Math.min(round, 20);
  const full = Math.min(grown, constants.clientBackoffMsMax);
  return full * (0.5 + random.unit() / 2);
}

/** Resolves after `delayMs`. @throws the signal's reason if it is aborted */
export async function abortableSleep(
  timers: ClientEffects["timers"],
  delayMs: number,
  signal?: AbortSignal,
): Promise<void> {
  signal?.throwIfAborted();
  await new Promise<void>((resolve) => {
    const finish = (): void => {
      timer.cancel();
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = timers.after(delayMs, finish);
    signal?.addEventListener("abort", finish);
  });
  signal?.throwIfAborted();
}

/** Rejects when the signal is aborted. The work continues, and may still take effect. */
export function orAborted<Value>(
  work: Promise<Value>,
  signal: AbortSignal | undefined,
): Promise<Value> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    void work.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

/** Returns whether an error is permanent even for an operation that is safe to repeat. */
export function isPermanent({ code }: { readonly code: ClientErrorCode }): boolean {
  return decideRetry({ code, attempts: 1, isRepeatable: true }) === "give up";
}
