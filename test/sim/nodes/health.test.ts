/** What whole nodes report about their margins. margin-world.ts acts on such reports at random. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import { NodeCluster } from "./node-cluster.ts";
import { recoverRoute, until } from "./recovery-checks.ts";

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

test("of concurrent reservations one is granted, until its node restarts or it is released", () =>
  NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
    const { nodes, live } = cluster;
    const path = (id: string) => `/v1/admin/members/${id}/stop-reservation`;
    const checks = await Promise.all(nodes.map((node) => node.call(`POST ${path(node.id)}`)));
    const [first, ...more] = nodes.filter((_, i) => checks[i]?.["mayStop"]);
    const [second, third] = nodes.filter((node) => node !== first);
    assert.ok(first && second && third && more.length === 0);
    const advice = new RegExp(`may-stop ${first.id} --release`, "u");
    const ask = (id: string) => live.call(`GET /v1/admin/members/${id}/may-stop`);
    assert.match(JSON.stringify(await ask(second.id)), advice);
    const { isSettled, problems } = await live.placement();
    assert.deepEqual([isSettled, problems.map(({ kind }) => kind)], [true, ["stop_reserved"]]);

    await first.stop();
    await first.start();
    assert.deepEqual((await cluster.untilSettled()).problems, []);
    assert.equal((await live.call(`POST ${path(second.id)}`))["mayStop"], true);
    assert.equal((await ask(third.id))["mayStop"], false);
    await live.call(`DELETE ${path(second.id)}?force=true`);
    assert.equal((await ask(third.id))["mayStop"], true);
  }));

test("only its holder renews or releases a reservation, which any restart ends", () =>
  NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
    const [via, node] = [cluster.node("n1"), cluster.node("n2")];
    const path = "/v1/admin/members/n2/stop-reservation";
    const reserve = async (holder?: string) =>
      (await via.call(`POST ${path}`, { holder }))["mayStop"];
    const release = async (query: string) => (await via.send(`DELETE ${path}${query}`)).status;
    assert.deepEqual([await reserve(), await reserve(), await release("")], [true, false, 400]);
    assert.equal(await release("?force=true"), 204);

    const [a, b] = await Promise.all([reserve("a"), reserve("b")]);
    assert.notEqual(a, b);
    const [holder, other] = a ? ["a", "b"] : ["b", "a"];
    assert.deepEqual([await reserve(holder), await reserve(other)], [true, false]);
    assert.equal(await release(`?holder=${other}`), 400);

    node.kill();
    await node.start();
    await cluster.untilSettled();
    assert.deepEqual([await reserve(other), await reserve(holder)], [true, false]);
    for (let i = 0; i < 2; i++) assert.equal(await release(`?holder=${other}`), 204);
    assert.equal(await reserve(holder), true);
  }));

test("a move that would need the reserved nodes waits until they have restarted", () =>
  NodeCluster.run({ nodes: 5, settings: { ...settings, replicas: 5 } }, async (cluster) => {
    const via = cluster.node("n1");
    const reserved = [cluster.node("n2"), cluster.node("n3")];
    for (const { id } of reserved) {
      const path = `/v1/admin/members/${id}/stop-reservation`;
      assert.equal((await via.call(`POST ${path}`, { ttlSeconds: 3_600 }))["mayStop"], true);
    }
    await via.call("POST /v1/admin/placement", { replicas: 3, drain: "n5" });
    await cluster.sleep(8_000);
    const { plan } = await via.placement();
    for (const node of reserved) await node.stop();
    await cluster.sleep(3_000);
    assert.equal((await via.placement()).margin.nodes, 0);
    assert.ok(plan.length > 0);
    for (const node of reserved) await node.start();
    await cluster.untilSettled();
  }));

test("with zones of three, one and one nodes, shard 0 reports that it survives one node or one zone", () => {
  const settingsOf = (id: string) => ({ zone: "aaabc".charAt(Number(id.slice(1)) - 1) });
  return NodeCluster.run({ nodes: 5, settings, settingsOf }, async (cluster) => {
    const { shards, intendedMargin, problems } = await cluster.live.placement();
    const margin = { voters: 3, nodes: 1, zones: 1 };
    assert.deepEqual([shards[0]?.margin, intendedMargin, problems], [margin, margin, []]);
  });
});

test("a removed node says so, and does not take the members for lost", () =>
  NodeCluster.run({ nodes: 4, settings }, async (cluster) => {
    const removed = cluster.node("n4");
    const reservation = "/v1/admin/members/n2/stop-reservation";
    await cluster.live.call(`POST ${reservation}`);
    const refusals = [
      await cluster.live.send("DELETE /v1/admin/members/n4"),
      await cluster.live.send("POST /v1/admin/placement", { remove: "n4" }),
    ];
    for (const { body } of refusals) assert.match(JSON.stringify(body), /stop of n2 is reserved/u);
    await cluster.live.call(`DELETE ${reservation}?force=true`);
    await cluster.live.call("DELETE /v1/admin/members/n4");
    removed.kill();
    await removed.start();
    await cluster.sleep(5_000);
    const { isSafe, problems } = await removed.placement();
    assert.deepEqual([isSafe, problems.map(({ kind }) => kind)], [false, ["removed"]]);
    const recovery = await removed.send(recoverRoute, {});
    assert.equal(recovery.status, 400);
    const readiness = await removed.send("GET /readyz");
    const check = await removed.send("GET /v1/admin/members/n1/may-stop");
    for (const { body } of [recovery, readiness, check])
      assert.match(JSON.stringify(body), /this node was removed/u);
    assert.doesNotMatch(JSON.stringify((await removed.send("GET /v1/health")).body), /recover/u);
  }));

test("a last copy is not removed, and a recovery says what it needs and that moves are paused", () =>
  NodeCluster.run(
    { nodes: 5, settings: { ...settings, "raft.autoJoin": true } },
    async (cluster) => {
      const { shards } = await cluster.live.call<PlacementReport>("POST /v1/admin/placement", {
        paused: true,
      });
      const [last, second, third] = (shards[1]?.voters ?? []).map((id) => cluster.node(id));
      const [via, wiped] = cluster.nodes.filter(({ id }) => !shards[1]?.voters.includes(id));
      assert.ok(last && second && third && via && wiped);
      second.kill();
      third.kill();
      await cluster.sleep(5_000);
      const remove = { remove: last.id };
      const plan = await via.call<PlacementReport>("POST /v1/admin/placement/plan", remove);
      assert.match(plan.problems[0]?.text ?? "", /refused .* last reachable copy of shards? 1/u);
      const removal = await via.send("POST /v1/admin/placement", remove);
      assert.match(String(removal.body["error"]), /last reachable copy/u);

      wiped.kill();
      wiped.wipe();
      await wiped.start();
      await cluster.sleep(5_000);
      const refusals = [
        [await wiped.send(recoverRoute, {}), /use a member/u],
        [
          await via.send(recoverRoute, { shards: [1], acceptLoss: true }),
          /shard 0, .* is lost too/u,
        ],
      ] as const;
      for (const [{ status, body }, advice] of refusals) {
        assert.equal(status, 400);
        assert.match(String(body["error"]), advice);
      }

      await via.call(recoverRoute, {});
      const report = await via.call(recoverRoute, { acceptLoss: true, allowEmpty: true });
      assert.equal(report["paused"], true);
      await cluster.sleep(20_000);
      const { status, body } = await wiped.send("GET /readyz");
      assert.match(JSON.stringify([status, body]), /503.*placement resume/u);
      await via.call("POST /v1/admin/placement", { paused: false });
      await until(
        cluster,
        "it is ready",
        async () => (await wiped.send("GET /readyz")).status === 200,
      );
    },
  ));
