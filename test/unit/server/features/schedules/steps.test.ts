/** Expensive timings and large schedules take many short steps, and delay no other schedule. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ScheduleSpec } from "../../../../../src/common/base/calendar.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { ZoneCalendar } from "../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import { scheduleModule } from "../../../../../src/server/features/schedules/commands.ts";
import { timesOf } from "../../../../../src/server/features/schedules/service.ts";
import { schedulesOf } from "../../../../../src/server/features/schedules/state.ts";
import { recordsOf } from "../../../engine/queue/ops.ts";
import { at, Harness, zones } from "./harness.ts";

const startAt = "1970-01-01T00:00:00Z";
const newCalendar = () => new ZoneCalendar(new ZoneRules(zones));
/** The last of its times follows the harness's date, and all earlier ones must be counted first. */
const counted = {
  rrule: "FREQ=MONTHLY;BYDAY=MO,TU,WE,TH,FR;BYSETPOS=-1;COUNT=1000",
  startAt,
};

const searches: Readonly<Record<string, readonly [ScheduleSpec, number]>> = {
  "a rule with COUNT=1000": [counted, 50],
  "a rule without times": [{ rrule: "FREQ=DAILY;INTERVAL=7;BYDAY=MO", startAt }, 100],
  "a cron expression without times": [{ cron: "0 0 1-27 * +1-5#5" }, 28],
  "a cron expression whose times are all skipped": [
    { cron: "30 2 25-31 3 +SUN", timeZone: "Europe/Berlin", skippedTime: "skip" },
    10,
  ],
};

for (const [name, [spec, least]] of Object.entries(searches)) {
  test(`the search in ${name} is divided into steps`, () => {
    let steps = 0;
    try {
      for (const _ of timesOf(newCalendar(), spec, { fromMs: at("12:00:00"), count: 1 })) steps++;
    } catch (error) {
      assert.match(String(error), /has no time/u);
    }
    assert.ok(steps >= least, `${steps} steps`);
  });
}

/** Polls the leader's job every 5 ms. Returns the most calendar steps that one poll took. */
function poll(harness: Harness, wallMs: number, isDone: () => boolean): number {
  const { leaderJob } = scheduleModule;
  const { calendar, state } = harness;
  let most = 0;
  for (let ms = 0; !isDone(); ms += 5) {
    assert.ok(ms < 10_000, "the job makes progress");
    const now = { queueMs: wallMs + ms, wallMs: wallMs + ms, calendar };
    const before = calendar.computed;
    if (leaderJob.wait(state, now) <= 0) harness.apply(leaderJob.command(state, now), now.queueMs);
    most = Math.max(most, calendar.computed - before);
  }
  return most;
}

const stepsMax = constants.schedulePlanSlices + 4 * constants.scheduleSliceTimes;

test("a slow plan is set aside, and other schedules run meanwhile", () => {
  const harness = new Harness();
  harness.set({ name: "slow", queue: "slow" }, counted, "11:00:00");
  harness.set({});
  harness.calendar = newCalendar();
  const schedules = schedulesOf(harness.state);
  const slow = schedules.find("t", "slow");
  const steps = [poll(harness, at("12:01:00"), () => schedules.slowPlans.size === 1)];
  // The slow plan does not continue before this time.
  schedules.slowPlansMs = at("12:01:10");
  steps.push(poll(harness, at("12:01:00"), () => harness.times().length === 1));
  assert.equal(schedules.slowPlans.size, 1);
  steps.push(poll(harness, at("12:01:10"), () => (slow?.nextMs ?? 0) > at("12:00:00")));
  assert.equal(slow?.nextMs, Date.parse("2026-12-31T00:00:00Z"));
  assert.ok(Math.max(...steps) <= stepsMax, steps.join());
});

test("an edit discards the plan that was set aside", () => {
  const harness = new Harness();
  harness.set({}, counted, "11:00:00");
  harness.calendar = newCalendar();
  const { slowPlans } = schedulesOf(harness.state);
  poll(harness, at("12:00:00"), () => slowPlans.size === 1);
  harness.set({});
  assert.equal(slowPlans.size, 0);
  poll(harness, at("12:01:00"), () => harness.times().length > 0);
  assert.deepEqual(harness.times(), ["12:01:00"]);
});

test("one command creates few runs of a schedule with a large payload", () => {
  const harness = new Harness();
  harness.set({ missed: "all" }, { everySeconds: 1 });
  const schedule = schedulesOf(harness.state).find("t", "s");
  assert.ok(schedule);
  const payload = "x".repeat(constants.schedulePayloadBytes);
  const record = recordsOf([{ payload, max: 3, delayMs: 0, runAtMs: 0 }]);
  schedule.definition = { ...schedule.definition, record };
  harness.calendar = Object.create(harness.calendar, {
    computed: { get: () => 0, set: () => undefined },
  });
  poll(harness, at("13:00:00"), () => schedule.runCount > 0);
  assert.ok(schedule.runCount * record.length < 2 * 1024 * 1024, `${schedule.runCount} runs`);
});

test("a command creates fewer runs if each needs a block of its own", () => {
  const movesOf = (queueOf: (i: number) => string) => {
    const harness = new Harness();
    harness.schedulesMax = 30;
    for (let i = 0; i < 30; i++) harness.set({ name: `s${i}`, queue: queueOf(i) });
    harness.runLeaderJob("12:00:31");
    const now = { queueMs: at("12:01:00"), wallMs: at("12:01:00"), calendar: harness.calendar };
    harness.apply(scheduleModule.leaderJob.command(harness.state, now), now.queueMs);
    return schedulesOf(harness.state).counts.made;
  };
  assert.deepEqual([movesOf(() => "q"), movesOf((i) => `q${i}`)], [20, 8]);
});
