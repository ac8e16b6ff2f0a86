/** Three nodes with one shard each, of which one is down. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { homeShardOfQueue, keyInShard } from "../../../src/common/base/task/home-shard.ts";
import { homeOfLimit } from "../../../src/server/features/limits/limiter.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";

const shards = [0, 1, 2];
const settings = { "storage.numShards": shards.length, replicas: 1 };
const names = [..."abcdefghijkl"];
const nameIn = (shard: number, homeOf = homeShardOfQueue) =>
  names.find((name) => homeOf("default", name, shards.length) === shard);
const singleNameIn = (shard: number) =>
  names
    .map((name) => `single:${name}`)
    .find((name) => homeShardOfQueue("default", name, shards.length) === shard);
const taskIn = (shard: number) => ({
  queue: "q",
  payload: 1,
  idempotencyKey: keyInShard(shard, "k"),
});

type Script = (
  leader: (shard: number) => ClusterNode,
  lose: (shard: number) => Promise<void>,
  cluster: NodeCluster,
) => Promise<void>;

function run(script: Script, routing = "forward"): Promise<void> {
  return NodeCluster.run({ nodes: 3, settings: { ...settings, routing } }, async (cluster) => {
    const placement = await cluster.untilSettled();
    const leader = (shard: number) => cluster.node(placement.shards[shard]?.leader ?? "");
    await script(
      leader,
      (shard) => {
        leader(shard).kill();
        return cluster.sleep(3_000);
      },
      cluster,
    );
  });
}

test("tasks that cannot be redirected together with a leaderless one are forwarded", () =>
  run(async (leader, lose) => {
    await lose(2);
    const create = (...own: number[]) =>
      leader(0).send<{ results: { code?: string }[] }>(
        "POST /v1/tasks/bulk",
        {
          tasks: own.map(taskIn),
        },
        0,
      );
    assert.equal((await create(1)).status, 307);
    assert.equal((await create(2)).status, 503);
    const { results } = (await create(1, 2)).body;
    assert.deepEqual(
      results.map(({ code }) => code),
      [undefined, "no_leader"],
    );
  }, "redirect"));

test("a batch is read without the tasks of the missing shard, but not awaited", () =>
  run(async (leader, lose) => {
    const [node, batchId, lostId] = [leader(0), nameIn(0), nameIn(1)];
    for (const id of [batchId, lostId]) await node.call("POST /v1/batches", { id });
    for (const shard of shards) await node.call("POST /v1/tasks", { ...taskIn(shard), batchId });
    await lose(1);
    const { total, missingShards } = await node.call(`GET /v1/batches/${batchId}`);
    assert.deepEqual([total, missingShards], [2, [1]]);
    const results: unknown[] = [];
    for (let query: string | null = ""; query !== null;) {
      const page: Record<string, unknown> = await node.call(
        `GET /v1/batches/${batchId}/results?limit=1${query}`,
      );
      assert.deepEqual(page["missingShards"], [1]);
      results.push(...(page["results"] as unknown[]));
      query = page["cursor"] === undefined ? null : `&cursor=${page["cursor"]}`;
    }
    assert.equal(results.length, 2);
    for (const path of [`${batchId}?waitSeconds=0`, lostId])
      assert.equal((await node.send(`GET /v1/batches/${path}`)).body["code"], "no_leader");
  }));

test("definitions are read without the overrides in the missing shard", () =>
  run(async (leader, lose) => {
    const node = leader(2);
    const [kept, lost] = [nameIn(0, homeOfLimit), nameIn(1, homeOfLimit)];
    const limits = [kept, lost].map((name) => ({ name, concurrency: 3 }));
    const schedules = names.map((name) => ({ name, cron: "@yearly", payload: 1 }));
    await node.call("POST /v1/definitions", { definitions: [{ queue: "q", limits, schedules }] });
    for (const name of [kept, lost]) await node.call(`PUT /v1/limits/${name}`, { concurrency: 6 });
    await lose(1);
    const { missingShards, ...definition } = await node.call("GET /v1/definitions/q");
    assert.deepEqual(
      [definition["overrides"], missingShards],
      [[`limits.${kept}.concurrency`], [1]],
    );
    assert.deepEqual(await node.call("GET /v1/definitions"), {
      definitions: [definition],
      missingShards,
    });
    await lose(0);
    assert.deepEqual(await node.call("GET /v1/definitions"), {
      definitions: [],
      missingShards: [0],
    });
  }));

const scheduled = (queue: string) => {
  const schedules = names.map((name) => ({ name, cron: "@yearly", payload: 1 }));
  return { mode: "start", definitions: [{ queue, schedules }] };
};

async function countSchedules(node: ClusterNode): Promise<number> {
  return (await node.call<{ schedules: object[] }>("GET /v1/schedules")).schedules.length;
}

test("a node that redirects gives a definition its schedules in the shards of other leaders", () =>
  run(async (leader) => {
    for (const shard of shards) {
      await leader(shard).call("POST /v1/definitions", scheduled("q"));
      assert.equal(await countSchedules(leader(0)), names.length);
      await leader(shard).call("DELETE /v1/definitions/q");
      assert.equal(await countSchedules(leader(0)), 0);
    }
  }, "redirect"));

test("schedules that a definition could not get are reported, and added later", () =>
  run(async (leader, _, cluster) => {
    const [node, lost] = [leader(0), leader(1)];
    const isReported = async () =>
      /unapplied_definition/.test(JSON.stringify((await node.send("GET /v1/health")).body));
    const published = node.send("POST /v1/definitions", scheduled("q"));
    const schedules = () => node.send<{ schedules?: object[] }>("GET /v1/schedules");
    while (!(await schedules()).body.schedules?.length);
    lost.kill();
    await published;
    await cluster.sleep(60_000);
    assert.equal(await isReported(), true);
    await lost.start();
    await cluster.sleep(90_000);
    assert.deepEqual([await countSchedules(node), await isReported()], [names.length, false]);
  }, "redirect"));

test("a declared queue needs only its own shard, and a new one names the shard that may have its tasks", () =>
  run(async (leader, lose) => {
    const [node, known, unknown] = [leader(0), nameIn(2), nameIn(0)];
    await node.call(`POST /v1/queues/${known}/declare`, {});
    await node.call("POST /v1/tasks", { ...taskIn(1), queue: unknown });
    await lose(1);
    await node.call(`POST /v1/queues/${known}/declare`, {});
    await node.call(`POST /v1/queues/${known}/read`, {});
    await node.call(`PUT /v1/queues/${known}`, { singleShard: true, ordered: true });
    await node.call(`POST /v1/queues/${known}/pause`);
    const { code, error } = (await node.send(`POST /v1/queues/${unknown}/declare`, {})).body;
    assert.equal(code, "no_leader");
    assert.match(`${error}`, /^singleShard: .*"single:".* available: 1$/);
  }));

test("a new queue whose name requires its home shard is declared or ordered without the others", () =>
  run(async (leader, lose, cluster) => {
    const [node, lost] = [leader(0), leader(1)];
    const [declared, ordered, away] = [singleNameIn(2), singleNameIn(0), singleNameIn(1)];
    await lose(1);
    await node.call(`POST /v1/queues/${declared}/declare`, {});
    const operations = [{ op: "create", externalId: "first", payload: 1 }];
    await node.call(`POST /v1/queues/${declared}/transactions`, { transactions: [{ operations }] });
    const definitions = [{ queue: ordered, settings: { ordered: true } }];
    await node.call("POST /v1/definitions", { definitions });
    const tasks = [...names, ...names].map((fairnessKey) => ({
      queue: ordered,
      payload: 1,
      fairnessKey,
    }));
    await node.call("POST /v1/tasks/bulk", { tasks });
    const { ready, delayed } = await node.call(`GET /v1/queues/${ordered}/stats`);
    assert.deepEqual([ready, delayed], [names.length, names.length]);
    assert.equal(
      (await node.send(`POST /v1/queues/${away}/declare`, {})).body["code"],
      "no_leader",
    );
    assert.equal(
      (await node.send(`POST /v1/queues/${away}/pause`)).body["code"],
      "unknown_outcome",
    );
    const schedule = { queue: ordered, payload: 1, cron: "@yearly" };
    assert.equal((await node.send("PUT /v1/schedules/s", schedule)).body["field"], "queue");

    await lost.start();
    await cluster.untilSettled();
    await lost.call("POST /v1/tasks", { ...taskIn(1), queue: declared });
    assert.equal((await lost.call(`GET /v1/queues/${declared}/stats`))["ready"], 2);
  }));
