/** Manual runs and backfills obey the overlap policy. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import { scheduleModule } from "../../../../../src/server/features/schedules/commands.ts";
import {
  encodeRunProgress,
  type Overlap,
  schedulesOf,
} from "../../../../../src/server/features/schedules/state.ts";
import { keyedTaskId } from "../../../../../src/server/router/keyed-ids.ts";
import { recordsOf, toCommand } from "../../../engine/queue/ops.ts";
import { at, Harness } from "./harness.ts";

const past = ["11:01:00", "11:02:00", "11:03:00"].map(at);

class Requests extends Harness {
  /** Sets a schedule whose run of 12:01 is unfinished. */
  constructor(overlap: Overlap) {
    super();
    this.set({ overlap });
    this.runLeaderJob("12:01:00");
  }

  request(times: readonly number[], overlap: Overlap | null = null, now = "12:01:10") {
    const backfill = times.map((atMs) => {
      return { atMs, key: keyedTaskId("t", String(atMs)).toString("latin1") };
    });
    const command = {
      tenant: "t",
      name: "s",
      overlap,
      nowMs: at(now),
      toMs: times.at(-1) ?? null,
      backfill,
    };
    const result = this.apply({ kind: "requestRuns", ...command }, at(now));
    assert.ok(result.kind === "runsRequested");
    return result;
  }

  outcomes(...request: Parameters<Requests["request"]>): string {
    const { runs } = this.request(...request);
    return runs.map(({ outcome, canceled }) => outcome + "!".repeat(canceled.length)).join(" ");
  }

  /** Finishes one task at a time, and checks that there is never a second one. */
  drain(minute: string): string[] {
    for (let second = 20; second < 40; second += 2) {
      assert.ok((this.state.findQueue("t", "q")?.readyTotal ?? 0) <= 1);
      this.finish();
      this.runLeaderJob(`${minute}:${second}`);
    }
    return this.times();
  }
}

describe("while a run is unfinished", () => {
  // An exclamation mark stands for a canceled task.
  for (const [overlap, now, backfill, tasks] of [
    ["allow", "created", "created created created", 4],
    ["skip", "skipped", "skipped skipped skipped", 1],
    ["wait", "waiting", "waiting waiting waiting", 1],
    ["cancel", "created!", "skipped skipped created!", 2],
  ] as const) {
    test(`${overlap} applies to a manual run, and once to a repeated backfill`, () => {
      assert.equal(new Requests(overlap).outcomes([]), now);
      const harness = new Requests(overlap);
      assert.equal(harness.outcomes(past), backfill);
      assert.equal(harness.outcomes(past), backfill.replace("!", ""));
      assert.equal(harness.times().length, tasks);
    });
  }

  test("repeated manual runs wait as one", () => {
    const harness = new Requests("wait");
    harness.request([]);
    assert.equal(harness.request([], null, "12:01:15").runs[0]?.atMs, at("12:01:10"));
    assert.deepEqual(harness.drain("12:01"), ["12:01:00", "12:01:10"]);
  });

  test("waiting runs start one at a time, oldest first, whether scheduled or not", () => {
    const harness = new Requests("wait");
    harness.runLeaderJob("12:02:00");
    harness.request([], null, "12:02:10");
    harness.request(past, null, "12:02:10");
    const expected = ["12:01:00", "11:01:00", "11:02:00", "11:03:00", "12:02:00", "12:02:10"];
    assert.deepEqual(harness.drain("12:02"), expected);
    assert.equal(harness.outcomes(past, null, "12:02:50"), "created created created");
    assert.equal(harness.times().length, expected.length);
  });

  test("waiting runs survive an edit and a pause, but not a deletion", () => {
    const harness = new Requests("skip");
    harness.request(past, "wait");
    harness.set({ overlap: "skip", maxRuns: 1 }, { cron: "@daily" }, "12:01:11");
    harness.change("pause", "12:01:12");
    assert.equal(harness.drain("12:01").length, 4);
    harness.request([1000, 2000], "wait", "12:01:50");
    harness.change("delete", "12:01:51");
    assert.equal(harness.drain("12:02").length, 5);
  });

  test("the number of waiting runs is bounded", () => {
    const harness = new Requests("wait");
    assert.equal(harness.request(Array.from({ length: 1000 }, (_, i) => 1000 * i)).code, 0);
    assert.equal(harness.request(past).code, errorCodes.overloaded.number);
    assert.equal(schedulesOf(harness.state).find("t", "s")?.backlog?.runs.length, 1000);
  });
});

describe("after a backfill of more than ten runs", () => {
  const seconds = (count: number, from = 1) =>
    Array.from({ length: count }, (_, i) => 1000 * (from + i));

  test("cancel cancels all of them, up to the bound", () => {
    const harness = new Requests("cancel");
    harness.request(seconds(30), "allow");
    assert.equal(harness.request([]).runs[0]?.canceled.length, 31);
    harness.request(seconds(1100, 100), "allow");
    harness.runLeaderJob("12:01:11");
    assert.equal(harness.request([], null, "12:01:12").runs[0]?.canceled.length, 1000);
  });

  test("skip sees an old task that is still leased, and finished ones are forgotten", () => {
    const harness = new Requests("skip");
    harness.claim();
    harness.request(seconds(30), "allow");
    harness.finish();
    harness.request([], "allow");
    harness.finish();
    assert.equal(harness.outcomes([], null, "12:01:11"), "skipped");
    assert.equal(schedulesOf(harness.state).find("t", "s")?.runs.length, 11);
  });
});

test("with cancel, manual runs wait as one for the canceled handler", () => {
  const harness = new Requests("cancel");
  const [leased] = harness.claim();
  assert.ok(leased);
  assert.equal(harness.outcomes([]), "waiting!");
  assert.equal(harness.outcomes([], null, "12:01:11"), "waiting!");
  harness.runLeaderJob("12:01:12");
  assert.deepEqual(harness.times(), ["12:01:00"]);
  harness.confirm(leased);
  assert.deepEqual(harness.drain("12:01"), ["12:01:00", "12:01:11"]);
});

test("a schedule needs a priority that its queue allows", () => {
  const harness = new Harness();
  const settings = { priorities: [0, 1] };
  harness.apply(toCommand({ kind: "setQueue", tenant: "t", queue: "q", settings }));
  assert.equal(harness.set({ priority: 9 }), errorCodes.invalid_argument.number);
  assert.equal(harness.set({ priority: 1 }), 0);
});

test("with skip, a backfill creates only its first run, which scheduled runs do not overlap", () => {
  const harness = new Requests("skip");
  harness.finish();
  assert.equal(harness.outcomes(past), "created skipped skipped");
  harness.runLeaderJob("12:02:00");
  harness.finish();
  assert.equal(harness.outcomes(past, null, "12:02:10"), "created skipped skipped");
  assert.deepEqual(harness.times(), ["12:01:00", "11:01:00"]);
});

test("an attempt to start a waiting run stores what it learns about earlier runs", () => {
  const harness = new Requests("wait");
  harness.request([], "allow");
  harness.request(past);
  const [first] = harness.claim();
  assert.ok(first);
  const items = [{ ...first, op: "complete", ms: 0, result: null, error: "" }] as const;
  harness.apply(toCommand({ kind: "settle", tenant: "t", worker: "w", items }));
  harness.apply({ kind: "startWaitingRuns", schedules: [{ tenant: "t", name: "s" }] });
  const schedule = schedulesOf(harness.state).find("t", "s");
  assert.ok(schedule?.runs[0]?.isDone);
  assert.deepEqual(harness.state.overlay.get(schedule.progressKey), encodeRunProgress(schedule));
});

test("a schedule runs although the shard has no capacity for another fairness key", () => {
  const harness = new Harness();
  const task = { payload: "p", max: 3, delayMs: 0, runAtMs: 0, fairnessKey: "k" };
  harness.set({ record: recordsOf([task]) });
  Object.defineProperty(harness.state.limiters.keyQueueIds, "size", { value: constants.taskKeys });
  harness.apply(
    scheduleModule.leaderJob.command(harness.state, {
      queueMs: at("12:01:00"),
      wallMs: at("12:01:00"),
      calendar: harness.calendar,
    }),
    at("12:01:00"),
  );
  assert.deepEqual(harness.times(), ["12:01:00"]);
});

test("a backfill looks at the earlier runs once per command, not once per run", (t) => {
  const harness = new Requests("allow");
  const seconds = (from: number, count: number) =>
    Array.from({ length: count }, (_, i) => at("10:00:00") + 1000 * (from + i));
  harness.request(seconds(0, 200));
  const lookups = t.mock.method(harness.state.ids, "find");
  harness.request(seconds(200, 40));
  assert.equal(harness.times().length, 241);
  assert.ok(lookups.mock.callCount() < 1000, `${lookups.mock.callCount()} lookups`);
});
