/** What whole nodes report about their margins. margin-world.ts acts on such reports at random. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import { NodeCluster } from "./node-cluster.ts";

const settings = { "storage.numShards": 4, replicas: 3 };

test("a removal below the replicas needs force, and shows at once in every report", () =>
  NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
    const { live } = cluster;
    const plan = await live.call<PlacementReport>("POST /v1/admin/placement/plan", {
      remove: "n3",
    });
    assert.equal(plan.problems[0]?.kind, "lower_margin");
    assert.equal((await live.send("DELETE /v1/admin/members/n3")).status, 400);
    assert.equal((await live.send("POST /v1/admin/placement", { remove: "n3" })).status, 400);
    await live.call("DELETE /v1/admin/members/n3?force=true");

    const { isSettled, margin, intendedMargin } = await live.placement();
    assert.deepEqual([isSettled, margin.nodes, intendedMargin.nodes], [false, 0, 1]);
    assert.match(JSON.stringify(await live.call("GET /v1/health")), /under_replicated/u);
    assert.match(JSON.stringify(await live.call("GET /v1/admin/overview")), /2 of 3 voters/u);
    const metrics = await cluster.inRealTime(live.metrics.render());
    assert.match(metrics, /^quorumq_placement_margin\{failures="nodes"\} 0$/mu);
  }));

test("the loss of some shards leaves the other nodes ready, also after a restart", () =>
  NodeCluster.run({ nodes: 5, settings }, async (cluster) => {
    const [, second] = (await cluster.live.placement()).shards;
    const [survivor = "", ...dead] = second?.voters ?? [];
    for (const id of dead) cluster.node(id).kill();
    await cluster.untilPlacement("a shard is lost", ({ margin }) => margin.nodes < 0);
    cluster.node(survivor).kill();
    await cluster.node(survivor).start();
    // A node finds out whether it has caught up when it is probed.
    for (let probe = 0; probe < 5; probe++) {
      for (const node of cluster.nodes) if (node.isUp) await node.send("GET /readyz");
      await cluster.sleep(3_000);
    }
    for (const node of cluster.nodes) if (node.isUp) await node.call("GET /readyz");
    const check = await cluster.live.call(`GET /v1/admin/members/${survivor}/may-stop`);
    assert.equal(check["mayStop"], false);
  }));
