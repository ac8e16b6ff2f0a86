/** Lists the ordered keys that are not resident (state.ts), from the store and the overlay. */
import { endOfPrefix, u32String } from "../../queue/state/keys.ts";
import type { State } from "../../queue/state/state.ts";
import { orderPrefixes } from "./state.ts";

interface KeyRange {
  readonly gte: string;
  readonly lt: string;
  readonly limit: number;
}

/** Returns what to read from the store to know a queue's first `limit` keys after `after`. */
export function keyRange(
  { overlay }: State,
  rows: "stored" | "blocked",
  {
    queueId,
    after,
    limit,
  }: { readonly queueId: number; readonly after: string; readonly limit: number },
): KeyRange {
  const prefix = orderPrefixes[rows] + u32String(queueId);
  const range = { gte: `${prefix}${after}\0`, lt: endOfPrefix(prefix), limit };
  overlay.forRange(range.gte, range.lt, (_, row) => {
    if (row === null) range.limit++;
  });
  return range;
}

/** Returns the ids of the keys in a range, in order. @param stored - the row keys that were read */
export function idsIn(
  { overlay }: State,
  { gte, lt }: KeyRange,
  stored: readonly string[],
): string[] {
  const rowKeys = new Set(stored);
  overlay.forRange(gte, lt, (rowKey, row) => {
    if (row === null) rowKeys.delete(rowKey);
    else rowKeys.add(rowKey);
  });
  return [...rowKeys].sort().map((rowKey) => rowKey.slice(orderPrefixes.stored.length));
}
