/** When a worker prefetches by itself, and how much. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { PrefetchPolicy } from "../../../../../src/clients/typescript/worker/prefetch-policy.ts";

const usual = {
  roundTripMs: 2,
  busyMs: 1,
  isFull: true,
  running: 0,
  bytes: 1000,
  leaseMs: 300_000,
};

function setUp() {
  const policy = new PrefetchPolicy(50);
  let nowMs = 1000;
  policy.requested(nowMs);
  /** Answers `count` claims, and returns what the next one prefetches. */
  const answer = (count: number, changes: Partial<typeof usual> = {}) => {
    const { roundTripMs, busyMs, isFull, running, bytes, leaseMs } = { ...usual, ...changes };
    let size = 0;
    for (let i = 0; i < count; i++) {
      nowMs += roundTripMs;
      policy.delivered(nowMs, isFull, running);
      policy.accepted(bytes, leaseMs);
      nowMs += busyMs;
      size = policy.requested(nowMs);
    }
    return size;
  };
  return { policy, answer };
}

test("the prefetch is 0 until eight claims in a row were full, and then the concurrency", () => {
  const { answer } = setUp();
  assert.equal(answer(7), 0);
  assert.equal(answer(1), 50);
  assert.equal(answer(100), 50);
});

for (const [reason, changes] of Object.entries({
  "the backlog ends": { isFull: false },
  "handlers take several round trips": { busyMs: 8 },
  "handlers are long, even if the server is slower": { roundTripMs: 1000, busyMs: 50 },
  "most handlers outlast the claim": { running: 26 },
  "a lease is short": { leaseMs: 2000 },
})) {
  test(`the prefetch drops to 0 and starts over if ${reason}`, () => {
    const { answer } = setUp();
    answer(8);
    assert.equal(answer(1, changes), 0);
    assert.equal(answer(20, changes), 0);
    assert.equal(answer(7), 0);
    assert.equal(answer(1), 50);
  });
}

test("nothing is prefetched for slots that long handlers occupy", () => {
  assert.equal(setUp().answer(8, { running: 20 }), 30);
});

test("the prefetch is bounded in bytes", () => {
  assert.equal(setUp().answer(8, { bytes: 32 * 1024 }), 32);
  assert.equal(setUp().answer(8, { bytes: 32 * 1024 + 1 }), 0);
  assert.equal(setUp().answer(8, { bytes: 0 }), 50);
});

test("nothing is prefetched under a clock that stands still", () => {
  assert.equal(setUp().answer(100, { roundTripMs: 0, busyMs: 0 }), 0);
});

test("after a release, the prefetch returns only after 64 claims", () => {
  const { policy, answer } = setUp();
  answer(8);
  policy.released();
  answer(1, { isFull: false });
  assert.equal(answer(63), 0);
  assert.equal(answer(1), 50);
});
