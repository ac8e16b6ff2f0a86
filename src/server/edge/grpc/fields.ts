/** Validates the fields that clients send. Over gRPC, out-of-range numbers are clamped. */

import type { CreateFrame } from "../../../common/api/protobuf/create-coder.ts";
import { exceedsBytes } from "../../../common/base/bytes.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import {
  describeFieldRule,
  externalIdRule,
  findInvalidField,
  protoNameOf,
  type TaskField,
  type TaskFields,
  taskFieldList,
} from "../../../common/base/task/fields.ts";
import { taskIdBytes } from "../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import {
  findUniqueFault,
  type UniqueFault,
  uniqueFaults,
  uniqueRuleOf,
} from "../../../common/base/task/unique.ts";
import { type WebhookUrlCheck, webhookUrlErrors } from "../../../common/base/webhooks.ts";
import type { TaskToCreate } from "../../router/router.ts";

/** Preallocated, because a frame can hold half a million tasks that fail for the same reason. */
const fieldErrors = {
  run: fieldError(
    "starts_run",
    `16 bytes, in a batch of at most ${constants.blockTasks} tasks that are not unique`,
  ),
  queue: fieldError("command", "a name of 1..128 of A-Za-z0-9._:-"),
  runAt: fieldError("run_at", "at most ten years from now"),
  delay: fieldError("delay_seconds", `0 to ${constants.delaySecondsMax}`),
  delayMs: fieldError("delay_ms", `0 to ${constants.delaySecondsMax * 1000}`),
  externalId: fieldError("external_id", externalIdRule),
  followsBatch: fieldError("follows_batch", "only the server sets it"),
  parent: fieldError("parent_id", "only the server sets it"),
  key: fieldError("idempotency_key", `at most ${constants.idempotencyKeyBytes} bytes`),
} as const;

/** Limits of a small frame. */
const smallItems = 256;
const smallBytes = 128 * KiB;

/**
 * Returns whether a frame of tasks or results is cheap whatever it contains: a few ms if every
 * task has its own queue or fields, and otherwise less than 1 ms. Payloads and results are only copied.
 */
export function isSmall(frame: { readonly count: number; readonly buffer: Buffer }): boolean {
  return frame.count <= smallItems && frame.buffer.length <= smallBytes;
}

/** A mutable TaskToCreate that is reused for every task of a stream. */
export type TaskDraft = { -readonly [Field in keyof TaskToCreate]: TaskToCreate[Field] };

export interface CreateRules {
  /** Maximum payload size. */
  readonly payloadBytes: number;
  readonly checkWebhookUrl: WebhookUrlCheck;
  /** The default for tasks that specify none, 1..1000. */
  readonly maxAttempts: number;
}

export function createDraft(): TaskDraft {
  return {
    queue: "",
    priority: 0,
    runId: null,
    maxAttempts: 1,
    delayMs: 0,
    runAtMs: 0,
    metadata: null,
    idempotencyKey: null,
    unique: null,
  };
}

/**
 * Fills the draft from the task at the frame's cursor.
 * @param nowMs - wall clock time
 * @returns the validation error, or null
 */
export function fillDraft(
  draft: TaskDraft,
  frame: CreateFrame,
  rules: CreateRules,
  nowMs: number,
): QueueError | null {
  // The queue name is usually the same string for a whole frame, so this costs one comparison.
  if (frame.queue !== draft.queue || frame.queue === "") {
    if (!isQueueName(frame.queue)) return fieldErrors.queue;
    draft.queue = frame.queue;
  }
  if (frame.payloadTo - frame.payloadFrom > rules.payloadBytes) {
    const text = `payload: over ${rules.payloadBytes} bytes (limits.payloadBytes)`;
    return new QueueError("payload_too_large", text, { field: "payload" });
  }
  draft.runId = frame.currentRun;
  if (frame.currentRun !== null) {
    const isValid = frame.currentRun.length === taskIdBytes && frame.count <= constants.blockTasks;
    if (!isValid || frame.unique !== null) return fieldErrors.run;
  }
  draft.priority = clamp(frame.priority, 0, constants.priorityMax);
  const { maxAttempts } = frame;
  draft.maxAttempts =
    maxAttempts <= 0 ? rules.maxAttempts : Math.min(maxAttempts, constants.maxAttemptsMax);
  return (
    fillTimes(draft, frame, nowMs) ?? fillUnique(draft, frame) ?? fillMetadata(draft, frame, rules)
  );
}

function fillUnique(draft: TaskDraft, frame: CreateFrame): QueueError | null {
  draft.unique = null;
  if (frame.unique === null) return null;
  const fault = findUniqueFault(frame.unique, frame.idempotencyKey !== "", frame.runAtMs >= 0);
  if (fault !== null) return uniqueErrors.get(fault) as QueueError;
  draft.unique = uniqueRuleOf(frame.unique);
  return null;
}

function fillTimes(draft: TaskDraft, frame: CreateFrame, nowMs: number): QueueError | null {
  draft.delayMs = 0;
  draft.runAtMs = 0;
  if (frame.runAtMs >= 0) {
    const isFar = frame.runAtMs > nowMs + constants.delaySecondsMax * 1000;
    if (isFar) return fieldErrors.runAt;
    // The router treats 0 as unset. 1 ms after the epoch is equally in the past.
    draft.runAtMs = Math.max(1, frame.runAtMs);
  } else if (frame.delayMs !== 0) {
    if (frame.delayMs > constants.delaySecondsMax * 1000) return fieldErrors.delayMs;
    draft.delayMs = frame.delayMs;
  } else if (frame.delaySeconds !== 0) {
    const isOutOfRange = frame.delaySeconds < 0 || frame.delaySeconds > constants.delaySecondsMax;
    if (isOutOfRange) return fieldErrors.delay;
    draft.delayMs = frame.delaySeconds * 1000;
  }
  return null;
}

/** The last valid task fields with their encoding, which the next task often shares. */
let lastValid: { rules: CreateRules; fields: TaskFields; metadata: Buffer | null } | null = null;

function fillMetadata(draft: TaskDraft, frame: CreateFrame, rules: CreateRules): QueueError | null {
  const { idempotencyKey, fields } = frame;
  draft.idempotencyKey = idempotencyKey === "" ? null : idempotencyKey;
  draft.metadata = null;
  if (exceedsBytes(idempotencyKey, constants.idempotencyKeyBytes)) {
    return fieldErrors.key;
  }
  if (fields === null) return null;
  if (lastValid?.rules === rules && areEqual(fields, lastValid.fields)) {
    draft.metadata = lastValid.metadata;
    return null;
  }
  if (fields.parentId !== undefined) return fieldErrors.parent;
  if (fields.followsBatch !== undefined) return fieldErrors.followsBatch;
  if (fields.externalId !== undefined) return fieldErrors.externalId;
  const invalid = findInvalidField(fields);
  if (invalid !== null) return taskFieldErrors.get(invalid) as QueueError;
  const fault = fields.webhook === undefined ? null : rules.checkWebhookUrl(fields.webhook);
  if (fault !== null) return webhookErrors.get(fault) ?? fieldError("webhook", fault);
  draft.metadata = encodeMetadata(fields);
  lastValid = { rules, fields, metadata: draft.metadata };
  return null;
}

/** Compares the values by identity, so fields with lists always differ. */
function areEqual(a: TaskFields, b: TaskFields): boolean {
  let name: keyof TaskFields;
  for (name in a) if (a[name] !== b[name]) return false;
  for (name in b) if (a[name] === undefined) return false;
  return true;
}

/** Preallocated validation errors by task field. */
const taskFieldErrors: ReadonlyMap<TaskField, QueueError> = new Map(
  taskFieldList.map((field) => [field, fieldError(protoNameOf(field), describeFieldRule(field))]),
);

const uniqueErrors: ReadonlyMap<UniqueFault, QueueError> = new Map(
  Object.values(uniqueFaults).map((fault) => {
    const onWire = (text: string) => text.replace(/[A-Z]/gu, (one) => `_${one.toLowerCase()}`);
    return [fault, fieldError(onWire(fault[0]), onWire(fault[1]))];
  }),
);

const webhookErrors: ReadonlyMap<string, QueueError> = new Map(
  Object.values(webhookUrlErrors).map((fault) => [fault, fieldError("webhook", fault)]),
);

function fieldError(field: string, rule: string): QueueError {
  return new QueueError("invalid_argument", `${field}: ${rule}`, { field });
}

/** `[A-Za-z0-9._:-]{1,128}` */
export function isQueueName(name: string): boolean {
  return /^[A-Za-z0-9._:-]{1,128}$/u.test(name);
}

/** 1..128 characters, none of them a control character. */
export function isWorkerId(text: string): boolean {
  if (text.length === 0 || text.length > constants.workerIdChars) return false;
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern is meant to match them
  return !/[\x00-\x1f\x7f]/u.test(text);
}

export function clamp(value: number, low: number, high: number): number {
  return Math.min(Math.max(value, low), high);
}
