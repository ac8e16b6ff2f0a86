/**
 * Delivers 10,000 webhooks while leaders are killed and the receiver fails half of the calls, dies
 * and restarts. Each is delivered at least once, and none is spurious. WEBHOOKS sets their number.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { Cluster } from "../cluster/cluster.ts";
import { WebhookReceiver } from "../webhook-receiver.ts";

const count = Number(process.env["WEBHOOKS"] ?? 10_000);
const deadlineMs = 300_000;
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

test("each webhook is delivered while leaders and the receiver die", async () => {
  const cluster = await Cluster.start();
  const [half, silent] = await Promise.all([
    WebhookReceiver.start(() => (Math.random() < 0.5 ? 500 : 200)),
    WebhookReceiver.start(() => 0),
  ]);
  const endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
  const http = httpClient(cluster.nodes.map(({ url }) => url));
  const settings = { backoffPolicy: "exp_full_jitter", backoffMaxSeconds: 2 } as const;
  await http.queues.set("$webhook", { ...settings, backoffSeconds: 0.2, maxAttempts: 1_000 });
  const producer = createClient({ grpc: endpoints, timeoutMs: 120_000 });
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["a"],
    concurrency: 200,
    handler: () => 1,
  });
  const startMs = performance.now();
  const made = new Set<string>();
  try {
    await producer.tasks.enqueueMany(
      Array(200)
        .fill(0)
        .map((payload) => ({ queue: "a", payload, webhook: silent.url })),
    );
    await worker.start();
    const making = (async () => {
      while (made.size < count) {
        const payloads = Array.from({ length: Math.min(500, count - made.size) }, (_, i) => i);
        const outcomes = await producer.tasks.enqueueMany(
          payloads.map((payload) => ({ queue: "a", payload, webhook: half.url })),
        );
        for (const one of outcomes) if (one.kind === "created") made.add(one.handle.id);
      }
    })();
    for (let round = 0; made.size < count || half.delivered.size < count; round++) {
      assert.ok(performance.now() - startMs < deadlineMs, `${half.delivered.size} of ${made.size}`);
      await sleep(2_000);
      if (round < 3) {
        const leader = await cluster.leader();
        await leader.kill();
        await leader.start();
      } else if (round === 3) {
        await half.stop();
        await sleep(2_000);
        await half.start();
      }
    }
    await making;
    const spurious = [...half.delivered.keys()].filter((id) => !made.has(id));
    assert.deepEqual(spurious, []);
    const twice = [...half.delivered.values()].filter((times) => times > 1).length;
    const seconds = Math.round((performance.now() - startMs) / 1000);
    console.log(`${count} webhooks in ${seconds} s, ${half.calls} calls, ${twice} came twice`);
  } finally {
    await Promise.all([producer.close(), worker.stop()]);
    await Promise.all([half.stop(), silent.stop()]);
    await cluster.stop();
  }
});
