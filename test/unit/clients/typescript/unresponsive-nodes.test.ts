import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { UnresponsiveNodes } from "../../../../src/clients/typescript/http/unresponsive-nodes.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";

test("slow requests share a probe, and continue while their node responds to others", async () => {
  const effects = createClientEffects();
  const due: (() => void)[] = [];
  const after = (_: number, callback: () => void) => {
    due.push(callback);
    return { cancel: () => undefined };
  };
  const counts = { probes: 0, aborts: 0 };
  const nodes = new UnresponsiveNodes({ ...effects, timers: { ...effects.timers, after } }, () => {
    counts.probes++;
    return Promise.resolve(false);
  });
  for (let i = 0; i < 100; i++) nodes.watch("http://n1", 400, () => counts.aborts++);
  const probe = (responder: string) => {
    for (const callback of due.splice(0)) callback();
    nodes.noteResponse(new URL(responder));
    return setImmediate();
  };
  await probe("http://n1/v1/tasks");
  assert.deepEqual(counts, { probes: 1, aborts: 0 });
  await probe("http://n2/v1/tasks");
  assert.deepEqual(counts, { probes: 2, aborts: 100 });
});
