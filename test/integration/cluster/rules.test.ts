/** Settings of queues and rules of tasks, in a cluster whose leaders are killed and whose nodes restart. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { createHttpClient, createProducer, type HttpClient } from "../../../src/client/index.ts";
import { Cluster } from "./cluster.ts";

let cluster: Cluster;
let http: HttpClient;

before(async () => {
  cluster = await Cluster.start({ shards: 2 });
  await cluster.newestLevel();
  http = createHttpClient({ endpoints: cluster.nodes.map(({ url }) => url) });
});
// Undefined if the nodes did not start.
after(() => (cluster as Cluster | undefined)?.stop());

test("a queue's settings apply on every node, across a leader crash and restarts", async () => {
  const settings = { maxAttempts: 2, leaseSeconds: 7, backoffPolicy: "fixed" } as const;
  assert.deepEqual(await http.setQueue("mail", settings), settings);
  const leader = await cluster.leader();
  await leader.kill();
  assert.deepEqual(await http.queueSettings("mail"), settings);
  await leader.start();
  for (const node of cluster.nodes) {
    assert.equal(await node.end("SIGTERM"), 0);
    await node.start();
    assert.deepEqual(await http.queueSettings("mail"), settings);
  }
  const { maxAttempts } = await http.create("mail", 1);
  assert.equal(maxAttempts, 2, "a task that names no number gets the queue's");
  const producer = createProducer({ endpoints: `127.0.0.1:${cluster.nodes[0]?.ports.grpc}` });
  const { id } = await producer.enqueue("mail", 2, { maxAttempts: 9 });
  await producer.close();
  assert.equal((await http.getTask(id)).maxAttempts, 9, "its own comes first");
  const claimed = await http.claim({ queues: ["mail"], waitSeconds: 10 });
  const leaseMs = Date.parse(claimed?.leaseUntil ?? "") - Date.parse(claimed?.updatedAt ?? "");
  assert.equal(leaseMs, 7_000);
  assert.deepEqual(await http.setQueue("mail", {}), {});
  assert.equal((await http.create("mail", 1)).maxAttempts, 5);
});

test("settings are compared and set through any node, and a missing limit is reported", async () => {
  const urls = cluster.nodes.map(({ url }) => url);
  const put = (node: number, body: object, tag: string) =>
    fetch(`${urls[node]}/v1/queues/orders`, {
      method: "PUT",
      headers: { "content-type": "application/json", "if-match": tag },
      body: JSON.stringify(body),
    });
  await http.setQueue("orders", { maxAttempts: 1 });
  const tag = (await fetch(`${urls[0]}/v1/queues/orders`)).headers.get("etag") ?? "";
  const puts = await Promise.all([1, 2].map((node) => put(node, { maxAttempts: 1 + node }, tag)));
  assert.deepEqual(puts.map(({ status }) => status).sort(), [200, 412]);

  const changes = [{ maxAttempts: 9 }, { leaseSeconds: 7 }, { limits: ["erp"] }];
  const fields = [{ concurrency: 3 }, { rate: 5 }, { keyConcurrency: 1 }];
  const clients = urls.map((url) => createHttpClient({ endpoints: url }));
  await Promise.all(
    clients.map((one, i) => one.updateQueue("orders", (now) => ({ ...now, ...changes[i] }))),
  );
  const { warnings, ...settings } = await http.queueSettings("orders");
  assert.deepEqual(settings, Object.assign({}, ...changes));
  assert.match(String(warnings), /no limit is named erp/u);
  const reported = async () =>
    (await http.health()).findings.filter(({ kind }) => kind === "missing_limit");
  assert.equal((await reported()).length, 1);

  await Promise.all(
    clients.map((one, i) => one.updateLimit("erp", (now) => ({ ...now, ...fields[i] }))),
  );
  const { concurrency, rate, keyConcurrency } = await http.limit("erp");
  assert.deepEqual({ concurrency, rate, keyConcurrency }, Object.assign({}, ...fields));
  assert.deepEqual(await http.queueSettings("orders"), settings);
  assert.deepEqual(await reported(), []);
});

test("every run of a schedule gets the attempts that its queue has at that time", async () => {
  await http.setSchedule("yearly", "reports", 1, { cron: "0 0 1 1 *" });
  await http.setQueue("reports", { maxAttempts: 2 });
  const { taskId = "" } = await http.runSchedule("yearly");
  assert.equal((await http.getTask(taskId)).maxAttempts, 2);
  assert.equal((await http.schedule("yearly")).maxAttempts, 2);
});

test("a key's breaker opens after consecutive failures, whichever node served its tasks", async () => {
  await http.setQueue("calls", { keyBreakerFailures: 2, breakerSeconds: 600 });
  for (const { url } of [...cluster.nodes, ...cluster.nodes]) {
    const one = createHttpClient({ endpoints: url });
    await one.create("calls", 1, { fairnessKey: "customer-7" });
  }
  for (let i = 0; i < 2; i++) {
    const task = await http.claim({ queues: ["calls"], waitSeconds: 5 });
    await http.fail(task?.id ?? "", { leaseToken: task?.leaseToken ?? "", error: "no" });
  }
  assert.equal(await http.claim({ queues: ["calls"] }), null);
  assert.deepEqual((await http.queue("calls")).restingKeys, ["customer-7"]);
});

test("a task that no worker starts in time expires, and waiting callers are notified", async () => {
  const { id } = await http.create("late", 1, { startWithinSeconds: 0.5 });
  const { task, result } = await http.getResult(id, { waitSeconds: 20 });
  assert.equal(task.state, "expired");
  assert.equal(result?.status, "FAILED");
  assert.equal(result?.error, "EXPIRED");
  assert.equal(await http.claim({ queues: ["late"] }), null);
  const { count } = await http.redrive("late", { states: ["expired"] });
  assert.equal(count, 1);
});
