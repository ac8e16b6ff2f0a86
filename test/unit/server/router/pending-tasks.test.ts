/** A waiting claim shares the log entry of the tasks that it receives. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { Grant } from "../../../../src/server/router/router.ts";
import { openShards, type Shards } from "./shards.ts";

let node: Shards;
before(async () => {
  node = await openShards(1);
  // A queue exists only after its first task.
  await node.create("t", [{ queue: "q" }, { queue: "rested" }]);
  assert.equal(countOf(await node.claim("t", "q", 1)), 1);
  assert.equal(countOf(await node.claim("t", "rested", 1)), 1);
});
after(() => node.close());

const countOf = (grants: readonly Grant[]) => grants.reduce((sum, { count }) => sum + count, 0);
const committed = () => node.shards[0]?.stats().commit ?? 0;

test("a new task and the claim waiting for it share one commit", async () => {
  const claims = [node.claim("t", "q", 2, 60_000), node.claim("t", "q", 2, 60_000)];
  const from = committed();
  await node.create("t", [{ queue: "q" }, { queue: "q" }, { queue: "q" }]);
  assert.deepEqual((await Promise.all(claims)).map(countOf), [2, 1]);
  assert.equal(committed() - from, 1);
});

test("the end of a delay and the claim waiting for the task share one commit", async () => {
  await node.create("t", [{ queue: "q", delayMs: 30 }]);
  const claim = node.claim("t", "q", 5, 60_000);
  const from = committed();
  assert.equal(countOf(await claim), 1);
  assert.equal(committed() - from, 1);
});

test("a claim that finds nothing keeps waiting", async () => {
  const [id] = await node.create("t", [{ queue: "q", delayMs: 60_000, idempotencyKey: "once" }]);
  const claim = node.claim("t", "q", 1, 60_000);
  // The retry creates no task.
  const again = await node.create("t", [{ queue: "q", delayMs: 60_000, idempotencyKey: "once" }]);
  assert.deepEqual(again, [id]);
  await node.create("t", [{ queue: "q" }]);
  assert.equal(countOf(await claim), 1);
});

test("no claim is logged for new tasks that a limit may hold back", async () => {
  const settings = { limits: ["none"] };
  await new Promise((done, failed) => {
    const command = { kind: "setQueue", tenant: "t", queue: "rested", settings } as const;
    node.shards[0]?.submit(command, 0, { done, failed });
  });
  const claim = node.claim("t", "rested", 1, 60_000);
  const from = committed();
  await node.create("t", [{ queue: "rested" }]);
  assert.equal(countOf(await claim), 1);
  assert.equal(committed() - from, 2);
});
