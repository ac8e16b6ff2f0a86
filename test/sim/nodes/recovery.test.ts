/** Shards that have lost their majority are recovered while the cluster runs. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { homeShardOfQueue } from "../../../src/common/base/task/home-shard.ts";
import type { RecoveryReport } from "../../../src/server/features/placement/recovery-report.ts";
import { isNightly } from "../../prerequisites.ts";
import { Stream } from "../random.ts";
import { type ClusterNode, NodeCluster } from "./node-cluster.ts";
import {
  attempt,
  nowMs,
  partition,
  RecoveryLoad,
  recoverRoute,
  replicasOn,
  shardOf,
  takeBackup,
  until,
  untilWhole,
} from "./recovery-checks.ts";

const settingsOf = (shards: number, replicas: number | "all") => ({
  "storage.numShards": shards,
  replicas,
  "placement.repairSeconds": 5,
});

/** Waits until the survivors agree that their shards without a majority have no leader. */
function untilLost(cluster: NodeCluster, via: ClusterNode, body: object = {}) {
  return until(cluster, "a shard is lost", async () => {
    await cluster.sleep(3_000);
    const report = await attempt<RecoveryReport>(cluster, via, [recoverRoute, body]);
    return report !== null && report.shards.length > 0 && report;
  });
}

/** Returns the nodes that hold a shard, and the others. */
async function holdersOf(cluster: NodeCluster, shard: number) {
  const { voters = [] } = (await cluster.live.placement()).shards[shard] ?? {};
  const others = cluster.nodes.filter(({ id }) => !voters.includes(id));
  return [voters.map((id) => cluster.node(id)), others] as const;
}

for (const fate of ["members", "removed"] as const) {
  test(`a former majority that restarts acknowledges nothing, and discards its replicas: ${fate}`, () =>
    NodeCluster.run({ nodes: 5, settings: settingsOf(3, 3) }, async (cluster) => {
      const [[survivor, ...gone]] = await holdersOf(cluster, 1);
      assert.ok(survivor);
      const refused = await survivor.send(recoverRoute, { shards: [1], acceptLoss: true });
      assert.match(String(refused.body["error"]), /shard 1 has a leader/u);
      const load = new RecoveryLoad(cluster);
      await cluster.sleep(1_000);
      // The majority goes on for a while, so that the survivor lacks acknowledged writes.
      partition(cluster, gone);
      await cluster.sleep(6_000);
      for (const node of gone) node.kill();
      const killedMs = nowMs(cluster);
      cluster.net.healAll();

      const planned = await untilLost(cluster, survivor);
      assert.deepEqual(planned.unreachable, gone.map(({ id }) => id).sort());
      const { state, source, node } = planned.shards.find(({ shard }) => shard === 1) ?? {};
      assert.deepEqual([state, source, node], ["planned", "replica", survivor.id]);
      assert.equal((await survivor.placement()).shards[1]?.leader, "");
      const { shards } = await survivor.call<RecoveryReport>(recoverRoute, { acceptLoss: true });
      assert.deepEqual(
        shards.map((one) => [one.shard, one.state, one.completeUntil]),
        planned.shards.map((one) => [one.shard, "recovered", one.completeUntil]),
      );
      const repeated = await survivor.call<RecoveryReport>(recoverRoute, { acceptLoss: true });
      assert.deepEqual([repeated.shards, repeated.earlier], [[], shards]);
      await untilWhole(cluster, survivor, 3);
      if (fate === "removed")
        for (const { id } of gone) await survivor.call(`DELETE /v1/admin/members/${id}`);

      // They reach each other long before any node that knows of the recovery.
      partition(cluster, gone);
      await Promise.all(gone.map((one) => one.start()));
      const leadsFormerGroup = () =>
        gone.flatMap(replicasOn).some(({ id, leads }) => id === 1 && leads);
      for (let ms = 0; ms < 2_400; ms += 20) {
        assert.ok(!leadsFormerGroup(), "the former majority serves");
        await cluster.sleep(20);
      }
      cluster.net.healAll();
      await cluster.sleep(3_000);
      if (fate === "removed") {
        assert.ok(!gone.some(({ disk }) => disk.find("/data/shard-1")), "they keep their replicas");
        for (const one of gone) one.kill();
      }
      await untilWhole(cluster, survivor, 3);
      assert.ok((await load.verify(survivor, shards, ({ sentMs }) => sentMs < killedMs)) > 0);
    }));
}

test("a node that restarts during a recovery keeps its copies, with or without a dry run", () =>
  NodeCluster.run({ nodes: 4, settings: settingsOf(4, 1) }, async (cluster) => {
    const [via, gone, restarting, other] = cluster.nodes;
    assert.ok(via && gone && restarting && other);
    const order = { allowEmpty: true, acceptLoss: true };
    gone.kill();
    restarting.kill();
    await cluster.sleep(500);
    const unplanned = via.send(recoverRoute, order);
    await cluster.sleep(3_000);
    await restarting.start();
    assert.match(String((await unplanned).body["error"]), /shard 2 has a leader/u);

    await untilLost(cluster, via);
    restarting.kill();
    await cluster.sleep(30_000);
    for (const node of [via, other]) {
      const { body } = await node.send(recoverRoute, order);
      assert.match(String(body["error"]), /n3 has become unreachable, .* shard 2/u);
    }
    await restarting.start();
    await cluster.sleep(3_000);
    const { shards, earlier } = await other.call<RecoveryReport>(recoverRoute, order);
    assert.deepEqual([shards.map(({ shard }) => shard), earlier], [[1], []]);
  }));

for (const source of ["backup", "empty"] as const) {
  const title = source === "backup" ? "from a backup" : "empty";
  test(`a shard without a replica continues ${title}, and no feature waits for what it has lost`, () =>
    NodeCluster.run({ nodes: 3, settings: settingsOf(3, 1) }, async (cluster) => {
      const [[holder], [via]] = await holdersOf(cluster, 1);
      assert.ok(holder && via);
      const names = Array.from({ length: 50 }, (_, i) => `n${i}`);
      const nameIn = (shard: number) =>
        names.find((name) => homeShardOfQueue("default", name, 3) === shard) as string;
      const create = async (queue: string, fields: object = {}) => {
        const ids: string[] = [];
        for (const name of names.slice(0, 9)) {
          const body = { queue, payload: 1, idempotencyKey: queue + name, ...fields };
          ids.push((await via.call<{ id: string }>("POST /v1/tasks", body)).id);
        }
        return ids;
      };
      type Leased = { id: string; leaseToken: string; attempts?: number };
      const claim = async (queue: string, count = 20) => {
        const body = { queues: [queue], count, leaseSeconds: 600, waitSeconds: 1 };
        return (
          (await via.call<{ tasks?: Leased[] }>("POST /v1/tasks/claim/bulk", body)).tasks ?? []
        );
      };
      const drain = (queue: string, count: number) => {
        const done: Leased[] = [];
        return until(cluster, `${count} tasks of ${queue} run`, async () => {
          for (const task of await claim(queue)) {
            const body = { leaseToken: task.leaseToken, state: "completed" };
            await via.call(`POST /v1/tasks/${task.id}/result`, body);
            done.push(task);
          }
          return done.length >= count && done;
        });
      };
      const campaign = async (candidate: string) => {
        const elections = [{ election: nameIn(1), candidate, ttlSeconds: 1 }];
        type Terms = { elections: { isHolder: boolean; token: string }[] };
        const [term] = (await via.call<Terms>("POST /v1/elections/campaign", { elections }))
          .elections;
        return term?.isHolder === true && Number(term.token);
      };

      await via.call("PUT /v1/limits/deleted", { concurrency: 1 });
      const kept = (await create("kept", { maxAttempts: 1 })).filter(
        (id) => shardOf(cluster, id) === 1,
      );
      const leased: Leased[] = [];
      await until(
        cluster,
        "all are leased",
        async () => leased.push(...(await claim("kept"))) === 9,
      );
      takeBackup(cluster, "/backup");

      await via.call("DELETE /v1/limits/deleted");
      for (const name of names.slice(0, 6))
        await via.call(`PUT /v1/limits/${name}`, { concurrency: 1 });
      await via.call("PUT /v1/limits/n0/keys/key", { concurrency: 2 });
      await via.call("PUT /v1/queues/limited", { limits: [nameIn(1)] });
      await via.call("POST /v1/queues/paused/pause", {});
      await via.call("POST /v1/batches", { id: nameIn(0) });
      const joined = await create("joined", { batchId: nameIn(0) });
      const token = await until(cluster, "a first term", () => campaign("a"));
      const parents = (await create("parents")).filter((id) => shardOf(cluster, id) !== 1);
      let suspended = 0;
      await until(cluster, "all parents wait", async () => {
        for (const { id: taskId, leaseToken } of await claim("parents")) {
          const items = [
            { op: "open" },
            {
              op: "invoke",
              name: "child",
              task: { queue: "children", payload: 1, uniqueKey: taskId },
            },
            { op: "suspend", name: "child", names: ["child"] },
          ].map((item) => ({ taskId, leaseToken, ...item }));
          await via.call("POST /v1/tasks/steps", { items });
          suspended++;
        }
        return suspended === 9;
      });
      await cluster.sleep(500);
      holder.kill();

      await untilLost(cluster, via);
      const refused = await via.send(recoverRoute, { acceptLoss: true });
      assert.match(String(refused.body["error"]), /no copy of shard 1 is left/u);
      const order = source === "backup" ? { backup: "/backup" } : { allowEmpty: true };
      const report = await via.call<RecoveryReport>(recoverRoute, { ...order, acceptLoss: true });
      assert.deepEqual(
        report.shards.map((one) => [one.shard, one.state, one.source, "completeUntil" in one]),
        [[1, "recovered", source, source === "backup"]],
      );
      await untilWhole(cluster, via, 1);
      assert.equal((await via.call<{ limits: unknown[] }>("GET /v1/limits")).limits.length, 6);

      if (source === "backup") {
        const again = await drain("kept", kept.length);
        assert.deepEqual(again.map(({ id }) => id).sort(), kept.sort());
        const tokensOf = (tasks: Leased[]) => tasks.map(({ leaseToken }) => Number(leaseToken));
        assert.ok(Math.min(...tokensOf(again)) > Math.max(...tokensOf(leased)));
      }
      assert.ok((await until(cluster, "another term", () => campaign("b"))) > token);
      await create("limited");
      await drain("limited", 9);
      await drain("joined", joined.filter((id) => shardOf(cluster, id) !== 1).length);
      await via.call(`POST /v1/batches/${nameIn(0)}/close`, {});
      const batch = await via.call(`GET /v1/batches/${nameIn(0)}?waitSeconds=30`);
      assert.equal(batch["state"], "failed");
      for (const id of names.slice(20, 24)) {
        await via.call("POST /v1/batches", { id });
        await via.call(`POST /v1/batches/${id}/close`, {});
        const later: object = await via.call(`GET /v1/batches/${id}?waitSeconds=30`);
        assert.deepEqual(later, { ...later, state: "completed" });
      }
      // A parent resumes when its child has finished, or to invoke a lost one again.
      const resumed = new Set<string>();
      await until(cluster, "every parent resumes", async () => {
        for (const { id, leaseToken } of await claim("children"))
          await via.call(`POST /v1/tasks/${id}/result`, { leaseToken, state: "completed" });
        for (const { id } of await claim("parents")) resumed.add(id);
        return parents.every((id) => resumed.has(id));
      });
    }));
}

const shapes = [
  { nodes: 3, lost: 2, settings: settingsOf(2, "all") },
  { nodes: 5, lost: 3, settings: settingsOf(4, 3) },
  { nodes: 5, lost: 2, settings: settingsOf(6, 3) },
] as const;

/** Crashes a node once a number of events have run, and starts it again. */
async function crashSoon(cluster: NodeCluster, node: ClusterNode, random: Stream): Promise<void> {
  await cluster.sleep(random.pick([0, 0, 1_000, 2_000]) + random.around(15));
  node.kill();
  node.disk.crash("power");
  await cluster.sleep(random.around(500));
  await node.start();
}

const firstSeed = Number(process.env["RECOVERY_SEED"] ?? 1);
for (let seed = firstSeed; seed < firstSeed + (isNightly ? 60 : 2); seed++) {
  const { nodes, lost, settings } = shapes[(seed - 1) % shapes.length] as (typeof shapes)[number];
  test(`seed ${seed}: a recovery after the loss of ${lost} of ${nodes} nodes survives crashes, and their return`, () =>
    NodeCluster.run({ nodes, settings, seed }, async (cluster) => {
      const random = new Stream(seed, "recovery");
      const [holders, others] = await holdersOf(cluster, 1);
      const gone = [...holders.slice(1), ...others].slice(0, lost);
      const survivors = cluster.nodes.filter((node) => !gone.includes(node));
      const [via] = survivors as [ClusterNode];
      const load = new RecoveryLoad(cluster);
      await via.call("PUT /v1/limits/early", { concurrency: 5 });
      await cluster.sleep(500);
      takeBackup(cluster, "/backup");
      await via.call("PUT /v1/queues/late", { limits: ["early"] });
      await cluster.sleep(500);
      const keepsRunning = random.chance(0.4);
      const lostMs = nowMs(cluster);
      partition(cluster, gone);
      await cluster.sleep(random.pick([0, 4_000]));
      if (!keepsRunning) for (const node of gone) node.kill();
      const killedMs = nowMs(cluster);

      const order = random.chance(0.5) ? { backup: "/backup" } : { allowEmpty: true };
      const planned = (await untilLost(cluster, via, order)).shards.map(({ shard }) => shard);
      const reported: RecoveryReport["shards"][number][] = [];
      let crashes = random.between(1, 3);
      await until(cluster, "the shards are recovered", async () => {
        const through = random.pick(survivors);
        const seen = await attempt<RecoveryReport>(cluster, through, [recoverRoute, {}]);
        if (seen?.unreachable.length !== lost) return false;
        reported.push(...seen.earlier);
        const done = seen.earlier.filter(({ state }) => state === "recovered");
        const shards = planned.filter((shard) => !done.some((one) => one.shard === shard));
        if (shards.length === 0) return true;
        const request = [recoverRoute, { ...order, shards, acceptLoss: true }] as const;
        const [report] = await Promise.all([
          attempt<RecoveryReport>(cluster, through, request, 3_000),
          crashes-- > 0 && crashSoon(cluster, random.pick(survivors), random),
        ]);
        reported.push(...(report?.shards ?? []));
        return false;
      });

      await cluster.sleep(random.pick([0, 3_000]));
      cluster.net.healAll();
      const healedMs = nowMs(cluster);
      if (!keepsRunning) await Promise.all(gone.map((node) => node.start()));
      await cluster.sleep(2_000);
      await untilWhole(cluster, via, 3);
      assert.equal(
        (await via.call<{ limits?: string[] }>("GET /v1/queues/late")).limits?.[0],
        "early",
      );
      // A majority that keeps running cannot know of the recovery before it has reconnected.
      const untilMs = keepsRunning ? healedMs + 500 : killedMs;
      await load.verify(via, reported, ({ node, sentMs }) =>
        gone.includes(node) ? sentMs < untilMs : sentMs < lostMs,
      );
    }));
}
