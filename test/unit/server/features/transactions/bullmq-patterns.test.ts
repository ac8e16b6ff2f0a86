/** The server computes the times that BullMQ 6 does, and after an import those of BullMQ 5 and Bull 4. */
import { deepEqual, equal, match, ok } from "node:assert/strict";
import { test } from "node:test";
import { defaultRepeatStrategy as newStrategy } from "bullmq";
import { defaultRepeatStrategy as oldStrategy } from "bullmq5";
import { fromBull } from "../../../../../src/cli/import/bull.ts";
import { convertEntry } from "../../../../../src/cli/import/convert.ts";
import { upgradePattern } from "../../../../../src/cli/import/patterns.ts";
import { cronOf, timeZoneOf } from "../../../../../src/clients/bullmq/patterns.ts";
import { finishSlices } from "../../../../../src/common/base/fair-scheduler.ts";
import { ZoneCalendar } from "../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import { isNightly } from "../../../../prerequisites.ts";
import { packedZones } from "../schedules/calendar/zones.ts";

const calendar = new ZoneCalendar(new ZoneRules(packedZones()));
const startMs = Date.parse("2028-01-26T10:07:13Z");

function timesOf(next: (afterMs: number) => number | undefined, fromMs: number): string[] {
  let ms = fromMs;
  return Array.from({ length: isNightly ? 8 : 5 }, () => {
    ms = next(ms) ?? Number.NaN;
    return new Date(ms).toISOString();
  });
}

function serverTimes(pattern: string, tz = "UTC", fromMs = startMs): string[] {
  const spec = { cron: cronOf(pattern, "id"), timeZone: timeZoneOf(tz) };
  const when = finishSlices(calendar.normalize(spec, true));
  return timesOf((ms) => finishSlices(calendar.next(when, ms)), fromMs);
}

/** Returns null if BullMQ rejects the pattern, or finds no time. */
function bullTimes(version: 5 | 6, pattern: string, tz = "UTC", fromMs = startMs) {
  const strategy = version === 5 ? oldStrategy : newStrategy;
  try {
    return timesOf((ms) => strategy(ms, { pattern, tz }), fromMs);
  } catch {
    return null;
  }
}

const days = "* ? */1 1/1 1-31 1-30 2-31 */2 1 13 1,15 29 L 1,L 5/40 1-20,5-20 3,3".split(" ");
const weekdays = [
  ..."* ? */1 */2 0-6 0-7 1-7 1/2 2/2 MON/3 1-5 mon-FRI 0 7 0,7 5-7".split(" "),
  ..."1-5,1-3 */9 5L 7L 1,FRIL 1#2 THU#4 *#2".split(" "),
];
const months = ["*", "*", "*", "2-4", "*/2", "feb,APR", "1/1"];
const times = ["0 0", "0 9", "*/90 3/30", "1 2 23", "5,5 0", "0 */24", "0 4-20/12"];

/** BullMQ searches slowly, so only the nightly run has every pair of day fields. */
const patterns = [
  ...["1 * */1", "1 * 1-7", "1/1 * MON", "*/1 * 1-5", "* * 1/2", "* * 2/2"].map(
    (it) => `0 0 ${it}`,
  ),
  ...days
    .flatMap((day) => weekdays.map((weekday) => [day, weekday]))
    .filter((_, i) => isNightly || i % 13 === 0)
    .map(([day, weekday], i) => {
      const month = months[Math.floor(i / 5) % months.length];
      return `${times[i % times.length]} ${day} ${month} ${weekday}`;
    }),
  ..."yearly annually monthly weekly daily hourly minutely secondly weekdays weekends"
    .split(" ")
    .map((name) => `@${name}`),
  ...["0 3 * *", "* * *", " 0  9 * * * ", "*/7 */7 * * * *", "0 9 1-30 4 1", "0 9 1-29 2 1"],
];

test("the server computes the times of BullMQ 6", () => {
  let compared = 0;
  for (const pattern of patterns) {
    const expected = bullTimes(6, pattern);
    if (expected === null) continue;
    deepEqual(serverTimes(pattern), expected, pattern);
    compared++;
  }
  ok(compared > patterns.length / 2, `${compared} patterns`);
});

test("an imported pattern keeps the times of BullMQ 5, in BullMQ 6 and on the server", () => {
  let compared = 0;
  for (const pattern of patterns) {
    const upgraded = upgradePattern(pattern);
    if (upgraded === undefined) {
      match(pattern, / (1-30|2-31) |L .*#4/u);
      continue;
    }
    const expected = bullTimes(5, pattern);
    if (expected === null) continue;
    deepEqual(serverTimes(upgraded), expected, `${pattern} as ${upgraded}`);
    deepEqual(bullTimes(6, upgraded), expected, `${pattern} as ${upgraded}`);
    compared++;
  }
  ok(compared > patterns.length / 2, `${compared} patterns`);
});

test("an import leaves ordinary patterns as they are", () => {
  for (const pattern of ["*/5 * * * *", "0 0 9 ? * MON-FRI", "0 0 1,15 * 1/2", "0 0 * * 7#1"])
    equal(upgradePattern(pattern), pattern);
});

test("the server reads the time zones of BullMQ", () => {
  const names = ["utc", "gmt", "europe/berlin", "America/New_York", "EST", "Asia/Kolkata"];
  const offsets = ["UTC+3", "utc-03:00", "UTC+0", "UTC-10", "UTC+5:30", "UTC+05:45", "UTC-9:30"];
  for (const tz of [...names, ...offsets, "local", "system"]) {
    deepEqual(serverTimes("0 0 1 */3 *", tz), bullTimes(6, "0 0 1 */3 *", tz), tz);
  }
});

test("the server passes a clock change as BullMQ does", () => {
  for (const from of ["2028-03-25T22:00Z", "2028-10-28T22:00Z"]) {
    for (const pattern of ["0 */2 * * *", "30 * * * *", "30 0-23 * * *", "0 2 * * *"]) {
      const where = [pattern, "Europe/Berlin", Date.parse(from)] as const;
      deepEqual(serverTimes(...where), bullTimes(6, ...where), `${pattern} from ${from}`);
    }
  }
});

test("H has one value for each scheduler", () => {
  equal(cronOf("H H(2-5) H * THU", "a"), "0 37 3 14 * 4");
  equal(cronOf("H/15 * * * *", "b"), "0 8-59/15 * * * *");
});

function entryOf(repeat: object, fields: Record<string, string>, library = "bullmq:5.81.6") {
  const job = { name: "job", opts: JSON.stringify({ repeat }) };
  const scheduler = { id: "s", next: "60000", fields, library };
  return { section: "delayed", id: "repeat:s:60000", score: "0", fields: job, scheduler } as const;
}

test("an import rewrites the scheduler and its job, unless they come from BullMQ 6", () => {
  const repeat = { pattern: "0 9 1 * 1-7", utc: true };
  const fields = { pattern: repeat.pattern, ic: "1" };
  const rewritten = { pattern: "0 9 1 * *", tz: "UTC" };
  for (const [entry, expected] of [
    [entryOf(repeat, fields), rewritten],
    [entryOf(repeat, {}), rewritten],
    [fromBull(entryOf({ cron: repeat.pattern, utc: true }, {})), rewritten],
    [entryOf(repeat, fields, "bullmq:6.9.0"), { pattern: repeat.pattern, tz: undefined }],
  ] as const) {
    const { job, scheduler } = convertEntry(entry);
    const copies: Record<string, unknown>[] = [
      { ...job?.opts.repeat },
      { ...scheduler?.record.fields },
    ];
    for (const { pattern, tz } of copies) deepEqual({ pattern, tz }, expected);
  }
  equal(convertEntry(entryOf(repeat, fields)).rewrite, "0 9 1 * 1-7 is now 0 9 1 * *");
  match(convertEntry(entryOf({ pattern: "0 9 1-30 * 1" }, {})).problem ?? "", /no pattern/u);
});

test("an offset shifts a repeatable job of BullMQ 5, but not one of Bull", () => {
  const entry = entryOf({ every: 60_000, offset: 5000 }, {});
  const nextTimes = [entry, fromBull(entry)].map((it) => convertEntry(it).scheduler?.record.next);
  deepEqual(nextTimes, [65_000, 60_000]);
});
