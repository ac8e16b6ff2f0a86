/**
 * The dashboard's routes, such as `#/tasks?queue=mail&state=failed`. They are in the URL fragment, so
 * that the pages work under any proxy prefix and no server logs which page is open.
 */

export interface DashboardRoute {
  /** Decoded segments: ["queues", "mail"]. */
  readonly path: readonly string[];
  readonly query: Readonly<Record<string, string>>;
}

export function parseRoute(hash: string): DashboardRoute {
  const [path = "", query = ""] = hash.replace(/^#\/?/u, "").split(/\?(.*)/su);
  return {
    path: path.split("/").filter(Boolean).map(decode),
    query: Object.fromEntries(new URLSearchParams(query)),
  };
}

/** @param query - empty values are omitted */
export function routeHref(
  path: readonly string[],
  query: Readonly<Record<string, string | undefined>> = {},
): string {
  const given = Object.entries(query).filter((entry): entry is [string, string] => !!entry[1]);
  const text = new URLSearchParams(given).toString();
  return `#/${path.map(encodeURIComponent).join("/")}${text === "" ? "" : `?${text}`}`;
}

/** A malformed segment is kept as it is, and leads to the "not found" page. */
function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
