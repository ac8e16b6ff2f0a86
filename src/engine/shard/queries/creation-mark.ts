/**
 * Keeps a purge or a bulk cancel from selecting the tasks that it causes, such as the follow-up task of
 * a batch that it finishes. It reads a mark from every shard before it changes the first, and skips the
 * blocks that the state machine has created since. A time alone could not tell them from the earlier
 * blocks of the same millisecond.
 */

import { derivedNumbers, parseDerivedBlockKey } from "../../../common/base/task/id.ts";
import type { State } from "../../queue/state/state.ts";
import type { Query } from "./query.ts";

/** A point in one shard's sequence of derived block keys. */
export interface CreationMark {
  /** Queue time. */
  readonly timeMs: number;
  /** The number of the next key, modulo `derivedNumbers`. */
  readonly number: number;
}

export const creationMarkQuery: Query<{ readonly tenant: string }, CreationMark> = {
  name: "creationMark",
  run: ({ state: { counters } }) => ({
    timeMs: counters.timeMs,
    number: counters.derivedBlocks % derivedNumbers,
  }),
};

/** Never true for a block of keyed tasks, or for one that a client has created. */
export function isDerivedSince({ counters }: State, mark: CreationMark, blockKey: string): boolean {
  const key = parseDerivedBlockKey(blockKey);
  if (key === null || key.timeMs < mark.timeMs) return false;
  const sinceMark = (number: number) => (number + derivedNumbers - mark.number) % derivedNumbers;
  return sinceMark(key.number) < sinceMark(counters.derivedBlocks);
}
