/**
 * The `task` and `task_batch` events of the worker stream, which servers encode from grants and
 * clients read.
 *
 * Fields that all tasks of a grant share are encoded once and copied: 50 µs per 128 tasks of 200
 * bytes on Node 20 (test/unit/common/api/protobuf/coder-speed.ts).
 */
import { ByteWriter } from "../../base/bytes.ts";
import { formatTime } from "../../base/rfc3339.ts";
import {
  type DependencyResult,
  decodeDependencyResults,
} from "../../base/task/dependency-results.ts";
import type { TaskFields } from "../../base/task/fields.ts";
import { type Grant, payloadBytesOf } from "../../base/task/grant.ts";
import { decodeMetadata, internalItems, itemIn } from "../../base/task/metadata.ts";
import { taskStates } from "../../base/task/state.ts";
import { putTaskFields, readTaskField, taskFieldsByTag } from "./task-fields.ts";
import { writeTaskIdAscii } from "./task-id.ts";
import {
  closeItem,
  copyBytes,
  finishFrame,
  frameWriter,
  openItem,
  putBytesField,
  putNumberField,
  putTextField,
  putTimestampField,
  putVarint,
  readTimestamp,
  sizedTag,
  varintBytes,
  varintTag,
  WireReader,
} from "./wire.ts";

/** Field numbers of the oneof arms of WorkerServerEvent that carry tasks. */
export const taskArms = { task: 2, taskBatch: 8 } as const;

/** Tags of Task's fields. */
const idTag = sizedTag(1);
const queueTag = sizedTag(2);
const payloadTag = sizedTag(3);
const priorityTag = varintTag(4);
const maxAttemptsTag = varintTag(6);
const workerIdTag = sizedTag(8);
const leaseUntilTag = sizedTag(9);
const attemptsTag = varintTag(10);
const tenantTag = sizedTag(11);
const createdAtTag = sizedTag(12);
const updatedAtTag = sizedTag(13);
const leaseTokenTag = varintTag(20);
const resultsTag = sizedTag(50);
const fullLeaseTag = varintTag(62);
/** Tag of TaskAssignment.task and TaskBatch.tasks. */
const tasksTag = sizedTag(1);

/** Per-task overhead: the id field, the payload's tag and length, attempts and max_attempts. */
const ownBytes = 38 + 6 + 3 + 3;

const noBytes = Buffer.alloc(0);

/** What a frame says about its leases to a worker that sends receipts. */
export interface LeaseTerms {
  readonly needsReceipt: boolean;
  /** The full length of each grant's lease in ms. Empty if the worker chose the length. */
  readonly fullMs: readonly number[];
}

const noTerms: LeaseTerms = { needsReceipt: false, fullMs: [] };

/** Encodes a `task` event for the first task of the grant. */
export function encodeTask(grant: Grant, terms = noTerms): Buffer {
  return encodeGrants(
    taskArms.task,
    [grant.count === 1 ? grant : { ...grant, count: 1 }],
    false,
    terms,
  );
}

/**
 * Encodes a `task_batch` event for all tasks of the grants, in order.
 * @param needsSlots - whether tasks of limited queues are waiting for a free handler
 */
export function encodeTaskBatch(
  grants: readonly Grant[],
  needsSlots = false,
  terms = noTerms,
): Buffer {
  return encodeGrants(taskArms.taskBatch, grants, needsSlots, terms);
}

function encodeGrants(
  arm: number,
  grants: readonly Grant[],
  needsSlots: boolean,
  terms: LeaseTerms,
): Buffer {
  let bytes = payloadBytesOf(grants);
  for (const { count, queue, tenant, workerId } of grants)
    bytes += count * (ownBytes + queue.length + tenant.length + workerId.length + 104);
  const writer = frameWriter(bytes);
  const fields = new SharedFields();
  const metadata = new MetadataFields();
  let index = 0;
  for (const grant of grants) {
    const fullMs = terms.fullMs[index++] ?? 0;
    for (let i = 0; i < grant.count; i++) {
      const shared = fields.of(grant, i, fullMs);
      const size = (grant.payloadTo[i] as number) - (grant.payloadFrom[i] as number);
      const own = metadata.of(grant, i);
      const lengthBytes = varintBytes(shared.length + ownBytes - 4 + size + (own?.length ?? 0));
      const from = openItem(writer, lengthBytes);
      putTask(writer, grant, i, shared);
      if (own) writer.bytes(own);
      closeItem(writer, from, lengthBytes);
    }
  }
  if (needsSlots) putNumberField(writer, 65, 1);
  if (terms.needsReceipt) putNumberField(writer, 66, 1);
  if (grants[0]?.isSuspect) putNumberField(writer, 67, 1);
  return finishFrame(writer, arm);
}

/**
 * Encodes the fields that consecutive tasks usually share. Their creation times differ most often, so
 * that field comes last.
 */
class SharedFields {
  private readonly writer = new ByteWriter(256);
  private last: Grant | null = null;
  private fullLeaseMs = 0;
  private createdAtMs = 0;
  private claimEnd = 0;
  private queueEnd = 0;
  private bytes: Buffer = noBytes;

  /** The result is valid until the next call. */
  of(grant: Grant, i: number, fullLeaseMs: number): Buffer {
    const { writer, last } = this;
    const createdAtMs = grant.createdAtMs[i] as number;
    if (grant === last && createdAtMs === this.createdAtMs) return this.bytes;
    this.last = grant;
    const isSameClaim =
      last !== null && sharesClaim(last, grant) && fullLeaseMs === this.fullLeaseMs;
    this.fullLeaseMs = fullLeaseMs;
    const isSameQueue =
      isSameClaim && last.queue === grant.queue && last.priority === grant.priority;
    if (isSameQueue && createdAtMs === this.createdAtMs) return this.bytes;
    this.createdAtMs = createdAtMs;
    if (!isSameClaim) this.putClaim(grant);
    if (!isSameQueue) {
      writer.length = this.claimEnd;
      putTextField(writer, 2, grant.queue);
      putNumberField(writer, 4, grant.priority);
      this.queueEnd = writer.length;
    }
    writer.length = this.queueEnd;
    putTimestampField(writer, 12, createdAtMs);
    this.bytes = writer.buffer.subarray(0, writer.length);
    return this.bytes;
  }

  private putClaim(grant: Grant): void {
    const { writer } = this;
    writer.reset();
    putTextField(writer, 7, "IN_PROGRESS");
    putTextField(writer, 8, grant.workerId);
    putTextField(writer, 9, formatTime(grant.leaseUntilMs));
    putTextField(writer, 11, grant.tenant);
    putTimestampField(writer, 13, grant.updatedAtMs);
    putNumberField(writer, 20, grant.leaseToken);
    putNumberField(writer, 62, this.fullLeaseMs);
    this.claimEnd = writer.length;
  }
}

function sharesClaim(a: Grant, b: Grant): boolean {
  return (
    a.updatedAtMs === b.updatedAtMs &&
    a.leaseUntilMs === b.leaseUntilMs &&
    a.leaseToken === b.leaseToken &&
    a.workerId === b.workerId &&
    a.tenant === b.tenant
  );
}

function putTask(writer: ByteWriter, grant: Grant, i: number, shared: Buffer): void {
  const from = grant.payloadFrom[i] as number;
  const to = grant.payloadTo[i] as number;
  writer.reserve(ownBytes + shared.length + to - from);
  const out = writer.buffer;
  let at = writer.length;
  out[at++] = idTag;
  out[at++] = 36;
  writeTaskIdAscii(grant.ids, i * 16, out, at);
  at += 36;
  if (to > from) {
    out[at++] = payloadTag;
    at = putVarint(out, at, to - from);
    at = copyBytes(grant.payloads, from, to, out, at);
  }
  out[at++] = maxAttemptsTag;
  at = putVarint(out, at, grant.maxAttempts[i] as number);
  out[at++] = attemptsTag;
  at = putVarint(out, at, grant.attempts[i] as number);
  out.set(shared, at);
  writer.length = at + shared.length;
}

/** Encodes the metadata of tasks, once for consecutive ones that share it. */
class MetadataFields {
  private writer: ByteWriter | null = null;
  private metadata: Buffer | null = null;
  private encoded: Buffer | null = null;

  /** The result is valid until the next call. */
  of(grant: Grant, i: number): Buffer | null {
    const metadata = grant.metadata?.[i];
    if (!metadata) return null;
    if (metadata === this.metadata) return this.encoded;
    this.writer ??= new ByteWriter(256);
    this.writer.reset();
    putMetadata(this.writer, metadata);
    this.metadata = metadata;
    this.encoded = this.writer.buffer.subarray(0, this.writer.length);
    return this.encoded;
  }
}

function putMetadata(writer: ByteWriter, metadata: Buffer): void {
  putTaskFields(writer, "task", decodeMetadata(metadata));
  const results = itemIn(metadata, internalItems.results);
  if (results) putResults(writer, results);
}

/** Writes the outcomes of the task's predecessors in its workflow. */
function putResults(writer: ByteWriter, item: Buffer): void {
  for (const { name, taskId, state, result, error, isLeftOut } of decodeDependencyResults(item)) {
    const one = new ByteWriter(128 + (result?.length ?? 0));
    putTextField(one, 1, name);
    putTextField(one, 2, taskId);
    putTextField(one, 3, state);
    if (result) putBytesField(one, 4, result);
    putTextField(one, 5, error);
    putNumberField(one, 6, isLeftOut ? 1 : 0);
    putBytesField(writer, 50, one.finish());
  }
}

/** A task as decoded from the worker stream. */
export interface ReceivedTask {
  id: string;
  queue: string;
  /** A view into the received frame, not a copy. */
  payload: Buffer;
  priority: number;
  maxAttempts: number;
  workerId: string;
  /** The lease expiry, in RFC 3339 format. */
  leaseUntil: string;
  attempts: number;
  tenant: string;
  createdAtMs: number;
  updatedAtMs: number;
  leaseToken: number;
  /** The full length of the lease in ms, or 0 if the server did not state it. */
  fullLeaseMs: number;
  /** The optional task fields, or null if none is set. */
  fields: TaskFields | null;
  /** The outcomes of the task's predecessors in its workflow, or null if there are none. */
  results: DependencyResult[] | null;
}

/**
 * Decodes the `task` or `task_batch` message in buffer[from..to). Both have the same layout.
 * @throws DecodeError if the message is malformed
 */
export function decodeTasks(buffer: Buffer, from: number, to: number): ReceivedTask[] {
  const outer = new WireReader(buffer, from, to);
  const inner = new WireReader(buffer, from, to);
  const tasks: ReceivedTask[] = [];
  while (outer.at < to) {
    const tag = outer.varint();
    if (tag !== tasksTag) {
      outer.skip(tag);
      continue;
    }
    const end = outer.span();
    inner.move(outer.at, end);
    tasks.push(decodeTask(inner));
    outer.at = end;
  }
  return tasks;
}

function decodeTask(reader: WireReader): ReceivedTask {
  const task: ReceivedTask = {
    id: "",
    queue: "",
    payload: noBytes,
    priority: 0,
    maxAttempts: 0,
    workerId: "",
    leaseUntil: "",
    attempts: 0,
    tenant: "",
    createdAtMs: 0,
    updatedAtMs: 0,
    leaseToken: 0,
    fullLeaseMs: 0,
    fields: null,
    results: null,
  };
  while (reader.at < reader.end) decodeTaskField(reader, reader.varint(), task);
  return task;
}

function decodeTaskField(reader: WireReader, tag: number, task: ReceivedTask): void {
  switch (tag) {
    case idTag:
      task.id = reader.text();
      return;
    case queueTag:
      task.queue = reader.name();
      return;
    case payloadTag:
      task.payload = reader.bytes();
      return;
    case priorityTag:
      task.priority = reader.int32();
      return;
    case maxAttemptsTag:
      task.maxAttempts = reader.int32();
      return;
    case workerIdTag:
      task.workerId = reader.name();
      return;
    case leaseUntilTag:
      task.leaseUntil = reader.name();
      return;
    case attemptsTag:
      task.attempts = reader.int32();
      return;
    case tenantTag:
      task.tenant = reader.name();
      return;
    case createdAtTag:
      task.createdAtMs = readTimestamp(reader);
      return;
    case updatedAtTag:
      task.updatedAtMs = readTimestamp(reader);
      return;
    case leaseTokenTag:
      task.leaseToken = reader.varint();
      return;
    case fullLeaseTag:
      task.fullLeaseMs = reader.varint();
      return;
    case resultsTag:
      task.results ??= [];
      task.results.push(reader.listItem(readResult));
      return;
    default: {
      const field = taskFieldsByTag.get(tag);
      if (field === undefined) reader.skip(tag);
      else task.fields = readTaskField(reader, field, task.fields);
    }
  }
}

function readResult(reader: WireReader): DependencyResult {
  const texts = new Map<number, string>();
  let result: Buffer | null = null;
  let isLeftOut = false;
  reader.message((tag) => {
    if (tag === sizedTag(4)) result = reader.bytes();
    else if (tag === varintTag(6)) isLeftOut = reader.bool();
    else if ([1, 2, 3, 5].includes(tag >> 3) && (tag & 7) === 2) texts.set(tag >> 3, reader.text());
    else reader.skip(tag);
  });
  const [name = "", taskId = "", state, error = ""] = [1, 2, 3, 5].map((n) => texts.get(n));
  // Treat an unknown state from a newer server as a failure.
  const known = taskStates.find((one) => one === state) ?? "failed";
  return { name, taskId, state: known, result, error, isLeftOut };
}
