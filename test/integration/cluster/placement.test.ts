/** Shards move between real nodes while they serve. long/placement.test.ts has larger clusters. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { isNightly } from "../../prerequisites.ts";
import { Cluster } from "./cluster.ts";
import { Ledger } from "./ledger.ts";
import {
  addNodes,
  changePlacement,
  isEven,
  setReplicas,
  shardsOnDisk,
  untilSettled,
} from "./placement.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

test("a new node takes its share, a drained one holds nothing, and it gets its shards back", async () => {
  const env = { QUORUMQ_REPLICAS: "3", QUORUMQ_STORAGE_NUM_SHARDS: "4" };
  cluster = await Cluster.start({ env });
  await untilSettled(cluster);
  const ledger = new Ledger(cluster);
  ledger.start(2, 2);
  await addNodes(cluster, ["n4"], env);
  await untilSettled(cluster, (placement) => isEven(placement, 4));

  const drained = cluster.node("n2");
  await changePlacement(cluster.node("n4"), { drain: "n2" });
  await untilSettled(cluster, () => shardsOnDisk(drained).length === 0);
  await drained.kill();
  await drained.launch();
  await changePlacement(cluster.node("n1"), { undrain: "n2" });
  await untilSettled(cluster, () => shardsOnDisk(drained).length === 3);

  // Every shard of n1 now needs the returned replicas or those of n4.
  await cluster.node("n1").kill();
  await ledger.progress(50);
  await ledger.verify();
});

if (isNightly) {
  test("an unreplicated cluster with a backlog becomes replicated, and survives the loss of a disk", async () => {
    cluster = await Cluster.start({ hashed: true });
    await untilSettled(cluster);
    const ledger = new Ledger(cluster);
    ledger.start(4, 0);
    await cluster.until("a backlog", async () => ledger.created.size >= 200 || null);
    await setReplicas(cluster, 3);

    const lost = cluster.node("n2");
    await lost.kill();
    lost.wipe();
    await lost.launch({ QUORUMQ_REJOIN: "true" });
    await untilSettled(
      cluster,
      ({ nodes }) => nodes.length === 3 && nodes.every((n) => n.isConnected),
    );
    assert.deepEqual(shardsOnDisk(lost), [0, 1, 2]);
    ledger.start(0, 4);
    await ledger.verify();
  });
}
