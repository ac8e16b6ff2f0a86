/** Workers and producers of a cluster whose nodes each hold only some of the shards. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type Client, createClient, defineTask } from "../../../src/clients/typescript/index.ts";
import { removeMember } from "./admin.ts";
import { Cluster } from "./cluster.ts";

const task = defineTask({ name: "row", handler: (n: number) => n });
let cluster: Cluster;
let client: Client;

before(async () => {
  cluster = await Cluster.start({ nodes: 6, shards: 6, env: { QUORUMQ_REPLICAS: "1" } });
  client = createClient(cluster.node("n1").url);
  await cluster.until("a leader on every node", async () => {
    const { nodes } = await client.cluster.getNodes();
    return nodes.filter(({ shardsLed }) => shardsLed.length === 1).length === 6 || null;
  });
});

after(async () => {
  await client.close();
  await cluster.stop();
});

test("clients with the same URL spread over the nodes", async () => {
  const used = new Set<string>();
  for (const _ of cluster.nodes) {
    const one = createClient(cluster.node("n1").url);
    const worker = one.createWorker({ tasks: [task] });
    worker.on("connected", ({ nodeId }) => used.add(nodeId));
    await worker.start();
    await one.close();
  }
  assert.equal(used.size, 6);
});

test("one worker on one node completes the tasks of every shard, also while one moves", async (t) => {
  const completed = new Set<string>();
  const endpoints = `127.0.0.1:${cluster.node("n2").ports.grpc}`;
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["row"],
    handler: () => 1,
  });
  t.after(() => worker.stop());
  worker.on("completed", (event) => completed.add(event.task.id));
  await worker.start();
  let created = 0;
  // Idempotency keys scatter the tasks over the shards.
  const round = async () => {
    const calls = Array.from({ length: 60 }, () =>
      task.with(1, { idempotencyKey: `${created++}` }),
    );
    for (const { kind } of await client.tasks.enqueueMany(calls)) assert.notEqual(kind, "rejected");
    await cluster.until(`${created} tasks`, async () => completed.size === created || null);
  };
  await round();
  let isMoving = true;
  const removed = removeMember(cluster.node("n1"), "n6").finally(() => {
    isMoving = false;
  });
  const load = async () => {
    while (isMoving) await round();
  };
  await Promise.all([removed, load()]);
  await round();
});
