/** Restores beside a running cluster, on several nodes, and repeatedly. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import type { PlacementRecord } from "../../../src/common/api/generated/types.ts";
import { isNightly } from "../../prerequisites.ts";
import { runQuorumq } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { isEven, shardsOnDisk, untilSettled } from "./placement.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

/** The settings of the chart and the Compose file. */
const env = { QUORUMQ_REJOIN: "true", QUORUMQ_ROUTING: "forward" };
const claim = { queues: ["mail"], leaseSeconds: 3600 };

function send(node: ClusterNode, path: string, body?: unknown): Promise<Response | null> {
  const post = { method: "POST", headers: { "content-type": "application/json" } };
  const init = body === undefined ? {} : { ...post, body: JSON.stringify(body) };
  return fetch(`${node.url}${path}`, init).catch(() => null);
}

/** Repeats a request until it returns a body. */
function call<T>(node: ClusterNode, path: string, body?: unknown): Promise<T> {
  return cluster.until(`${path} of ${node.id}`, async () => {
    const response = await send(node, path, body);
    return response?.ok && response.status !== 204 ? ((await response.json()) as T) : null;
  });
}

async function claimToken(node: ClusterNode): Promise<number> {
  return Number((await call<{ leaseToken: string }>(node, "/v1/tasks/claim", claim)).leaseToken);
}

async function backUp(node: ClusterNode): Promise<void> {
  const ended = await runQuorumq(["backup", `${cluster.root}/backup.tar.gz`, "--url", node.url]);
  assert.equal(ended.code, 0, ended.stderr);
}

async function restore(node: ClusterNode, ...flags: readonly string[]) {
  await node.kill();
  node.wipe();
  const file = `${cluster.root}/backup.tar.gz`;
  const ended = await runQuorumq(["restore", file, ...flags], node.settings);
  assert.equal(ended.code, 0, ended.stderr);
  return ended;
}

function untilSuspended(node: ClusterNode, reason: RegExp): Promise<true> {
  return cluster.until(`${node.id} is not ready: ${reason}`, async () => {
    const response = await send(node, "/readyz");
    return (response?.status === 503 && reason.test(await response.text())) || null;
  });
}

test("restored nodes do not serve beside another cluster, and the others join one of them in turn", async () => {
  cluster = await Cluster.start({ shards: 2, env });
  const [n1, n2, n3] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode];
  const { id } = await call<{ id: string }>(n1, "/v1/tasks", { queue: "mail", payload: 1 });
  await call(n1, "/v1/admin/placement", { replicas: 3 });
  await backUp(n1);

  const { stderr } = await restore(n3);
  assert.match(stderr, /warning: .* raft\.peers/);
  await n3.launch();
  await untilSuspended(n3, /another cluster \(n1, n2\), as after a restore/);
  assert.doesNotMatch(n3.log, /became shard leader/);
  assert.equal((await send(n3, "/v1/tasks/claim", claim))?.status, 503);
  assert.equal((await send(n3, `/v1/tasks/${id}`))?.status, 503);
  const status = await runQuorumq(["status", "--url", n3.url]);
  assert.equal(status.code, 1);
  assert.match(status.stdout, /belong to another cluster/);

  // The majority serves and warns, and a client of all three nodes finds it.
  const before = await claimToken(n1);
  await cluster.until("n1 warns", async () => {
    const { warnings } = await call<{ warnings: { kind: string }[] }>(n1, "/health");
    return warnings.some(({ kind }) => kind === "foreign_cluster") || null;
  });
  const endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
  const producer = createClient({ grpc: endpoints });
  try {
    await producer.tasks.enqueue("other", 1);
  } finally {
    await producer.close();
  }

  // The stray node remembers the other cluster while that is down.
  await Promise.all(cluster.nodes.map((node) => node.kill()));
  await n3.launch();
  await untilSuspended(n3, /do not respond/);
  await restore(n2);
  await n2.launch();
  await untilSuspended(n2, /another cluster \(n3\), as after a restore/);
  await untilSuspended(n3, /another cluster \(n2\), as after a restore/);
  assert.doesNotMatch(n2.log + n3.log, /became shard leader/);

  await n3.kill();
  n3.wipe();
  await n3.start();
  // The bootstrap node comes last, when the second node is already a member.
  n1.wipe();
  assert.match((await runQuorumq(["status", "--url", n2.url])).stdout, /1 of 3 voters/);
  await n1.start();
  const { replicas, margin } = await call<PlacementRecord>(n2, "/v1/admin/placement");
  assert.deepEqual([replicas, margin.voters], [3, 3], "the last node is ready only when it votes");
  assert.ok((await claimToken(n1)) > before);
});

if (isNightly) {
  test("a restored node hands shards to the others if there are more nodes than replicas", async () => {
    cluster = await Cluster.start({ nodes: 4, shards: 4, env: { ...env, QUORUMQ_REPLICAS: "3" } });
    const [n1, n2, n3, n4] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode, ClusterNode];
    await untilSettled(cluster, (placement) => isEven(placement, 4));
    const ids: string[] = [];
    for (let payload = 0; payload < 40; payload++) {
      const task = { queue: "mail", payload, idempotencyKey: `k${payload}` };
      ids.push((await call<{ id: string }>(n1, "/v1/tasks", task)).id);
    }
    await backUp(n1);

    await Promise.all([n1, n2, n4].map((node) => node.kill()));
    for (const node of [n1, n2, n4]) node.wipe();
    await restore(n3);
    await Promise.all(cluster.nodes.map((node) => node.launch()));
    await untilSettled(
      cluster,
      (placement) => isEven(placement, 4) && placement.shards.every((s) => s.voters.length === 3),
    );
    assert.equal(shardsOnDisk(n3).length, 3);

    // The other nodes must now have every task.
    await n3.kill();
    const claimed: string[] = [];
    while (claimed.length < ids.length) {
      claimed.push((await call<{ id: string }>(n2, "/v1/tasks/claim", claim)).id);
    }
    assert.deepEqual(claimed.toSorted(), ids.toSorted());
  });
}

test("each restore of one backup raises the tokens, and revokes the resources", async () => {
  cluster = await Cluster.start({ nodes: 1, shards: 4 });
  const [node] = cluster.nodes as [ClusterNode];
  const renew = async () => {
    const members = [{ group: "g", member: "m", ttlSeconds: 2, resources: ["r"] }];
    type Renewed = { members: [{ resources?: { token: string }[] }] };
    return (await call<Renewed>(node, "/v1/owners/renew", { members })).members[0].resources;
  };
  const ownerToken = async () =>
    Number((await cluster.until("a resource", async () => (await renew())?.[0] ?? null)).token);
  await call(node, "/v1/tasks", { queue: "mail", payload: 1 });
  let highest = [await claimToken(node), await ownerToken()];
  await backUp(node);
  for (const flags of [[], [], ["--min-token", String(2 ** 52)]]) {
    await restore(node, ...flags);
    await node.start();
    const tokens = [await claimToken(node), await ownerToken()];
    const floor = Math.max(...highest, Number(flags[1] ?? 0));
    assert.ok(Math.min(...tokens) > floor, `${tokens} after ${floor}`);
    highest = tokens;
  }

  // The clock no longer bounds the tokens of this store.
  await backUp(node);
  assert.match((await restore(node)).stderr, /warning: .*tokens are higher .*--min-token/);
});

test("a resource that was released after the backup is not owned after a restore", async () => {
  cluster = await Cluster.start({ nodes: 1, shards: 1 });
  const [node] = cluster.nodes as [ClusterNode];
  type Owned = { resource: string; token: string };
  const renew = async (ttlSeconds = 2) => {
    const members = [{ group: "g", member: "m", ttlSeconds, resources: ["r"] }];
    type Renewed = { members: [{ resources?: Owned[] }] };
    return (await call<Renewed>(node, "/v1/owners/renew", { members })).members[0].resources?.[0];
  };
  const release = ({ resource, token }: Owned) =>
    call(node, "/v1/owners/release", { group: "g", member: "m", resources: [{ resource, token }] });
  const owned = await cluster.until("a resource", async () => (await renew()) ?? null);
  // The lease must outlast the restore, or its expiry would end the ownership anyway.
  assert.equal((await renew(600))?.token, owned.token);
  await backUp(node);
  await release(owned);
  await restore(node);
  await node.start();
  assert.notEqual((await renew())?.token, owned.token);
  assert.deepEqual(await release(owned), { released: 0 });
});

test("a restored failed task has its reason, and its retry respects its unique key", async () => {
  cluster = await Cluster.start({ nodes: 1, shards: 1 });
  const [node] = cluster.nodes as [ClusterNode];
  type Task = { id: string; leaseToken: string };
  const create = () => call<Task>(node, "/v1/tasks", { queue: "mail", payload: 1, uniqueKey: "k" });
  const { id } = await create();
  const { leaseToken } = await call<Task>(node, "/v1/tasks/claim", claim);
  await call(node, `/v1/tasks/${id}/result`, { leaseToken, state: "failed", error: "no" });
  const holder = await create();
  await backUp(node);
  await restore(node);
  await node.start();
  const retry = () => call(node, "/v1/queues/mail/retry", { failureReason: "permanent" });
  assert.deepEqual(await retry(), { retried: 0, rejected: 1, more: false });
  await call(node, `/v1/tasks/${holder.id}/cancel`, {});
  assert.deepEqual(await retry(), { retried: 1, more: false });
  assert.equal((await create()).id, id);
});

test("a restore releases the leases of tasks that were created separately", async () => {
  cluster = await Cluster.start({ nodes: 1, shards: 1 });
  const [node] = cluster.nodes as [ClusterNode];
  for (let payload = 0; payload < 3; payload++) {
    await call(node, "/v1/tasks", { queue: "mail", payload });
    await claimToken(node);
  }
  await backUp(node);
  assert.doesNotMatch((await restore(node)).stderr, /warning/);
  await node.start();
  const { tasks } = await call<{ tasks: { state: string }[] }>(node, "/v1/tasks?queue=mail");
  assert.deepEqual(
    tasks.map(({ state }) => state),
    ["ready", "ready", "ready"],
  );
});
