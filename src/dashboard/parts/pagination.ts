/** Reads paginated lists. */
import { call, type FetchOptions } from "../api.ts";

/** Page size, and the maximum number of pages to read. */
const pageEntries = 1_000;
const maxPages = 10;

/** Reads all pages of a list. @param field - the response field that holds the items */
export async function readAll<T>(
  path: string,
  field: string,
  signal: AbortSignal,
  filter: FetchOptions["query"] = {},
): Promise<readonly T[]> {
  const all: T[] = [];
  let cursor: string | undefined;
  for (let page = 0; page < maxPages; page++) {
    const query = { ...filter, limit: pageEntries, cursor };
    const response = await call<Record<string, unknown>>(path, { query, signal });
    all.push(...((response[field] ?? []) as readonly T[]));
    cursor = response["cursor"] as string | undefined;
    if (cursor === undefined) break;
  }
  return all;
}
