import assert from "node:assert/strict";
import { test } from "node:test";
import { GCProfiler } from "node:v8";
import {
  collectBytesMin,
  cooldownFactor,
  createCollector,
  openYoungGeneration,
} from "../../../../src/common/platform/gc.ts";

test("a collection needs enough garbage and a cooldown after the previous one", () => {
  const tookMs = 2;
  let [nowMs, used, collections] = [0, collectBytesMin - 1, 0];
  const collect = () => {
    collections++;
    nowMs += tookMs;
  };
  const collector = createCollector(
    { usedBytes: () => used, collect },
    { monotonicMs: () => nowMs, wallMs: () => 0 },
    { soon: (callback) => callback(), after: () => assert.fail("an idle process sets no timer") },
  );
  collector.suggest();
  assert.equal(collections, 0);
  used++;
  collector.suggest();
  assert.equal(collections, 1);
  nowMs += cooldownFactor * tookMs - 1;
  collector.suggest();
  assert.equal(collections, 1);
  nowMs++;
  collector.suggest();
  assert.equal(collections, 2);
});

test("this Node release collects only the young generation on request", () => {
  const young = openYoungGeneration();
  assert.ok(young.usedBytes() > 0);
  const profiler = new GCProfiler();
  profiler.start();
  young.collect();
  assert.equal(profiler.stop().statistics[0]?.gcType, "Scavenge");
});
