import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { RequestBudget } from "../../../../src/common/base/request-budget.ts";

/** A clock that only work advances, and an event loop that the test steps. */
function loop() {
  let nowMs = 0;
  let soon: (() => void)[] = [];
  const budget = new RequestBudget({
    clock: { monotonicMs: () => nowMs, wallMs: () => nowMs },
    timers: {
      soon: (callback) => soon.push(callback),
      after: () => assert.fail("no timer is needed"),
    },
  });
  const done: number[] = [];
  const request = (i: number) => () => {
    nowMs++;
    done.push(i);
  };
  const iterate = (): void => {
    const all = soon;
    soon = [];
    for (const callback of all) callback();
  };
  return { pace: budget, done, request, turn: iterate, isQuiet: () => soon.length === 0 };
}

test("an iteration runs as many requests as fit its budget, and the rest keep their order", () => {
  const { pace: budget, done, request, turn: iterate, isQuiet } = loop();
  const order = Array.from({ length: 20 }, (_, i) => i);
  for (const i of order) budget.run(request(i));
  assert.equal(done.length, constants.requestBudgetMs);
  iterate();
  budget.run(request(20));
  assert.equal(done.length, 2 * constants.requestBudgetMs);
  while (!isQuiet()) iterate();
  assert.deepEqual(done, [...order, 20]);
});

test("an exhausted budget is noticed within eight messages, and resets in the next iteration", () => {
  const { pace: budget, done, request, turn: iterate, isQuiet } = loop();
  const read = (i: number): void => {
    if (budget.isExhausted) budget.defer(() => read(i));
    else request(i)();
  };
  for (let i = 0; i < 100; i++) read(i);
  assert.ok(done.length <= constants.requestBudgetMs + 8, `${done.length}`);
  while (!isQuiet()) {
    const before = done.length;
    iterate();
    assert.ok(done.length <= before + constants.requestBudgetMs + 8);
  }
  assert.equal(done.length, 100);
});
