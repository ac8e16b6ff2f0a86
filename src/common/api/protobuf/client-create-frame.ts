/**
 * Encodes `create_batch` events for the SDK. Fields that tasks share are encoded once and copied,
 * so each task costs its seq, two copies and no allocation. Measured on Node 20 with 128 tasks of
 * 200 bytes, this takes a quarter of the time of encoding each task separately.
 */

import { ByteWriter } from "../../base/bytes.ts";
import type { TaskFields } from "../../base/task/fields.ts";
import type { UniqueFields } from "../../base/task/unique.ts";
import { createArms, startsRunTag } from "./create-coder.ts";
import { putTaskFields } from "./task-fields.ts";
import {
  putDoubleField,
  putNumberField,
  putTextField,
  putTimestampField,
  putVarint,
  sizedTag,
  varintBytes,
  varintTag,
} from "./wire.ts";

/** A task to create, as the SDK passes it. Absent fields take the server's default. */
export interface CreateInput extends TaskFields {
  /** Integer, 0..2^53 */
  readonly seq: number;
  readonly queue: string;
  readonly payload: Uint8Array;
  readonly priority?: number | undefined;
  readonly maxAttempts?: number | undefined;
  readonly defaultMaxAttempts?: number | undefined;
  /** Unix time in ms. Takes precedence over `delaySeconds`. */
  readonly runAtMs?: number | undefined;
  readonly delaySeconds?: number | undefined;
  readonly idempotencyKey?: string | undefined;
}

/** Tasks of a frame that differ only in their payload. */
export interface CreatePart {
  /** The shared fields, encoded by `encodeTaskFields`. */
  readonly fields: Uint8Array;
  /** payloads[from..from+count) belong to the frame. */
  readonly payloads: readonly Uint8Array[];
  readonly from: number;
  readonly count: number;
}

/** Encodes all fields of a CreateTask except seq and payload. @param fields - its task fields */
export function encodeTaskFields(
  task: Omit<CreateInput, "seq" | "payload">,
  fields: TaskFields | null = task,
): Uint8Array {
  const writer = new ByteWriter(96 + task.queue.length);
  putTextField(writer, 2, task.queue);
  putNumberField(writer, 4, task.priority ?? 0);
  putNumberField(writer, 6, task.maxAttempts ?? 0);
  putTextField(writer, 7, task.idempotencyKey ?? "");
  if (task.runAtMs !== undefined) putTimestampField(writer, 8, task.runAtMs);
  putNumberField(writer, 9, task.delaySeconds ?? 0);
  putNumberField(writer, 12, task.defaultMaxAttempts ?? 0);
  if (fields) putTaskFields(writer, "create", fields);
  return writer.finish();
}

/** Appends the unique options and the exact delay to what `encodeTaskFields` has returned. */
export function withUniqueFields(
  fields: Uint8Array,
  unique: UniqueFields,
  delayMs: number,
): Uint8Array {
  const { uniqueKey = "" } = unique;
  const writer = new ByteWriter(fields.length + uniqueKey.length + 64);
  writer.bytes(fields);
  putNumberField(writer, 23, delayMs);
  putTextField(writer, 70, uniqueKey);
  putTextField(writer, 71, unique.uniqueFor ?? "");
  putDoubleField(writer, 72, unique.uniqueSeconds ?? 0);
  putTextField(writer, 73, unique.onDuplicate ?? "");
  putDoubleField(writer, 74, unique.maxDelaySeconds ?? 0);
  return writer.finish();
}

/**
 * Encodes a `create_batch` event.
 * @param firstSeq - sequence number of the first task, 1 or more
 * @param runId - the first task's id (16 bytes), or null
 */
export function encodeCreateParts(
  parts: readonly CreatePart[],
  firstSeq: number,
  runId: Uint8Array | null,
): Buffer {
  const body = bodyBytes(parts, firstSeq, 0) + (runId === null ? 0 : 3 + runId.length);
  const out = openBatch(body);
  const at = putTasks(out, out.length - body, parts, firstSeq, null);
  if (runId !== null) putId(out, at, sizedTag(20), runId);
  return out;
}

/** Tasks that `encodeCreateParts` could encode as a batch with a run id. */
export interface CreateRun {
  readonly parts: readonly CreatePart[];
  /** The sequence number of the first task. */
  readonly seq: number;
  readonly runId: Uint8Array;
}

/** Encodes several runs as one `create_batch` event, for a server that knows `starts_run`. */
export function encodeCreateRuns(runs: readonly CreateRun[]): Buffer {
  let body = 0;
  for (const { parts, seq } of runs) body += bodyBytes(parts, seq, idFieldBytes);
  const out = openBatch(body);
  let at = out.length - body;
  for (const { parts, seq, runId } of runs) at = putTasks(out, at, parts, seq, runId);
  return out;
}

/** The size of a field with an id: tag 2, length 1, id 16. */
const idFieldBytes = 19;

/** Returns an event whose last `body` bytes are still to be written. */
function openBatch(body: number): Buffer {
  const out = Buffer.allocUnsafe(1 + varintBytes(body) + body);
  out[0] = sizedTag(createArms.createBatch);
  putVarint(out, 1, body);
  return out;
}

/** Returns the offset after the tasks. @param runId - the first task's `starts_run`, or null */
function putTasks(
  out: Buffer,
  start: number,
  parts: readonly CreatePart[],
  firstSeq: number,
  runId: Uint8Array | null,
): number {
  let at = start;
  let seq = firstSeq;
  for (const { fields, payloads, from, count } of parts) {
    for (let i = from; i < from + count; i++) {
      const payload = payloads[i] as Uint8Array;
      const startsRun = runId !== null && seq === firstSeq;
      out[at++] = sizedTag(1);
      at = putVarint(out, at, taskBytes(fields, payload, seq) + (startsRun ? idFieldBytes : 0));
      out[at++] = varintTag(1);
      at = putVarint(out, at, seq++);
      if (startsRun) at = putId(out, at, startsRunTag, runId);
      at = copyBytes(fields, out, at);
      if (payload.length > 0) {
        out[at++] = sizedTag(3);
        at = putVarint(out, at, payload.length);
        at = copyBytes(payload, out, at);
      }
    }
  }
  return at;
}

function putId(out: Buffer, at: number, tag: number, id: Uint8Array): number {
  return copyBytes(id, out, putVarint(out, putVarint(out, at, tag), id.length));
}

/** @param firstMore - the bytes that the first task has in addition */
function bodyBytes(parts: readonly CreatePart[], firstSeq: number, firstMore: number): number {
  let bytes = 0;
  let seq = firstSeq;
  for (const { fields, payloads, from, count } of parts) {
    for (let i = from; i < from + count; i++) {
      const more = seq === firstSeq ? firstMore : 0;
      const size = taskBytes(fields, payloads[i] as Uint8Array, seq++) + more;
      bytes += 1 + varintBytes(size) + size;
    }
  }
  return bytes;
}

function taskBytes(fields: Uint8Array, payload: Uint8Array, seq: number): number {
  const { length } = payload;
  const own = length === 0 ? 0 : 1 + varintBytes(length) + length;
  return 1 + varintBytes(seq) + fields.length + own;
}

/**
 * Copies short ranges in a loop, because a native copy costs as much as copying about 100 bytes.
 */
function copyBytes(source: Uint8Array, out: Buffer, at: number): number {
  const { length } = source;
  if (length > 96) {
    out.set(source, at);
  } else {
    for (let i = 0; i < length; i++) out[at + i] = source[i] as number;
  }
  return at + length;
}
