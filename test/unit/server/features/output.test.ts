/** The routes of a task's output, through the HTTP API of a node on virtual time. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { OutputChunk } from "../../../../src/common/base/task/output.ts";
import { assertHas, type Lease, StepNode, times } from "./steps/harness.ts";

function append(node: StepNode, { id, leaseToken }: Lease, text: string, fields: object = {}) {
  return node.send("POST /tasks/:id/output", id, { leaseToken, text, ...fields });
}

async function read(node: StepNode, lease: Lease, from = 0): Promise<string[]> {
  const page = await node.get("GET /tasks/:id/output", { position: String(from) }, lease.id);
  const texts = (page["chunks"] as OutputChunk[]).map(({ text }) => text);
  return page["hasMore"]
    ? [...texts, ...(await read(node, lease, Number(page["position"])))]
    : texts;
}

test("chunks of any size keep their order, survive a restart, and go with their task", async () => {
  const node = await StepNode.start(4);
  const lease = await node.lease({ idempotencyKey: "k" });
  const texts = times(12, (i) => `${i}\n${"ä".repeat((i % 4) * 15_000)}`);
  for (const text of texts) assertHas(await append(node, lease, text), { code: undefined });
  const exception = { type: "Error", message: "broken" };
  await node.finish(lease, { state: "failed", error: "broken", exception });
  await node.restart();
  assert.deepEqual(await read(node, lease), texts);
  assert.deepEqual(await read(node, lease, 3), texts.slice(1), "a position within a chunk");
  assertHas((await node.task(lease.id))["exception"] as object, exception);
  await node.check();
  await node.must("POST /queues/:queue/purge", "q", { ids: [lease.id] });
  await node.check();
  assert.deepEqual(await read(node, await node.lease({ idempotencyKey: "k" })), []);
});

test("only the holder of the lease appends, at the position that it names", async () => {
  const node = await StepNode.start();
  const lease = await node.lease();
  const { position } = await append(node, lease, "a", { position: 0 });
  assertHas(await append(node, lease, "a", { position: 0 }), { code: "precondition_failed" });
  await node.must("POST /tasks/:id/abandon", lease.id, { leaseToken: lease.leaseToken });
  assertHas(await append(node, lease, "b"), { code: "lease_lost" });
  const next = await node.claim();
  assertHas(await append(node, lease, "b"), { code: "lease_lost" });
  await append(node, next, "c", { position });
  assert.deepEqual(await read(node, lease), ["a", "c"]);
  const queues = new Set(["other"]);
  const restricted = { queues, mayUse: (queue: string) => queues.has(queue) };
  for (const change of [restricted, { tenant: "other", queues: null }]) {
    node.identity = { ...node.identity, ...change };
    assertHas(await append(node, next, "d"), { code: "not_found" });
    assertHas(await node.send("GET /tasks/:id/output", lease.id), { code: "not_found" });
  }
});

test("the output is filled to its last byte, and then refuses chunks", async () => {
  const node = await StepNode.start();
  const lease = await node.lease();
  const tooLarge = { code: "payload_too_large" };
  assertHas(await append(node, lease, "a".repeat(constants.outputChunkBytes)), tooLarge);
  const overhead = Number((await append(node, lease, ""))["position"]);
  const text = "a".repeat(constants.taskOutputBytes / 8 - overhead);
  for (let i = 0; i < 7; i++) await append(node, lease, text);
  assertHas(await append(node, lease, text.slice(overhead - 1)), tooLarge);
  const position = constants.taskOutputBytes;
  assertHas(await append(node, lease, text.slice(overhead)), { position });
  assert.equal((await read(node, lease)).length, 9);
  await node.check();
});
