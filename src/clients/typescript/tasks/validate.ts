/** Validates payloads and results with a [Standard Schema](https://standardschema.dev). */

import type { StandardSchemaV1 } from "@standard-schema/spec";
import { QuorumQError } from "../errors.ts";

/** The number of issues that an error message lists. */
const issuesMax = 5;

/**
 * Returns the schema's output for a value, or the value itself if there is no schema. The result is
 * a Promise only if the schema is asynchronous.
 * @param subject - the start of the path in the error, such as `payload`
 * @param hidesValues - see `Extensions`
 * @throws QuorumQError invalid_argument, with the path of the first issue in `field`
 */
export function parseWith(
  schema: StandardSchemaV1 | undefined,
  subject: string,
  value: unknown,
  hidesValues = false,
): unknown {
  if (schema === undefined) return value;
  const outcome = schema["~standard"].validate(value);
  return isThenable(outcome)
    ? Promise.resolve(outcome).then((settled) => outputOf(settled, subject, hidesValues))
    : outputOf(outcome, subject, hidesValues);
}

/** Recognizes the promises of other realms too, as test runners create them. */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as { readonly then?: unknown } | null | undefined)?.then === "function";
}

function outputOf(
  outcome: StandardSchemaV1.Result<unknown>,
  subject: string,
  hidesValues: boolean,
): unknown {
  if (!outcome.issues) return outcome.value;
  const issues = Array.from(outcome.issues, ({ path = [], message }) => {
    const field = subject + Array.from(path, formatSegment).join("");
    return { field, message: hidesValues ? "does not match the schema" : message };
  });
  const texts = issues.slice(0, issuesMax).map(({ field, message }) => `${field}: ${message}`);
  if (issues.length > issuesMax) texts.push(`and ${issues.length - issuesMax} more`);
  const field = issues[0]?.field ?? subject;
  throw new QuorumQError("invalid_argument", texts.join("; ") || `${field}: is invalid`, { field });
}

function formatSegment(segment: PropertyKey | StandardSchemaV1.PathSegment): string {
  const key = typeof segment === "object" ? segment.key : segment;
  return typeof key === "number" ? `[${key}]` : `.${String(key)}`;
}
