/**
 * A schedule creates one task per scheduled time, and applies its policies for missed and
 * overlapping runs.
 */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { finishSlices } from "../../../../../src/common/base/fair-scheduler.ts";
import { ZoneCalendar } from "../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import { scheduleModule } from "../../../../../src/server/features/schedules/commands.ts";
import { findLateSchedules } from "../../../../../src/server/features/schedules/health.ts";
import { schedulesOf } from "../../../../../src/server/features/schedules/state.ts";
import { recordsOf } from "../../../engine/queue/ops.ts";
import { at, calendar, Harness, zones } from "./harness.ts";

const minute = 60_000;

describe("a schedule", () => {
  test("records the scheduled time in its task, even time 0", () => {
    const harness = new Harness();
    harness.set({});
    const request = { overlap: null, nowMs: 0, toMs: null, backfill: [] };
    harness.apply({ kind: "requestRuns", tenant: "t", name: "s", ...request });
    assert.deepEqual(harness.times(), ["00:00:00"]);
  });

  test("is reported as late until its run has been created", () => {
    const harness = new Harness();
    harness.set({});
    harness.runLeaderJob("12:00:31");
    const late = (time: string) => finishSlices(findLateSchedules(harness.state, at(time))).length;
    assert.deepEqual([late("12:01:10"), late("12:01:40")], [0, 1]);
    harness.runLeaderJob("12:01:40");
    assert.equal(late("12:01:40"), 0);
  });

  test("creates one task per time, even if a command is applied twice", () => {
    const harness = new Harness();
    harness.set({});
    harness.runLeaderJob("12:00:31");
    const now = { queueMs: 0, wallMs: at("12:01:00"), calendar };
    const command = scheduleModule.leaderJob.command(harness.state, now);
    harness.apply(command);
    harness.apply(command);
    harness.runLeaderJob("12:01:59");
    assert.deepEqual(harness.times(), ["12:01:00"]);
    harness.runLeaderJob("12:02:00");
    assert.deepEqual(harness.times(), ["12:01:00", "12:02:00"]);
  });

  test("applies its policy for missed runs", () => {
    const outcomes = {
      skip: ["14:29:30", "14:30:00"],
      once: ["14:29:00", "14:29:30", "14:30:00"],
      all: 299,
    } as const;
    for (const [missed, wanted] of Object.entries(outcomes)) {
      const harness = new Harness();
      harness.set({ missed: missed as keyof typeof outcomes }, { everySeconds: 30 });
      harness.runLeaderJob("12:00:31");
      harness.runLeaderJob("14:30:15");
      const times = harness.times();
      if (typeof wanted === "number") assert.equal(new Set(times).size, wanted);
      else assert.deepEqual(times, wanted);
      assert.equal(schedulesOf(harness.state).counts.missed, missed === "all" ? 0 : 1);
    }
  });

  test("skips missed runs that are older than its catch-up window", () => {
    const harness = new Harness();
    harness.set({ missed: "all", missedMs: 10 * minute });
    harness.runLeaderJob("12:00:31");
    harness.runLeaderJob("14:30:15");
    assert.equal(harness.times()[0], "14:21:00");
  });

  test("applies its overlap policy", () => {
    for (const overlap of ["allow", "skip", "wait", "cancel"] as const) {
      const harness = new Harness();
      harness.set({ overlap });
      harness.runLeaderJob("12:00:31");
      harness.runLeaderJob("12:01:00");
      harness.runLeaderJob("12:02:00");
      const isCreated = overlap === "allow" || overlap === "cancel";
      assert.deepEqual(harness.times().length, isCreated ? 2 : 1, overlap);
      const canceled = harness.state.findQueue("t", "q")?.ended ?? 0;
      assert.equal(canceled, overlap === "cancel" ? 1 : 0);
      harness.finish();
      harness.runLeaderJob("12:02:02");
      const late = overlap === "wait" ? ["12:01:00", "12:02:00"] : harness.times();
      assert.deepEqual(harness.times(), late, overlap);
      harness.finish();
      harness.runLeaderJob("12:03:00");
      assert.equal(harness.times().at(-1), "12:03:00");
    }
  });

  test("runs after a canceled task's handler has ended, or after the grace period", () => {
    const harness = new Harness();
    harness.set({ overlap: "cancel" });
    for (const time of ["12:00:31", "12:01:00"]) harness.runLeaderJob(time);
    const [first] = harness.claim();
    assert.ok(first);
    for (const time of ["12:02:00", "12:02:03"]) harness.runLeaderJob(time);
    assert.deepEqual(harness.times(), ["12:01:00"]);
    harness.confirm(first);
    harness.runLeaderJob("12:02:04");
    harness.claim();
    for (const time of ["12:03:00", "12:03:09"]) harness.runLeaderJob(time);
    assert.deepEqual(harness.times(), ["12:01:00", "12:02:00"]);
    harness.apply({ kind: "expire", limit: 1 }, at("12:03:10"));
    harness.runLeaderJob("12:03:10");
    assert.deepEqual(harness.times(), ["12:01:00", "12:02:00", "12:03:00"]);
  });

  test("stops after its last time or its maximum number of runs", () => {
    const harness = new Harness();
    harness.set({ maxRuns: 2 });
    harness.set({ name: "s2" }, { times: ["2026-12-19T12:01:00Z"] });
    assert.notEqual(harness.set({ name: "s3" }), 0, "the tenant's quota is exhausted");
    for (const time of ["12:00:31", "12:01:00", "12:02:00", "12:03:00"]) harness.runLeaderJob(time);
    assert.deepEqual(harness.times(), ["12:01:00", "12:01:00", "12:02:00"]);
    const now = { queueMs: 0, wallMs: 0, calendar };
    assert.equal(scheduleModule.leaderJob.wait(harness.state, now), Number.POSITIVE_INFINITY);
  });

  test("neither skips nor delays a run when it is set again unchanged", () => {
    const harness = new Harness();
    harness.set({});
    harness.runLeaderJob("12:00:31");
    harness.set({}, { everySeconds: 60 }, "12:01:05");
    harness.runLeaderJob("12:01:06");
    assert.deepEqual(harness.times(), ["12:01:00"]);
    harness.set({}, { everySeconds: 20 }, "12:01:45");
    harness.runLeaderJob("12:01:46");
    assert.deepEqual(harness.times(), ["12:01:00"], "a changed rule starts at its next time");
  });

  test("skips runs that were due while it was paused", () => {
    const harness = new Harness();
    harness.set({ missed: "all" });
    harness.runLeaderJob("12:00:31");
    const change = { kind: "changeSchedule", tenant: "t", name: "s" } as const;
    harness.apply({ ...change, action: "pause", fromMs: at("12:00:40") });
    harness.runLeaderJob("12:05:10");
    harness.apply({ ...change, action: "resume", fromMs: at("12:05:10") });
    harness.runLeaderJob("12:06:00");
    assert.deepEqual(harness.times(), ["12:06:00"]);
  });

  test("uses the leader's time-zone rules", () => {
    const harness = new Harness();
    harness.set({}, { cron: "0 14 * * *", timeZone: "Etc/UTC" });
    harness.runLeaderJob("12:00:31");
    // A later release shifts the zone by an hour.
    const moved = zones.zones.map((zone) =>
      zone.startsWith("Etc/UTC|") ? "Etc/UTC|X|-10|0||" : zone,
    );
    harness.calendar = new ZoneCalendar(
      new ZoneRules({ ...zones, zones: moved, version: "2027a" }),
    );
    harness.runLeaderJob("12:30:00");
    harness.runLeaderJob("13:00:00");
    assert.deepEqual(harness.times(), ["13:00:00"]);
  });

  test("is not blocked by a schedule whose time zone the leader does not know", () => {
    const harness = new Harness();
    harness.set({ name: "a" }, { cron: "* * * * *", timeZone: "Europe/Paris" });
    harness.set({ name: "b" });
    const known = zones.zones.filter((zone) => !zone.startsWith("Europe/Paris|"));
    harness.calendar = new ZoneCalendar(
      new ZoneRules({ ...zones, zones: known, version: "2027a" }),
    );
    harness.runLeaderJob("12:00:31");
    harness.runLeaderJob("12:01:00");
    assert.deepEqual(harness.times(), ["12:01:00"]);
    harness.calendar = calendar;
    harness.runLeaderJob("12:02:00");
    assert.deepEqual(harness.times().length, 4, "missed runs are caught up");
  });

  for (const [time, steps] of [
    ["12:00:00", 50],
    ["12:00:01", 5],
  ] as const) {
    test(`is batched with other due schedules into ${steps} commands at ${time}`, () => {
      const harness = new Harness();
      const record = recordsOf([{ payload: "p", max: 3, delayMs: 0, runAtMs: 0 }]);
      const policies = { overlap: "allow", missed: "once", missedMs: 1e9, maxRuns: 0 } as const;
      for (let i = 0; i < 1000; i++) {
        const when = finishSlices(
          calendar.normalize({ cron: "0 13 * * *", timeZone: "Europe/Paris" }),
        );
        const identity = { tenant: "t", name: `s${i}`, when, shiftMs: 0, spreadMs: 0, ...policies };
        const definition = { ...identity, queue: "q", priority: 0, record };
        const command = {
          kind: "setSchedule",
          tenant: "t",
          definition,
          schedulesMax: 100_000,
        } as const;
        harness.apply({ ...command, fromMs: at("11:00:00") });
      }
      harness.runLeaderJob("11:00:01");
      assert.equal(harness.runLeaderJob(time), steps, "20 tasks per command, and 200 when late");
      assert.equal(harness.state.blocks.size, steps);
      assert.equal(harness.times().length, 1000);
    });
  }
});
