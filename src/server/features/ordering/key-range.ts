/** Lists the ordered keys that are not resident (state.ts), from the store and the overlay. */
import { u32String } from "../../../engine/queue/state/keys.ts";
import { type RowRange, rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { orderPrefixes } from "./state.ts";

/** Returns what to read from the store to know a queue's first `limit` keys after `after`. */
export function keyRange(
  { overlay }: State,
  rows: "stored" | "blocked",
  {
    queueId,
    after,
    limit,
  }: { readonly queueId: number; readonly after: string; readonly limit: number },
): RowRange {
  return rangeAfter(overlay, orderPrefixes[rows] + u32String(queueId), after, limit);
}

/** Returns the ids of the keys in a range, in order. @param stored - the row keys that were read */
export function idsIn({ overlay }: State, range: RowRange, stored: readonly string[]): string[] {
  return rowKeysIn(overlay, range, stored).map((key) => key.slice(orderPrefixes.stored.length));
}
