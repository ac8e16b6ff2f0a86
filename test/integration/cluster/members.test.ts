/** Members join and leave while the cluster works (R18), and one node grows to three. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { isNightly } from "../../prerequisites.ts";
import { createFeatureState } from "../feature-state.ts";
import { addMember, addMemberAtOnce, removeMember, votersAre } from "./admin.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { Ledger } from "./ledger.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

async function post(node: ClusterNode, path: string, body: unknown): Promise<Response> {
  return fetch(`${node.url}/v1/admin${path}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });
}

test("a single node with data grows to three without downtime, then survives the loss of one", async () => {
  cluster = await Cluster.start({ nodes: 1, shards: 2 });
  const [first] = cluster.nodes as [ClusterNode];
  const ledger = new Ledger(cluster);
  ledger.start();
  await ledger.progress();
  for (const id of ["n2", "n3"]) {
    const node = await cluster.prepare(id, { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
    await node.launch();
    await addMember(first, node);
  }
  await votersAre(cluster, first, ["n1", "n2", "n3"]);
  await Promise.all(cluster.nodes.map((node) => node.ready()));
  await ledger.progress();
  await first.kill();
  await ledger.progress();
  await first.start();
  await ledger.verify();
});

if (isNightly) {
  test("schedules, limits, queue settings, unique keys and workflows survive growing to three nodes and shrinking to another one", async () => {
    cluster = await Cluster.start({ nodes: 1, shards: 2 });
    let asked = cluster.node("n1");
    const checkRules = await createFeatureState(() => asked.url);
    for (const id of ["n2", "n3"]) {
      const node = await cluster.prepare(id, { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
      await node.launch();
      await addMember(asked, node);
    }
    asked = cluster.node("n3");
    await asked.ready();
    await votersAre(cluster, asked, ["n1", "n2", "n3"]);
    for (const id of ["n1", "n2"]) await removeMember(asked, id);
    await votersAre(cluster, asked, ["n3"]);
    for (const shard of [0, 1]) {
      await cluster.until("n3 leads", async () => (await cluster.leader(shard)) === asked || null);
    }
    for (const id of ["n1", "n2"]) await cluster.node(id).kill();
    await checkRules();
  });
}

if (isNightly) {
  test("a node that ran without Raft grows after one restart with it", async () => {
    const off = {
      RAFT_ENABLED: "false",
      RAFT_PEERS: "",
      RAFT_PEER_HTTP_ADDRS: "",
      RAFT_PEER_GRPC_ADDRS: "",
    };
    cluster = await Cluster.start({ nodes: 1, env: off });
    const [alone] = cluster.nodes as [ClusterNode];
    const made = await fetch(`${alone.url}/v1/tasks`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ queue: "q", payload: "kept" }),
    });
    const { id } = (await made.json()) as { readonly id: string };
    await alone.end("SIGTERM");
    const raftEnv = { RAFT_ENABLED: "true", RAFT_PEERS: `n1=127.0.0.1:${alone.raftPort}` };
    await alone.start(raftEnv);
    for (const name of ["n2", "n3"]) {
      const node = await cluster.prepare(name);
      await node.launch();
      await addMember(alone, node);
    }
    await votersAre(cluster, alone, ["n1", "n2", "n3"]);
    await alone.kill();
    const other = cluster.node("n2");
    const read = await cluster.until("a read", async () => {
      const response = await fetch(`${other.url}/v1/tasks/${id}`);
      return response.ok ? ((await response.json()) as { readonly payload: string }) : null;
    });
    assert.equal(read.payload, "kept");
  });
}

test("R18: the leader is removed under load, and rejoins with an empty disk as a new member", async () => {
  cluster = await Cluster.start();
  const ledger = new Ledger(cluster);
  ledger.start();
  for (let i = 0; i < (isNightly ? 2 : 1); i++) {
    await ledger.progress(100);
    const leader = await cluster.leader();
    const [via] = await cluster.followers();
    assert.ok(via);
    await removeMember(via, leader.id);
    await ledger.progress(50);
    await leader.kill();
    leader.wipe();
    await leader.launch({ RAFT_BOOTSTRAP: "false" });
    await addMember(via, leader);
    await votersAre(cluster, via, ["n1", "n2", "n3"]);
    await leader.ready();
  }
  await ledger.verify();
});

async function growToFive(): Promise<void> {
  cluster = await Cluster.start();
  const ledger = new Ledger(cluster);
  ledger.start(2, 2);
  await ledger.progress(20);
  const newcomers: ClusterNode[] = [];
  for (const id of ["n4", "n5"]) {
    const node = await cluster.prepare(id);
    newcomers.push(node);
    await node.launch();
  }
  const [n4, n5] = newcomers as [ClusterNode, ClusterNode];
  const via = async () => (await cluster.followers()).find((node) => !newcomers.includes(node));
  // killed while it is a learner
  const first = addMemberAtOnce((await via()) as ClusterNode, n4).catch(() => undefined);
  await n4.kill();
  await n4.launch();
  await first;
  // the leader is killed in the middle of the change
  const leader = await cluster.leader();
  const other = (await via()) as ClusterNode;
  const second = addMemberAtOnce(other, n5).catch(() => undefined);
  await leader.kill();
  await second;
  await ledger.progress(50);
  await leader.start();
  // the interrupted request may be repeated
  for (const node of newcomers) await addMember(other, node);
  await votersAre(cluster, other, ["n1", "n2", "n3", "n4", "n5"]);
  await Promise.all(cluster.nodes.map((node) => node.ready()));
  await ledger.progress(50);
  const followers = await cluster.followers();
  for (const node of followers.slice(0, 2)) await node.kill();
  await ledger.progress(100);
  for (const node of followers.slice(0, 2)) await node.start();
  await ledger.verify();
}

if (isNightly) {
  test(
    "R18: three grow to five while the new nodes and the leader are killed, and then two are lost at once",
    growToFive,
  );
}

if (isNightly) {
  test("5.4-13 an initial member with a wiped disk does not bootstrap a second cluster: it exits with 78 and the reason", async () => {
    cluster = await Cluster.start();
    const initialMember = cluster.node("n1");
    await initialMember.kill();
    initialMember.wipe();
    await initialMember.launch({ RAFT_BOOTSTRAP: "true" });
    const ended = await initialMember.server?.ended;
    assert.equal(ended?.code, 78);
    assert.match(`${ended?.stderr}${ended?.stdout}`, /belongs to a cluster already/);
    initialMember.server = null;
  });
}

if (isNightly) {
  test("5.4-14 a member that reaches no other serves no writes, and waits for the others", async () => {
    cluster = await Cluster.start();
    await Promise.all(cluster.nodes.map((node) => node.kill()));
    const [alone, ...others] = cluster.nodes as [ClusterNode, ...ClusterNode[]];
    await alone.launch();
    const response = await cluster.until("a response", () =>
      fetch(`${alone.url}/v1/tasks`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: '{"queue":"q","payload":1}',
      }).catch(() => null),
    );
    assert.equal(response.status, 503);
    assert.equal(((await response.json()) as { code: string }).code, "no_leader");
    assert.equal((await fetch(`${alone.url}/readyz`)).status, 503);
    for (const node of others) await node.launch();
    await alone.ready();
  });
}

test("a change that names an unknown node or shard is rejected with a reason", async () => {
  cluster = await Cluster.start({ nodes: 1 });
  const [node] = cluster.nodes as [ClusterNode];
  const gone = await fetch(`${node.url}/v1/admin/members/n9`, { method: "DELETE" });
  assert.equal(gone.status, 404);
  const other = await post(node, "/leader/transfer", { to: "n9" });
  assert.equal(other.status, 404);
  assert.deepEqual(
    await (await post(node, "/leader/transfer", { shard: 7 }))
      .json()
      .then((body) => (body as { code: string }).code),
    "invalid_argument",
  );
});

test("a node removes itself on request and confirms it, as does every other node", async () => {
  cluster = await Cluster.start({ shards: 2 });
  const leader = await cluster.leader();
  const [other] = await cluster.followers();
  assert.ok(other);
  const remove = async (node: ClusterNode, id: string) => {
    const startedMs = performance.now();
    const response = await fetch(`${node.url}/v1/admin/members/${id}?force=true`, {
      method: "DELETE",
    });
    assert.ok(performance.now() - startedMs < 10_000, "a response in time");
    return { status: response.status, body: (await response.json()) as { voters?: string[] } };
  };
  const left = cluster.nodes.map(({ id }) => id).filter((id) => id !== leader.id);
  const { status, body } = await remove(leader, leader.id);
  assert.deepEqual([status, body.voters], [200, left]);
  assert.equal((await remove(leader, leader.id)).status, 404);
  assert.equal((await remove(other, leader.id)).status, 404);
  await votersAre(cluster, other, left);
  // After a restart the node has forgotten the request, and learns from the others that it was
  // removed.
  await leader.end("SIGTERM");
  await leader.launch();
  await cluster.until("the same response", async () => {
    const again = await fetch(`${leader.url}/v1/admin/members/${leader.id}`, { method: "DELETE" })
      .then((response) => response.status)
      .catch(() => null);
    return again === 404 ? true : null;
  });
  const initialMember = cluster.node("n1");
  await initialMember.end("SIGTERM");
  await initialMember.launch({ RAFT_BOOTSTRAP: "true" });
  await cluster.until("a line about the setting that does nothing", async () =>
    initialMember.server?.output.stdout.includes("raft.bootstrap is ignored") ? true : null,
  );
});

if (isNightly) {
  test("a cluster that has not applied any command accepts a new member", async () => {
    cluster = await Cluster.start({ nodes: 1 });
    const [first] = cluster.nodes as [ClusterNode];
    for (const id of ["n2", "n3"]) {
      const node = await cluster.prepare(id);
      await node.launch();
      await addMember(first, node);
    }
    await votersAre(cluster, first, ["n1", "n2", "n3"]);
    await Promise.all(cluster.nodes.map((node) => node.ready()));
  });
}
