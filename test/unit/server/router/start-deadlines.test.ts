/** `startWithinSeconds` while the expiry of a backlog takes several commands. */
import { equal } from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { StepNode, times } from "../features/steps/harness.ts";

test("after an outage, no task that has missed its start is delivered", async () => {
  const node = await StepNode.start();
  const tasks = times(constants.sliceTasks, () => ({
    queue: "q",
    payload: 1,
    startWithinSeconds: 5,
  }));
  for (let i = 0; i < 8; i++) await node.must("POST /tasks/bulk", "", { tasks });
  const fresh = await node.create();
  node.product.loop.now += 60_000;
  const lease = await node.must("POST /tasks/claim", "", { queues: ["q"], waitSeconds: 5 });
  equal(lease.id, fresh.id);
});
