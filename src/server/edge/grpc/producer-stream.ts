/**
 * A producer stream: receives creates and sends acks.
 *
 * Single creates that arrive in the same event-loop iteration are sent to the router together. Each
 * still gets its own ack, and each batch gets its own ack batch.
 */

import {
  CreateAckWriter,
  type CreateColumns,
  encodeCreateAcks,
} from "../../../common/api/protobuf/ack-coder.ts";
import { encodeProducerHelloAck } from "../../../common/api/protobuf/control-messages.ts";
import type { CreateFrame } from "../../../common/api/protobuf/create-coder.ts";
import type { ProducerClientEvent, ProducerHello } from "../../../common/api/protobuf/events.ts";
import { present } from "../../../common/base/assert.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { errorCodes, QueueError } from "../../../common/base/errors.ts";
import type { WorkSlice } from "../../../common/base/fair-scheduler.ts";
import { inheritedAttempts } from "../../../common/base/task/queue-settings.ts";
import type { CreateBatch, CreateResults } from "../../router/router.ts";
import { findCreateDenial } from "./field-rights.ts";
import { createDraft, fillDraft, isSmall } from "./fields.ts";
import { MergedResults } from "./merged-results.ts";
import { protocolError, statusOf } from "./status.ts";
import { type StreamContext, StreamCore, type StreamDeps } from "./stream-core.ts";
import type { TenantFlow } from "./tenant-flow.ts";

/** Maximum number of single creates that are sent together. */
const mergedCreates = 256;
/**
 * Bytes of single creates above which sending is time-sliced. Hashing this much takes about 2 ms.
 */
const inlineBytes = 256 * KiB;
/** Tasks acknowledged per slice: about 100 µs. */
const sliceTasks = 256;
/** Tasks decoded per slice. One with all fields takes 100 µs on a slow machine. */
const stepReads = 16;
const runIdBytes = 16;
/** Substituted for an empty payload, because workers parse payloads as JSON. */
const nullPayload = Buffer.from("null");
/** The results of an empty batch. */
const noResults = {
  codes: new Uint8Array(0),
  ids: Buffer.alloc(0),
  duplicates: new Uint8Array(0),
  error: () => undefined,
};

/** Processes a frame in short slices. After it yields "suspend", it must arrange for `resume`. */
type FrameSlices<Result = void> = Generator<"suspend" | undefined, Result, void>;

export class ProducerHandler {
  readonly core: StreamCore<ProducerClientEvent>;
  private readonly deps: StreamDeps;
  private readonly draft = createDraft();
  private tenant = "";
  /** This iteration's single creates, and the batch that collects them. */
  private singles: CreateFrame[] = [];
  private singlesBatch: CreateBatch | null = null;
  private singlesBytes = 0;
  /** The frames that have not been sent to the router completely, in order. */
  private readonly backlog: { readonly frame: CreateFrame; readonly slices: FrameSlices }[] = [];

  constructor(deps: StreamDeps, context: StreamContext<ProducerClientEvent>) {
    this.deps = deps;
    this.core = new StreamCore("producer", deps, context);
    this.core.start((event) => this.greet(event as ProducerHello), {
      handle: (event) => this.handle(event),
      flowChanged: () => undefined,
      closed: () => undefined,
    });
  }

  /** Sends the outstanding acks and then ends the stream, because the node is stopping. */
  drain(): void {
    this.core.endWithError(new QueueError("draining", "the node is stopping"));
  }

  private get tenantFlow(): TenantFlow {
    return this.core.flow.connection.owner;
  }

  private greet(hello: ProducerHello): void {
    const identity = this.core.authenticate(hello.token);
    this.tenant = identity.tenant;
    this.core.becomeOpen(identity, hello.followLeader, (cluster) =>
      encodeProducerHelloAck({ tenant: identity.tenant, subject: identity.subject, ...cluster }),
    );
  }

  private handle(event: ProducerClientEvent): void {
    switch (event.kind) {
      case "hello":
        this.core.refreshToken(event.token);
        return;
      case "create":
        this.receiveSingle(event);
        return;
      case "create_batch":
        this.flushSingles();
        this.receiveBatch(event);
        return;
      case "unset":
        this.core.end(protocolError("INVALID_ARGUMENT", "the message has no event"));
        return;
      case "malformed":
        this.core.fail(event.error);
        return;
    }
  }

  private receiveSingle(frame: CreateFrame): void {
    const { scheduler } = this.deps.router;
    // Preserve the order: an earlier batch is still being decoded.
    if (this.backlog.length > 0 || scheduler.hasPending(this.tenant, this)) {
      this.core.received(frame);
      this.process(frame, this.sendOne(frame));
      return;
    }
    frame.next();
    if (frame.runId !== null) {
      // A run id applies to a whole batch, so this create needs its own.
      this.flushSingles();
      this.core.received(frame);
      const slice = this.sendFrame(frame, this.batchOf(frame));
      while (!slice());
      return;
    }
    this.singlesBatch ??= this.newBatch();
    this.addTask(this.singlesBatch, frame, this.deps.clock.wallMs());
    this.singles.push(frame);
    this.singlesBytes += frame.buffer.length;
    this.core.received(frame);
    if (this.singles.length === 1) this.deps.timers.soon(() => this.flushSingles());
    if (this.singles.length === mergedCreates) this.flushSingles();
  }

  /** Sends a single create that had to wait for the scheduler. */
  private *sendOne(frame: CreateFrame): FrameSlices {
    frame.next();
    const slice = this.sendFrame(frame, this.batchOf(frame));
    while (!slice()) yield;
  }

  private flushSingles(): void {
    const batch = this.singlesBatch;
    if (batch === null) return;
    const frames = this.singles;
    const bytes = this.singlesBytes;
    this.singles = [];
    this.singlesBatch = null;
    this.singlesBytes = 0;
    const sinceMs = this.core.nowMs();
    const slice = batch.sendInSlices(null, (results) => {
      for (const [i, frame] of frames.entries()) {
        this.core.write(encodeCreateAcks(frame, results, i));
      }
      this.maybeRedirect(results);
      this.core.acknowledged(frames, sinceMs);
    });
    if (bytes > inlineBytes) this.deps.router.scheduler.run(this.tenant, this, slice);
    else while (!slice());
  }

  private receiveBatch(frame: CreateFrame): void {
    if (frame.count === 0) {
      this.core.write(encodeCreateAcks(frame, noResults));
      return;
    }
    if (frame.count > constants.grpcBatchTasks) {
      const text = `a batch has at most ${constants.grpcBatchTasks} tasks`;
      this.core.end(protocolError("RESOURCE_EXHAUSTED", text));
      return;
    }
    const isNext = this.backlog.length === 0 && this.tenantFlow.hasFreeBlocks(frame.count);
    if (isSmall(frame) && isNext && this.deps.router.scheduler.canRunInline(this.tenant, this)) {
      this.receiveSmall(frame);
      return;
    }
    this.core.received(frame);
    this.process(frame, this.readBatch(frame));
  }

  private receiveSmall(frame: CreateFrame): void {
    const batch = this.newBatch();
    const nowMs = this.deps.clock.wallMs();
    while (frame.next()) this.addTask(batch, frame, nowMs);
    this.core.received(frame);
    // The limits on frames suffice for the usual single block.
    const blocks = batch.blocks > 1 ? this.tenantFlow.reserveBlocks(batch.blocks) : null;
    const slice = this.sendFrame(frame, batch, () => blocks?.reduceTo(0));
    while (!slice());
  }

  /** Processes a frame in time-sliced slices, preserving the order of the client's frames. */
  private process(frame: CreateFrame, slices: FrameSlices): void {
    if (this.backlog.push({ frame, slices }) === 1) this.resume();
  }

  private readonly resume = (): void =>
    this.deps.router.scheduler.run(this.tenant, this, () => this.slice());

  /** Returns true when the backlog is empty, or its first frame waits. */
  private slice(): boolean {
    const { frame, slices } = present(this.backlog[0], "a frame is being processed");
    try {
      const { done, value } = this.core.isClosed ? slices.return() : slices.next();
      if (!done) return value === "suspend";
    } catch (error) {
      this.core.fail(error);
      this.core.acknowledged([frame], this.core.nowMs());
    }
    this.backlog.shift();
    return this.backlog.length === 0;
  }

  /**
   * Decodes and sends a batch. If its tasks form many blocks, for example because each has its own
   * queue or key, it is sent in parts, each after the results of the previous one.
   */
  private *readBatch(frame: CreateFrame): FrameSlices {
    const blocks = this.tenantFlow.reserveBlocks(Math.min(frame.count, constants.grpcPartBlocks));
    let isSent = false;
    try {
      if (!blocks.isGranted) {
        blocks.onGranted = () => this.deps.timers.soon(this.resume);
        yield "suspend";
      }
      const batch = this.newBatch();
      const nowMs = this.deps.clock.wallMs();
      if (!(yield* this.readPart(frame, batch, nowMs)))
        return yield* this.sendParts(frame, batch, nowMs);
      blocks.reduceTo(batch.blocks);
      const slice = this.sendFrame(frame, batch, () => blocks.reduceTo(0));
      while (!slice()) yield;
      isSent = true;
    } finally {
      if (!isSent) blocks.reduceTo(0);
    }
  }

  /** Returns true at the end of the frame, and false if the batch is full. */
  private *readPart(frame: CreateFrame, batch: CreateBatch, nowMs: number): FrameSlices<boolean> {
    for (let i = 1; frame.next(); i++) {
      this.addTask(batch, frame, nowMs);
      if (batch.blocks >= constants.grpcPartBlocks) return false;
      if (i % stepReads === 0) yield;
    }
    return true;
  }

  private *sendParts(frame: CreateFrame, first: CreateBatch, nowMs: number): FrameSlices {
    const sinceMs = this.core.nowMs();
    // A malformed task or a run id, which may come last, rejects the whole frame.
    const rewind = frame.mark();
    for (let i = 1; frame.next(); i++) if (i % stepReads === 0) yield;
    rewind();
    const merged = new MergedResults(frame.count);
    let batch =
      frame.runId === null ? first : this.rejectedBatch(frame, "at most 256 tasks of one queue");
    for (;;) {
      const results = yield* this.sendPart(batch);
      for (let at = 0; at < results.count; at += sliceTasks) {
        merged.append(results, at, Math.min(at + sliceTasks, results.count));
        yield;
      }
      if (merged.length === frame.count) return this.acknowledge(frame, merged, sinceMs);
      batch = batch.nextPart();
      yield* this.readPart(frame, batch, nowMs);
    }
  }

  private *sendPart(batch: CreateBatch): FrameSlices<CreateResults> {
    const part = { results: null as CreateResults | null, isSuspended: false };
    const slice = batch.sendInSlices(null, (results) => {
      part.results = results;
      if (part.isSuspended) this.deps.timers.soon(this.resume);
    });
    while (!slice()) yield;
    part.isSuspended = part.results === null;
    if (part.isSuspended) yield "suspend";
    return present(part.results, "the results resume the frame");
  }

  private newBatch(): CreateBatch {
    return this.deps.router.createBatch(this.tenant, "ifLeading", this.core.identity?.queues);
  }

  /** Returns a batch with only the task at the frame's cursor. */
  private batchOf(frame: CreateFrame): CreateBatch {
    const batch = this.newBatch();
    this.addTask(batch, frame, this.deps.clock.wallMs());
    return batch;
  }

  private addTask(batch: CreateBatch, frame: CreateFrame, nowMs: number): void {
    const identity = present(this.core.identity, "the stream is authenticated");
    const error =
      fillDraft(this.draft, frame, this.deps.rules, nowMs) ?? findCreateDenial(identity, frame);
    const { buffer, payloadFrom, payloadTo } = frame;
    if (frame.maxAttempts <= 0) {
      const given = Math.min(frame.defaultMaxAttempts, constants.maxAttemptsMax);
      this.draft.maxAttempts = inheritedAttempts(given > 0 ? given : this.deps.rules.maxAttempts);
    }
    if (error !== null) batch.addRejected(error);
    else if (payloadFrom < payloadTo) batch.add(this.draft, buffer, payloadFrom, payloadTo);
    else batch.add(this.draft, nullPayload, 0, nullPayload.length);
  }

  private sendFrame(frame: CreateFrame, batch: CreateBatch, onResults?: () => void): WorkSlice {
    const sinceMs = this.core.nowMs();
    const isInvalid = frame.runId !== null && frame.runId.length !== runIdBytes;
    const checked = isInvalid ? this.rejectedBatch(frame, `${runIdBytes} bytes`) : batch;
    return checked.sendInSlices(isInvalid ? null : frame.runId, (results) => {
      onResults?.();
      this.acknowledge(frame, results, sinceMs);
    });
  }

  private acknowledge(frame: CreateFrame, results: CreateColumns, sinceMs: number): void {
    const acks = new CreateAckWriter(frame, results);
    const slice = (): boolean => {
      const isDone = acks.write(sliceTasks);
      if (isDone || acks.isFull) this.core.write(acks.take());
      if (!isDone) return false;
      this.maybeRedirect(results);
      this.core.acknowledged([frame], sinceMs);
      return true;
    };
    // Most batches finish in one slice and need no scheduling.
    if (!slice()) this.deps.router.scheduler.run(this.tenant, results, slice);
  }

  private rejectedBatch(frame: CreateFrame, rule: string): CreateBatch {
    const batch = this.newBatch();
    const error = new QueueError("invalid_argument", `run_id: ${rule}`, { field: "run_id" });
    for (let i = 0; i < frame.count; i++) batch.addRejected(error);
    return batch;
  }

  /**
   * Redirects the client if this node leads no shard, since it would only get errors here. A node
   * that still leads other shards keeps its streams during a leadership transfer.
   */
  private maybeRedirect(results: CreateColumns): void {
    const at = results.codes.indexOf(errorCodes.not_leader.number);
    const error = at < 0 ? undefined : results.error(at);
    if (error === undefined || !this.core.isOpen || this.deps.router.health().isLeader) return;
    this.core.sendError(error);
    if (!this.core.followsLeader) this.core.end(statusOf(error));
  }
}
