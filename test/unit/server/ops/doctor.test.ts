import assert from "node:assert/strict";
import { test } from "node:test";
import { checkConfig, checkMemory, checkNode } from "../../../../src/server/ops/doctor/checks.ts";
import { checkSyncLatency, checkThroughput } from "../../../../src/server/ops/doctor/disk.ts";

test("a Node below 26 fails", () => {
  const levels = ["24.24.0", "25.9.0", "26.0.0", "28.1.0"].map((one) => checkNode(one).level);
  assert.deepEqual(levels, ["fail", "fail", "ok", "ok"]);
});

test("an invalid configuration fails and its problems are listed", () => {
  const check = checkConfig(["http.port: must be an integer", "x: unknown"]);
  assert.equal(check.level, "fail");
  assert.match(check.detail, /http\.port.*x: unknown/);
  assert.equal(checkConfig([]).level, "ok");
});

test("little memory gets a warning", () => {
  assert.equal(checkMemory(256 * 2 ** 20).level, "warn");
  assert.equal(checkMemory(2 ** 31).level, "ok");
});

test("a slow fsync gets a warning, one that delays heartbeats fails", () => {
  const times = (ms: number) => Array.from({ length: 100 }, () => ms);
  assert.deepEqual(
    [0.3, 8, 80].map((ms) => checkSyncLatency(times(ms)).level),
    ["ok", "warn", "fail"],
  );
  assert.match(checkSyncLatency([...times(1).slice(1), 90]).detail, /median 1.00 ms, p99 90.00 ms/);
});

test("slow writes get a warning", () => {
  assert.deepEqual([checkThroughput(500).level, checkThroughput(20).level], ["ok", "warn"]);
});
