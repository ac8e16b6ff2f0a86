/** R20 of the catalogue of process faults: a disk that syncs slowly. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { program, requires } from "../../prerequisites.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { Ledger } from "./ledger.ts";
import { SlowDisks } from "./slow-disk.ts";

const slowMs = 2_000;
const needsCompiler = requires(program("cc"));
const disks = needsCompiler.skip ? null : SlowDisks.build();
let cluster: Cluster | null = null;

afterEach(async () => {
  await cluster?.stop();
  cluster = null;
});

after(() => disks?.remove());

async function start(of: SlowDisks): Promise<Cluster> {
  cluster = await Cluster.start({ envOf: (id) => of.env(id) });
  return cluster;
}

test(
  "R20: a leader with a slow disk transfers its leadership, and does not get it back",
  needsCompiler,
  async (t) => {
    assert.ok(disks);
    const testCluster = await start(disks);
    const ledger = new Ledger(testCluster, 200);
    ledger.start();
    await ledger.progress();
    const leader = await testCluster.leader();
    const others = await testCluster.followers();
    ledger.longestGapMs = 0;
    const fromMs = performance.now();
    disks.slow(leader, slowMs);
    await testCluster.until(
      "another node leads",
      async () => {
        for (const node of others) if ((await node.groups())[0]?.isLeader) return true;
        return null;
      },
      10_000,
    );
    const tookMs = performance.now() - fromMs;
    const term = await testCluster.term();
    await ledger.progress(300);
    t.diagnostic(
      `handed over after ${Math.round(tookMs)} ms, no create for ${Math.round(ledger.longestGapMs)} ms`,
    );
    assert.match(leader.log, /transferring leadership: a local disk write has stalled/);
    assert.equal(await testCluster.term(), term, "there is no other election");
    assert.ok(ledger.longestGapMs < 5_000, `writes were interrupted for ${ledger.longestGapMs} ms`);
    disks.slow(leader, 0);
    await ledger.verify();
  },
);

test("R20: a follower with a slow disk delays no client", needsCompiler, async (t) => {
  assert.ok(disks);
  const testCluster = await start(disks);
  const leader = await testCluster.leader();
  const [follower] = await testCluster.followers();
  assert.ok(follower);
  const term = await testCluster.term();
  await slowest(leader);
  const before = await slowest(leader);
  disks.slow(follower, slowMs);
  const during = await slowest(leader);
  t.diagnostic(`99 % of the creates took ${before} ms at most, then ${during} ms`);
  // a fifth, plus the random delays of two busy cores; far less than the disk's delay
  assert.ok(during < 1.2 * before + 200, `${before} ms, then ${during} ms`);
  assert.equal(await testCluster.term(), term);
});

/** 99th percentile of the duration of a create, ms. */
async function slowest(leader: ClusterNode): Promise<number> {
  const took: number[] = [];
  const lane = async () => {
    for (let i = 0; i < 100; i++) {
      const sinceMs = performance.now();
      const response = await fetch(`${leader.url}/v1/tasks`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ queue: "slow", payload: i }),
      });
      assert.equal(response.status, 202, await response.text());
      took.push(performance.now() - sinceMs);
    }
  };
  await Promise.all(Array.from({ length: 8 }, lane));
  took.sort((a, b) => a - b);
  return Math.round(took[Math.floor(took.length * 0.99)] as number);
}
