/**
 * Reads the options of every call and constructor. Unknown names are errors, because no compiler
 * checks plain JavaScript: `delay: 60_000`, an option of other queue libraries, would otherwise be
 * ignored, and the task would start immediately.
 */

import { type Duration, durationRule, parseDuration } from "../base/task/duration.ts";
import { isTypo } from "../base/typos.ts";
import { invalidArgument, QuorumQError } from "./errors.ts";

/** Fails to compile, and names the missing options, unless `Names` has all of `All`. */
export type AllNames<All, Names extends readonly unknown[]> = [
  Exclude<All, Names[number]>,
] extends [never]
  ? unknown
  : { readonly missing: Exclude<All, Names[number]> };

/** Options after `checkOptions`, in which durations are numbers of seconds. */
export type InSeconds<Options> = {
  [Name in keyof Options]: Name extends `${string}Seconds` | "seconds"
    ? Exclude<Options[Name], Exclude<Duration, number>>
    : Options[Name];
};

/** Returns a function that accepts a list only if it has every property name of a type. */
export function namesOf<Options>() {
  return <const Names extends readonly (keyof Options & string)[]>(
    names: Names & AllNames<keyof Options, Names>,
  ): ReadonlySet<string> => new Set(names);
}

/**
 * Names from other queue libraries and from earlier releases, and their equivalents. Those that the
 * call has are suggested.
 */
const equivalents: ReadonlyMap<string, readonly string[]> = new Map(
  Object.entries({
    attempts: ["maxAttempts"],
    backoff: ["backoffPolicy", "backoffSeconds"],
    command: ["queue"],
    commands: ["queues"],
    countdown: ["delaySeconds"],
    data: ["payload"],
    debounce: ["uniqueKey"],
    deduplication: ["idempotencyKey", "uniqueKey"],
    dependsOn: ["after"],
    duration: ["periodSeconds"],
    endDate: ["endAt"],
    endpoint: ["endpoints", "url"],
    endpoints: ["url"],
    eta: ["runAt"],
    group: ["fairnessKey"],
    id: ["idempotencyKey"],
    input: ["payload"],
    jobId: ["idempotencyKey"],
    keepSeconds: ["retentionSeconds"],
    key: ["fairnessKey", "idempotencyKey", "uniqueKey", "id"],
    latestSeconds: ["maxDelaySeconds"],
    limit: ["maxRuns", "count"],
    lockDuration: ["leaseSeconds"],
    log: ["logger"],
    logger: ["log"],
    max: ["rate"],
    maxStalledCount: ["maxCrashes"],
    name: ["queue"],
    onRepeat: ["onDuplicate"],
    output: ["result"],
    pattern: ["cron"],
    processor: ["handler"],
    queue: ["name"],
    reason: ["error"],
    removeOnComplete: ["doneRetentionSeconds"],
    removeOnFail: ["deadRetentionSeconds"],
    retries: ["maxAttempts"],
    retry: ["maxAttempts"],
    run: ["handler"],
    schema: ["payload"],
    shows: ["scope"],
    startDate: ["startAt"],
    status: ["state"],
    timeout: ["timeLimitSeconds", "timeoutMs"],
    ttl: ["startWithinSeconds", "ttlSeconds"],
    tz: ["timeZone"],
    url: ["endpoints"],
    webhookEnds: ["webhookStates"],
  }),
);

/** Options of BullMQ whose equivalent is not an option of the same call. */
const advice: ReadonlyMap<string, string> = new Map(
  Object.entries({
    autorun: "a worker starts when start() is called",
    children: "use a workflow",
    connection: "pass the server's URL to createClient",
    defaultJobOptions: "use the options of defineTask, or the queue's settings",
    lifo: "use a priority",
    limiter: "create a limit with limits.set, and name it in the queue's settings",
    opts: "pass the options directly",
    parent: "use a workflow",
    repeat: "use a schedule",
    useWorkerThreads: "use the sandbox option of defineTask",
  }),
);

/**
 * Returns a copy of the options with durations in seconds. Options that are undefined or null are
 * not set, as in data from JSON files and databases, and are omitted. A payload or result stays.
 * @param path - the name of a nested object, for messages
 * @throws QuorumQError invalid_argument for an unknown name or a malformed duration
 */
export function checkOptions<Options extends object>(
  given: Options | null | undefined,
  known: ReadonlySet<string>,
  path = "",
): InSeconds<Options> {
  const options: Record<string, unknown> = {};
  if (given === undefined || given === null) return options as InSeconds<Options>;
  if (typeof given !== "object" || Array.isArray(given)) {
    throw invalidArgument(`${path || "options"}: must be an object`);
  }
  for (const name in given) {
    const value: unknown = given[name];
    if (value === undefined) continue;
    if (!known.has(name)) {
      if (value === null) continue;
      throw optionError(path, name, `unknown option${suggestionFor(name, [...known])}`);
    }
    if (value === null && name !== "payload" && name !== "result") continue;
    const isDuration =
      typeof value === "string" && (name.endsWith("Seconds") || name === "seconds");
    options[name] = isDuration ? secondsOfDuration(name, value, path) : value;
  }
  // Methods and getters of a class are not enumerable.
  if (Object.getPrototypeOf(Object.getPrototypeOf(given) ?? {}) === null) return options as never;
  for (const name of known) options[name] ??= (given as typeof options)[name] ?? undefined;
  return options as InSeconds<Options>;
}

/** @throws QuorumQError invalid_argument */
export function secondsOfDuration(name: string, duration: Duration | string, path = ""): number {
  const seconds = typeof duration === "string" ? parseDuration(duration) : duration;
  if (seconds === null) throw optionError(path, name, `must be ${durationRule}`);
  return seconds;
}

function optionError(path: string, name: string, rule: string): QuorumQError {
  const field = path === "" ? name : `${path}.${name}`;
  return new QuorumQError("invalid_argument", `${field}: ${rule}`, { field });
}

function suggestionFor(name: string, known: readonly string[]): string {
  const withoutUnit = (one: string) => one.replace(/(Ms|Seconds)$/u, "");
  const same = (equivalents.get(name) ?? []).filter((one) => known.includes(one));
  if (same.length === 0) same.push(...known.filter((one) => withoutUnit(one) === name));
  if (same.length > 0) return `; use ${same.join(" or ")}`;
  if (advice.has(name)) return `; ${advice.get(name)}`;
  const similar = known.find((one) => isTypo(withoutUnit(name), withoutUnit(one)));
  return similar === undefined ? "" : `; did you mean ${similar}?`;
}

/** @throws QuorumQError invalid_argument */
export function checkList(name: string, value: unknown): void {
  if (!Array.isArray(value)) throw invalidArgument(`${name}: must be an array`);
}

/** Returns `options` without those that are null. A payload or result is a value, and stays. */
export function withoutNulls<T>(options: T): T {
  let copy: Record<string, unknown> | undefined;
  for (const name in options) {
    if (options[name] !== null || name === "payload" || name === "result") continue;
    copy ??= { ...(options as object) };
    delete copy[name];
  }
  return (copy ?? options) as T;
}
