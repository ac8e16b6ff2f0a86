/** The mean waiting time and duration in a queue's statistics. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { QueueActivity } from "../../../../../src/engine/queue/state/activity.ts";
import type { Queue } from "../../../../../src/engine/queue/state/queue.ts";
import { assertHas, StepNode } from "../../features/steps/harness.ts";

test("the means cover all shards", async () => {
  const node = await StepNode.start(4);
  const run = async (waitingMs: number, durationMs: number) => {
    await node.create();
    await node.wait(waitingMs);
    const lease = await node.must("POST /tasks/claim", "", { queues: ["q"], leaseSeconds: 60 });
    await node.wait(durationMs);
    await node.finish(lease);
  };
  const seconds = async () => {
    const stats = await node.must("GET /queues/:queue/stats", "q");
    const of = (name: string) => Math.round(Number(stats[name]) / 1000);
    return { waiting: of("meanWaitingMs"), duration: of("meanDurationMs") };
  };
  assertHas(await node.must("GET /queues/:queue/stats", "q"), { meanWaitingMs: undefined });
  await run(1_000, 3_000);
  await run(3_000, 5_000);
  assertHas(await seconds(), { waiting: 2, duration: 4 });
});

test("old tasks fade from the means", () => {
  const activity = new QueueActivity({} as Queue);
  activity.addWorking(100, 60_000);
  activity.usedMs = 7_200_000;
  activity.addWorking(100, 50);
  const { results, workedMs } = activity.recentDurations(activity.usedMs);
  assert.equal(Math.round(workedMs / results), 50);
});
