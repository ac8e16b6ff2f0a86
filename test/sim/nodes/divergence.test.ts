/** Nodes return with a history that differs from their cluster's. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { present } from "../../../src/common/base/assert.ts";
import { toShardId } from "../../../src/common/base/brand.ts";
import { readDivergence } from "../../../src/engine/storage/divergence-file.ts";
import { readReplicaRecord, recordedIdentities } from "../../../src/engine/storage/replica-file.ts";
import { exitCodeOf, exitCodes } from "../../../src/server/config/exit-code.ts";
import type { RecoveryReport } from "../../../src/server/features/placement/recovery-report.ts";
import { createMemoryFiles } from "../memory-files.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";
import {
  attempt,
  copyTree,
  partition,
  recoverRoute,
  replicasOn,
  shardOf,
  until,
  untilWhole,
} from "./recovery-checks.ts";

const setup = { nodes: 3, settings: { "storage.numShards": 2, replicas: 3, rejoin: true } };
type Nodes = [ClusterNode, ClusterNode, ClusterNode];

/** Creates tasks in every shard. */
async function create(cluster: NodeCluster, via: ClusterNode, tag: string): Promise<string[]> {
  const ids: string[] = [];
  for (let i = 0; i < 8; i++) {
    const body = { queue: "q", payload: `payload-${tag}`, idempotencyKey: tag + i };
    const send = () => attempt<{ id: string }>(cluster, via, ["POST /v1/tasks", body]);
    ids.push((await until(cluster, "a create", send)).id);
  }
  return ids;
}

async function countStored(via: ClusterNode, ids: readonly string[]): Promise<number> {
  const responses = await Promise.all(ids.map((id) => via.send(`GET /v1/tasks/${id}`)));
  return responses.filter(({ status }) => status === 200).length;
}

async function recover(cluster: NodeCluster, via: ClusterNode): Promise<void> {
  await cluster.sleep(4_000);
  const { shards } = await via.call<RecoveryReport>(recoverRoute, { acceptLoss: true });
  assert.equal(shards.filter(({ state }) => state === "recovered").length, 2);
}

async function problemsOf(via: ClusterNode): Promise<string> {
  return (await via.call<{ problems: string[] }>("GET /v1/admin/overview")).problems.join("\n");
}

test("the writes of a former majority are set aside, and reported until they are deleted", () =>
  NodeCluster.run(setup, async (cluster) => {
    const [n1, n2, n3] = cluster.nodes as Nodes;
    for (const node of [n1, n2]) node.kill();
    await recover(cluster, n3);
    const kept = await create(cluster, n3, "kept");
    n3.kill();
    await Promise.all([n1.start(), n2.start()]);
    await create(cluster, n1, "lost");
    await n3.start();
    await cluster.sleep(2_000);
    await untilWhole(cluster, n3, 3);
    assert.equal(await countStored(n1, kept), 8);

    n1.kill();
    n1.disk.crash("power");
    await n1.start();
    await cluster.sleep(6_000);
    assert.match(await problemsOf(n3), /node n1: .* \/data\/diverged-1 \(shards 0, 1\)/u);
    assert.match(await problemsOf(n3), /^node n1: .* shard 1 from \S+ to entry \d+ of term \d+/mu);
    for (const { disk } of [n1, n2]) createMemoryFiles(disk).removeSync("/data/diverged-1");
    await cluster.sleep(6_000);
    assert.doesNotMatch(await problemsOf(n3), /diverged/u);
  }));

test("a diverged replica records the source's last write, even one not known to be committed", () =>
  NodeCluster.run(setup, async (cluster) => {
    const [n1, n2, n3] = cluster.nodes as Nodes;
    const kept = await create(cluster, n1, "kept");
    for (const node of [n1, n2]) node.kill();
    await recover(cluster, n3);
    await create(cluster, n3, "later");
    type Task = { createdAt: string };
    const keptMs: number[] = [];
    for (const id of kept) {
      if ((await countStored(n3, [id])) === 0) continue;
      keptMs.push(Date.parse((await n3.call<Task>(`GET /v1/tasks/${id}`)).createdAt));
    }
    n3.kill();
    await Promise.all([n1.start(), n2.start()]);
    const [lost] = await create(cluster, n1, "lost");
    const lostMs = Date.parse((await n1.call<Task>(`GET /v1/tasks/${lost}`)).createdAt);
    await n3.start();
    await cluster.sleep(2_000);
    await untilWhole(cluster, n3, 3);
    const found = [0, 1].map((shard) =>
      present(readDivergence(createMemoryFiles(n1.disk), `/data/diverged-1/shard-${shard}`), "it"),
    );
    assert.ok(found.every(({ lostAfterMs, isExact }) => isExact && lostAfterMs < lostMs));
    assert.ok(Math.max(...found.map(({ lostAfterMs }) => lostAfterMs)) >= Math.max(...keptMs));
  }));

test("a replica that has nothing more than the recovered shard is deleted without a warning", () =>
  NodeCluster.run(setup, async (cluster) => {
    const [n1, n2, n3] = cluster.nodes as Nodes;
    await create(cluster, n1, "kept");
    await cluster.sleep(500);
    for (const node of [n1, n2]) node.kill();
    await recover(cluster, n3);
    await Promise.all([n1.start(), n2.start()]);
    await untilWhole(cluster, n3, 3);
    assert.ok(!cluster.nodes.some(({ disk }) => disk.find("/data/diverged-1")));
  }));

for (const rejoin of [true, false]) {
  const outcome = rejoin ? "joins again" : "is told to rejoin";
  test(`the later of two recoveries wins, and a new store of the losing side ${outcome}`, () =>
    NodeCluster.run(setup, async (cluster) => {
      const [n1, n2, n3] = cluster.nodes as Nodes;
      for (const node of [n1, n2]) node.kill();
      await recover(cluster, n3);
      n1.wipe();
      await n1.start();
      await until(cluster, "n1 has joined", () => !!n1.disk.find("/data/shard-0"));
      const lost = await create(cluster, n3, "lost");
      if (!rejoin) {
        n1.kill();
        await n1.start({ rejoin });
      }

      partition(cluster, [n2]);
      await n2.start();
      await recover(cluster, n2);
      const kept = await create(cluster, n2, "kept");
      cluster.net.healAll();
      await cluster.sleep(6_000);
      if (!rejoin) {
        assert.match(await problemsOf(n2), /node n1 runs, .* restart it with --rejoin/u);
        n1.kill();
        await n1.start();
      }
      await untilWhole(cluster, n2, 3);
      assert.deepEqual([await countStored(n1, kept), await countStored(n1, lost)], [8, 0]);
      await cluster.sleep(6_000);
      const problems = await problemsOf(n2);
      assert.match(problems, /node n3: .* \/data\/diverged-1 \(shards 0, 1\)/u);
      assert.doesNotMatch(problems, /--rejoin|no response/u);
    }));
}

test("a node that starts from an old copy of its directory exits as for a bad store, and then rejoins", () =>
  NodeCluster.run(setup, async (cluster) => {
    const [n1, , n3] = cluster.nodes as Nodes;
    await n3.stop();
    const current = n3.disk;
    n3.wipe();
    const old = n3.disk;
    copyTree(current, old, "/data");
    n3.disk = current;
    await n3.start();
    await untilWhole(cluster, n1, 3);
    const ids = await create(cluster, n1, "later");
    await cluster.sleep(500);
    n3.kill();

    const errors: unknown[] = [];
    n3.onError = (error) => void errors.push(error);
    n3.disk = old;
    await n3.start();
    await until(cluster, "n3 exits", () => errors.length > 0);
    n3.kill();
    assert.match(String(errors[0]), /this store is older than what it acknowledged/u);
    assert.equal(exitCodeOf(errors[0]), exitCodes.storage);

    await n3.start();
    assert.ok(old.find("/data/aside-1/shard-0"));
    await until(cluster, "n3 is ready", () => attempt(cluster, n3, ["GET /readyz"]));
    await untilWhole(cluster, n1, 3);
    assert.equal(await countStored(n3, ids), 8);
  }));

function recordOfShard1({ disk }: ClusterNode) {
  const files = createMemoryFiles(disk);
  const identity = present(recordedIdentities(files, "/data").get("replica-1"), "a record");
  return readReplicaRecord(files, "/data", identity, toShardId(1));
}

/** One voter of shard 1 recovers both shards. The other two then recover only shard 0, and win. */
async function loseRecoveryOfShard1(
  cluster: NodeCluster,
  whileApart?: (loser: ClusterNode, winner: ClusterNode) => Promise<void>,
) {
  const [first = [], second = []] = (await cluster.live.placement()).shards.map(({ voters }) =>
    voters.map((id) => cluster.node(id)),
  );
  const [loser, winner] = first.filter((node) => second.includes(node)) as Nodes;
  const absent = present(
    first.find((node) => !second.includes(node)),
    "a voter of shard 0 only",
  );
  const kept = await create(cluster, winner, "kept");
  await cluster.sleep(500);
  const replica = present(
    replicasOn(loser).find(({ id }) => id === 1),
    "a replica",
  );
  const { term, commitIndex: commit } = replica.group.status();
  absent.kill();
  partition(cluster, [loser]);
  await recover(cluster, loser);
  await create(cluster, loser, "lost");
  await winner.call(recoverRoute, { acceptLoss: true, shards: [0] });
  await whileApart?.(loser, winner);
  cluster.net.healAll();
  await cluster.sleep(6_000);
  await untilWhole(cluster, winner, 3);
  return { loser, winner, kept, promised: { term, commit } };
}

const fourNodes = { ...setup, nodes: 4 };

test("a shard that only the loser recovered continues with its group, and the loser keeps its promises", () =>
  NodeCluster.run(fourNodes, async (cluster) => {
    const { loser, kept, promised } = await loseRecoveryOfShard1(cluster);
    const { incarnation, tombstone } = recordOfShard1(loser);
    const { term, last } = present(tombstone, "a tombstone");
    assert.deepEqual([incarnation, term, last.term], [0, promised.term, promised.term]);
    assert.ok(last.index >= promised.commit);
    assert.ok(loser.disk.find("/data/diverged-1/shard-1"));
    assert.equal(await countStored(loser, kept), 8);
  }));

/** Returns the tokens of a task of shard 1, and of elections and resources, which are in both shards. */
async function grantTokens(cluster: NodeCluster, via: ClusterNode, tag: string) {
  type Grant = { token: string; isHolder?: boolean; resources?: Grant[] };
  const names = ["a", "b", "c", "d", "e", "f"];
  const elections = names.map((election) => ({ election, candidate: "c", ttlSeconds: 10 }));
  const members = names.map((group) => ({ group, member: "m", ttlSeconds: 10, resources: ["r"] }));
  const held = await until(cluster, "all are held", async () => {
    type Grants = { elections: Grant[]; members: Grant[] };
    const terms = await attempt<Grants>(cluster, via, [
      "POST /v1/elections/campaign",
      { elections },
    ]);
    const owners = await attempt<Grants>(cluster, via, ["POST /v1/owners/renew", { members }]);
    const grants = [
      ...(terms?.elections.filter(({ isHolder }) => isHolder) ?? []),
      ...(owners?.members.flatMap(({ resources = [] }) => resources) ?? []),
    ];
    return grants.length === 2 * names.length && grants;
  });
  await create(cluster, via, tag);
  type Claimed = { tasks: { id: string; leaseToken: string }[] };
  const lease = await until(cluster, "a task of shard 1", async () => {
    const body = { queues: ["q"], count: 100, leaseSeconds: 3_600 };
    const claimed = await attempt<Claimed>(cluster, via, ["POST /v1/tasks/claim/bulk", body]);
    return claimed?.tasks.find(({ id }) => shardOf(cluster, id) === 1) ?? null;
  });
  return [lease.leaseToken, ...held.map(({ token }) => token)].map(Number);
}

test("a shard that only the loser recovered exceeds the loser's tokens, and does so once", () =>
  NodeCluster.run(fourNodes, async (cluster) => {
    let lost: number[] = [];
    const { loser, winner } = await loseRecoveryOfShard1(cluster, async (...sides) => {
      const apart = sides.map((side) => grantTokens(cluster, side, side.id));
      [lost = []] = await Promise.all(apart);
    });
    const tokens = await grantTokens(cluster, winner, "together");
    assert.deepEqual(
      tokens.filter((token, i) => token <= present(lost[i], "a token")),
      [],
    );
    await loser.stop();
    await loser.start();
    await cluster.sleep(3_000);
    assert.deepEqual((await grantTokens(cluster, winner, "again")).slice(1), tokens.slice(1));
  }));

test("a rollback is also detected in a replica that has caught up with a dropped one", () =>
  NodeCluster.run(fourNodes, async (cluster) => {
    const { loser, winner } = await loseRecoveryOfShard1(cluster);
    await loser.stop();
    const old = cluster.createNode().disk;
    cluster.nodes.pop();
    copyTree(loser.disk, old, "/data");
    await loser.start();
    await untilWhole(cluster, winner, 3);
    await create(cluster, winner, "later");
    await cluster.sleep(500);
    loser.kill();

    const errors: unknown[] = [];
    loser.onError = (error) => void errors.push(error);
    createMemoryFiles(loser.disk).removeSync("/data/shard-1");
    copyTree(old, loser.disk, "/data/shard-1");
    await loser.start();
    await until(cluster, "it exits", () => errors.length > 0);
    assert.match(String(errors[0]), /shard 1: this store is older than what it acknowledged/u);
  }));

test("a first voter that crashes while it rewrites its store finishes that before it serves", () =>
  NodeCluster.run(setup, async (cluster) => {
    const [n1, n2, n3] = cluster.nodes as Nodes;
    const kept = await create(cluster, n3, "kept");
    await cluster.sleep(500);
    for (const node of [n1, n2]) node.kill();
    await cluster.sleep(4_000);
    await n3.call(recoverRoute, {});
    n3.diskUs = 20_000;
    void n3.send(recoverRoute, { acceptLoss: true });
    while (!n3.disk.find("/data/replica-1") || !recordOfShard1(n3).isUnfinished)
      await cluster.sleep(1);
    n3.kill();
    await n3.start();
    await create(cluster, n3, "later");
    assert.equal(await countStored(n3, kept), 8);
  }));

const fiveNodes = { nodes: 5, settings: { ...setup.settings, "placement.repairSeconds": 5 } };

async function votersOfShard1(cluster: NodeCluster, via = cluster.live): Promise<Nodes> {
  const { voters = [] } = (await via.placement()).shards[1] ?? {};
  return voters.map((id) => cluster.node(id)) as Nodes;
}

test("replicas that return after the loss of a recovered shard are kept, and are its next source", () =>
  NodeCluster.run(fiveNodes, async (cluster) => {
    const [first, returning, gone] = await votersOfShard1(cluster);
    const kept = await create(cluster, first, "kept");
    await first.call("POST /v1/admin/placement", { paused: true });
    await cluster.sleep(500);
    for (const node of [returning, gone]) node.kill();
    await cluster.sleep(4_000);
    await first.call(recoverRoute, { acceptLoss: true });
    first.kill();
    await returning.start();
    await cluster.sleep(8_000);
    const { shards } = await returning.call<RecoveryReport>(recoverRoute, { acceptLoss: true });
    assert.deepEqual(
      shards.map(({ shard, state, node }) => [shard, state, node]),
      [[1, "recovered", returning.id]],
    );
    assert.equal(await countStored(returning, kept), 8);
  }));

test("a shard keeps the voters that it got by moves which a recovery of shard 0 has lost", () =>
  NodeCluster.run(fiveNodes, async (cluster) => {
    const [winner, drained, staying] = await votersOfShard1(cluster);
    const kept = await create(cluster, winner, "kept");
    await cluster.sleep(500);
    partition(cluster, [winner]);
    await cluster.sleep(4_000);
    await staying.call("POST /v1/admin/placement", { drain: drained.id });
    await until(cluster, "two voters are replaced", async () => {
      const voters = await votersOfShard1(cluster, staying);
      return !voters.includes(winner) && !drained.disk.find("/data/shard-1");
    });
    await winner.call(recoverRoute, { acceptLoss: true, shards: [0] });
    cluster.net.healAll();
    await cluster.sleep(6_000);
    await untilWhole(cluster, winner, 3);
    assert.equal(await countStored(winner, kept), 8);
    const holders = () => cluster.nodes.filter(({ disk }) => disk.find("/data/shard-1"));
    await until(cluster, "the former voters drop their replicas", () => holders().length === 3);
  }));
