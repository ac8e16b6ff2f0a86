/**
 * The rules of a worker's shutdown. With the default grace period it ends within the 30 s that
 * Kubernetes, ECS and Heroku leave between SIGTERM and SIGKILL:
 *
 *    0 s  claims stop, and tasks that have not started are returned
 *   20 s  running handlers are aborted, and each task is returned when its handler ends
 *   22 s  the remaining tasks are returned
 *   27 s  the worker stops waiting for acknowledgements
 *   28 s  the connection is closed
 */
import { constants } from "../../../common/base/constants/index.ts";
import { type Duration, parseDuration } from "../../../common/base/task/duration.ts";
import { describeThrown } from "../error-text.ts";

export interface StopOptions {
  /** How long running handlers may take to finish. Defaults to 20 s. */
  readonly graceSeconds?: Duration | undefined;
}

/**
 * Returns the grace period in ms. An invalid value, such as NaN from an unset variable, falls back
 * to the default instead of throwing, so that the shutdown stays graceful.
 */
export function graceMsOf(options: StopOptions | null): number {
  const given = options?.graceSeconds ?? constants.clientGraceSeconds;
  const seconds = typeof given === "string" ? (parseDuration(given) ?? Number(given)) : given;
  return (seconds >= 0 ? seconds : constants.clientGraceSeconds) * 1000;
}

/** A shutdown signal by name, or as the exit code that shells and the JVM report: 128 + its number. */
const terminated = /\bSIG(?:TERM|INT)\b|\b(?:exit(?:ed)?|code|status)\W{1,2}(?:143|130)\b/iu;

/**
 * Returns whether an error says that a child process was ended by SIGTERM or SIGINT, in its message
 * or in the fields that `node:child_process` and execa set. Never throws.
 */
export function isTerminatedChild(error: unknown): boolean {
  try {
    const { cause } = Object(error) as { readonly cause?: unknown };
    return terminated.test(describeThrown(error)) || [error, cause].some(hasTerminatedStatus);
  } catch {
    return false;
  }
}

function hasTerminatedStatus(error: unknown): boolean {
  const { signal, code, exitCode, status } = Object(error) as Readonly<Record<string, unknown>>;
  if (signal === "SIGTERM" || signal === "SIGINT") return true;
  return [code, exitCode, status].some((value) => value === 143 || value === 130);
}
