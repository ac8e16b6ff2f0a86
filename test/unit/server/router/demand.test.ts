/** The demand of workers that wait for a queue to become claimable. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { ClaimDemand } from "../../../../src/server/router/claims/demand.ts";

test("a wait for work counts as demand while it lasts, and briefly afterwards", () => {
  let nowMs = 0;
  const demand = new ClaimDemand({
    nowMs: () => nowMs,
    hasLimits: () => true,
    waitingFor: () => 0,
  });
  const [first, second] = [demand.addWaiting("t", "q", 3), demand.addWaiting("t", "q", 2)];
  nowMs = 100_000;
  demand.sweep();
  assert.deepEqual(demand.of("t", "q"), { waiting: 5, idleMs: 0 });
  first(true);
  assert.equal(demand.waitingNow("t", "q"), 2);
  second(false);
  assert.equal(demand.of("t", "q").waiting, 3);
  nowMs += 5_000;
  assert.deepEqual(demand.of("t", "q"), { waiting: 0, idleMs: 5_000 });
});
