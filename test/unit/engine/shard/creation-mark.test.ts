/** Which blocks a purge or a bulk cancel leaves out. */
import { deepEqual } from "node:assert/strict";
import { test } from "node:test";
import { derivedBlockKey, derivedNumbers } from "../../../../src/common/base/task/id.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { isDerivedSince } from "../../../../src/engine/shard/queries/creation-mark.ts";

test("a mark separates the blocks of one millisecond, also where their numbers wrap", () => {
  for (const next of [5, derivedNumbers - 1, derivedNumbers, 3 * derivedNumbers + 1]) {
    const state = { counters: { derivedBlocks: next + 2 } } as State;
    const mark = { timeMs: 1000, number: next % derivedNumbers };
    const isSince = (timeMs: number, number: number, version: 7 | 8 = 7) =>
      isDerivedSince(state, mark, derivedBlockKey(timeMs, number, 3, version).toString("latin1"));
    deepEqual(
      [-2, -1, 0, 1].map((i) => isSince(1000, next + i)),
      [false, false, true, true],
    );
    // An old block with the same number, and a block of keyed tasks.
    deepEqual([isSince(999, next), isSince(1000, next, 8)], [false, false]);
  }
});
