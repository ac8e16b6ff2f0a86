/** R1, R2, R3, R11, R12, R28 of the catalogue of process faults. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { isNightly, timeLimit } from "../../prerequisites.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { Ledger } from "./ledger.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

test("R1: the leader is killed repeatedly; no acknowledged task is lost", async () => {
  cluster = await Cluster.start();
  const ledger = new Ledger(cluster);
  ledger.start();
  const gaps: number[] = [];
  for (let i = 0; i < (isNightly ? 20 : 1); i++) {
    await ledger.progress();
    const leader = await cluster.leader();
    await leader.kill();
    const killedMs = performance.now();
    await cluster.until("a create", async () => (ledger.lastCreateMs > killedMs ? true : null));
    gaps.push(ledger.lastCreateMs - killedMs);
    await leader.start();
  }
  await ledger.verify();
  gaps.sort((a, b) => a - b);
  assert.ok((gaps[gaps.length - 1] as number) < 3_000, `write gaps ${gaps.map(Math.round).join()}`);
});

if (isNightly) {
  test("R2: followers are killed repeatedly; clients notice nothing", async () => {
    cluster = await Cluster.start();
    const ledger = new Ledger(cluster);
    ledger.start();
    for (let i = 0; i < (isNightly ? 20 : 1); i++) {
      await ledger.progress(100);
      const followers = await cluster.followers();
      const follower = followers[i % followers.length];
      assert.ok(follower);
      await follower.kill();
      await ledger.progress(100);
      await follower.start();
      const { commitIndex } = (await (await cluster.leader()).groups())[0] ?? { commitIndex: 0 };
      await cluster.until(
        "the follower catches up",
        async () => {
          const group = (await follower.groups())[0];
          return group && group.appliedIndex >= commitIndex ? true : null;
        },
        5_000,
      );
    }
    await ledger.verify();
  });
}

test("R3: all nodes are killed at once; all acknowledged tasks are there after the restart", async () => {
  cluster = await Cluster.start({ shards: 3 });
  const ledger = new Ledger(cluster);
  ledger.start();
  for (let i = 0; i < (isNightly ? 20 : 1); i++) {
    await ledger.progress();
    await Promise.all(cluster.nodes.map((node) => node.kill()));
    await Promise.all(cluster.nodes.map((node) => node.start()));
  }
  await ledger.verify();
});

test("R11, R12: a leader that is paused for 0.2 s continues; after 3 s another one leads, and reads are not stale", async () => {
  cluster = await Cluster.start();
  const ledger = new Ledger(cluster);
  ledger.start();
  await ledger.progress();
  const term = await cluster.term();
  const first = await cluster.leader();
  first.server?.signal("SIGSTOP");
  await new Promise((resolve) => setTimeout(resolve, 200));
  first.server?.signal("SIGCONT");
  await ledger.progress();
  assert.equal(await cluster.term(), term, "a pause of 200 ms causes no election");
  first.server?.signal("SIGSTOP");
  const stoppedMs = performance.now();
  await cluster.until("a create", async () =>
    ledger.lastCreateMs > stoppedMs + 300 ? true : null,
  );
  assert.ok(ledger.lastCreateMs - stoppedMs < timeLimit(3_000));
  const others = cluster.nodes.filter((node) => node !== first);
  const body = JSON.stringify({ queue: "r12", payload: 1, idempotencyKey: "r12" });
  const made = await cluster.until("a task", async () => {
    const response = await fetch(`${others[0]?.url}/v1/tasks`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body,
      signal: AbortSignal.timeout(2_000),
    }).catch(() => null);
    return response?.status === 202 ? ((await response.json()) as { id: string }) : null;
  });
  first.server?.signal("SIGCONT");
  // The node must not respond with its state from before the pause.
  const read = await fetch(`${first.url}/v1/tasks/${made.id}`, {
    signal: AbortSignal.timeout(10_000),
  });
  assert.notEqual(read.status, 404);
  await ledger.verify();
});

if (isNightly) {
  test("R28: a node that is stopped under load transfers its leadership, exits with 0, and nothing is lost", async () => {
    cluster = await Cluster.start({ shards: 2 });
    const ledger = new Ledger(cluster);
    ledger.start();
    for (const node of cluster.nodes) {
      await ledger.progress();
      assert.equal(await node.end("SIGTERM"), 0);
      await ledger.progress(50);
      await node.start();
    }
    await ledger.verify();
  });
}

test("R28: a leader whose worker is busy for long transfers at once, and the worker's task continues", async () => {
  cluster = await Cluster.start();
  const leader = await cluster.leader();
  const endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
  const producer = createClient({ grpc: endpoints });
  cluster.onStop(() => void producer.close());
  let finish = (_result: string): void => undefined;
  const started = new Promise<void>((resolve) => {
    const worker = createClient({ grpc: `127.0.0.1:${leader.ports.grpc}` }).createWorker({
      queues: ["long"],
      handler: () =>
        new Promise((done) => {
          finish = done;
          resolve();
        }),
    });
    cluster.onStop(() => void worker.stop({ graceSeconds: 0 }));
    void worker.start();
  });
  const { id } = await producer.tasks.enqueue("long", 1);
  await started;
  const fromMs = performance.now();
  const ended = leader.end("SIGTERM");
  await producer.tasks.enqueue("other", 1);
  assert.equal(await ended, 0);
  // far below the 30 s that a single node gives its workers
  const tookMs = performance.now() - fromMs;
  assert.ok(tookMs < timeLimit(10_000), `${tookMs} ms`);
  finish("done");
  const http = httpClient(cluster.up.map(({ url }) => url));
  const { task, result } = await http.tasks.getResult(id, { waitSeconds: 20 });
  assert.deepEqual([result?.result, task.attempts], ["done", 1]);
});

test("a purge that fails in one shard after it has changed another has an unknown outcome", async () => {
  cluster = await Cluster.start({ hashed: true });
  const [n1, , n3] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode];
  // Without the SDK's idempotency key, a task is stored in the shard of the node that receives it.
  const create = async ({ url }: ClusterNode) => {
    const created = await fetch(`${url}/v1/tasks`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ queue: "mail", payload: 1 }),
    });
    return ((await created.json()) as { id: string }).id;
  };
  const ids = [await create(n1), await create(n3)];
  await cluster.until("n1 reaches n3", async () => {
    return (await fetch(`${n1.url}/v1/tasks/${ids[1]}`)).ok || null;
  });
  await n3.kill();
  const response = await fetch(`${n1.url}/v1/queues/mail/purge`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ ids }),
  });
  assert.equal((await fetch(`${n1.url}/v1/tasks/${ids[0]}`)).status, 404);
  assert.equal(((await response.json()) as { code: string }).code, "unknown_outcome");
});
