/**
 * Building blocks of the HTTP API's schemas.
 *
 * Request schemas are written for the strict `v1` dialect, which rejects unknown fields and values
 * out of range. The `codeq` dialect ignores the former and clamps some of the latter; `forDialect`
 * derives its schemas. Key order matters: a validation error names the first invalid field.
 *
 * In a request, every string that is not an enumeration must declare what it names, with `naming`
 * or `plain`. The declaration determines the right that the field needs (server/auth/rights.ts).
 */
import Type, { Optional } from "typebox";
import { constants } from "../../base/constants/index.ts";
import { errorCodes } from "../../base/errors.ts";
import type { Reference } from "../../base/task/references.ts";
import type { RawJson } from "../json/reader.ts";

export type Dialect = "v1" | "codeq";

/** Names of queues, elections, groups, limits and schedules. */
export const queueNamePattern = "^[A-Za-z0-9._:-]{1,128}$";

export const exampleTime = "2026-03-05T08:09:10.011Z";

const clampedComment = "/v1/codeq clamps a value that is out of range.";

const verbatimComment = "Stored verbatim.";

interface Range {
  readonly minimum: number;
  readonly maximum: number;
}

/** The schema keyword that holds a field's `Reference`. It appears in the OpenAPI document. */
export const referenceKeyword = "x-names";

/** Declares what a string field of a request names. */
export function naming<T extends Type.TSchema>(reference: Reference, schema: T): T {
  // TypeBox keeps its own keywords in properties that a spread would drop.
  const copy = Object.defineProperties({} as T, Object.getOwnPropertyDescriptors(schema));
  return Object.assign(copy, { [referenceKeyword]: reference });
}

/** Declares that a field of a request names nothing, and so needs no right. */
export function plain<T extends Type.TSchema>(schema: T): T {
  return naming("nothing", schema);
}

/** Constructors of field schemas. Each takes the field's description. */
export const apiField = {
  string: (description: string) => Type.String({ description }),
  boolean: (description: string) => Type.Boolean({ description }),
  number: (description: string, range?: Range) => Type.Number({ ...range, description }),
  integer: (description: string, range?: Range) => Type.Integer({ ...range, description }),
  count: (description: string) => Type.Integer({ minimum: 0, description }),
  time: (description: string) => Type.String({ format: "date-time", description }),
  uuid: (description: string) => Type.String({ format: "uuid", description }),
  name: (description: string) => Type.String({ pattern: queueNamePattern, description }),
  json: (description: string) => Type.Unsafe<unknown>({ description }),

  /** The name of a queue in a request. */
  queue: (description: string) =>
    naming("queue", Type.String({ pattern: queueNamePattern, description })),

  /** Like `queue`, but an admin of all queues may also name `$webhook`. */
  managedQueue: (description: string) =>
    naming(
      "managedQueue",
      Type.String({
        pattern: `${queueNamePattern}|^\\$webhook$`,
        description: `${description}; $webhook selects the tenant's webhook deliveries`,
      }),
    ),

  oneOf: <const T extends string>(values: readonly T[], description: string) =>
    Type.Unsafe<T>({ type: "string", enum: [...values], description }),

  list: <T extends Type.TSchema>(item: T, description: string) => Type.Array(item, { description }),

  /** A list of 1 to `maxItems` items. */
  batch: <T extends Type.TSchema>(item: T, maxItems: number, description: string) =>
    Type.Array(item, { minItems: 1, maxItems, description }),

  /** A batch whose items the handler validates and authorizes one by one, with `parseItem`. */
  items: (maxItems: number, description: string) =>
    Type.Array(plain(Type.Unknown()), { minItems: 1, maxItems, description }),

  /** A string of 1 to `maxLength` characters. */
  nonEmpty: (maxLength: number, description: string) =>
    Type.String({ minLength: 1, maxLength, description }),

  /** A string of 1 to `maxLength` characters, none of them a control character. */
  label: (maxLength: number, description: string) =>
    Type.String({ minLength: 1, maxLength, pattern: "^[^\\x00-\\x1f\\x7f]+$", description }),

  /** A lease token: digits without a leading zero. */
  token: (description: string) =>
    plain(Type.String({ pattern: "^[1-9][0-9]{0,19}$", description })),

  /** The fencing token of a term or an ownership, in a request. */
  fencingToken: (description: string) =>
    Type.Integer({ minimum: 1, maximum: Number.MAX_SAFE_INTEGER, description }),

  /** A time in a request. The handler parses it. */
  timeInput: (description: string) =>
    plain(Type.String({ format: "date-time", maxLength: 40, description })),

  /** A value that the JSON reader validates but leaves as bytes. */
  raw: (description: string) =>
    plain(Type.Unsafe<RawJson>({ description: `${description}: any JSON value, stored verbatim` })),

  /** An object that the JSON reader returns as its text. The handler must check that it is one. */
  objectText: (description: string) =>
    plain(Type.Unsafe<string>({ type: "object", $comment: verbatimComment, description })),

  /** An integer whose range only `v1` enforces. The handler must clamp it. */
  clamped: (minimum: number, maximum: number, description: string) =>
    Type.Integer({ minimum, maximum, $comment: clampedComment, description }),

  /** A delay in seconds whose range only `v1` enforces. The handler must clamp it. */
  delay: (description: string) => {
    const range = { minimum: 0, maximum: constants.delaySecondsMax };
    return Type.Number({ ...range, $comment: clampedComment, description });
  },

  /** A positive duration in seconds. */
  duration: (description: string) =>
    Type.Number({ minimum: 0.001, maximum: constants.delaySecondsMax, description }),
};

/** Returns a request object. One with a title becomes a component of the OpenAPI document. */
export function strictObject<P extends Type.TProperties>(properties: P, title?: string) {
  return Type.Object(properties, { additionalProperties: false, ...(title && { title }) });
}

/** Returns a response object, which becomes the component `title` of the OpenAPI document. */
export function namedObject<P extends Type.TProperties>(
  title: string,
  properties: P,
  example?: object,
) {
  return Type.Object(properties, { title, ...(example && { examples: [example] }) });
}

/** Returns the JSON Schema that validates a request in a dialect, without annotations. */
export function forDialect(schema: object, dialect: Dialect): object {
  const { description, title, $comment, ...rules } = schema as Record<string, unknown>;
  delete rules[referenceKeyword];
  if ($comment === verbatimComment) return {};
  // The handler parses a time, and so checks it.
  if (rules["format"] === "date-time") delete rules["format"];
  if (dialect === "codeq") {
    delete rules["additionalProperties"];
    if ($comment === clampedComment) return { type: rules["type"] };
  }
  const { items, properties } = rules;
  if (items) rules["items"] = forDialect(items, dialect);
  if (properties) {
    const derived = Object.entries(properties).map(([name, one]) => [
      name,
      forDialect(one, dialect),
    ]);
    rules["properties"] = Object.fromEntries(derived);
  }
  return rules;
}

export const emptyBody = strictObject({});

export const nextCursorField = Optional(
  apiField.string("Cursor of the next page; absent on the last page"),
);

/** A route whose response has this field returns what is available (server/router/shard-survey.ts). */
export const missingShardsField = Optional(
  apiField.list(
    apiField.count("Number of a shard"),
    "The unavailable shards that this response, or an earlier page, lacks; absent if it is complete",
  ),
);

export const errorCodeField = apiField.oneOf(
  Object.keys(errorCodes) as (keyof typeof errorCodes)[],
  "Stable error code for programs to match",
);

export const deletedSchema = namedObject("Deleted", { deleted: apiField.boolean("Always true") });

/** The body of every response with a status of 400 or above, and of a redirect. */
export const errorSchema = namedObject(
  "Error",
  {
    error: apiField.string("Human-readable message"),
    code: errorCodeField,
    requestId: apiField.string("ID of the request in the server's log"),
    field: Optional(apiField.string("The invalid field, header or parameter")),
    leader: Optional(apiField.string("With not_leader: URL of the shard's leader")),
    shard: Optional(apiField.integer("With not_leader: number of the shard")),
  },
  {
    error: "priority must be <= 9",
    code: "invalid_argument",
    requestId: "1f2e3d4c-7",
    field: "priority",
  },
);

export const itemErrorSchema = namedObject("ItemError", {
  error: apiField.string("Why this item failed"),
  code: errorCodeField,
  field: Optional(apiField.string("Path of the invalid field in the request")),
});
