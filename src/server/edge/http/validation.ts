/** Validation of bodies and query parameters. Every error names the field and the violated rule. */

import type { Dialect } from "../../../common/api/schemas/common.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { durationRule, isDurationName, parseDuration } from "../../../common/base/task/duration.ts";
import { checkNamedFields } from "./named-fields.ts";
import type { HttpCall, RouteSpec } from "./route.ts";

const wholeDurationRule = durationRule.replace("a number", "a whole number");

/** Ajv's description of the first violation that it found. */
export interface SchemaViolation {
  readonly keyword: string;
  readonly instancePath: string;
  readonly params: Readonly<Record<string, unknown>>;
  readonly message?: string;
}

/** Returns the error for a field or parameter that violates `rule`. */
export function fieldError(field: string, rule: string): QueueError {
  return new QueueError("invalid_argument", `${field} ${rule}`, { field });
}

/** @param prefix - path of the validated value, such as `tasks[3]`; "" for the body */
export function toValidationError(
  violation: SchemaViolation | undefined,
  prefix: string,
): QueueError {
  if (violation === undefined) return new QueueError("invalid_argument", "the body is not valid");
  const { keyword, params } = violation;
  let field = fieldPath(prefix, pathOf(violation.instancePath));
  let rule = violation.message ?? "is not valid";
  if (keyword === "required") {
    field = fieldPath(field, String(params["missingProperty"]));
    rule = "is required";
  } else if (keyword === "additionalProperties") {
    field = fieldPath(field, String(params["additionalProperty"]).slice(0, 200));
    rule = "is not a known field";
  } else if (keyword === "enum") {
    rule = `must be one of ${String(params["allowedValues"])}`;
  } else if (keyword === "type" && isDurationName(field)) {
    rule = `must be ${params["type"] === "integer" ? wholeDurationRule : durationRule}`;
  }
  if (field === "") return new QueueError("invalid_argument", `the body ${rule}`);
  return fieldError(field, rule);
}

/** Converts a JSON pointer such as `/queues/3` to `queues[3]`. */
function pathOf(pointer: string): string {
  return pointer
    .replace(/\/(\d+)(?=\/|$)/gu, "[$1]")
    .replace(/^\//u, "")
    .replaceAll("/", ".");
}

/** Joins two parts of a field's path, either of which may be empty. */
export function fieldPath(prefix: string, path: string): string {
  if (prefix === "" || path === "") return prefix + path;
  return path.startsWith("[") ? prefix + path : `${prefix}.${path}`;
}

/** Removes fields that are "". In codeQ's dialect that means "absent", like Go's zero value. */
export function dropEmpty(body: Record<string, unknown>): void {
  for (const name of Object.keys(body)) {
    if (body[name] === "") delete body[name];
  }
}

/**
 * Validates one item of a batch against the route's `item` schema, and checks the rights that its
 * fields need.
 * @param path - the item's path in error messages, such as `tasks[3]`
 * @throws QueueError invalid_argument, permission_denied
 */
export function parseItem<T>(call: HttpCall, value: unknown, path: string): T {
  const isObject = typeof value === "object" && value !== null;
  if (call.dialect === "codeq" && isObject) dropEmpty(value as Record<string, unknown>);
  // Fastify caches the validator per route.
  const validate = call.request.compileValidationSchema(call.route.item as never, "body");
  if (!validate(value)) {
    throw toValidationError(validate.errors?.[0] as SchemaViolation | undefined, path);
  }
  checkNamedFields(call.identity, call.route.named.item, value, path);
  return value as T;
}

/** @throws QueueError invalid_argument if a `v1` request has any query parameter */
export function rejectQuery(query: unknown, dialect: Dialect): void {
  if (dialect === "codeq") return;
  for (const name in query as Record<string, unknown>) throw unknownParameter(name);
}

/**
 * Returns the query parameters that the route declares. codeQ's dialect ignores unknown and empty
 * ones.
 * @throws QueueError invalid_argument if a parameter is unknown or repeated
 */
export function parseQuery(sent: unknown, route: RouteSpec, dialect: Dialect): object {
  const query: Record<string, string> = {};
  for (const [name, value] of Object.entries(sent as object)) {
    if (route.query && Object.hasOwn(route.query, name)) {
      if (route.rawQuery?.includes(name)) query[name] = inSeconds(name, String(value));
      else if (typeof value !== "string") throw fieldError(name, "appears twice");
      else if (value !== "" || dialect === "v1") query[name] = inSeconds(name, value);
    } else if (dialect === "v1" && !route.ignoresUnknownQuery) {
      throw unknownParameter(name);
    }
  }
  return query;
}

/** Converts the value of a duration parameter to seconds. Other values stay as they are. */
function inSeconds(name: string, value: string): string {
  return isDurationName(name) ? String(parseDuration(value) ?? value) : value;
}

function unknownParameter(name: string): QueueError {
  return fieldError(name.slice(0, 200), "is not a known query parameter");
}
