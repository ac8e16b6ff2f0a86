/** How a node extends the short initial leases of a worker that cannot send heartbeats. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import type { Grant } from "../../../../../src/common/base/task/grant.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { InitialLeases } from "../../../../../src/server/edge/grpc/initial-leases.ts";
import { StreamLeases } from "../../../../../src/server/edge/grpc/stream-leases.ts";
import type { SettleBatch, SettleResults } from "../../../../../src/server/router/router.ts";

function setUp() {
  const state = { nowMs: 0, code: 0, extensions: [] as string[] };
  const held = new StreamLeases();
  const batch: Partial<SettleBatch> = {
    heartbeat: (id: Uint8Array, _at: number, _token: number, ms: number) =>
      void state.extensions.push(`${id[15]}: ${ms}`),
    send: (done: (results: SettleResults) => void) => {
      const codes = new Uint8Array(8).fill(state.code);
      done({ codes, times: new Float64Array(8) } as SettleResults);
    },
  };
  const leases = new InitialLeases({
    clock: { monotonicMs: () => state.nowMs, wallMs: () => state.nowMs },
    router: {
      queueSettings: (_tenant, queue) => (queue === "slow" ? { leaseSeconds: 900 } : null),
      mayPrefetch: (_tenant, queue) => queue !== "limited",
    },
    held,
    newBatch: () => batch as SettleBatch,
    release: (tasks) =>
      void state.extensions.push(...tasks.map(({ ids, at }) => `${ids[at + 15]}: released`)),
  });
  leases.sendsReceipts = true;
  const pass = (seconds: number) => {
    for (let i = 0; i < 2 * seconds; i++) {
      state.nowMs += 500;
      leases.sweep();
    }
  };
  return { state, held, leases, pass };
}

function grant(number: number, more: Partial<Grant> = {}): Grant {
  const ids = Buffer.alloc(16);
  ids[15] = number;
  const lease = { leaseToken: 7, updatedAtMs: 0, leaseUntilMs: 30_001 };
  return { ids, count: 1, attempts: [1], maxAttempts: [5], ...lease, ...more } as Grant;
}

const requested = { fullMs: 300_000, usesDefaultLease: false };

test("a lease is extended once, soon after the receipt", () => {
  const { state, leases, pass } = setUp();
  assert.equal(leases.deliver([grant(1)], requested)?.needsReceipt, true);
  leases.onReceipt();
  pass(1);
  assert.deepEqual(state.extensions, []);
  pass(2);
  assert.deepEqual(state.extensions, ["1: 300000"]);
  pass(10);
  assert.equal(state.extensions.length, 1);
});

test("a limited or updated task that has started does not release the buffer", () => {
  const { state, leases } = setUp();
  leases.deliver([grant(1, { queue: "limited" }), grant(2)], { ...requested, bufferFrom: 1 });
  leases.onUpdate(grant(1).ids);
  assert.deepEqual([leases.onStart(2), state.extensions], [true, []]);
});

for (const end of ["the stream closes", "the worker is silent"]) {
  test(`buffered tasks without a confirmed start are released, and may not start, if ${end}`, () => {
    const { state, held, leases, pass } = setUp();
    const grants = [1, 2, 3, 4].map((number) => grant(number));
    leases.deliver(grants, { ...requested, bufferFrom: 1 });
    leases.onReceipt();
    pass(0.5);
    assert.equal(leases.onStart(2), true);
    held.delete(grant(4).ids, 0);
    if (end === "the stream closes") leases.onClosed();
    else pass(0.5);
    assert.equal(state.extensions[0], "3: released");
    assert.equal(leases.onStart(3), false);
    pass(10);
    assert.deepEqual(state.extensions.sort(), ["1: 300000", "2: 300000", "3: released"]);
  });
}

test("a delivery without a receipt keeps its short lease, also when the stream closes", () => {
  const { state, leases, pass } = setUp();
  leases.deliver([grant(1)], requested);
  pass(10);
  leases.onClosed();
  assert.deepEqual(state.extensions, []);
});

test("a busy stream needs no receipts, and when it closes only confirmed leases are extended", () => {
  for (const closes of [false, true]) {
    const { state, leases, pass } = setUp();
    leases.deliver([grant(1)], requested);
    leases.onReceipt();
    assert.equal(leases.deliver([grant(2)], requested)?.needsReceipt, false);
    if (closes) leases.onClosed();
    else pass(3);
    assert.deepEqual(state.extensions.sort(), closes ? ["1: 300000"] : ["1: 300000", "2: 300000"]);
  }
});

test("settled tasks, renewed leases and last attempts are not extended", () => {
  const { state, held, leases, pass } = setUp();
  const [settled, renewed] = [grant(1), grant(2)];
  leases.deliver([settled, renewed, grant(3, { attempts: [5] })], requested);
  leases.onReceipt();
  held.delete(settled.ids, 0);
  held.set(renewed.ids, 0, { token: 7, untilMs: 900_000, nowMs: 0 });
  pass(3);
  assert.deepEqual(state.extensions, []);
});

test("a default lease has the length of its task, its queue or the server", () => {
  const { state, leases, pass } = setUp();
  const own = grant(1, { queue: "slow", metadata: [encodeMetadata({ leaseSeconds: 60 })] });
  const grants = [own, grant(2, { queue: "slow" }), grant(3)];
  const terms = leases.deliver(grants, { ...requested, usesDefaultLease: true });
  assert.deepEqual(terms?.fullMs, [60_000, 900_000, 300_000]);
  leases.onReceipt();
  pass(3);
  assert.deepEqual(state.extensions.sort(), ["1: 60000", "2: 900000", "3: 300000"]);
});

test("an extension that fails during an election is repeated", () => {
  const { state, leases, pass } = setUp();
  leases.deliver([grant(1)], requested);
  leases.onReceipt();
  state.code = errorCodes.no_leader.number;
  pass(3);
  state.code = 0;
  pass(10);
  assert.deepEqual(state.extensions, ["1: 300000", "1: 300000"]);
});

test("a receipt does not confirm the frames that were sent after its own", () => {
  for (const receipts of [1, 2, 4]) {
    const { state, leases } = setUp();
    for (const number of [1, 2, 3]) {
      state.nowMs += 100;
      leases.deliver([grant(number)], requested);
    }
    for (let i = 0; i < receipts; i++) leases.onReceipt();
    leases.onClosed();
    const all = ["1: 300000", "2: 300000", "3: 300000"];
    assert.deepEqual(state.extensions.sort(), all.slice(0, receipts));
  }
});

test("a lease is not extended while its heartbeat is in flight, but after that has failed", () => {
  const { state, leases, pass } = setUp();
  const [renewing, stale] = [grant(1), grant(2)];
  leases.deliver([renewing, stale], requested);
  leases.onReceipt();
  assert.equal(leases.onHeartbeat(renewing.ids, 7, 900_000), 900_000);
  assert.equal(leases.onHeartbeat(stale.ids, 6, 0), 0);
  pass(3);
  assert.deepEqual(state.extensions, ["2: 300000"]);
  leases.onHeartbeatFailed(renewing.ids, 7);
  pass(3);
  assert.deepEqual(state.extensions, ["2: 300000", "1: 300000"]);
});

test("without receipts, a default lease is extended only if the server's default is short", () => {
  const { state, leases, pass } = setUp();
  leases.sendsReceipts = false;
  leases.deliver([grant(1)], { fullMs: 300_000, usesDefaultLease: true });
  leases.deliver([grant(2, { queue: "slow" })], { fullMs: 30_000, usesDefaultLease: true });
  pass(3);
  assert.deepEqual(state.extensions, ["2: 900000"]);
});
