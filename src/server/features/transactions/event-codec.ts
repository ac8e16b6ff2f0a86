/** The stored form of an event of a queue's log (event-log.ts). */
import type { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { taskIdBytes } from "../../../common/base/task/id.ts";
import { keyedItemBytes, type TaskBlock } from "../../../engine/queue/state/block.ts";

/** An event to append. */
export interface NewEvent {
  /** The name of an operation (transition.ts), or `update` or `publish`. */
  readonly operation: string;
  /** The task, if the event concerns one. */
  readonly block?: TaskBlock | undefined;
  readonly offset?: number | undefined;
  /** Values of `taskState`. They default to `removed`, which readers omit. */
  readonly from?: number | undefined;
  readonly to?: number | undefined;
  /** A wall time in ms; 0 = none. */
  readonly runAtMs?: number | undefined;
  /** JSON. */
  readonly result?: Uint8Array | null | undefined;
  /** UTF-8. */
  readonly error?: Uint8Array | null | undefined;
  /** A JSON object. */
  readonly data?: Uint8Array | undefined;
}

/** An event as it is read. Absent texts and bytes are empty. */
export interface StoredEvent {
  readonly operation: string;
  readonly atMs: number;
  readonly blockKey: Buffer;
  readonly offset: number;
  readonly externalId: string;
  readonly from: number;
  readonly to: number;
  readonly runAtMs: number;
  readonly result: Buffer | null;
  readonly error: Buffer | null;
  readonly data: Buffer | null;
}

/** Writes the event's length as a u32, and then its fields. @param atMs - the wall time */
export function encodeEvent(out: ByteWriter, event: NewEvent, atMs: number): void {
  const start = out.length;
  out.u32(0);
  out.latin1(event.operation);
  out.u48(atMs);
  const { block, offset = 0 } = event;
  writeAddress(out, block, offset);
  out.latin1(block?.externalIds?.[offset] ?? "");
  out.u8(((event.from ?? 0) << 4) | (event.to ?? 0));
  out.varint(event.runAtMs ?? 0);
  writeOptional(out, event.result);
  writeOptional(out, event.error);
  writeOptional(out, event.data);
  out.buffer.writeUInt32BE(out.length - start - 4, start);
}

/** Writes `TaskBlock.addressOf`, without making a string of a keyed task's id. */
function writeAddress(out: ByteWriter, block: TaskBlock | undefined, offset: number): void {
  if (block?.ids) {
    out.varint(taskIdBytes);
    out.range(block.ids, offset * keyedItemBytes, offset * keyedItemBytes + taskIdBytes);
    out.u8(0);
  } else {
    out.latin1(block?.key ?? "");
    out.u8(block ? offset : 0);
  }
}

function writeOptional(out: ByteWriter, bytes: Uint8Array | null | undefined): void {
  out.varint(bytes ? bytes.length + 1 : 0);
  if (bytes) out.bytes(bytes);
}

function readOptional(input: ByteReader): Buffer | null {
  const size = input.varint();
  return size === 0 ? null : input.bytes(size - 1);
}

/** @throws DecodeError */
export function skipEvent(input: ByteReader): void {
  input.skip(input.u32());
}

/**
 * Reads the next event. Returns null if it has another operation than `only`.
 * @throws DecodeError
 */
export function decodeEvent(input: ByteReader, only?: string): StoredEvent | null {
  const end = input.u32() + input.at;
  const operation = input.latin1();
  const event = only === undefined || only === operation ? readFields(input, operation) : null;
  input.skip(end - input.at);
  return event;
}

function readFields(input: ByteReader, operation: string): StoredEvent {
  const atMs = input.u48();
  const blockKey = input.sized();
  const offset = input.u8();
  const externalId = input.string(input.varint());
  const states = input.u8();
  return {
    operation,
    atMs,
    blockKey,
    offset,
    externalId,
    from: states >> 4,
    to: states & 15,
    runAtMs: input.varint(),
    result: readOptional(input),
    error: readOptional(input),
    data: readOptional(input),
  };
}
