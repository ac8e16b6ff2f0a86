/** Tests what the schedule form sends, and its times in zones. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { rawMember } from "../../../src/dashboard/pure/exact-json.ts";
import type { FieldTexts } from "../../../src/dashboard/pure/form.ts";
import {
  editableSchedule,
  scheduleBody,
  scheduleTexts,
} from "../../../src/dashboard/pure/schedule-form.ts";
import { editableTime, parseZonedTime, zonedTime } from "../../../src/dashboard/pure/zones.ts";
import { scheduleSchema, setScheduleBody } from "../../../src/server/features/schedules/schema.ts";

const payload = '{"b": 1.0,\r\n "2":"\\u00e9}\\"", "1":[9007199254740993,{"payload":0}]}';
const definition = {
  queue: "mail",
  priority: 3,
  maxAttempts: 7,
  cron: "30 2 * * *",
  timeZone: "Europe/Berlin",
  startAt: "2026-10-25T01:30:00.25Z",
  skippedTime: "skip",
  backoffSeconds: 0.0015,
  traceParent: "has no input",
  tags: ["a", "b"],
};
const response = (more: object = {}) =>
  `{"name":"payload","payload":${payload},${JSON.stringify({ ...definition, state: "active", lastRuns: [], ...more }).slice(1)}`;

/** Opens the form on `opened`, edits it, and saves it when the schedule is `current`. */
function save(edits: FieldTexts, opened = response(), current = opened) {
  const initial = scheduleTexts(editableSchedule(opened));
  const texts = { ...initial, payload: payload.replace("\r", ""), ...edits };
  const body = scheduleBody(texts, initial, editableSchedule(current));
  return { ...JSON.parse(body), payload: rawMember(body, "payload") };
}

describe("the schedule form", () => {
  test("changes only the edited field, and keeps the payload's text", () => {
    assert.deepEqual(save({ cron: "@daily" }), { ...definition, payload, cron: "@daily" });
  });

  test("sends back every field of a schedule that PUT accepts, and no other", () => {
    const names = Object.keys(scheduleSchema.properties).filter((name) => name !== "payloadBase64");
    const all = JSON.stringify(Object.fromEntries(names.map((name) => [name, 0])));
    assert.deepEqual(
      Object.keys(editableSchedule(all)).sort(),
      Object.keys(setScheduleBody.properties).sort(),
    );
  });

  test("keeps a change that someone else made while it was open", () => {
    const saved = save({ priority: "9" }, response(), response({ maxRuns: 4, queue: "other" }));
    assert.deepEqual([saved.priority, saved.maxRuns, saved.queue], [9, 4, "other"]);
  });

  test("leaves inherited attempts to the queue", () => {
    const inheriting = response({ inheritsMaxAttempts: true });
    assert.equal(save({}, inheriting).maxAttempts, undefined);
    assert.equal(save({ maxAttempts: "7" }, inheriting).maxAttempts, 7);
  });

  test("removes emptied fields, and reads durations and times in the schedule's zone", () => {
    const saved = save({
      cron: "",
      skippedTime: "",
      everySeconds: "1h 30m",
      endAt: "2030-07-01 09:00",
    });
    assert.deepEqual(
      [saved.cron, saved.skippedTime, saved.everySeconds, saved.endAt],
      [undefined, undefined, 5400, "2030-07-01T07:00:00.000Z"],
    );
  });

  test("names the field that it cannot read", () => {
    const invalid = {
      payload: '1,"queue":"x"',
      leaseSeconds: "5 months",
      maxRuns: "x",
      endAt: "2030-02-30",
      queue: " ",
    };
    for (const [field, text] of Object.entries(invalid)) {
      assert.throws(() => save({ [field]: text }), { field });
    }
  });
});

describe("times in zones", () => {
  test("are shown with the zone's name, or in UTC if it is unknown", () => {
    const date = new Date("2026-07-01T23:30:00Z");
    assert.deepEqual(
      ["Asia/Kathmandu", "America/St_Johns", "UTC", "Mars/Olympus"].map((zone) =>
        zonedTime(date, zone),
      ),
      [
        "Thu 2026-07-02 05:15 Asia/Kathmandu",
        "Wed 2026-07-01 21:00 America/St_Johns",
        "Wed 2026-07-01 23:30 UTC",
        "Wed 2026-07-01 23:30 UTC",
      ],
    );
  });

  test("survive an edit, even in the hour that a clock change repeats", () => {
    for (const at of ["2026-10-25T00:30:00.000Z", "2026-10-25T01:30:07.250Z"]) {
      for (const zone of ["Europe/Berlin", "America/St_Johns"]) {
        assert.equal(parseZonedTime(editableTime(at, zone), "Asia/Tokyo"), at);
      }
    }
  });

  test("without an offset mean the first occurrence, or the time after a gap", () => {
    assert.deepEqual(
      ["2026-10-25 02:30", "2026-03-29 02:30", "2026-03-29 12:00"].map((text) =>
        parseZonedTime(text, "Europe/Berlin"),
      ),
      ["2026-10-25T00:30:00.000Z", "2026-03-29T01:30:00.000Z", "2026-03-29T10:00:00.000Z"],
    );
  });
});
