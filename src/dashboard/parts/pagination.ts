/** Reads paginated lists. */
import { call, type FetchOptions } from "../api.ts";
import { type Polled, usePolling } from "../polling.ts";

/** Page size, and the maximum number of pages to read. */
const pageEntries = 1_000;
const maxPages = 10;

/** Polls all pages of a list. @param name - its path, and the response field with its items */
export function useList<T>(
  name: string,
  everyMs?: number,
  filter: FetchOptions["query"] = {},
): Polled<readonly T[]> {
  return usePolling((signal) => readAll<T>(name, signal, filter), JSON.stringify(filter), everyMs);
}

async function readAll<T>(
  name: string,
  signal: AbortSignal,
  filter: FetchOptions["query"],
): Promise<readonly T[]> {
  const all: T[] = [];
  let cursor: string | undefined;
  for (let page = 0; page < maxPages; page++) {
    const query = { ...filter, limit: pageEntries, cursor };
    const response = await call<Record<string, unknown>>(name, { query, signal });
    all.push(...((response[name] ?? []) as readonly T[]));
    cursor = response["cursor"] as string | undefined;
    if (cursor === undefined) break;
  }
  return all;
}
