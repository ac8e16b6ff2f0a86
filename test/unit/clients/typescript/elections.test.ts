/** The local view of a lease, the validation of elector options, and fencing. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import {
  LocalLease,
  readClocks,
} from "../../../../src/clients/typescript/coordination/local-lease.ts";
import {
  createFence,
  createLeaderElector,
  type LeaderElector,
  type LeaderElectorOptions,
} from "../../../../src/clients/typescript/index.ts";

describe("a local lease", () => {
  function held() {
    const now = { monotonicMs: 5_000, wallMs: 1_000_000 };
    const clock = { monotonicMs: () => now.monotonicMs, wallMs: () => now.wallMs };
    const lease = new LocalLease(clock);
    const sent = readClocks(clock);
    return { now, lease, sent };
  }

  test("is timed from before the renewal was sent, and expires before the server's lease", () => {
    const { now, lease, sent } = held();
    now.monotonicMs += 3_000;
    now.wallMs += 3_000;
    lease.renewed(sent, 8_000);
    assert.equal(lease.leftMs, 4_000);
    now.monotonicMs += 4_000;
    assert.equal(lease.leftMs, 0);
  });

  test("uses the clock that has advanced further", () => {
    const suspended = held();
    suspended.lease.renewed(suspended.sent, 8_000);
    suspended.now.wallMs += 60_000;
    assert.equal(suspended.lease.leftMs, 0, "the monotonic clock stood still");
    const setBack = held();
    setBack.lease.renewed(setBack.sent, 8_000);
    setBack.now.wallMs -= 60_000;
    setBack.now.monotonicMs += 7_000;
    assert.equal(setBack.lease.leftMs, 0, "the wall clock was set back");
  });
});

test("a fence accepts tokens that are at least as high as the highest seen", () => {
  const fence = createFence(5);
  assert.deepEqual(
    [4, 5, 9, 5, 9, Number.NaN].map((token) => fence.admits(token)),
    [false, true, true, false, true, false],
  );
  assert.throws(() => fence.check(8), { code: "lease_lost" });
});

test("an elector names the missing or invalid option", () => {
  const endpoints = "http://127.0.0.1:1";
  const onNotification = () => undefined;
  const wrong: readonly [unknown, string | RegExp][] = [
    [{ lock: 1 }, "endpoints is required"],
    [{ endpoints }, "lock is required"],
    [{ endpoints, lock: "a b" }, /^lock must be/u],
    [{ endpoints, lock: 1, ttlSeconds: 0.5 }, /^ttlSeconds must be/u],
    [{ endpoints, lock: 1, channels: "x" }, "channels must be an array"],
    [
      { endpoints, lock: 1, channels: [{ onNotification }] },
      "channel is required for each notification channel",
    ],
    [
      { endpoints, lock: 1, channels: [{ channel: "x" }] },
      "onNotification is required for each notification channel",
    ],
  ];
  for (const [options, message] of wrong) {
    assert.throws(() => createLeaderElector(options as LeaderElectorOptions), { message });
  }
  assert.equal(createLeaderElector({ endpoints, lock: 0 }).isLeader(), false);
});

test("options written for a database-backed elector type-check unchanged", () => {
  const nothing = () => undefined;
  const elector: LeaderElector = createLeaderElector({
    endpoints: "http://127.0.0.1:1",
    lock: 42,
    channels: [{ channel: "due", onNotification: async (payload: unknown) => void payload }],
    log: { info: nothing, debug: nothing, warn: nothing, error: nothing },
    onLeadershipChange: (isLeader: boolean) => void isLeader,
  });
  const calls: readonly (() => Promise<void>)[] = [
    elector.start,
    elector.stop,
    () => elector.notify({ id: 1 }, "due"),
  ];
  assert.deepEqual([calls.length, elector.isLeader()], [3, false]);
});
