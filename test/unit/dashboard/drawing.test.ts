/** Tests the task timeline and the workflow graph layout. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { layOut } from "../../../src/dashboard/pure/graph-layout.ts";
import { phasesOf } from "../../../src/dashboard/pure/timeline.ts";
import type { TaskJson } from "../../../src/dashboard/pure/types.ts";

const at = (seconds: number): string => new Date(seconds * 1_000).toISOString();
const task: TaskJson = {
  id: "t",
  queue: "mail",
  priority: 0,
  state: "ready",
  attempts: 0,
  maxAttempts: 5,
  tenant: "acme",
  createdAt: at(0),
  updatedAt: at(0),
};

function phases(overrides: object, nowSeconds: number): string[] {
  return phasesOf({ ...task, ...overrides }, nowSeconds * 1_000).map(({ kind, fromMs, toMs }) => {
    return `${kind} ${fromMs / 1_000}-${toMs / 1_000}`;
  });
}

describe("task timeline", () => {
  test("alternates waiting and running phases across attempts", () => {
    const attemptHistory = [
      { number: 1, startedAt: at(2), finishedAt: at(5), outcome: "failed", error: "no" },
      { number: 2, startedAt: at(9) },
    ];
    assert.deepEqual(phases({ state: "leased", attemptHistory }, 20), [
      "waiting 0-2",
      "running 2-5",
      "waiting 5-9",
      "running 9-20",
    ]);
  });

  test("stops when the task finished, regardless of the current time", () => {
    const attemptHistory = [
      { number: 1, startedAt: at(1), finishedAt: at(3), outcome: "completed" },
    ];
    const finished = { state: "completed", updatedAt: at(3), attemptHistory } as const;
    assert.deepEqual(phases(finished, 1_000), ["waiting 0-1", "running 1-3"]);
  });

  test("shows the current attempt of a task without an attempt list", () => {
    assert.deepEqual(phases({ state: "leased", updatedAt: at(4), attempts: 1 }, 10), [
      "waiting 0-4",
      "running 4-10",
    ]);
    assert.deepEqual(phases({ state: "delayed" }, 10), ["delayed 0-10"]);
  });

  test("has no gaps or negative durations under clock skew", () => {
    const attemptHistory = [
      { number: 1, startedAt: at(8), finishedAt: at(6) },
      { number: 2, startedAt: at(7), finishedAt: at(99) },
    ];
    const finished = { state: "failed", updatedAt: at(10), attemptHistory } as const;
    assert.deepEqual(phases(finished, 10), ["waiting 0-8", "running 8-8", "running 8-10"]);
  });
});

describe("workflow layout", () => {
  const step = (name: string, ...after: string[]) => ({ name, after });

  test("places each step after all its dependencies", () => {
    const steps = [
      step("join", "cut", "sound=run"),
      step("cut", "probe"),
      step("sound", "probe"),
      step("probe"),
      step("late", "probe", "join=fail"),
    ];
    const { placed, edges, columns, rows } = layOut(steps);
    const column = Object.fromEntries(placed.map((one) => [one.step.name, one.column]));
    assert.deepEqual(column, { probe: 0, cut: 1, sound: 1, join: 2, late: 3 });
    assert.deepEqual([edges.length, columns, rows], [6, 4, 2]);
  });

  test("never overlaps steps, and draws no edge to a missing step", () => {
    const steps = Array.from({ length: 300 }, (_, i) =>
      step(`s${i}`, `s${i - 7}`, `s${i - 3}=run`),
    );
    const { placed, edges } = layOut(steps);
    assert.equal(new Set(placed.map(({ column, row }) => `${column} ${row}`)).size, 300);
    assert.equal(edges.length, 293 + 297);
  });

  test("terminates on a cycle and on an empty workflow", () => {
    assert.equal(layOut([step("a", "b"), step("b", "a")]).placed.length, 2);
    assert.equal(layOut([]).placed.length, 0);
  });
});
