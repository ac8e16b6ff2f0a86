import assert from "node:assert/strict";
import { test } from "node:test";
import { DueHeap } from "../../../../src/engine/queue/state/due-heap.ts";

test("due items are listed in order, and stay in the heap", () => {
  const heap = new DueHeap();
  for (const dueMs of [7, 3, 9, 3, 1, 8, 2, 6]) heap.set({ dueMs, heapAt: -1 }, dueMs);
  const dueBy = (ms: number) => [...heap.upTo(ms)].map(({ dueMs }) => dueMs);
  assert.deepEqual(dueBy(0), []);
  assert.deepEqual(dueBy(7), [1, 2, 3, 3, 6, 7]);
  assert.deepEqual(dueBy(100), [1, 2, 3, 3, 6, 7, 8, 9]);
});
