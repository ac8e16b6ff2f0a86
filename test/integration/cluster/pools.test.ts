/** The memory pools of a cluster, through nodes that forward, and across a restart with less memory. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, type ClusterNode } from "./cluster.ts";

const budget = 2_000_000;
const schedule = { queue: "q", payload: "x".repeat(60_000), times: ["2090-01-01T00:00:00Z"] };

test("every node names the full pool, and a store above its budget still works", async (t) => {
  const cluster = await Cluster.start({
    shards: 4,
    env: { QUORUMQ_LIMITS_POOL_BYTES: String(budget), QUORUMQ_ROUTING: "forward" },
  });
  t.after(() => cluster.stop());
  /** Repeats a request until its shard has a leader that decides it. */
  const send = (node: ClusterNode, method: string, name: string) =>
    cluster.until(`${method} ${name}`, async () => {
      const request = method === "PUT" && {
        headers: { "content-type": "application/json" },
        body: JSON.stringify(schedule),
      };
      const response = await fetch(`${node.url}/v1/schedules/${name}`, { method, ...request });
      const text = await response.text();
      return response.status < 500 || text.includes("pool") ? text : null;
    });
  const isFull = (text: string) => /"overloaded"/.test(text) && /schedules.*poolBytes/.test(text);
  const first = cluster.nodes[0] as ClusterNode;

  let count = 0;
  while (!isFull(await send(first, "PUT", `s${count}`))) assert.ok(++count < budget / 60_000);
  assert.ok(count > 10, `${count} schedules`);
  const metrics = await (await fetch(`${first.url}/metrics`)).text();
  assert.match(metrics, /^quorumq_tenant_pool_bytes\{.*pool="schedules".*kind="used".* \d{6,}$/m);

  for (const node of cluster.nodes) await node.end("SIGTERM");
  const smaller = { QUORUMQ_LIMITS_POOL_BYTES: "20000" };
  await Promise.all(cluster.nodes.map((node) => node.start(smaller)));
  for (const node of cluster.nodes) {
    assert.ok(isFull(await send(node, "PUT", "new")));
    assert.match(await send(node, "PUT", "s0"), /2090-01-01/);
  }
  await send(first, "DELETE", "s0");
  assert.match(await send(first, "GET", "s0"), /not_found/);
});
