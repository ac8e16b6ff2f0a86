/**
 * The worker behind `createWorker`: it claims tasks, runs the handler for each, settles them and
 * emits events. One Ready is outstanding at a time, for as many tasks as there are free slots.
 *
 * Without the `prefetch` option, the Ready also asks for what `PrefetchPolicy` allows. Those tasks
 * wait in a `PrefetchBuffer`, and the next Ready is sent only when that is empty and a slot is free.
 *
 * With the option, the Ready always asks for tasks to buffer. Tasks of limited queues are granted only
 * into free slots, and a worker with a full buffer never has one. When the server reports such
 * tasks, the worker therefore empties its buffer, and claims only into free slots for a while.
 * If a queue is paused or limited after the claim, the node recalls its tasks from the buffer.
 */

import type { WireCluster } from "../../../common/api/protobuf/events.ts";
import type { SettleAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { Emitter } from "../emitter.ts";
import { asQuorumQError, describeThrown } from "../error-text.ts";
import { errorOfAck, invalidArgument, PostponeTask, QuorumQError } from "../errors.ts";
import type { WorkerEvents } from "../events.ts";
import { sizeLimitsOf } from "../grpc/size-limits.ts";
import { type ClientLogger, warnOnce, warnVisibly } from "../logger.ts";
import { type Extensions, noExtensions } from "../middleware.ts";
import type { SharedSlots } from "../multi-cluster/shared-slots.ts";
import { StepBatcher } from "../steps/batcher.ts";
import { conclude, type HandlerOutcome } from "../steps/conclusion.ts";
import type { Departure } from "../steps/link.ts";
import { originOf } from "../steps/step-errors.ts";
import { type ClientEffects, realTimers } from "../system.ts";
import { exceptionOf } from "./exception.ts";
import { decodeTask, encodeSettlement, executeWithHooks } from "./extensions.ts";
import { HandlerScopes } from "./handler-scopes.ts";
import { isFresh, LeaseRenewer } from "./lease-renewer.ts";
import { isLastAttempt, LeasedTask, type NewLease, type StepHost } from "./leased-task.ts";
import {
  checkQueues,
  checkRange,
  checkTimeLimit,
  type ProcessWorker,
  type WorkerOptions,
} from "./options.ts";
import { ParkedExecutions } from "./parked-executions.ts";
import { PrefetchBuffer } from "./prefetch-buffer.ts";
import { PrefetchPolicy } from "./prefetch-policy.ts";
import { type SettlementResult, Settler, type SettlerEvents } from "./settler.ts";
import { graceMsOf, isTerminatedChild, type StopOptions } from "./shutdown.ts";
import { WorkSpans } from "./spans.ts";
import { TimeLimit } from "./time-limit.ts";
import type { Claim, DeliveredTasks, WorkerConnection, WorkerTransport } from "./transport.ts";
import { workerName } from "./worker-name.ts";
import {
  completionOf,
  failureOfResult,
  isSuspended,
  settlementOfError,
  settlementOfTimeout,
  type TaskSettlement,
  timeLimitError,
} from "./worker-task.ts";

export const defaultConcurrency = 10;
/** The lease that is assumed if a server does not state its length. */
const assumedLeaseSeconds = 300;

export class StreamWorker extends Emitter<WorkerEvents> implements ProcessWorker {
  private readonly options: WorkerOptions;
  private readonly isTyped: boolean;
  private readonly extensions: Extensions;
  private readonly scopes = new HandlerScopes();
  private readonly shared: SharedSlots | null;
  private readonly effects: ClientEffects;
  private readonly logger: ClientLogger;
  private readonly stream: WorkerTransport;
  private readonly settler: Settler;
  private readonly spans: WorkSpans | null;
  private readonly leases: LeaseRenewer;
  private readonly stepHost: StepHost;
  private readonly parked: ParkedExecutions;
  private readonly concurrency: number;
  /** 1 while all handlers are stalled, so that the task which holds what they wait for can run. */
  private spareSlots = 0;
  private readonly capacity: number;
  private readonly mayAutoPrefetch: boolean;
  private readonly policy: PrefetchPolicy;
  private readonly buffer: PrefetchBuffer;
  private readonly claimSize: number;
  private readonly failureDelayMs: number;
  /** Waiting and running tasks, by id. */
  private readonly live = new Map<string, LeasedTask>();
  private waiting: LeasedTask[] = [];
  /** Tasks, such as last attempts, that start only after a heartbeat has been acknowledged. */
  private readonly unconfirmed = new Set<LeasedTask>();
  /** Revoked leases to confirm on the next stream. At most as many as the worker held tasks. */
  private readonly endedOffline: Claim[] = [];
  /** Those of `unconfirmed` for which a slot is kept free, because they may be limited. */
  private readonly slotHolders = new Set<LeasedTask>();
  /** The last task delivered, if it must run alone, which a new stream would not know. */
  private suspect: LeasedTask | undefined;
  private running = 0;
  /** The number of handlers that were started so far. */
  private starts = 0;
  private isReadyPending = false;
  /** The payload bytes of the tasks started since the last response or yield. */
  private startedBytes = 0;
  private isYielding = false;
  /** Number of tasks that the outstanding Ready requested. A server must not send more. */
  private requested = 0;
  private requestedMs = 0;
  /** The free slots that it declared; 0 if the worker does not prefetch. */
  private declaredSlots = 0;
  /** The number of tasks to claim into free slots before the buffer is filled again. */
  private unbufferedLeft = 0;
  /** The same after a recall. The node may see a limit that the claim's shard does not apply. */
  private recalledLeft = 0;
  private isRequestDue = false;
  private drainTimer: TimerHandle | null = null;
  /** Whether `drained` was emitted and no task has arrived since. */
  private isDrained = false;
  private reconnectTimer: TimerHandle | null = null;
  private starting: { resolve: () => void; reject: (error: QuorumQError) => void } | null = null;
  private started: Promise<void> | null = null;
  private stopping: { readonly promise: Promise<void>; readonly idle: () => void } | null = null;
  /** The end of the grace period for running handlers, once the worker is stopping. */
  private grace: { readonly atMs: number; readonly timer: TimerHandle } | null = null;
  private isGraceOver = false;
  private isClosed = false;
  /** The kinds of ack for which a missing scope has been reported on this connection. */
  private readonly deniedKinds = new Set<SettleAcks["kind"]>();
  /** Ends the waits of failed handlers for a call of `stop`. At most one per held task. */
  private readonly stopWaiters = new Set<() => void>();

  /** @param shared - slots shared with the workers of other clusters, or null */
  constructor(
    connection: WorkerConnection,
    options: WorkerOptions,
    shared: SharedSlots | null = null,
  ) {
    super();
    this.shared = shared;
    shared?.onFree(() => {
      this.runWaiting();
      this.scheduleRequest();
    });
    const { effects, logger, tracer } = connection;
    this.spans = tracer && new WorkSpans(tracer);
    this.options = options;
    this.isTyped = connection.isTyped === true;
    this.extensions = connection.extensions ?? noExtensions;
    this.effects = effects;
    this.logger = logger;
    this.concurrency = checkRange(
      "concurrency",
      options.concurrency ?? defaultConcurrency,
      [1, 2000],
    );
    this.capacity = this.concurrency + checkRange("prefetch", options.prefetch ?? 0, [0, 1000]);
    this.claimSize = checkRange("claimSize", options.claimSize ?? 100, [1, constants.claimTasks]);
    const delays = [0, constants.clientSignalWaitMs] as const;
    this.failureDelayMs = checkRange("failureDelayMs", options.failureDelayMs ?? 0, delays);
    const lease = [constants.leaseSecondsMin, constants.leaseSecondsMax] as const;
    checkRange("leaseSeconds", options.leaseSeconds ?? assumedLeaseSeconds, lease);
    checkTimeLimit(options.timeLimitSeconds);
    checkQueues(options.queues ?? []);
    this.stream = this.openStream(connection);
    // A single handler keeps the queue's order exactly, and shared slots are not known in advance.
    this.mayAutoPrefetch =
      options.prefetch === undefined && this.concurrency > 1 && shared === null;
    this.policy = new PrefetchPolicy(this.concurrency);
    this.buffer = new PrefetchBuffer(effects, this.stream, this.policy, (tasks, from) => {
      this.accept(tasks, from, tasks.count, true);
      this.settler.flushSoon();
      this.scheduleRequest();
    });
    const events: SettlerEvents = {
      // The results of a whole response thus share one commit.
      defersFlush: () => this.announceBuffered(),
      finished: (held, end) => this.settled(held, end),
      sent: () => this.requestTasks(),
      denied: (error, taskId) => {
        const text = `no tasks are claimed while results are rejected: ${error.message}`;
        this.warn(new QuorumQError(error.code, text, { cause: error }), false, taskId);
      },
      unstorable: (error, taskId) => this.report(error, taskId),
    };
    this.settler = new Settler(effects, this.stream, events, this.spans);
    const { stream, settler, live } = this;
    const lose = (held: LeasedTask, reason: QuorumQError): void => this.lose(held, reason);
    const cancelAttempt = (held: LeasedTask) => this.cancelAttempt(held);
    this.leases = new LeaseRenewer({ effects, stream, settler, live, lose, cancelAttempt });
    const leave: StepHost["leave"] = (...args) => this.leave(...args);
    const strand: StepHost["strand"] = (...args) => this.parked.strand(...args);
    const batcher = new StepBatcher(connection.http);
    this.stepHost = {
      batcher,
      extensions: this.extensions,
      logger,
      isStopping: false,
      leave,
      strand,
      logFailure: (...args) => this.logStepFailure(...args),
      now: () => new globalThis.Date(effects.clock.wallMs()),
    };
    const capacity = this.parkingCapacity();
    const onStalled = (count: number) => {
      this.spareSlots = count >= this.concurrency ? 1 : 0;
      this.runWaiting();
      this.scheduleRequest();
    };
    const hasSteps = async (taskId: string) =>
      (await batcher.call("getTask", [taskId])).hasSteps === true;
    const host = effects.testServer;
    this.parked = new ParkedExecutions({ capacity, live, hasSteps, onStalled, host });
  }

  /** @throws QuorumQError invalid_argument */
  private parkingCapacity(): number {
    const { parkedExecutions } = this.options;
    // A handler that continues in place would keep the context of a hook that has ended.
    if (this.extensions.execute.length > 0) {
      if (!parkedExecutions) return 0;
      throw invalidArgument("parkedExecutions: must be 0 with an execute middleware");
    }
    const kept = Math.max(
      constants.clientParkedPerSlot * this.concurrency,
      constants.clientParkedMin,
    );
    return checkRange("parkedExecutions", parkedExecutions ?? kept, [0, 100_000]);
  }

  start(): Promise<void> {
    if (this.stopping !== null) {
      return Promise.reject(new QuorumQError("closed", "the worker was stopped"));
    }
    this.started ??= new Promise((resolve, reject) => {
      this.starting = { resolve, reject };
      this.parked.start();
      this.stream.connect();
    });
    return this.started;
  }

  stop(options: StopOptions = {}): Promise<void> {
    this.limitGrace(graceMsOf(options));
    if (this.stopping !== null) return this.stopping.promise;
    let idle = (): void => undefined;
    const settled = new Promise<void>((resolve) => {
      idle = resolve;
    });
    const promise = settled.then(() => this.close());
    this.stopping = { promise, idle };
    this.stopDrained();
    this.stream.beginShutdown();
    for (const end of this.stopWaiters) end();
    // A shutdown signal can arrive while the worker connects, and is no failure.
    this.starting?.resolve();
    this.starting = null;
    this.buffer.release();
    for (const held of [...this.waiting.splice(0), ...this.unconfirmed]) {
      this.settle(held, { kind: "abandon" });
    }
    this.unconfirmed.clear();
    this.slotHolders.clear();
    this.stepHost.isStopping = true;
    for (const held of this.live.values()) held.steps?.stop();
    this.maybeIdle();
    return promise;
  }

  handBack(): Promise<void> {
    const delaySeconds = constants.clientExitMs / 1000;
    for (const held of [...this.live.values()]) {
      if (held.state === "running" && held.task.maxAttempts > 1)
        this.settle(held, { kind: "nack", postpone: true, reason: "", delaySeconds });
    }
    return this.stop();
  }

  private openStream(connection: WorkerConnection): WorkerTransport {
    const { queues, leaseSeconds, workerId = workerName() } = this.options;
    const settings = { queues, leaseSeconds, workerId };
    return connection.open(settings, {
      opened: (cluster) => this.opened(cluster),
      cluster: (nodes) => this.emit("cluster", { nodes }),
      tasks: (tasks) => this.onTasks(tasks),
      resultAcks: (acks) => this.settler.acked(acks.decode()),
      ack: (ack) => this.acked(ack),
      startConfirmed: (count) => this.startBuffered(count),
      canceled: (...notice) => this.canceled(...notice),
      recalled: (queues) => this.recalled(new Set(queues)),
      lost: (error) => this.lost(error),
      paused: (queues) => this.paused(queues),
      outage: (error) => this.reportOutage(error),
      refused: (error) => this.onRejected(error),
    });
  }

  private limitGrace(graceMs: number): void {
    const atMs = this.effects.clock.monotonicMs() + graceMs;
    if (this.isClosed || (this.grace !== null && this.grace.atMs <= atMs)) return;
    this.grace?.timer.cancel();
    this.grace = { atMs, timer: this.effects.timers.after(graceMs, () => this.endGrace()) };
  }

  /**
   * Ends the grace period by aborting the running handlers. Each task is returned when its handler
   * ends, so that another worker does not start it, or use its permits, during the cleanup.
   */
  private endGrace(): void {
    this.isGraceOver = true;
    const reason = new QuorumQError("closed", "the worker is stopping");
    for (const held of [...this.live.values()]) held.abort(reason);
    const { timers } = this.effects;
    let timer = timers.after(constants.clientAbortGraceMs, () => {
      for (const held of [...this.live.values()]) {
        held.timeLimit?.cancel();
        this.settle(held, { kind: "abandon" });
      }
      // Tasks still unacknowledged by then are released when the stream closes, or their leases
      // expire.
      timer = timers.after(constants.clientStopAckMs, () => this.stopping?.idle());
    });
    void this.stopping?.promise.then(() => timer.cancel());
  }

  private async close(): Promise<void> {
    this.isClosed = true;
    this.grace?.timer.cancel();
    this.leases.stop();
    this.reconnectTimer?.cancel();
    if (this.settler.size > 0) {
      const text = `stopped without an acknowledgement for ${this.settler.size} tasks, which may run again when their leases expire`;
      this.warn(new QuorumQError("unknown_outcome", text));
    }
    this.settler.stop();
    this.stepHost.batcher.close();
    this.parked.stop();
    await this.stream.close();
    this.emit("stopped", {});
  }

  private maybeIdle(): void {
    if (this.live.size === 0 && this.settler.size === 0) this.stopping?.idle();
  }

  private opened(cluster: WireCluster): void {
    this.starting?.resolve();
    this.starting = null;
    this.isReadyPending = false;
    this.deniedKinds.clear();
    this.settler.opened(sizeLimitsOf(cluster));
    // Only the stream that delivered them could recall them, or report their start.
    if (this.hasFixedBuffer) this.releaseUnstarted(() => true);
    this.leases.opened();
    this.buffer.release();
    for (const claim of this.endedOffline.splice(0)) this.stream.abandon(claim);
    this.scheduleRequest();
    this.emit("connected", { nodeId: cluster.nodeId });
  }

  private lost(error: QuorumQError): void {
    this.isReadyPending = false;
    this.stopDrained();
    this.leases.lost();
    this.emit("disconnected", { error });
    // A change of leader is normal, not an error.
    if (error.code !== "not_leader") this.report(error, undefined);
  }

  private reportOutage(error: QuorumQError): void {
    this.emit("waiting", { error });
    this.warn(error, this.has("waiting"));
  }

  /** Reports an error that must be seen even by an application without listeners. */
  private warn(error: QuorumQError, isReported = false, taskId?: string): void {
    this.report(error, taskId);
    const hasListener = isReported || this.options.onError !== undefined || this.has("error");
    warnVisibly(this.logger, error.message, hasListener);
  }

  /** Reports paused queues. This is not an error, but would otherwise look like an empty queue. */
  private paused(queues: readonly string[]): void {
    const error = new QuorumQError("paused", `no tasks are delivered: ${describePaused(queues)}`);
    this.emit("waiting", { error });
    warnVisibly(this.logger, error.message, this.has("waiting"));
  }

  private onRejected(error: QuorumQError): void {
    this.isReadyPending = false;
    if (this.starting !== null) {
      this.starting.reject(error);
      this.starting = null;
      this.started = null;
      return;
    }
    this.reportOutage(error);
    // The worker was accepted before, so the token may just not have reached this node yet.
    this.reconnectTimer = this.effects.timers.after(constants.clientBackoffMsMax, () => {
      this.stream.connect();
    });
  }

  private onTasks(tasks: DeliveredTasks): void {
    if ((tasks.count === 0 && !tasks.needsSlots) || tasks.count > this.requested) {
      const text = `${tasks.count} tasks arrived, but ${this.requested} were requested`;
      this.stream.move(new QuorumQError("internal", text));
      return;
    }
    const nowMs = this.effects.clock.monotonicMs();
    this.policy.delivered(nowMs, tasks.count === this.requested, this.running);
    this.requested = 0;
    this.isReadyPending = false;
    this.startedBytes = 0;
    this.pausePrefetch(tasks);
    this.isDrained = false;
    this.stopDrained();
    if (tasks.needsReceipt) {
      this.stream.receipt();
      this.yieldToSocket();
    }
    const isBuffered = this.mayAutoPrefetch && this.declaredSlots > 0;
    const count = isBuffered ? Math.min(tasks.count, this.declaredSlots) : tasks.count;
    if (count < tasks.count) this.buffer.fill(tasks, count, nowMs);
    if (this.stopping !== null) this.buffer.release();
    this.accept(tasks, 0, count);
    this.suspect = tasks.isSuspect && count === 1 ? this.live.get(tasks.claim(0).id) : undefined;
    this.runWaiting();
    this.scheduleRequest();
  }

  /** Gives the free slots to buffered tasks. Returns whether any wait for the node's confirmation. */
  private announceBuffered(): boolean {
    if (this.stream.isOpen) this.buffer.announce(this.concurrency - this.takenSlots);
    return this.buffer.announced > 0;
  }

  /** Starts the buffered tasks that the node has confirmed. */
  private startBuffered(to: number): void {
    const taken = this.buffer.take(to);
    if (taken === null) return;
    this.accept(taken.tasks, taken.from, to);
    this.runWaiting();
    this.settler.flushSoon();
    this.scheduleRequest();
  }

  /** An HTTP claim cannot keep the tasks of limited queues out of a buffer. */
  private get hasFixedBuffer(): boolean {
    return this.capacity > this.concurrency && this.stream.protocol === "grpc";
  }

  private recalled(queues: ReadonlySet<string>): void {
    const count = this.releaseUnstarted(({ task }) => queues.has(task.queue));
    if (count > 0) this.recalledLeft = Math.max(count, constants.clientUnbufferedTasksMin);
    this.runWaiting();
  }

  /** Returns the selected tasks that have not started to their places, and counts them. */
  private releaseUnstarted(selects: (held: LeasedTask) => boolean): number {
    const released = [...this.unconfirmed, ...this.waiting].filter(selects);
    this.waiting = this.waiting.filter((held) => !selects(held));
    for (const held of released) {
      this.unconfirmed.delete(held);
      this.slotHolders.delete(held);
      this.settle(held, { kind: "release" });
    }
    for (const held of released) this.emit("abandoned", { task: held.workerTask });
    return released.length;
  }

  /** A handler whose task was lost is still running, so it keeps its slot. */
  private get takenSlots(): number {
    return this.waiting.length + this.unconfirmed.size + this.running + this.buffer.announced;
  }

  /** Takes charge of a range of delivered tasks, to run or to release them. */
  private accept(tasks: DeliveredTasks, from: number, to: number, releases = false): void {
    const confirms = this.stream.protocol === "grpc";
    let lease: NewLease | undefined;
    const hasListener = !releases && this.has("claimed");
    for (let i = from; i < to; i++) {
      const task = this.decode(tasks, i);
      if (task === null) continue;
      const lengthMs = this.leaseMsOf(task);
      this.policy.accepted(task.payload.length, lengthMs);
      if (lease?.lengthMs !== lengthMs) lease = this.leases.newLease(lengthMs, this.requestedMs);
      if (this.adoptRedelivery(task, lease)) continue;
      const held = new LeasedTask(task, lease);
      this.live.set(task.id, held);
      if (releases) this.settle(held, { kind: "release" });
      else if (this.stopping !== null) this.settle(held, { kind: "abandon" });
      else if (confirms && isLastAttempt(task)) this.confirm(held, i < this.declaredSlots);
      else this.waiting.push(held);
      if (hasListener) this.emit("claimed", { task: held.workerTask });
    }
  }

  private leaseMsOf({ fullLeaseMs, fields }: ReceivedTask): number {
    if (fullLeaseMs > 0) return fullLeaseMs;
    return (this.options.leaseSeconds ?? fields?.leaseSeconds ?? assumedLeaseSeconds) * 1000;
  }

  /** Shares the slots between buffered and limited tasks, by pausing for one buffer's worth. */
  private pausePrefetch({ needsSlots, count }: DeliveredTasks): void {
    const buffered = this.waiting.length + count - this.declaredSlots;
    this.recalledLeft = Math.max(0, this.recalledLeft - count);
    if (!needsSlots) this.unbufferedLeft = 0;
    else if (this.unbufferedLeft > 0)
      this.unbufferedLeft = Math.max(0, this.unbufferedLeft - count);
    else this.unbufferedLeft = Math.max(buffered, constants.clientUnbufferedTasksMin);
  }

  /**
   * Decodes a task, or fails its attempt and returns null. A task that no worker can read thus
   * runs out of attempts, and the others in its frame still run.
   */
  private decode(tasks: DeliveredTasks, i: number): ReceivedTask | null {
    try {
      return decodeTask(this.extensions.codec, tasks.task(i));
    } catch (cause) {
      const claim = tasks.claim(i);
      const reason = `the worker cannot decode the task: ${describeThrown(cause)}`;
      this.stream.nack(claim, { delaySeconds: 0, reason, exception: exceptionOf(cause) });
      this.report(new QuorumQError("internal", reason, { cause }), claim.id);
      return null;
    }
  }

  /**
   * Adopts the new claim of a task that is already held, so that it does not run twice at once. A
   * handler with steps starts again instead, because its steps may have changed between the leases.
   */
  private adoptRedelivery(task: ReceivedTask, lease: NewLease): boolean {
    const known = this.live.get(task.id);
    if (known === undefined) return this.settler.onRedelivery(task, lease);
    if (known.steps !== null || known.cancelTimer !== null) {
      this.lose(known, new QuorumQError("lease_lost", "the lease has expired"));
      return false;
    }
    known.adoptClaim(task, lease);
    if (this.unconfirmed.has(known)) this.leases.extend(known, undefined);
    return true;
  }

  /**
   * Starts the task once the server has confirmed its full lease.
   * @param holdsSlot - whether a slot is kept free for it, as a task of a limited queue needs
   */
  private confirm(held: LeasedTask, holdsSlot: boolean): void {
    this.unconfirmed.add(held);
    held.startsAtConfirm = this.starts;
    if (holdsSlot) this.slotHolders.add(held);
    held.whenRenewed(() => {
      if (!this.unconfirmed.delete(held)) return;
      if (this.slotHolders.delete(held)) this.waiting.unshift(held);
      else this.waiting.push(held);
      this.runWaiting();
    });
    this.leases.extend(held, undefined);
  }

  /**
   * A task that has waited too long starts once its lease is confirmed, and may then block the event
   * loop. The worker yields first, so that the heartbeat follows the results of earlier handlers on the
   * stream. Otherwise these could still be unsent, and their leases would expire.
   * @param flushedStarts - the value of `starts`, if the worker has just yielded
   */
  private runWaiting(flushedStarts = -1): void {
    let isRefreshDue = false;
    while (
      this.running + this.slotHolders.size < this.concurrency + this.spareSlots &&
      !this.isYielding
    ) {
      const held = this.waiting[0];
      if (held === undefined) break;
      const nowMs = this.effects.clock.monotonicMs();
      if (this.startedBytes >= constants.clientStartBytes) this.yieldToSocket();
      else if (this.mayStart(held, nowMs)) {
        if (this.shared?.take() === false) break;
        this.startHandler(this.waiting.shift() as LeasedTask, nowMs);
      } else if (flushedStarts !== this.starts) this.yieldToSocket();
      else {
        this.confirm(this.waiting.shift() as LeasedTask, true);
        isRefreshDue = true;
      }
    }
    if (isRefreshDue) this.leases.refresh(this.effects.clock.monotonicMs());
  }

  /**
   * Returns whether the task still has about its full lease. It has not if it waited for long, or
   * arrived while the event loop was blocked; another worker may even have it by now. A slow
   * confirmation counts too, unless a handler may have delayed it, or the task would never start.
   */
  private mayStart(held: LeasedTask, nowMs: number): boolean {
    if (isFresh(held, nowMs)) return true;
    const isRecent = nowMs - held.renewedMs <= constants.clientFreshLeaseMs;
    return isRecent && held.startsAtConfirm === this.starts;
  }

  private startHandler(held: LeasedTask, nowMs: number): void {
    this.startedBytes += held.task.payload.length;
    held.state = "running";
    held.startedMs = nowMs;
    held.hasSlot = true;
    this.running++;
    this.starts++;
    held.untrack = this.effects.testServer?.trackHandler({
      queue: held.task.queue,
      taskId: held.task.id,
      deadlineMs:
        this.effects.clock.wallMs() +
        1000 * (this.limitSecondsOf(held) ?? Number.POSITIVE_INFINITY),
    });
    void this.scopes.take().runInAsyncScope(this.run, this, held);
  }

  private limitSecondsOf({ task }: LeasedTask): number | undefined {
    return task.fields?.timeLimitSeconds ?? this.options.timeLimitSeconds;
  }

  /**
   * Starts no handler until what was sent has left: a receipt, or settlements, which let the server
   * prepare the next tasks while large payloads are parsed. Messages are flushed in one iteration
   * and reach the socket in the next.
   */
  private yieldToSocket(): void {
    if (this.isYielding) return;
    this.isYielding = true;
    const { timers } = this.effects;
    timers.soon(() =>
      timers.soon(() => {
        this.isYielding = false;
        this.startedBytes = 0;
        this.runWaiting(this.starts);
      }),
    );
  }

  /** Never rejects: anything that the handler throws becomes the task's outcome. */
  private async run(first: LeasedTask): Promise<void> {
    const { options } = this;
    if (this.running > this.concurrency && this.wouldStall(first)) return;
    const span = this.spans?.begin(first.task) ?? null;
    first.span = span;
    const context = first.context(this.leases, this.logger, this.stepHost);
    if (this.has("started")) this.emit("started", { task: first.workerTask });
    first.timeLimit = this.limitTime(first);
    if (this.parked.size > 0 && this.parked.has(first) && (await this.continueParked(first)))
      return;
    let outcome: unknown;
    let hasThrown = false;
    if (this.extensions.execute.length > 0) {
      const handle = options.handler.bind(undefined, first.workerTask, context);
      ({ hasThrown, value: outcome } = await executeWithHooks(
        this.extensions.execute,
        first,
        handle,
      ));
      if (first.departure !== null) return;
    } else {
      try {
        outcome = await (span
          ? span.run(() => options.handler(first.workerTask, context))
          : options.handler(first.workerTask, context));
      } catch (error) {
        outcome = error;
        hasThrown = true;
      }
      if (first.steps?.local) {
        const ended: HandlerOutcome = await conclude(first.steps.local, {
          hasThrown,
          value: outcome,
        });
        [hasThrown, outcome] = [ended.hasThrown, ended.value];
      }
    }
    const held = first.current;
    held.timeLimit?.cancel();
    held.cancelTimer?.cancel();
    if (first.outputWriter !== null)
      ({ hasThrown, value: outcome } = await first.outputWriter.finish({
        hasThrown,
        value: outcome,
      }));
    let settlement = hasThrown ? failureOf(held, outcome) : null;
    if (hasThrown) outcome = held.timeoutError ?? outcome;
    if (settlement?.kind === "nack" && !settlement.postpone && held.timeoutError === null) {
      const { isShutdownError = isTerminatedChild } = options;
      if (isShutdownError(outcome)) {
        if (await this.stopsWithin(constants.clientSignalWaitMs)) settlement = { kind: "abandon" };
      } else if (this.failureDelayMs > 0 && this.stopping === null && held.state === "running") {
        this.freeSlot(held, outcome, settlement);
        this.runWaiting();
        this.scheduleRequest();
        const isFree = (await this.stopsWithin(this.failureDelayMs)) && isShutdownError(outcome);
        if (held.state === "running") this.settle(held, isFree ? { kind: "abandon" } : settlement);
        return;
      }
    }
    if (settlement !== null) this.releaseSlot(held, outcome, settlement);
    else this.returned(held, outcome);
  }

  /** Returns a task that has got the spare slot, but would only stall like the others. */
  private wouldStall(held: LeasedTask): boolean {
    if (this.parked.has(held) || !this.parked.mayStall(held.task.queue)) return false;
    this.spareSlots = 0;
    this.releaseSlot(held, undefined, { kind: "abandon" });
    return true;
  }

  /** Resolves to whether the task's parked execution continues. The `run` that started it then settles. */
  private async continueParked(held: LeasedTask): Promise<boolean> {
    const earlier = this.parked.take(held) as LeasedTask;
    earlier.steps?.forgetSuspension();
    const execution = earlier.steps?.local;
    if (!execution) return false;
    const link = earlier.mayContinueAs(held) ? held.stepLink() : null;
    const opened = await link?.send("open", execution.openFields).catch(() => null);
    if (!link || !opened || !execution.continueWith(link, opened)) {
      if (opened?.ending?.unwound) {
        execution.follow(opened);
        this.parked.strand(() => execution.dispose());
      } else execution.dispose();
      return false;
    }
    earlier.continueAs(held);
    link.attach(execution);
    return true;
  }

  /** Settles a task whose execution has given it up, and keeps that. */
  private leave(held: LeasedTask, departure: Departure, request: () => Promise<unknown>): void {
    if (!held.hasSlot) return;
    held.timeLimit?.cancel();
    held.departure = departure;
    held.onLeave?.(departure);
    if (departure.kind !== "cleanedUp" && held.steps?.local) this.parked.add(held);
    if (departure.kind === "handBack") this.releaseSlot(held, undefined, { kind: "abandon" });
    else if (departure.kind === "error")
      this.releaseSlot(held, departure.error, failureOf(held, departure.error));
    else {
      this.releaseSlot(held, undefined, { kind: "suspend" });
      if (held.settlement?.kind === "suspend") void this.settler.followSuspension(held, request());
    }
  }

  /** Returns whether the worker is stopping, after waiting briefly for a signal on its way. */
  private async stopsWithin(waitMs: number): Promise<boolean> {
    if (this.stopping !== null) return true;
    await new Promise<void>((resolve) => {
      const end = (): void => {
        timer.cancel();
        this.stopWaiters.delete(end);
        resolve();
      };
      const timer = this.effects.timers.after(waitMs, end);
      this.stopWaiters.add(end);
    });
    return this.stopping !== null;
  }

  private returned(held: LeasedTask, value: unknown): void {
    let settlement: TaskSettlement;
    try {
      settlement = this.encoded(held, completionOf(value, this.isTyped));
    } catch (thrown) {
      // A getter of the value may have thrown.
      const error = asQuorumQError(thrown);
      this.report(error, held.task.id);
      this.releaseSlot(held, error, failureOfResult(error));
      return;
    }
    this.releaseSlot(held, value, settlement);
  }

  private encoded({ task }: LeasedTask, settlement: TaskSettlement): TaskSettlement {
    const { codec } = this.extensions;
    return codec ? encodeSettlement(codec, task.queue, settlement) : settlement;
  }

  private freeSlot(held: LeasedTask, outcome: unknown, settlement: TaskSettlement): void {
    held.hasSlot = false;
    held.untrack?.();
    held.outcome = outcome;
    held.span?.end(outcome, settlement);
    this.running--;
    this.shared?.release();
    if (settlement.kind !== "complete") this.logFailure(held, outcome, settlement);
  }

  /** Logs a failed attempt. An aborted handler's error is only a consequence, and is not logged. */
  private logFailure({ task, state }: LeasedTask, err: unknown, settlement: TaskSettlement): void {
    const isRetryable = settlement.kind === "nack" && !settlement.postpone;
    if (!isRetryable && settlement.kind !== "fail") return;
    if (state !== "running" || this.isGraceOver) return;
    this.logThrown(task, err, !isRetryable || hasNoAttemptLeft(task, err));
  }

  private logThrown(task: LeasedTask["task"], err: unknown, isFinal: boolean): void {
    const { attempt, ...names } = logFieldsOf(task);
    // A step counts its own attempts.
    const step = originOf(err)?.name;
    const fields = { err: this.loggable(err), ...names, ...(step ? { step } : { attempt }) };
    if (isFinal) this.logger.error(fields, `task failed: ${describeThrown(err)}`);
    else this.logger.warn(fields, `attempt failed: ${describeThrown(err)}`);
  }

  /** Never throws, because the step's outcome is not yet stored. */
  private logStepFailure(task: ReceivedTask, step: string, attempt: number, err: unknown): void {
    const text = `attempt ${attempt} of the step "${step}" failed: ${describeThrown(err)}`;
    try {
      this.logger.warn({ err: this.loggable(err), ...logFieldsOf(task), step, attempt }, text);
    } catch (error) {
      warnOnce("logger", `the logger threw (${describeThrown(error)}) for the line: ${text}`);
    }
  }

  /** The properties of an error may hold what the codec protects, as the `result` of a FailTask does. */
  private loggable(error: unknown): unknown {
    return this.extensions.hidesValues ? exceptionOf(error) : error;
  }

  /** Frees the slot of a handler that has finished or was given up on, and settles. Idempotent. */
  private releaseSlot(held: LeasedTask, outcome: unknown, given: TaskSettlement): void {
    if (!held.hasSlot) return;
    held.cancelTimer?.cancel();
    const hasResult = given.kind === "complete" && outcome !== undefined;
    const settlement: TaskSettlement = held.isCutShort && !hasResult ? { kind: "abandon" } : given;
    this.freeSlot(held, outcome, settlement);
    // A task that was lost, canceled or returned in the meantime must not be settled.
    if (held.state !== "running") this.confirmRevocation(held);
    else this.settle(held, this.isGraceOver ? { kind: "abandon" } : settlement);
    this.runWaiting();
    this.scheduleRequest();
  }

  /**
   * Tells the server that no handler runs under a revoked lease any longer. The server rejects the
   * abandon and frees the task's permits. If the message is lost, its grace period frees them.
   */
  private confirmRevocation({ isRevoked, claim }: LeasedTask): void {
    if (!isRevoked) return;
    if (this.stream.isOpen) this.stream.abandon(claim);
    else this.endedOffline.push(claim);
  }

  /** Enforces the handler's time limit. Returns null if it has none. */
  private limitTime(held: LeasedTask): TimeLimit | null {
    const seconds = this.limitSecondsOf(held);
    if (seconds === undefined) return null;
    return new TimeLimit(seconds, this.effects, () => {
      if (this.isClosed || !held.hasSlot) return null;
      const error = timeLimitError(seconds);
      held.timeoutError = error;
      const grace = this.effects.timers.after(constants.clientAbortGraceMs, () => {
        this.releaseSlot(held, error, settlementOfTimeout(error, error));
      });
      held.abort(error);
      this.emit("timedOut", { task: held.workerTask, timeLimitSeconds: seconds });
      return grace;
    });
  }

  private settle(held: LeasedTask, settlement: TaskSettlement): void {
    this.leases.flushProgress(held);
    this.live.delete(held.task.id);
    held.settlement = settlement.kind === "fail" ? this.encoded(held, settlement) : settlement;
    this.settler.add(held);
  }

  private settled(held: LeasedTask, end: SettlementResult): void {
    this.scheduleRequest();
    this.watchDrained();
    this.maybeIdle();
    // Its node may have released the task first, and no event has reported it.
    if (held.settlement?.kind === "release") return;
    held.steps?.end();
    if (end.error === null || isSuspended(held.settlement)) this.emitOutcome(held, end);
    else {
      this.emit("lost", { task: held.workerTask, error: end.error });
      this.report(end.error, held.task.id);
    }
  }

  /** Emits the event for a task's outcome. */
  private emitOutcome(held: LeasedTask, { delayMs, finishedAs }: SettlementResult): void {
    const kind = isSuspended(held.settlement) ? "suspend" : held.settlement?.kind;
    const hasRun = kind !== "abandon" && held.startedMs > 0;
    const durationMs = hasRun ? this.effects.clock.monotonicMs() - held.startedMs : 0;
    const { outcome } = held;
    switch (kind) {
      case "complete":
        if (!this.has("completed")) return;
        this.emit("completed", { task: held.workerTask, result: outcome, durationMs });
        return;
      case "fail":
        this.emit("failed", {
          task: held.workerTask,
          error: outcome,
          durationMs,
          failureReason: "permanent",
        });
        return;
      case "suspend":
        this.emitDeparture(held, durationMs);
        return;
      case "nack": {
        const end = { task: held.workerTask, error: outcome, durationMs };
        const isPostponed = held.settlement?.kind === "nack" && held.settlement.postpone;
        if (finishedAs === "canceled") this.emit("canceled", { task: held.workerTask });
        else if (isPostponed) this.emit("postponed", { ...end, delayMs });
        else if (finishedAs === "failed") {
          // The error of a sandbox does not show that a step has used up its own attempts.
          if (!hasNoAttemptLeft(held.task, outcome)) this.logThrown(held.task, outcome, true);
          this.emit("failed", { ...end, failureReason: "out_of_attempts" });
        } else this.emit("retried", { ...end, delayMs });
        return;
      }
      default:
        this.emit(held.cancelTimer === null ? "abandoned" : "canceled", { task: held.workerTask });
    }
  }

  private emitDeparture({ departure, workerTask: task }: LeasedTask, durationMs: number): void {
    if (departure?.kind === "cleanedUp") {
      const { state, unwound, failureReason = "out_of_attempts" } = departure.ending;
      if (state === "canceled") this.emit("canceled", { task });
      // Otherwise the worker that ran the handler has reported the failure.
      else if (!unwound)
        this.emit("failed", { task, error: departure.error, durationMs, failureReason });
    } else if (departure?.kind === "suspend" && departure.retry !== null) {
      const name = departure.retry.error instanceof PostponeTask ? "postponed" : "retried";
      this.emit(name, { task, durationMs, ...departure.retry });
    } else this.emit("suspended", { task, durationMs });
  }

  private report(error: QuorumQError, taskId: string | undefined): void {
    if (taskId !== undefined) {
      this.logger.warn({ taskId, code: error.code }, `task settlement rejected: ${error.message}`);
    }
    this.options.onError?.(error, taskId);
    this.emit("error", { error, taskId });
  }

  /** Defers the Ready to the end of this iteration, so that it covers all slots freed in it. */
  private scheduleRequest(): void {
    if (this.isRequestDue || this.isReadyPending || this.stopping !== null) return;
    this.isRequestDue = true;
    this.effects.timers.soon(() => {
      this.isRequestDue = false;
      // If a flush is due, the Ready is sent right after the settlements.
      if (!this.settler.isFlushDue) this.requestTasks();
    });
  }

  private requestTasks(): void {
    if (this.isReadyPending || this.stopping !== null || !this.stream.isOpen) return;
    this.announceBuffered();
    if (this.settler.isDenied || !this.buffer.isEmpty || this.stopping !== null) return;
    if (this.suspect && (this.suspect.hasSlot || this.live.has(this.suspect.task.id))) return;
    const taken = this.takenSlots;
    const isGrpc = this.stream.protocol === "grpc";
    const prefetches = this.hasFixedBuffer;
    const fillsBuffer = prefetches && this.unbufferedLeft === 0 && this.recalledLeft === 0;
    const free = (fillsBuffer ? this.capacity : this.concurrency) + this.spareSlots - taken;
    const holdable = constants.clientHeldTasks - this.settler.size - this.live.size;
    const share = this.shared?.share ?? free;
    const count = Math.min(free, this.claimSize, holdable, share);
    if (count <= 0) return;
    this.isReadyPending = true;
    this.requestedMs = this.effects.clock.monotonicMs();
    const extra = this.mayAutoPrefetch && isGrpc ? this.policy.requested(this.requestedMs) : 0;
    this.requested = Math.min(count + extra, this.claimSize, holdable);
    const reportsStarts = this.requested > count;
    const declares = prefetches || reportsStarts;
    this.declaredSlots = declares ? Math.min(count, Math.max(0, this.concurrency - taken)) : 0;
    this.stream.ready(this.requested, declares ? this.declaredSlots : undefined, reportsStarts);
    this.watchDrained();
  }

  /** Emits `drained` after a delay, unless a task arrives first. */
  private watchDrained(): void {
    const isIdle = this.isReadyPending && this.running + this.live.size + this.settler.size === 0;
    if (this.isDrained || !isIdle || this.stopping !== null) return;
    this.drainTimer ??= this.effects.timers.after(constants.clientDrainedMs, () => {
      this.drainTimer = null;
      this.isDrained = true;
      this.emit("drained", {});
    });
  }

  /** Cancels the pending `drained` event, because a task arrived or may have been missed. */
  private stopDrained(): void {
    this.drainTimer?.cancel();
    this.drainTimer = null;
  }

  private acked(acks: SettleAcks): void {
    const [failure] = acks.failures;
    if (failure?.code === "permission_denied" && !this.deniedKinds.has(acks.kind)) {
      this.deniedKinds.add(acks.kind);
      this.warn(errorOfAck(failure));
    }
    if (acks.kind === "heartbeat_ack") this.leases.acked(acks);
    else this.settler.acked(acks);
  }

  private canceled(taskId: string, leaseToken: number, keepsLease = false): void {
    // The others are claimed again. The rejected release of this one confirms the cancellation.
    if (this.buffer.has({ id: taskId, leaseToken })) this.buffer.release();
    const held = this.live.get(taskId);
    if (held === undefined || held.claim.leaseToken !== leaseToken) return;
    if (keepsLease) {
      held.steps?.refresh();
      // A heartbeat tells whether the task has steps, which the handler may not have reached yet.
      if (this.waiting.includes(held)) {
        this.waiting = this.waiting.filter((other) => other !== held);
        this.confirm(held, false);
      } else if (!held.steps?.isOpened) this.leases.extend(held, undefined);
      return;
    }
    held.isRevoked = true;
    this.lose(held, new QuorumQError("canceled", "the task was canceled"));
  }

  /** Gives the handler of a canceled child the time that a running step gets. Its parent waits for it. */
  private cancelAttempt(held: LeasedTask): void {
    if (held.state === "waiting") {
      this.releaseUnstarted((one) => one === held);
      this.runWaiting();
    }
    if (!held.hasSlot || held.cancelTimer !== null) return;
    const { clientStepCancelGraceMs: graceMs, clientStepExclusiveMs } = constants;
    const reason = new QuorumQError("canceled", "the task was canceled");
    const after = (ms: number, act: () => void) => {
      held.cancelTimer = realTimers.after(ms, () => held.steps?.isOpened || act());
      held.cancelTimer.unref?.();
    };
    after(graceMs, () => {
      after(clientStepExclusiveMs - graceMs, () => {
        held.warn("the canceled handler still runs, and may outlast its parent's cleanup");
        held.steps?.abort(reason);
        this.releaseSlot(held, reason, { kind: "abandon" });
      });
      held.log("the handler is aborted, because its task was canceled");
      held.abortHandler(reason);
    });
  }

  /** Drops a task whose lease was lost or canceled. */
  private lose(held: LeasedTask, reason: QuorumQError): void {
    if (held.state === "waiting") this.waiting = this.waiting.filter((other) => other !== held);
    this.unconfirmed.delete(held);
    held.state = "done";
    this.live.delete(held.task.id);
    if (!held.hasSlot) this.confirmRevocation(held);
    else if (held === this.suspect) this.limitIsolation(held);
    held.abort(reason);
    if (this.slotHolders.delete(held)) this.runWaiting();
    this.scheduleRequest();
    this.watchDrained();
    this.maybeIdle();
    const task = held.workerTask;
    if (reason.code === "canceled") {
      this.logger.info(logFieldsOf(held.task), "task canceled");
      this.emit("canceled", { task });
    } else {
      this.logger.warn({ ...logFieldsOf(held.task), err: reason }, `task lost: ${reason.message}`);
      this.emit("lost", { task, error: reason });
    }
  }

  /** The handler of a lost suspect may ignore its signal, and must not block the worker for good. */
  private limitIsolation(held: LeasedTask): void {
    const timer = this.effects.timers.after(constants.revocationGraceMs, () => {
      if (this.suspect === held) this.suspect = undefined;
      this.scheduleRequest();
    });
    timer.unref?.();
  }
}

/** A timeout is more informative than what the handler threw in response to its signal. */
function failureOf({ timeoutError }: LeasedTask, error: unknown): TaskSettlement {
  return timeoutError ? settlementOfTimeout(timeoutError, error) : settlementOfError(error);
}

function hasNoAttemptLeft(task: ReceivedTask, error: unknown): boolean {
  return isLastAttempt(task) || originOf(error)?.isOutOfAttempts === true;
}

function logFieldsOf({ id, queue, attempts }: ReceivedTask) {
  return { taskId: id, queue, attempt: attempts };
}

/** Maximum number of paused queues named in a message. The rest are only counted. */
const namedQueues = 5;

function describePaused(queues: readonly string[]): string {
  const more = queues.length - namedQueues;
  const names = queues.slice(0, namedQueues).join(", ") + (more > 0 ? ` and ${more} more` : "");
  const hint = "run quorumq queue resume <queue> to resume";
  return queues.length === 1
    ? `queue ${names} is paused (${hint})`
    : `queues ${names} are paused (${hint})`;
}
