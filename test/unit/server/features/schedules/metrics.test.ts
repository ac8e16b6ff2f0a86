/** The gauges of the schedules. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { GaugeSample } from "../../../../../src/common/base/effects.ts";
import type { FeatureContext } from "../../../../../src/server/features/feature.ts";
import { registerScheduleMetrics } from "../../../../../src/server/features/schedules/metrics.ts";
import { schedulesOf } from "../../../../../src/server/features/schedules/state.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";

test("lateness is measured in the shard's wall time, whatever the node's clock says", () => {
  const dueMs = 1_800_000_000_000;
  const state = moduleRegistry.createState(true);
  Object.defineProperty(schedulesOf(state).due, "first", { value: { dueMs, isHeld: false } });
  const gauges = new Map<string, () => readonly GaugeSample[]>();
  registerScheduleMetrics({
    clock: { wallMs: () => dueMs + 3_600_000 },
    metrics: { gaugeFrom: (name: string, _: string, read: () => []) => gauges.set(name, read) },
    shards: { routes: { replicas: () => [{ id: 0, state, wallMs: () => dueMs + 2_000 }] } },
  } as unknown as FeatureContext);
  assert.equal(gauges.get("quorumq_schedule_late_seconds")?.()[0]?.value, 2);
});
