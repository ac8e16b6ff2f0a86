/**
 * A columnar view of a received frame of tasks, for the raw worker stream. A task is decoded into
 * an object only on demand. Measured on Node 20 with 128 tasks of 200 bytes, this takes a fifth of
 * the time of `decodeTasks`, and completing from the columns a quarter of that of
 * `encodeResultBatch`.
 */
import { DecodeError } from "../../base/bytes.ts";
import { settleArms } from "./settle-coder.ts";
import { decodeTasks, type ReceivedTask } from "./task-coder.ts";
import {
  type Arm,
  copyBytes,
  countItems,
  putVarint,
  sizedTag,
  varintBytes,
  varintTag,
  WireReader,
} from "./wire.ts";

const leaseTokenTag = varintTag(20);
const needsSlotsTag = varintTag(65);
const needsReceiptTag = varintTag(66);
const isSuspectTag = varintTag(67);
const completed = Buffer.from("COMPLETED", "latin1");
/** Length of a task id in its string form. */
const idBytes = 36;

/** A `task` or `task_batch` event. */
export class TaskFrame {
  readonly kind = "tasks";
  readonly buffer: Buffer;
  readonly count: number;
  /** Whether tasks of limited queues are waiting for a Ready with free slots. */
  needsSlots = false;
  /** Whether a receipt must be sent before the tasks start. */
  needsReceipt = false;
  /** Whether the only task must run alone, so that a later stream may request none until it ends. */
  isSuspect = false;
  readonly leaseTokens: Float64Array;
  /** Payload of task i is buffer[payloadFrom[i]..payloadTo[i]). */
  readonly payloadFrom: Uint32Array;
  readonly payloadTo: Uint32Array;
  /** The id of task i is the 36 characters that start at buffer[idFrom[i]]. */
  readonly idFrom: Uint32Array;
  /** Start (including the tag) and end offset of each item. */
  private readonly itemFrom: Uint32Array;
  private readonly itemTo: Uint32Array;

  /** @throws DecodeError if the event is malformed or an id is not 36 characters long */
  constructor(buffer: Buffer, arm: Arm) {
    const count = countItems(buffer, arm.from, arm.to);
    this.buffer = buffer;
    this.count = count;
    this.leaseTokens = new Float64Array(count);
    this.payloadFrom = new Uint32Array(count);
    this.payloadTo = new Uint32Array(count);
    this.idFrom = new Uint32Array(count);
    this.itemFrom = new Uint32Array(count);
    this.itemTo = new Uint32Array(count);
    this.scan(new WireReader(buffer, arm.from, arm.to), arm.to);
  }

  /** Decodes task i. @throws DecodeError if one of its fields is malformed */
  task(i: number): ReceivedTask {
    const from = this.itemFrom[i] as number;
    return decodeTasks(this.buffer, from, this.itemTo[i] as number)[0] as ReceivedTask;
  }

  /** Returns the claim of task i, even if `task` cannot decode it. */
  claim(i: number): { readonly id: string; readonly leaseToken: number } {
    const from = this.idFrom[i] as number;
    const id = this.buffer.toString("latin1", from, from + idBytes);
    return { id, leaseToken: this.leaseTokens[i] as number };
  }

  private scan(reader: WireReader, end: number): void {
    for (let i = 0; reader.at < end;) {
      reader.end = end;
      const start = reader.at;
      const tag = reader.varint();
      if (tag !== sizedTag(1)) {
        if (tag === needsSlotsTag) this.needsSlots = reader.bool();
        else if (tag === needsReceiptTag) this.needsReceipt = reader.bool();
        else if (tag === isSuspectTag) this.isSuspect = reader.bool();
        else reader.skip(tag);
        continue;
      }
      reader.end = reader.span();
      this.itemFrom[i] = start;
      this.itemTo[i] = reader.end;
      while (reader.at < reader.end) this.readField(reader, reader.varint(), i);
      if (!Number.isSafeInteger(this.leaseTokens[i])) {
        throw new DecodeError(`task ${i} has a lease token over 2^53`);
      }
      if (this.idFrom[i] === 0) throw new DecodeError(`task ${i} has no id`);
      i++;
    }
  }

  private readField(reader: WireReader, tag: number, i: number): void {
    switch (tag) {
      case sizedTag(1): {
        const to = reader.span();
        this.idFrom[i] = to - reader.at === idBytes ? reader.at : 0;
        reader.at = to;
        return;
      }
      case sizedTag(3):
        this.payloadTo[i] = reader.span();
        this.payloadFrom[i] = reader.at;
        reader.at = this.payloadTo[i] as number;
        return;
      case leaseTokenTag:
        this.leaseTokens[i] = reader.varint();
        return;
      default:
        reader.skip(tag);
    }
  }
}

/** Encodes a `result_batch` event that completes every task of the frame without a result. */
export function encodeCompletions(frame: TaskFrame): Buffer {
  const { count, leaseTokens, idFrom, buffer } = frame;
  let body = 0;
  for (let i = 0; i < count; i++) body += 2 + itemBytes(leaseTokens[i] as number);
  const out = Buffer.allocUnsafe(1 + varintBytes(body) + body);
  out[0] = sizedTag(settleArms.resultBatch);
  let at = putVarint(out, 1, body);
  for (let i = 0; i < count; i++) {
    const token = leaseTokens[i] as number;
    out[at++] = sizedTag(1);
    out[at++] = itemBytes(token);
    out[at++] = sizedTag(1);
    out[at++] = idBytes;
    const from = idFrom[i] as number;
    at = copyBytes(buffer, from, from + idBytes, out, at);
    out[at++] = sizedTag(2);
    out[at++] = completed.length;
    at = copyBytes(completed, 0, completed.length, out, at);
    at = putVarint(out, at, leaseTokenTag);
    at = putVarint(out, at, token);
  }
  return out;
}

/** Returns the size of one item. It is always below 128, so its length prefix is one byte. */
function itemBytes(leaseToken: number): number {
  return 2 + idBytes + 2 + completed.length + 2 + varintBytes(leaseToken);
}
