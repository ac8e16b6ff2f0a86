/**
 * Finds what JSON would lose without a word: it writes a Promise, a Map, a Set or an iterator as `{}`. A missing
 * `await` before a payload would make a task without its data.
 */
import { types } from "node:util";
import { QuorumQError } from "./errors.ts";
import { warnOnce } from "./warn-once.ts";

/**
 * Maximum number of objects checked in one value, so that the check stays cheap compared with
 * writing the JSON.
 */
const searchedMax = 1000;

/** An object that is written as `{}` though it may hold something. */
interface LostPart {
  /** Where it is, as `.user.orders[2]`; empty for the value itself. */
  readonly path: string;
  /** Its kind, as `Promise`. */
  readonly kind: string;
}

/**
 * Refuses a payload of which a part is lost. An Error only causes a warning: programs report
 * failures that way, and an incomplete task is better than none.
 * @param json - the value's JSON text
 * @throws QuorumQError invalid_argument
 */
export function refuseLost(value: unknown, json: string): void {
  tellLost("payload", value, json, (text) => {
    throw new QuorumQError("invalid_argument", text);
  });
}

/** Warns of a result of which a part is lost: its work is done, so nothing is refused. */
export function warnLost(value: unknown, json: string): void {
  tellLost("result", value, json, (text) => warnOnce(text, text));
}

function tellLost(name: string, value: unknown, json: string, tell: (text: string) => void): void {
  if (typeof value !== "object" || value === null || !json.includes("{}")) return;
  const part = findLost(value, "", { left: searchedMax });
  if (part === null) return;
  const remedy = part.kind === "Promise" ? "; await it" : "";
  const text = `${name}${part.path}: JSON has no form for an object of the kind ${part.kind}${remedy}`;
  if (part.kind === "Error") warnOnce(text, text);
  else tell(text);
}

function findLost(value: object, path: string, search: { left: number }): LostPart | null {
  if (search.left-- <= 0 || "toJSON" in value) return null;
  const names = Object.keys(value);
  if (names.length === 0) {
    // JSON has a form for the first kind; typed arrays without names are empty. Nothing is lost.
    if (types.isBoxedPrimitive(value) || types.isTypedArray(value)) return null;
    const kind = kindOf(value);
    return kind === "Object" || kind === "Array" ? null : { path, kind };
  }
  const isList = Array.isArray(value);
  for (const name of names) {
    const inner = (value as Record<string, unknown>)[name];
    // A list may have a million numbers: a path is made for objects alone.
    if (typeof inner !== "object" || inner === null) continue;
    const place = isList ? `[${name}]` : `.${name}`;
    const part = findLost(inner, path + place, search);
    if (part !== null || search.left <= 0) return part;
  }
  return null;
}

/** `Error` for a DOMException, too: requests that were aborted or took too long fail with one. */
function kindOf(value: object): string {
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1);
  return kind === "DOMException" || value instanceof Error ? "Error" : kind;
}
