import assert from "node:assert/strict";
import { test } from "node:test";
import { RateMeters } from "../../../../src/engine/queue/state/rate-meters.ts";

const idle = {
  createdPerSecond: 0,
  settledPerSecond: 0,
  completedPerSecond: 0,
  failedPerSecond: 0,
};

test("a steady rate is reported per second, and decays when it stops", () => {
  const rates = new RateMeters();
  let now = 1_700_000_000_000;
  for (let second = 0; second < 100; second++, now += 1000) {
    rates.addCreated(7, 50, now);
    if (second % 2 === 0) rates.addSettled(7, 20, now);
  }
  const { createdPerSecond, settledPerSecond } = rates.of(7, now);
  assert.ok(Math.abs(createdPerSecond - 50) < 3, `${createdPerSecond}`);
  assert.ok(Math.abs(settledPerSecond - 10) < 1.5, `${settledPerSecond}`);
  const later = rates.of(7, now + 10_000);
  assert.ok(Math.abs(later.createdPerSecond - createdPerSecond / Math.E) < 0.1);
  assert.deepEqual(rates.of(7, now + 1e6), idle);
});

test("each queue has its own rates, whatever its id", () => {
  const rates = new RateMeters();
  const ids = [1, 2, 511, 512, 513, 1_000_000];
  for (const [i, id] of ids.entries()) rates.addCreated(id, (i + 1) * 10, 5);
  for (const [i, id] of ids.entries()) assert.equal(rates.of(id, 5).createdPerSecond, i + 1);
  assert.deepEqual(rates.of(3, 5), idle);
  assert.deepEqual(rates.of(999, 5), idle);
});

test("nothing is lost when the time goes back", () => {
  const rates = new RateMeters();
  rates.addCreated(1, 10, 1000);
  rates.addCreated(1, 10, 500);
  assert.equal(rates.of(1, 1000).createdPerSecond, 2);
});
