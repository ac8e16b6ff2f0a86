/**
 * Detects unknown options in plain JavaScript programs, which no compiler checks. Otherwise `delay:
 * 60_000`, an option of other queue libraries, would be ignored and the task would start
 * immediately.
 */

import { taskFields } from "../base/task/fields.ts";
import { pickUniqueFields } from "../base/task/unique.ts";
import { isTypo } from "../base/typos.ts";
import { invalidArgument } from "./errors.ts";
import type { CallOptions } from "./http/types/common.ts";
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
  onDuplicate: true,
  maxDelaySeconds: true,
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

/** Options of other queue libraries, and our equivalents. One is suggested if the call has it. */
const foreignOptions: ReadonlyMap<string, readonly string[]> = new Map(
  Object.entries({
    attempts: ["maxAttempts"],
    backoff: ["backoffPolicy", "backoffSeconds"],
    countdown: ["delaySeconds"],
    deduplication: ["idempotencyKey", "uniqueKey"],
    delay: ["delaySeconds"],
    dependsOn: ["after"],
    eta: ["runAt"],
    every: ["everySeconds"],
    jobId: ["idempotencyKey"],
    lockDuration: ["leaseSeconds"],
    pattern: ["cron"],
    removeOnComplete: ["doneRetentionSeconds"],
    removeOnFail: ["deadRetentionSeconds"],
    retries: ["maxAttempts"],
    retry: ["maxAttempts"],
    ttl: ["startWithinSeconds"],
    tz: ["timeZone"],
  }),
);

/**
 * Rejects unknown options. Those whose value is undefined are not set, and are accepted.
 * @throws QuorumQError invalid_argument
 */
function checkNames(options: object, known: Known, more = noNames): void {
  for (const name in options) {
    if (Object.hasOwn(known, name) || more.includes(name)) continue;
    if ((options as Record<string, unknown>)[name] === undefined) continue;
    const hint = suggestionFor(name, [...Object.keys(known), ...more]);
    throw invalidArgument(`${name}: unknown option${hint}`);
  }
}

function suggestionFor(name: string, known: readonly string[]): string {
  if (name === "repeat") return "; use a schedule";
  const equivalents = known.filter((one) => foreignOptions.get(name)?.includes(one));
  if (equivalents.length > 0) return `; use ${equivalents.join(" or ")}`;
  const withoutUnit = (one: string) => one.replace(/(Ms|Seconds)$/u, "");
  const similar = known.find((one) => isTypo(withoutUnit(name), withoutUnit(one)));
  return similar === undefined ? "" : `; did you mean ${similar}?`;
}

/**
 * Checks the option names of a task.
 * @param more - additional names that are allowed here
 * @throws QuorumQError invalid_argument
 */
export function checkTaskOptions(options: object, more?: readonly string[]): void {
  checkNames(options, callNames, more);
  // Only schedules and workflows have more names.
  if (more && pickUniqueFields(options)) {
    throw invalidArgument("uniqueKey: tasks of schedules and workflows cannot be unique");
  }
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
