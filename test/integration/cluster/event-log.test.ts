/** Following a single-shard queue from other nodes than its leader. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { Cluster, type ClusterNode, type ClusterSetup } from "./cluster.ts";
import { changePlacement, shardsOnDisk, untilSettled } from "./placement.ts";

const settings = { singleShard: true, eventLogSize: 1_000, maxLeased: 1 };

async function start(t: TestContext, setup: ClusterSetup) {
  const cluster = await Cluster.start(setup);
  const clients: Client[] = [];
  t.after(async () => {
    await Promise.all(clients.map((client) => client.close()));
    await cluster.stop();
  });
  const connect = (...nodes: ClusterNode[]) => {
    const client = createClient(nodes.map(({ url }) => url).join(), { transport: "http" });
    clients.push(client);
    return client;
  };
  return { cluster, connect };
}

/** Checks that a wait on this client's node ends when `cause` has run, and not before. */
async function wakes(cluster: Cluster, { queues, workers }: Client, cause: () => Promise<unknown>) {
  const workerId = `waiter-${performance.now()}`;
  assert.equal(await queues.waitUntilClaimable("q"), false);
  // A wait that missed its wake-up would still see the task at its end, but exceeds the signal.
  const options = {
    workerId,
    waitSeconds: 60,
    abortSignal: AbortSignal.timeout(45_000),
  };
  const wait = queues.waitUntilClaimable("q", options);
  await cluster.until("a waiting worker", async () => {
    for await (const worker of workers.list()) if (worker.workerId === workerId) return true;
    return null;
  });
  await cause();
  assert.equal(await wait, true);
}

async function checkWaits(cluster: Cluster, client: Client): Promise<void> {
  const { queues, tasks, workers } = client;
  const { cursor: after } = await queues.readEventLog("q");
  const completion = queues.readEventLog("q", { after, operation: "complete", waitSeconds: 60 });
  await wakes(cluster, client, () => tasks.enqueue("q", 1));
  const task = await workers.claim({ queues: ["q"], leaseSeconds: 300, waitSeconds: 30 });
  assert.ok(task);
  await tasks.enqueue("q", 2);
  const { id, leaseToken } = task;
  await wakes(cluster, client, () => workers.complete(id, { leaseToken, result: "done" }));
  const [event] = (await completion).events;
  assert.deepEqual([event?.taskId, event?.result], [id, "done"]);
  await queues.pause("q");
  await wakes(cluster, client, () => queues.resume("q"));
  await queues.purge("q", { states: ["ready"] });
}

async function checkValues(node: ClusterNode, { queues }: Client): Promise<void> {
  const keys = ["a", "é".repeat(512), "ü"];
  const operations = keys.map((key) => ({ op: "put", key, value: node.id }));
  const response = await fetch(`${node.url}/v1/queues/q/transactions`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ transactions: [{ operations }] }),
  });
  assert.equal(response.status, 200, await response.text());
  const listed: string[] = [];
  for await (const { key, value } of queues.listValues("q", { limit: 1 })) listed.push(key + value);
  assert.deepEqual(
    listed,
    keys.map((key) => key + node.id),
  );
}

test("waits and lists work on the node with the shard, and on one without it", async (t) => {
  const { cluster, connect } = await start(t, { nodes: 2, hashed: true });
  await connect(...cluster.nodes).queues.set("q", settings);
  for (const node of cluster.nodes) {
    await checkWaits(cluster, connect(node));
    await checkValues(node, connect(node));
  }
});

test("a drained node refers the queue's clients to its leader", async (t) => {
  const { cluster, connect } = await start(t, { nodes: 2, env: { QUORUMQ_REPLICAS: "1" } });
  const drained = cluster.node("n2");
  await changePlacement(cluster.node("n1"), { drain: "n2" });
  await untilSettled(cluster, () => shardsOnDisk(drained).length === 0);
  // Each client would prefer the leader after its first redirect.
  await connect(drained).queues.declare("q", { eventLogSize: 10 });
  await connect(drained).tasks.enqueue("q", 1, { attributes: { a: 1 } });
  const { events } = await connect(drained).queues.readEventLog("q", { after: "0" });
  assert.equal(events.length, 1);
});

test("waits end on a follower, and a reader misses no event when the leader dies", async (t) => {
  const { cluster, connect } = await start(t, { env: { QUORUMQ_ROUTING: "forward" } });
  const [leader, followers] = [await cluster.leader(), await cluster.followers()];
  const client = connect(...followers.slice(0, 1));
  await client.queues.set("q", settings);
  await checkWaits(cluster, client);

  const { queues } = connect(leader, ...followers);
  const { cursor: after } = await queues.readEventLog("q");
  const enqueue = async (n: number) =>
    (await client.tasks.enqueue("q", n, { idempotencyKey: `k${n}` })).id;
  const ids = [await enqueue(0)];
  const seen: unknown[] = [];
  for await (const { taskId } of queues.followEventLog("q", { after })) {
    if (seen.push(taskId) === 10) break;
    if (seen.length === 5) await leader.kill();
    ids.push(await enqueue(seen.length));
  }
  assert.deepEqual(seen, ids);
});
