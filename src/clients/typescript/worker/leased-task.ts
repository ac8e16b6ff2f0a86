/**
 * A task that a worker holds under a lease.
 *
 * | state    | meaning                             | next state                               |
 * | waiting  | prefetched, no handler yet          | running, settling (stop), done           |
 * | running  | the handler is running              | settling (ended, suspended, stop), done  |
 * | settling | settlement unsent or unacknowledged | done (acknowledged or rejected)          |
 * | done     | settled, lost or canceled           |                                          |
 */

import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { type Duration, durationRule, parseDuration } from "../../../common/base/task/duration.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { LineCollector, type ProgressReport } from "../../../common/base/task/progress.ts";
import { describeThrown, truncateText } from "../error-text.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type ClientLogger, warnOnce } from "../logger.ts";
import type { Extensions } from "../middleware.ts";
import type { StepBatcher } from "../steps/batcher.ts";
import type { StepExecution } from "../steps/execution.ts";
import { LeaseLink } from "../steps/lease-link.ts";
import type { Departure } from "../steps/link.ts";
import { OutputWriter } from "./output-writer.ts";
import type { WorkSpan } from "./spans.ts";
import { createTaskContext } from "./task-context.ts";
import type { TimeLimit } from "./time-limit.ts";
import type { Claim } from "./transport.ts";
import {
  type ProgressReporter,
  type TaskContext,
  type TaskSettlement,
  toWorkerTask,
  type WorkerTask,
} from "./worker-task.ts";

interface HeartbeatWaiter {
  /** The number of the first heartbeat whose ack ends the wait. */
  readonly number: number;
  readonly resolve: () => void;
  readonly reject: (error: QuorumQError) => void;
}

interface SentHeartbeat {
  readonly number: number;
  readonly sentMs: number;
  /** The lease's expiry if it succeeds. */
  readonly endsMs: number;
}

/** The lease of a task that has just arrived. Times are in monotonic ms. */
export interface NewLease {
  /** Its full length in ms. */
  readonly lengthMs: number;
  /** When it was requested, which is no later than its start. */
  readonly requestedMs: number;
  readonly endsMs: number;
  /** When it ends unless somebody extends it to its full length; infinite if it has that length. */
  readonly firstEndsMs: number;
  /** When its first heartbeat is due. */
  readonly renewAtMs: number;
}

/** The operations of `LeaseRenewer` that a task needs. */
export interface HeartbeatSender {
  /** Sends a heartbeat. @param extendMs - measured from now; undefined for the full duration */
  extend(held: LeasedTask, extendMs: number | undefined): void;
  /** Schedules a heartbeat that carries the result of `takeProgress`. */
  scheduleProgress(held: LeasedTask): void;
}

/** What the context and the steps of a task need of its worker. */
export interface StepHost {
  readonly batcher: StepBatcher;
  readonly extensions: Extensions;
  readonly logger: ClientLogger;
  readonly now: TaskContext["now"];
  isStopping: boolean;
  /** See `SteppingTask.leave`. */
  leave(held: LeasedTask, departure: Departure, request: () => Promise<unknown>): void;
  /** See `StepLink.strand`. */
  strand(release: () => void): void;
  /** See `StepLink.logFailure`. */
  logFailure(task: ReceivedTask, name: string, attempt: number, error: unknown): void;
}

export class LeasedTask implements ProgressReporter {
  /** The task as first received. */
  readonly task: ReceivedTask;
  /** The current claim. Acks for any other claim are ignored. */
  claim: Claim;
  state: "waiting" | "running" | "settling" | "done" = "waiting";
  settlement: TaskSettlement | null = null;
  /** The value that the handler returned or threw. */
  outcome: unknown;
  /** When the handler started, in monotonic ms; 0 if it has not. */
  startedMs = 0;
  /** The timer of the running handler, if it has a time limit. */
  timeLimit: TimeLimit | null = null;
  /** The timeout error once the handler has exceeded its time limit, otherwise null. */
  timeoutError: QuorumQError | null = null;
  /** The actual cost reported by the handler, or 0 for none. */
  cost = 0;
  /** The attempt's span, or null if the handler has not started or tracing is off. */
  span: WorkSpan | null = null;
  /** Whether its handler occupies a concurrency slot. */
  hasSlot = false;
  /** Reports the end of the handler to a test server. */
  untrack: (() => void) | undefined = undefined;
  /** Whether the server has ended the lease, and may be waiting for the handler to end. */
  isRevoked = false;
  /** Null unless it was canceled as a child without steps. It then aborts the handler, or gives that up. */
  cancelTimer: TimerHandle | null = null;
  /** Whether the settlement was sent on the current stream. */
  isSent = false;
  /** The first settlement that may have taken effect without an ack, or null. */
  inDoubt: TaskSettlement | null = null;
  /** Consecutive retryable errors of the settlement. */
  failures = 0;
  /** When the lease has certainly expired, in monotonic ms. */
  leaseEndsMs: number;
  /** See `NewLease.firstEndsMs`. It becomes infinite when the lease is extended. */
  firstEndsMs: number;
  /** The full length of the lease in ms. */
  leaseMs: number;
  /** No later than the start or the last renewal of the lease, in monotonic ms. */
  renewedMs: number;
  /** When the next heartbeat is due. */
  renewAtMs: number;
  /** The worker's count of started handlers when this task's lease was confirmed; -1 if never. */
  startsAtConfirm = -1;
  /** When progress or log lines were last sent, in monotonic ms. */
  progressSentMs = 0;
  /** Null unless the handler has used `step`. */
  steps: LeaseLink | null = null;
  /** Why its execution has given it up, or null. */
  departure: Departure | null = null;
  /** Ends the middleware around the handler when that happens. */
  onLeave: ((departure: Departure) => void) | null = null;
  /** The lease under which the handler that started here runs now, after it has continued in place. */
  current: LeasedTask = this;
  /** The lease under which the handler started. Its context refers to that one. */
  private origin: LeasedTask = this;
  /** Aborts the handler's signal, while the lease continues for the cleanup. */
  private endingReason: QuorumQError | null = null;
  private stepHost: StepHost | null = null;
  private leases: HeartbeatSender | null = null;
  private unsentProgress: Pick<ProgressReport, "progress" | "progressText"> | null = null;
  private lines: LineCollector | null = null;
  private writer: OutputWriter | null = null;
  private view: WorkerTask | null = null;
  private controller: AbortController | null = null;
  private aborted: QuorumQError | null = null;
  private waiters: HeartbeatWaiter[] = [];
  /** The heartbeats that await their acks, which arrive in order. Null if there are none. */
  private inFlight: SentHeartbeat[] | null = null;
  private heartbeats = 0;

  constructor(task: ReceivedTask, lease: NewLease) {
    this.task = task;
    this.claim = task;
    this.leaseEndsMs = lease.endsMs;
    this.firstEndsMs = lease.firstEndsMs;
    this.leaseMs = lease.lengthMs;
    this.renewedMs = lease.requestedMs;
    this.renewAtMs = lease.renewAtMs;
  }

  /**
   * Adopts a new claim after this worker received the same task again, because the lease expired or
   * the node lost it. A running handler continues under the new lease, and finished work is not
   * repeated.
   */
  adoptClaim(claim: Claim, lease: NewLease): void {
    this.claim = claim;
    this.leaseEndsMs = lease.endsMs;
    this.firstEndsMs = lease.firstEndsMs;
    this.leaseMs = lease.lengthMs;
    this.renewedMs = lease.requestedMs;
    this.renewAtMs = lease.renewAtMs;
    this.inFlight = null;
  }

  /** Returns whether an ack with this token (0 if unknown) belongs to the current claim. */
  matchesToken(token: number | undefined): boolean {
    return !token || token === this.claim.leaseToken;
  }

  /** The task as handlers and listeners see it. */
  get workerTask(): WorkerTask {
    this.view ??= toWorkerTask(this.task, this);
    return this.view;
  }

  /** Creates the context for a handler that is about to start. */
  context(leases: HeartbeatSender, parent: ClientLogger, stepHost: StepHost): TaskContext {
    this.leases = leases;
    this.stepHost = stepHost;
    return createTaskContext(this, parent, stepHost.now);
  }

  /** See `TaskContext.trace`. */
  trace(): TaskContext["trace"] {
    const { traceParent, traceState } = this.current.span?.fields ?? this.task.fields ?? {};
    return {
      ...(traceParent === undefined ? {} : { traceParent }),
      ...(traceState === undefined ? {} : { traceState }),
    };
  }

  stepLink(): LeaseLink {
    if (this.steps !== null) return this.steps;
    // Only a handler's context calls this, and `context` has set the host.
    const { batcher, extensions, isStopping } = this.stepHost as StepHost;
    this.steps = new LeaseLink(this, batcher, extensions);
    if (isStopping) this.steps.stop();
    if (this.aborted !== null) this.steps.abort(this.aborted);
    return this.steps;
  }

  /** Null until `output` is called. A handler that continues in place keeps its writer. */
  get outputWriter(): OutputWriter | null {
    return this.origin.writer;
  }

  output(): OutputWriter {
    const { origin } = this;
    const { batcher, extensions } = this.stepHost as StepHost;
    origin.writer ??= new OutputWriter(batcher, extensions.codec, () => origin.current);
    return origin.writer;
  }

  execution(): StepExecution {
    return this.stepLink().execution();
  }

  currentExecution(): StepExecution | null {
    return this.steps?.local ?? null;
  }

  leave(departure: Departure, request: () => Promise<unknown>): void {
    this.stepHost?.leave(this, departure, request);
  }

  strand(release: () => void): void {
    this.stepHost?.strand(release);
  }

  warn(text: string): void {
    this.log(text);
    this.stepHost?.logger.warn({ taskId: this.task.id, queue: this.task.queue }, text);
  }

  logFailure(name: string, attempt: number, error: unknown): void {
    this.stepHost?.logFailure(this.task, name, attempt, error);
  }

  /** Returns whether the handler of this earlier lease could continue under a new one. */
  mayContinueAs({ task }: LeasedTask): boolean {
    const { payload, createdAtMs } = this.task;
    const hasSeenAbort = this.aborted !== null && this.usesSignal;
    if (hasSeenAbort || createdAtMs !== task.createdAtMs || payload.length !== task.payload.length)
      return false;
    return payload.every((byte, i) => byte === task.payload[i]);
  }

  /** Lets the context of the handler refer to a new lease. */
  continueAs(next: LeasedTask): void {
    const { origin } = this;
    next.origin = origin;
    origin.current = next;
    const { progress, log } = origin.workerTask;
    Object.assign(origin.workerTask, next.workerTask, { progress, log });
  }

  /** See `TaskContext.setCost`. */
  setCost(cost: number): void {
    this.current.cost = Math.min(Math.max(1, Math.round(cost)), taskFields.cost.maximum);
  }

  /** See `TaskContext.heartbeat`. */
  heartbeat(extendSeconds: Duration | undefined): Promise<void> {
    if (this.current !== this) return this.current.heartbeat(extendSeconds);
    // A parked handler has no lease to renew, and must not notice that.
    if (this.departure !== null) return Promise.resolve();
    const renewed = new Promise<void>((resolve, reject) => {
      const finished = this.hasSlot ? null : new QuorumQError("closed", "the handler has finished");
      const error = this.aborted ?? finished;
      if (error !== null) {
        reject(error);
        return;
      }
      const extendMs = extensionMsOf(extendSeconds);
      this.waiters.push({ number: this.heartbeats + 1, resolve, reject });
      this.leases?.extend(this, extendMs);
    });
    // Programs often call this from a timer without awaiting it, and an unhandled rejection would
    // crash the process.
    renewed.catch(() => undefined);
    return renewed;
  }

  progress(share: number, text: string): void {
    if (this.current !== this) {
      this.current.progress(share, text);
      return;
    }
    const isNew = !this.hasProgress;
    if (share > 1) warnOnce("progress", "progress: expected a fraction from 0 to 1");
    this.unsentProgress = {
      progress: share,
      progressText: truncateText(String(text), constants.progressTextChars),
    };
    if (isNew) this.leases?.scheduleProgress(this);
  }

  log(line: string): void {
    if (this.current !== this) {
      this.current.log(line);
      return;
    }
    const isNew = !this.hasProgress;
    this.lines ??= new LineCollector();
    const text = typeof line === "string" ? line : describeThrown(line);
    this.lines.add(truncateText(text, constants.taskLogLineChars));
    if (isNew) this.leases?.scheduleProgress(this);
  }

  /** Whether the handler has reported progress or log lines that have not been sent yet. */
  get hasProgress(): boolean {
    return this.unsentProgress !== null || this.lines !== null;
  }

  /** See `SteppingTask.hasUnconfirmedReports`. */
  get hasUnconfirmedReports(): boolean {
    return this.hasProgress || (this.progressSentMs > 0 && this.hasHeartbeatInFlight);
  }

  /** Returns and clears the unsent progress and log lines. */
  takeProgress(): ProgressReport | undefined {
    if (!this.hasProgress) return undefined;
    const note = { ...this.unsentProgress, ...this.lines?.take() };
    this.unsentProgress = null;
    this.lines = null;
    return note;
  }

  /** When the lease ends if all heartbeats in flight succeed. */
  get requestedEndMs(): number {
    return this.inFlight?.at(-1)?.endsMs ?? this.leaseEndsMs;
  }

  get hasHeartbeatInFlight(): boolean {
    return this.inFlight !== null;
  }

  /** Whether something waits for a heartbeat to succeed. */
  get isRenewalAwaited(): boolean {
    return this.waiters.length > 0;
  }

  heartbeatSent(sentMs: number, lengthMs: number): void {
    this.inFlight ??= [];
    this.inFlight.push({ number: ++this.heartbeats, sentMs, endsMs: sentMs + lengthMs });
  }

  /** Records the response to the oldest heartbeat in flight. */
  heartbeatAcked(isRenewed: boolean): void {
    const sent = this.inFlight?.shift();
    if (this.inFlight?.length === 0) this.inFlight = null;
    if (sent === undefined || !isRenewed) return;
    this.leaseEndsMs = sent.endsMs;
    this.firstEndsMs = Number.POSITIVE_INFINITY;
    this.renewedMs = sent.sentMs;
    const done = this.waiters.filter(({ number }) => number <= sent.number);
    this.waiters = this.waiters.slice(done.length);
    for (const { resolve } of done) resolve();
  }

  /** Forgets the heartbeats in flight on a lost stream, which will get no response. */
  heartbeatsLost(): void {
    this.inFlight = null;
  }

  /**
   * Calls back once when the next heartbeat is acknowledged, or never if the task is lost first.
   */
  whenRenewed(callback: () => void): void {
    this.waiters.push({ number: this.heartbeats + 1, resolve: callback, reject: () => undefined });
  }

  /** Aborts the handler's signal and its pending heartbeats. */
  abort(reason: QuorumQError): void {
    this.steps?.abort(reason);
    if (this.aborted !== null) return;
    this.aborted = reason;
    if (this.origin.current === this) this.origin.controller?.abort(reason);
    this.rejectWaiters(reason);
  }

  /** Ends the waits for a heartbeat. */
  rejectWaiters(reason: QuorumQError): void {
    for (const { reject } of this.waiters.splice(0)) reject(reason);
  }

  abortHandler(reason: QuorumQError): void {
    this.origin.endingReason ??= reason;
    this.origin.controller?.abort(reason);
  }

  /** Whether a handler without steps may have ended early, because a cancel has aborted its signal. */
  get isCutShort(): boolean {
    return (
      this.cancelTimer !== null &&
      this.endingReason !== null &&
      this.usesSignal &&
      !this.steps?.isOpened
    );
  }

  get usesSignal(): boolean {
    return this.origin.controller !== null;
  }

  signal(): AbortSignal {
    if (this.controller === null) {
      this.controller = new AbortController();
      const reason = this.current.aborted ?? this.endingReason;
      if (reason !== null) this.controller.abort(reason);
    }
    return this.controller.signal;
  }
}

/** @throws QuorumQError invalid_argument */
function extensionMsOf(extension: Duration | undefined): number | undefined {
  if (extension === undefined) return undefined;
  const seconds = typeof extension === "string" ? parseDuration(extension) : extension;
  if (seconds === null) throw invalidArgument(`extendSeconds: must be ${durationRule}`);
  return seconds > 0 ? Math.min(seconds, constants.leaseSecondsMax) * 1000 : undefined;
}

/**
 * Returns false if the server sends no `maxAttempts`; such a server ignores confirmations anyway.
 */
export function isLastAttempt({ attempts, maxAttempts }: ReceivedTask): boolean {
  return maxAttempts > 0 && attempts >= maxAttempts;
}
