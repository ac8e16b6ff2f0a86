/**
 * Sends a session's writes in binary (common/api/binary/format.ts) on a stream, and receives claims as grants.
 * A claimed task then has `payloadText`, but neither `payload` nor `error`. It needs Node.js.
 */

import { valueTags } from "../../../common/api/binary/format.ts";
import {
  type GrantedTask,
  type GrantHead,
  readGrantedTask,
  readGrantHead,
} from "../../../common/api/binary/grant.ts";
import type {
  QueueTaskRecord,
  TransactionResponseRecord,
} from "../../../common/api/generated/types.ts";
import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { KiB } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { decodeMetadata } from "../../../common/base/task/metadata.ts";
import { QuorumQError } from "../errors.ts";
import { isUint8Array } from "../host.ts";
import { dataFields, jsonOfBytes } from "../http/encode.ts";
import { StreamCarrier } from "../http/request-stream.ts";
import type { SessionFormat } from "./format.ts";

/** The application's data as JSON, which is sent as it is. */
export class JsonDocument {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

/** A value that has no binary form. Its path grows while the writers return. */
class UnwritableValue extends Error {
  path = "";
}

const surrogate = /\p{Surrogate}/u;

function writeValue(out: ByteWriter, value: unknown): void {
  if (typeof value === "string") {
    if (surrogate.test(value)) throw new UnwritableValue("contains an unpaired surrogate");
    out.u8(valueTags.text);
    out.utf8(value);
  } else if (typeof value === "number") writeNumber(out, value);
  else if (typeof value === "boolean") out.u8(value ? valueTags.true : valueTags.false);
  else if (Array.isArray(value)) writeList(out, value);
  else if (typeof value === "object" && value !== null) writeObject(out, value);
  else throw new UnwritableValue(`must not be ${value === null ? value : typeof value}`);
}

function writeNumber(out: ByteWriter, value: number): void {
  if (Number.isSafeInteger(value) && value >= 0) {
    out.u8(valueTags.count);
    out.varint(value);
  } else if (Number.isFinite(value)) {
    out.u8(valueTags.number);
    out.f64(value);
  } else throw new UnwritableValue(`must be a finite number, not ${value}`);
}

function writeList(out: ByteWriter, items: readonly unknown[]): void {
  out.u8(valueTags.list);
  out.varint(items.length);
  let i = 0;
  try {
    for (; i < items.length; i++) writeValue(out, items[i]);
  } catch (error) {
    if (error instanceof UnwritableValue) error.path = `[${i}]${error.path}`;
    throw error;
  }
}

function writeObject(out: ByteWriter, fields: object): void {
  out.u8(valueTags.object);
  const countAt = out.length;
  out.u8(0);
  let count = 0;
  for (const name of Object.keys(fields)) {
    try {
      if (writeField(out, name, (fields as Record<string, unknown>)[name])) count++;
    } catch (error) {
      if (error instanceof UnwritableValue) error.path = `.${name}${error.path}`;
      throw error;
    }
  }
  out.buffer[countAt] = Math.min(count, 255);
}

/** Returns false if the field is not set. */
function writeField(out: ByteWriter, name: string, value: unknown): boolean {
  if (value === undefined || (value === null && name !== "payload" && name !== "result"))
    return false;
  if (dataFields.has(name)) {
    const json: string | undefined =
      value instanceof JsonDocument ? value.text : JSON.stringify(value);
    if (json === undefined) return false;
    out.latin1(name);
    out.u8(valueTags.document);
    out.utf8(json);
  } else {
    out.latin1(name);
    writeValue(out, value);
  }
  return true;
}

const scratchBytes = 64 * KiB;
/** Null while it is in use, because `toJSON` may call the session again. */
let scratch: ByteWriter | null = null;

function part(fields: object): Uint8Array {
  const out = scratch ?? new ByteWriter(scratchBytes);
  scratch = null;
  try {
    writeObject(out, fields);
    return out.copy();
  } catch (error) {
    if (!(error instanceof UnwritableValue)) throw error;
    const field = error.path.slice(1);
    throw new QuorumQError("invalid_argument", `${field}: ${error.message}`, { field });
  } finally {
    out.reset();
    if (out.buffer.length === scratchBytes) scratch = out;
  }
}

function recordOf({ tenant, queue, workerId }: GrantHead, task: GrantedTask): QueueTaskRecord {
  const fields = task.metadata === null ? {} : decodeMetadata(task.metadata);
  // Other producers than sessions may send any bytes.
  const isJson = fields.externalId !== undefined;
  const text = isJson ? task.payload.toString() : jsonOfBytes(task.payload);
  const startedAt = formatTime(task.startedAtMs);
  const record: Record<string, unknown> = {
    id: formatTaskId(task.id),
    tenant,
    queue,
    state: "leased",
    workerId,
    priority: task.priority,
    attempts: task.attempts,
    maxAttempts: task.maxAttempts,
    createdAt: formatTime(task.createdAtMs),
    updatedAt: startedAt,
    startedAt,
    leaseUntil: formatTime(task.leaseUntilMs),
  };
  if (text !== null || task.payload.length === 0) record["payloadText"] = text ?? "null";
  else record["payloadBase64"] = task.payload.toString("base64");
  if (task.rank > 0) record["rank"] = task.rank;
  if (task.expiredLeases > 0) record["expiredLeases"] = task.expiredLeases;
  Object.assign(record, fields);
  if (fields.attributes !== undefined) record["attributes"] = JSON.parse(fields.attributes);
  return record as unknown as QueueTaskRecord;
}

export const binaryFormat: SessionFormat<Uint8Array> = {
  part,
  carrier: ({ clock }) => new StreamCarrier(clock),
  partOfJson: (json) => part(JSON.parse(json)),
  request({ session, sequence, follows, transactions, claim }) {
    let bytes = 256 + (claim?.length ?? 0);
    for (const { length } of transactions) bytes += length;
    const out = new ByteWriter(bytes);
    out.u8(valueTags.object);
    out.u8(3 + (follows ? 1 : 0) + (claim ? 1 : 0));
    writeField(out, "session", session);
    writeField(out, "sequence", sequence);
    writeField(out, "follows", follows);
    out.latin1("transactions");
    out.u8(valueTags.list);
    out.varint(transactions.length);
    for (const transaction of transactions) out.bytes(transaction);
    if (claim) {
      out.latin1("claim");
      out.bytes(claim);
    }
    return out.finish();
  },
  response(body) {
    if (!isUint8Array(body)) throw new QuorumQError("internal", "the response is not binary");
    const input = new ByteReader(asBuffer(body));
    const response = JSON.parse(input.sized().toString()) as TransactionResponseRecord;
    if (!response.claim || input.left === 0) return response;
    const head = readGrantHead(input);
    const tasks: QueueTaskRecord[] = [];
    while (input.left > 0) tasks.push(recordOf(head, readGrantedTask(input)));
    return { ...response, claim: { ...response.claim, tasks } };
  },
};
