/** Suggests the option or event that was meant by an unknown one. */

import { isTypo } from "../../common/base/typos.ts";

/**
 * Names from other queue libraries and from other calls, and their equivalents. Those that the
 * call has are suggested.
 */
const equivalents: ReadonlyMap<string, readonly string[]> = new Map(
  Object.entries({
    active: ["started"],
    attempts: ["maxAttempts"],
    backoff: ["backoffPolicy", "backoffSeconds"],
    children: ["after"],
    closed: ["stopped"],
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
    forSeconds: ["seconds"],
    group: ["fairnessKey"],
    id: ["idempotencyKey"],
    input: ["payload"],
    jobId: ["idempotencyKey"],
    key: ["fairnessKey", "idempotencyKey", "uniqueKey", "id"],
    limit: ["maxRuns", "count"],
    lockDuration: ["leaseSeconds"],
    log: ["logger"],
    logger: ["log"],
    max: ["rate"],
    maxStalledCount: ["maxCrashes"],
    name: ["queue"],
    output: ["result"],
    parent: ["after"],
    pattern: ["cron"],
    processor: ["handler"],
    queue: ["name"],
    ready: ["connected"],
    reason: ["error"],
    removeOnComplete: ["doneRetentionSeconds"],
    removeOnFail: ["failedRetentionSeconds"],
    retries: ["maxAttempts"],
    retry: ["maxAttempts"],
    run: ["handler"],
    schema: ["payload"],
    seconds: ["forSeconds"],
    stalled: ["lost"],
    startDate: ["startAt"],
    status: ["state"],
    timeout: ["timeLimitSeconds", "timeoutMs"],
    ttl: ["startWithinSeconds", "ttlSeconds"],
    tz: ["timeZone"],
    url: ["endpoints"],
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

/** Returns the end of an error message, such as "; use delaySeconds", or "". */
export function suggestionFor(name: string, known: readonly string[]): string {
  const withoutUnit = (one: string) => one.replace(/(Ms|MS|Seconds)$/u, "");
  const same = (equivalents.get(name) ?? []).filter((one) => known.includes(one));
  if (same.length === 0) same.push(...known.filter((one) => withoutUnit(one) === name));
  if (same.length > 0) return `; use ${same.join(" or ")}`;
  if (advice.has(name)) return `; ${advice.get(name)}`;
  const similar = known.find((one) => isTypo(withoutUnit(name), withoutUnit(one)));
  return similar === undefined ? "" : `; did you mean ${similar}?`;
}
