/**
 * Data that a command needs in memory before it can be applied. The shard loads it from the store
 * into the state, and repeats this until the command needs nothing more.
 */
import type { DueIndex } from "./state/due-index.ts";
import type { ReadyList } from "./state/ready-list.ts";

export type Prefetch =
  /** A block's row; passed to `State.provideBlock`. */
  | { readonly kind: "block"; readonly key: string }
  /** The ready rows after a list's window; passed to `ReadyList.load`. */
  | { readonly kind: "ready"; readonly list: ReadyList }
  /** The due rows after an index's window; passed to `DueIndex.load`. */
  | { readonly kind: "due"; readonly index: DueIndex }
  /** One row; stored in `State.loadedRows`. A small one is read without yielding. */
  | { readonly kind: "row"; readonly key: string; readonly isSmall?: true }
  /** At most `limit` keys of a range, ignoring the overlay; stored in `State.loadedRanges`. */
  | { readonly kind: "range"; readonly gte: string; readonly lt: string; readonly limit: number };
