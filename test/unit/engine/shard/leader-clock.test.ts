/** Leader time: which clocks it follows, and what does not affect it. */
import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import { LeaderClock } from "../../../../src/engine/shard/leader-clock.ts";

const start = 1_800_000_000_000;

describe("leader time", () => {
  let passedMs = 0;
  let wallMs = start;
  let time: LeaderClock;

  const pass = (ms: number) => {
    passedMs += ms;
    wallMs += ms;
  };

  beforeEach(() => {
    passedMs = 0;
    wallMs = start;
    time = new LeaderClock({ monotonicMs: () => passedMs, wallMs: () => wallMs }, start);
  });

  test("follows the monotonic clock when the wall clock jumps", () => {
    wallMs += 3_600_000;
    pass(1_000);
    assert.equal(time.now(), start + 1_000);
  });

  test("slews by at most 0.5%, until the error is gone", () => {
    time.slew(8);
    pass(1_000);
    assert.equal(time.now(), start + 1_005);
    pass(9_000);
    assert.equal(time.now(), start + 10_008);
  });

  test("is the leader's on a follower, whatever the follower's wall clock says", () => {
    time.follow(start - 60_000, 3);
    assert.equal(time.now(), start - 60_000);
    time.follow(start + 60_000, 3);
    assert.equal(time.now(), start + 60_000);
  });

  test("is not set back by messages that were in flight for long", () => {
    for (let i = 0; i < 10; i++) {
      pass(100);
      time.follow(start + passedMs, 3);
    }
    pass(1_900);
    for (const lateMs of [1_900, 1_800, 1_700]) time.follow(start + passedMs - lateMs, 3);
    assert.equal(time.now(), start + passedMs);
    time.follow(start + passedMs, 3);
    // nor by a late first message after a pause
    pass(10_000);
    time.follow(start + passedMs - 9_000, 3);
    assert.equal(time.now(), start + passedMs);
  });

  test("follows a leader's clock backwards after two windows", () => {
    time.follow(start, 3);
    for (let i = 0; i < 50; i++) {
      pass(100);
      time.follow(start + passedMs - 5, 3);
    }
    assert.equal(time.now(), start + passedMs - 5);
  });

  test("follows a new leader from its first message", () => {
    time.follow(start + 60_000, 3);
    time.follow(start, 4);
    assert.equal(time.now(), start);
  });
});
