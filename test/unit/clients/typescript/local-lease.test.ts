import assert from "node:assert/strict";
import { test } from "node:test";
import {
  LocalLease,
  readClocks,
} from "../../../../src/clients/typescript/coordination/local-lease.ts";

/** An 8 s lease, of which its holder relies on 7 s, on a machine with manual clocks. */
function held() {
  const now = { monotonicMs: 1_000, wallMs: 1_000_000 };
  const lease = new LocalLease({ monotonicMs: () => now.monotonicMs, wallMs: () => now.wallMs });
  const pass = (monotonicMs: number, wallMs = monotonicMs) => {
    now.monotonicMs += monotonicMs;
    now.wallMs += wallMs;
  };
  const clock = { monotonicMs: () => now.monotonicMs, wallMs: () => now.wallMs };
  lease.renewed(readClocks(clock), 8_000);
  return { lease, pass };
}

test("a lease is relied on for seven eighths of its length", () => {
  const { lease, pass } = held();
  pass(6_999);
  assert.equal(lease.leftMs, 1);
  pass(1);
  assert.equal(lease.leftMs, 0);
});

test("time counts while the machine is suspended, and while its wall clock is stopped or set back", () => {
  const suspended = held();
  suspended.pass(0, 7_000);
  assert.equal(suspended.lease.leftMs, 0);
  const setBack = held();
  setBack.pass(7_000, -60_000);
  assert.equal(setBack.lease.leftMs, 0);
});

test("an expired lease stays expired when the wall clock is set back", () => {
  const { lease, pass } = held();
  pass(100, 7_500);
  assert.equal(lease.leftMs, 0);
  pass(10, -60_000);
  assert.equal(lease.leftMs, 0);
});

test("a suspension still counts after the wall clock is set back, and the other way round", () => {
  const first = held();
  first.pass(0, 4_000);
  assert.equal(first.lease.leftMs, 3_000);
  first.pass(0, -60_000);
  assert.equal(first.lease.leftMs, 3_000);
  const second = held();
  second.pass(10, -60_000);
  assert.equal(second.lease.leftMs, 6_990);
  second.pass(0, 4_000);
  assert.equal(second.lease.leftMs, 2_990);
});

test("frequent checks lose no time, although the wall clock counts in whole ms", () => {
  const { lease, pass } = held();
  for (let i = 0; i < 1_000; i++) {
    pass(0.5, i % 2);
    void lease.leftMs;
  }
  assert.equal(lease.leftMs, 6_500);
});
