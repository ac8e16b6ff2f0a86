/** The lowest and the highest `limits.payloadBytes`. long/maxima.test.ts repeats them in clusters. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Cluster } from "../cluster/cluster.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { assertRejected, producers, targetOf, workers } from "./clients.ts";
import { sizeRows } from "./sizes.ts";

const MiB = 1024 * 1024;

for (const bytes of [1024, 8 * MiB]) {
  describe(`with limits.payloadBytes and limits.bodyBytes of ${bytes}`, () => {
    const directory = makeDirectory();
    let server: Server;
    before(async () => {
      const limit = String(bytes);
      const env = { QUORUMQ_LIMITS_PAYLOAD_BYTES: limit, QUORUMQ_LIMITS_BODY_BYTES: limit };
      server = await startServer(directory.path, env);
    });
    after(async () => {
      server.signal("SIGKILL");
      await server.ended;
      directory.remove();
    });
    for (const [name, run] of Object.entries(sizeRows)) {
      test(name, { timeout: 180_000 }, () => run(targetOf(server.url, server.ports.grpc), bytes));
    }
  });
}

test("each node of a cluster applies its own limits, and delivers any task", async (t) => {
  const raised = {
    QUORUMQ_LIMITS_PAYLOAD_BYTES: String(8 * MiB),
    QUORUMQ_LIMITS_BODY_BYTES: String(64 * MiB),
  };
  const cluster = await Cluster.start({
    nodes: 2,
    hashed: true,
    envOf: (id) => (id === "n1" ? raised : {}),
  });
  t.after(() => cluster.stop());
  const [large, small] = cluster.nodes.map(({ url, ports }) => targetOf(url, ports.grpc));
  assert.ok(large && small);
  const payload = "x".repeat(8 * MiB - 2);
  const create = producers["SDK"] ?? assert.fail();
  await assertRejected(create(small, [{ queue: "a", payload }]), "payload", MiB);
  for (let i = 0; i < 3; i++)
    await assertRejected(small.http.tasks.enqueue("a", payload), "body", 8 * MiB);
  // Together they exceed a frame between nodes.
  // Without the SDK's idempotency keys, they are stored in the shard of the node that receives them.
  const post = producers["HTTP"] ?? assert.fail();
  for (let i = 0; i < 3; i++) await post(large, [{ queue: "a", payload }]);
  let listed = 0;
  for await (const _ of small.http.tasks.list({ queue: "a" })) listed++;
  assert.equal(listed, 3);
  const received = await workers.SDK(small, { queues: ["a"], count: 3 });
  assert.ok(received.every((task) => task.payload === payload));
});
