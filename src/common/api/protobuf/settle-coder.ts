/**
 * The `result`, `result_batch`, `nack`, `heartbeat` and `abandon` events of the worker stream,
 * which clients write and servers read. As in create-coder.ts, a received frame acts as its own
 * cursor.
 */

import { isUtf8 } from "node:buffer";
import { ByteWriter, DecodeError } from "../../base/bytes.ts";
import { constants } from "../../base/constants/index.ts";
import type { TaskException } from "../../base/task/exception.ts";
import { LineCollector, type ProgressReport } from "../../base/task/progress.ts";
import { putExceptionField, readExceptionField } from "./exception-coder.ts";
import { parseTaskIdAscii } from "./task-id.ts";
import {
  type Arm,
  closeItem,
  countItems,
  doubleTag,
  finishFrame,
  frameWriter,
  openItem,
  putBytesField,
  putDoubleField,
  putNumberField,
  putTextField,
  sizedTag,
  varintBytes,
  varintTag,
  WireReader,
} from "./wire.ts";

/** Field numbers of the oneof arms of WorkerClientEvent. */
export const settleArms = {
  result: 3,
  nack: 4,
  heartbeat: 5,
  abandon: 6,
  resultBatch: 7,
  stop: 20,
  receipt: 21,
  start: 22,
  release: 23,
} as const;

export type SettleFrameKind =
  "result" | "nack" | "heartbeat" | "abandon" | "release" | "result_batch";

const kindsByArm: Readonly<Record<number, SettleFrameKind>> = {
  [settleArms.result]: "result",
  [settleArms.nack]: "nack",
  [settleArms.heartbeat]: "heartbeat",
  [settleArms.abandon]: "abandon",
  [settleArms.release]: "release",
};

const noBytes = new Uint8Array(0);
/** An explicit progress of 0, because an empty message would be omitted. */
const emptyProgress = Buffer.of(doubleTag(1), 0, 0, 0, 0, 0, 0, 0, 0);
/** Tags of fields that all these events have. */
const taskIdTag = sizedTag(1);
const leaseTokenTag = varintTag(20);
/** Tags of Result. */
const statusTag = sizedTag(2);
const resultTag = sizedTag(3);
const errorTag = sizedTag(4);
const costTag = varintTag(21);
/** Tag of Result.exception and Nack.exception. */
const exceptionTag = sizedTag(23);
/** Tag of Nack.delay_seconds and Heartbeat.extend_seconds. */
const secondsTag = varintTag(2);
/** Tags of Nack. */
const reasonTag = sizedTag(3);
const immediateTag = varintTag(21);
const postponeTag = varintTag(22);
/** Tags of Heartbeat and Progress. */
const progressTag = sizedTag(21);
const logTag = sizedTag(22);
const logDroppedTag = varintTag(23);
const shareTag = doubleTag(1);
const progressTextTag = sizedTag(2);
/** Tag of ResultBatch.results. */
const resultsTag = sizedTag(1);

/** One of these events as received, and a cursor over its items. */
export class SettleFrame {
  readonly kind: SettleFrameKind;
  readonly buffer: Buffer;
  readonly count: number;
  /** Offsets of each item's task_id in `buffer`, for the acks. */
  readonly idFrom: Uint32Array;
  readonly idTo: Uint32Array;
  /** Each item's lease token once the cursor has passed it, for the acks. */
  readonly leaseTokens: Float64Array;

  // The current item.
  /** The 16 bytes of task_id. Valid only if `hasId` is true. */
  readonly id = new Uint8Array(16);
  /** Whether task_id is a well-formed task id. */
  hasId = false;
  /** 0 if absent. Values above 2^53 are rounded; no lease has such a token. */
  leaseToken = 0;
  /** The status of a result; "other" for any unknown value. */
  status: "COMPLETED" | "FAILED" | "other" = "other";
  /** Range of result_json in `buffer`; empty if absent. */
  resultFrom = 0;
  resultTo = 0;
  /** The actual cost that a result reports; 0 keeps the declared cost. */
  cost = 0;
  /** Range of a result's error or a nack's reason (UTF-8) in `buffer`; empty if absent. */
  textFrom = 0;
  textTo = 0;
  /** The exception of a result or a nack; null if absent. */
  exception: TaskException | null = null;
  /** delay_seconds of a nack, extend_seconds of a heartbeat. */
  seconds = 0;
  immediate = false;
  postpone = false;
  /** The progress that a heartbeat reports. */
  private progress: Pick<ProgressReport, "progress" | "progressText"> | null = null;
  private log: LineCollector | null = null;
  private logDropped = 0;

  private readonly reader: WireReader;
  private readonly end: number;
  private nextAt: number;
  private index = 0;

  /** @throws DecodeError if the frame's outer structure is malformed */
  constructor(buffer: Buffer, arm: Arm) {
    this.kind = kindsByArm[arm.field] ?? "result_batch";
    this.buffer = buffer;
    this.count = this.kind === "result_batch" ? countItems(buffer, arm.from, arm.to) : 1;
    if (this.count > constants.grpcBatchTasks) {
      throw new DecodeError(`a batch has at most ${constants.grpcBatchTasks} results`);
    }
    this.idFrom = new Uint32Array(this.count);
    this.idTo = new Uint32Array(this.count);
    this.leaseTokens = new Float64Array(this.count);
    this.reader = new WireReader(buffer);
    this.nextAt = arm.from;
    this.end = arm.to;
  }

  /** Advances to the next item. @throws DecodeError if the item is malformed */
  next(): boolean {
    if (this.index === this.count) return false;
    const reader = this.reader;
    if (this.kind !== "result_batch") {
      this.readItem(this.nextAt, this.end);
      return true;
    }
    reader.move(this.nextAt, this.end);
    for (let tag = reader.tag(); tag !== resultsTag; tag = reader.tag()) reader.skip(tag);
    this.nextAt = reader.span();
    this.readItem(reader.at, this.nextAt);
    return true;
  }

  private readItem(from: number, to: number): void {
    const reader = this.reader;
    reader.move(from, to);
    this.hasId = false;
    this.leaseToken = 0;
    this.status = "other";
    this.resultFrom = 0;
    this.resultTo = 0;
    this.cost = 0;
    this.textFrom = 0;
    this.textTo = 0;
    this.exception = null;
    this.seconds = 0;
    this.immediate = false;
    this.postpone = false;
    this.progress = null;
    this.log = null;
    this.logDropped = 0;
    const isResult = this.kind === "result" || this.kind === "result_batch";
    while (reader.at < to) {
      const tag = reader.tag();
      if (tag === taskIdTag) this.readId(reader);
      else if (tag === leaseTokenTag) this.leaseToken = reader.varint();
      else if (isResult) this.readResultField(reader, tag);
      else this.readOtherField(reader, tag);
    }
    this.leaseTokens[this.index] = this.leaseToken;
    this.index++;
  }

  private readId(reader: WireReader): void {
    const to = reader.span();
    this.idFrom[this.index] = reader.at;
    this.idTo[this.index] = to;
    this.hasId = parseTaskIdAscii(this.buffer, reader.at, to, this.id);
    if (!this.hasId) assertUtf8(this.buffer, reader.at, to);
    reader.at = to;
  }

  private readResultField(reader: WireReader, tag: number): void {
    switch (tag) {
      case statusTag: {
        const text = reader.name();
        this.status = text === "COMPLETED" || text === "FAILED" ? text : "other";
        return;
      }
      case resultTag:
        this.resultTo = reader.span();
        this.resultFrom = reader.at;
        reader.at = this.resultTo;
        return;
      case errorTag:
        this.readText(reader);
        return;
      case costTag:
        this.cost = reader.varint();
        return;
      case exceptionTag:
        this.exception = readExceptionField(reader);
        return;
      default:
        reader.skip(tag);
    }
  }

  private readOtherField(reader: WireReader, tag: number): void {
    if (tag === secondsTag && (this.kind === "nack" || this.kind === "heartbeat"))
      this.seconds = reader.int32();
    else if (tag === reasonTag && this.kind === "nack") this.readText(reader);
    else if (tag === immediateTag && this.kind === "nack") this.immediate = reader.bool();
    else if (tag === postponeTag && this.kind === "nack") this.postpone = reader.bool();
    else if (tag === exceptionTag && this.kind === "nack")
      this.exception = readExceptionField(reader);
    else if (tag === progressTag && this.kind === "heartbeat") this.readProgress(reader);
    else if (tag === logDroppedTag) this.logDropped = reader.varint();
    else if (tag === logTag && this.kind === "heartbeat") {
      this.log ??= new LineCollector();
      this.log.add(reader.text());
    } else reader.skip(tag);
  }

  /**
   * Returns the heartbeat's progress and log lines, or null if it has none. Call it once per item.
   */
  takeProgress(): ProgressReport | null {
    if (this.progress === null && this.log === null) return null;
    const { log = [], logDropped = 0 } = this.log?.take() ?? {};
    return { ...this.progress, log, logDropped: logDropped + this.logDropped };
  }

  private readProgress(reader: WireReader): void {
    let [progress, progressText] = [0, ""];
    reader.message((tag) => {
      if (tag === shareTag) progress = reader.double();
      else if (tag === progressTextTag) progressText = reader.text();
      else reader.skip(tag);
    });
    this.progress = { progress, progressText };
  }

  private readText(reader: WireReader): void {
    this.textTo = reader.span();
    this.textFrom = reader.at;
    assertUtf8(this.buffer, this.textFrom, this.textTo);
    reader.at = this.textTo;
  }
}

function assertUtf8(buffer: Buffer, from: number, to: number): void {
  if (!isUtf8(buffer.subarray(from, to))) throw new DecodeError(`text is not UTF-8 at ${from}`);
}

/** The result of one task, as sent on the worker stream. */
export interface ResultInput {
  readonly taskId: string;
  /** The lease token of the claim, or 0 for none. */
  readonly leaseToken: number;
  readonly status: "COMPLETED" | "FAILED";
  readonly result: Uint8Array | null;
  /** The error message; "" if the task completed. */
  readonly error: string;
  /** The task's actual cost. If absent or 0, the declared cost applies. */
  readonly cost?: number;
  /** What the handler of a failed task threw. It is truncated to `exceptionBounds`. */
  readonly exception?: TaskException | undefined;
}

/** Encodes a `result_batch` event. */
export function encodeResultBatch(inputs: readonly ResultInput[]): Buffer {
  let expected = 0;
  for (const input of inputs) expected += 80 + (input.result?.length ?? 0);
  const writer = frameWriter(expected);
  for (const input of inputs) {
    const lengthBytes = varintBytes(64 + (input.result?.length ?? 0) + input.error.length);
    const from = openItem(writer, lengthBytes);
    putResult(writer, input);
    closeItem(writer, from, lengthBytes);
  }
  return finishFrame(writer, settleArms.resultBatch);
}

function putResult(writer: ByteWriter, input: ResultInput): void {
  putTextField(writer, 1, input.taskId);
  putTextField(writer, 2, input.status);
  putBytesField(writer, 3, input.result ?? noBytes);
  putTextField(writer, 4, input.error);
  putNumberField(writer, 20, input.leaseToken);
  putNumberField(writer, 21, input.cost ?? 0);
  putExceptionField(writer, 23, input.exception);
}

/**
 * Encodes a `nack` event.
 * @param options.delaySeconds - 0 applies the backoff policy; -1 retries immediately
 */
export function encodeNack(
  taskId: string,
  leaseToken: number,
  options: {
    readonly delaySeconds: number;
    readonly reason: string;
    /** If true, the claim does not count as an attempt. */
    readonly postpone?: boolean;
    /** What the handler threw. It is truncated to `exceptionBounds`. */
    readonly exception?: TaskException | undefined;
  },
): Buffer {
  const writer = frameWriter(96 + options.reason.length);
  putTextField(writer, 1, taskId);
  putNumberField(writer, 2, options.delaySeconds);
  putTextField(writer, 3, options.reason);
  putNumberField(writer, 20, leaseToken);
  putNumberField(writer, 21, options.delaySeconds < 0 ? 1 : 0);
  putNumberField(writer, 22, options.postpone === true ? 1 : 0);
  putExceptionField(writer, 23, options.exception);
  return finishFrame(writer, settleArms.nack);
}

/**
 * Encodes a `heartbeat` event.
 * @param options.extendSeconds - 0 renews the lease for its original duration
 * @param options.note - the task's progress and log lines
 */
export function encodeHeartbeat(
  taskId: string,
  leaseToken: number,
  options: { readonly extendSeconds: number; readonly note?: ProgressReport | undefined },
): Buffer {
  const writer = frameWriter(64);
  putTextField(writer, 1, taskId);
  putNumberField(writer, 2, options.extendSeconds);
  putNumberField(writer, 20, leaseToken);
  if (options.note) putProgress(writer, options.note);
  return finishFrame(writer, settleArms.heartbeat);
}

function putProgress(writer: ByteWriter, note: ProgressReport): void {
  const { progress, progressText = "", log = [], logDropped = 0 } = note;
  if (progress !== undefined) {
    const inner = new ByteWriter(32);
    putDoubleField(inner, 1, progress);
    putTextField(inner, 2, progressText);
    putBytesField(writer, 21, inner.length === 0 ? emptyProgress : inner.finish());
  }
  // An empty field would be omitted, so an empty line is sent as a space.
  for (const line of log) putBytesField(writer, 22, Buffer.from(line === "" ? " " : line));
  putNumberField(writer, 23, logDropped);
}

/** Encodes an `abandon` or a `release` event. */
export function encodeAbandon(
  taskId: string,
  leaseToken: number,
  kind: "abandon" | "release" = "abandon",
): Buffer {
  const writer = frameWriter(64);
  putTextField(writer, 1, taskId);
  putNumberField(writer, 20, leaseToken);
  return finishFrame(writer, settleArms[kind]);
}

/** Encodes a `start` event. */
export function encodeStart(count: number): Buffer {
  const writer = frameWriter(8);
  putNumberField(writer, 1, count);
  return finishFrame(writer, settleArms.start);
}

/** @throws DecodeError if the `start` event is malformed */
export function decodeStartCount(buffer: Buffer, arm: Arm): number {
  const reader = new WireReader(buffer, arm.from, arm.to);
  let count = 0;
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if (tag === varintTag(1)) count = reader.varint();
    else reader.skip(tag);
  }
  return count;
}

/** Encodes a `receipt` event. */
export function encodeReceipt(): Buffer {
  return finishFrame(frameWriter(0), settleArms.receipt);
}

/** Encodes a `stop` event. */
export function encodeStop(): Buffer {
  return finishFrame(frameWriter(0), settleArms.stop);
}
