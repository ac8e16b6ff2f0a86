/** Spells requests as a codeQ client does. */
import { type OldNames, oldRoutes } from "../../../../src/edge/http/deprecated/names.ts";

/** Returns a query or a body with codeQ's names and values. */
export function withCodeqNames(value: unknown, names: OldNames = {}): unknown {
  if (Array.isArray(value)) return value.map((item) => withCodeqNames(item, names));
  if (typeof value !== "object" || value === null) return value;
  const entries = Object.entries(value).map(([name, field]) => {
    const { oldName = name, values, fields } = names[name] ?? {};
    return [oldName, values?.[field] ?? withCodeqNames(field, fields)];
  });
  return Object.fromEntries(entries);
}

/** Returns the body with codeQ's names if the path is under /v1/codeq. */
export function bodyForPath<Body>(method: string, path: string, body: Body): Body {
  const request = `${method} ${path.split("?")[0]}`;
  const found = Object.entries(oldRoutes).find(([endpoint]) => {
    const pattern = endpoint.replace(" ", " /v1/codeq").replace(/:\w+/gu, "[^/]+");
    return new RegExp(`^${pattern}$`, "u").test(request);
  });
  return found ? (withCodeqNames(body, found[1].body) as Body) : body;
}
