/**
 * Performs a rolling upgrade under load, to a release with a further feature level
 * (next-release.mjs). While the level is held back, a node is rolled back and another one rejoins.
 */

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { newestFeatureLevel } from "../../../src/common/base/feature-level.ts";
import type { Env } from "../process.ts";
import { votersAre } from "./admin.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { SdkLoad } from "./sdk-load.ts";

const nextRelease: Env = {
  NODE_OPTIONS: `--import=${new URL("next-release.mjs", import.meta.url)}`,
};
const isHeld: Env = { ...nextRelease, QUORUMQ_FEATURE_LEVEL_MAX: String(newestFeatureLevel) };

let cluster: Cluster | null = null;

afterEach(() => cluster?.stop());

/** Stops a node gracefully and starts it with the given release; by default with this one. */
async function replace(node: ClusterNode, env: Env = {}): Promise<void> {
  assert.equal(await node.end("SIGTERM"), 0);
  await node.start(env);
}

/** The feature level of all shards, as each node reports it. */
async function levels(nodes: readonly ClusterNode[]): Promise<readonly number[]> {
  const groups = await Promise.all(nodes.map((node) => node.groups()));
  return [...new Set(groups.flat().map(({ featureLevel }) => featureLevel))];
}

function repairClock({ url }: ClusterNode): Promise<Response> {
  return fetch(`${url}/v1/admin/clock/repair`, { method: "POST" });
}

test("R5: under load the cluster is upgraded, downgraded and upgraded again; nothing is lost or duplicated", async (t) => {
  cluster = await Cluster.start({ shards: 2 });
  const { nodes } = cluster;
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  const load = new SdkLoad(cluster);
  await load.start();
  for (const node of nodes) {
    await load.progress();
    await replace(node, node === n3 ? isHeld : nextRelease);
  }
  await load.progress();
  assert.deepEqual(await levels(nodes), [newestFeatureLevel], "the feature level is held back");
  assert.match(await (await repairClock(n1)).text(), /"code":"upgrading"/);

  await replace(n2);
  await load.progress();
  await replace(n2, nextRelease);

  await n3.kill();
  n3.wipe();
  await n3.start({ ...isHeld, QUORUMQ_REJOIN: "true" });
  await votersAre(cluster, n3, ["n1", "n2", "n3"]);
  assert.deepEqual(await levels(nodes), [newestFeatureLevel], "a rejoining node holds it back");

  await replace(n3, nextRelease);
  await cluster.until("the feature level is raised", async () =>
    (await levels(nodes)).join() === String(newestFeatureLevel + 1) ? true : null,
  );
  await cluster.until("the new level is usable", async () => (await repairClock(n1)).ok || null);
  await load.progress();

  assert.equal(await n1.end("SIGTERM"), 0);
  await n1.launch();
  assert.equal((await n1.server?.ended)?.code, 78, "the previous release refuses the store");
  await n1.start(nextRelease);
  await load.progress();
  await load.verify();

  const late = await cluster.prepare("n4", { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
  await late.launch();
  const refusal = await fetch(`${n1.url}/v1/admin/members`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ id: late.id, raft: `127.0.0.1:${late.raftPort}` }),
  });
  assert.equal(refusal.status, 400);
  assert.match(await refusal.text(), /n4 runs an older release/);
  t.diagnostic(`${load.created.size} tasks, slowest call ${Math.round(load.slowestMs)} ms`);
});
