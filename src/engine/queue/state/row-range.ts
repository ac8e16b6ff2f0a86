/** Lists the rows with a prefix a page at a time, from the store and the overlay. */
import { endOfPrefix } from "./keys.ts";
import type { Overlay } from "./overlay.ts";

export interface RowRange {
  readonly gte: string;
  readonly lt: string;
  readonly limit: number;
}

/** Returns what to read from the store to know the first `limit` rows after `prefix + after`. */
export function rangeAfter(
  overlay: Overlay,
  prefix: string,
  after: string,
  limit: number,
): RowRange {
  const range = { gte: `${prefix}${after}\0`, lt: endOfPrefix(prefix), limit };
  overlay.forRange(range.gte, range.lt, (_, row) => {
    if (row === null) range.limit++;
  });
  return range;
}

/** Returns the keys of the rows in a range, in order. @param stored - the keys that were read */
export function rowKeysIn(
  overlay: Overlay,
  { gte, lt }: RowRange,
  stored: readonly string[],
): string[] {
  const rowKeys = new Set(stored);
  overlay.forRange(gte, lt, (rowKey, row) => {
    if (row === null) rowKeys.delete(rowKey);
    else rowKeys.add(rowKey);
  });
  return [...rowKeys].sort();
}
