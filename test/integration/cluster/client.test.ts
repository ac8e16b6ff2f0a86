/** The SDK with a cluster of real nodes that are stopped, killed, paused and disconnected. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { isNightly, timeLimit } from "../../prerequisites.ts";
import { directions } from "../fault-proxy.ts";
import { Cluster } from "./cluster.ts";
import { SdkLoad } from "./sdk-load.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

if (isNightly) {
  test("R5: a rolling restart of all three under load causes no error in the SDK", async (t) => {
    cluster = await Cluster.start({ shards: 2 });
    const load = new SdkLoad(cluster);
    await load.start();
    for (let round = 0; round < 5; round++) {
      for (const node of cluster.nodes) {
        await load.progress();
        assert.equal(await node.end("SIGTERM"), 0);
        await load.progress();
        await node.start();
      }
    }
    await load.verify();
    t.diagnostic(`${load.created.size} tasks, slowest call ${Math.round(load.slowestMs)} ms`);
    assert.ok(load.slowestMs < timeLimit(3_000), `slowest call ${load.slowestMs} ms`);
  });
}

test("R1: the loss of a leader costs its clients latency, but no error", async (t) => {
  cluster = await Cluster.start();
  const load = new SdkLoad(cluster);
  await load.start();
  for (let i = 0; i < (isNightly ? 20 : 1); i++) {
    await load.progress();
    const leader = await cluster.leader();
    await leader.kill();
    await load.progress();
    await leader.start();
  }
  await load.verify();
  t.diagnostic(`${load.created.size} tasks, slowest call ${Math.round(load.slowestMs)} ms`);
  assert.ok(load.slowestMs < timeLimit(3_000), `slowest call ${load.slowestMs} ms`);
});

if (isNightly) {
  test("a client with one configured node learns the others, and continues without that node", async () => {
    cluster = await Cluster.start();
    const load = new SdkLoad(cluster, { known: 1 });
    const nodes = new Set<string>();
    load.worker.on("cluster", (event) => {
      for (const { id } of event.nodes) nodes.add(id);
    });
    await load.start();
    await load.progress();
    const [first] = cluster.nodes;
    assert.ok(first);
    await first.kill();
    await load.progress();
    await first.start();
    await load.progress();
    await load.verify();
    assert.deepEqual([...nodes].sort(), ["n1", "n2", "n3"]);
  });
}

test("R12: clients leave a leader that hangs with open connections", async (t) => {
  cluster = await Cluster.start();
  const load = new SdkLoad(cluster);
  await load.start();
  await load.progress();
  const leader = await cluster.leader();
  leader.server?.signal("SIGSTOP");
  await load.progress();
  leader.server?.signal("SIGCONT");
  await load.progress();
  await load.verify();
  t.diagnostic(`slowest call ${Math.round(load.slowestMs)} ms`);
  assert.ok(load.slowestMs < timeLimit(10_000), `slowest call ${load.slowestMs} ms`);
});

test("R6: clients leave a leader that has lost the other nodes but not its clients", async (t) => {
  cluster = await Cluster.start({ proxies: true });
  const load = new SdkLoad(cluster);
  await load.start();
  await load.progress();
  const { id } = await cluster.leader();
  const links = [...cluster.proxies].filter(([name]) => name.split(">").includes(id));
  assert.equal(links.length, 4);
  for (const [, proxy] of links) proxy.silence(...directions);
  await load.progress();
  for (const [, proxy] of links) proxy.heal();
  await load.progress();
  await load.verify();
  t.diagnostic(`slowest call ${Math.round(load.slowestMs)} ms`);
  assert.ok(load.slowestMs < timeLimit(5_000), `slowest call ${load.slowestMs} ms`);
});
