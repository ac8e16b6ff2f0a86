/**
 * The optional fields of a task. The queue acts on those that have a `rule` (engine/queue/rules.ts) and
 * treats the others as opaque. A row of `taskFields` is all that codecs, schemas, clients and the
 * CLI need to know about a field: the edges iterate over the table, and the layers in between pass
 * the encoded metadata through (metadata.ts).
 */
import { constants } from "../constants/index.ts";
import { exceedsAttributeBytes, isJsonObjectText, type TaskAttributes } from "./attributes.ts";
import { type BackoffPolicy, backoffPolicies } from "./backoff-policies.ts";
import type { Reference } from "./references.ts";

/** Optional task fields, set by producers and read by workers. */
export interface TaskFields {
  /** An http or https URL to call when the task finishes; at most 2048 characters. */
  readonly webhook?: string;
  /** `traceparent` of W3C Trace Context; at most 256 characters. */
  readonly traceParent?: string;
  /** `tracestate` of W3C Trace Context; at most 512 characters. */
  readonly traceState?: string;
  /** Time limit of one attempt's handler in seconds, 0.001..86,400. */
  readonly timeLimitSeconds?: number;
  /** Up to 16 labels for finding tasks, each 1..64 visible ASCII characters without a comma. */
  readonly tags?: readonly string[];
  /** Name of the schedule that created the task. */
  readonly schedule?: string;
  /** The time for which the task was scheduled (RFC 3339), even if it was created later. */
  readonly scheduledAt?: string;
  /** ID of the workflow that the task belongs to. */
  readonly workflowId?: string;
  /** Name of the task in its workflow. */
  readonly workflowTask?: string;
  /** ID of the task that invoked this one as a step. Set by the server. */
  readonly parentId?: string;
  /** Lease duration in seconds if the worker does not specify one, 1..86,400. */
  readonly leaseSeconds?: number;
  /** How the delay grows from attempt to attempt. */
  readonly backoffPolicy?: BackoffPolicy;
  /**
   * Delay before the second attempt in seconds, 0.001..604,800. The policy derives later delays
   * from it.
   */
  readonly backoffSeconds?: number;
  /** Maximum delay between attempts in seconds, 0.001..604,800. */
  readonly backoffMaxSeconds?: number;
  /** Retention of a completed, canceled or expired task in seconds, 1..315,360,000. */
  readonly doneRetentionSeconds?: number;
  /** Retention of a failed task in seconds, 1..315,360,000. */
  readonly failedRetentionSeconds?: number;
  /** The task expires if no worker starts it within this many seconds of its becoming ready. */
  readonly startWithinSeconds?: number;
  /**
   * Consecutive lease expirations after which the task fails regardless of remaining attempts,
   * 1..1000.
   */
  readonly maxCrashes?: number;
  /**
   * The entity that the task belongs to, such as a customer or an account. Per-key limits apply to
   * it, and a queue serves its keys round robin. 1..128 visible ASCII characters.
   */
  readonly fairnessKey?: string;
  /** The amount that the task consumes of its rate limits, 1..1,000,000,000. Default 1. */
  readonly cost?: number;
  /** ID of the open batch that the task joins. */
  readonly batchId?: string;
  /** ID of the batch whose `onSuccess` or `onFinish` this task is. Set by the server. */
  readonly followsBatch?: string;
  /**
   * The name under which a transaction created the task, unique within its queue. 1..512 visible
   * ASCII characters. Only transactions set it.
   */
  readonly externalId?: string;
  /**
   * The names of the task's options that apply only if its queue does not set them. The SDKs list those that
   * come from a definition.
   */
  readonly defaults?: readonly string[];
  /** The JSON text of the task's attributes. */
  readonly attributes?: string;
}

/** The task fields as an application reads them. */
export interface TaskFieldValues extends Omit<TaskFields, "attributes"> {
  /** A JSON object of at most 256 KiB beside the payload. Updates change it member by member. */
  readonly attributes?: TaskAttributes;
}

/** Parses the attributes, if there are any. */
export function fieldValuesOf(fields: TaskFields): TaskFieldValues {
  if (fields.attributes === undefined) return fields as Omit<TaskFields, "attributes">;
  return { ...fields, attributes: JSON.parse(fields.attributes) };
}

/** Task fields as an application supplies them, where unset fields may be undefined. */
export type TaskFieldsInput = {
  readonly [Name in keyof TaskFieldValues]: TaskFieldValues[Name] | undefined;
};

/** Task fields whose attributes are an object or its text. */
type AnyFields = TaskFieldsInput | TaskFields;

/** A JSON object in HTTP and the SDKs, and its text everywhere else. */
interface ObjectRule {
  readonly form: "object";
  readonly names: "nothing";
  readonly bytesMax: number;
}

interface StringRule {
  readonly form: "text";
  /** What the value refers to, which determines the right to set it. */
  readonly names: Reference;
  /** Whether thousands of consecutive tasks have the same value, so that decoders cache it. */
  readonly isShared?: true;
  /** The allowed values, for an enumeration. */
  readonly choices?: readonly string[];
  /** Description for error messages, such as "an http or https URL". */
  readonly kind: string;
  /**
   * An ASCII-only regular expression that is valid in JSON Schema and in `RegExp` with the u flag.
   */
  readonly pattern: string;
  readonly charsMax: number;
}

interface StringListRule {
  readonly form: "texts";
  /** What each element refers to, which determines the right to set it. */
  readonly names: Reference;
  /** Description of one element, for error messages. */
  readonly kind: string;
  /** Pattern that each element must match. */
  readonly pattern: string;
  readonly charsMax: number;
  readonly itemsMax: number;
}

interface NumberRule {
  readonly form: "number";
  /** Greater than 0, because 0 means unset on the wire. */
  readonly minimum: number;
  readonly maximum: number;
  readonly isInteger?: true;
}

type RuleOf<Value> = Value extends string
  ? StringRule
  : Value extends number
    ? NumberRule
    : StringListRule;

interface FieldSpec {
  /**
   * Field number in CreateTask (proto/producerpb.proto), below 256. It also identifies the field in
   * the log, in the store and between nodes, so it must never be reused.
   */
  readonly create: number;
  /** Field number in Task (proto/workerpb.proto). */
  readonly task: number;
  /**
   * Set if the tasks of a block share the field. With `queue`, a queue can define a default for its tasks
   * (queue-settings.ts).
   */
  readonly rule?: "task" | "queue";
  /** Set if copies and dead letters of the task do not get the field. */
  readonly isOriginalOnly?: true;
  /** Description for the API reference and the CLI help. */
  readonly doc: string;
}

type FieldName = keyof TaskFields;

const printable = "^[\\x20-\\x7e]+$";
const tenYearsSeconds = 315_360_000;

export const taskFields: {
  readonly [Name in FieldName]-?: FieldSpec &
    (Name extends "attributes" ? ObjectRule : RuleOf<NonNullable<TaskFields[Name]>>);
} = {
  webhook: {
    form: "text",
    names: "webhook",
    kind: "an http or https URL",
    charsMax: 2048,
    pattern: "^https?://[\\x21-\\x7e]+$",
    create: 5,
    task: 5,
    isOriginalOnly: true,
    doc: "URL to call when the task finishes",
  },
  traceParent: {
    form: "text",
    names: "nothing",
    kind: "printable ASCII",
    pattern: printable,
    charsMax: 256,
    create: 10,
    task: 21,
    doc: "W3C trace context, passed to the worker",
  },
  traceState: {
    form: "text",
    names: "nothing",
    kind: "printable ASCII",
    pattern: printable,
    charsMax: 512,
    create: 11,
    task: 22,
    doc: "W3C trace state, passed to the worker",
  },
  timeLimitSeconds: {
    ...secondsOf(0.001, 86_400),
    create: 21,
    task: 23,
    doc: "Time limit of one attempt, in seconds",
  },
  tags: {
    form: "texts",
    names: "nothing",
    kind: "visible ASCII without a comma",
    charsMax: 64,
    itemsMax: 16,
    pattern: "^[\\x21-\\x2b\\x2d-\\x7e]+$",
    create: 22,
    task: 24,
    doc: "Label for finding tasks",
  },
  schedule: {
    form: "text",
    names: "nothing",
    kind: "a schedule's name",
    charsMax: 128,
    pattern: "^[A-Za-z0-9._:-]+$",
    create: 30,
    task: 30,
    doc: "Name of the schedule that created the task",
  },
  scheduledAt: {
    form: "text",
    names: "nothing",
    kind: "an RFC 3339 time",
    charsMax: 40,
    pattern: "^[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt][0-9:.]+([Zz]|[+-][0-9]{2}:[0-9]{2})$",
    create: 31,
    task: 31,
    doc: "Time for which the task was scheduled",
  },
  workflowId: {
    form: "text",
    names: "nothing",
    kind: "a workflow's ID",
    charsMax: 128,
    pattern: "^[A-Za-z0-9._:-]+$",
    create: 32,
    task: 32,
    isOriginalOnly: true,
    doc: "ID of the workflow that the task belongs to",
  },
  workflowTask: {
    form: "text",
    names: "nothing",
    kind: "a task's name in its workflow",
    charsMax: 128,
    pattern: "^[A-Za-z0-9._:-]+$",
    create: 33,
    task: 33,
    isOriginalOnly: true,
    doc: "Name of the task in its workflow",
  },
  parentId: {
    form: "text",
    names: "nothing",
    kind: "a task's ID",
    charsMax: 36,
    pattern: "^[0-9a-f-]+$",
    create: 34,
    task: 34,
    isOriginalOnly: true,
    doc: "ID of the task that invoked this one as a step",
  },
  leaseSeconds: {
    ...secondsOf(1, 86_400),
    create: 40,
    task: 40,
    doc: "Lease duration in seconds if the worker specifies none",
  },
  backoffPolicy: {
    form: "text",
    names: "nothing",
    kind: `one of ${backoffPolicies.join()}`,
    choices: backoffPolicies,
    pattern: `^(${backoffPolicies.join("|")})$`,
    charsMax: 32,
    create: 41,
    task: 41,
    rule: "queue",
    doc: `How the delay between attempts grows: ${backoffPolicies.join(", ")}`,
  },
  backoffSeconds: {
    ...secondsOf(0.001, 604_800),
    create: 42,
    task: 42,
    doc: "Delay before the second attempt, in seconds",
  },
  backoffMaxSeconds: {
    ...secondsOf(0.001, 604_800),
    create: 43,
    task: 43,
    doc: "Maximum delay between attempts, in seconds",
  },
  doneRetentionSeconds: {
    ...secondsOf(1, tenYearsSeconds),
    create: 44,
    task: 44,
    doc: "Retention of a completed, canceled or expired task, in seconds",
  },
  failedRetentionSeconds: {
    ...secondsOf(1, tenYearsSeconds),
    create: 45,
    task: 45,
    doc: "Retention of a failed task, in seconds",
  },
  startWithinSeconds: {
    ...secondsOf(0.001, tenYearsSeconds),
    create: 46,
    task: 46,
    doc: "Expire the task unless it starts within this many seconds of becoming ready",
  },
  maxCrashes: {
    form: "number",
    minimum: 1,
    maximum: 1000,
    isInteger: true,
    rule: "queue",
    create: 47,
    task: 47,
    doc: "Consecutive lease expirations after which the task fails",
  },
  fairnessKey: {
    form: "text",
    names: "nothing",
    kind: "visible ASCII",
    charsMax: 128,
    pattern: "^[\\x21-\\x7e]+$",
    create: 60,
    task: 60,
    doc: "Key for per-key limits and round-robin delivery, such as a customer id",
  },
  cost: {
    form: "number",
    minimum: 1,
    maximum: 1_000_000_000,
    isInteger: true,
    create: 61,
    task: 61,
    rule: "task",
    doc: "Amount that the task consumes of its rate limits",
  },
  batchId: {
    form: "text",
    names: "batchMember",
    isShared: true,
    kind: "a batch's ID",
    charsMax: 128,
    pattern: "^[A-Za-z0-9._:-]+$",
    create: 38,
    task: 38,
    isOriginalOnly: true,
    rule: "task",
    doc: "ID of the batch that the task belongs to",
  },
  followsBatch: {
    form: "text",
    names: "nothing",
    kind: "a batch's ID",
    charsMax: 128,
    pattern: "^[A-Za-z0-9._:-]+$",
    create: 39,
    task: 39,
    doc: "ID of the batch whose follow-up task this is",
  },
  externalId: {
    form: "text",
    names: "nothing",
    kind: "visible ASCII",
    charsMax: 512,
    pattern: "^[\\x21-\\x7e]+$",
    create: 48,
    task: 48,
    isOriginalOnly: true,
    doc: "Name under which a transaction created the task",
  },
  defaults: {
    form: "texts",
    names: "nothing",
    kind: "the name of an option that a queue can set",
    charsMax: 32,
    itemsMax: 16,
    pattern:
      "^((timeLimit|lease|backoff|backoffMax|(done|failed)Retention|startWithin)Seconds|backoffPolicy|maxCrashes)$",
    create: 51,
    task: 51,
    rule: "task",
    doc: "Option of the task that applies only if its queue does not set it",
  },
  attributes: {
    form: "object",
    names: "nothing",
    bytesMax: constants.attributesBytes,
    create: 49,
    task: 49,
    doc: "JSON object that accompanies the payload",
  },
};

/** Describes a duration field for which a queue can define a default. */
function secondsOf(minimum: number, maximum: number) {
  return { form: "number", minimum, maximum, rule: "queue" } as const;
}

/** A row of `taskFields` with its name. */
export type TaskField = { readonly name: FieldName } & FieldSpec &
  (StringRule | StringListRule | NumberRule | ObjectRule);

export const taskFieldList: readonly TaskField[] = Object.entries(taskFields).map(
  ([name, row]) => ({ ...row, name: name as FieldName }),
);

export type TaskFieldValue = string | number | readonly string[];

/** Returns the field's value, or undefined if it is unset. */
export function taskFieldOf(from: TaskFields, { name }: TaskField): TaskFieldValue | undefined {
  return from[name];
}

const patterns = new Map<string, RegExp>();
for (const field of taskFieldList) {
  if ("pattern" in field) patterns.set(field.pattern, new RegExp(field.pattern, "u"));
}

const positions = new Map<string, number>(taskFieldList.map(({ name }, i) => [name, i]));
const noFields: readonly TaskField[] = [];

/**
 * Returns the fields that an object sets, in the order of `taskFieldList`. Visiting the few
 * properties of a plain object takes a tenth of the time of looking up every field.
 */
export function setFieldsOf(from: AnyFields): readonly TaskField[] {
  if (Object.getPrototypeOf(from) !== Object.prototype) {
    return taskFieldList.filter(({ name }) => from[name] !== undefined);
  }
  let found: number[] | null = null;
  for (const name in from) {
    const position = positions.get(name);
    if (position === undefined || from[name as FieldName] === undefined) continue;
    found ??= [];
    let at = found.length;
    for (; at > 0 && (found[at - 1] as number) > position; at--)
      found[at] = found[at - 1] as number;
    found[at] = position;
  }
  return found?.map((position) => taskFieldList[position] as TaskField) ?? noFields;
}

/** Extracts the task fields from an object. Returns null if it has none. */
export function pickTaskFields(from: AnyFields): TaskFields | null {
  let fields: Record<string, unknown> | null = null;
  for (const { name, form } of setFieldsOf(from)) {
    const value = from[name];
    fields ??= {};
    fields[name] = form === "object" && typeof value !== "string" ? JSON.stringify(value) : value;
  }
  return fields;
}

/**
 * Like `pickTaskFields`, for a task that a workflow, schedule or other feature creates. Such a task
 * cannot join a batch.
 */
export function pickTaskOptions(from: AnyFields): TaskFields | null {
  const fields = pickTaskFields(from);
  if (fields?.batchId === undefined && fields?.followsBatch === undefined) return fields;
  const { batchId, followsBatch, ...options } = fields;
  return pickTaskFields(options);
}

/** The fields that copies and dead letters of a task do not get. */
export const originalOnlyFields = (Object.keys(taskFields) as FieldName[]).filter(
  (name) => "isOriginalOnly" in taskFields[name],
);

/** The reason why a create outside a transaction cannot have an `externalId`. */
export const externalIdRule = "only a transaction sets it; to deduplicate, use an idempotency key";

/** Describes the valid values of a field, such as "printable ASCII, at most 256 characters". */
export function describeFieldRule(field: TaskField): string {
  switch (field.form) {
    case "text":
      return `${field.kind}, at most ${field.charsMax} characters`;
    case "texts":
      return `at most ${field.itemsMax} strings, each ${field.kind}, at most ${field.charsMax} characters`;
    case "object":
      return `a JSON object of at most ${field.bytesMax} bytes`;
    case "number":
      return `${field.isInteger ? "an integer" : "a number"} from ${field.minimum} to ${field.maximum}`;
  }
}

/** Returns the first field with an invalid value, or null. */
export function findInvalidField(fields: TaskFields): TaskField | null {
  for (const field of setFieldsOf(fields)) if (!isValid(field, fields[field.name])) return field;
  return null;
}

function isValid(field: TaskField, value: unknown): boolean {
  switch (field.form) {
    case "text":
      return isValidString(field, value);
    case "texts":
      return (
        Array.isArray(value) &&
        value.length <= field.itemsMax &&
        value.every((item) => isValidString(field, item))
      );
    case "object":
      return typeof value === "string" && !exceedsAttributeBytes(value) && isJsonObjectText(value);
    case "number":
      return (
        typeof value === "number" &&
        value >= field.minimum &&
        value <= field.maximum &&
        (field.isInteger !== true || Number.isInteger(value))
      );
  }
}

function isValidString(
  { pattern, charsMax }: StringRule | StringListRule,
  value: unknown,
): boolean {
  if (typeof value !== "string" || value.length > charsMax) return false;
  return patterns.get(pattern)?.test(value) === true;
}

/** Returns the field's name in the .proto files and in gRPC errors, such as `trace_parent`. */
export function protoNameOf(field: TaskField): string {
  return field.name.replace(/[A-Z]/gu, (letter) => `_${letter.toLowerCase()}`);
}
