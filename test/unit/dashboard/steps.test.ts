/** Tests how the dashboard orders and describes steps, and what it offers for a batch. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { batchActions, batchCompletion } from "../../../src/dashboard/pure/batches.ts";
import {
  delayReason,
  recentEntries,
  stepExtent,
  stepOutcome,
  timelineEntries,
} from "../../../src/dashboard/pure/steps.ts";
import type { BatchJson, StepJson, TaskJson } from "../../../src/dashboard/pure/types.ts";

const at = (seconds: number): string => new Date(seconds * 1_000).toISOString();
const task: TaskJson = {
  id: "t",
  queue: "orders",
  priority: 0,
  state: "waiting",
  attempts: 0,
  maxAttempts: 5,
  tenant: "acme",
  createdAt: at(0),
  updatedAt: at(0),
};

function step(name: string, from: number, fields: Partial<StepJson> = {}): StepJson {
  const times = fields.state === "waiting" ? {} : { finishedAt: at(from + 2) };
  const base = { name, kind: "run", state: "completed", sequence: from, attempts: 1 } as const;
  return { ...base, startedAt: at(from), ...times, ...fields };
}

describe("timeline with steps", () => {
  test("lists an attempt after its steps, and the running attempt last", () => {
    const attempt = { number: 1, workerId: "w", startedAt: at(4), finishedAt: at(8) };
    const failed: TaskJson = { ...task, attemptHistory: [{ ...attempt, outcome: "nacked" }] };
    const record = {
      steps: [step("a", 1), step("b", 5), step("c", 9)],
      signals: [{ name: "early", receivedAt: at(0) }],
    };
    const keysOf = (one: TaskJson) => timelineEntries(one, record).map(({ key }) => key);
    assert.deepEqual(keysOf(failed), ["signal 0", "step a", "step b", "attempt 0", "step c"]);
    assert.equal(keysOf({ ...task, state: "leased" }).at(-1), "attempt 0");
  });

  test("never hides a step that waits or has failed", () => {
    const steps = Array.from({ length: 1_000 }, (_, i) => step(`s${i}`, i));
    steps[3] = step("s3", 3, { kind: "signal", state: "waiting" });
    steps[7] = step("s7", 7, { state: "failed" });
    steps[9] = step("s9", 9, { state: "retrying" });
    const shown = recentEntries(timelineEntries(task, { steps, signals: [] }), 2);
    assert.deepEqual(
      shown.map(({ key }) => key),
      ["step s3", "step s7", "step s9", "step s998", "step s999"],
    );
  });

  test("keeps a step within the task's lifetime, even under clock skew", () => {
    const waiting = step("a", 5, { state: "waiting" });
    assert.deepEqual(stepExtent(task, step("a", 2), 8_000), { start: 0.25, length: 0.25 });
    assert.deepEqual(stepExtent(task, waiting, 10_000), { start: 0.5, length: 0.5 });
    assert.deepEqual(stepExtent(task, waiting, -1_000), { start: 1, length: 0 });
    const canceled: TaskJson = { ...task, state: "canceled", updatedAt: at(20) };
    assert.deepEqual(stepExtent(canceled, waiting, 99_000), { start: 0.25, length: 0.75 });
  });

  test("does not describe a finished task as waiting", () => {
    const wait = step("approval", 1, { kind: "signal", state: "waiting", signal: "approved" });
    assert.equal(stepOutcome(wait), "waits for the signal approved");
    assert.equal(
      stepOutcome({ ...wait, state: "unfinished" }),
      "was waiting for the signal approved",
    );
  });

  test("describes retries, loops and canceled steps", () => {
    const cases: readonly [Partial<StepJson>, RegExp][] = [
      [{ state: "retrying", attempts: 2 }, /^has failed 2 attempts, and is retried$/u],
      [{ state: "running", attempts: 0 }, /^has begun$/u],
      [{ attempts: 3 }, /^completed in .*, after 3 attempts$/u],
      [{ state: "failed", attempts: 5 }, /^failed permanently after 5 attempts/u],
      [{ kind: "loop", state: "running", rounds: 1 }, /^has finished 1 round$/u],
      [{ kind: "loop", rounds: 7 }, /^completed 7 rounds/u],
      [{ kind: "sleep", state: "canceled" }, /^was canceled/u],
      [{ kind: "child", state: "canceled" }, /^was canceled/u],
    ];
    for (const [fields, text] of cases) assert.match(stepOutcome(step("a", 1, fields)), text);
    assert.equal(stepOutcome(step("a", 1, { state: "unfinished" })), "has failed 1 attempt");
  });

  test("names the newest signal that a task still waits for", () => {
    const wait = (name: string, state: StepJson["state"]) =>
      step(name, 1, { kind: "signal", state });
    const steps = [wait("paid", "waiting"), wait("sent", "waiting"), wait("late", "timed_out")];
    assert.equal(delayReason("signal", steps), "waits for the signal sent and 1 more");
    assert.equal(delayReason("signal", []), "waits for a signal");
    assert.match(delayReason("earlier task", steps), /earlier task/u);
  });
});

describe("batch page", () => {
  function batch(state: BatchJson["state"], given: Partial<BatchJson["counts"]>): BatchJson {
    const unfinished = { delayed: 0, waiting: 0, ready: 0, leased: 0 };
    const finished = { completed: 0, failed: 0, canceled: 0, expired: 0, purged: 0 };
    const counts = { ...unfinished, ...finished, ...given };
    const total = Object.values(counts).reduce((sum, one) => sum + one, 0);
    const end = state === "open" || state === "closed" ? {} : { finishedAt: at(1) };
    return { id: "b", state, total, counts, createdAt: at(0), ...end };
  }

  test("counts every outcome but completed as a failure", () => {
    const counts = {
      ready: 1,
      completed: 2,
      failed: 2,
      canceled: 1,
      expired: 1,
      purged: 1,
    };
    assert.deepEqual(batchCompletion(batch("closed", counts)), {
      tasks: 8,
      completed: 2,
      failed: 5,
    });
  });

  test("offers only the actions that would change the batch", () => {
    assert.deepEqual(batchActions(batch("open", {})), ["cancel", "close"]);
    assert.deepEqual(batchActions(batch("closed", { ready: 1, failed: 1 })), ["cancel", "retry"]);
    assert.deepEqual(batchActions(batch("canceled", { canceled: 1 })), ["delete", "retry"]);
    assert.deepEqual(batchActions(batch("failed", { purged: 1 })), ["delete"]);
  });
});
