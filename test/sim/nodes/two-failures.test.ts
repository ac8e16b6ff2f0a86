/** Five nodes with twelve shards and three replicas lose any two nodes at once. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { parseTaskId, shardOfTask } from "../../../src/common/base/task/id.ts";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import { iterations } from "../../prerequisites.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";

const shardCount = 12;
const settings = { "storage.numShards": shardCount, replicas: 3, "placement.repairSeconds": 5 };
const ids = ["n1", "n2", "n3", "n4", "n5"];
const pairs = ids.flatMap((a, i) => ids.slice(i + 1).map((b) => [a, b]));

/** Creates tasks until every shard has one, and returns their ids by shard. */
async function createInEach(node: ClusterNode): Promise<string[]> {
  const tasks = new Map<number, string>();
  for (let i = 0; tasks.size < shardCount; i++) {
    const body = { queue: "q", payload: i, idempotencyKey: `k${i}` };
    const { id } = await node.call<{ id: string }>("POST /v1/tasks", body);
    const bytes = Buffer.alloc(16);
    parseTaskId(id, bytes);
    tasks.set(shardOfTask(bytes, 0, shardCount), id);
  }
  return Array.from({ length: shardCount }, (_, shard) => tasks.get(shard) as string);
}

// A pair takes three seconds, so CI leaves most of them to the nightly run.
for (const [seed, dead] of pairs.slice(0, iterations(pairs.length)).entries()) {
  test(`without ${dead.join(" and ")}, shards with a majority serve and are repaired, and both can be removed`, () =>
    NodeCluster.run({ nodes: 5, settings, seed }, async (cluster) => {
      const tasks = await createInEach(cluster.live);
      const { shards } = await cluster.live.placement();
      const aliveOf = (voters: readonly string[]) => voters.filter((id) => !dead.includes(id));
      const kept = shards.filter(({ voters }) => 2 * aliveOf(voters).length > voters.length);
      const lost = shards.filter((shard) => !kept.includes(shard)).map(({ shard }) => shard);
      assert.ok(!lost.includes(0));
      for (const id of dead) cluster.node(id).kill();

      const keptOf = (now: PlacementReport) => now.shards.filter((s) => !lost.includes(s.shard));
      const killedUs = cluster.time.nowUs;
      /** The time of each shard's last write. Only an election or a transfer may delay the next. */
      const writtenUs = new Map(kept.map(({ shard }) => [shard, killedUs]));
      let isRepaired = false;
      const write = async (shard: number) => {
        for (let payload = 0; !isRepaired; payload++) {
          const { status } = await cluster.live.send(`POST /v1/tasks/${tasks[shard]}/update`, {
            payload,
          });
          const pauseMs = (cluster.time.nowUs - (writtenUs.get(shard) ?? 0)) / 1000;
          assert.ok(pauseMs < 6_000, `shard ${shard} does not serve: ${status}`);
          if (status === 200) writtenUs.set(shard, cluster.time.nowUs);
          await cluster.sleep(500);
        }
      };
      const repair = async () => {
        await cluster.untilPlacement("the repairs finish", (now) => {
          const isWhole = keptOf(now).every(
            ({ voters }) => voters.length === 3 && aliveOf(voters).length === 3,
          );
          return isWhole && now.moves.length === 0;
        });
        isRepaired = true;
      };
      await Promise.all([repair(), ...kept.map(({ shard }) => write(shard))]);

      for (const id of dead) await cluster.live.call(`DELETE /v1/admin/members/${id}`);
      const left = (await cluster.live.placement()).nodes.filter(({ id }) => dead.includes(id));
      assert.deepEqual(
        left.map(({ awaitedBy }) => awaitedBy),
        lost.length > 0 ? [lost, lost] : [],
      );

      // The removal has discarded nothing: a node that returns restores the majorities, and leaves.
      const returning = cluster.node(dead[1] as string);
      if (lost.length > 0) await returning.start();
      await cluster.untilPlacement("both nodes leave", ({ nodes }) => nodes.length === 3);
      returning.kill();
      await cluster.untilSettled();
      for (const id of tasks) await cluster.live.call(`GET /v1/tasks/${id}`);
    }));
}
