import assert from "node:assert/strict";
import { test } from "node:test";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";
import { taskFields } from "../../../../src/common/base/task/fields.ts";

const { clock, timers } = createClientEffects();

test("a timer for the longest time limit does not overflow and fire at once", async () => {
  let hasFired = false;
  const timer = timers.after(taskFields.timeLimitSeconds.maximum * 1000, () => {
    hasFired = true;
  });
  await new Promise<void>((resolve) => timers.after(5, resolve));
  timer.cancel();
  assert.equal(hasFired, false);
});

test("fake timers affect neither the timers nor the clock", async (t) => {
  const beforeMs = clock.wallMs();
  t.mock.timers.enable();
  await new Promise<void>((resolve) => timers.after(1, resolve));
  await new Promise<void>((resolve) => timers.soon(resolve));
  assert.ok(clock.wallMs() >= beforeMs);
});
