/**
 * Where in the dashboard somebody is: `#/tasks?queue=mail&state=dead`. The address follows the #,
 * so that the pages work behind any prefix of a proxy, and no server or log sees which page is
 * open.
 */

export interface Address {
  /** Decoded: ["queues", "mail"]. */
  readonly path: readonly string[];
  readonly query: Readonly<Record<string, string>>;
}

export function readAddress(hash: string): Address {
  const [path = "", query = ""] = hash.replace(/^#\/?/u, "").split(/\?(.*)/su);
  return {
    path: path.split("/").filter(Boolean).map(decode),
    query: Object.fromEntries(new URLSearchParams(query)),
  };
}

/** @param query - empty values are left out */
export function addressOf(
  path: readonly string[],
  query: Readonly<Record<string, string | undefined>> = {},
): string {
  const given = Object.entries(query).filter((entry): entry is [string, string] => !!entry[1]);
  const text = new URLSearchParams(given).toString();
  return `#/${path.map(encodeURIComponent).join("/")}${text === "" ? "" : `?${text}`}`;
}

/** An address that somebody mistyped shows a page that is not there, and not an error. */
function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
