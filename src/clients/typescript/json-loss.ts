/**
 * Encodes attributes and notifications, which are plain JSON, and detects data that JSON.stringify silently
 * drops: it writes a Promise, Map, Set or iterator as `{}`.
 */

import { invalidArgument, QuorumQError } from "./errors.ts";
import { isBoxedPrimitive } from "./host.ts";
import { warnOnce } from "./logger.ts";

/**
 * Maximum number of objects inspected per value, which keeps the check cheaper than the encoding.
 */
const searchedMax = 1000;

/** An object that is serialized as `{}` although it may hold data. */
interface LostPart {
  /** Its path, such as `.user.orders[2]`; empty for the root value. */
  readonly path: string;
  /** Its type, such as `Promise`. */
  readonly kind: string;
}

/**
 * An Error only causes a warning, because programs report failures that way.
 * @throws QuorumQError invalid_argument
 */
function rejectDataLoss(name: string, value: unknown, json: string): void {
  if (typeof value !== "object" || value === null || !json.includes("{}")) return;
  const part = findLost(value, "", { left: searchedMax });
  if (part === null) return;
  const remedy = part.kind === "Promise" ? "; await it" : "";
  const text = `${name}${part.path}: JSON cannot represent an object of type ${part.kind}${remedy}`;
  if (part.kind !== "Error") throw invalidArgument(text);
  warnOnce(text, text);
}

function findLost(value: object, path: string, search: { left: number }): LostPart | null {
  if (search.left-- <= 0 || "toJSON" in value) return null;
  const names = Object.keys(value);
  if (names.length === 0) {
    // Boxed primitives have a JSON form, and a typed array without keys is empty.
    if (isBoxedPrimitive(value) || (ArrayBuffer.isView(value) && "length" in value)) return null;
    const kind = kindOf(value);
    return kind === "Object" || kind === "Array" ? null : { path, kind };
  }
  const isList = Array.isArray(value);
  for (const name of names) {
    const inner = (value as Record<string, unknown>)[name];
    // An array may hold a million numbers, so paths are built only for objects.
    if (typeof inner !== "object" || inner === null) continue;
    const step = isList ? `[${name}]` : `.${name}`;
    const part = findLost(inner, path + step, search);
    if (part !== null || search.left <= 0) return part;
  }
  return null;
}

/** Returns the type name. A DOMException, thrown by aborted requests, counts as `Error`. */
function kindOf(value: object): string {
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1);
  return kind === "DOMException" || value instanceof Error ? "Error" : kind;
}

/**
 * @param subject - the start of the error message
 * @throws QuorumQError invalid_argument if JSON cannot represent the value
 */
export function toJson(subject: string, value: unknown): string {
  let json: string | undefined;
  try {
    json = JSON.stringify(value);
  } catch (cause) {
    const reason = cause instanceof Error ? cause.message.split("\n")[0] : String(cause);
    const message = `${subject} cannot be encoded as JSON: ${reason}`;
    throw new QuorumQError("invalid_argument", message, { cause });
  }
  if (json === undefined) {
    throw invalidArgument(
      `${subject} cannot be encoded as JSON: it is undefined, a function or a symbol`,
    );
  }
  rejectDataLoss(subject, value, json);
  return json;
}
