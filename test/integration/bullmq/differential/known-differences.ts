/**
 * Keeps the test away from the differences that docs/guide/bullmq.md lists. `Subject` hides two others:
 * it replaces automatic ids with labels, and converts the options of jobs.
 */
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import type { DeduplicationOptions, Job } from "bullmq";
import { hourMs, type JobArguments, type Subject } from "./subject.ts";

/** `promoteJobs` treats each job as `promote` does. Redis ignores priorities, and keeps `delay`. */
export async function promoteJobs({ queue, isRedis }: Subject, count: number): Promise<void> {
  if (!isRedis) return queue.promoteJobs({ count });
  for (const job of await queue.getDelayed()) await job.promote();
}

/** `retryJobs` keeps priorities, which Redis ignores. */
export async function retryJobs(
  { queue, isRedis }: Subject,
  options: { readonly state: "completed" | "failed"; readonly count: number },
): Promise<void> {
  const jobs = isRedis ? await queue.getJobs(options.state, 0, -1, true) : [];
  if (jobs.every(({ priority }) => priority === 0)) return queue.retryJobs(options);
  for (const job of jobs) {
    job.opts.lifo = false;
    await job.retry(options.state);
  }
}

/** Of simultaneous adds, one with an id in use may follow later ones, so only the last has such ids. */
export function withoutOvertaking(jobs: readonly JobArguments[]): JobArguments[] {
  return jobs.map((job, i) => {
    if (i === jobs.length - 1) return job;
    const { deduplication: _, jobId, ...opts } = job.opts;
    return { ...job, opts: { ...opts, ...(jobId && { jobId: `id-of-${job.label}` }) } };
  });
}

/**
 * Returns whether a job may move to the front of a priority. Redis orders all jobs that have done so by
 * their ids, so only one may be there at a time.
 */
export async function mayMoveToFront(subject: Subject, job: Job, given: number | string) {
  const priority = Number(given);
  if (priority === 0) return true;
  const first = (await subject.queue.getPrioritized()).find((one) => one.priority === priority);
  if (first !== undefined && subject.movedToFront.has(first.id as string)) return false;
  subject.movedToFront.add(job.id as string);
  return true;
}

/** Redis has no `drained` if the last job asks for a next one while it could not have got one. */
export async function mayFetchNext({ queue, worker }: Subject): Promise<boolean> {
  const [ready, isPaused, limitedMs] = await Promise.all([
    queue.getJobCountByTypes("waiting", "prioritized"),
    queue.isPaused(),
    queue.getGlobalRateLimit().then((limit) => {
      const max = (limit ?? worker.opts.limiter)?.max;
      return max === undefined ? 0 : queue.getRateLimitTtl(max);
    }),
  ]);
  return ready > 0 || !(isPaused || limitedMs > 0);
}

/** A new global limit counts from when it is set. In Redis, it inherits the count of a worker's `limiter`. */
export async function setGlobalRateLimit(subject: Subject, max: number, duration: number) {
  const { queue } = subject;
  if ((await queue.getGlobalRateLimit()) === null) {
    subject.startWorker();
    await queue.removeRateLimitKey();
  }
  return queue.setGlobalRateLimit(max, duration);
}

/** Redis damages its list of waiting jobs if it drains one with the job of a scheduler. */
export async function mayDrain({ queue }: Subject): Promise<boolean> {
  return (await queue.getWaiting()).every(({ repeatJobKey }) => repeatJobKey === undefined);
}

/**
 * While a queue is paused, Redis adds a scheduler's new job without removing its waiting one. When it
 * does remove that job, a pattern's new job reuses the id of one that has started at the same time.
 */
export async function mayUpsertScheduler({ queue }: Subject, id: string, isPattern: boolean) {
  const own = (jobs: readonly Job[]) =>
    jobs.filter(({ repeatJobKey }) => repeatJobKey === String(id));
  if (isPattern && own(await queue.getJobs()).length > 1) return false;
  return !(await queue.isPaused()) || own(await queue.getWaiting()).length === 0;
}

/** With these three options, Redis lets a job that has already finished hold the id for good. */
export function withoutRevival(options: DeduplicationOptions): DeduplicationOptions {
  const { ttl, extend, keepLastIfActive } = options;
  return ttl && extend && keepLastIfActive ? { ...options, extend: false } : options;
}

/** A debounced job is added once its predecessor has run. Redis drops it while an earlier `ttl` lasts. */
export function withoutLateDebounce(job: JobArguments): JobArguments {
  const { deduplication, delay = 0 } = job.opts;
  if (!deduplication?.replace || !deduplication.ttl || deduplication.ttl > delay) return job;
  const longer = { ...deduplication, ttl: Number(delay) + hourMs };
  return { ...job, opts: { ...job.opts, deduplication: longer } };
}

/** In Redis, a job that was put aside overwrites one that has taken its id, so its id is unique. */
export function withoutOverwriting(job: JobArguments): JobArguments {
  if (!job.opts.jobId || !job.opts.deduplication?.keepLastIfActive) return job;
  return { ...job, opts: { ...job.opts, jobId: `id-of-${job.label}` } };
}

/**
 * Runs a change while a job is due that no worker has asked for. Redis still lists that job as delayed,
 * so it is promoted afterwards, and the events differ.
 */
export async function whileDue(subject: Subject, job: Job, change: () => Promise<unknown>) {
  const { queue, isRedis } = subject;
  const id = job.id as string;
  const isDue = async () => {
    const stored = await queue.getJob(id);
    return stored?.delay === 1 && (await stored.isDelayed());
  };
  const events = await subject.takeEvents();
  await job.changeDelay(1);
  do await setTimeout(5);
  while (!isRedis && (await isDue()));
  const result = await change().catch((error) => error);
  // QuorumQ does not show whether a waiting job is still due, and refuses to promote it if it is not.
  const state = await job.getState();
  if (isRedis && (await isDue())) await job.promote();
  else if (!isRedis && (state === "waiting" || state === "prioritized"))
    await job.promote().catch((error) => assert.match(error.message, /not in the delayed state/u));
  await subject.takeEvents();
  return { events, result };
}
