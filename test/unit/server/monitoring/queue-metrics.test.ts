import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { createMetrics } from "../../../../src/common/platform/metrics.ts";
import { createClock, createTimers } from "../../../../src/common/platform/system.ts";
import type { NodeEffects } from "../../../../src/server/config/node-environment.ts";
import { startQueueMetrics } from "../../../../src/server/monitoring/queue-metrics.ts";
import { Shards } from "../router/shards.ts";

const node = new Shards();
before(() => node.open(2));
after(() => node.close());

test("the totals include the queues without their own series", async () => {
  const queues = constants.metricQueues + 200;
  const tasks = Array.from({ length: queues }, (_, i) => ({ queue: `q${i}` }));
  await node.create("t", [...tasks, ...tasks.slice(0, 50)]);
  const metrics = createMetrics();
  const effects = { metrics, clock: createClock(), timers: createTimers() };
  const { stop } = startQueueMetrics(effects as unknown as NodeEffects, () => node.shards);
  const text = await metrics.render();
  stop();
  const rows = [...text.matchAll(/^quorumq_queue_tasks\{(.*state="ready".*)\} (\d+)$/gm)];
  const sum = rows.reduce((all, [, , count]) => all + Number(count), 0);
  assert.equal(sum, queues + 50);
  assert.equal(rows.filter(([, labels]) => labels?.includes("(others)")).length, 2);
});

test("a tenant's small queue has its own series beside the many larger queues of another", async () => {
  const tasks = Array.from({ length: constants.metricQueues + 1 }, (_, i) => ({ queue: `b${i}` }));
  await node.create("busy", [...tasks, ...tasks]);
  await node.create("quiet", [{ queue: "q" }]);
  const metrics = createMetrics();
  const effects = { metrics, clock: createClock(), timers: createTimers() };
  const { stop } = startQueueMetrics(effects as unknown as NodeEffects, () => node.shards);
  const text = await metrics.render();
  stop();
  assert.match(text, /^quorumq_queue_tasks\{.*tenant="quiet"/m);
  assert.match(text, /^quorumq_queue_events_total\{.*tenant="quiet"/m);
});
