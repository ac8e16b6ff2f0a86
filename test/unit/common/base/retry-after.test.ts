import assert from "node:assert/strict";
import { test } from "node:test";
import { parseRetryAfter } from "../../../../src/common/base/retry-after.ts";

const nowMs = Date.UTC(2026, 10, 6, 8, 49, 30);

test("Retry-After is a number of seconds, or a date in any of HTTP's three formats", () => {
  for (const value of [
    "7",
    " 7.0 ",
    "Fri, 06 Nov 2026 08:49:37 GMT",
    "Friday, 06-Nov-26 08:49:37 GMT",
    "Fri Nov  6 08:49:37 2026",
  ]) {
    assert.equal(parseRetryAfter(value, null, nowMs), 7000, value);
  }
});

test("a Retry-After date is measured on the clock of the server that sent it", () => {
  const value = "Sat, 07 Nov 2026 10:00:05 GMT";
  assert.equal(parseRetryAfter(value, "Sat, 07 Nov 2026 10:00:00 GMT", nowMs), 5000);
  assert.equal(parseRetryAfter("Fri, 06 Nov 2026 08:49:37 GMT", "today", nowMs), 7000);
});

test("a Retry-After date in the past asks for no delay, and a malformed value is ignored", () => {
  assert.equal(parseRetryAfter("Fri, 06 Nov 2026 08:00:00 GMT", undefined, nowMs), 0);
  for (const value of [undefined, null, "", "-1", "1e9", "Infinity", "soon", "May 2030", "1, 2"]) {
    assert.equal(parseRetryAfter(value, null, nowMs), null, String(value));
  }
});
