/** Any node serves any request: one without a replica, and one whose replica is arriving. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { homeShardOfQueue, keyInShard } from "../../../src/common/base/task/home-shard.ts";
import { parseTaskId } from "../../../src/common/base/task/id.ts";
import { pathsOf } from "../../../src/server/edge/http/route.ts";
import { coreRoutes } from "../../../src/server/edge/http/routes/index.ts";
import { exampleTopicPolicy } from "../../../src/server/features/topics/schema.ts";
import { features } from "../../../src/server/node/features.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";

function withDrained(
  shards: number,
  script: (cluster: NodeCluster, drained: ClusterNode) => Promise<void>,
) {
  const settings = { "storage.numShards": shards, replicas: 1, routing: "forward" };
  return NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
    const drained = cluster.node("n1");
    await drained.call("POST /v1/admin/placement", { drain: "n1" });
    // Creates succeed at every moment of the drain, except while their shard changes its leader.
    for (let i = 0; i < 300; i++) {
      const { status, body } = await drained.send("POST /v1/tasks", { queue: "q", payload: i });
      assert.ok(
        status === 202 || !/holds no shard/u.test(`${body["error"]}`),
        JSON.stringify(body),
      );
      await cluster.sleep(10);
    }
    const { nodes } = await cluster.untilSettled();
    assert.equal(nodes[0]?.replicas, 0);
    await script(cluster, drained);
  });
}

test("a drained node serves every route", () =>
  withDrained(3, async (_, drained) => {
    const routes = [coreRoutes, ...features].flatMap(({ routes = [] }) => routes);
    // Streams need a socket, and the other routes concern the node or change the members.
    const isOmitted =
      /events$|backup|readyz|health|metrics|members|leader|^POST \/admin\/placement$/u;
    const failed: string[] = [];
    for (const route of routes.filter(({ endpoint }) => !isOmitted.test(endpoint))) {
      const { id } = await drained.call<{ id: string }>("POST /v1/tasks", {
        queue: "mail",
        payload: 0,
      });
      const [[pattern = ""] = []] = pathsOf(route);
      const path = pattern.replace(":id", id).replace(/:\w+/gu, "mail");
      const endpoint = `${route.endpoint.split(" ")[0]} ${path}`;
      const { status } = await drained.send(endpoint, route.example as object | undefined);
      if (status === 307 || status >= 500) failed.push(`${route.endpoint}: ${status}`);
      if (/(mail|tenant)\/close$/u.test(path))
        await drained.call(endpoint.replace(/close$/u, "open"), {});
    }
    assert.ok(routes.length > 100);
    assert.deepEqual(failed, []);
  }));

for (const shards of [1, 2]) {
  test(`a node that leads none of ${shards} shards redirects a request, or completes it`, () => {
    const settings = { "storage.numShards": shards };
    return NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
      const leaders = (await cluster.untilSettled()).shards.map(({ leader }) => leader);
      const follower = cluster.nodes.find(({ id }) => !leaders.includes(id)) as ClusterNode;
      const leader = cluster.node(leaders.at(-1) ?? "");
      const requests = [
        ["PUT /v1/queues/ordered", { ordered: true }],
        ["PUT /v1/queues/source", { deadLetterQueue: "ordered" }],
        ["POST /v1/queues/single/declare", {}],
        ["PUT /v1/codeq/admin/topics/topic", { ...exampleTopicPolicy, maxConsumers: 2 }],
      ] as const;
      for (const [endpoint, body] of requests) {
        const { status } = await follower.send(endpoint, body, 0);
        assert.ok(status === 307 || status < 300, `${endpoint}: ${status}`);
        await leader.call(endpoint, body);
      }
    });
  });
}

for (const shards of [1, 3]) {
  test(`a drained node follows the settings of ${shards} shards, also after a failover`, () =>
    withDrained(shards, async (cluster, drained) => {
      const other = cluster.node("n2");
      const { router } = drained.deps;
      const settingsOf = (queue: string) => router.queueSettings("default", queue);
      await drained.call("PUT /v1/queues/own", { maxAttempts: 7 });
      assert.equal(settingsOf("own")?.maxAttempts, 7);

      // These take several pages.
      const names = Array.from({ length: 120 }, (_, i) => `q${i}`.padEnd(128, "x"));
      const set = (name: string) => other.call(`PUT /v1/queues/${name}`, { ordered: true });
      await Promise.all(names.map(set));
      await other.call("PUT /v1/queues/own", {});
      await other.call("POST /v1/queues/closed/close", {});
      await other.call("POST /v1/queues/paused/pause", {});
      const check = async () => {
        await cluster.sleep(50);
        assert.ok(names.every((name) => settingsOf(name)?.ordered));
        assert.equal(settingsOf("own")?.maxAttempts, undefined);
        assert.equal((await drained.call("GET /v1/queues/closed/stats"))["closed"], true);
        assert.equal(router.mayPrefetch("default", "paused"), false);
      };
      await check();
      const { shards: placed } = await other.placement();
      await other.call("POST /v1/admin/placement", { drain: placed[0]?.leader });
      await cluster.sleep(500);
      await cluster.untilSettled();
      await check();

      const queue = names[0];
      for (const payload of [1, 2, 3])
        await drained.call("POST /v1/tasks", { queue, payload, fairnessKey: "k" });
      const claim = { queues: [queue], count: 3, waitSeconds: 5, workerId: "w" };
      const { tasks } = await drained.call<{ tasks: { payload: number }[] }>(
        "POST /v1/tasks/claim/bulk",
        claim,
      );
      assert.deepEqual(
        tasks.map(({ payload }) => payload),
        [1],
      );
    }));
}

test("a drained node serves a single-shard queue and the usage while another shard is down", () =>
  withDrained(3, async (cluster, drained) => {
    const { shards } = await drained.placement();
    const down = cluster.nodes.find(({ id }) => id !== "n1" && id !== shards[0]?.leader);
    const lost = shards.filter(({ leader }) => leader === down?.id).map(({ shard }) => shard);
    const queue = [..."abcdefgh"].find((name) => homeShardOfQueue("default", name, 3) === 0);
    await drained.call(`POST /v1/queues/${queue}/declare`, {});
    for (let i = 0; i < 12; i++) {
      const idempotencyKey = keyInShard(1, `${i}`);
      const { id } = await drained.call("POST /v1/tasks", { queue, payload: i, idempotencyKey });
      const found = await drained.call(
        `GET /v1/tasks/by-idempotency-key?idempotencyKey=${idempotencyKey}`,
      );
      const signaled = await drained.call("POST /v1/signals", { idempotencyKey, name: "s" });
      assert.deepEqual([found["id"], signaled["taskId"]], [id, id]);
    }
    down?.kill();
    await cluster.sleep(10_000);
    const { tasks, missingShards } = await drained.call("GET /v1/admin/usage");
    const { ready } = await drained.call<{ ready: number }>("GET /v1/queues/q/stats");
    assert.deepEqual([tasks, missingShards], [{ used: ready + 12, max: null }, lost]);
    await drained.call(`POST /v1/queues/${queue}/purge`, { states: ["ready"] });
    assert.equal((await drained.call(`GET /v1/queues/${queue}/stats`))["ready"], 0);
  }));

test("no read goes back in time while a replica arrives", () =>
  NodeCluster.run(
    { nodes: 3, settings: { "storage.numShards": 1, replicas: 3 } },
    async (cluster) => {
      const { live } = cluster;
      for (let i = 0; i < 5; i++)
        await live.call("POST /v1/tasks", { queue: "q", payload: "x".repeat(10_000) });
      await live.call("POST /v1/admin/placement", { bytesPerSecond: 20_000 });
      const arriving = cluster.createNode();
      arriving.diskUs = 30_000;
      await cluster.add(arriving);
      const events: string[] = [];
      const hasReplica = () => arriving.deps.router.health().shards.length > 0;
      for (let after = 0; after < 20; after += Number(hasReplica())) {
        const { id } = await live.call<{ id: string }>("POST /v1/tasks", {
          queue: "q",
          payload: 0,
        });
        const isRemote = !hasReplica();
        const read = () => arriving.send(`GET /v1/tasks/${id}?consistency=stale`);
        if ((await read()).status !== 200) continue;
        assert.equal((await read()).status, 200);
        if (!isRemote) continue;
        const task = Buffer.alloc(16);
        parseTaskId(id, task);
        const { stop } = arriving.deps.live.listen({
          tenant: "default",
          task,
          queue: null,
          allowed: null,
          after: null,
          isReady: () => true,
          send: ({ kind }) => events.push(kind),
        });
        const reread = async () => {
          for (let i = 0; i < 25; i++) {
            await cluster.sleep(20);
            assert.equal((await read()).status, 200);
          }
        };
        reread().then(stop, (error: unknown) => cluster.fail(error));
        await cluster.sleep(40);
      }
      await cluster.sleep(1_000);
      assert.deepEqual([...new Set(events)], ["task"]);
    },
  ));
