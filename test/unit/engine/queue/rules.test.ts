import assert from "node:assert/strict";
import { test } from "node:test";
import { effectiveSettings } from "../../../../src/engine/queue/rules.ts";
import type { TaskBlock } from "../../../../src/engine/queue/state/block.ts";
import { defaultSettings } from "../../../../src/engine/queue/state/state.ts";

test("a task's settings take precedence over its queue's, and those over the server's", () => {
  const of = (seconds: number) => ({
    backoffPolicy: seconds === 1 ? "fixed" : "linear",
    backoffSeconds: seconds,
    backoffMaxSeconds: 10 * seconds,
    doneRetentionSeconds: 100 * seconds,
    failedRetentionSeconds: 1000 * seconds,
  });
  const found = (rules: object | null, settings: object | null) =>
    effectiveSettings(defaultSettings, { rules, queue: { settings } } as unknown as TaskBlock);
  const expected = (seconds: number) => ({
    backoffPolicy: seconds === 1 ? "fixed" : "linear",
    backoffBaseMs: 1000 * seconds,
    backoffMaxMs: 10_000 * seconds,
    doneRetentionMs: 100_000 * seconds,
    failedRetentionMs: 1_000_000 * seconds,
  });
  assert.deepEqual(found({ fields: of(1), explicit: of(1) }, of(2)), expected(1));
  assert.deepEqual(found({ fields: of(1), explicit: {} }, of(2)), expected(2));
  assert.deepEqual(found({ fields: of(1), explicit: {} }, {}), expected(1));
  assert.deepEqual(found({ fields: {}, explicit: {} }, of(2)), expected(2));
  assert.deepEqual(found({ fields: {}, explicit: {} }, {}), defaultSettings);
  assert.equal(found(null, null), defaultSettings);
});
