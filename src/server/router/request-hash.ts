/**
 * Ids of tasks with idempotency keys, and the hash that distinguishes a retry from a different
 * request with the same key. The hash covers queue, priority, max attempts, payload and the fields
 * marked `isCompared`. It excludes delay and runAt, which a retry recomputes, and the flag
 * `inheritsAttempts`, so that a retry may name the default explicitly.
 */

import { createHash, hash } from "node:crypto";
import { ByteWriter } from "../../common/base/bytes.ts";
import { KiB } from "../../common/base/constants/index.ts";
import { taskIdBytes } from "../../common/base/task/id.ts";
import { comparedMetadata } from "../../common/base/task/metadata.ts";
import { inheritsAttempts } from "../../common/base/task/queue-settings.ts";
import {
  encodeRecordHeader,
  encodeTaskRecord,
  RecordCursor,
  type RecordHeader,
} from "../../engine/queue/state/task-record.ts";
import { hashJson, hashJsonInSlices, type JsonHash } from "./json-hash.ts";

const hashBytes = 16;

/** The size up to which a request is hashed at once, and of a slice of a larger one. */
export const hashSliceBytes = 64 * KiB;

/** Shorter parts of a large request are collected, because each update of a digest has a fixed cost. */
const uncopiedBytesMin = 8 * KiB;

/** Collects the input of one synchronous digest. */
const scratch = new ByteWriter(2 * hashSliceBytes);
const viewed = scratch.buffer;
/** Views of `scratch` by length, because creating one costs a third of a short digest. */
const views = Array.from({ length: 256 }, (_, length) => viewed.subarray(0, length));

/** Returns the SHA-256 of `scratch` as latin1, because a Buffer would need off-heap memory. */
function digestScratch(): string {
  const { buffer, length } = scratch;
  const view = buffer === viewed ? views[length] : undefined;
  return hash("sha256", view ?? buffer.subarray(0, length), "binary");
}

/**
 * Returns the version 8 task id: the SHA-256 of "quorumq/1", tenant and key, each prefixed with its
 * length (u32), truncated to 16 bytes.
 */
export function keyedTaskId(tenant: string, key: string): Buffer {
  scratch.reset();
  putPart("quorumq/1");
  putPart(tenant);
  putPart(key);
  return idOfScratch();
}

/** Like `keyedTaskId`, with the queue and the external id in place of the key. */
export function externalTaskId(tenant: string, queue: string, externalId: string): Buffer {
  scratch.reset();
  putPart("quorumq/1");
  putPart(tenant);
  putPart(queue);
  putPart(externalId);
  return idOfScratch();
}

function idOfScratch(): Buffer {
  const digest = digestScratch();
  const id = Buffer.allocUnsafe(taskIdBytes);
  for (let i = 0; i < taskIdBytes; i++) id[i] = digest.charCodeAt(i);
  id[6] = 0x80 | ((id[6] as number) & 15);
  id[8] = 0x80 | ((id[8] as number) & 63);
  return id;
}

function putPart(text: string): void {
  const at = scratch.length;
  scratch.u32(0);
  scratch.text(text);
  scratch.buffer.writeUInt32BE(scratch.length - at - 4, at);
}

/** A computation whose caller may return to the event loop at each yield. */
export type Hashing<T> = Generator<undefined, T, undefined>;

/**
 * Returns the 16-byte request hash as a latin1 string.
 * @param records - the task records of the request, at most `hashSliceBytes`
 * @param asJson - compares payloads as JSON values (idempotency keys) instead of as bytes (run ids,
 *   where the same client resends the same frame)
 */
export function requestHash(
  queue: string,
  priority: number,
  records: Buffer,
  asJson: boolean,
): string {
  scratch.reset();
  putHead(scratch, queue, priority);
  if (asJson || !putPlainRecords(scratch, records)) {
    for (const cursor = new ComparedCursor(records); cursor.at < cursor.end; ) {
      cursor.next();
      putCompared(
        scratch,
        cursor,
        asJson ? hashJson(records, cursor.payloadFrom, cursor.payloadTo) : null,
      );
    }
  }
  return digestScratch().slice(0, hashBytes);
}

/** Computes `requestHash` for records of any size, in slices of roughly `sliceBytes`. */
export function* hashRequest(
  queue: string,
  priority: number,
  records: Buffer,
  asJson: boolean,
  sliceBytes = hashSliceBytes,
): Hashing<string> {
  const digest = createHash("sha256");
  const out = new ByteWriter(KiB);
  putHead(out, queue, priority);
  let unyielded = 0;
  for (const cursor = new ComparedCursor(records); cursor.at < cursor.end; ) {
    cursor.next();
    const payload = records.subarray(cursor.payloadFrom, cursor.payloadTo);
    const json = asJson ? yield* hashJsonInSlices(payload, sliceBytes) : null;
    const isCopied = json !== null || payload.length < uncopiedBytesMin;
    if (isCopied) putCompared(out, cursor, json);
    else encodeRecordHeader(out, cursor.header(), payload.length);
    if (isCopied && out.length < uncopiedBytesMin) continue;
    for (const part of isCopied ? [out.finish()] : [out.finish(), payload]) {
      for (let from = 0; from < part.length; from += sliceBytes) {
        digest.update(part.subarray(from, from + sliceBytes));
        unyielded += Math.min(part.length - from, sliceBytes);
        if (unyielded < sliceBytes) continue;
        unyielded = 0;
        yield;
      }
    }
    out.reset();
  }
  digest.update(out.finish());
  return digest.digest("binary").slice(0, hashBytes);
}

function putHead(out: ByteWriter, queue: string, priority: number): void {
  out.text(queue);
  out.u8(0);
  out.text(String(priority));
  out.u8(0);
}

/** A shortcut for `putCompared`. Returns false and appends nothing if a record has times or fields. */
function putPlainRecords(out: ByteWriter, records: Buffer): boolean {
  const from = out.length;
  out.bytes(records);
  for (const cursor = new RecordCursor(out.buffer, from, out.length); cursor.at < cursor.end; ) {
    cursor.next();
    if (cursor.metadataTo > 0 || cursor.delayMs > 0 || cursor.runAtMs > 0) {
      out.length = from;
      return false;
    }
    cursor.writeMaxAttempts(out.buffer, cursor.maxAttempts & ~inheritsAttempts);
  }
  return true;
}

/** A zero byte, which cannot start JSON, and the hash of a JSON value. */
const jsonPayload = Buffer.alloc(9);

/**
 * Appends the current record without the parts that the hash excludes.
 * @param json - replaces the payload, unless it is null
 */
function putCompared(out: ByteWriter, cursor: ComparedCursor, json: JsonHash | null): void {
  const task = cursor.header();
  if (json === null) {
    encodeTaskRecord(out, task, cursor.records, cursor.payloadFrom, cursor.payloadTo);
    return;
  }
  jsonPayload.writeInt32BE(json.a, 1);
  jsonPayload.writeInt32BE(json.b, 5);
  encodeTaskRecord(out, task, jsonPayload, 0, jsonPayload.length);
}

class ComparedCursor extends RecordCursor {
  private seen: Buffer | null = null;
  private compared: Buffer | null = null;

  /** Returns the current record's header without the parts that the hash excludes. */
  header(): RecordHeader {
    const metadata = this.metadata();
    if (metadata !== this.seen) this.compared = metadata && comparedMetadata(metadata);
    this.seen = metadata;
    const maxAttempts = this.maxAttempts & ~inheritsAttempts;
    return { maxAttempts, delayMs: 0, runAtMs: 0, metadata: this.compared };
  }
}
