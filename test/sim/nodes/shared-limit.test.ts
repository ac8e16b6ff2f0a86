/** Every task under a limit that several queues share starts, wherever its shard and its worker are. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { homeShardOfKey } from "../../../src/common/base/task/home-shard.ts";
import { isNightly } from "../../prerequisites.ts";
import { Stream } from "../random.ts";
import { NodeCluster } from "./node-cluster.ts";

interface Leased {
  readonly id: string;
  readonly leaseToken: string;
}

interface Claimed {
  readonly tasks?: readonly Leased[];
}

const limits = [
  { concurrency: 2, keyConcurrency: 1 },
  { concurrency: 1 },
  { keyConcurrency: 1 },
  { rate: 5, keyConcurrency: 1 },
  { concurrency: 3, keyRate: 2 },
];
const keys = ["k0", "k1", "k2", "k3", "k4", "k5"];
const rounds = 8;
/** The longest time for which no task may start. */
const stallMs = 5_000;

async function runRound(cluster: NodeCluster, random: Stream, name: string): Promise<void> {
  const { live } = cluster;
  const queues = [`${name}-a`, `${name}-b`];
  const limit = random.pick(limits);
  await live.call(`PUT /v1/limits/${name}`, limit);
  const tasks = [];
  for (const queue of queues) {
    await live.call(`PUT /v1/queues/${queue}`, { limits: [name], ordered: random.chance(0.2) });
    const priority = random.pick([0, 0, 0, 5]);
    tasks.push(...keys.map((fairnessKey) => ({ queue, fairnessKey, priority, payload: 0 })));
  }
  await Promise.all(tasks.map((task) => live.call("POST /v1/tasks", task)));

  const running: Promise<unknown>[] = [];
  let startedUs = cluster.time.nowUs;
  const work = async (own: readonly string[]) => {
    const node = random.pick(cluster.nodes);
    const complete = async ({ id, leaseToken }: Leased) => {
      startedUs = cluster.time.nowUs;
      await cluster.sleep(150);
      await node.call(`POST /v1/tasks/${id}/result`, { leaseToken, state: "completed" });
    };
    for (let left = own.length * keys.length; left > 0;) {
      const claim = { queues: own, count: 10, waitSeconds: 5 };
      const claimed = await node.call<Claimed>("POST /v1/tasks/claim/bulk", claim);
      running.push(...(claimed.tasks ?? []).map(complete));
      left -= claimed.tasks?.length ?? 0;
      const isStalled = cluster.time.nowUs - startedUs >= 1000 * stallMs - 200_000;
      assert.ok(!isStalled, `${left} tasks of ${own} do not start under ${JSON.stringify(limit)}`);
    }
  };
  await Promise.all(random.pick([[queues], queues.map((queue) => [queue])]).map(work));
  await Promise.all(running);
}

test("two queues that yield to each other start a task for a node without a replica", () =>
  NodeCluster.run(
    { nodes: 3, settings: { "storage.numShards": 3, replicas: 1 } },
    async (cluster) => {
      const { shards } = await cluster.untilSettled();
      const node = cluster.node(shards[1]?.leader === "n1" ? "n2" : "n1");
      const [x = "", y = ""] = [..."abcdefghijkl"].filter((key) => homeShardOfKey(key, 3) === 1);
      await node.call("PUT /v1/limits/m", { concurrency: 1, keyConcurrency: 1 });
      for (const queue of "ab") await node.call(`PUT /v1/queues/${queue}`, { limits: ["m"] });
      const create = (queue: string, fairnessKey: string) =>
        node.call("POST /v1/tasks", { queue, fairnessKey, payload: 0 });
      const run = async (queues: string[], meanwhile?: () => Promise<unknown>) => {
        const claim = { queues, count: 1, waitSeconds: 3 };
        const { tasks: [task] = [] } = await node.call<Claimed>("POST /v1/tasks/claim/bulk", claim);
        assert.ok(task, `no task of ${queues} starts`);
        await meanwhile?.();
        const result = { leaseToken: task.leaseToken, state: "completed" };
        return node.call(`POST /v1/tasks/${task.id}/result`, result);
      };
      // Then it is the turn of a, but within the key x that of b.
      await Promise.all([create("a", x), create("a", x), create("b", y)]);
      await run(["a"]);
      let last: Promise<unknown> | undefined;
      await run(["b"], async () => {
        await create("b", x);
        last = run(["a", "b"]);
        // Its demand must reach the leader first.
        await cluster.sleep(1_000);
      });
      await last;
    },
  ));

for (let seed = 1; seed <= (isNightly ? 40 : 1); seed++) {
  test(`no task stays behind, seed ${seed}`, () => {
    const random = new Stream(seed, "shared limit");
    const [nodes, replicas] = random.pick([
      [3, 1],
      [3, 1],
      [5, 3],
      [3, 3],
    ] as const);
    const settings = { "storage.numShards": 6, replicas };
    return NodeCluster.run({ nodes, settings, seed }, async (cluster) => {
      // A queue cannot become ordered while a shard moves to its preferred leader.
      await cluster.sleep(15_000);
      for (let round = 0; round < rounds; round++)
        await runRound(cluster, random, `q${seed}-${round}`);
    });
  });
}
