/** Moves active jobs to another state, and fetches the next job in the same round trip. */
import type { MoveToDelayedOpts, WorkerOptions } from "bullmq";
import { constants } from "../../common/base/constants/index.ts";
import { wellFormed } from "../typescript/error-text.ts";
import { QuorumQError } from "../typescript/errors.ts";
import type {
  JsonObject,
  Transaction,
  TransactionOperation,
} from "../typescript/http/types/transactions.ts";
import type { JobClaims, NextJob } from "./claims.ts";
import { type Connection, isClockFaked } from "./connection.ts";
import { connectionClosed, isConnectionClosed } from "./errors.ts";
import { publish } from "./events.ts";
import {
  attributesOf,
  delayFieldsOf,
  type KeptJobs,
  keptJobsOf,
  ownKeepCountOf,
  processedByOf,
  type RemoveOption,
  referenceOf,
  storedReasonOf,
  storedTracesOf,
  valueKeys,
  workerIdOf,
} from "./job-codec.ts";
import { errorOfLock, type Lock, type Locks, proofOf } from "./locks.ts";
import { JobMetrics } from "./metrics.ts";
import { AgeRetention } from "./removal.ts";

/** The error of an attempt, as BullMQ passes it. */
export interface FailureFields {
  readonly failedReason?: string | undefined;
  readonly stacktrace?: string | undefined;
}

export type Finish = {
  readonly jobId: string;
  readonly token: string;
  readonly fetchNext: boolean;
  /** The job's `removeOnComplete` or `removeOnFail`. */
  readonly remove: RemoveOption | undefined;
} & (
  | { readonly state: "completed"; readonly result: unknown }
  | { readonly state: "failed"; readonly failure: FailureFields }
);

export interface FinishedJob {
  readonly result: NextJob | [];
  readonly finishedOn: number;
}

interface Settled {
  readonly next: NextJob | [];
  /** The output of the first operation. */
  readonly count: number | undefined;
}

/**
 * Redis adds this event when a job finishes and leaves the queue with nothing to do. Delayed jobs count
 * only if the worker asks for its next job.
 */
function drained(fetchesNext: boolean): Transaction {
  return {
    conditions: [{ atMost: { ready: 0, leased: 0, ...(fetchesNext && { delayed: 0 }) } }],
    operations: [publish({ event: "drained" })],
  };
}

export class Settles {
  private readonly connection: Connection;
  private readonly locks: Locks;
  private readonly claims: JobClaims;
  private readonly options: Partial<WorkerOptions>;
  private readonly metrics: JobMetrics;
  private readonly retention: AgeRetention;
  /** By job id, the tokens of the completions that an outage has interrupted. */
  private readonly interrupted = new Map<string, string>();

  constructor(
    connection: Connection,
    locks: Locks,
    claims: JobClaims,
    options: Partial<WorkerOptions>,
  ) {
    this.connection = connection;
    this.locks = locks;
    this.claims = claims;
    this.options = options;
    this.metrics = new JobMetrics(connection);
    this.retention = new AgeRetention(connection);
  }

  finish(finish: Finish): Promise<FinishedJob> {
    const { jobId, token, state } = finish;
    if (state === "failed")
      return sendFailure(finish.failure, (failure) => this.sendFinish({ ...finish, failure }));
    this.interrupted.delete(jobId);
    return this.sendFinish(finish).catch((error: unknown) => {
      if (isConnectionClosed(error)) {
        if (this.interrupted.size === constants.bullmqHeldJobs) this.interrupted.clear();
        this.interrupted.set(jobId, token);
      }
      throw error;
    });
  }

  /** A closing worker reports an interrupted completion as the job's failure, which it is not. */
  private checkNotCompleted(jobId: string, token: string): void {
    if (this.interrupted.get(jobId) !== token) return;
    this.interrupted.delete(jobId);
    throw connectionClosed();
  }

  private async sendFinish(finish: Finish): Promise<FinishedJob> {
    const { jobId, token, state } = finish;
    const command = "moveToFinished";
    this.checkNotCompleted(jobId, token);
    const finishedOn = Date.now();
    const lock = this.locks.own(jobId, token) ?? (await this.locks.find(jobId, token, command));
    const keep = this.keepOf(finish);
    const own = finishOperations(finish, lock, keep, finishedOn);
    const dataPoints = this.options.metrics?.maxDataPoints;
    const counting = dataPoints
      ? [{ op: "increment", key: valueKeys.finishedCount(state), by: 1 } as const]
      : [];
    // The settle comes last, so that the event of a deferred job precedes its own, as in Redis.
    const operations = [...counting, ...own];
    const settled = await this.send(jobId, command, operations, finish.fetchNext ? token : null);
    // The job has finished, so neither of these may fail it. The next job catches up on both.
    const { onError = ignore } = this.connection.http;
    if (dataPoints) {
      await this.metrics.record(state, settled.count ?? 0, finishedOn, dataPoints).catch(onError);
    }
    if (keep.age !== undefined && keep.count !== 0) {
      await this.retention.apply(state, keep.age, keep.limit, finishedOn)?.catch(onError);
    }
    return { result: settled.next, finishedOn };
  }

  private keepOf({ remove, state }: Finish): KeptJobs {
    const { removeOnComplete, removeOnFail } = this.options;
    return keptJobsOf(remove ?? (state === "completed" ? removeOnComplete : removeOnFail));
  }

  /** Delays a job: after a failed attempt, or with `skipAttempt` at the handler's request. */
  async delay(
    jobId: string,
    token: string,
    time: { readonly timestamp: number; readonly delay: number },
    { skipAttempt, fieldsToUpdate = {}, fetchNext }: MoveToDelayedOpts,
  ): Promise<NextJob | []> {
    const command = "moveToDelayed";
    this.checkNotCompleted(jobId, token);
    const lock = this.locks.own(jobId, token) ?? (await this.locks.find(jobId, token, command));
    const { clockOffsetMs } = this.connection;
    const { placement, attributes } = delayFieldsOf(time.timestamp, time.delay, clockOffsetMs);
    const send = (failure: FailureFields | null) => {
      const operations = requeue(jobId, lock, failure, { placement, attributes });
      return this.send(jobId, command, operations, fetchNext ? token : null);
    };
    const next = (await (skipAttempt ? send(null) : sendFailure(fieldsToUpdate, send))).next;
    return next[0] ? next : [];
  }

  /** Queues a job again at once after a failed attempt. */
  async retry(jobId: string, token: string, lifo: boolean, failure: FailureFields): Promise<void> {
    const command = "retryJob";
    this.checkNotCompleted(jobId, token);
    const lock = this.locks.own(jobId, token) ?? (await this.locks.find(jobId, token, command));
    // The priority may have changed since the claim.
    const placement = { front: Boolean(lifo) && !(await this.connection.readTask(jobId))?.rank };
    await sendFailure(failure, (fields) =>
      this.send(jobId, command, requeue(jobId, lock, fields, { placement }), null),
    );
  }

  /** Returns a job to the front of the queue without using an attempt. */
  async release(jobId: string, token: string): Promise<void> {
    const command = "moveJobFromActiveToWait";
    const lock = this.locks.own(jobId, token) ?? (await this.locks.find(jobId, token, command));
    const operations = requeue(jobId, lock, null, { placement: { front: true } });
    await this.send(jobId, command, operations, null);
  }

  /** @param nextToken - the token for the next job, if one is wanted */
  private async send(
    jobId: string,
    command: string,
    operations: readonly TransactionOperation[],
    nextToken: string | null,
  ): Promise<Settled> {
    const { connection, claims } = this;
    const sent = connection.session.transact({ operations });
    this.locks.delete(jobId);
    if (command === "moveToFinished" && this.locks.size === 0) {
      connection.session.transact(drained(nextToken !== null)).catch(ignore);
    }
    const batch = nextToken === null ? null : claims.join(workerIdOf(nextToken, this.options.name));
    let isSettled = false;
    let next: Settled["next"] = [];
    let result: Awaited<typeof sent>;
    try {
      result = await sent;
      isSettled = result.code === undefined;
    } finally {
      if (batch) {
        await batch.done;
        next = claims.take(batch, isSettled ? nextToken : null);
      }
    }
    if (isSettled) return { next, count: result.outputs?.[0]?.count };
    throw errorOfLock(result, jobId, command);
  }
}

const ignore = () => undefined;

/** The reason is stored twice, and with the job's attributes must fit in `constants.reserveResultBytes`. */
const shortReasonBytes = 48;

/** Sends a failure. If the server has no space for it, sends only the start of its reason. */
async function sendFailure<T>(
  failure: FailureFields,
  send: (failure: FailureFields) => Promise<T>,
): Promise<T> {
  try {
    return await send(failure);
  } catch (error) {
    const code = error instanceof QuorumQError && error.code;
    if (code !== "insufficient_storage" && code !== "rate_limited") throw error;
    let failedReason = `${failure.failedReason ?? ""}`.slice(0, shortReasonBytes);
    while (Buffer.byteLength(JSON.stringify(failedReason)) > shortReasonBytes)
      failedReason = failedReason.slice(0, -1);
    return send({ failedReason });
  }
}

function finishOperations(
  finish: Finish,
  lock: Lock,
  keep: KeptJobs,
  finishedOn: number,
): TransactionOperation[] {
  const { priorAttempts = 0, opts } = attributesOf(lock.task);
  const stored = finish.state === "completed" ? opts?.removeOnComplete : opts?.removeOnFail;
  // A processor may change the job's options in order to keep it.
  const isSpared = Boolean(stored) && keep.count === undefined && keep.age === undefined;
  const keepCount = isSpared ? constants.retainedCountMax : ownKeepCountOf(keep);
  // A spread that is followed by more properties takes several times as long.
  const common = Object.assign(referenceOf(finish.jobId), proofOf(lock), {
    ...(keepCount !== undefined && { keepCount }),
    ...(isSpared && { retentionSeconds: constants.delaySecondsMax }),
  });
  let attributes: JsonObject | undefined;
  if (isClockFaked()) attributes = { fakeTimes: { processedOn: lock.processedOn, finishedOn } };
  let operation: TransactionOperation;
  if (finish.state === "completed") {
    operation = Object.assign(common, { op: "complete" as const, result: finish.result });
  } else {
    const failure = describeFailure(finish.failure);
    const attemptsMade = priorAttempts + lock.task.attempts;
    const isExhausted = attemptsMade >= (opts?.attempts ?? lock.task.maxAttempts);
    const eventData = isExhausted ? { attemptsMade } : {};
    operation = { op: "fail", ...common, ...failure.fields, eventData };
    attributes = { ...attributes, ...failure.attributes, deferredFailure: null };
  }
  if (attributes === undefined || keepCount === 0) return [operation];
  return [{ op: "update", ...referenceOf(finish.jobId), attributes }, operation];
}

/** Queues a job again. Without a failure its attempt is refunded, but it still counts as started. */
function requeue(
  jobId: string,
  lock: Lock,
  failure: FailureFields | null,
  change: { readonly placement: object; readonly attributes?: JsonObject },
): TransactionOperation[] {
  const reference = referenceOf(jobId);
  const common = { ...reference, ...proofOf(lock), ...change.placement };
  const described = failure && describeFailure(failure);
  const priorStarts = (attributesOf(lock.task).priorStarts ?? 0) + 1;
  const attributes = {
    processedBy: processedByOf(lock.task),
    delay: 0,
    ...change.attributes,
    ...(described?.attributes ?? { priorStarts }),
  };
  return [
    { op: "update", ...reference, attributes },
    described ? { op: "nack", ...common, ...described.fields } : { op: "release", ...common },
  ];
}

function describeFailure({ failedReason, stacktrace }: FailureFields) {
  const error = wellFormed(`${failedReason ?? ""}`.slice(0, errorChars));
  const traces = stacktrace === undefined ? undefined : storedTracesOf(stacktrace);
  const stack = traces?.at(-1);
  return {
    fields: { error, ...(stack && { exception: { message: error, stack: wellFormed(stack) } }) },
    attributes: { failedReason: storedReasonOf(error), stacktrace: traces },
  };
}

/** Keeps an error within `constants.errorBytes`, whatever its characters. */
const errorChars = 256 * 1024;
