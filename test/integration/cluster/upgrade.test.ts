/**
 * Performs a rolling upgrade under load, from the last build without feature levels. While the
 * level is pinned, the nodes are rolled back once and then upgraded for good.
 */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { pathToFileURL } from "node:url";
import { newestFeatureLevel } from "../../../src/base/feature-level.ts";
import { isNightly, requires } from "../../prerequisites.ts";
import { type Env, entry } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { buildEarlier, type EarlierBuild, hasCommit } from "./earlier-build.ts";
import { SdkLoad } from "./sdk-load.ts";

/** The last commit that wrote only the first feature level. */
const lastOfFirstLevel = "8796ddb1dc759501f857f491b2e1944314e356ea";
const needsHistory = requires({
  name: "the full Git history",
  isPresent: hasCommit(lastOfFirstLevel),
});
/** The earlier SDK sends the User-Agent of Node's `fetch`. */
const withOldNames: Env = { QUORUMQ_HTTP_LEGACY_USER_AGENTS: "node,undici" };
const isHeld: Env = { ...withOldNames, QUORUMQ_FEATURE_LEVEL_MAX: "1" };

let earlier: EarlierBuild | null = null;
let cluster: Cluster | null = null;

before(() => {
  if (!needsHistory.skip) earlier = buildEarlier(lastOfFirstLevel);
});
after(() => earlier?.remove());
afterEach(() => cluster?.stop());

/** Stops a node gracefully and starts it with another build. */
async function replace(node: ClusterNode, script: string, env: Env = {}): Promise<void> {
  assert.equal(await node.end("SIGTERM"), 0);
  node.script = script;
  await node.start(env);
}

/**
 * Returns the HTTP client of the earlier build, because servers are upgraded before clients. Its
 * failover is not under test, so failed calls are repeated.
 */
async function earlierHttpClient(cluster: Cluster, script: string): Promise<SdkLoad["http"]> {
  const sdk = await import(new URL("client/index.js", pathToFileURL(script)).href);
  const http = sdk.createClient(
    cluster.nodes.map(({ url }) => url),
    { transport: "http" },
  ).tasks;
  const repeated =
    (name: string) =>
    (...args: unknown[]) =>
      cluster.until<never>(
        `${name} of the earlier SDK`,
        () => http[name](...args).catch(() => null),
        60_000,
      );
  return { enqueue: repeated("enqueue"), getResult: repeated("getResult") };
}

/** The feature level of all shards, as each node reports it. */
async function levels(nodes: readonly ClusterNode[]): Promise<readonly (number | undefined)[]> {
  const groups = await Promise.all(nodes.map((node) => node.groups()));
  return [...new Set(groups.flat().map(({ featureLevel }) => featureLevel))];
}

test(
  "R5: under load the cluster is upgraded, downgraded and upgraded again; nothing is lost or duplicated",
  needsHistory,
  async (t) => {
    assert.ok(earlier);
    const { script } = earlier;
    cluster = await Cluster.start({ shards: 2, script });
    const { nodes } = cluster;
    const load = new SdkLoad(cluster);
    load.http = await earlierHttpClient(cluster, script);
    await load.start();
    for (let round = 0; round < (isNightly ? 5 : 1); round++) {
      for (const node of nodes) {
        await load.progress();
        await replace(node, entry, isHeld);
      }
      await load.progress();
      assert.deepEqual(await levels(nodes), [1], "the feature level is held back");
      for (const node of isNightly ? nodes : nodes.slice(2)) {
        await load.progress();
        await replace(node, script);
      }
    }
    for (const node of nodes) {
      await load.progress();
      await replace(node, entry, withOldNames);
    }
    await cluster.until("the feature level is raised", async () =>
      (await levels(nodes)).join() === String(newestFeatureLevel) ? true : null,
    );
    await load.progress();
    const [node] = nodes;
    assert.ok(node);
    assert.equal(await node.end("SIGTERM"), 0);
    node.script = script;
    await node.launch();
    assert.equal((await node.server?.ended)?.code, 78, "the earlier build rejects the store");
    node.script = entry;
    await node.start(withOldNames);
    await load.progress();
    await load.verify();
    const late = await cluster.prepare("n4", { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
    late.script = script;
    await late.launch();
    const refusal = await fetch(`${node.url}/v1/admin/members`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ id: late.id, raft: `127.0.0.1:${late.raftPort}` }),
    });
    assert.equal(refusal.status, 400);
    assert.match(await refusal.text(), /n4 runs an older release/);
    t.diagnostic(`${load.created.size} tasks, slowest call ${Math.round(load.slowestMs)} ms`);
  },
);
