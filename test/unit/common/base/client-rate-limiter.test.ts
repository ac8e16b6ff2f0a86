import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import {
  ClientRateLimiter,
  noRate,
  type RateRule,
} from "../../../../src/common/base/client-rate-limiter.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";

let nowMs: number;
const clock = { monotonicMs: () => nowMs, wallMs: () => 0 };

beforeEach(() => {
  nowMs = 1_000;
});

function ratesOf(tenant: RateRule, address: RateRule = noRate): ClientRateLimiter {
  return new ClientRateLimiter(clock, { tenant, address });
}

/** Returns the number of admitted requests, and the Retry-After of the first rejected one. */
function pass(admit: () => void, most = 1_000): readonly [number, number | undefined] {
  for (let i = 0; i < most; i++) {
    try {
      admit();
    } catch (error) {
      assert.ok(error instanceof QueueError && error.code === "rate_limited");
      return [i, error.retryAfterSeconds];
    }
  }
  return [most, undefined];
}

const client = { tenant: "acme", permissions: "a", rate: noRate };

describe("a client", () => {
  test("gets its rate over time, with a burst of one second", () => {
    const rates = ratesOf({ requests: 10, bytes: 0 });
    const send = () => rates.admitClient(client, 5);
    assert.deepEqual(pass(send), [11, 1]);
    let passed = 0;
    for (let i = 0; i < 100; i++) {
      nowMs += 100;
      passed += pass(send)[0];
    }
    assert.equal(passed, 100);
  });

  test("may send one large body, and then waits until it is paid off", () => {
    const rates = ratesOf({ requests: 0, bytes: 1_000 });
    rates.admitClient(client, 10_000);
    assert.deepEqual(
      pass(() => rates.admitClient(client, 1)),
      [0, 9],
    );
    nowMs += 9_000;
    assert.equal(pass(() => rates.admitClient(client, 1), 1)[0], 1);
  });

  test("is limited separately by token, tenant and address", () => {
    const rates = ratesOf({ requests: 100, bytes: 0 }, { requests: 5, bytes: 0 });
    const slow = { ...client, permissions: "b", rate: { requests: 2, bytes: 0 } };
    assert.equal(pass(() => rates.admitClient(slow, 0))[0], 3);
    assert.ok(pass(() => rates.admitClient(client, 0))[0] > 90);
    assert.equal(pass(() => rates.admitAddress("::1", 0))[0], 6);
    assert.deepEqual(rates.rejected, { token: 1, tenant: 1, address: 1 });
  });

  test("on a stream is told how long to wait", () => {
    const rates = ratesOf({ requests: 0, bytes: 1_000 });
    assert.equal(rates.count(client, "::1", 1_000), 0);
    assert.equal(rates.count(client, "::1", 500), 500);
  });

  test("without limits costs nothing, and many clients use bounded memory", () => {
    const rates = ratesOf(noRate, { requests: 1, bytes: 0 });
    assert.deepEqual(
      pass(() => rates.admitClient(client, 1)),
      [1_000, undefined],
    );
    for (let i = 0; i < 2 * constants.rateLimitedClients; i++) rates.admitAddress(`${i}`, 0);
    assert.ok(pass(() => rates.admitAddress("last", 0))[0] <= 2);
  });
});
