/**
 * SDK workers under many simultaneous faults. Balancers cut every connection every 5 s, nodes
 * restart one by one, leaders are killed, and nodes advertise names that only their own network can
 * resolve. STORM_SECONDS sets the duration (default: ten minutes).
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { Cluster } from "../cluster/cluster.ts";
import { FaultProxy } from "../fault-proxy.ts";

const stormMs = Number(process.env["STORM_SECONDS"] ?? 600) * 1000;
const cutEveryMs = 5_000;
const faultEveryMs = 15_000;
const makeEveryMs = 250;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

test("no task starts twice while its first run is alive, and no lease remains", async () => {
  const env = {
    RAFT_PEER_GRPC_ADDRS: [1, 2, 3].map((n) => `n${n}=qq-${n}.internal.invalid:9092`).join(),
  };
  const cluster = await Cluster.start({ env });
  const balancers = cluster.nodes.map(
    ({ ports }) => new FaultProxy({ host: "127.0.0.1", port: ports.grpc }),
  );
  await Promise.all(balancers.map((balancer) => balancer.start()));
  const endpoints = balancers.map(({ port }) => `127.0.0.1:${port}`);
  const running = new Set<string>();
  const twice: string[] = [];
  const begun = new Map<string, number>();
  const lost: string[] = [];
  const workers = ["a", "b"].map((workerId) =>
    createClient({ grpc: endpoints })
      .createWorker({
        workerId,
        queues: ["storm"],
        concurrency: 20,
        leaseSeconds: 60,
        onError: () => undefined,
        handler: async ({ id }) => {
          if (running.has(id)) twice.push(id);
          running.add(id);
          begun.set(id, (begun.get(id) ?? 0) + 1);
          await sleep(1_000 + Math.random() * 11_000);
          running.delete(id);
        },
      })
      .on("lost", ({ task, error }) => lost.push(`${task.id} ${error.code}`)),
  );
  const producer = createClient({ grpc: endpoints, timeoutMs: 60_000 });
  const http = httpClient(cluster.nodes.map(({ url }) => url));
  const cutter = setInterval(() => {
    for (const balancer of balancers) balancer.reset();
  }, cutEveryMs);
  try {
    await Promise.all(workers.map((worker) => worker.start()));
    const endMs = performance.now() + stormMs;
    const made: string[] = [];
    const making = (async () => {
      while (performance.now() < endMs) {
        made.push((await producer.tasks.enqueue("storm", made.length)).id);
        await sleep(makeEveryMs);
      }
    })();
    for (let round = 0; performance.now() < endMs; round++) {
      await sleep(faultEveryMs);
      const isKill = round % 2 === 0;
      const node = isKill ? await cluster.leader() : cluster.nodes[(round >> 1) % 3];
      assert.ok(node);
      if (isKill) await node.kill();
      else await node.end("SIGTERM");
      await node.start();
    }
    await making;
    const states = new Map<string, number>();
    for (const id of made) {
      const { task } = await http.tasks.getResult(id, { waitSeconds: 60 });
      states.set(task.state, (states.get(task.state) ?? 0) + 1);
    }
    const { items: leased } = await http.tasks.list({ queue: "storm", state: "leased" });
    const again = [...begun.values()].filter((times) => times > 1).length;
    console.log(`${made.length} tasks, ${again} begun again after their run, lost: ${lost.length}`);
    assert.deepEqual(twice, []);
    assert.deepEqual(leased, []);
    assert.deepEqual([...states], [["completed", made.length]]);
  } finally {
    clearInterval(cutter);
    await Promise.all(workers.map((worker) => worker.stop({ graceSeconds: 0 })));
    await producer.close();
    await Promise.all(balancers.map((balancer) => balancer.close()));
    await cluster.stop();
  }
});
