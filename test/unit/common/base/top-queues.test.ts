import assert from "node:assert/strict";
import { test } from "node:test";
import { TopQueues } from "../../../../src/common/base/top-queues.ts";

const none = { failed: 0, readyAgeMs: 0, leaseAgeMs: 0, tasks: 0 };

function chooseOf(max: number, queues: Readonly<Record<string, Partial<typeof none>>>) {
  const top = new TopQueues<string>(max);
  const picky = new TopQueues<string>(max);
  for (const [name, weight] of Object.entries(queues)) {
    const whole = { ...none, ...weight };
    top.offer(name, whole);
    if (!picky.trySkip(whole)) picky.offer(name, whole);
  }
  assert.deepEqual(picky.choose(), top.choose(), "what is skipped makes no difference");
  return top.choose();
}

/** Many queues that are deep but not old. */
function deepQueues(count: number): Record<string, Partial<typeof none>> {
  const names = Array.from({ length: count }, (_, i) => `tenant-${i}`);
  return Object.fromEntries(names.map((name, i) => [name, { readyAgeMs: 5, tasks: 1000 + i }]));
}

test("a quiet queue with failed tasks is listed despite many deep queues", () => {
  const { chosen, omitted: leftOut } = chooseOf(10, { ...deepQueues(500), payouts: { failed: 5 } });
  assert.equal(chosen[0], "payouts");
  assert.deepEqual([chosen.length, leftOut], [10, 491]);
});

test("one old task weighs as much as many new ones, and many failed tasks hide neither", () => {
  const failed = Object.fromEntries(Array.from({ length: 50 }, (_, i) => [`d${i}`, { failed: 9 }]));
  const old = { readyAgeMs: 3_600_000, tasks: 1 };
  const { chosen } = chooseOf(6, { ...failed, ...deepQueues(500), old });
  assert.ok(chosen.includes("old"));
  assert.ok(chosen.includes("tenant-499"));
  assert.equal(chosen.filter((name) => name.startsWith("d")).length, 2);
});

test("a queue whose only task hangs is listed despite many deep queues", () => {
  const { chosen } = chooseOf(4, { ...deepQueues(500), hung: { leaseAgeMs: 3_600_000, tasks: 1 } });
  assert.ok(chosen.includes("hung"));
});

test("an unknown age counts as the oldest", () => {
  const unread = { readyAgeMs: Number.POSITIVE_INFINITY, tasks: 1 };
  assert.ok(chooseOf(4, { ...deepQueues(500), unread, also: unread }).chosen.includes("unread"));
});

test("empty queues fill the remaining slots", () => {
  const { chosen, omitted: leftOut } = chooseOf(3, { a: none, b: { tasks: 1 }, c: none, d: none });
  assert.deepEqual([chosen, leftOut], [["b", "a", "c"], 1]);
});
