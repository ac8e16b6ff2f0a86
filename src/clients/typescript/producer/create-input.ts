/** Validates and encodes task options and payloads. Rejects values that the server would clamp. */

import type { CreateInput } from "../../../common/api/protobuf/client-create-frame.ts";
import { exceedsBytes } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { parseTime } from "../../../common/base/rfc3339.ts";
import {
  describeFieldRule,
  externalIdRule,
  findInvalidField,
  pickTaskFields,
  setFieldsOf,
  type TaskFields,
  type TaskFieldsInput,
  taskFieldList,
  taskFieldOf,
} from "../../../common/base/task/fields.ts";
import {
  findUniqueFault,
  pickUniqueFields,
  type UniqueFields,
} from "../../../common/base/task/unique.ts";
import { checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import { isDate, isUint8Array, utf8Bytes } from "../host.ts";
import type { TimeInput } from "../http/types/common.ts";
import { toJson } from "../json-loss.ts";
import { valueJson } from "../values/encoding.ts";

/** The options of a task. Omitted options take the queue's or the server's default. */
export interface TaskOptions extends TaskFieldsInput, UniqueFields {
  /** The priority, 0..9. Higher priorities are claimed first. Defaults to 0. */
  readonly priority?: number | undefined;
  /** The number of attempts before the task fails, 1..1000. */
  readonly maxAttempts?: number | undefined;
  /** The number of attempts if neither the task nor its queue sets it. A definition provides it. */
  readonly defaultMaxAttempts?: number | undefined;
  /**
   * The delay in seconds until the task is ready. Whole seconds are timed by the server's clock,
   * fractional values by this machine's.
   */
  readonly delaySeconds?: number | undefined;
  /** When the task becomes ready. Overrides `delaySeconds`. */
  readonly runAt?: TimeInput | undefined;
  /**
   * A key of 1..256 bytes that deduplicates creates: the same key returns the same task for as long
   * as its record is retained, across processes and your own retries. The SDK's internal retries
   * are safe without it. A repeat with another queue or payload fails with `idempotency_conflict`.
   * Its options are ignored.
   */
  readonly idempotencyKey?: string | undefined;
}

/** An item of `enqueueBatch`. */
export interface EnqueueItem extends TaskOptions {
  readonly queue: string;
  /** A Uint8Array is stored byte for byte; any other value is encoded as JSON. */
  readonly payload: unknown;
}

const fieldNames = taskFieldList.map(({ name }) => name);
const originNames = [
  "schedule",
  "scheduledAt",
  "workflowId",
  "workflowTask",
  "parentId",
  "externalId",
];
const batchNames = ["batchId", "followsBatch"];

/** The names of the options of a task. */
export const taskOptionNames = namesOf<TaskOptions>()([
  ...fieldNames,
  "priority",
  "maxAttempts",
  "defaultMaxAttempts",
  "delaySeconds",
  "runAt",
  "idempotencyKey",
  "uniqueKey",
  "uniqueFor",
  "uniqueSeconds",
  "onDuplicate",
  "maxDelaySeconds",
]);
/** The names in the options of `enqueue`. */
export const enqueueOptionNames: ReadonlySet<string> = new Set([
  ...taskOptionNames,
  "timeoutMs",
  "abortSignal",
]);
/** The names in an item of a batch. */
export const itemOptionNames: ReadonlySet<string> = new Set([
  ...taskOptionNames,
  "queue",
  "payload",
]);
/** The names in a task of a schedule or workflow. */
export const memberOptionNames: readonly string[] = [
  ...fieldNames.filter((name) => !originNames.includes(name) && !batchNames.includes(name)),
  "queue",
  "payload",
  "priority",
  "maxAttempts",
  "defaultMaxAttempts",
];

const queueName = /^[A-Za-z0-9._:-]{1,128}$/u;

/** @throws QuorumQError invalid_argument, also for undefined, which plain JavaScript allows */
export function checkQueueName(name: unknown, field = "queue"): void {
  if (typeof name === "string" && queueName.test(name)) return;
  throw invalidArgument(
    `${field}: ${typeof name === "string" ? `"${name}"` : typeof name} is not a valid queue name (1 to 128 of A-Za-z0-9._:-)`,
  );
}

/** A queue and valid task options, from which each transport encodes its own format. */
export interface CheckedTask {
  readonly shared: SharedInput;
  readonly fields: TaskFields | null;
  readonly unique: UniqueFields | null;
  /** The delay of a unique task, which the server times even if it is fractional. */
  readonly delayMs: number;
}

/** A queue and task options, validated and encoded for reuse by many tasks. */
export interface EncodedOptions {
  readonly task: CheckedTask;
  /** The task's fields in the format of gRPC. */
  readonly fields: Uint8Array;
  /**
   * Tasks of the same group may share a frame: they have the same queue, priority and settings, or
   * all have idempotency keys, or all are unique.
   */
  readonly group: string;
  /** The group, or for tasks with a run id, the part of it that has their fairness key. */
  readonly subgroup: string;
  /** The tasks' `fairnessKey` field, or "" if they have none. */
  readonly key: string;
  /** Equal for the tasks of one queue and key, which are sent in order; "" if they have no key. */
  readonly orderKey: string;
  /** See `ownBlockKey`. */
  readonly blockKey?: Uint8Array | undefined;
}

/**
 * An option that gives a unique task a frame of its own, with this block key in its run id. The server
 * then recognizes the task when another process sends it again.
 */
export const ownBlockKey = Symbol("block key");

/** The group of all tasks that have an idempotency key. */
export const keyedGroup = "";
/** The group of all unique tasks. Their frames have a run id. */
export const uniqueGroup = "unique";

/**
 * Validates and encodes the options that tasks share.
 * @param clock - used for delays with fractions of a second
 * @throws QuorumQError invalid_argument
 */
export function encodeOptions(
  queue: string,
  given: TaskOptions & { readonly [ownBlockKey]?: Uint8Array },
  known: ReadonlySet<string> | undefined,
  clock: Clock,
  encode: (task: CheckedTask) => Uint8Array,
): EncodedOptions {
  const options = checkOptions(given, known ?? enqueueOptionNames);
  const unique = pickUniqueFields(options);
  const fields = pickTaskFields(options.attributes === undefined ? options : withText(options));
  if (unique !== null) {
    const task = checkUnique(queue, options, { fields, unique }, clock);
    // A replacement that is sent again must not replace a later one.
    const orderKey = unique.onDuplicate === "replace" ? `${queue}\0${unique.uniqueKey}` : "";
    const blockKey = given[ownBlockKey];
    const subgroup = blockKey ? `${uniqueGroup} ${blockKey.join()}` : uniqueGroup;
    return {
      task,
      fields: encode(task),
      group: uniqueGroup,
      subgroup,
      key: "",
      orderKey,
      blockKey,
    };
  }
  const shared = sharedInput(queue, options, fields, clock);
  const isKeyed = shared.idempotencyKey !== undefined;
  const group = isKeyed
    ? keyedGroup
    : `${shared.priority}${queue} ${fields ? serializeRules(fields) : ""}`;
  const key = fields?.fairnessKey ?? "";
  const task = { shared, fields, unique, delayMs: 0 };
  const subgroup = isKeyed || key === "" ? group : `${group}\0${key}`;
  return { task, fields: encode(task), group, subgroup, key, orderKey: key && `${queue} ${key}` };
}

/** @throws QuorumQError invalid_argument if JSON would lose a part of the attributes */
function withText(options: TaskOptions): TaskFields {
  const attributes = toJson("attributes", options.attributes);
  return { ...pickTaskFields({ ...options, attributes: undefined }), attributes };
}

function checkUnique(
  queue: string,
  options: TaskOptions,
  { fields, unique }: { readonly fields: TaskFields | null; readonly unique: UniqueFields },
  clock: Clock,
): CheckedTask {
  const { idempotencyKey, runAt, delaySeconds = 0 } = options;
  const fault = findUniqueFault(unique, idempotencyKey !== undefined, runAt !== undefined);
  if (fault !== null) throw invalidArgument(fault.join(": "));
  const whole = delaySeconds > 0 ? { ...options, delaySeconds: Math.ceil(delaySeconds) } : options;
  const shared = sharedInput(queue, whole, fields, clock);
  return { shared, fields, unique, delayMs: Math.ceil(delaySeconds * 1000) };
}

/** Serializes the fields that the tasks of a block share; see `rulesIn`. */
function serializeRules(fields: TaskFields): string {
  let text = "";
  for (const field of setFieldsOf(fields)) {
    const { name, rule } = field;
    if (rule || name === "webhook") text += `${name}=${String(taskFieldOf(fields, field))} `;
  }
  return text;
}

/** The options that are not task fields. */
export type SharedInput = Omit<CreateInput, "seq" | "payload"> & { readonly priority: number };

function sharedInput(
  queue: string,
  options: TaskOptions,
  fields: TaskFields | null,
  clock: Clock,
): SharedInput {
  checkQueueName(queue);
  const { priority = 0, maxAttempts, defaultMaxAttempts, idempotencyKey } = options;
  if (!isIntegerIn(priority, 0, constants.priorityMax))
    throw invalidArgument("priority: must be 0..9");
  if (!isIntegerIn(maxAttempts ?? defaultMaxAttempts ?? 1, 1, constants.maxAttemptsMax)) {
    throw invalidArgument(`maxAttempts: must be 1..${constants.maxAttemptsMax}`);
  }
  if (idempotencyKey !== undefined) {
    const isText = typeof idempotencyKey === "string" && idempotencyKey !== "";
    if (!isText || exceedsBytes(idempotencyKey, constants.idempotencyKeyBytes)) {
      throw invalidArgument(
        `idempotencyKey: must be a string of 1..${constants.idempotencyKeyBytes} bytes`,
      );
    }
  }
  if (fields?.followsBatch !== undefined || fields?.parentId !== undefined) {
    const name = fields.parentId === undefined ? "followsBatch" : "parentId";
    throw invalidArgument(`${name}: only the server sets it`);
  }
  if (fields?.externalId !== undefined) throw invalidArgument(`externalId: ${externalIdRule}`);
  const invalidField = fields && findInvalidField(fields);
  if (invalidField)
    throw invalidArgument(`${invalidField.name}: ${describeFieldRule(invalidField)}`);
  const { runAtMs, delaySeconds } = scheduleOf(options, clock);
  return {
    queue,
    priority,
    maxAttempts,
    defaultMaxAttempts,
    idempotencyKey,
    runAtMs,
    delaySeconds,
  };
}

/** Returns a time in ms since 1970; NaN for an invalid Date. @throws QuorumQError invalid_argument */
export function timeInputMs(name: string, time: TimeInput): number {
  if (isDate(time)) return time.getTime();
  const ms = typeof time === "string" ? parseTime(time) : time;
  if (typeof ms !== "number") {
    const rule = "must be a Date, ms since 1970, or an RFC 3339 time such as 2030-01-31T08:00:00Z";
    throw invalidArgument(`${name}: ${rule}`);
  }
  // A Unix time in seconds would be a time in 1970, so a task would start immediately.
  if (typeof time === "number" && time >= 1e9 && time < 1e10) {
    throw invalidArgument(
      `${name}: a number must be in ms since 1970, but this one looks like seconds`,
    );
  }
  return ms;
}

function scheduleOf(
  { runAt, delaySeconds }: TaskOptions,
  clock: Clock,
): Pick<CreateInput, "runAtMs" | "delaySeconds"> {
  if (runAt !== undefined) {
    const ms = timeInputMs("runAt", runAt);
    if (!(ms >= 0 && ms <= clock.wallMs() + constants.delaySecondsMax * 1000)) {
      throw invalidArgument("runAt: must be a valid time at most ten years from now");
    }
    return { runAtMs: Math.ceil(ms) };
  }
  if (delaySeconds === undefined || delaySeconds === 0) return {};
  if (!(delaySeconds > 0 && delaySeconds <= constants.delaySecondsMax)) {
    throw invalidArgument(`delaySeconds: must be 0..${constants.delaySecondsMax}`);
  }
  if (Number.isInteger(delaySeconds)) return { delaySeconds };
  return { runAtMs: Math.ceil(clock.wallMs() + delaySeconds * 1000) };
}

/**
 * Encodes a payload or result: a Uint8Array unchanged (also one from another realm, as in some test
 * runners), anything else as JSON.
 * @throws QuorumQError invalid_argument if the value could not come back equal
 */
export function encodePayload(value: unknown, path = "payload"): Uint8Array {
  return isUint8Array(value) ? value : utf8Bytes(valueJson(value, path));
}

function isIntegerIn(value: number, min: number, max: number): boolean {
  return Number.isInteger(value) && value >= min && value <= max;
}
