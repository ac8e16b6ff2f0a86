/** R17 of the catalogue of process faults: transfers of leadership, including impossible ones. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { isNightly } from "../../prerequisites.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { Ledger } from "./ledger.ts";
import { healAll, part } from "./network.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

function transfer(via: ClusterNode, to: string): Promise<Response> {
  return fetch(`${via.url}/v1/admin/leader/transfer`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ to }),
  });
}

async function begin(proxies = false): Promise<Ledger> {
  cluster = await Cluster.start({ proxies });
  const ledger = new Ledger(cluster, 200);
  ledger.start();
  await ledger.progress();
  return ledger;
}

test("R17: leadership is transferred to each node in turn under load, and writes hardly pause", async (t) => {
  const ledger = await begin();
  const gaps: number[] = [];
  for (let i = 0; i < (isNightly ? 100 : 6); i++) {
    const to = cluster.nodes[i % 3]?.id ?? "";
    ledger.longestGapMs = 0;
    const reply = await transfer(cluster.nodes[(i + 1) % 3] as ClusterNode, to);
    assert.equal(reply.status, 200, await reply.text());
    assert.equal((await cluster.leader()).id, to);
    await ledger.progress(50);
    gaps.push(ledger.longestGapMs);
  }
  gaps.sort((a, b) => a - b);
  const at = (share: number) => Math.round(gaps[Math.floor((gaps.length - 1) * share)] as number);
  t.diagnostic(`no create for ${at(0.5)} ms (median), ${at(0.99)} ms (99 %), ${at(1)} ms (worst)`);
  // The target is 250 ms for 99 % on a quiet machine; an election instead takes 300 ms and more.
  assert.ok(at(0.5) < 250, `median ${at(0.5)} ms`);
  assert.ok(at(0.99) < 1_000, `99 % ${at(0.99)} ms`);
  await ledger.verify();
});

/**
 * Requests a transfer to a node that cannot take over. The response must say so, and that the
 * leader is unchanged.
 * @returns the time without an acknowledged create, and the response time
 */
async function failedTransfer(ledger: Ledger, via: ClusterNode, to: ClusterNode, says: RegExp) {
  const leader = await cluster.leader();
  const term = await cluster.term();
  ledger.longestGapMs = 0;
  const startMs = performance.now();
  const reply = transfer(via, to.id).then(async (response) => {
    const { error, code } = (await response.json()) as { error: string; code: string };
    return { status: response.status, error, code, ms: Math.round(performance.now() - startMs) };
  });
  await ledger.progress(100);
  const outcome = await reply;
  assert.match(outcome.error, says);
  assert.match(outcome.error, new RegExp(`${leader.id} (still )?leads shard 0`));
  assert.equal((await cluster.leader()).id, leader.id);
  assert.equal(await cluster.term(), term);
  return { ...outcome, gapMs: Math.round(ledger.longestGapMs) };
}

test("R17: every node rejects a transfer to a dead node immediately, and writes continue", async (t) => {
  const ledger = await begin();
  const [follower, other] = await cluster.followers();
  assert.ok(follower && other);
  await follower.kill();
  await ledger.progress(50);
  for (const via of [await cluster.leader(), other]) {
    const { status, code, ms, gapMs } = await failedTransfer(
      ledger,
      via,
      follower,
      /cannot be reached/,
    );
    t.diagnostic(`responded after ${ms} ms, no create for ${gapMs} ms`);
    assert.deepEqual([status, code], [400, "invalid_argument"]);
    assert.ok(ms < 500, `responded after ${ms} ms`);
    assert.ok(gapMs < 500, `writes were interrupted for ${gapMs} ms`);
  }
  await follower.start();
  await ledger.verify();
});

test("R17: a transfer to a newly partitioned node is aborted after an election timeout, and the leader continues", async (t) => {
  const ledger = await begin(true);
  const leader = await cluster.leader();
  const [follower, other] = await cluster.followers();
  assert.ok(follower && other);
  part(cluster, leader, follower);
  const { status, ms, gapMs } = await failedTransfer(ledger, other, follower, /did not take over/);
  t.diagnostic(`responded after ${ms} ms, no create for ${gapMs} ms`);
  assert.equal(status, 408);
  assert.ok(ms < 5_000, `responded after ${ms} ms`);
  assert.ok(gapMs < 1_500, `writes were interrupted for ${gapMs} ms`);
  healAll(cluster);
  await ledger.verify();
});

test("R17: a transfer to a removed node is rejected immediately", async () => {
  const ledger = await begin();
  const leader = await cluster.leader();
  const [follower] = await cluster.followers();
  assert.ok(follower);
  const gone = await fetch(`${leader.url}/v1/admin/members/${follower.id}?force=true`, {
    method: "DELETE",
  });
  assert.equal(gone.status, 200, await gone.text());
  await follower.kill();
  const reply = await transfer(leader, follower.id);
  assert.equal(reply.status, 404, await reply.text());
  assert.equal((await cluster.leader()).id, leader.id);
  await ledger.progress(50);
  await ledger.verify();
});
