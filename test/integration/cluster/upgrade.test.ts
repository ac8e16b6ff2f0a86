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
import { type Reply, sendUntilServed } from "./requests.ts";
import { SdkLoad } from "./sdk-load.ts";

const nextRelease: Env = {
  NODE_OPTIONS: `--import=${new URL("next-release.mjs", import.meta.url)}`,
};
const isHeld: Env = { ...nextRelease, QUORUMQ_FEATURE_LEVEL_MAX: String(newestFeatureLevel) };

let cluster: Cluster;

afterEach(() => cluster.stop());

/** Stops a node gracefully and starts it with the given release; by default with this one. */
async function replace(node: ClusterNode, env: Env = {}): Promise<void> {
  assert.equal(await node.end("SIGTERM"), 0);
  await node.start(env);
}

/** The feature levels of all shards on all nodes. A node reports 0 while it installs a snapshot. */
function levels(): Promise<readonly number[]> {
  return cluster.until("every node knows its feature levels", async () => {
    const groups = await Promise.all(cluster.nodes.map((node) => node.groups()));
    const found = new Set(groups.flat().map(({ featureLevel }) => featureLevel));
    return found.has(0) ? null : [...found];
  });
}

function repairClock({ url }: ClusterNode): Promise<Reply> {
  return sendUntilServed(`${url}/v1/admin/clock/repair`, {});
}

test("R5: under load the cluster is upgraded, downgraded and upgraded again; nothing is lost or duplicated", async (t) => {
  cluster = await Cluster.start({ shards: 2 });
  const { nodes } = cluster;
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  // This test does not limit the length of an outage, so no lease may depend on it.
  const load = new SdkLoad(cluster, { leaseSeconds: 30 });
  await load.start();
  for (const node of nodes) {
    await load.progress();
    await replace(node, node === n3 ? isHeld : nextRelease);
  }
  await load.progress();
  assert.deepEqual(await levels(), [newestFeatureLevel], "the feature level is held back");
  assert.equal((await repairClock(n1)).body["code"], "upgrading");

  await replace(n2);
  await load.progress();
  await replace(n2, nextRelease);

  assert.equal(await n3.end("SIGTERM"), 0);
  n3.wipe();
  await n3.start({ ...isHeld, QUORUMQ_REJOIN: "true" });
  await votersAre(cluster, n3, ["n1", "n2", "n3"]);
  assert.deepEqual(await levels(), [newestFeatureLevel], "a rejoining node holds it back");

  await replace(n3, nextRelease);
  await cluster.until("the feature level is raised", async () =>
    (await levels()).join() === String(newestFeatureLevel + 1) ? true : null,
  );
  assert.equal((await repairClock(n1)).status, 204, "the new level is usable");
  await load.progress();

  assert.equal(await n1.end("SIGTERM"), 0);
  await n1.launch();
  assert.equal((await n1.server?.ended)?.code, 78, "the previous release refuses the store");
  await n1.start(nextRelease);
  await load.progress();
  await load.verify();

  const late = await cluster.prepare("n4", { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
  await late.launch();
  // The request waits for the node only for a limited time.
  await late.listening();
  const member = { id: late.id, raft: `127.0.0.1:${late.raftPort}` };
  const { status, body } = await sendUntilServed(`${n1.url}/v1/admin/members`, member);
  assert.match(String(body["error"]), /n4 runs an older release/);
  assert.equal(status, 400);
  t.diagnostic(`${load.created.size} tasks, slowest call ${Math.round(load.slowestMs)} ms`);
});
