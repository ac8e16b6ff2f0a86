/** Repairs finish, or say why not. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../src/common/base/constants/index.ts";
import { reserveBytes } from "../../../src/engine/storage/free-space.ts";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";

const settings = { "storage.numShards": 2, replicas: 3, "placement.repairSeconds": 3 };
const run = (script: (cluster: NodeCluster) => Promise<void>) =>
  NodeCluster.run({ nodes: 3, settings }, script);

/** Stores about 100 kB in each shard. */
async function fill({ live }: NodeCluster): Promise<void> {
  for (let i = 0; i < 20; i++) {
    const task = { queue: "q", payload: "x".repeat(10_000), idempotencyKey: `k${i}` };
    await live.call("POST /v1/tasks", task);
  }
}

function setSpare({ disk }: ClusterNode, bytes: number): void {
  disk.freeBytes = reserveBytes(disk.totalBytes) + bytes;
}

const replicasOf = ({ nodes }: PlacementReport, id: string) =>
  nodes.find((node) => node.id === id)?.replicas;
const textOf = ({ problems }: PlacementReport, kind: string) =>
  problems.find((problem) => problem.kind === kind)?.text ?? "";

const faults: Record<string, (node: ClusterNode) => void> = {
  "is too small": (node) => setSpare(node, 10_000),
  "fails to store a snapshot": (node) => {
    node.failsInstalls = true;
  },
};

for (const [fault, inject] of Object.entries(faults)) {
  test(`a repair passes over a node that ${fault}`, () =>
    run(async (cluster) => {
      await fill(cluster);
      const [bad, good] = [cluster.createNode(), cluster.createNode()];
      inject(bad);
      await cluster.add(bad);
      cluster.node("n3").kill();
      await cluster.untilPlacement("n4 is named", (now) => /n4/u.test(textOf(now, "stuck_move")));
      await cluster.add(good);
      const { shards } = await cluster.untilPlacement(
        "n3 is replaced",
        (now) => replicasOf(now, "n3") === 0,
      );
      for (const { voters } of shards) assert.deepEqual(voters, ["n1", "n2", "n5"]);
    }));
}

test("a node that cannot create its replica is replaced", () =>
  run(async (cluster) => {
    await cluster.live.call("POST /v1/admin/placement", { paused: true });
    const [bad, good] = [cluster.createNode(), cluster.createNode()];
    bad.failsCreates = true;
    await cluster.add(bad);
    cluster.node("n3").kill();
    await cluster.live.call("POST /v1/admin/placement", { paused: false });
    await cluster.untilPlacement("a move is blocked", ({ moves }) =>
      moves.some(({ blockedBy = "" }) => /n4 .* does not respond/u.test(blockedBy)),
    );
    await cluster.add(good);
    await cluster.untilPlacement("n3 is replaced", (now) => replicasOf(now, "n3") === 0);
  }));

test("a disk that is known to be too small is offered nothing, is named, and is used once it has room", () =>
  run(async (cluster) => {
    await fill(cluster);
    await cluster.sleep(constants.storeMeasureMs + 3_000);
    const small = cluster.createNode();
    setSpare(small, 10_000);
    await cluster.add(small);
    cluster.node("n3").kill();
    const blocked = await cluster.untilPlacement("a problem", (now) => !!textOf(now, "stuck_move"));
    assert.match(
      textOf(blocked, "stuck_move"),
      /shard 0: n4 has disk space for 9.7 kB of its \d+ kB/u,
    );
    assert.match(textOf(blocked, "no_space"), /free space on n4/u);
    assert.deepEqual([replicasOf(blocked, "n4"), blocked.moves], [0, []]);
    await cluster.sleep(45_000);
    const { problems } = await cluster.live.call<{ problems: string[] }>("GET /v1/admin/overview");
    assert.match(problems.join(), /n4 has disk space/u);
    setSpare(small, 10_000_000);
    await cluster.untilPlacement("n3 is replaced", (now) => replicasOf(now, "n3") === 0);
  }));

test("a move shows its bytes and age, and follows a new rate", () =>
  run(async (cluster) => {
    await fill(cluster);
    const setRate = (bytesPerSecond: number) =>
      cluster.live.send("POST /v1/admin/placement", { bytesPerSecond });
    assert.equal((await setRate(1)).status, 400);
    await setRate(1_024);
    await cluster.add(cluster.createNode());
    await cluster.sleep(10_000);
    const { moves, bytesPerSecond } = await cluster.live.placement();
    const { sentBytes = 0, totalBytes = 0, blockedBy } = moves[0] ?? {};
    assert.deepEqual([bytesPerSecond, blockedBy], [1_024, undefined]);
    assert.ok(
      sentBytes > 5_000 && sentBytes < 12_000 && totalBytes > 50_000,
      JSON.stringify(moves),
    );
    const metrics = await cluster.inRealTime(cluster.live.metrics.render());
    assert.match(metrics, /move_bytes\{part="sent"\} [1-9]/u);
    assert.match(metrics, /move_age_seconds 10\b/u);
    await setRate(0);
    await cluster.sleep(5_000);
    assert.deepEqual((await cluster.live.placement()).moves, []);
  }));

test("a node whose disk had stalled gets its copy soon, if no other node can take it", () =>
  NodeCluster.run({ nodes: 3, settings: { ...settings, replicas: 1 } }, async (cluster) => {
    const { shards } = await cluster.live.placement();
    const stalled = cluster.nodes.find(
      ({ id }) => id !== shards[0]?.leader && id !== shards[1]?.leader,
    );
    stalled?.stall(constants.silentReplicaMs + 10_000);
    const leader = cluster.node(shards[0]?.leader ?? "");
    const setReplicas = (replicas: number) => leader.call("POST /v1/admin/placement", { replicas });
    await setReplicas(3);
    await cluster.untilPlacement("a refusal", (now) => !!textOf(now, "stuck_move"));
    // This ends the move, which would otherwise keep trying the node.
    await setReplicas(1);
    await cluster.sleep(15_000);
    await setReplicas(3);
    await cluster.sleep(constants.refusalMs - 10_000);
    assert.equal((await cluster.live.placement()).isSettled, true);
  }));

test("a move does not hand a shard to a voter whose disk has stalled", async () => {
  // Either follower may become the only voter.
  for (const follower of [0, 1]) {
    await run(async (cluster) => {
      const leader = cluster.node((await cluster.live.placement()).shards[0]?.leader ?? "");
      cluster.nodes.filter((node) => node !== leader)[follower]?.stall(60_000);
      await leader.call("POST /v1/admin/placement", { replicas: 1, drain: leader.id });
      await cluster.sleep(5_000);
      // A write would wait during a leadership transfer.
      for (let i = 0; i < 10; i++) {
        const task = { queue: "q", payload: i, idempotencyKey: `k${i}` };
        const written = leader.send("POST /v1/tasks", task).then(({ status }) => status < 300);
        assert.equal(await Promise.race([written, cluster.sleep(100)]), true);
      }
    });
  }
});
