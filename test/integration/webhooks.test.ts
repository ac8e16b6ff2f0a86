/**
 * Webhooks of a real node, to one receiver that fails every second call and one that never
 * responds.
 */
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import { test } from "node:test";
import { createClient } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { timeLimit } from "../prerequisites.ts";
import { runCli } from "./cli/run.ts";
import { Cluster } from "./cluster/cluster.ts";
import { producers, send, targetOf } from "./maxima/clients.ts";
import { freePort, makeDirectory, startServer } from "./process.ts";
import { WebhookReceiver } from "./webhook-receiver.ts";

const taskCount = 100;
const timeoutMs = timeLimit(8_000);

async function until(isDone: () => boolean, what: string): Promise<void> {
  const endMs = performance.now() + timeoutMs;
  while (!isDone()) {
    assert.ok(performance.now() < endMs, what);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

test("every finished task is reported, and an unresponsive receiver delays no other", async () => {
  const directory = makeDirectory();
  const [good, silent] = await Promise.all([
    WebhookReceiver.start((call) => (call % 2 === 0 ? 503 : 200)),
    WebhookReceiver.start(() => 0),
  ]);
  const server = await startServer(directory.path, { WEBHOOK_HMAC_SECRET: "configured" });
  const endpoints = `127.0.0.1:${server.ports.grpc}`;
  const http = httpClient(server.url);
  await http.queues.set("$webhook", { backoffPolicy: "fixed", backoffSeconds: 0.05 });
  const producer = createClient({ grpc: endpoints });
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["a"],
    concurrency: 50,
    handler: (task) => ({ got: task.json() }),
  });
  const payloads = Array.from({ length: taskCount }, (_, i) => i);
  await producer.tasks.enqueueMany(
    payloads.map((payload) => ({ queue: "a", payload, webhook: silent.url })),
  );
  const made = await producer.tasks.enqueueMany(
    payloads.map((payload) => ({ queue: "a", payload, webhook: good.url })),
  );
  await worker.start();
  await until(() => good.delivered.size === taskCount, "all are delivered");
  const ids = made.map((one) => (one.kind === "created" ? one.handle.id : ""));
  assert.deepEqual([...good.delivered.keys()].sort(), ids.sort());
  const [body] = good.bodies;
  assert.deepEqual([body?.["type"], body?.["eventType"]], ["task.completed", "a"]);
  assert.ok(silent.calls > 0);
  const { headers = {}, body: text = "" } = good.last ?? {};
  // The calls were signed before this rotation.
  const { previousSecret: secret = "" } = await http.webhooks.rotateSecret();
  const content = `${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${text}`;
  const key = Buffer.from(secret.replace("whsec_", ""), "base64");
  const signature = createHmac("sha256", key).update(content).digest("base64");
  assert.ok(headers["webhook-signature"]?.includes(signature), "the tenant's secret has signed");
  const { items: tasks } = await http.tasks.list({
    queue: "$webhook",
    state: "completed",
    limit: 1,
  });
  assert.equal(tasks.length, 1);
  await Promise.all([producer.close(), worker.stop(), silent.stop()]);
  server.signal("SIGTERM");
  await server.ended;
  await good.stop();
  directory.remove();
});

test("a URL with a private address is rejected wherever it is submitted", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(directory.path, { QUORUMQ_WEBHOOKS_ALLOW: "10.1.0.0/16" });
  t.after(async () => {
    server.signal("SIGKILL");
    await server.ended;
    directory.remove();
  });
  const target = targetOf(server.url, server.ports.grpc);
  const { http } = target;
  const env = { QUORUMQ_URL: target.url };
  const task = { queue: "a", payload: 1 };
  await http.workflows.create({ id: "w", tasks: { first: task } });
  const ways: ((webhook: string) => Promise<unknown>)[] = [
    ...Object.values(producers).flatMap((create) =>
      [1, 2].map(
        (length) => (webhook: string) =>
          create(
            target,
            Array.from({ length }, () => ({ queue: "a", payload: 1, webhook })),
          ),
      ),
    ),
    (webhook) => send(target, "POST /codeq/tasks", { command: "a", payload: 1, webhook }),
    (webhook) => http.tasks.enqueue("a", 1, { uniqueKey: "k", webhook }),
    (webhook) => http.workflows.create({ tasks: { first: { ...task, webhook } } }),
    (webhook) => http.workflows.addTasks("w", { second: { ...task, webhook } }),
    (webhook) => send(target, "PUT /schedules/s", { ...task, everySeconds: 3600, webhook }),
    (webhook) => http.queues.set("a", { webhook }),
    (url) => http.workers.subscribe(url, ["idle"]),
    async (webhook) => {
      const { code, stderr } = await runCli(["enqueue", "a", "1", "--webhook", webhook], { env });
      if (code !== 0) throw new Error(stderr);
    },
  ];
  for (const submit of ways) {
    await assert.rejects(
      submit("http://0xa.2.0.1/hook"),
      /(webhook|callbackUrl)\b.* webhooks\.allow/u,
    );
    await submit("http://10.1.0.1/hook");
  }
});

test("a call that ends while its node shuts down is not repeated", async (t) => {
  const [cluster, port] = await Promise.all([Cluster.start(), freePort()]);
  t.after(() => cluster.stop());
  const receiver = createServer().listen(port, "127.0.0.1");
  t.after(() => void receiver.close());
  const called = once(receiver, "request");
  const [leader, followers] = [await cluster.leader(), await cluster.followers()];
  const client = httpClient(followers.map(({ url }) => url));
  const webhook = `http://127.0.0.1:${port}/hook`;
  await (await client.tasks.enqueue("a", 1, { webhook })).cancel();
  const [, response] = (await called) as [unknown, ServerResponse];

  const ended = leader.end("SIGTERM");
  await cluster.until("another leader", async () => {
    const groups = await Promise.all(followers.map((node) => node.groups()));
    return groups.flat().some(({ isLeader }) => isLeader) || null;
  });
  response.end();
  await ended;
  const { ready, delayed, leased } = await client.queues.get("$webhook");
  assert.deepEqual([ready, delayed, leased], [0, 0, 0]);
});
