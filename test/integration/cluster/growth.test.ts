/** Clusters that start with one replica per shard: they grow, replicate, and survive lost disks. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { afterEach, test } from "node:test";
import { removeMember, votersAre } from "./admin.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

function post(node: ClusterNode, path: string, body: unknown): Promise<Response> {
  const headers = { "content-type": "application/json" };
  return fetch(`${node.url}/v1${path}`, { method: "POST", headers, body: JSON.stringify(body) });
}

/** Creates tasks through each node, and returns the acknowledged ids. */
async function createBacklog(nodes: readonly ClusterNode[]): Promise<string[]> {
  const ids: string[] = [];
  for (const node of nodes) {
    for (let payload = 0; payload < 10; payload++) {
      const response = await post(node, "/tasks", { queue: "backlog", payload });
      assert.equal(response.status, 202);
      ids.push(((await response.json()) as { id: string }).id);
    }
  }
  return ids;
}

async function assertAllThere(node: ClusterNode, ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    const status = await cluster.until(`a leader for ${id}`, async () => {
      const { status } = await fetch(`${node.url}/v1/tasks/${id}`);
      return status === 503 ? null : status;
    });
    assert.equal(status, 200, id);
  }
}

function setReplicas(via: ClusterNode, replicas: number): Promise<true> {
  return cluster.until(`replicas ${replicas}`, async () => {
    return (await post(via, "/admin/placement", { replicas })).ok || null;
  });
}

/** Waits until the sorted voters of the shards are these. */
function placedOn(via: ClusterNode, voters: readonly string[]): Promise<true> {
  return cluster.until(`shards on ${voters}`, async () => {
    const groups = await via.groups().catch(() => []);
    const found = groups.map((group) => group.voters.join("+")).sort();
    return found.join() === voters.join() || null;
  });
}

test("a hash-routed cluster with a backlog goes to three replicas, and then loses no task with a disk", async () => {
  cluster = await Cluster.start({ hashed: true });
  const [n1, n2, n3] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode];
  await setReplicas(n2, 1);
  // While a shard has one replica, a wiped node creates it again. Shard 0 held the table.
  await n1.kill();
  n1.wipe();
  await n1.start();
  await cluster.connected();
  const ids = await createBacklog(cluster.nodes);
  await setReplicas(n2, 3);
  for (const node of cluster.nodes) await votersAre(cluster, node, ["n1", "n2", "n3"]);

  await n2.kill();
  n2.wipe();
  await assertAllThere(n3, ids);
  await n2.launch();
  await cluster.until("advice", async () => /start it with --rejoin/.test(n2.log) || null);
  assert.equal((await fetch(`${n2.url}/readyz`)).status, 503);
  await n2.kill();
  await n2.start({ QUORUMQ_REJOIN: "true" });
  await votersAre(cluster, n2, ["n1", "n2", "n3"]);
  await assertAllThere(n2, ids);
});

test("with raft.autoJoin an unlisted node takes its share, and after its removal returns only as a new node", async () => {
  const env = {
    QUORUMQ_REPLICAS: "1",
    QUORUMQ_RAFT_AUTO_JOIN: "true",
    QUORUMQ_STORAGE_NUM_SHARDS: "4",
  };
  cluster = await Cluster.start({ nodes: 2, env });
  const [n1] = cluster.nodes as [ClusterNode];
  await placedOn(n1, ["n1", "n1", "n2", "n2"]);
  const ids = await createBacklog(cluster.nodes);
  const n3 = await cluster.prepare("n3", env);
  const hasShard = () =>
    cluster.until("n3 leads", async () => (await n3.groups()).some((g) => g.isLeader) || null);
  await n3.start();
  await hasShard();
  // It fetches a corrupt placement table again, and keeps its shard.
  await n3.kill();
  writeFileSync(`${n3.path}/placement`, "corrupt");
  await n3.start();
  assert.match(n3.log, /fetching the placement table/);
  await hasShard();
  // It leads its only replica before it has reconnected, and cannot be removed until then.
  await cluster.connected();
  await removeMember(n1, "n3");
  await placedOn(n1, ["n1", "n1", "n2", "n2"]);
  await cluster.until("n3 knows", async () => /this node was removed/.test(n3.log) || null);
  await n3.kill();
  await n3.start();
  assert.match(n3.log, /joining as a new node/);
  await hasShard();
  await assertAllThere(n3, ids);
});
