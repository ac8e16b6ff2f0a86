/** The members of a Raft cluster run their shards in several processes. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { present } from "../../../src/common/base/assert.ts";
import { isNightly } from "../../prerequisites.ts";
import { childrenOf, runs } from "../shard-processes.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { SdkLoad } from "./sdk-load.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

/** Waits until a shard process of the node has logged this text. */
function untilChildLogs(node: ClusterNode, text: string): Promise<true> {
  const pattern = new RegExp(`"process":\\d.*"text":"${text}"`);
  return cluster.until(`${node.id}: ${text}`, async () => pattern.test(node.log) || null);
}

test("nodes with one, two and three processes lose nothing when a process is killed", async () => {
  cluster = await Cluster.start({
    shards: 6,
    envOf: (id) => ({ QUORUMQ_PROCESSES: id.slice(1) }),
  });
  const [second, third] = [cluster.node("n2"), cluster.node("n3")];
  for (const node of [second, third]) await untilChildLogs(node, "became shard leader");
  const load = new SdkLoad(cluster);
  await load.start();
  await load.progress();
  for (const { shard, voters } of await third.groups())
    assert.deepEqual(voters.toSorted(), ["n1", "n2", "n3"], `shard ${shard}`);

  for (const node of [second, third]) {
    const server = present(node.server, "a running node");
    const children = childrenOf(server);
    process.kill(node === second ? server.pid : present(children[0], "a child"), "SIGKILL");
    assert.equal((await server.ended).code, node === second ? "SIGKILL" : 70);
    await cluster.until("no process is left", async () => !children.some(runs) || null);
    await load.progress();
    await node.start();
    await load.progress();
  }
  assert.equal(await third.end("SIGTERM"), 0);
  await load.progress();
  await load.verify();
});

if (isNightly) {
  test("the shards of a node that leaves move out of its processes and into those of others", async () => {
    cluster = await Cluster.start({
      shards: 12,
      env: { QUORUMQ_PROCESSES: "2", QUORUMQ_REPLICAS: "1" },
    });
    for (const node of cluster.nodes) await untilChildLogs(node, "became shard leader");
    const load = new SdkLoad(cluster, { known: 2 });
    await load.start();
    await load.progress();
    const first = cluster.node("n1");
    await cluster.until("n3 is removed", async () => {
      const { status } = await fetch(`${first.url}/v1/admin/members/n3`, { method: "DELETE" });
      return status === 200 || status === 404 || null;
    });
    await untilChildLogs(cluster.node("n3"), "dropping a replica");
    await untilChildLogs(first, "creating a replica");
    await cluster.node("n3").kill();
    await load.progress();
    await load.verify();
  });
}
