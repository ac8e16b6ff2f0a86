/** Every feature works through a node that lacks most shards or all, before and after they move. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { type Client, createClient, defineTask } from "../../../src/clients/typescript/index.ts";
import { featureCalls } from "../client/feature-calls.ts";
import { makeDirectory } from "../process.ts";
import { Cluster } from "./cluster.ts";

const shards = 6;
const tenants = ["before", "during", "after", "drained", "forwarded", "streams"];
const secret = randomBytes(24).toString("hex");
const tokenOf = (tenant: string) => `${secret}-${tenant}`;
const directory = makeDirectory();
const clients: Client[] = [];
let cluster: Cluster;

function clientOf(node: string, tenant: string): Client {
  const client = createClient(cluster.node(node).url, {
    transport: "http",
    token: tokenOf(tenant),
  });
  clients.push(client);
  return client;
}

async function send<Body>(path: string, body?: object): Promise<Body> {
  const response = await fetch(`${cluster.node("n1").url}/v1${path}`, {
    headers: { authorization: `Bearer ${tokenOf("during")}`, "content-type": "application/json" },
    ...(body && { method: "POST", body: JSON.stringify(body) }),
  });
  assert.ok(response.ok, `${path}: ${response.status}`);
  return (await response.json()) as Body;
}

async function callEveryFeature(node: string, tenant: string): Promise<void> {
  const client = clientOf(node, tenant);
  for (const call of featureCalls) await call(client, ["/watch", "/watch"]);
  const names = (await client.queues.list()).items.map(({ queue }) => queue);
  assert.equal((await client.cluster.getOverview()).queues, names.length);
  const { nodes } = await client.cluster.getNodes();
  assert.deepEqual(
    nodes.map(({ id }) => id),
    ["n1", "n2", "n3"],
  );
  assert.equal(nodes.flatMap(({ shardsLed }) => shardsLed).length, shards);
}

before(async () => {
  const file = join(directory.path, "tokens.json");
  const roles = ["producer", "worker", "admin", "operator"];
  const entries = tenants.map((id) => ({ token: tokenOf(id), subject: id, tenantId: id, roles }));
  writeFileSync(file, JSON.stringify(entries), { mode: 0o600 });
  cluster = await Cluster.start({
    shards,
    env: {
      QUORUMQ_RAFT_SECRET: secret,
      QUORUMQ_REPLICAS: "1",
      QUORUMQ_AUTH_TOKENS_FILE: file,
      QUORUMQ_TENANTS_TASKS: "40",
    },
    envOf: (id) => ({ QUORUMQ_ROUTING: id === "n1" ? "forward" : "redirect" }),
  });
  await cluster.until("a stored table", async () => {
    return (await send<{ version: number }>("/admin/placement")).version > 0 || null;
  });
});

after(async () => {
  await Promise.all(clients.map((client) => client.close()));
  await cluster.stop();
  directory.remove();
});

test("every feature works through a node that forwards", () => callEveryFeature("n1", "before"));

test("waits and quotas outlast a drain", async () => {
  const [first, third] = [clientOf("n1", "during"), clientOf("n3", "during")];
  const ids: string[] = [];
  for (let i = 0; i < 40; i++) {
    ids.push((await first.tasks.enqueue("q", i, { idempotencyKey: `k${i}` })).id);
  }
  const wait = async (node: string, id: string) => {
    const response = await fetch(`${cluster.node(node).url}/v1/tasks/${id}/result?waitSeconds=30`, {
      headers: { authorization: `Bearer ${tokenOf("during")}` },
    });
    return response.status;
  };
  const waits = ids.flatMap((id) => [wait("n1", id), wait("n3", id)]);
  await send("/admin/placement", { drain: "n3" });
  await cluster.until("n3 is empty", async () => {
    return (await send<{ isSettled: boolean }>("/admin/placement")).isSettled || null;
  });
  assert.equal((await third.queues.get("q")).ready, 40);
  const { problems } = await first.cluster.getOverview();
  assert.doesNotMatch(problems.join(), /n3 is not ready/u);
  await assert.rejects(send("/tasks", { queue: "q", payload: 0 }), /429/u);
  for (const id of ids) await third.tasks.cancel(id);
  assert.deepEqual([...new Set(await Promise.all(waits))], [200]);
});

test("every feature works through a node that has taken over shards", () =>
  callEveryFeature("n2", "after"));

test("every feature works through a node that holds no shard", () =>
  callEveryFeature("n3", "drained"));

test("every feature works through a node that holds no shard and forwards, also over gRPC", async () => {
  await send("/admin/placement", { drain: "n1" });
  await cluster.until("n1 is empty", async () => {
    return (await send<{ isSettled: boolean }>("/admin/placement")).isSettled || null;
  });
  await callEveryFeature("n1", "forwarded");
  const client = createClient(cluster.node("n1").url, {
    transport: "grpc",
    token: tokenOf("streams"),
  });
  clients.push(client);
  const double = defineTask({ name: "double", handler: (n: number) => 2 * n });
  const handles = await Promise.all([1, 2, 3].map((n) => client.tasks.enqueue(double, n)));
  await client.createWorker({ tasks: [double] }).start();
  assert.deepEqual(await Promise.all(handles.map((handle) => handle.result())), [2, 4, 6]);
});
