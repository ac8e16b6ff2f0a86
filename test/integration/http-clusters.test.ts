/** The SDK over HTTP, with two independent clusters. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import {
  type ClaimedTaskRecord,
  createClient,
  type MultiClusterClient,
  QuorumQError,
  type TaskHandle,
} from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { timeLimit } from "../prerequisites.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
const servers: Server[] = [];
let http: MultiClusterClient;

function connect(): MultiClusterClient {
  const [east, west] = servers as [Server, Server];
  const clusters = [
    { name: "east", url: east.url },
    { name: "west", url: west.url },
  ];
  return createClient({ transport: "http", clusters });
}

before(async () => {
  for (const name of ["east", "west"]) {
    servers.push(await startServer(`${directory.path}/${name}`));
  }
  http = connect();
});

after(async () => {
  for (const server of servers) {
    server.signal("SIGKILL");
    await server.ended;
  }
  directory.remove();
});

async function took(work: () => Promise<unknown>): Promise<number> {
  const fromMs = performance.now();
  await work();
  return performance.now() - fromMs;
}

test("new tasks are distributed, and each is read, claimed and settled in its own cluster", async () => {
  const made: TaskHandle[] = [];
  for (let n = 0; n < 6; n++) made.push(await http.tasks.enqueue("mail", { n }));
  for (const [name, cluster] of http.clusters) {
    const own = made.filter((task) => task.cluster === name);
    assert.equal(own.length, 3);
    assert.equal((await cluster.queues.get("mail")).ready, 3);
  }
  // Another client does not know where they are.
  const other = connect();
  const [first] = made as [TaskHandle];
  assert.equal((await other.tasks.get(first.id)).cluster, first.cluster);
  const missing = "01890a5d-ac96-774b-bcce-b302099a8057";
  await assert.rejects(other.tasks.get(missing), { code: "not_found" });

  const claimed: ClaimedTaskRecord[] = [];
  for (let i = 0; i < 6; i++) {
    const task = await http.workers.claim({ queues: ["mail"] });
    assert.ok(task);
    claimed.push(task);
  }
  assert.equal(await http.workers.claim({ queues: ["mail"] }), null);
  const [one, two, ...rest] = claimed as [ClaimedTaskRecord, ClaimedTaskRecord];
  assert.notEqual(one.cluster, two.cluster, "clusters alternate");
  await http.workers.heartbeat(one.id, { leaseToken: one.leaseToken });
  await connect().workers.complete(one.id, { leaseToken: one.leaseToken, result: 1 });
  await http.workers.nack(two.id, { leaseToken: two.leaseToken, delaySeconds: 60 });
  const results = rest.map(({ id: taskId, leaseToken }) => ({ taskId, leaseToken }));
  const settled = await http.workers.settleMany([
    ...results.map((item) => ({ ...item, state: "completed" as const })),
    { taskId: missing, leaseToken: 1, state: "completed" },
  ]);
  const kinds = settled.map((one) => (one.kind === "settled" ? one.kind : one.error.code));
  assert.deepEqual(kinds, ["settled", "settled", "settled", "settled", "not_found"]);
  assert.equal((await other.tasks.getResult(one.id, { waitSeconds: 1 })).result?.result, 1);
});

test("claims for one queue alternate between the clusters, whatever other claims do", async () => {
  for (let n = 0; n < 4; n++) await http.tasks.enqueue("turns", { n });
  const one = await http.workers.claim({ queues: ["turns"] });
  await http.workers.claim({ queues: ["unused"] });
  const two = await http.workers.claim({ queues: ["turns"] });
  assert.deepEqual(new Set([one?.cluster, two?.cluster]), new Set(http.clusters.keys()));
});

test("a key maps to the same task from every client", async () => {
  const items = Array.from({ length: 8 }, (_, n) => {
    return { queue: "keyed", payload: n, idempotencyKey: `k${n}` };
  });
  const made = await http.tasks.enqueueMany(items);
  const again = await connect().tasks.enqueueMany(items);
  const ids = [made, again].map((all) =>
    all.map((one) => (one.kind === "created" ? `${one.handle.cluster} ${one.handle.id}` : "")),
  );
  assert.deepEqual(ids[0], ids[1]);
  assert.equal(new Set(ids[0]?.map((id) => id.split(" ")[0])).size, 2);
  assert.ok(again.every((one) => one.kind === "created" && one.handle.duplicate));
  assert.equal((await connect().tasks.getByIdempotencyKey("k3")).payload, 3);
});

test("a waiting claim gets the first task of any cluster, and takes none from the others", async () => {
  for (const cluster of http.clusters.values()) {
    const waiting = http.workers.claim({ queues: ["awaited"], waitSeconds: 20 });
    // Both clusters have been polled once, and now hold a long poll.
    await new Promise((resolve) => setTimeout(resolve, 100));
    const { id } = await cluster.tasks.enqueue("awaited", 1);
    const task = await waiting;
    assert.equal(task?.id, id);
    await http.workers.complete(id, { leaseToken: task?.leaseToken });
  }
  for (const cluster of http.clusters.values()) await cluster.tasks.enqueue("awaited", 2);
  const both = [
    await http.workers.claim({ waitSeconds: 1 }),
    await http.workers.claim({ waitSeconds: 1 }),
  ];
  assert.equal(new Set(both.map((task) => task?.cluster)).size, 2);
});

test("a cluster that hangs or is down is skipped within a second, and used again later", async () => {
  const [, west] = servers as [Server, Server];
  const fresh = connect();
  west.signal("SIGSTOP");
  try {
    const slowestMs = await took(async () => {
      for (let n = 0; n < 4; n++) assert.equal((await fresh.tasks.enqueue("b", n)).cluster, "east");
      assert.ok(await fresh.workers.claim({ queues: ["b"] }));
    });
    assert.ok(slowestMs < timeLimit(1_000), `${slowestMs} ms`);
  } finally {
    west.signal("SIGCONT");
  }
  for (let isBack = false; !isBack;)
    isBack = (await fresh.tasks.enqueue("b", 0)).cluster === "west";
  west.signal("SIGKILL");
  await west.ended;
  for (const client of [fresh, connect()]) {
    const goneMs = await took(async () => {
      await client.tasks.enqueue("b", 0);
      await client.tasks.enqueue("b", 0);
      assert.ok(await client.workers.claim({ queues: ["b"], waitSeconds: 5 }));
    });
    assert.ok(goneMs < timeLimit(1_000), `${goneMs} ms`);
  }
  servers[1] = await startServer(`${directory.path}/west`, {}, west.ports);
  for (let isBack = false; !isBack;)
    isBack = (await fresh.tasks.enqueue("b", 0)).cluster === "west";
});

test("plain endpoints of different clusters are rejected", async () => {
  const endpoints = servers.map(({ url }) => url);
  const isRejected = (error: unknown): boolean => {
    assert.ok(error instanceof QuorumQError);
    assert.match(error.message, /belong to different clusters; pass them as "clusters"/);
    return error.code === "invalid_argument";
  };
  await assert.rejects(httpClient(endpoints).tasks.enqueue("mail", 1), isRejected);
  await assert.rejects(httpClient(endpoints).queues.get("mail"), isRejected);
  const [one = ""] = endpoints;
  await httpClient([one, `${one}/`, "http://127.0.0.1:9"]).queues.get("mail");
});
