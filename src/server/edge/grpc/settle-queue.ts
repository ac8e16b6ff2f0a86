/**
 * Passes the settles and heartbeats of one worker stream to the router. Single ones that arrive in
 * the same event-loop iteration are sent together, and every frame gets its own ack.
 */
import { encodeSettleAcks, SettleAckWriter } from "../../../common/api/protobuf/ack-coder.ts";
import type { WorkerClientEvent } from "../../../common/api/protobuf/events.ts";
import type { SettleFrame, SettleFrameKind } from "../../../common/api/protobuf/settle-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Timers } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { FairScheduler } from "../../../common/base/fair-scheduler.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import type { Identity, Scope } from "../../auth/authenticator.ts";
import type { SettleBatch, SettleResults } from "../../router/router.ts";
import { isSmall } from "./fields.ts";
import type { StreamCore } from "./stream-core.ts";

const scopes: Readonly<Record<SettleFrameKind, Scope>> = {
  result: "codeq:result",
  result_batch: "codeq:result",
  nack: "codeq:nack",
  heartbeat: "codeq:heartbeat",
  abandon: "codeq:abandon",
  // It only undoes a claim, as the end of a stream does.
  release: "codeq:claim",
};

/** Maximum number of single settles that are sent together. */
const mergedSettles = 256;
/** Batch items that one step decodes or acknowledges. */
const stepItems = 256;

/** Items from..to of a frame whose first item has index `at` in the results. */
export interface ResultRange {
  readonly at: number;
  readonly from: number;
  readonly to: number;
}

export interface SettleQueueDeps {
  readonly core: StreamCore<WorkerClientEvent>;
  readonly timers: Timers;
  readonly identity: Identity;
  readonly scheduler: FairScheduler;
  /** Maximum size of a result. */
  readonly resultBytes: number;
  newBatch(): SettleBatch;
  /** Reports that a heartbeat is submitted, and returns its length in ms. */
  heartbeat(id: Uint8Array, token: number, extendMs: number): number;
  /** Reports the results of some of a frame's items. */
  settled(frame: SettleFrame, results: SettleResults, part: ResultRange): void;
  /** All frames of the batch sent at `sinceMs` have been acknowledged. */
  acknowledged(frames: readonly SettleFrame[], sinceMs: number): void;
}

const noResults = {
  codes: new Uint8Array(0),
  times: new Float64Array(0),
  endings: new Uint8Array(0),
  error: () => undefined,
};

export class SettleQueue {
  private readonly deps: SettleQueueDeps;
  /** This iteration's single settles, in order, and the batch that collects them. */
  private singles: SettleFrame[] = [];
  private singlesBatch: SettleBatch | null = null;

  constructor(deps: SettleQueueDeps) {
    this.deps = deps;
  }

  /** Whether frames wait to be decoded. */
  get hasUnread(): boolean {
    return this.deps.scheduler.hasPending(this.deps.identity.tenant, this);
  }

  /**
   * Accepts a frame. Returns the ack for an empty batch; other frames are acknowledged later.
   * @throws DecodeError if the frame is malformed; none of its items is then settled
   */
  receive(frame: SettleFrame): Buffer | null {
    if (frame.kind === "result_batch") return this.receiveBatch(frame);
    if (this.hasUnread) {
      // Preserve the order: an earlier batch is still being decoded.
      this.deps.core.received(frame);
      const batch = this.deps.newBatch();
      this.run(() => this.readSome(batch, frame));
      return null;
    }
    frame.next();
    if (this.singlesBatch === null) {
      this.singlesBatch = this.deps.newBatch();
      this.deps.timers.soon(() => this.flushSingles());
    }
    this.add(this.singlesBatch, frame);
    this.singles.push(frame);
    this.deps.core.received(frame);
    if (this.singles.length === mergedSettles) this.flushSingles();
    return null;
  }

  private receiveBatch(frame: SettleFrame): Buffer | null {
    if (frame.count === 0) return encodeSettleAcks(frame, noResults);
    this.flushSingles();
    this.deps.core.received(frame);
    const batch = this.deps.newBatch();
    if (isSmall(frame) && this.deps.scheduler.canRunInline(this.deps.identity.tenant, this)) {
      while (!this.readSome(batch, frame));
    } else this.run(() => this.readSome(batch, frame));
    return null;
  }

  private run(step: () => boolean): void {
    this.deps.scheduler.run(this.deps.identity.tenant, this, step);
  }

  /** @returns whether the whole frame has been decoded and its batch sent */
  private readSome(batch: SettleBatch, frame: SettleFrame): boolean {
    try {
      for (let i = 0; i < stepItems; i++) {
        if (frame.next()) {
          this.add(batch, frame);
          continue;
        }
        this.send(batch, [frame]);
        return true;
      }
      return false;
    } catch (error) {
      this.deps.core.fail(error);
      this.deps.acknowledged([frame], this.deps.core.nowMs());
      return true;
    }
  }

  private add(batch: SettleBatch, frame: SettleFrame): void {
    const scope = scopes[frame.kind];
    const error = this.deps.identity.can(scope)
      ? addItem(batch, frame, this.deps)
      : new QueueError("permission_denied", `the token has no scope ${scope}`);
    if (error !== null) batch.addRejected(error);
  }

  private flushSingles(): void {
    const { singlesBatch, singles } = this;
    if (singlesBatch === null) return;
    this.singlesBatch = null;
    this.singles = [];
    this.send(singlesBatch, singles);
  }

  private send(batch: SettleBatch, frames: readonly SettleFrame[]): void {
    const sinceMs = this.deps.core.nowMs();
    batch.send((results) => {
      const [first] = frames as [SettleFrame];
      if (first.count > stepItems) {
        this.acknowledgeLarge(first, results, sinceMs);
        return;
      }
      let at = 0;
      for (const frame of frames) {
        this.deps.settled(frame, results, { at, from: 0, to: frame.count });
        this.deps.core.write(encodeSettleAcks(frame, results, at));
        at += frame.count;
      }
      this.deps.acknowledged(frames, sinceMs);
    });
  }

  /** Acknowledges a large frame in steps. Such a frame is always alone in its batch. */
  private acknowledgeLarge(frame: SettleFrame, results: SettleResults, sinceMs: number): void {
    const acks = new SettleAckWriter(frame, results);
    let from = 0;
    this.deps.scheduler.run(this.deps.identity.tenant, results, () => {
      const to = Math.min(frame.count, from + stepItems);
      this.deps.settled(frame, results, { at: 0, from, to });
      from = to;
      const isDone = acks.write(stepItems);
      if (isDone || acks.isFull) this.deps.core.write(acks.take());
      if (!isDone) return false;
      this.deps.acknowledged([frame], sinceMs);
      return true;
    });
  }
}

/** Preallocated, because a batch can hold half a million items that fail for the same reason. */
const noSuchTask = new QueueError("not_found", "task_id: no such task");
const noSuchStatus = new QueueError("invalid_argument", "status: COMPLETED or FAILED", {
  field: "status",
});

/** @returns the validation error, or null if the item was added */
function addItem(batch: SettleBatch, frame: SettleFrame, deps: SettleQueueDeps): QueueError | null {
  if (!frame.hasId) return noSuchTask;
  if (!Number.isSafeInteger(frame.leaseToken)) {
    return new QueueError("lease_lost", "lease_token: no such lease");
  }
  switch (frame.kind) {
    case "result":
    case "result_batch":
      return addResult(batch, frame, deps.resultBytes);
    case "nack":
      return addNack(batch, frame);
    case "heartbeat": {
      const seconds = Math.min(Math.max(frame.seconds, 0), constants.leaseSecondsMax);
      const note = frame.takeProgress();
      if (note !== null) batch.nextProgress(note);
      const extendMs = deps.heartbeat(frame.id, frame.leaseToken, seconds * 1000);
      batch.heartbeat(frame.id, 0, frame.leaseToken, extendMs);
      return null;
    }
    case "abandon":
      batch.abandon(frame.id, 0, frame.leaseToken);
      return null;
    case "release":
      batch.release(frame.id, 0, frame.leaseToken);
      return null;
  }
}

function addResult(batch: SettleBatch, frame: SettleFrame, resultBytes: number): QueueError | null {
  const { buffer, resultFrom, resultTo, textFrom, textTo } = frame;
  const error =
    checkSize("result_json", resultTo - resultFrom, resultBytes) ??
    checkSize("error", textTo - textFrom, constants.errorBytes);
  if (error !== null) return error;
  const result = resultTo > resultFrom ? buffer.subarray(resultFrom, resultTo) : null;
  batch.nextCost(Math.min(frame.cost, taskFields.cost.maximum));
  switch (frame.status) {
    case "COMPLETED":
      batch.complete(frame.id, 0, frame.leaseToken, result);
      return null;
    case "FAILED":
      if (frame.exception !== null) batch.nextException(frame.exception);
      batch.fail(frame.id, 0, frame.leaseToken, buffer.subarray(textFrom, textTo), result);
      return null;
    case "other":
      return noSuchStatus;
  }
}

function checkSize(field: string, bytes: number, bytesMax: number): QueueError | null {
  if (bytes <= bytesMax) return null;
  const message = `${field}: ${bytes} bytes, over ${bytesMax} bytes`;
  return new QueueError("payload_too_large", message, { field });
}

function addNack(batch: SettleBatch, frame: SettleFrame): QueueError | null {
  const isOutOfRange = frame.seconds < 0 || frame.seconds > constants.delaySecondsMax;
  if (isOutOfRange && !frame.immediate) {
    const text = `delay_seconds: 0 to ${constants.delaySecondsMax}`;
    return new QueueError("invalid_argument", text, { field: "delay_seconds" });
  }
  const byPolicy = frame.seconds === 0 ? -1 : frame.seconds * 1000;
  const delayMs = frame.immediate ? 0 : byPolicy;
  const reason = frame.buffer.toString("utf8", frame.textFrom, reasonEnd(frame));
  if (frame.postpone) {
    if (delayMs < 0) {
      const text = "delay_seconds: 1 or more, or immediate, is needed to postpone a task";
      return new QueueError("invalid_argument", text, { field: "delay_seconds" });
    }
    batch.postpone(frame.id, 0, frame.leaseToken, delayMs, reason);
    return null;
  }
  if (frame.exception !== null) batch.nextException(frame.exception);
  batch.nack(frame.id, 0, frame.leaseToken, delayMs, reason);
  return null;
}

/** Truncates an overlong reason at a character boundary, rather than failing the nack. */
function reasonEnd(frame: SettleFrame): number {
  let end = Math.min(frame.textTo, frame.textFrom + constants.reasonBytes);
  if (end === frame.textTo) return end;
  while (((frame.buffer[end] as number) & 0xc0) === 0x80) end--;
  return end;
}
