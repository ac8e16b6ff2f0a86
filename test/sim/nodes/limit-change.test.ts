/** A limit changes while one of its shards is unavailable. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../src/common/base/constants/index.ts";
import { homeShardOfKey } from "../../../src/common/base/task/home-shard.ts";
import { homeOfLimit } from "../../../src/server/features/limits/limiter.ts";
import { NodeCluster } from "./node-cluster.ts";

interface Claimed {
  readonly tasks?: readonly { readonly fairnessKey: string }[];
}

const shardCount = 3;
const settings = { "storage.numShards": shardCount, replicas: 1 };

test("the available shards share the permits that an unavailable one cannot hold", () =>
  NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
    const { shards } = await cluster.untilSettled();
    const node = cluster.node(shards[0]?.leader ?? "");
    const lost = shards.find(({ leader }) => leader !== node.id);
    assert.ok(lost?.leader);
    const [name, unused] = [..."abcdefgh"].filter(
      (one) => homeOfLimit("default", one, shardCount) !== lost.shard,
    );
    const setLimit = `PUT /v1/limits/${name}`;
    await node.call(setLimit, { concurrency: 6 });
    await node.call("PUT /v1/queues/q", { limits: [name] });
    // Each shard gets two permits.
    await cluster.sleep(1_000);
    cluster.node(lost.leader).kill();
    await cluster.sleep(3_000);
    const claimAll = async (queue: string) => {
      for (let payload = 0; payload < 12; payload++)
        await node.call("POST /v1/tasks", { queue, payload });
      for (let claimed = 0; ; claimed++) {
        const claim = { queues: [queue], waitSeconds: 1, leaseSeconds: 600 };
        if ((await node.send("POST /v1/tasks/claim", claim)).status !== 200) return claimed;
      }
    };

    await node.call(setLimit, { concurrency: 9 });
    assert.equal(await claimAll("q"), 7);

    for (const unsafe of [
      { concurrency: 2 },
      { concurrency: 9, rate: 100 },
      { concurrency: 9, keyConcurrency: 1 },
    ]) {
      const { code, error } = (await node.send(setLimit, unsafe)).body;
      assert.equal(code, "no_leader");
      assert.match(`${error}`, new RegExp(`all permits.*available: ${lost.shard}$`));
    }
    const { concurrency, missingShards } = await node.call(`GET /v1/limits/${name}`);
    assert.deepEqual([concurrency, missingShards], [9, [lost.shard]]);
    const { body } = await node.send("PUT /v1/queues/q", { limits: [name], ordered: true });
    assert.match(`${body["error"]}`, /^ordered: this change checks the tasks of every shard/);
    await node.call(setLimit, { concurrency: 0 });

    // No shard can be using a limit that has no queues yet.
    await node.call(`PUT /v1/limits/${unused}`, { concurrency: 3 });
    await cluster.sleep(constants.allocationLostMs);
    await node.send("PUT /v1/queues/other", { limits: [unused] });
    assert.equal(await claimAll("other"), 3);
  }));

test("an override holds only its own key, and only if that had no concurrency", () =>
  NodeCluster.run({ nodes: 3, settings }, async (cluster) => {
    const { shards } = await cluster.untilSettled();
    const node = cluster.node(shards[0]?.leader ?? "");
    const lost = shards.find(({ leader }) => leader !== node.id);
    assert.ok(lost?.leader);
    const [known, added, other] = [..."abcdefghijkl"].filter(
      (key) => homeShardOfKey(key, shardCount) === 0,
    );
    const name = [..."abcdefgh"].find((one) => homeOfLimit("default", one, shardCount) === 0);
    const override = (key = "") =>
      node.send(`PUT /v1/limits/${name}/keys/${key}`, { concurrency: 2 });
    const claim = async () => {
      const request = { queues: ["q"], count: 10 };
      const { body } = await node.send<Claimed>("POST /v1/tasks/claim/bulk", request);
      return (body.tasks ?? []).map(({ fairnessKey }) => fairnessKey).sort();
    };
    await node.call(`PUT /v1/limits/${name}`, { concurrency: 30 });
    await node.call("PUT /v1/queues/q", { limits: [name] });
    await override(known);
    await cluster.sleep(1_000);
    for (const fairnessKey of [known, added, other])
      await node.call("POST /v1/tasks", { queue: "q", payload: 1, fairnessKey });

    // No recount can end until the shard counts as lost.
    cluster.node(lost.leader).kill();
    const changes = [override(known), override(added)];
    await cluster.sleep(500);
    assert.deepEqual(await claim(), [known, other]);
    await Promise.all(changes);
    await cluster.sleep(2 * constants.allocationLostMs);
    assert.deepEqual(await claim(), [added]);
  }));
