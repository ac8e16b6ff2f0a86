/**
 * An expression that was written for another scheduler either yields the same times, or is rejected
 * with a translation that does (test/fixtures/calendar/make-expressions.py).
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import type { ScheduleSpec } from "../../../../../../src/common/base/calendar.ts";
import { QueueError } from "../../../../../../src/common/base/errors.ts";
import { finishSlices } from "../../../../../../src/common/base/fair-scheduler.ts";
import { ZoneCalendar } from "../../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import { timesOf } from "../../../../../../src/server/features/schedules/service.ts";
import { packedZones } from "./zones.ts";

/** The dialect, the expression, and the gaps between its times in seconds, from 1970. */
type Row = readonly [string, string, readonly number[]];

const path = new URL("../../../../../fixtures/calendar/expressions.json", import.meta.url);
const rows = JSON.parse(readFileSync(path, "utf8")) as readonly Row[];
const calendar = new ZoneCalendar(new ZoneRules(packedZones()));
const newYork = { startAt: "1997-09-02T09:00:00-04:00", timeZone: "America/New_York" };

/** Returns the message with which a specification is rejected, or null. */
function rejectionOf(spec: ScheduleSpec): string | null {
  try {
    finishSlices(calendar.normalize(spec));
    return null;
  } catch (error) {
    assert.ok(error instanceof QueueError && error.code === "invalid_argument", String(error));
    return error.message;
  }
}

/** Returns the translations in an error message, each with the words that follow it. */
function translationsIn(message: string): { spec: ScheduleSpec; meaning: string }[] {
  return [...message.matchAll(/(\{.*?\})([^{]*)/gu)].map(([, json = "", meaning = ""]) => ({
    spec: JSON.parse(json) as ScheduleSpec,
    meaning,
  }));
}

/** How a message names the reading of each dialect, if it offers several. */
const readings: Readonly<Record<string, RegExp>> = {
  quartz: /Quartz/u,
  spring: /Spring|ends on Sunday/u,
  vixie: /Vixie|ends on Sunday/u,
};

function specOf([dialect, text]: Row): ScheduleSpec {
  const given = dialect === "rrule" ? { rrule: text, ...newYork } : { cron: text };
  const message = rejectionOf(given);
  if (message === null) return given;
  const offered = translationsIn(message);
  const chosen = offered.find(({ meaning }) => meaning === "" || readings[dialect]?.test(meaning));
  assert.ok(chosen, `${text}: ${message}`);
  return chosen.spec;
}

const firstTimes = (when: string, count: number) =>
  finishSlices(timesOf(calendar, when, { fromMs: 0, count })).map((ms) =>
    new Date(ms).toISOString().slice(0, 16),
  );

for (const dialect of new Set(rows.map(([name]) => name))) {
  test(`expressions for ${dialect} or their translations have the same times`, () => {
    const fromMs = dialect === "rrule" ? 0 : Date.parse("2003-12-30T10:07:13Z");
    for (const row of rows.filter(([name]) => name === dialect)) {
      const times = finishSlices(
        timesOf(calendar, finishSlices(calendar.normalize(specOf(row))), { fromMs, count: 12 }),
      );
      const gaps = times.map((ms, i) => (ms - (times[i - 1] ?? 0)) / 1000);
      assert.deepEqual(gaps, row[2], row[1]);
    }
  });
}

describe("a cron expression", () => {
  const translations: readonly (readonly [string, ...object[]])[] = [
    ["rate(5 minutes)", { everySeconds: 300 }],
    ["rate(7 days)", { everySeconds: 604_800 }],
    ["@every 1h30m", { everySeconds: 5400 }],
    ["@every 500ms"],
    ["@reboot"],
    ["at(2031-05-01T09:00:00)", { times: ["2031-05-01T09:00:00Z"] }],
    ["CRON_TZ=Asia/Tokyo 30 4 * * *", { cron: "30 4 * * *", timeZone: "Asia/Tokyo" }],
    ["TZ=Asia/Tokyo 0 22-1 * * *", { cron: "0 22,23,0,1 * * *", timeZone: "Asia/Tokyo" }],
    ["H/15 * * * *", { cron: "*/15 * * * *", spreadSeconds: 900 }],
    ["H 2 * * THU", { cron: "0 2 * * THU", spreadSeconds: 3600 }],
    ["H H(0-7) * * *", { cron: "0 0 * * *", spreadSeconds: 28_800 }],
    ["H H * * 0", { cron: "0 0 * * 0", spreadSeconds: 86_400 }],
    ["0 0 */2 * MON", { cron: "0 0 */2 * +MON" }, { cron: "0 0 1-31/2 * MON" }],
    ["0 0 9 ? * 2", { cron: "0 9 * * MON" }, { cron: "0 9 * * TUE" }],
    ["0 23-7/2,8 * * *", { cron: "0 23,1,3,5,7,8 * * *" }],
    ["? 3 * * *"],
    ["0 0 12 * * ? 2030,2032"],
    ["0 0 1 * +MON#2"],
  ];
  for (const [cron, ...expected] of translations) {
    test(`such as ${cron} is rejected with ${expected.length} translations`, () => {
      const message = rejectionOf({ cron });
      assert.ok(message !== null);
      const offered = translationsIn(message).map(({ spec }) => spec);
      assert.deepEqual(offered, expected);
      for (const spec of offered) assert.equal(rejectionOf(spec), null);
    });
  }

  test("may match the first midnight of 1970 west of Greenwich", () => {
    for (const cron of ["0 0 * * *", "0 0 1 * *", "0 0 1,15 * 1", "@yearly"]) {
      for (const timeZone of ["America/New_York", "America/Los_Angeles", "Etc/GMT+3"])
        assert.equal(rejectionOf({ cron, timeZone }), null, `${cron} in ${timeZone}`);
    }
  });

  test("keeps its meaning if it was stored before it became invalid", () => {
    const stored = JSON.stringify({ cron: "0 12 * * ? *", timeZone: "UTC" });
    assert.deepEqual(firstTimes(stored, 2), ["1970-01-01T00:12", "1970-01-01T01:12"]);
  });
});

describe("a recurrence rule", () => {
  const lastOf = (when: string) => firstTimes(when, 100).at(-1);
  const until = (text: string) => ({ rrule: `FREQ=DAILY;UNTIL=${text}`, ...newYork });

  test("reads UNTIL as an instant, a local time or a whole local day", () => {
    assert.equal(
      lastOf(finishSlices(calendar.normalize(until("19970904T125959Z")))),
      "1997-09-03T13:00",
    );
    assert.equal(
      lastOf(finishSlices(calendar.normalize(until("19970904T130000Z")))),
      "1997-09-04T13:00",
    );
    assert.equal(
      lastOf(finishSlices(calendar.normalize(until("19970904T090000")))),
      "1997-09-04T13:00",
    );
    assert.equal(lastOf(finishSlices(calendar.normalize(until("19970904")))), "1997-09-04T13:00");
  });

  test("combines numbered and plain weekdays", () => {
    const when = finishSlices(
      calendar.normalize({ rrule: "FREQ=MONTHLY;BYDAY=1TU,FR", ...newYork }),
    );
    assert.deepEqual(firstTimes(when, 3), [
      "1997-09-02T13:00",
      "1997-09-05T13:00",
      "1997-09-12T13:00",
    ]);
  });

  test("numbers the weeks at the turn of the year as ISO 8601 does", () => {
    const rule = { rrule: "FREQ=YEARLY;BYWEEKNO=53;BYDAY=SA", startAt: "2021-06-01T00:00:00Z" };
    assert.deepEqual(firstTimes(finishSlices(calendar.normalize(rule)), 1), ["2027-01-02T00:00"]);
  });

  test("counts all its times however sparse they are", () => {
    const rrule = "FREQ=DAILY;BYMONTH=2;BYMONTHDAY=29;COUNT=1000";
    const times = firstTimes(
      finishSlices(calendar.normalize({ rrule, startAt: newYork.startAt })),
      2000,
    );
    assert.deepEqual([times.length, times.at(-1)], [1000, "6120-02-29T13:00"]);
  });

  for (const [rrule, reason] of [
    ["FREQ=DAILY;BYMONTH=2;BYMONTHDAY=30", /has no time/u],
    ["FREQ=DAILY;INTERVAL=7;BYDAY=MO", /has no time/u],
    ["FREQ=MONTHLY;BYDAY=MO;BYSETPOS=-6", /has no time/u],
    ["FREQ=WEEKLY;BYDAY=2MO", /MONTHLY or YEARLY/u],
    ["FREQ=DAILY;UNTIL=19971301", /valid date/u],
    ["FREQ=DAILY;COUNT=5000", /maxRuns/u],
    ["RRULE:FREQ=DAILY\nEXDATE:19970903T090000", /EXDATE/u],
  ] as const) {
    test(`such as ${JSON.stringify(rrule)} is rejected`, () => {
      assert.match(rejectionOf({ rrule, ...newYork }) ?? "", reason);
    });
  }
});
