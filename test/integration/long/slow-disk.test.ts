/** R20 of the catalogue of process faults: a disk that is slow for a while. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { program, requires } from "../../prerequisites.ts";
import { Cluster } from "../cluster/cluster.ts";
import { Ledger } from "../cluster/ledger.ts";
import { SlowDisks } from "../cluster/slow-disk.ts";

const slowMs = 2_000;
const needsCompiler = requires(program("cc"));
const disks = needsCompiler.skip ? null : SlowDisks.build();
let cluster: Cluster | null = null;

afterEach(() => cluster?.stop());

after(() => disks?.remove());

test(
  "R20: a node with a slow disk gets its shards back when the disk is fast again, not before",
  needsCompiler,
  async () => {
    assert.ok(disks);
    const testCluster = await Cluster.start({ shards: 3, envOf: (id) => disks.env(id) });
    cluster = testCluster;
    const ledger = new Ledger(testCluster);
    ledger.start();
    const leads = async (id: string, count: number) =>
      testCluster.until(`${id} leads ${count}`, async () => {
        const groups = await testCluster.node(id).groups();
        return groups.filter((group) => group.isLeader).length === count ? true : null;
      });
    await Promise.all(["n1", "n2", "n3"].map((id) => leads(id, 1)));
    const slow = testCluster.node("n2");
    disks.slow(slow, slowMs);
    await leads("n2", 0);
    // longer than it takes to transfer a shard to its preferred leader
    for (let i = 0; i < 80; i++) {
      assert.ok((await slow.groups()).every((group) => !group.isLeader));
      await new Promise((resolve) => setTimeout(resolve, 100));
    }
    disks.slow(slow, 0);
    await leads("n2", 1);
    await ledger.verify();
  },
);

test(
  "a leader is elected although every sync outlasts the election timeout",
  needsCompiler,
  async () => {
    assert.ok(disks);
    cluster = await Cluster.start({ envOf: (id) => disks.env(id) });
    const leader = await cluster.leader();
    for (const node of cluster.nodes) disks.slow(node, slowMs);
    await leader.kill();
    assert.notEqual(await cluster.leader(), leader);
  },
);
