/** Settings of queues and rules of tasks, in a cluster whose leaders are killed and whose nodes restart. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { Cluster } from "./cluster.ts";

let cluster: Cluster;
let http: Client;

before(async () => {
  cluster = await Cluster.start({ shards: 2 });
  http = httpClient(cluster.nodes.map(({ url }) => url));
});
// Undefined if the nodes did not start.
after(() => (cluster as Cluster | undefined)?.stop());

test("a queue's settings apply on every node, across a leader crash and restarts", async () => {
  const settings = { maxAttempts: 2, leaseSeconds: 7, backoffPolicy: "fixed" } as const;
  assert.deepEqual(await http.queues.set("mail", settings), { queue: "mail", ...settings });
  const leader = await cluster.leader();
  await leader.kill();
  assert.deepEqual(await http.queues.getSettings("mail"), { queue: "mail", ...settings });
  await leader.start();
  for (const node of cluster.nodes) {
    assert.equal(await node.end("SIGTERM"), 0);
    await node.start();
    assert.deepEqual(await http.queues.getSettings("mail"), { queue: "mail", ...settings });
  }
  const { maxAttempts } = await (await http.tasks.enqueue("mail", 1)).get();
  assert.equal(maxAttempts, 2, "a task that names no number gets the queue's");
  const producer = createClient({ grpc: `127.0.0.1:${cluster.nodes[0]?.ports.grpc}` });
  const { id } = await producer.tasks.enqueue("mail", 2, { maxAttempts: 9 });
  await producer.close();
  assert.equal((await http.tasks.get(id)).maxAttempts, 9, "its own comes first");
  const claimed = await http.workers.claim({ queues: ["mail"], waitSeconds: 10 });
  const leaseMs = Date.parse(claimed?.leaseUntil ?? "") - Date.parse(claimed?.updatedAt ?? "");
  assert.equal(leaseMs, 7_000);
  assert.deepEqual(await http.queues.set("mail", {}), { queue: "mail" });
  assert.equal((await (await http.tasks.enqueue("mail", 1)).get()).maxAttempts, 5);
});

test("settings are compared and set through any node, and a missing limit is reported", async () => {
  const urls = cluster.nodes.map(({ url }) => url);
  const put = (node: number, body: object, tag: string) =>
    fetch(`${urls[node]}/v1/queues/orders`, {
      method: "PUT",
      headers: { "content-type": "application/json", "if-match": tag },
      body: JSON.stringify(body),
    });
  await http.queues.set("orders", { maxAttempts: 1 });
  const tag = (await fetch(`${urls[0]}/v1/queues/orders`)).headers.get("etag") ?? "";
  const puts = await Promise.all([1, 2].map((node) => put(node, { maxAttempts: 1 + node }, tag)));
  assert.deepEqual(puts.map(({ status }) => status).sort(), [200, 412]);

  const changes = [{ maxAttempts: 9 }, { leaseSeconds: 7 }, { limits: ["erp"] }];
  const fields = [{ concurrency: 3 }, { rate: 5 }, { keyConcurrency: 1 }];
  const clients = urls.map((url) => httpClient(url));
  await Promise.all(
    clients.map((one, i) => one.queues.update("orders", (now) => ({ ...now, ...changes[i] }))),
  );
  const { warnings, ...settings } = await http.queues.getSettings("orders");
  assert.deepEqual(settings, Object.assign({ queue: "orders" }, ...changes));
  assert.match(String(warnings), /no limit is named erp/u);
  const reported = async () =>
    (await http.cluster.getHealth()).warnings.filter(({ kind }) => kind === "missing_limit");
  assert.equal((await reported()).length, 1);

  await Promise.all(
    clients.map((one, i) => one.limits.update("erp", (now) => ({ ...now, ...fields[i] }))),
  );
  const { concurrency, rate, keyConcurrency } = await http.limits.get("erp");
  assert.deepEqual({ concurrency, rate, keyConcurrency }, Object.assign({}, ...fields));
  assert.deepEqual(await http.queues.getSettings("orders"), settings);
  assert.deepEqual(await reported(), []);
});

test("every run of a schedule gets the attempts that its queue has at that time", async () => {
  await http.schedules.set("yearly", { queue: "reports", payload: 1 }, { cron: "0 0 1 1 *" });
  await http.queues.set("reports", { maxAttempts: 2 });
  const { taskId = "" } = await http.schedules.run("yearly");
  assert.equal((await http.tasks.get(taskId)).maxAttempts, 2);
  assert.equal((await http.schedules.get("yearly")).maxAttempts, 2);
});

test("a key's breaker opens after consecutive failures, whichever node served its tasks", async () => {
  await http.queues.set("calls", { keyBreakerFailures: 2, breakerSeconds: 600 });
  for (const { url } of [...cluster.nodes, ...cluster.nodes]) {
    const one = httpClient(url);
    await one.tasks.enqueue("calls", 1, { fairnessKey: "customer-7" });
  }
  for (let i = 0; i < 2; i++) {
    const task = await http.workers.claim({ queues: ["calls"], waitSeconds: 5 });
    await http.workers.fail(task?.id ?? "", { leaseToken: task?.leaseToken ?? "", error: "no" });
  }
  assert.equal(await http.workers.claim({ queues: ["calls"] }), null);
  assert.deepEqual((await http.queues.get("calls")).openKeyBreakers, ["customer-7"]);
});

test("a failed task keeps its reason, and its retry its unique key, across failovers", async () => {
  const enqueue = () => http.tasks.enqueue("broken", 1, { uniqueKey: "k", maxAttempts: 1 });
  const failOver = async () => {
    const leader = await cluster.leader();
    await leader.kill();
    await cluster.leader();
    await leader.start();
  };
  const { id } = await enqueue();
  const claimed = await http.workers.claim({ queues: ["broken"], waitSeconds: 10 });
  assert.ok(claimed);
  await http.workers.nack(claimed.id, { leaseToken: claimed.leaseToken });
  await (await enqueue()).cancel();
  await failOver();
  assert.equal((await http.tasks.get(id)).failureReason, "out_of_attempts");
  assert.equal((await http.tasks.retry(id)).state, "ready");
  await failOver();
  assert.equal((await enqueue()).id, id);
});

test("a task that no worker starts in time expires, and waiting callers are notified", async () => {
  const { id } = await http.tasks.enqueue("late", 1, { startWithinSeconds: 0.5 });
  const { task, result } = await http.tasks.getResult(id, { waitSeconds: 20 });
  assert.equal(task.state, "expired");
  assert.equal(result?.state, "expired");
  assert.equal(result?.error, "EXPIRED");
  assert.equal(await http.workers.claim({ queues: ["late"] }), null);
  const { retried: count } = await http.queues.retry("late", { states: ["expired"] });
  assert.equal(count, 1);
});
