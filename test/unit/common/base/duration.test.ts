import assert from "node:assert/strict";
import { test } from "node:test";
import { parseDuration } from "../../../../src/common/base/task/duration.ts";

test("a duration is the sum of its parts, in seconds", () => {
  const cases = {
    "500ms": 0.5,
    "0s": 0,
    "5m": 300,
    "1.1h": 3960,
    "1h30m": 5400,
    "1m5ms": 60.005,
    "1w1d": 691_200,
  };
  for (const [text, seconds] of Object.entries(cases))
    assert.equal(parseDuration(text), seconds, text);
});

test("a text without a unit, or with an unknown, repeated or misplaced one, is not a duration", () => {
  for (const text of ["", "5", "m", "5M", "1y", "-5s", "5 x", "5m5m", "30m1h", "1e3s", "5m\n"]) {
    assert.equal(parseDuration(text), null, text);
  }
});
