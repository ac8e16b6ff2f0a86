import assert from "node:assert/strict";
import { test } from "node:test";
import { shareRendering } from "../../../../src/common/platform/shared-rendering.ts";

test("concurrent requests share one rendering, which expires after a while", async () => {
  let nowMs = 0;
  let made = 0;
  const render = shareRendering({ monotonicMs: () => nowMs, wallMs: () => nowMs }, async () => {
    nowMs += 10;
    return `${++made}`;
  });
  assert.deepEqual(await Promise.all([render(), render(), render()]), ["1", "1", "1"]);
  nowMs += 89;
  assert.equal(await render(), "1");
  nowMs += 1;
  assert.equal(await render(), "2");
});

test("a rendering that a pause has prolonged expires before the next scrape", async () => {
  let nowMs = 0;
  const render = shareRendering({ monotonicMs: () => nowMs, wallMs: () => nowMs }, async () => {
    nowMs += 40_000;
    return `${nowMs}`;
  });
  const first = await render();
  nowMs += 10_000;
  assert.notEqual(await render(), first);
});

test("an error is cached no longer than a result", async () => {
  let nowMs = 0;
  let fails = true;
  const render = shareRendering({ monotonicMs: () => nowMs, wallMs: () => nowMs }, async () => {
    if (fails) throw new Error("no");
    return "yes";
  });
  await assert.rejects(render(), /no/u);
  fails = false;
  nowMs += 1;
  assert.equal(await render(), "yes");
});
