/** An edit keeps a schedule's count of runs and its position. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { schedulesOf } from "../../../../../src/server/features/schedules/state.ts";
import { at, Harness } from "./harness.ts";

const minutely = { everySeconds: 60 };
const endingAt = (time: string) => ({ ...minutely, endAt: `2026-12-19T${time}Z` });
const spread = { shiftMs: 150_000 };

/** Sets the schedule at 12:00:30, and runs the leader job at each of `times`. */
function started(definition: Parameters<Harness["set"]>[0], when: object, ...times: string[]) {
  const harness = new Harness();
  harness.set(definition, when);
  advance(harness, "12:00:31", ...times);
  return harness;
}

/** Returns the minutes and seconds of all tasks so far. */
function advance(harness: Harness, ...times: string[]): string {
  for (const time of times) harness.runLeaderJob(time);
  return harness
    .times()
    .map((time) => time.slice(3))
    .join(" ");
}

describe("an edit keeps the count of runs", () => {
  for (const when of [endingAt("20:00:00"), { cron: "* * * * *" }]) {
    test(`when the timing becomes ${JSON.stringify(when)}`, () => {
      const harness = started({ maxRuns: 3 }, endingAt("19:00:00"), "12:01:00", "12:02:00");
      harness.set({ maxRuns: 3 }, when, "12:02:10");
      assert.equal(advance(harness, "12:03:00", "12:04:00", "12:05:00"), "01:00 02:00 03:00");
      harness.set({ maxRuns: 3 }, minutely, "12:05:10");
      assert.equal(advance(harness, "12:06:00"), "01:00 02:00 03:00");
    });
  }

  test("when maxRuns is lowered below it, and later raised", () => {
    const harness = started({ maxRuns: 5 }, minutely, "12:01:00", "12:02:00");
    harness.set({ maxRuns: 1 }, minutely, "12:02:10");
    assert.equal(advance(harness, "12:03:00"), "01:00 02:00");
    harness.set({ maxRuns: 3, missed: "all" }, minutely, "12:10:10");
    assert.equal(advance(harness, "12:11:00", "12:12:00"), "01:00 02:00 11:00");
  });

  test("unless the schedule is deleted first", () => {
    const harness = started({ maxRuns: 1 }, minutely, "12:01:00");
    harness.change("delete", "12:01:10");
    harness.set({ maxRuns: 1 }, minutely, "12:01:10");
    assert.equal(advance(harness, "12:02:00", "12:03:00"), "01:00 02:00");
  });
});

describe("an edit keeps the position", () => {
  test("of runs that the spread still delays", () => {
    const harness = started(spread, minutely, "12:03:10");
    harness.set(spread, endingAt("19:00:00"), "12:03:10");
    assert.equal(advance(harness, "12:03:30", "12:04:30", "12:05:30"), "01:00 02:00 03:00");
  });

  test("and applies each timing to the times before the next edit", () => {
    const harness = started(spread, minutely);
    harness.set(spread, { cron: "20 * * * * *" }, "12:02:10");
    harness.set(spread, { cron: "40 * * * * *" }, "12:02:50");
    const times = advance(harness, "12:03:30", "12:04:30", "12:05:00", "12:06:10");
    assert.equal(times, "01:00 02:00 02:20 03:40");
  });

  test("through more edits than a schedule remembers", () => {
    const harness = started(spread, minutely);
    for (let i = 10; i < 40; i++) harness.set(spread, endingAt(`19:00:${i}`), `12:02:${i}`);
    assert.equal(advance(harness, "12:03:30", "12:04:30", "12:05:30"), "01:00 02:00 03:00");
  });

  test("but drops delayed runs after a new endAt", () => {
    const harness = started(spread, minutely);
    harness.set(spread, endingAt("12:01:30"), "12:03:10");
    assert.equal(advance(harness, "12:03:30", "12:04:30", "12:05:30"), "01:00");
  });

  test("when a shorter spread makes runs overdue", () => {
    const harness = started({ shiftMs: 3_600_000, missed: "skip" }, minutely);
    harness.set({ missed: "skip" }, minutely, "12:03:10");
    assert.equal(advance(harness, "12:03:10"), "01:00 02:00 03:00");
    assert.equal(advance(harness, "12:09:10"), "01:00 02:00 03:00 09:00");
  });

  test("when the clock is behind it", () => {
    const harness = started({ missed: "all" }, minutely, "12:01:00", "12:02:00");
    harness.set({ missed: "all", ...spread }, endingAt("19:00:00"), "11:50:00");
    assert.equal(advance(harness, "12:05:30"), "01:00 02:00 03:00");
  });

  test("without making up the times after an end that it extends", () => {
    const harness = started({ missed: "all" }, endingAt("12:01:30"), "12:01:00");
    harness.set({ missed: "all" }, endingAt("19:00:00"), "12:05:10");
    assert.equal(advance(harness, "12:06:00"), "01:00 06:00");
  });
});

describe("a run that waits for the previous one", () => {
  const wait = { overlap: "wait", missed: "all" } as const;
  const held = () => started(wait, minutely, "12:01:00", "12:02:00");

  test("survives a new timing", () => {
    const harness = held();
    harness.set(wait, { cron: "@daily" }, "12:02:10");
    advance(harness, "12:02:11");
    harness.finish();
    assert.equal(advance(harness, "12:02:20"), "01:00 02:00");
  });

  test("survives a pause, whose own runs are skipped", () => {
    const harness = held();
    harness.change("pause", "12:02:10");
    harness.change("resume", "12:05:10");
    for (const time of ["12:05:11", "12:05:20", "12:05:30", "12:06:00"]) {
      advance(harness, time);
      harness.finish();
    }
    assert.equal(advance(harness), "01:00 02:00 06:00");
  });

  test("starts at once when overlaps become allowed", () => {
    const harness = held();
    harness.set({}, minutely, "12:02:10");
    assert.equal(advance(harness, "12:02:10"), "01:00 02:00");
  });
});

describe("several runs that wait", () => {
  const waiting = (missed: "skip" | "once" = "once") =>
    started({ overlap: "wait", missed }, minutely, "12:01:00", "12:02:00");

  /** Finishes one task every two seconds. */
  function drain(harness: Harness, minute: string): string {
    for (let second = 20; second < 50; second += 2) {
      harness.finish();
      advance(harness, `${minute}:${second}`);
    }
    return advance(harness);
  }

  for (const missed of ["skip", "once"] as const) {
    test(`are not missed, with missed: ${missed}`, () => {
      const harness = waiting(missed);
      assert.equal(drain(harness, "12:05"), "01:00 02:00 03:00 04:00 05:00");
      assert.equal(schedulesOf(harness.state).counts.missed, 0);
      assert.match(
        advance(harness, "12:20:10"),
        missed === "skip" ? /05:00 20:00$/ : /05:00 19:00$/,
      );
    });
  }

  test("all start when overlaps become allowed", () => {
    const harness = waiting();
    harness.set({}, minutely, "12:05:10");
    assert.equal(advance(harness, "12:05:10"), "01:00 02:00 03:00 04:00 05:00");
  });

  test("survive two pauses and an edit during one", () => {
    const harness = waiting();
    harness.change("pause", "12:04:10");
    harness.change("resume", "12:06:10");
    harness.change("pause", "12:08:10");
    harness.set({ overlap: "wait" }, { cron: "5 * * * * *" }, "12:09:10");
    advance(harness, "12:09:20");
    harness.change("resume", "12:10:10");
    assert.equal(drain(harness, "12:11"), "01:00 02:00 03:00 04:00 07:00 08:00 11:05");
    assert.deepEqual(schedulesOf(harness.state).find("t", "s")?.pastPauses, []);
  });

  test("are skipped and counted after a week", () => {
    const harness = waiting();
    harness.finish();
    const weekMs = 7 * 86_400_000;
    harness.runLeaderJob(at("12:05:10") + weekMs);
    const schedules = schedulesOf(harness.state);
    assert.equal(schedules.find("t", "s")?.nextMs, at("12:06:00"));
    assert.equal(schedules.counts.missed, 1);
  });
});
