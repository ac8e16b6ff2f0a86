/**
 * The `create` and `create_batch` events of the producer stream, which clients write and servers
 * read.
 *
 * The server decodes a frame in place. The frame acts as its own cursor: `next` advances to the
 * next task and sets the fields below, so nothing is allocated per task. Only the offset of each
 * seq is kept, for the acks.
 */

import type { TaskFields } from "../../base/task/fields.ts";
import type { UniqueFields } from "../../base/task/unique.ts";
import { createFieldsByTag, readTaskField } from "./task-fields.ts";
import {
  type Arm,
  countItems,
  doubleTag,
  readTimestamp,
  sizedTag,
  varintTag,
  WireReader,
  wireText,
} from "./wire.ts";

/** Field numbers of the oneof arms of ProducerClientEvent. */
export const createArms = { create: 2, createBatch: 3 } as const;

/** Tags of CreateTask's fields. The run id has the same tag in CreateTaskBatch. */
const seqTag = varintTag(1);
const queueTag = sizedTag(2);
const payloadTag = sizedTag(3);
const priorityTag = varintTag(4);
const maxAttemptsTag = varintTag(6);
const defaultMaxAttemptsTag = varintTag(12);
const idempotencyKeyTag = sizedTag(7);
const runAtTag = sizedTag(8);
const delaySecondsTag = varintTag(9);
const runIdTag = sizedTag(20);
const delayMsTag = varintTag(23);
/** The unique options by tag. */
const uniqueTags = new Map<number, keyof UniqueFields>([
  [sizedTag(70), "uniqueKey"],
  [sizedTag(71), "uniqueFor"],
  [doubleTag(72), "uniqueSeconds"],
  [sizedTag(73), "onDuplicate"],
  [doubleTag(74), "maxDelaySeconds"],
]);
export const startsRunTag = sizedTag(24);
/** Tag of CreateTaskBatch.tasks. */
const tasksTag = sizedTag(1);

/** A received `create` or `create_batch` event, and a cursor over its tasks. */
export class CreateFrame {
  readonly kind: "create" | "create_batch";
  readonly buffer: Buffer;
  readonly count: number;
  /** Offset of each task's raw seq varint in `buffer`; 0 if absent, which means seq 0. */
  readonly seqAt: Uint32Array;
  /** The run id of the batch or of the single task, or null. Set once all tasks have been read. */
  runId: Buffer | null = null;

  /** The last `starts_run` up to the current task, or null. */
  currentRun: Buffer | null = null;

  // The current task. Absent strings are "" and absent numbers 0.
  queue = "";
  priority = 0;
  maxAttempts = 0;
  defaultMaxAttempts = 0;
  delaySeconds = 0;
  delayMs = 0;
  /** Unix time in ms, or -1 if absent. */
  runAtMs = -1;
  idempotencyKey = "";
  /** The optional task fields, or null if none is set. */
  fields: TaskFields | null = null;
  /** The unique options, not yet validated, or null if none is set. */
  unique: UniqueFields | null = null;
  payloadFrom = 0;
  payloadTo = 0;

  private readonly reader: WireReader;
  private readonly end: number;
  private nextAt: number;
  private index = 0;
  /** The tasks of a frame usually share one queue, so its name is decoded once. */
  private lastQueue = "";
  private queueFrom = 0;
  private queueTo = 0;

  /** @throws DecodeError if the frame's outer structure is malformed */
  constructor(buffer: Buffer, arm: Arm) {
    this.kind = arm.field === createArms.create ? "create" : "create_batch";
    this.buffer = buffer;
    this.count = this.kind === "create" ? 1 : countItems(buffer, arm.from, arm.to);
    this.seqAt = new Uint32Array(this.count);
    this.reader = new WireReader(buffer);
    this.nextAt = arm.from;
    this.end = arm.to;
  }

  /**
   * Advances to the next task. After the last one, `runId` is set.
   * @throws DecodeError if the task is malformed; the frame is then unusable
   */
  next(): boolean {
    if (this.kind === "create") {
      if (this.index > 0) return false;
      this.readTask(this.nextAt, this.end);
      return true;
    }
    const reader = this.reader;
    reader.move(this.nextAt, this.end);
    while (reader.at < reader.end) {
      const tag = reader.tag();
      if (tag === tasksTag) {
        const to = reader.span();
        this.nextAt = to;
        this.readTask(reader.at, to);
        return true;
      }
      if (tag === runIdTag) this.runId = readRunId(reader);
      else reader.skip(tag);
    }
    this.nextAt = this.end;
    return false;
  }

  /** Returns a function that moves the cursor back to where it is now. */
  mark(): () => void {
    const { nextAt, index, currentRun } = this;
    return () => {
      this.nextAt = nextAt;
      this.index = index;
      this.currentRun = currentRun;
    };
  }

  private readTask(from: number, to: number): void {
    const reader = this.reader;
    reader.move(from, to);
    this.clear();
    while (reader.at < to) this.readField(reader, reader.tag());
    this.index++;
  }

  private clear(): void {
    this.queue = "";
    this.priority = 0;
    this.maxAttempts = 0;
    this.defaultMaxAttempts = 0;
    this.delaySeconds = 0;
    this.delayMs = 0;
    this.runAtMs = -1;
    this.idempotencyKey = "";
    this.fields = null;
    this.unique = null;
    this.payloadFrom = 0;
    this.payloadTo = 0;
  }

  private readField(reader: WireReader, tag: number): void {
    switch (tag) {
      case seqTag:
        this.seqAt[this.index] = reader.at;
        reader.varint();
        return;
      case queueTag:
        this.queue = this.readQueue(reader);
        return;
      case payloadTag:
        this.payloadTo = reader.span();
        this.payloadFrom = reader.at;
        reader.at = this.payloadTo;
        return;
      case priorityTag:
        this.priority = reader.int32();
        return;
      case maxAttemptsTag:
        this.maxAttempts = reader.int32();
        return;
      default:
        this.readRareField(reader, tag);
    }
  }

  private readRareField(reader: WireReader, tag: number): void {
    switch (tag) {
      case idempotencyKeyTag:
        this.idempotencyKey = reader.text();
        return;
      case defaultMaxAttemptsTag:
        this.defaultMaxAttempts = reader.int32();
        return;
      case startsRunTag:
        this.currentRun = readRunId(reader) ?? this.currentRun;
        return;
      case runAtTag:
        this.runAtMs = readTimestamp(reader);
        return;
      case delaySecondsTag:
        this.delaySeconds = reader.int32();
        return;
      case delayMsTag:
        this.delayMs = reader.varint();
        return;
      case runIdTag:
        if (this.kind === "create") this.runId = readRunId(reader);
        else reader.skip(tag);
        return;
      default: {
        const field = createFieldsByTag.get(tag);
        if (field === undefined) this.readUniqueField(reader, tag);
        else this.fields = readTaskField(reader, field, this.fields);
      }
    }
  }

  private readUniqueField(reader: WireReader, tag: number): void {
    const name = uniqueTags.get(tag);
    if (name === undefined) {
      reader.skip(tag);
      return;
    }
    const value = name.endsWith("Seconds") ? reader.double() : reader.text();
    if (value === "" || value === 0) return;
    this.unique ??= {};
    (this.unique as Record<string, unknown>)[name] = value;
  }

  private readQueue(reader: WireReader): string {
    const to = reader.span();
    const from = reader.at;
    reader.at = to;
    const { buffer } = this;
    if (this.lastQueue !== "" && sameBytes(buffer, from, to, this.queueFrom, this.queueTo)) {
      return this.lastQueue;
    }
    this.lastQueue = wireText(buffer, from, to);
    this.queueFrom = from;
    this.queueTo = to;
    return this.lastQueue;
  }
}

function readRunId(reader: WireReader): Buffer | null {
  const bytes = reader.bytes();
  return bytes.length === 0 ? null : bytes;
}

function sameBytes(buffer: Buffer, from: number, to: number, at: number, end: number): boolean {
  if (to - from !== end - at) return false;
  for (let i = from, j = at; i < to; i++, j++) if (buffer[i] !== buffer[j]) return false;
  return true;
}
