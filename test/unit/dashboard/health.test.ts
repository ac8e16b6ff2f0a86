import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { findHealthIssues, type HealthInput } from "../../../src/dashboard/pure/health.ts";
import type { QueueJson } from "../../../src/dashboard/pure/types.ts";

const queue: QueueJson = {
  openKeyBreakers: [],
  blockedKeys: [],
  queue: "mail",
  ready: 0,
  delayed: 0,
  waiting: 0,
  leased: 0,
  paused: false,
  closed: false,
  oldestReadyAgeMs: 0,
  createdPerSecond: 0,
  settledPerSecond: 0,
  completed: 0,
  failed: 0,
  canceled: 0,
  completedPerSecond: 0,
  failedPerSecond: 0,
};

function titles(seen: Partial<HealthInput>): string[] {
  const all = { problems: [], unserved: [], queues: [], ...seen };
  return findHealthIssues(all).map(({ kind, title }) => `${kind}: ${title}`);
}

describe("health issues", () => {
  test("a busy queue is healthy", () => {
    const busy = {
      ...queue,
      ready: 500,
      leased: 20,
      settledPerSecond: 50,
      oldestReadyAgeMs: 90_000,
    };
    assert.deepEqual(titles({ queues: [busy, queue] }), []);
  });

  test("a queue without workers is one problem; a paused or lagging queue is a notice", () => {
    const waits = { ...queue, ready: 3, oldestReadyAgeMs: 700_000 };
    const unserved = [{ queue: "mail", ready: 3, ageMs: 700_000 }];
    const problems = ["queue mail: 3 tasks wait, and nobody takes any: start a worker"];
    assert.deepEqual(titles({ queues: [waits], unserved, problems }), [
      "problem: No worker is claiming from mail",
    ]);
    assert.deepEqual(titles({ queues: [{ ...waits, paused: true }] }), ["notice: mail is paused"]);
    assert.deepEqual(titles({ queues: [waits] }), ["notice: mail is behind"]);
  });

  test("an open circuit breaker is one problem, and failed tasks are a notice", () => {
    const open = {
      ...queue,
      ready: 9,
      failed: 1,
      oldestReadyAgeMs: 90_000,
      breakerOpenUntil: "2026-01-01",
    };
    assert.deepEqual(titles({ queues: [open] }), [
      "problem: The circuit breaker of mail is open",
      "notice: 1 failed task in mail",
    ]);
  });

  test("cluster problems come first, each with its suggested fix", () => {
    const problems = [
      "node n2 is not reachable: start it: now",
      "node n1: slow: look at it",
      "odd",
    ];
    const found = findHealthIssues({ problems, unserved: [], queues: [{ ...queue, failed: 2 }] });
    assert.deepEqual(
      found.map(({ title, why }) => [title, why]),
      [
        ["Node n2 is not reachable", "Start it: now"],
        ["Node n1: slow", "Look at it"],
        ["Odd", ""],
        ["2 failed tasks in mail", "Fix the cause, then retry them."],
      ],
    );
  });

  test("failures link to the queue's errors, even if it also has no workers", () => {
    const problems = [
      "queue a:b: 300 of its last 300 attempts failed: fix it",
      "queue c: a lease is old: check it",
    ];
    const unserved = [{ queue: "a:b", ready: 1, ageMs: 70_000 }];
    const found = findHealthIssues({ problems, unserved, queues: [{ ...queue, failed: 1 }] });
    assert.deepEqual(
      found.map(({ next }) => next?.href),
      ["#/errors?queue=a%3Ab", "#/queues/c", "#/queues/a%3Ab", "#/errors?queue=mail"],
    );
  });

  test("thousands of queues with the same issue are summarized in a few lines", () => {
    const queues = Array.from({ length: 5_000 }, (_, i) => ({
      ...queue,
      queue: `q${i}`,
      failed: 1,
    }));
    const found = titles({ queues });
    assert.equal(found.length, 4);
    assert.equal(found.at(-1), "notice: 4997 more queues need attention");
  });
});
