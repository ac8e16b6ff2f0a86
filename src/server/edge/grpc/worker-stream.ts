/**
 * A worker stream: receives Readys, settles and heartbeats, and sends tasks and acks.
 *
 * A Ready is a claim without a timeout. While too much output is queued, new claims are deferred,
 * and above a second threshold waiting claims are canceled too. Both are reissued when there is
 * capacity, so every Ready gets exactly one response. Claims are also deferred while the stream
 * isolates a suspect (suspect-isolation.ts).
 */

import {
  encodeCancel,
  encodePaused,
  encodeRecall,
  encodeStartAck,
  encodeWorkerHelloAck,
} from "../../../common/api/protobuf/control-messages.ts";
import type { WorkerClientEvent, WorkerHello } from "../../../common/api/protobuf/events.ts";
import type { ReadyEvent } from "../../../common/api/protobuf/ready-coder.ts";
import type { SettleFrame } from "../../../common/api/protobuf/settle-coder.ts";
import { encodeTask, encodeTaskBatch } from "../../../common/api/protobuf/task-coder.ts";
import { parseTaskIdAscii } from "../../../common/api/protobuf/task-id.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes, QueueError } from "../../../common/base/errors.ts";
import { payloadBytesOf } from "../../../common/base/task/grant.ts";
import { parseTaskId } from "../../../common/base/task/id.ts";
import { initialLeaseMs, provisionalMs } from "../../../common/base/task/provisional-lease.ts";
import type { Identity } from "../../auth/authenticator.ts";
import type { WorkerSession } from "../../router/admin/connected-workers.ts";
import type { Lease } from "../../router/admin/lease-holders.ts";
import type {
  ClaimHandle,
  ClaimOutcome,
  ClaimRequest,
  Grant,
  LeaseCancellation,
  SettleResults,
} from "../../router/router.ts";
import { BufferedQueues } from "./buffered-queues.ts";
import { findReadyDenial } from "./field-rights.ts";
import { clamp, isQueueName, isWorkerId } from "./fields.ts";
import { InitialLeases, type RequestedLease } from "./initial-leases.ts";
import { ReadyQueueLists } from "./ready-queues.ts";
import { isLeaseGone, releaseTasks, type UnstartedTask } from "./releases.ts";
import { type ResultRange, SettleQueue } from "./settle-queue.ts";
import { okStatus, protocolError, statusOfReady } from "./status.ts";
import { type StreamContext, StreamCore, type StreamDeps } from "./stream-core.ts";
import { StreamLeases } from "./stream-leases.ts";
import { SuspectIsolation } from "./suspect-isolation.ts";

/** A Ready that awaits its response. */
interface PendingReady {
  readonly request: ClaimRequest;
  readonly lease: RequestedLease;
  /** Null while its claim is deferred. */
  handle: ClaimHandle | null;
}

export class WorkerHandler {
  readonly core: StreamCore<WorkerClientEvent>;
  readonly initialLeases: InitialLeases;
  /** "" before the Hello. */
  tenant = "";
  workerId = "";
  private readonly deps: StreamDeps;
  private readonly onOpen: (stream: WorkerHandler) => void;
  private readonly held = new StreamLeases();
  private readonly buffered = new BufferedQueues();
  private readonly pending = new Set<PendingReady>();
  private readonly names: ReadyQueueLists;
  private readonly isolation: SuspectIsolation;
  /** Readys without a claim, in order. Invariant: empty unless `defersClaims`. */
  private deferred: PendingReady[] = [];
  private settles: SettleQueue | null = null;
  /** The queues of the last Ready, and the monotonic time of the last message. */
  private lastQueues: readonly string[] | null = [];
  private seenMs = 0;
  private releasesOnClose = false;
  private confirmsLastAttempt = false;
  /**
   * Whether the client has been told that this node leads nothing, and will continue its tasks on
   * the leader. Reset as soon as this stream gets tasks again.
   */
  private leavesWithLeases = false;
  /**
   * Whether the worker stopped gracefully, in which case its unsettled tasks are released
   * immediately.
   */
  private hasStopped = false;
  private isDraining = false;
  /** Whether claims wait until the tenant's other streams have read their output. */
  private waitsForTenant = false;
  /**
   * Consecutive sweeps in which a Ready waited, and the number after which paused queues are
   * reported.
   */
  private idleChecks = 0;
  private checksUntilNotify: number = constants.pausedChecks;
  private readonly scratch = new Uint8Array(16);

  /** @param onOpen - called when tenant and workerId are known */
  constructor(
    deps: StreamDeps,
    context: StreamContext<WorkerClientEvent>,
    onOpen: (stream: WorkerHandler) => void,
  ) {
    this.deps = deps;
    this.onOpen = onOpen;
    this.names = new ReadyQueueLists(context.adapter.flow);
    const { clock, timers, router } = deps;
    const newBatch = () => router.settleBatch(this.tenant, this.workerId);
    const release = (tasks: readonly UnstartedTask[]) => this.release(tasks);
    this.initialLeases = new InitialLeases({ clock, router, held: this.held, newBatch, release });
    const resume = () => this.flowChanged();
    const hasUnread = () => this.settles?.hasUnread === true;
    this.isolation = new SuspectIsolation({ clock, timers, held: this.held, hasUnread, resume });
    this.core = new StreamCore("worker", deps, context);
    this.core.start((event) => this.greet(event as WorkerHello), {
      handle: (event) => this.handle(event),
      flowChanged: () => this.flowChanged(),
      closed: () => this.onClosed(),
    });
  }

  /**
   * Drops the waiting Readys because the node is stopping, and ends the stream once the worker
   * holds no lease. A worker that follows leaders leaves immediately with its leases; if they are
   * released on close, it does so only once the node leads nothing. May be called again when
   * `leadsAny` changes.
   */
  drain(leadsAny: boolean): void {
    this.isDraining = true;
    const keepsLeases = !leadsAny || !this.releasesOnClose;
    if (keepsLeases && this.core.followsLeader) this.leavesWithLeases = true;
    this.cancelClaims();
    this.pending.clear();
    this.deferred = [];
    this.isolation.stop();
    this.endIfDrained();
  }

  get connection(): WorkerSession {
    const lists = [
      ...new Set([this.lastQueues, ...[...this.pending].map(({ request }) => request.queues)]),
    ];
    const queues = lists.includes(null) ? null : [...new Set((lists as string[][]).flat())];
    return { workerId: this.workerId, queues, seenMs: this.seenMs, origin: this.core.origin };
  }

  holds({ id, leaseToken }: Lease): boolean {
    return parseTaskId(id, this.scratch) && this.held.token(this.scratch, 0) === leaseToken;
  }

  /** Notifies the worker that one of its tasks was canceled, or takes back one that was updated. */
  notifyCancel(notice: LeaseCancellation): void {
    if (!parseTaskId(notice.taskId, this.scratch)) return;
    if (this.held.token(this.scratch, 0) !== notice.leaseToken) return;
    if (notice.keptFor === "update") {
      this.initialLeases.onUpdate(this.scratch);
      return;
    }
    const keepsLease = notice.keptFor === "cleanup";
    if (!keepsLease) this.isolation.revoke(this.scratch);
    if (this.core.isOpen && this.core.followsLeader) {
      this.core.write(encodeCancel(notice.taskId, notice.leaseToken, keepsLease));
    }
    this.endIfDrained();
  }

  /** Called on every sweep. Notifies a worker that has waited for long if its queues are paused. */
  notifyPaused(): void {
    const [entry] = this.pending;
    if (entry === undefined || !this.core.followsLeader) return;
    if (++this.idleChecks < this.checksUntilNotify) return;
    this.idleChecks = 0;
    this.checksUntilNotify = Math.min(this.checksUntilNotify * 2, constants.pausedChecksMax);
    const paused = this.deps.router.pausedQueues(this.tenant, entry.request.queues);
    if (paused.length > 0) this.core.write(encodePaused(paused));
  }

  /** Recalls the buffered tasks of queues that have been paused or limited since their claim. */
  recallBuffered(): void {
    if (this.buffered.isEmpty || !this.core.isOpen) return;
    const queues = this.buffered.take((queue) => !this.deps.router.mayPrefetch(this.tenant, queue));
    if (queues.length > 0) this.core.write(encodeRecall(queues));
  }

  private greet(hello: WorkerHello): void {
    const identity = this.core.authenticate(hello.token);
    this.tenant = identity.tenant;
    this.workerId = hello.workerId === "" ? identity.subject : hello.workerId;
    if (!isWorkerId(this.workerId)) {
      const text = `worker_id: 1..${constants.workerIdChars} characters, no control characters`;
      throw new QueueError("invalid_argument", text, { field: "worker_id" });
    }
    this.releasesOnClose = hello.releaseOnClose;
    this.confirmsLastAttempt = hello.confirmsLastAttempt ?? false;
    this.initialLeases.sendsReceipts = this.confirmsLastAttempt && hello.sendsReceipts === true;
    this.settles = this.settleQueue(identity);
    this.core.becomeOpen(identity, hello.followLeader, (cluster) =>
      encodeWorkerHelloAck({ tenant: this.tenant, workerId: this.workerId, ...cluster }),
    );
    this.seenMs = this.core.nowMs();
    this.onOpen(this);
  }

  private settleQueue(identity: Identity): SettleQueue {
    const { core } = this;
    return new SettleQueue({
      core,
      timers: this.deps.timers,
      identity,
      scheduler: this.deps.router.scheduler,
      resultBytes: this.deps.rules.payloadBytes,
      newBatch: () => {
        const { router } = this.deps;
        return router.settleBatch(this.tenant, this.workerId, undefined, identity.queues);
      },
      heartbeat: (id, token, extendMs) => {
        this.isolation.announce(id, token);
        return this.initialLeases.onHeartbeat(id, token, extendMs);
      },
      settled: (frame, results, part) => this.updateLeases(frame, results, part),
      acknowledged: (frames, sinceMs) => {
        core.acknowledged(frames, sinceMs);
        this.isolation.check();
        this.endIfDrained();
      },
    });
  }

  private handle(event: WorkerClientEvent): void {
    this.seenMs = this.core.nowMs();
    switch (event.kind) {
      case "hello":
        this.core.refreshToken(event.token);
        return;
      case "ready":
        this.receiveReady(event);
        return;
      case "receipt":
        this.initialLeases.onReceipt();
        return;
      case "start":
        this.core.write(encodeStartAck(this.initialLeases.onStart(event.count) ? event.count : 0));
        return;
      case "stop":
        this.hasStopped = true;
        this.core.end(okStatus);
        return;
      case "unset":
        this.core.end(protocolError("INVALID_ARGUMENT", "the message has no event"));
        return;
      case "malformed":
        this.core.fail(event.error);
        return;
      default: {
        const ack = this.settles?.receive(event);
        if (ack) this.core.write(ack);
      }
    }
  }

  private receiveReady(ready: ReadyEvent): void {
    // The stream is about to end, which serves as the response.
    if (this.isDraining) return;
    const error = this.validateReady(ready);
    if (error !== null) {
      this.core.endWithError(error);
      return;
    }
    const lease = this.leaseOf(ready);
    const request = this.requestOf(ready, lease);
    const queues = request.queues && this.names.acquire(request.queues);
    if (request.queues !== null && queues === null) {
      const text = "waiting Readys name too many different queues on this connection";
      this.core.endWithError(new QueueError("rate_limited", text));
      return;
    }
    const entry: PendingReady = { request: { ...request, queues }, lease, handle: null };
    this.lastQueues = queues;
    this.pending.add(entry);
    if (this.defersClaims) this.deferred.push(entry);
    else this.claim(entry);
  }

  private get defersClaims(): boolean {
    return this.core.isCongested || this.waitsForTenant || this.isolation.isActive;
  }

  private validateReady(ready: ReadyEvent): QueueError | null {
    const { identity } = this.core;
    if (identity === null || !identity.can("codeq:claim")) {
      return new QueueError("permission_denied", "the token has no scope codeq:claim");
    }
    if (!ready.queues.every(isQueueName)) {
      const text = "commands: names of 1..128 of A-Za-z0-9._:-";
      return new QueueError("invalid_argument", text, { field: "commands" });
    }
    if (ready.reportsStarts && this.pending.size > 0) {
      const text = "reports_starts: not while another Ready waits, since a Start names no batch";
      return new QueueError("invalid_argument", text, { field: "reports_starts" });
    }
    const denial = findReadyDenial(identity, ready);
    if (denial) return denial;
    if (this.pending.size < constants.grpcReadys) return null;
    const text = `over ${constants.grpcReadys} Readys wait on this stream`;
    return new QueueError("rate_limited", text);
  }

  private leaseOf({ leaseSeconds, freeSlots, reportsStarts }: ReadyEvent): RequestedLease {
    const bufferFrom = reportsStarts ? Math.max(0, freeSlots ?? 0) : undefined;
    if (leaseSeconds <= 0)
      return { fullMs: this.deps.rules.leaseMs, usesDefaultLease: true, bufferFrom };
    const seconds = clamp(leaseSeconds, constants.leaseSecondsMin, constants.leaseSecondsMax);
    return { fullMs: seconds * 1000, usesDefaultLease: false, bufferFrom };
  }

  private requestOf(ready: ReadyEvent, { fullMs, usesDefaultLease }: RequestedLease): ClaimRequest {
    const allowed = this.core.identity?.queues ?? null;
    const leaseMs = this.initialLeases.sendsReceipts ? Math.min(fullMs, initialLeaseMs) : fullMs;
    const count = clamp(ready.count, 1, constants.claimTasks);
    return {
      tenant: this.tenant,
      queues: ready.queues.length > 0 ? ready.queues : allowed === null ? null : [...allowed],
      count,
      bytesMax: this.deps.router.nodeBudget.buffers.claimGrpcBytes,
      leaseMs: this.confirmsLastAttempt ? provisionalMs(leaseMs) : leaseMs,
      usesDefaultLease,
      workerId: this.workerId,
      waitMs: Number.POSITIVE_INFINITY,
      leavesSuspects: true,
      ...(ready.freeSlots !== undefined && { freeSlots: clamp(ready.freeSlots, 0, count) }),
    };
  }

  private claim(entry: PendingReady, request = entry.request): void {
    entry.handle = this.deps.router.claim(request, (outcome) => this.claimed(entry, outcome));
  }

  private claimed(entry: PendingReady, outcome: ClaimOutcome): void {
    entry.handle = null;
    const { isolation } = this;
    if (outcome.kind === "granted" && this.isTooLarge(outcome.grants)) {
      this.releaseGrants(outcome.grants);
      this.waitsForTenant = true;
      this.deferClaims();
    } else if (outcome.kind === "granted") {
      this.removeReady(entry);
      isolation.granted(outcome.grants[0] as Grant);
      this.deliver(entry, outcome.grants, outcome.needsSlots === true);
    } else if (outcome.kind === "suspect") {
      isolation.met(outcome.location);
      this.deferred.unshift(entry);
      this.deferClaims();
    } else if (isolation.isActive) {
      isolation.missed();
      this.deferred.unshift(entry);
    } else if (outcome.kind === "failed") {
      this.removeReady(entry);
      this.failReady(outcome.error);
    } else if (entry.request.freeSlots === 0) {
      this.removeReady(entry);
      this.deliver(entry, [], true);
    } else {
      // The claim returned empty although it has no timeout, so reissue it.
      this.deferred.push(entry);
    }
    if (this.deferred.length > 0) this.flowChanged();
  }

  private isTooLarge(grants: readonly Grant[]): boolean {
    if (!this.core.flow.connection.owner.isOutputFull || this.isolation.isActive) return false;
    return payloadBytesOf(grants) > constants.grpcOutboundShare;
  }

  /** Called on every sweep. Claims again once the tenant's streams have read their output. */
  resumeClaims(): void {
    if (!this.waitsForTenant || this.core.flow.connection.owner.isOutputFull) return;
    this.waitsForTenant = false;
    this.flowChanged();
  }

  private removeReady(entry: PendingReady): void {
    this.pending.delete(entry);
    if (entry.request.queues !== null) this.names.release(entry.request.queues);
  }

  private deliver(
    { request, lease }: PendingReady,
    grants: readonly Grant[],
    needsSlots: boolean,
  ): void {
    if (!this.core.isOpen || this.isDraining) {
      this.releaseGrants(grants);
      return;
    }
    this.leavesWithLeases = false;
    this.idleChecks = 0;
    this.checksUntilNotify = constants.pausedChecks;
    const terms = this.initialLeases.deliver(grants, lease);
    const [first] = grants;
    const isSingle = request.count === 1 && request.freeSlots === undefined && first !== undefined;
    const frame = isSingle ? encodeTask(first, terms) : encodeTaskBatch(grants, needsSlots, terms);
    this.core.write(frame, grants);
    const { freeSlots } = request;
    if (freeSlots !== undefined && lease.bufferFrom === undefined && this.core.followsLeader) {
      // The claim may precede a change that has already been checked for.
      const mayPrefetch = (queue: string) => this.deps.router.mayPrefetch(this.tenant, queue);
      if (!this.buffered.add(grants, freeSlots).every(mayPrefetch)) this.recallBuffered();
    }
    if (this.core.outbound.bytes > constants.grpcOutboundBytesMax) this.deferClaims();
  }

  /**
   * Reports a failed Ready, which is dropped. A client that follows the leader keeps its stream.
   */
  private failReady(error: QueueError): void {
    if (!this.core.isOpen) return;
    this.core.sendError(error);
    const isHere = !isLeaderElsewhere(errorCodes[error.code].number);
    if (isHere || !this.core.followsLeader) this.core.end(statusOfReady(error));
    else this.leavesWithLeases = true;
  }

  /** Cancels and defers the open claims, so that no further grants arrive. */
  private deferClaims(): void {
    const waiting = new Set(this.deferred);
    for (const entry of this.pending) if (!waiting.has(entry)) this.deferred.push(entry);
    this.cancelClaims();
  }

  private cancelClaims(): void {
    for (const entry of this.pending) {
      entry.handle?.cancel();
      entry.handle = null;
    }
  }

  private flowChanged(): void {
    if (!this.core.isOpen) {
      this.cancelClaims();
      return;
    }
    if (this.core.isCongested || this.waitsForTenant || this.deferred.length === 0) return;
    if (this.isolation.isActive) {
      this.claimSuspect();
      return;
    }
    const pending = this.deferred;
    this.deferred = [];
    for (const entry of pending) this.claim(entry);
  }

  /** Claims for the Ready that met the suspect, which is the first, unless it is claiming already. */
  private claimSuspect(): void {
    const [entry] = this.deferred;
    if (entry === undefined || this.deferred.length < this.pending.size) return;
    const request = this.isolation.nextClaim(entry.request);
    if (request === null) return;
    this.deferred.shift();
    this.claim(entry, request);
  }

  /** Updates the held leases: removes those that were settled or lost, and renews the others. */
  private updateLeases(frame: SettleFrame, results: SettleResults, part: ResultRange): void {
    const { at } = part;
    for (let i = part.from; i < part.to; i++) {
      const code = results.codes[at + i] as number;
      const isGone = isLeaseGone(code);
      if (isLeaderElsewhere(code)) this.leavesWithLeases = true;
      if (code === errorCodes.permission_denied.number) this.isolation.denied();
      const isSettle = frame.kind !== "heartbeat";
      if (code !== 0 && !isGone && isSettle) continue;
      const from = frame.idFrom[i] as number;
      if (!parseTaskIdAscii(frame.buffer, from, frame.idTo[i] as number, this.scratch)) continue;
      const token = frame.leaseTokens[i] as number;
      if (isSettle || code === 0) this.isolation.confirm(this.scratch, token);
      else if (!isGone) this.isolation.announce(this.scratch, token);
      // A response about an earlier lease of the task does not end the current one.
      if ((isGone || isSettle) && token !== 0 && token !== this.held.token(this.scratch, 0))
        continue;
      if (isSettle) this.held.delete(this.scratch, 0);
      else if (isGone) this.isolation.revoke(this.scratch);
      else if (code !== 0) this.initialLeases.onHeartbeatFailed(this.scratch, token);
      else this.renew(token, results.times[at + i] as number);
    }
  }

  /**
   * A lease that was granted on another stream belongs to this one from its first heartbeat here.
   */
  private renew(token: number, untilMs: number): void {
    const { held, scratch } = this;
    if (token === 0 || token === held.token(scratch, 0)) held.extend(scratch, 0, untilMs);
    else
      held.set(scratch, 0, { token, untilMs, nowMs: Math.min(untilMs, this.deps.clock.wallMs()) });
  }

  private endIfDrained(): void {
    if (!this.isDraining || (this.held.size > 0 && !this.leavesWithLeases)) return;
    this.core.endWithError(new QueueError("draining", "the node is stopping"));
  }

  /**
   * Cancels the claims of a closed stream and releases the tasks that were not sent, or all leases
   * if the client requested that.
   */
  private onClosed(): void {
    this.cancelClaims();
    this.pending.clear();
    this.deferred = [];
    this.isolation.stop();
    for (const grants of this.core.outbound.unsent()) this.releaseGrants(grants);
    const mayRelease = this.releasesOnClose && !this.leavesWithLeases;
    if (this.hasStopped || mayRelease) this.releaseHeld();
    else this.initialLeases.onClosed();
  }

  private releaseGrants(grants: readonly Grant[]): void {
    const tasks = grants.flatMap(({ ids, count, leaseToken: token }) =>
      Array.from({ length: count }, (_, i) => ({ ids, at: i * 16, token })),
    );
    for (const { ids, at } of tasks) this.held.delete(ids, at);
    this.release(tasks);
  }

  /** Not repeated, because after an election the worker may continue them elsewhere. */
  private releaseHeld(): void {
    const newBatch = () => this.deps.router.settleBatch(this.tenant, this.workerId);
    let batch = newBatch();
    this.held.forEach((ids, at, token) => {
      batch.release(ids, at, token);
      if (batch.count < constants.sliceTasks) return;
      batch.send(() => undefined);
      batch = newBatch();
    });
    if (batch.count > 0) batch.send(() => undefined);
  }

  private release(tasks: readonly UnstartedTask[]): void {
    const { router, timers } = this.deps;
    const newBatch = () => router.settleBatch(this.tenant, this.workerId, "always");
    releaseTasks({ timers, newBatch }, tasks);
  }
}

/** Returns whether the code means that another node, or no node, leads the shard. */
function isLeaderElsewhere(code: number): boolean {
  return code === errorCodes.not_leader.number || code === errorCodes.no_leader.number;
}
