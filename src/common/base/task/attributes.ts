/**
 * A task's attributes are a JSON object that is kept as its text, so that numbers and the order of
 * members survive, and the server never builds the object.
 */

import { exceedsBytes } from "../bytes.ts";
import { constants } from "../constants/index.ts";

/** The attributes as an application sees them. */
export type TaskAttributes = { readonly [name: string]: unknown };

/** The member that `restore --queue` adds to a task, whose attributes may be full already. */
const restoredFrom = /"restoredFrom":"[\w:.-]{1,32}"/;

/** Returns whether attributes are larger than their limit, toward which `restoredFrom` does not count. */
export function exceedsAttributeBytes(text: string): boolean {
  if (!exceedsBytes(text, constants.attributesBytes)) return false;
  const [member] = restoredFrom.exec(text) ?? [];
  return member === undefined || exceedsBytes(text, constants.attributesBytes + member.length + 1);
}

/** Returns whether a text is a JSON object without surrounding whitespace. */
export function isJsonObjectText(text: string): boolean {
  if (!text.startsWith("{") || !text.endsWith("}")) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Merges one object into another. Each member of `changes` replaces the one with the same name, and
 * null removes it. Both texts must be valid JSON objects.
 * @returns undefined if no member remains
 */
export function mergeAttributes(current: string | undefined, changes: string): string | undefined {
  const members = new Map<string, string>();
  if (current !== undefined) forMembers(current, (name, value) => members.set(name, value));
  forMembers(changes, (name, value) => {
    if (value === "null") members.delete(name);
    else members.set(name, value);
  });
  let text = "";
  for (const [name, value] of members) text += `,${name}:${value}`;
  return text === "" ? undefined : `{${text.slice(1)}}`;
}

/** Visits the members of an object, each as its quoted, canonical name and the text of its value. */
function forMembers(text: string, visit: (name: string, value: string) => unknown): void {
  let depth = 0;
  let name = "";
  let valueFrom = 0;
  for (let at = 0; at < text.length; at++) {
    const char = text[at];
    if (char === '"') {
      const end = endOfString(text, at);
      if (name === "") name = text.slice(at, end + 1);
      at = end;
    } else if (char === "{" || char === "[") depth++;
    else if (depth > 1 && (char === "}" || char === "]")) depth--;
    else if (depth === 1 && char === ":") valueFrom = at + 1;
    else if (depth === 1 && (char === "," || char === "}") && name !== "") {
      const canonical = name.includes("\\") ? JSON.stringify(JSON.parse(name)) : name;
      visit(canonical, text.slice(valueFrom, at).trim());
      name = "";
    }
  }
}

/** Returns the position of the quote that closes the string at `from`. */
function endOfString(text: string, from: number): number {
  let at = from + 1;
  while (at < text.length && text[at] !== '"') at += text[at] === "\\" ? 2 : 1;
  return at;
}
