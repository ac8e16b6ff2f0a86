/**
 * Fetches jobs for a `Worker`. BullMQ asks for one job at a time. All requests of one round trip share
 * a claim, and one from the worker's main loop also claims for its other free slots.
 */

import type { WorkerOptions } from "bullmq";
import type { QueueTaskRecord, QueueValueRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import { limitRanges } from "../../common/base/limit-rules.ts";
import type { QueueClaim } from "../typescript/http/types/transactions.ts";
import { type Connection, isClockFaked, unchanged, waitSecondsOf } from "./connection.ts";
import { connectionClosed, errorOfResult } from "./errors.ts";
import { promotion } from "./job-changes.ts";
import {
  attributesOf,
  dueAtOf,
  isSlotToken,
  type JobRecord,
  jobIdOf,
  jobOfTask,
  referenceOf,
  valueKeys,
  workerIdOf,
} from "./job-codec.ts";
import type { HeldJob, Locks } from "./locks.ts";
import { parseMeta, readRateLimitTtl } from "./meta.ts";

/** The job, its id, the ms until the rate limit allows another, and the next due time (unused). */
export type NextJob = [JobRecord | null, string | 0, number, 0];

/** The jobs that one claim gets, for the callers that asked before it was sent. */
export interface ClaimBatch {
  readonly workerId: string;
  callers: number;
  /** Whether it also claims for the free slots that have not asked. */
  fillsSlots: boolean;
  jobs: HeldJob[];
  taken: number;
  retryAfterMs: number;
  /** Never rejects. */
  done: Promise<void>;
  failure?: { readonly error: unknown };
}

const stalledTooOften = "job stalled more than allowable limit";

export function leaseSecondsOf(lockDurationMs: number): number {
  return Math.min(Math.max(lockDurationMs / 1000, 0.001), constants.leaseSecondsMax);
}

export class JobClaims {
  private readonly connection: Connection;
  private readonly locks: Locks;
  private readonly options: Partial<WorkerOptions>;
  /** The batch whose claim has not been sent. */
  private open: ClaimBatch | undefined;
  /** The callers of all batches that have not yet had their turn. */
  private callers = 0;
  /** Claimed jobs that no caller has taken yet, the next one last. */
  private spare: HeldJob[] = [];
  private spareTimer: TimerHandle | undefined;
  /** The worker's concurrency. BullMQ does not report a change, so this follows what it takes. */
  private slots: number;
  /** Set while it is known that a claim would get nothing: the rate limit's delay, or 0. */
  private emptyForMs: number | undefined;
  private meta: QueueValueRecord | null = null;
  private limits: Pick<QueueClaim, "window"> | undefined;
  private interrupt = new AbortController();
  /** Names this worker in the server's list of workers while it waits. */
  private waitingWorkerId: string | undefined;

  constructor(connection: Connection, locks: Locks, options: Partial<WorkerOptions>) {
    this.connection = connection;
    this.locks = locks;
    this.options = options;
    this.slots = Math.ceil(options.concurrency ?? 1);
  }

  async next(token: string): Promise<NextJob> {
    const workerId = workerIdOf(token, this.options.name);
    this.waitingWorkerId ??= workerId;
    if (this.spare[0] && this.isStale(this.spare[0])) this.releaseSpare();
    if (this.spare.at(-1)?.workerId === workerId) {
      return this.handOver(this.spare.pop() as HeldJob, token);
    }
    const { emptyForMs } = this;
    this.emptyForMs = undefined;
    if (emptyForMs !== undefined) return this.noJob(emptyForMs);
    const batch = this.join(workerId);
    batch.fillsSlots ||= isSlotToken(token);
    await batch.done;
    const next = this.take(batch, token);
    return batch.failure ? this.delayRejection(Promise.reject(batch.failure.error)) : next;
  }

  /** Delays a rejection, because the worker asks for a job again at once after an error. */
  delayRejection<Value>(work: Promise<Value>): Promise<Value> {
    return work.catch(async (error: unknown) => {
      const { signal } = this.interrupt;
      await this.connection.http.pause(constants.bullmqClaimRetryMs, signal).catch(() => undefined);
      throw error;
    });
  }

  get hasSpare(): boolean {
    return this.spare.length > 0;
  }

  /** Asks for a job after the transactions submitted so far. `take` must follow `done`. */
  join(workerId: string): ClaimBatch {
    if (this.open?.workerId !== workerId || this.open.callers === constants.batchItems) {
      const batch = { workerId, callers: 0, fillsSlots: false, taken: 0, retryAfterMs: 0 };
      const open = Object.assign(batch, { jobs: [], done: undefined as never }) as ClaimBatch;
      this.open = open;
      open.done = this.claim(open).catch((error: unknown) => {
        if (this.open === open) this.open = undefined;
        open.failure = { error };
      });
    }
    this.open.callers++;
    this.callers++;
    return this.open;
  }

  /** @param token - null if the caller no longer wants its job */
  take(batch: ClaimBatch, token: string | null): NextJob {
    this.callers--;
    const held = batch.jobs[batch.taken++];
    if (held && this.isStale(held)) this.release(held);
    else if (held && token !== null) return this.handOver(held, token);
    else if (held) this.keepSpare([held]);
    return this.noJob(batch.retryAfterMs);
  }

  /**
   * Whether a job has waited here too long to start, as when its caller's own request had to be repeated.
   * BullMQ renews a lock only after up to half of its duration, which it counts from the start.
   */
  private isStale({ claimedMs }: HeldJob): boolean {
    const waitMsMax = Math.max(this.lockDurationMs / 4, constants.bullmqSpareMs);
    return this.connection.http.clock.monotonicMs() - claimedMs > waitMsMax;
  }

  private get lockDurationMs(): number {
    return this.options.lockDuration ?? 30_000;
  }

  /** A worker that learns of a rate limit while it closes would sleep through it first. */
  private noJob(retryAfterMs: number): NextJob {
    return [null, 0, this.interrupt.signal.aborted ? 0 : retryAfterMs, 0];
  }

  private async claim(batch: ClaimBatch): Promise<void> {
    const { connection } = this;
    if (isClockFaked()) await this.promoteByFakeClock();
    let count = 0;
    const build = (): QueueClaim => {
      if (this.open === batch) this.open = undefined;
      const busy = this.locks.size + this.callers;
      const free = batch.fillsSlots ? Math.max(this.slots - busy, 0) : 0;
      count = Math.min(batch.callers + free, constants.batchItems);
      return {
        count,
        leaseSeconds: leaseSecondsOf(this.lockDurationMs),
        workerId: batch.workerId,
        conditions: [unchanged(valueKeys.meta, this.meta)],
        ...this.currentLimits(),
      };
    };
    let result = await connection.session.claim(build);
    while (result.condition !== undefined) {
      await this.readMeta();
      result = await connection.session.claim(build);
    }
    if (result.code !== undefined) throw errorOfResult(result);
    const { tasks, leaseToken = "" } = result;
    let { retryAfterMs = 0 } = result;
    const claimedMs = connection.http.clock.monotonicMs();
    const jobs = tasks.map((task) => this.locks.add(task, batch.workerId, leaseToken, claimedMs));
    try {
      for (const held of jobs) {
        if (held.task.expiredLeases) await this.failIfStalledTooOften(held);
      }
      if (tasks.length < batch.callers) retryAfterMs ||= await this.globalLimitDelayMs();
    } catch (error) {
      this.keepSpare(jobs);
      this.releaseSpare();
      throw error;
    }
    batch.retryAfterMs = retryAfterMs;
    batch.jobs = jobs;
    if (jobs.length > batch.callers) this.keepSpare(jobs.splice(batch.callers));
    // Otherwise the main loop would wait for a claim that finds nothing before it starts a handler.
    if (batch.fillsSlots && tasks.length > 0 && tasks.length < count) {
      this.assumeEmpty(retryAfterMs);
    }
  }

  async readMeta(): Promise<void> {
    this.meta = await this.connection.readValue(valueKeys.meta);
    this.limits = undefined;
  }

  private currentLimits(): Pick<QueueClaim, "window"> {
    if (this.limits) return this.limits;
    const { limiter } = this.options;
    const { max: globalMax, duration = limiter?.duration } = parseMeta(this.meta);
    // The server enforces a global limit. The window then only counts, for `getRateLimitTtl`.
    const max = globalMax === undefined ? limiter?.max : limitRanges.rate.maximum;
    const ttlSeconds = Math.max(Math.floor(Math.abs(Number(duration))) || 0, 1) / 1000;
    this.limits = {
      ...(max !== undefined && {
        window: { key: valueKeys.limiter, max: Math.max(Math.ceil(Number(max)), 1), ttlSeconds },
      }),
    };
    return this.limits;
  }

  /** Returns the ms until the window of the global rate limit ends, or 0 unless it is used up. */
  private async globalLimitDelayMs(): Promise<number> {
    const { max } = parseMeta(this.meta);
    if (max === undefined) return 0;
    return Math.max(await readRateLimitTtl(this.connection, Number(max)), 0);
  }

  /** The limit does not apply to the job of a scheduler that still exists. */
  private async failIfStalledTooOften({ task }: HeldJob): Promise<void> {
    const attributes = attributesOf(task);
    const stalls = (attributes.priorStalls ?? 0) + (task.expiredLeases ?? 0);
    if (stalls <= (this.options.maxStalledCount ?? 1)) return;
    const { repeatJobKey: id } = attributes;
    if (id !== undefined && (await this.connection.readValue(valueKeys.scheduler(id)))) return;
    Object.assign(task, { attributes: { ...attributes, deferredFailure: stalledTooOften } });
  }

  private handOver(held: HeldJob, token: string): NextJob {
    held.token = token;
    this.slots = Math.max(this.slots, this.locks.size - this.spare.length);
    if (this.spareTimer) this.watchSpare();
    const job = jobOfTask(held.task, this.connection.clockOffsetMs);
    if (!isClockFaked()) return [job, job.id, 0, 0];
    held.processedOn = Date.now();
    return [{ ...job, processedOn: held.processedOn }, job.id, 0, 0];
  }

  private assumeEmpty(forMs: number): void {
    this.emptyForMs = forMs;
    this.connection.http.effects.timers.soon(() => {
      this.emptyForMs = undefined;
    });
  }

  private keepSpare(jobs: HeldJob[]): void {
    this.spare = [...jobs.reverse(), ...this.spare];
    this.watchSpare();
  }

  private watchSpare(): void {
    if (this.spare.length > 0 && this.spareTimer) return;
    this.spareTimer?.cancel();
    this.spareTimer = undefined;
    if (this.spare.length === 0) return;
    const before = this.spare.length;
    this.spareTimer = this.connection.http.effects.timers.after(constants.bullmqSpareMs, () => {
      this.spareTimer = undefined;
      if (this.spare.length < before) return this.watchSpare();
      this.slots = Math.max(this.locks.size - this.spare.length, 1);
      this.releaseSpare();
    });
  }

  /** Returns the jobs that the worker has not taken to the front of the queue, in their order. */
  releaseSpare(): void {
    for (const held of this.spare.splice(0)) this.release(held);
    this.watchSpare();
  }

  private release({ task, leaseToken }: HeldJob): void {
    const jobId = jobIdOf(task);
    this.locks.delete(jobId);
    const release = { op: "release", ...referenceOf(jobId), leaseToken, front: true } as const;
    // If this fails, the lease expires.
    this.connection.session.transact({ operations: [release] }).catch(() => undefined);
  }

  /**
   * @returns whether a job may be available, or false if the wait has ended or was interrupted
   * @throws after `stopWaiting`
   */
  async wait(seconds: number): Promise<boolean> {
    const { connection } = this;
    const { signal } = this.interrupt;
    // A worker that is resumed before its pause is complete reconnects only after such an error.
    if (signal.aborted) throw connectionClosed();
    const { clock } = connection.http;
    const endMs = clock.monotonicMs() + seconds * 1000;
    const count = Math.min(Math.max(this.slots - this.locks.size, 1), constants.batchItems);
    const query = { count, workerId: this.waitingWorkerId };
    try {
      do {
        if (this.spare.length > 0) return true;
        // Nothing announces that a fake clock has advanced.
        const isFaked = isClockFaked();
        if (isFaked) await this.promoteByFakeClock();
        const waitSeconds = isFaked ? 0 : waitSecondsOf(endMs - clock.monotonicMs());
        const found = await connection.query(
          "waitUntilClaimable",
          { ...query, waitSeconds },
          signal,
        );
        if (found.isClaimable) return true;
        if (isFaked) await connection.http.pause(constants.bullmqFakePollMs, signal);
      } while (clock.monotonicMs() < endMs - constants.bullmqFakePollMs);
    } catch (error) {
      if (!signal.aborted) throw error;
    }
    // An idle worker writes nothing.
    this.assumeEmpty(0);
    return false;
  }

  /** Ends the current wait, and fails later ones. */
  stopWaiting(): void {
    this.interrupt.abort();
  }

  resumeWaiting(): void {
    if (this.interrupt.signal.aborted) this.interrupt = new AbortController();
  }

  /** In Redis the worker's clock decides when a job is due, and tests of applications rely on it. */
  private async promoteByFakeClock(): Promise<void> {
    const { connection } = this;
    for await (const page of connection.pages({
      section: "delayed",
      limit: constants.batchItems,
    })) {
      const isDue = (task: QueueTaskRecord) =>
        task.runAt !== undefined && dueAtOf(task) <= Date.now();
      const due = page.filter(isDue).sort((a, b) => dueAtOf(a) - dueAtOf(b));
      const promote = (task: QueueTaskRecord) => connection.attempt(promotion(jobIdOf(task)));
      await Promise.all(due.map(promote));
    }
  }
}
