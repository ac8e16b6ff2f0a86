/** A cluster grows, shrinks, repairs itself and changes its number of replicas under load. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { Ledger } from "../cluster/ledger.ts";
import {
  addNodes,
  changePlacement,
  isEven,
  setReplicas,
  shardsOnDisk,
  untilPlacement,
  untilSettled,
} from "../cluster/placement.ts";
import { SdkLoad } from "../cluster/sdk-load.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

test("3 → 6 → 4 nodes with a kill during a move lose nothing, and no write waits over a second", async (t) => {
  const env = { QUORUMQ_REPLICAS: "3", QUORUMQ_STORAGE_NUM_SHARDS: "12" };
  cluster = await Cluster.start({ env });
  await untilSettled(cluster);
  const load = new SdkLoad(cluster, { known: 3, pauseMs: 20 });
  await load.start();
  await load.progress();
  load.slowestMs = load.slowestNetMs = 0;
  const slowest: number[] = [];
  const endPhase = (name: string) => {
    const [ms, netMs] = [load.slowestMs, load.slowestNetMs].map(Math.round);
    t.diagnostic(
      `${name}: the slowest write took ${ms} ms, or ${netMs} ms without waits for a core`,
    );
    slowest.push(load.slowestNetMs);
    // A busy machine also shortens the waits for timers in the net time.
    assert.ok(load.slowestMs < 5_000, `${name}: ${ms} ms`);
    load.slowestMs = load.slowestNetMs = 0;
  };

  await addNodes(cluster, ["n4", "n5", "n6"], env);
  // The leader of a moving shard sends its snapshot and changes its members.
  const { moves, shards } = await untilPlacement(cluster, "a move", (p) =>
    p.moves.some(({ shard }) => p.shards[shard]?.leader),
  );
  const victim = cluster.node(moves.map(({ shard }) => shards[shard]?.leader).find(Boolean) ?? "");
  endPhase("joining");
  await victim.kill();
  await victim.launch();
  await victim.ready();
  endPhase("kill");
  await untilSettled(cluster, (placement) => isEven(placement, 6));
  endPhase("3 → 6");

  for (const id of ["n2", "n5"]) await changePlacement(cluster.node("n1"), { remove: id });
  await untilSettled(cluster, (placement) => isEven(placement, 4));
  for (const id of ["n2", "n5"]) assert.equal(await cluster.node(id).end("SIGTERM"), 0);
  await load.progress();
  endPhase("6 → 4");
  await load.verify();
  assert.ok(Math.max(...slowest) < 1_000, `${slowest.map(Math.round).join(", ")} ms`);
});

test("five nodes survive a second death after a repair, and a node that returns drops its replicas", async () => {
  const env = { QUORUMQ_REPLICAS: "3", QUORUMQ_PLACEMENT_REPAIR_SECONDS: "5" };
  cluster = await Cluster.start({ nodes: 5, shards: 6, env });
  const before = await untilSettled(cluster);
  const ledger = new Ledger(cluster);
  ledger.start(2, 2);
  await ledger.progress();
  // Without a repair, shard 1 would lose its quorum.
  const [first, second] = (before.shards[1]?.voters ?? []).map((id) => cluster.node(id));
  for (const node of [first, second] as ClusterNode[]) {
    await node.kill();
    await untilSettled(cluster, ({ shards }) => shards.every((s) => !s.voters.includes(node.id)));
    await ledger.progress();
  }

  assert.ok(first && shardsOnDisk(first).length > 1);
  await changePlacement(cluster.up[0] as ClusterNode, { drain: first.id });
  await first.launch();
  await untilSettled(cluster, () => shardsOnDisk(first).length === 0);
  await second?.launch();
  await untilSettled(cluster, ({ nodes }) =>
    nodes.every((n) => n.id === first.id || n.replicas >= 4),
  );
  await ledger.progress();
  await ledger.verify();
});

test("the replicas go 1 → 3 → 5 → 3 → 1 while the cluster serves", async (t) => {
  cluster = await Cluster.start({ nodes: 5, shards: 4, env: { QUORUMQ_REPLICAS: "1" } });
  await untilSettled(cluster);
  const load = new SdkLoad(cluster, { known: 5, pauseMs: 20 });
  await load.start();
  for (const replicas of [3, 5, 3, 1]) {
    await setReplicas(cluster, replicas);
    await load.progress();
  }
  const { shards } = await untilSettled(cluster);
  const drained = cluster.node(shards[0]?.leader ?? "");
  await changePlacement(drained, { drain: drained.id });
  await untilSettled(cluster, () => shardsOnDisk(drained).length === 0);
  await load.verify();
  t.diagnostic(`the slowest write took ${Math.round(load.slowestMs)} ms`);
});
