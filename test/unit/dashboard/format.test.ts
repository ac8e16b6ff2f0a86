/** Tests the dashboard's number and time formatting, routes and chart samples. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import {
  bytes,
  clockTime,
  count,
  exactTime,
  localTime,
  nameParts,
  plannedTime,
  plural,
  rate,
  relative,
  span,
} from "../../../src/dashboard/pure/format.ts";
import { parseRoute, routeHref } from "../../../src/dashboard/pure/route.ts";
import { linePoints, Samples } from "../../../src/dashboard/pure/samples.ts";

describe("format", () => {
  test("abbreviates counts from 100,000", () => {
    const inputs = [0, 7, 1_234, 99_999, 100_000, 999_499, 1_234_567, 2_500_000_000];
    const expected = ["0", "7", "1,234", "99,999", "100k", "999k", "1.23M", "2.5G"];
    assert.deepEqual(inputs.map(count), expected);
  });

  test("shows one decimal for small rates", () => {
    assert.deepEqual([0, 0.04, 0.5, 9.96, 10.4, 25_000].map(rate), [
      "0",
      "<0.1",
      "0.5",
      "10.0",
      "10",
      "25,000",
    ]);
  });

  test("formats bytes in decimal units", () => {
    const inputs = [0, 999, 1_500, 12_345_678, 120e9, 9.97e12];
    assert.deepEqual(inputs.map(bytes), ["0 B", "999 B", "1.5 kB", "12 MB", "120 GB", "10 TB"]);
  });

  test("formats durations with at most two units", () => {
    const inputs = [-5, 0.4, 240, 1_500, 59_000, 60_000, 200_000, 3_600_000, 187_200_000];
    const expected = [
      "0 ms",
      "0 ms",
      "240 ms",
      "1.5 s",
      "59 s",
      "1 min",
      "3 min 20 s",
      "1 h",
      "2 d 4 h",
    ];
    assert.deepEqual(inputs.map(span), expected);
  });

  test("formats times relative to now", () => {
    assert.equal(relative(0, 200_000), "3 min ago");
    assert.equal(relative(7_200_000, 0), "in 2 h");
    assert.equal(relative(10, 500), "now");
  });

  test("formats timestamps in the local time zone, and names it", () => {
    for (const [minutes, zone] of [
      [0, "UTC"],
      [-120, "UTC+2"],
      [210, "UTC-3:30"],
    ] as const) {
      const at = (seconds: number) => {
        const date = new Date(Date.UTC(2026, 0, 2, 3, 4 + minutes, seconds));
        return Object.assign(date, { getTimezoneOffset: () => minutes });
      };
      const date = at(5);
      assert.deepEqual(
        [localTime(date), clockTime(date)],
        [`2026-01-02 03:04:05 ${zone}`, "03:04:05"],
      );
      assert.equal(exactTime(date, date.getTime()), `03:04:05.000 ${zone}`);
      assert.equal(exactTime(date, date.getTime() + 86_400_000), `2026-01-02 03:04:05.000 ${zone}`);
      assert.equal(plannedTime(date), `Fri 2026-01-02 03:04:05 ${zone}`);
      assert.equal(plannedTime(at(0)), `Fri 2026-01-02 03:04 ${zone}`);
    }
  });

  test("splits names only after separators", () => {
    assert.deepEqual(nameParts("mail.eu_west:signUp--2"), [
      "mail.",
      "eu_",
      "west:",
      "signUp--",
      "2",
    ]);
    assert.deepEqual(nameParts("took 1.5 s"), ["took 1.5 s"]);
  });

  test("pluralizes nouns", () => {
    assert.deepEqual([plural(1, "task"), plural(0, "task")], ["1 task", "0 tasks"]);
  });
});

describe("routes", () => {
  test("round-trip special characters", () => {
    const path = ["tasks", "a/b?c#d e%"];
    const query = { queue: "mail:eu", text: "100 % & more", none: "", state: undefined };
    const address = routeHref(path, query);
    assert.deepEqual(parseRoute(address), {
      path,
      query: { queue: "mail:eu", text: "100 % & more" },
    });
  });

  test("tolerate malformed input", () => {
    assert.deepEqual(parseRoute("#/queues/%zz"), { path: ["queues", "%zz"], query: {} });
    assert.deepEqual(parseRoute(""), { path: [], query: {} });
  });
});

describe("samples", () => {
  test("keeps the newest samples and drops removed series", () => {
    const samples = new Samples();
    for (let i = 0; i < 1_000; i++) samples.add("a", { atMs: i, values: [i] });
    samples.add("b", { atMs: 1, values: [1] });
    assert.equal(samples.of("a").length, 601, "older samples are downsampled");
    assert.equal(samples.of("a").at(-1)?.atMs, 999);
    samples.keepOnly(new Set(["b"]));
    assert.deepEqual([samples.of("a").length, samples.of("b").length], [0, 1]);
  });

  test("prepends the node's history to the page's own samples", () => {
    const samples = new Samples();
    samples.add("a", { atMs: 30, values: [3] });
    samples.addPast(
      "a",
      [10, 20, 40].map((atMs) => ({ atMs, values: [1] })),
    );
    assert.deepEqual(
      samples.of("a").map(({ atMs }) => atMs),
      [10, 20, 30],
    );
  });

  test("scales a line to its box, even if all values are zero", () => {
    const of = (...points: [number, number][]) =>
      points.map(([atMs, value]) => ({ atMs, values: [7, value] }));
    assert.equal(
      linePoints(of([10, 0], [20, 5], [50, 10]), 1, { width: 100, height: 22 }),
      "0.0,21.0 25.0,11.0 100.0,1.0",
    );
    assert.equal(linePoints(of([0, 0], [1, 0]), 1, { width: 10, height: 10 }), "0.0,9.0 10.0,9.0");
  });
});
