/** Spells requests as a codeQ client does. */
import {
  codeqOperations,
  type Spellings,
} from "../../../../../../src/server/edge/http/codeq/operations.ts";

/** Returns a body with codeQ's names and values. */
export function withCodeqNames(value: unknown, names: Spellings = {}): unknown {
  if (Array.isArray(value)) return value.map((item) => withCodeqNames(item, names));
  if (typeof value !== "object" || value === null) return value;
  const entries = Object.entries(value).map(([native, field]) => {
    const { name = native, values, fields } = names[native] ?? {};
    return [name, values?.[field] ?? withCodeqNames(field, fields)];
  });
  return Object.fromEntries(entries);
}

/**
 * Returns the URL and the body with which a client sends a native request under `prefix`.
 * @param path - without the prefix
 * @returns null if codeQ has no such operation
 */
export function requestUnder<Body>(
  prefix: string,
  method: string,
  path: string,
  body: Body,
): { readonly url: string; readonly body: Body } | null {
  if (prefix !== "/v1/codeq") return { url: prefix + path, body };
  for (const [endpoint, operation] of Object.entries(codeqOperations)) {
    const pattern = new RegExp(`^${endpoint.replace(/:\w+/gu, "([^/?]+)")}(\\?.*)?$`, "u");
    const match = pattern.exec(`${method} ${path}`);
    if (match === null || path.startsWith("/tasks/by-idempotency-key")) continue;
    const query = match.pop() ?? "";
    const own = operation.path?.replace(/:\w+/u, match[1] ?? "").concat(query);
    return { url: prefix + (own ?? path), body: withCodeqNames(body, operation.body) as Body };
  }
  return null;
}
