/** Works on one job: on QuorumQ with a native worker, and on Redis with BullMQ's. */
import { setTimeout } from "node:timers/promises";
import { type Job, type JobsOptions, UnrecoverableError } from "bullmq";
import type { Client } from "../../../../src/clients/typescript/index.ts";
import { nativeWorkerId, type RecordedEvent, type Subject } from "./subject.ts";

export type NativeOutcome = { readonly result: unknown } | { readonly error: string };

/** BullMQ's `Worker` causes these events itself. */
const workerEvents = ["drained", "retries-exhausted"];

/** @returns the job's id, and the events */
export async function workNatively(subject: Subject, outcome: NativeOutcome) {
  const { client } = subject.backend;
  const job = await (client ? workWithClient(subject, client, outcome) : work(subject, outcome));
  const events = (await subject.takeEvents()).filter(({ event }) => !workerEvents.includes(event));
  // After a native worker, a job that `keepLastIfActive` has deferred is added after the end of this one.
  const isOwn = ({ fields }: RecordedEvent) => (fields as { jobId?: string }).jobId === job?.id;
  if (job?.deduplicationId) events.sort((a, b) => Number(isOwn(b)) - Number(isOwn(a)));
  return { id: job?.id, events };
}

async function work({ worker }: Subject, outcome: NativeOutcome) {
  const job = await worker.getNextJob("native", { block: false });
  if ("result" in outcome) await job?.moveToCompleted(outcome.result, "native", false);
  else {
    const error = new UnrecoverableError(outcome.error);
    delete error.stack;
    await job?.moveToFailed(error, "native", false);
  }
  return job;
}

async function workWithClient({ queue }: Subject, { workers }: Client, outcome: NativeOutcome) {
  const before = await queue.getRanges(["active"], 0, -1);
  const schedulers = await queue.getJobSchedulers();
  const task = await workers.claim({ queues: [queue.name], workerId: nativeWorkerId });
  if (task === null) return undefined;
  const job = (await queue.getActive()).find(({ id = "" }) => !before.includes(id)) as Job;
  const {
    key = "",
    next,
    limit = Infinity,
  } = schedulers.find(({ key, next }) => job.id === `repeat:${key}:${next}`) ?? {};
  const { repeat } = job.opts as JobsOptions & { readonly repeat?: { readonly count?: number } };
  // The server adds a scheduler's next job shortly after the claim.
  if (next !== undefined && (repeat?.count ?? 1) < limit) {
    while ((await queue.getJobScheduler(key))?.next === next) await setTimeout(5);
  }
  const { id, leaseToken } = task;
  if ("result" in outcome) await workers.complete(id, { leaseToken, ...outcome });
  else await workers.fail(id, { leaseToken, ...outcome });
  return job;
}
