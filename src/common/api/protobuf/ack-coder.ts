/**
 * Encodes acks on the server, from the request frame and the columns of its results, directly into
 * one buffer. Sequence numbers and ids are echoed byte for byte.
 */

import type { ByteWriter } from "../../base/bytes.ts";
import { constants } from "../../base/constants/index.ts";
import type { QueueError } from "../../base/errors.ts";
import { settleEndings } from "../../base/task/state.ts";
import type { UniqueOutcome } from "../../base/task/unique.ts";
import { grpcErrorText } from "../wire-errors.ts";
import { putNotLeader } from "./control-messages.ts";
import type { CreateFrame } from "./create-coder.ts";
import type { SettleFrame } from "./settle-coder.ts";
import { writeTaskIdAscii } from "./task-id.ts";
import {
  closeItem,
  finishFrame,
  frameWriter,
  openItem,
  putNumberField,
  putTextField,
} from "./wire.ts";

/** The results of a batch of creates, in columns (the router produces the same shape). */
export interface CreateColumns {
  /** Per task, 0 for success or the number of its error code. */
  readonly codes: Uint8Array;
  /** 16 bytes per task. */
  readonly ids: Buffer;
  readonly duplicates: Uint8Array;
  readonly outcomes?: readonly (UniqueOutcome | undefined)[];
  error(i: number): QueueError | undefined;
}

/** The results of a batch of settles or heartbeats, in columns. */
export interface SettleColumns {
  readonly codes: Uint8Array;
  /** For a nack, the delay in ms until the task is ready; for a heartbeat, the new lease expiry. */
  readonly times: Float64Array;
  /** For a nack, postpone or abandon, one of `settleEndings`. For a heartbeat, whether a cancel is pending. */
  readonly endings: Uint8Array;
  error(i: number): QueueError | undefined;
}

/** Field numbers of the oneof arms of ProducerServerEvent and WorkerServerEvent that are acks. */
export const ackArms = {
  create: 2,
  createBatch: 4,
  result: 3,
  heartbeat: 4,
  nack: 5,
  abandon: 6,
  resultBatch: 9,
} as const;

/** Maximum size of a successful ack without an outcome: seq 1 + 10 bytes, ok 2, task_id 38, duplicate 3. */
const createAckBytes = 54;
/** Maximum length of an invalid task_id that is echoed. */
const echoBytesMax = 256;
/**
 * Maximum number of rejected items per response that get a message as well as a code. A 1 MB frame
 * can hold half a million invalid items, whose messages would take 50 MB.
 */
export const errorMessagesMax = 10_000;

/**
 * Encodes the response to a create frame: `create_ack` or `create_ack_batch`.
 * @param at - index of the frame's first task in the columns
 */
export function encodeCreateAcks(frame: CreateFrame, columns: CreateColumns, at = 0): Buffer {
  const acks = new CreateAckWriter(frame, columns, at);
  acks.write(frame.count);
  return acks.take();
}

/**
 * Encodes acks incrementally, because a 1 MB frame can hold half a million items. Their acks may
 * need several messages.
 */
abstract class AckWriter<
  Frame extends CreateFrame | SettleFrame,
  Columns extends CreateColumns | SettleColumns,
> {
  protected readonly frame: Frame;
  protected readonly columns: Columns;
  /** The index of the frame's first item in the columns. */
  private readonly from: number;
  private readonly arm: number;
  private writer: ByteWriter | null = null;
  private next = 0;
  /** The number of rejected items so far. */
  protected rejected = 0;

  constructor(frame: Frame, columns: Columns, from: number, arm: number) {
    this.frame = frame;
    this.columns = columns;
    this.from = from;
    this.arm = arm;
  }

  /** Writes the ack of an item, whose result has the index `at` in the columns. */
  protected abstract put(writer: ByteWriter, item: number, at: number): void;

  /** Writes the acks of the next `count` items. @returns whether all are written */
  write(count: number): boolean {
    const writer = this.open();
    if (this.frame.kind !== "create_batch" && this.frame.kind !== "result_batch") {
      this.put(writer, 0, this.from);
      return true;
    }
    const to = Math.min(this.frame.count, this.next + count);
    for (; this.next < to; this.next++) {
      const isOk = this.columns.codes[this.from + this.next] === 0;
      if (!isOk) this.rejected++;
      const lengthBytes = isOk ? 1 : 2;
      const itemFrom = openItem(writer, lengthBytes);
      this.put(writer, this.next, this.from + this.next);
      closeItem(writer, itemFrom, lengthBytes);
    }
    return this.next === this.frame.count;
  }

  /** Whether the message must be taken before more acks are written. */
  get isFull(): boolean {
    return this.open().length >= constants.claimGrpcBytes;
  }

  /** Returns a message with the acks that were written since the last call. */
  take(): Buffer {
    const message = finishFrame(this.open(), this.arm);
    this.writer = null;
    return message;
  }

  private open(): ByteWriter {
    const bytes = (this.frame.count - this.next) * (createAckBytes + 2) + 32;
    this.writer ??= frameWriter(Math.min(bytes, constants.claimGrpcBytes));
    return this.writer;
  }
}

export class CreateAckWriter extends AckWriter<CreateFrame, CreateColumns> {
  constructor(frame: CreateFrame, columns: CreateColumns, from = 0) {
    super(frame, columns, from, frame.kind === "create" ? ackArms.create : ackArms.createBatch);
  }

  protected put(writer: ByteWriter, item: number, at: number): void {
    const { frame, columns } = this;
    writer.reserve(createAckBytes);
    putSeq(writer, frame.buffer, frame.seqAt[item] as number);
    if (columns.codes[at] !== 0) {
      putFailure(writer, columns.error(at), 4, this.rejected);
      return;
    }
    const out = writer.buffer;
    let to = writer.length;
    out[to++] = 16;
    out[to++] = 1;
    out[to++] = 26;
    out[to++] = 36;
    writeTaskIdAscii(columns.ids, at * 16, out, to);
    writer.length = to + 36;
    if (columns.duplicates[at] === 1) putNumberField(writer, 22, 1);
    if (columns.outcomes) putTextField(writer, 23, columns.outcomes[at] ?? "");
  }
}

/** Copies the raw varint. An absent seq is 0, which does not need to be echoed. */
function putSeq(writer: ByteWriter, frame: Buffer, seqAt: number): void {
  if (seqAt === 0) return;
  const out = writer.buffer;
  let to = writer.length;
  let from = seqAt;
  out[to++] = 8;
  while ((frame[from] as number) > 127) out[to++] = frame[from++] as number;
  out[to++] = frame[from] as number;
  writer.length = to;
}

/**
 * Encodes the response to a settle frame: `result_ack`, `nack_ack`, `heartbeat_ack`, `abandon_ack`
 * or `result_ack_batch`.
 * @param at - index of the frame's first item in the columns
 */
export function encodeSettleAcks(frame: SettleFrame, columns: SettleColumns, at = 0): Buffer {
  const acks = new SettleAckWriter(frame, columns, at);
  acks.write(frame.count);
  return acks.take();
}

export class SettleAckWriter extends AckWriter<SettleFrame, SettleColumns> {
  constructor(frame: SettleFrame, columns: SettleColumns, from = 0) {
    const kind = frame.kind === "release" ? "abandon" : frame.kind;
    super(frame, columns, from, kind === "result_batch" ? ackArms.resultBatch : ackArms[kind]);
  }

  protected put(writer: ByteWriter, item: number, at: number): void {
    const { frame, columns } = this;
    putTaskIdEcho(writer, frame, item);
    if (columns.codes[at] !== 0) {
      putFailure(writer, columns.error(at), 3, this.rejected);
      putNumberField(writer, 23, frame.leaseTokens[item] as number);
      return;
    }
    writer.u8(16);
    writer.u8(1);
    // Result acks are the hot path and omit the lease token: a task has only one result, so the ack
    // cannot be mistaken for that of another claim.
    if (frame.kind === "result" || frame.kind === "result_batch") return;
    putNumberField(writer, 23, frame.leaseTokens[item] as number);
    const time = columns.times[at] as number;
    if (frame.kind === "nack") {
      putNumberField(writer, 4, Math.ceil(time / 1000));
      putNumberField(writer, 5, Number(columns.endings[at] === settleEndings.failed));
    } else if (frame.kind !== "heartbeat") return;
    putNumberField(writer, 22, time);
    putNumberField(writer, 24, Number(columns.endings[at] === settleEndings.canceled));
  }
}

function putTaskIdEcho(writer: ByteWriter, frame: SettleFrame, item: number): void {
  const from = frame.idFrom[item] as number;
  const size = (frame.idTo[item] as number) - from;
  if (size === 0 || size > echoBytesMax) return;
  writer.u8(10);
  writer.varint(size);
  writer.range(frame.buffer, from, from + size);
}

/**
 * Writes a failure; `ok` is omitted, which means false. `code` and `not_leader` have the same field
 * numbers in all acks.
 * @param rejected - number of rejected items in the response so far, including this one
 */
function putFailure(
  writer: ByteWriter,
  error: QueueError | undefined,
  textField: number,
  rejected: number,
): void {
  if (rejected <= errorMessagesMax) {
    putTextField(writer, textField, error === undefined ? "internal error" : grpcErrorText(error));
  }
  putTextField(writer, 20, error?.code ?? "internal");
  if (error?.leader !== undefined) putNotLeader(writer, 21, error.leader);
}
