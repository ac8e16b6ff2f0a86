/**
 * Detects unknown options in plain JavaScript programs, which no compiler checks. Otherwise `delay:
 * 60_000`, an option of other queue libraries, would be ignored and the task would start
 * immediately.
 */

import { taskFields } from "../base/task/fields.ts";
import { pickUniqueFields } from "../base/task/unique.ts";
import { invalidArgument } from "./errors.ts";
import type { CallOptions } from "./http/types/common.ts";
import { warnOnce } from "./logger.ts";
import type { ItemOf, TaskOptions } from "./producer/create-input.ts";
import type { EnqueueOptions, ProducerOptions } from "./producer/options.ts";
import type { WorkerOptions } from "./worker/options.ts";

/** The set of a type's property names. The compiler reports any that is missing. */
type NamesOf<T> = { readonly [Name in keyof T]-?: true };
type Known = Readonly<Record<string, true>>;

const noNames: readonly string[] = [];

const taskNames: NamesOf<TaskOptions> = {
  ...(Object.fromEntries(Object.keys(taskFields).map((name) => [name, true])) as NamesOf<
    Record<keyof typeof taskFields, unknown>
  >),
  priority: true,
  maxAttempts: true,
  delaySeconds: true,
  runAt: true,
  idempotencyKey: true,
  uniqueKey: true,
  uniqueFor: true,
  uniqueSeconds: true,
  onRepeat: true,
  latestSeconds: true,
};
const callNames: NamesOf<CallOptions & EnqueueOptions & ItemOf<string, unknown>> = {
  ...taskNames,
  timeoutMs: true,
  signal: true,
  queue: true,
  payload: true,
};
const producerNames: NamesOf<ProducerOptions> = { window: true, timeoutMs: true };
const workerNames: NamesOf<WorkerOptions> = {
  queues: true,
  handler: true,
  concurrency: true,
  prefetch: true,
  batch: true,
  leaseSeconds: true,
  timeLimitSeconds: true,
  workerId: true,
  isShutdownError: true,
  failureDelayMs: true,
  onError: true,
};

/** Options of other queue libraries: a hint for the error message, then our equivalent options. */
const foreignOptions: Readonly<Record<string, readonly [string, ...(keyof EnqueueOptions)[]]>> = {
  attempts: ["maxAttempts", "maxAttempts"],
  backoff: ["backoffPolicy and backoffSeconds", "backoffPolicy", "backoffSeconds"],
  countdown: ["delaySeconds", "delaySeconds"],
  deduplication: ["idempotencyKey, or uniqueKey", "idempotencyKey", "uniqueKey"],
  delay: ["delaySeconds, in seconds", "delaySeconds", "runAt"],
  eta: ["runAt", "runAt"],
  jobId: ["idempotencyKey", "idempotencyKey"],
  removeOnComplete: ["doneRetentionSeconds", "doneRetentionSeconds"],
  removeOnFail: ["deadRetentionSeconds", "deadRetentionSeconds"],
  repeat: ["a schedule"],
  retries: ["maxAttempts", "maxAttempts"],
  retry: ["maxAttempts", "maxAttempts"],
  ttl: ["startWithinSeconds", "startWithinSeconds"],
};

/**
 * Warns once about each unknown option. The call proceeds, because the program may have been
 * written for another release of the SDK.
 * @throws QuorumQError invalid_argument if a task uses another library's option without ours
 */
export function checkNames(options: object, known: Known, more = noNames): void {
  for (const name in options) {
    if (Object.hasOwn(known, name) || more.includes(name)) continue;
    if ((options as Record<string, unknown>)[name] !== undefined)
      reportUnknown(name, options, known);
  }
}

function reportUnknown(name: string, options: object, known: Known): void {
  const text = `${name}: unknown option`;
  const [hint, ...names] = (Object.hasOwn(foreignOptions, name) && foreignOptions[name]) || [];
  const isForeign = known === callNames && hint !== undefined;
  if (isForeign && !names.some((one) => Object.hasOwn(options, one))) {
    throw invalidArgument(`${text}; use ${hint}`);
  }
  warnOnce(name, text);
}

/**
 * Checks the option names of a task.
 * @param more - additional names that are allowed here
 * @throws QuorumQError invalid_argument
 */
export function checkTaskOptions(options: object, more?: readonly string[]): void {
  checkNames(options, callNames, more);
  // Only schedules and workflows have more names, and their tasks cannot be unique.
  if (more && pickUniqueFields(options)) warnOnce("uniqueKey", "uniqueKey: unknown option");
}

/** @throws QuorumQError invalid_argument */
export function checkProducerOptions(options: ProducerOptions): void {
  checkNames(options, producerNames);
}

/** @throws QuorumQError invalid_argument */
export function checkWorkerOptions<Tasks extends object>(
  options: Partial<WorkerOptions<Tasks>> = {},
): void {
  const { handler, queues } = options;
  if (typeof handler !== "function") {
    throw invalidArgument("handler: missing; pass the function that processes a task");
  }
  if (queues !== undefined) checkList("queues", queues);
  checkNames(options, workerNames);
}

/** @throws QuorumQError invalid_argument */
export function checkList(name: string, value: unknown): void {
  if (!Array.isArray(value)) throw invalidArgument(`${name}: must be an array`);
}

/**
 * Returns `options` without those that are null, which means "not set" in data from JSON files and
 * databases. A payload or result is a value, and stays.
 */
export function withoutNulls<T>(options: T): T {
  let copy: Record<string, unknown> | undefined;
  for (const name in options) {
    if (options[name] !== null || name === "payload" || name === "result") continue;
    copy ??= { ...(options as object) };
    delete copy[name];
  }
  return (copy ?? options) as T;
}
