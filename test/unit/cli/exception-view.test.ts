import assert from "node:assert/strict";
import { test } from "node:test";
import { exceptionLines } from "../../../src/cli/commands/exception-view.ts";
import type { TaskDetailsRecord } from "../../../src/common/api/generated/types.ts";

test("errors that differ only in the frames of Node.js and the SDK are printed once", () => {
  const attemptHistory = [
    ["ship (/app/order.ts:7:9)", "run (/app/node_modules/quorumq/dist/client/index.js:1:2)"],
    ["ship (/app/order.ts:7:9)", "new Promise (<anonymous>)", "node:internal/timers:5:1"],
    ["ship (/app/order.ts:8:9)"],
  ].map((frames, i) => ({
    number: i + 1,
    exception: { type: "Error", stack: ["Error", ...frames].join("\n    at ") },
  }));
  const lines = exceptionLines({ attemptHistory } as unknown as TaskDetailsRecord);
  assert.deepEqual(
    lines.filter((line) => line.startsWith("attempt")),
    ["attempt 1: Error", "attempt 2: the same error as attempt 1", "attempt 3: Error"],
  );
});
