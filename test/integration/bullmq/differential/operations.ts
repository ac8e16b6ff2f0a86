/** The operations of the differential test. They use only BullMQ's public API. */
import { Job, type JobJson, UnrecoverableError } from "bullmq";
import type { Feature, Generator } from "./generator.ts";
import * as known from "./known-differences.ts";
import { workNatively } from "./native.ts";
import {
  hourMs,
  type JobArguments,
  type JobReference,
  looseId,
  type State,
  type Subject,
  states,
} from "./subject.ts";

/** An operation with its arguments. It can be run on any subject. */
export interface Step {
  readonly text: string;
  run(subject: Subject): Promise<unknown>;
}

interface Operation {
  readonly weight: number;
  readonly feature: Feature | null;
  draw(name: string, generator: Generator): Step;
}

function operation<const Args extends readonly unknown[]>(
  weight: number,
  feature: Feature | null,
  draw: (generator: Generator) => Args,
  run: (subject: Subject, ...args: Args) => Promise<unknown>,
): Operation {
  return {
    weight,
    feature,
    draw(name, generator) {
      const args = draw(generator);
      const text = `${name}(${JSON.stringify(args).slice(1, -1)})`;
      // BullMQ changes some of the objects that it is given.
      return { text, run: (subject) => run(subject, ...structuredClone(args)) };
    },
  };
}

/** An operation on one job. Its outcome includes the job's stored form afterwards. */
function jobOperation<const Args extends readonly unknown[]>(
  weight: number,
  feature: Feature | null,
  likely: readonly State[],
  draw: (generator: Generator) => Args,
  run: (job: Job, subject: Subject, ...args: Args) => Promise<unknown>,
): Operation {
  const drawAll = (g: Generator): [JobReference, ...Args] => [g.reference(...likely), ...draw(g)];
  return operation(weight, feature, drawAll, async (subject, reference, ...args) => {
    const job = await subject.find(reference);
    if (job === undefined) return "no job";
    const result = await run(job, subject, ...(args as unknown as Args)).catch((error) => error);
    const id = job.id as string;
    const [stored, state] = await Promise.all([subject.queue.getJob(id), job.getState()]);
    return { result, stored, state };
  });
}

/** An operation that needs a job's lock. It sometimes has the wrong token, or one that has ended. */
function lockOperation<const Args extends readonly unknown[]>(
  weight: number,
  feature: Feature | null,
  draw: (generator: Generator) => Args,
  run: (job: Job, subject: Subject, token: string, ...args: Args) => Promise<unknown>,
): Operation {
  const drawAll = (g: Generator): ["own token" | "other token", ...Args] => [
    g.chance(0.92) ? "own token" : "other token",
    ...draw(g),
  ];
  return jobOperation(weight, feature, ["active"], drawAll, async (found, subject, ...all) => {
    const [which, ...args] = all;
    const id = found.id as string;
    const job = subject.fetched.get(id) ?? (await Job.fromId(subject.worker, id));
    if (job === undefined) return "never fetched";
    const token = (which === "own token" && job.token) || "other";
    const result = await run(job, subject, token, ...(args as unknown as Args));
    if (!Array.isArray(result)) return result;
    const [json, nextId, limitedMs] = result as [JobJson | null, string, number];
    // The next job belongs to the worker that has fetched it, which need not be the newest.
    const next = json ? Job.fromJSON(Reflect.get(job, "queue"), json, nextId) : undefined;
    // Without a next job, BullMQ treats an empty list and no list alike.
    if (next === undefined && !(limitedMs > 0)) return undefined;
    return { next: subject.hold(next, token), limitedMs };
  });
}

const none = () => [] as const;
const someJobs = (g: Generator) =>
  known.withoutOvertaking(Array.from({ length: 1 + g.below(5) }, () => g.job()));

async function add(subject: Subject, { label, name, data, opts }: JobArguments): Promise<Job> {
  return subject.register(label, await subject.queue.add(name, data, opts));
}

function errorOf(message: string): Error {
  const error = message === "fatal" ? new UnrecoverableError(message) : new Error(message);
  return Object.assign(error, { stack: `Error: ${message}\n    at handler` });
}

const producing = {
  add: operation(22, null, (g) => [g.job()], add),
  addBulk: operation(3, null, someJobs, async (subject, ...jobs) => {
    const added = await subject.queue.addBulk(jobs);
    return added.map((job, i) => subject.register(jobs[i]?.label ?? "", job));
  }),
  addConcurrently: operation(2, null, someJobs, async (subject, ...jobs) => {
    const adding = jobs.map(({ name, data, opts }) => subject.queue.add(name, data, opts));
    return (await Promise.allSettled(adding)).map((added, i) =>
      added.status === "rejected"
        ? added.reason
        : subject.register(`${jobs[i]?.label}`, added.value),
    );
  }),
  addWithoutNumber: operation(
    0.5,
    "looseTypes",
    (g) => [g.pick("delay", "attempts", "keepLogs"), g.pick("NaN", "-Infinity")],
    ({ queue }, option, value) =>
      queue.add("job", {}, { [option]: Number(value) }).catch(() => "refused"),
  ),
  upsertJobScheduler: operation(
    4,
    "schedulers",
    (g) => [g.schedulerId(), g.repeatOptions(), { data: g.value(), opts: g.templateOptions() }],
    async (subject, id, repeat, template) =>
      (await known.mayUpsertScheduler(subject, id, repeat.pattern !== undefined)) &&
      subject.queue.upsertJobScheduler(id, repeat, template),
  ),
  removeJobScheduler: operation(
    1,
    "schedulers",
    (g) => [g.schedulerId()],
    ({ queue }, id) => queue.removeJobScheduler(id),
  ),
  publishEvent: operation(
    0.5,
    null,
    (g) => [{ eventName: "custom", text: g.pick("é", ""), count: g.below(3) }],
    (subject, event) => subject.publish(event),
  ),
};

const working = {
  workNatively: operation(
    12,
    "nativeWorkers",
    (g) => [g.chance(0.7) ? { result: g.value() } : { error: "boom" }],
    async (subject, outcome) => [await subject.takeEvents(), await workNatively(subject, outcome)],
  ),
  getNextJob: operation(
    18,
    null,
    (g) => [g.token()],
    async (subject, token) =>
      subject.hold(await subject.worker.getNextJob(token, { block: false }), token),
  ),
  moveToCompleted: lockOperation(
    9,
    null,
    (g) => [g.chance(0.1) ? undefined : g.value(), g.chance(0.3)],
    async (job, subject, token, result, fetchNext) =>
      job.moveToCompleted(result, token, fetchNext && (await known.mayFetchNext(subject))),
  ),
  moveToFailed: lockOperation(
    9,
    null,
    (g) => [g.pick("boom", "é\n", "", "fatal"), g.chance(0.3)],
    async (job, subject, token, message, fetchNext) =>
      job.moveToFailed(errorOf(message), token, fetchNext && (await known.mayFetchNext(subject))),
  ),
  moveToDelayed: lockOperation(
    2,
    "delays",
    (g) => [g.delay()],
    (job, _, token, delay) => job.moveToDelayed(Date.now() + delay, token),
  ),
  moveToWait: lockOperation(2, null, none, async (job, subject, token) => {
    const { priority } = (await subject.queue.getJob(job.id as string)) ?? job;
    return (await known.mayMoveToFront(subject, job, priority)) && job.moveToWait(token);
  }),
  extendLock: lockOperation(
    1,
    null,
    (g) => [g.loose(20 * hourMs)],
    (job, _, token, ms) => job.extendLock(token, ms),
  ),
};

/** An operation on a job that has become due while the workers are busy, paused or absent. */
function dueOperation<const Args extends readonly unknown[]>(
  draw: (generator: Generator) => Args,
  run: (job: Job, subject: Subject, ...args: Args) => Promise<unknown>,
): Operation {
  return jobOperation(
    1.5,
    "dueJobs",
    ["delayed"],
    draw,
    async (job, subject, ...args) =>
      (await job.isDelayed()) && known.whileDue(subject, job, () => run(job, subject, ...args)),
  );
}

const changingDueJobs = {
  promoteDue: dueOperation(none, (job) => job.promote()),
  changeDelayOfDue: dueOperation(
    (g) => [g.delay()],
    (job, _, delay) => job.changeDelay(delay),
  ),
  removeDue: dueOperation(none, (job) => job.remove()),
  debounceDue: dueOperation(
    (g) => [g.job(), g.delay()],
    async ({ deduplicationId: id }, subject, job, delay) =>
      id !== undefined &&
      add(subject, { ...job, opts: { delay, deduplication: { id, replace: true } } }),
  ),
  removeSchedulerOfDue: dueOperation(
    none,
    async ({ repeatJobKey: id }, { queue }) => id !== undefined && queue.removeJobScheduler(id),
  ),
  upsertSchedulerOfDue: dueOperation(
    (g) => [{ every: g.delay(), startDate: g.startMs + g.delay() }],
    async ({ repeatJobKey: id }, { queue }, repeat) =>
      id !== undefined && queue.upsertJobScheduler(id, repeat),
  ),
};

const changingJobs = {
  promote: jobOperation(4, null, ["delayed"], none, (job) => job.promote()),
  changeDelay: jobOperation(
    2,
    "delays",
    ["delayed"],
    (g) => [g.loose(g.delay())],
    (job, _, delay) => job.changeDelay(delay),
  ),
  changePriority: jobOperation(
    3,
    "priorities",
    ["waiting", "prioritized", ...states],
    (g) => [{ priority: g.loose(g.priority()), lifo: g.chance(0.3) }],
    async (job, subject, { priority, lifo }) =>
      job.changePriority({
        priority,
        lifo: lifo && (await known.mayMoveToFront(subject, job, priority)),
      }),
  ),
  retry: jobOperation(
    3,
    "retries",
    ["failed", "completed"],
    (g) => [
      g.pick("failed", "completed"),
      { resetAttemptsMade: g.chance(0.3), resetAttemptsStarted: g.chance(0.3) },
    ],
    (job, _, state, options) => job.retry(state, options),
  ),
  remove: jobOperation(2, null, [], none, (job) => job.remove()),
  removeById: jobOperation(1, null, [], none, (job, { queue }) => queue.remove(job.id as string)),
  updateData: jobOperation(
    2,
    "updates",
    [],
    (g) => [g.value()],
    (job, _, data) => job.updateData(data),
  ),
  updateProgress: jobOperation(
    2,
    "updates",
    ["active", ...states],
    (g) => [g.pick(0, 42, 250.5, "half", true, false, { b: 1, a: [] })],
    (job, _, progress) => job.updateProgress(progress),
  ),
  log: jobOperation(
    4,
    "updates",
    ["active"],
    (g) => [g.pick("one", "twö", "a\nb", "")],
    (job, _, line) => job.log(line),
  ),
  clearLogs: jobOperation(
    0.5,
    "updates",
    ["active"],
    (g) => [g.loose(g.below(3))],
    (job, _, keep) => job.clearLogs(keep),
  ),
  releaseDeduplicationKey: jobOperation(1, "deduplication", [], none, (job) =>
    job.removeDeduplicationKey(),
  ),
};

const changingQueue = {
  pause: operation(1, "pauses", none, ({ queue }) => queue.pause()),
  pauseOften: operation(6, "longPauses", none, ({ queue }) => queue.pause()),
  resumeRarely: operation(2, "longPauses", none, ({ queue }) => queue.resume()),
  resume: operation(3, "pauses", none, ({ queue }) => queue.resume()),
  drain: operation(
    0.7,
    "cleaning",
    (g) => [g.chance(0.5)],
    async (subject, delayed) => (await known.mayDrain(subject)) && subject.queue.drain(delayed),
  ),
  clean: operation(
    3,
    "cleaning",
    (g) => [
      g.loose(g.pick(0, hourMs)),
      g.pick(0, g.loose(1), 2, 100),
      g.pick("wait", "paused", ...states),
    ],
    async ({ queue }, grace, limit, type) => ({ ids: await queue.clean(grace, limit, type) }),
  ),
  retryJobs: operation(
    1,
    "retries",
    (g) => [{ state: g.pick("failed", "completed"), count: g.pick(1, 2, 1000) }],
    known.retryJobs,
  ),
  promoteJobs: operation(1, null, (g) => [g.pick(1, 2, 1000)], known.promoteJobs),
  removeDeduplicationKey: operation(
    1,
    "deduplication",
    (g) => [g.deduplicationId()],
    ({ queue }, id) => queue.removeDeduplicationKey(id),
  ),
  setGlobalConcurrency: operation(
    1,
    "limits",
    (g) => [g.loose(1 + g.below(4))],
    ({ queue }, max) => queue.setGlobalConcurrency(max),
  ),
  removeGlobalConcurrency: operation(1, "limits", none, ({ queue }) =>
    queue.removeGlobalConcurrency(),
  ),
  setGlobalRateLimit: operation(
    1,
    "rateLimits",
    (g) => [g.loose(1 + g.below(4)), g.loose(g.delay())],
    known.setGlobalRateLimit,
  ),
  removeGlobalRateLimit: operation(1, "rateLimits", none, ({ queue }) =>
    queue.removeGlobalRateLimit(),
  ),
  rateLimit: operation(
    0.5,
    "rateLimits",
    (g) => [g.loose(g.delay())],
    ({ queue }, ms) => queue.rateLimit(ms),
  ),
  removeRateLimitKey: operation(2, "rateLimits", none, (subject) => {
    // A worker that has met the limit does not ask again until the limit would have ended.
    subject.startWorker();
    return subject.queue.removeRateLimitKey();
  }),
};

const reading = {
  getJobs: operation(
    3,
    null,
    (g) => [[g.pick(...states), g.pick("wait", ...states)], ...g.looseRange(), g.chance(0.5)],
    ({ queue }, types, start, end, asc) => queue.getJobs([...types], start, end, asc),
  ),
  getJobsOfState: operation(
    1,
    null,
    (g) => [
      g.pick("Waiting", "Prioritized", "Delayed", "Active", "Completed", "Failed"),
      ...g.looseRange(),
    ],
    ({ queue }, state, start, end) => queue[`get${state}`](start, end),
  ),
  getJobLogs: jobOperation(
    2,
    "updates",
    ["active"],
    // For the descending order, BullMQ's own code adds 1 to a string.
    (g): [number, number, boolean] =>
      g.chance(0.5) ? [...g.looseRange(), true] : [...g.range(), false],
    (job, { queue }, start, end, asc) => queue.getJobLogs(job.id as string, start, end, asc),
  ),
  isInState: jobOperation(1, null, [], none, (job) =>
    Promise.all([
      job.isWaiting(),
      job.isDelayed(),
      job.isActive(),
      job.isCompleted(),
      job.isFailed(),
      job.isWaitingChildren(),
    ]),
  ),
  getDelayedCount: operation(
    0.5,
    "delays",
    (g) => [g.startMs + g.pick(15, 25) * hourMs],
    ({ queue }, timestamp) => queue.getDelayedCount(timestamp),
  ),
  getJobScheduler: operation(
    1,
    "schedulers",
    (g) => [g.schedulerId()],
    ({ queue }, id) => queue.getJobScheduler(id),
  ),
  getJobSchedulers: operation(
    1,
    "schedulers",
    (g) => [...g.looseRange(), g.chance(0.5)],
    ({ queue }, start, end, asc) => queue.getJobSchedulers(start, end, asc),
  ),
  getLimits: operation(2, "limits", none, async ({ queue }) => ({
    concurrency: await queue.getGlobalConcurrency(),
    rateLimit: await queue.getGlobalRateLimit(),
    isMaxed: await queue.isMaxed(),
    ttl: await queue.getRateLimitTtl(),
    ttlOfTwo: await queue.getRateLimitTtl(2),
  })),
  exportPrometheusMetrics: operation(0.3, null, none, ({ queue }) =>
    queue.exportPrometheusMetrics(),
  ),
};

const operations = Object.entries({
  ...producing,
  ...working,
  ...changingJobs,
  ...changingDueJobs,
  ...changingQueue,
  ...reading,
});

export function drawStep(generator: Generator): Step {
  const enabled = operations.filter(
    ([, one]) => !one.feature || generator.features.has(one.feature),
  );
  const weightMax = Math.max(...enabled.map(([, { weight }]) => weight));
  for (;;) {
    const [name, one] = generator.pick(...enabled);
    if (generator.chance(one.weight / weightMax)) return one.draw(name, generator);
  }
}

/** Reads the events since the last inspection, and everything that the queue holds. */
export const inspection: Step = {
  text: "inspect()",
  async run(subject) {
    const { queue } = subject;
    const reads = {
      events: subject.takeEvents(),
      ...Object.fromEntries(states.map((state) => [state, queue.getJobs(state, 0, -1, true)])),
      counts: queue.getJobCounts(),
      count: queue.count(),
      countsPerPriority: queue.getCountsPerPriority([0, 1, 2, 2_097_151]),
      isPaused: queue.isPaused(),
      meta: queue.getMeta(),
      schedulers: queue.getJobSchedulers(),
      schedulerCount: queue.getJobSchedulersCount(),
      deduplicationJobId: Promise.all(
        ["d1", "d 2", looseId].map((id) => queue.getDeduplicationJobId(id)),
      ),
    };
    const results = await Promise.all(Object.values(reads));
    return Object.fromEntries(Object.keys(reads).map((name, i) => [name, results[i]]));
  },
};

/** Ends an episode. */
export const obliteration: Step = {
  text: "obliterate()",
  async run({ queue }) {
    const unforced = await queue.obliterate().catch((error) => error);
    await queue.obliterate({ force: true });
    return {
      unforced,
      counts: await queue.getJobCounts(),
      meta: await queue.getMeta(),
      schedulers: await queue.getJobSchedulers(),
    };
  },
};
