/// <reference lib="esnext.temporal" />
import assert from "node:assert/strict";
import { test } from "node:test";
import { checkOptions } from "../../../../../src/clients/typescript/check-options.ts";
import { parseValue, valueJson } from "../../../../../src/clients/typescript/values/encoding.ts";
import { epochMsOf } from "../../../../../src/testing/options.ts";

const zoned = Temporal.ZonedDateTime.from("2030-10-27T02:30:00.123456789+01:00[Europe/Berlin]");

test("every Temporal value comes back with its class", () => {
  const date = zoned.toPlainDate();
  const values = [
    ...[zoned, zoned.toInstant(), zoned.toPlainDateTime(), zoned.toPlainTime(), date],
    ...[date.withCalendar("hebrew"), date.toPlainYearMonth(), date.toPlainMonthDay()],
    Temporal.Duration.from("-P1M2DT3.000000004S"),
  ];
  const show = (list: object[]) => list.map((one) => [one.constructor, String(one)]);
  assert.deepEqual(show(parseValue(valueJson(values, "payload")) as object[]), show(values));
});

test("a malformed Temporal value is plain data", () => {
  for (const name of ["Instant", "Now", "constructor", "__proto__", undefined]) {
    const json = JSON.stringify({ $type: "temporal", class: name, value: "soon" });
    assert.deepEqual(parseValue(json), JSON.parse(json));
  }
});

test("a Temporal value in place of a duration or a time is refused by the option's rule", () => {
  const options = { delaySeconds: Temporal.Duration.from("PT1S") };
  const check = () => checkOptions(options, new Set(["delaySeconds"]) as never);
  assert.throws(check, /delaySeconds: must be a number of seconds/u);
  assert.equal(epochMsOf(zoned.toInstant() as never), null);
});
