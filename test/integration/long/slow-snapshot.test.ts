/**
 * R19 of the catalogue of process faults: a large snapshot is sent to a follower over a slow link.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { afterEach, test } from "node:test";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { Ledger } from "../cluster/ledger.ts";
import { directions } from "../fault-proxy.ts";

const payloadBytes = 60_000;
/** Small, because the proxies run in this process: while it handles a batch, the leader hears no follower. */
const tasksPerBatch = 5;
const tasksCount = 3_400;
/** Speed of each connection. Control and append messages have their own connections. */
const bitsPerSecond = 10_000_000;
let cluster: Cluster;

afterEach(() => cluster.stop());

async function fill(node: ClusterNode): Promise<void> {
  for (let made = 0; made < tasksCount;) {
    const tasks = Array.from({ length: tasksPerBatch }, () => ({
      queue: "bulk",
      // random data, which a store cannot compress
      payload: randomBytes((payloadBytes * 3) / 4).toString("base64"),
    }));
    const response = await fetch(`${node.url}/v1/tasks/bulk`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ tasks }),
    });
    const text = await response.text();
    assert.ok(response.ok, text);
    const { results } = JSON.parse(text) as { readonly results: readonly object[] };
    // A busy node rejects some of them.
    made += results.filter((result) => "task" in result).length;
  }
}

interface Follower {
  readonly id: string;
  readonly lastContactMs: number;
}

/** Time since the leader heard from a follower, ms. */
async function contactMs(leader: ClusterNode, id: string): Promise<number | null> {
  const response = await fetch(`${leader.url}/v1/raft/status`);
  const { groups } = (await response.json()) as {
    readonly groups: readonly { readonly followers: readonly Follower[] }[];
  };
  return groups[0]?.followers.find((follower) => follower.id === id)?.lastContactMs ?? null;
}

test("R19: 200 MB are sent over a 10 Mbit/s link without an election", async (t) => {
  cluster = await Cluster.start({ proxies: true });
  const ledger = new Ledger(cluster, 200);
  ledger.start(2, 2);
  await ledger.progress(20);
  const leader = await cluster.leader();
  const [follower] = await cluster.followers();
  assert.ok(follower);
  await follower.kill();
  await fill(leader);
  const term = await cluster.term();
  for (const [name, proxy] of cluster.proxies) {
    if (name.endsWith(`>${follower.id}`)) proxy.setLine({ bitsPerSecond }, "target");
    if (name.startsWith(`${follower.id}>`)) proxy.setLine({ bitsPerSecond }, "dialer");
  }
  const fromMs = performance.now();
  await follower.launch();
  const gaps: number[] = [];
  const { commitIndex } = (await leader.groups())[0] ?? { commitIndex: 0 };
  await cluster.until(
    "the follower has the whole state",
    async () => {
      const groups = await follower.groups().catch(() => []);
      const gap = groups.length > 0 ? await contactMs(leader, follower.id) : null;
      if (gap !== null) gaps.push(gap);
      return (groups[0]?.appliedIndex ?? 0) >= commitIndex ? true : null;
    },
    600_000,
  );
  const seconds = Math.round((performance.now() - fromMs) / 1_000);
  gaps.sort((a, b) => a - b);
  const at = (share: number) => gaps[Math.floor((gaps.length - 1) * share)] ?? 0;
  t.diagnostic(
    `${seconds} s; heartbeat gaps of ${gaps.length}: ${at(0.5)} ms (median), ${at(0.99)} ms (99 %), ${at(0.999)} ms (99.9 %)`,
  );
  const bytes = cluster.proxies.get(`${leader.id}>${follower.id}`)?.passed("target") ?? 0;
  assert.match(follower.log, /receiving a snapshot from the leader/);
  assert.ok(gaps.length > 100);
  // The target is 200 ms for 99.9 % on a quiet machine; an election starts after 300 ms of silence.
  assert.ok(at(0.99) < 300, `${at(0.99)} ms`);
  assert.equal(await cluster.term(), term, "there is no election");
  assert.ok(bytes > tasksCount * payloadBytes * 0.9, `${bytes} bytes passed`);
  for (const proxy of cluster.proxies.values()) proxy.setLine({}, ...directions);
  await ledger.verify();
});
