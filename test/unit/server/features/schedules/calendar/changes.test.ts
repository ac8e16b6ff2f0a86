/**
 * Compares cron schedules with an independent implementation around every clock change from 2026 to
 * 2030 in 40 time zones (test/fixtures/calendar/make.py).
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { finishSlices } from "../../../../../../src/common/base/fair-scheduler.ts";
import { ZoneCalendar } from "../../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import { packedZones } from "./zones.ts";

interface Fixture {
  readonly rules: string;
  readonly crons: readonly string[];
  /** Run times in minutes relative to the clock change, by outcome and cron expression. */
  readonly outcomes: readonly (readonly (readonly number[])[])[];
  readonly changes: Readonly<Record<string, readonly (readonly [string, number])[]>>;
}

const path = new URL("../../../../../fixtures/calendar/changes.json", import.meta.url);
const fixture = JSON.parse(readFileSync(path, "utf8")) as Fixture;
const calendar = new ZoneCalendar(new ZoneRules(packedZones()));
const minute = 60_000;

test("the bundled time-zone rules match the fixture's", () => {
  assert.equal(calendar.rules, fixture.rules);
  assert.equal(Object.keys(fixture.changes).length, 40);
});

for (const [timeZone, changes] of Object.entries(fixture.changes)) {
  test(`run times match the fixture in ${timeZone}`, () => {
    for (const [i, cron] of fixture.crons.entries()) {
      const when = finishSlices(
        calendar.normalize({
          cron,
          timeZone,
          skippedTime: "run",
          repeatedTime: "twice",
        }),
      );
      for (const [text, outcome] of changes) {
        const change = Date.parse(text);
        const found: number[] = [];
        for (let at = change - 180 * minute; ;) {
          at = finishSlices(calendar.next(when, at));
          if (at > change + 240 * minute) break;
          found.push((at - change) / minute);
        }
        assert.deepEqual(found, fixture.outcomes[outcome]?.[i], `${cron} at ${text}`);
      }
    }
  });
}
