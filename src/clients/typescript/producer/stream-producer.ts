/**
 * The producer for one cluster: a Promise per call on top of a stream of frames.
 *
 * Tasks enqueued in one event-loop iteration, or while the window is full, are batched into the
 * next frame. There is no linger timer.
 */

import type { CreateAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import { present } from "../../../common/base/assert.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { keepsExisting } from "../../../common/base/task/unique.ts";
import { checkList } from "../check-options.ts";
import { Emitter } from "../emitter.ts";
import { describeThrown } from "../error-text.ts";
import { errorOfAck, invalidArgument, producerClosed, QuorumQError } from "../errors.ts";
import type { ConnectionEvents } from "../events.ts";
import { type ClientLogger, silentLogger, warnVisibly } from "../logger.ts";
import { asAmbiguous, defaultCallTimeoutMs, errorAfterDoubt } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import { ClientTracer } from "../tracing.ts";
import {
  CallPart,
  type CreateCall,
  CreateMany,
  CreateOne,
  type Enqueued,
  type EnqueueOutcome,
  PendingCalls,
  type PendingFrame,
  WaitingParts,
} from "./create-call.ts";
import type { Failures, FrameOutcome, OpenTasks } from "./create-frame.ts";
import {
  type EncodedOptions,
  type EnqueueItem,
  encodePayload,
  itemOptionNames,
  keyedGroup,
  type TaskOptions,
  uniqueGroup,
} from "./create-input.ts";
import type { EnqueueCallOptions, ProducerDeps, TaskProducer } from "./options.ts";
import { orderKeysOf, ReturnedParts } from "./returned-parts.ts";
import { type SendSpan, SendSpans } from "./spans.ts";
import type { TaskStream, TaskStreamEvents } from "./task-stream.ts";

/** Maximum number of queues whose default options are cached. */
const plainOptionsMax = 1000;
/**
 * How long an expired call waits for the deadlines of the other calls in its frames, in ms. If all
 * fail together, the frames are abandoned, and each call certainly had no effect.
 */
const jointExpiryMs = 100;

export class StreamProducer extends Emitter<ConnectionEvents> implements TaskProducer {
  private readonly effects: ClientEffects;
  private readonly logger: ClientLogger;
  private readonly stream: TaskStream;
  private readonly timeoutMs: number;
  private readonly spans: SendSpans | null;
  private readonly calls = new PendingCalls();
  private readonly waiting = new WaitingParts();
  private readonly returned: ReturnedParts;
  /** Encoded default options, by queue. */
  private readonly plainOptions = new Map<string, EncodedOptions>();
  /** The encoded default options of definitions. */
  private readonly constantOptions = new WeakMap<TaskOptions, EncodedOptions>();
  private isPumpDue = false;
  /** One timer for all calls, which fires at or before the earliest deadline. */
  private deadline: { readonly atMs: number; readonly timer: TimerHandle } | null = null;
  private closing: Promise<void> | null = null;
  private readonly idleWaiters: (() => void)[] = [];

  /** Callers of `ready` that wait for capacity. */
  private capacityWaiters: {
    readonly resolve: () => void;
    readonly reject: (e: unknown) => void;
  }[] = [];

  constructor(deps: ProducerDeps, openStream: (events: TaskStreamEvents) => TaskStream) {
    super();
    const { effects, tracing } = deps;
    this.effects = effects;
    this.spans = tracing ? new SendSpans(new ClientTracer(tracing), effects.timers) : null;
    this.logger = deps.logger ?? silentLogger;
    this.timeoutMs = deps.timeoutMs ?? defaultCallTimeoutMs;
    this.returned = new ReturnedParts(effects, this.waiting, () => this.schedulePump());
    this.stream = openStream({
      opened: ({ nodeId }) => this.emit("connected", { nodeId }),
      cluster: (nodes) => this.emit("cluster", { nodes }),
      lost: (error) => this.emit("disconnected", { error }),
      outage: (error) => this.reportOutage(error),
      wake: () => this.calls.size > 0 && this.schedulePump(),
    });
  }

  enqueueAs<Value>(
    convert: (task: Enqueued) => Value,
    queue: string,
    payload: unknown,
    options?: EnqueueCallOptions,
    isConstant = false,
  ): Promise<Value> {
    // Keep allocations low: applications make one such call per task.
    return new Promise((resolve, reject) => {
      const span = this.spans?.join(queue) ?? null;
      const isCached = span === null && (isConstant || !options);
      const encoded = isCached ? this.cached(queue, options) : this.encode(queue, options, span);
      const call = new CreateOne(this.admit(1, options?.timeoutMs), convert, resolve, reject);
      const bytes = encodePayload(payload);
      this.queuePart(new CallPart(call, encoded, [bytes], 0, bytes !== payload));
      if (span) this.spans?.track(call, span, 1);
      this.track(call);
    });
  }

  async enqueueBatch(
    items: readonly EnqueueItem[],
    options: Pick<EnqueueCallOptions, "timeoutMs"> = {},
  ): Promise<readonly EnqueueOutcome[]> {
    checkList("items", items);
    const [first] = items;
    const queue = items.every((item) => item.queue === first?.queue) ? (first?.queue ?? "") : "";
    const count = items.length;
    return new Promise((resolve, reject) => {
      const call = new CreateMany(count, this.admit(count, options.timeoutMs), resolve, reject);
      const span = this.spans?.join(queue) ?? null;
      // Validate all tasks before queueing the first.
      const parts: CallPart[] = [];
      // Consecutive tasks with equal options share one part, and one encoding of those options.
      for (let from = 0, to = 1; from < items.length; from = to++) {
        const item = items[from] as EnqueueItem;
        while (to < items.length && haveSameOptions(item, items[to] as EnqueueItem)) to++;
        const encoded = this.encode(item.queue, item, span, itemOptionNames);
        const payloads = items.slice(from, to).map(({ payload }) => encodePayload(payload));
        const isJson = payloads.every((bytes, i) => bytes !== items[from + i]?.payload);
        parts.push(new CallPart(call, encoded, payloads, from, isJson));
      }
      if (count === 0) return resolve([]);
      if (span) this.spans?.track(call, span, count);
      for (const part of parts) this.queuePart(part);
      this.track(call);
    });
  }

  ready(): Promise<void> {
    if (this.closing !== null) return Promise.reject(producerClosed());
    if (this.hasCapacity()) return Promise.resolve();
    return new Promise((resolve, reject) => {
      this.capacityWaiters.push({ resolve, reject });
    });
  }

  idle(): Promise<void> {
    if (this.calls.size === 0) return Promise.resolve();
    return new Promise((resolve) => this.idleWaiters.push(resolve));
  }

  close(): Promise<void> {
    for (const { reject } of this.capacityWaiters.splice(0)) reject(producerClosed());
    this.closing ??= this.idle().then(() => this.stream.close());
    return this.closing;
  }

  /**
   * Fails with `timeout` the calls that certainly had no effect, so that they can be retried on
   * another cluster. Calls with idempotency or unique keys stay, because an earlier call may have created
   * their tasks here.
   */
  withdrawCalls(): void {
    const calls = new Set(this.calls.all().filter((call) => !call.isKeyed && !mayHaveEffect(call)));
    // A call that stays keeps its frames, and thus the other calls in them.
    for (let size = -1; size !== calls.size;) {
      size = calls.size;
      for (const call of calls)
        if (call.frames.some((frame) => isResentWithout(calls, frame))) calls.delete(call);
    }
    for (const call of calls) this.failCall(call, timeoutOf(call, this.stream.lastError, false));
    this.schedulePump();
  }

  private reportOutage(error: QuorumQError): void {
    this.emit("waiting", { error });
    const hasListener = this.has("waiting") || this.has("disconnected");
    warnVisibly(this.logger, error.message, hasListener);
  }

  /** @param span - the call's span, or null if tracing is off */
  private encode(
    queue: string,
    options: TaskOptions | undefined,
    span: SendSpan | null,
    known?: ReadonlySet<string>,
  ): EncodedOptions {
    if (span === null) return this.stream.encodeOptions(queue, options ?? {}, known);
    if (options) return this.stream.encodeOptions(queue, span.optionsOf(options), known);
    span.plain ??= this.stream.encodeOptions(queue, span.fields);
    return span.plain;
  }

  /** @param options - they must never change */
  private cached(queue: string, options: TaskOptions | undefined): EncodedOptions {
    if (!options) return this.plain(queue);
    const known = this.constantOptions.get(options);
    if (known?.task.shared.queue === queue) return known;
    const encoded = this.stream.encodeOptions(queue, options);
    // A fractional delay is encoded as a time, which differs for each task.
    if (encoded.task.shared.runAtMs === undefined) this.constantOptions.set(options, encoded);
    return encoded;
  }

  /** Returns the encoded options for a call that passes none. */
  private plain(queue: string): EncodedOptions {
    const known = this.plainOptions.get(queue);
    if (known !== undefined) return known;
    const encoded = this.stream.encodeOptions(queue, {});
    if (this.plainOptions.size >= plainOptionsMax) this.plainOptions.clear();
    this.plainOptions.set(queue, encoded);
    return encoded;
  }

  /**
   * Admits a call for `count` tasks and returns its deadline.
   * @throws QuorumQError closed, invalid_argument or overloaded
   */
  private admit(count: number, givenMs: number | undefined): number {
    const timeoutMs = givenMs ?? this.timeoutMs;
    if (this.closing !== null) throw producerClosed();
    if (!(timeoutMs >= 0)) throw invalidArgument("timeoutMs: must be 0 or more");
    const { waiting } = this;
    const isFull = waiting.tasks > 0 && waiting.tasks + count > constants.clientWaitingTasks;
    if (isFull || waiting.bytes > constants.clientWaitingBytes) {
      throw new QuorumQError("overloaded", `${waiting.tasks} tasks are queued in this producer`);
    }
    return this.effects.clock.monotonicMs() + timeoutMs;
  }

  private queuePart(part: CallPart): void {
    const { group } = part.options;
    if (group === keyedGroup || group === uniqueGroup) part.call.isKeyed = true;
    this.waiting.add(part);
  }

  private track(call: CreateCall): void {
    this.calls.add(call);
    this.watchDeadline(call.deadlineMs);
    this.schedulePump();
  }

  /** Defers sending to the end of this event-loop iteration, so that its tasks share frames. */
  private schedulePump(): void {
    if (this.isPumpDue) return;
    this.isPumpDue = true;
    this.effects.timers.soon(() => {
      this.isPumpDue = false;
      this.pump();
    });
  }

  private pump(): void {
    this.stream.combine(() => {
      while (this.stream.hasCapacity) {
        const frame = this.waiting.take(this.stream.shardCount);
        if (frame === null) break;
        this.sendFrame(frame);
      }
    });
    if (this.capacityWaiters.length === 0 || !this.hasCapacity()) return;
    // Wake waiters in batches, because their tasks are counted only after they have run.
    for (const { resolve } of this.capacityWaiters.splice(0, constants.blockTasks)) resolve();
    if (this.capacityWaiters.length > 0) this.schedulePump();
  }

  /** Compares with half the limit, to leave capacity for all the waiters that are woken. */
  private hasCapacity(): boolean {
    const { tasks, bytes } = this.waiting;
    return tasks < constants.clientWaitingTasks / 2 && bytes < constants.clientWaitingBytes / 2;
  }

  private sendFrame(frame: PendingFrame): void {
    try {
      frame.sent = this.stream.send(frame.parts, (outcome) => this.onOutcome(frame, outcome));
    } catch (error) {
      if (!(error instanceof QuorumQError)) throw error;
      this.waiting.frameEnded(frame);
      this.rejectFrame(frame, error);
    }
  }

  private onOutcome(frame: PendingFrame, outcome: FrameOutcome): void {
    this.waiting.frameEnded(frame);
    switch (outcome.kind) {
      case "acked":
        this.acked(frame, outcome.acks, outcome.first, outcome.open);
        break;
      case "failed":
        this.rejectFrame(frame, outcome.error);
        break;
      case "refused":
        for (const call of this.calls.all()) {
          this.failCall(call, mayHaveEffect(call) ? asAmbiguous(outcome.error) : outcome.error);
        }
        break;
    }
    this.schedulePump();
  }

  private acked(
    frame: PendingFrame,
    encoded: { decode(): CreateAcks },
    first: number,
    open?: OpenTasks,
  ): void {
    let acks: CreateAcks;
    try {
      acks = encoded.decode();
    } catch (cause) {
      const text = `the server's ack cannot be decoded: ${describeThrown(cause)}`;
      this.rejectFrame(frame, new QuorumQError("unknown_outcome", text, { cause }));
      return;
    }
    const { taskIds, duplicates, outcomes, failures } = acks;
    let at = first;
    for (const part of frame.parts) {
      const { call, count, index } = part;
      for (let i = 0; i < count; i++, at++) {
        if (call.isFinished || open?.isOpen[at - first]) continue;
        const failure = failures[at];
        // Without the user's key, a duplicate can only be the SDK's own earlier attempt.
        const outcome = outcomes[at];
        const duplicate = frame.isKeyed ? duplicates[at] === 1 : keepsExisting(outcome);
        const taskId = taskIds[at] ?? "";
        const isLast = failure
          ? this.rejectTask(call, index + i, errorOfTask(frame, errorOfAck(failure)))
          : call.created(index + i, taskId, duplicate, outcome);
        if (isLast) this.forgetCall(call, taskId);
      }
      if (!open?.isKept) detachFrame(call, frame);
    }
    if (open) this.repeatLater(frame, open, failures.slice(first));
  }

  private repeatLater(
    frame: PendingFrame,
    { isOpen, isKept }: OpenTasks,
    failures: Failures,
  ): void {
    if (isKept) {
      this.keep(frame, isOpen);
      return;
    }
    const parts = openParts(frame.parts, isOpen).filter(isAwaited);
    const error = errorOfAck(present(failures[isOpen.indexOf(true)], "an open task has failed"));
    // The tasks of a shard that stays down must leave room for those of the others.
    const isFull = !this.hasCapacity();
    const isDropped = ({ refusals }: CallPart) =>
      isFull && refusals >= constants.clientNoLeaderAttempts;
    this.rejectParts(parts.filter(isDropped), error);
    const repeated = parts.filter((part) => !isDropped(part));
    for (const { call } of repeated) call.refusal = error;
    if (repeated.length > 0) this.returned.add(repeated);
  }

  /**
   * Stalls the keys of a kept frame's open tasks, or abandons it if no call waits for them. The frame
   * also repeats the tasks of calls that have timed out, which later tasks of their keys must not overtake.
   */
  private keep(frame: PendingFrame, isOpen: readonly boolean[]): void {
    // A task that was acknowledged once is stored, whatever a later attempt finds.
    frame.isOpen = frame.isOpen?.map((was, i) => was && isOpen[i] === true) ?? isOpen;
    const parts = openParts(frame.parts, frame.isOpen);
    if (!parts.some(isAwaited)) {
      frame.sent?.forget();
      return;
    }
    frame.stalledKeys = orderKeysOf(parts);
    this.waiting.stall(frame.stalledKeys);
  }

  private rejectTask(call: CreateCall, index: number, error: QuorumQError): boolean {
    this.spans?.failed(call, error);
    return call.rejected(index, error);
  }

  private rejectFrame(frame: PendingFrame, error: QuorumQError): void {
    this.rejectParts(frame.parts, error);
    for (const { call } of frame.parts) detachFrame(call, frame);
  }

  private rejectParts(parts: readonly CallPart[], error: QuorumQError): void {
    for (const { call, count, index } of parts) {
      for (let i = 0; i < count && !call.isFinished; i++) {
        if (this.rejectTask(call, index + i, error)) this.forgetCall(call);
      }
    }
  }

  private failCall(call: CreateCall, error: QuorumQError): void {
    call.fail(error);
    this.abandonCall(call, error);
  }

  /** Times out a call. If some of its tasks have an outcome, each of the others gets its own. */
  private expireCall(call: CreateCall, expired: ReadonlySet<CreateCall>): void {
    const doubtful = call.frames.filter(
      (one) => one.sent?.mayHaveHappened || isResentWithout(expired, one),
    );
    const errorOf = (isInDoubt: boolean) => timeoutOf(call, this.stream.lastError, isInDoubt);
    const error = errorOf(doubtful.length > 0);
    if (call.hasOutcomes) {
      for (const { call: owner, index, count } of doubtful.flatMap(({ parts }) => parts)) {
        for (let i = 0; owner === call && i < count; i++) call.rejected(index + i, error);
      }
    }
    call.rejectRest(call.hasOutcomes ? errorOf(false) : error);
    this.abandonCall(call, error);
  }

  private abandonCall(call: CreateCall, error: QuorumQError): void {
    this.spans?.failed(call, error);
    this.waiting.release(call);
    for (const frame of call.frames) {
      if (!frame.parts.every((part) => part.call.isFinished)) continue;
      frame.sent?.forget();
      this.waiting.frameEnded(frame);
    }
    this.forgetCall(call);
  }

  /** @param taskId - the id of the call's last task, or "" if unknown */
  private forgetCall(call: CreateCall, taskId = ""): void {
    this.calls.delete(call);
    this.spans?.finished(call, taskId);
    if (this.calls.size > 0) return;
    // The timer would keep the process alive.
    this.deadline?.timer.cancel();
    this.deadline = null;
    this.returned.flush();
    for (const resolve of this.idleWaiters.splice(0)) resolve();
  }

  private watchDeadline(atMs: number): void {
    if (this.deadline !== null && this.deadline.atMs <= atMs) return;
    this.deadline?.timer.cancel();
    const delay = atMs - this.effects.clock.monotonicMs();
    this.deadline = { atMs, timer: this.effects.timers.after(delay, () => this.expire()) };
  }

  /**
   * Fails the calls whose deadline has passed, and sets the timer for the earliest remaining one.
   */
  private expire(): void {
    this.deadline = null;
    const nowMs = this.effects.clock.monotonicMs();
    let earliest = Number.POSITIVE_INFINITY;
    const expired = new Set<CreateCall>();
    for (const call of this.calls.all()) {
      const dueMs = call.deadlineMs > nowMs ? call.deadlineMs : expiryOf(call);
      if (dueMs > nowMs) earliest = Math.min(earliest, dueMs);
      else expired.add(call);
    }
    let isStalled = false;
    for (const call of expired) {
      const cutoffMs = nowMs - constants.clientAckMs;
      isStalled ||= call.frames.some(({ sent }) => (sent?.unansweredSinceMs ?? nowMs) < cutoffMs);
      this.expireCall(call, expired);
    }
    if (this.calls.size > 0) this.watchDeadline(earliest);
    // A stream without an ack for this long is presumed dead, so its frames are resent on a new
    // one.
    if (isStalled)
      this.stream.restart(new QuorumQError("timeout", "no ack before a call timed out"));
    this.schedulePump();
  }
}

function haveSameOptions(one: EnqueueItem, other: EnqueueItem): boolean {
  let name: keyof EnqueueItem;
  for (name in one) if (name !== "payload" && one[name] !== other[name]) return false;
  for (name in other) if (!(name in one)) return false;
  // The properties of a class may not be enumerable.
  return Object.getPrototypeOf(other) === Object.prototype;
}

/** Detaches an acknowledged frame from a call. A finished call no longer tracks its frames. */
function detachFrame(call: CreateCall, frame: PendingFrame): void {
  if (!call.isFinished) call.frames = call.frames.filter((other) => other !== frame);
}

function errorOfTask({ sent }: PendingFrame, error: QuorumQError): QuorumQError {
  return sent?.mayHaveHappened ? errorAfterDoubt(error) : error;
}

function mayHaveEffect({ hasOutcomes, frames }: CreateCall): boolean {
  return hasOutcomes || frames.some(({ sent }) => sent?.mayHaveHappened);
}

/** Returns whether another call still needs the frame when `ending` have failed. */
function isResentWithout(ending: ReadonlySet<CreateCall>, { parts }: PendingFrame): boolean {
  return parts.some(({ call }) => !call.isFinished && !ending.has(call));
}

function isAwaited({ call }: CallPart): boolean {
  return !call.isFinished;
}

/** Returns a new part for each range of open tasks. */
function openParts(parts: readonly CallPart[], isOpen: readonly boolean[]): CallPart[] {
  const found: CallPart[] = [];
  let at = 0;
  for (const part of parts) {
    for (let from = 0, to = 0; from < part.count; from = ++to) {
      while (to < part.count && isOpen[at + to]) to++;
      if (to > from) found.push(part.repeat(from, to));
    }
    at += part.count;
  }
  return found;
}

/** Returns when a call fails: at its deadline, or with the calls of its frames if they soon do. */
function expiryOf({ deadlineMs, frames }: CreateCall): number {
  let lastMs = deadlineMs;
  for (const { parts } of frames) {
    for (const { call } of parts) if (!call.isFinished) lastMs = Math.max(lastMs, call.deadlineMs);
  }
  return lastMs - deadlineMs <= jointExpiryMs ? lastMs : deadlineMs;
}

/** @param lastError - the failing addresses and their reasons */
function timeoutOf(call: CreateCall, lastError: string, isInDoubt: boolean): QuorumQError {
  const why = lastError === "" ? "" : `: ${lastError}`;
  let cause: QuorumQError | undefined;
  for (const { sent } of call.frames) cause ??= sent?.refusal ?? undefined;
  cause ??= call.refusal;
  const reason = cause === undefined ? why : `: ${cause.message}`;
  if (isInDoubt) {
    const text = `no response in time, the request may have taken effect${why || reason}`;
    return new QuorumQError("unknown_outcome", text, { cause });
  }
  return new QuorumQError("timeout", `timed out with no effect${reason}`, { cause });
}
