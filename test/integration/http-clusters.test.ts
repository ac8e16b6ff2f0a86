/** The SDK's HTTP client with two independent clusters. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import {
  type ClaimedRecord,
  type CreatedTask,
  createHttpClient,
  type HttpClustersClient,
  QuorumQError,
} from "../../src/client/index.ts";
import { timeLimit } from "../prerequisites.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
const servers: Server[] = [];
let http: HttpClustersClient;

function connect(): HttpClustersClient {
  const [east, west] = servers as [Server, Server];
  const clusters = [
    { name: "east", endpoints: east.url },
    { name: "west", endpoints: west.url },
  ];
  return createHttpClient({ clusters });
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
  const made: CreatedTask[] = [];
  for (let n = 0; n < 6; n++) made.push(await http.create("mail", { n }));
  for (const [name, cluster] of http.clusters) {
    const own = made.filter((task) => task.cluster === name);
    assert.equal(own.length, 3);
    assert.equal((await cluster.queue("mail")).ready, 3);
  }
  // Another client does not know where they are.
  const other = connect();
  const [first] = made as [CreatedTask];
  assert.equal((await other.getTask(first.id)).cluster, first.cluster);
  const missing = "01890a5d-ac96-774b-bcce-b302099a8057";
  await assert.rejects(other.getTask(missing), { code: "not_found" });

  const claimed: ClaimedRecord[] = [];
  for (let i = 0; i < 6; i++) {
    const task = await http.claim({ queues: ["mail"] });
    assert.ok(task);
    claimed.push(task);
  }
  assert.equal(await http.claim({ queues: ["mail"] }), null);
  const [one, two, ...rest] = claimed as [ClaimedRecord, ClaimedRecord];
  assert.notEqual(one.cluster, two.cluster, "clusters alternate");
  await http.heartbeat(one.id, { leaseToken: one.leaseToken });
  await connect().complete(one.id, { leaseToken: one.leaseToken, result: 1 });
  await http.nack(two.id, { leaseToken: two.leaseToken, delaySeconds: 60 });
  const results = rest.map(({ id: taskId, leaseToken }) => ({ taskId, leaseToken }));
  const settled = await http.resultBatch([
    ...results.map((item) => ({ ...item, status: "COMPLETED" as const })),
    { taskId: missing, leaseToken: 1, status: "COMPLETED" },
  ]);
  const kinds = settled.map((one) => (one.kind === "settled" ? one.kind : one.error.code));
  assert.deepEqual(kinds, ["settled", "settled", "settled", "settled", "not_found"]);
  assert.equal((await other.getResult(one.id, { waitSeconds: 1 })).result?.result, 1);
});

test("a key maps to the same task from every client", async () => {
  const items = Array.from({ length: 8 }, (_, n) => {
    return { queue: "keyed", payload: n, idempotencyKey: `k${n}` };
  });
  const made = await http.createBatch(items);
  const again = await connect().createBatch(items);
  const ids = [made, again].map((all) =>
    all.map((one) => (one.kind === "created" ? `${one.task.cluster} ${one.task.id}` : "")),
  );
  assert.deepEqual(ids[0], ids[1]);
  assert.equal(new Set(ids[0]?.map((id) => id.split(" ")[0])).size, 2);
  assert.ok(again.every((one) => one.kind === "created" && one.task.duplicate));
  assert.equal((await connect().getTaskByKey("k3")).payload, 3);
});

test("a waiting claim gets the first task of any cluster, and takes none from the others", async () => {
  for (const cluster of http.clusters.values()) {
    const waiting = http.claim({ queues: ["awaited"], waitSeconds: 20 });
    // Both clusters have been polled once, and now hold a long poll.
    await new Promise((resolve) => setTimeout(resolve, 100));
    const { id } = await cluster.create("awaited", 1);
    const task = await waiting;
    assert.equal(task?.id, id);
    await http.complete(id, { leaseToken: task?.leaseToken });
  }
  for (const cluster of http.clusters.values()) await cluster.create("awaited", 2);
  const both = [await http.claim({ waitSeconds: 1 }), await http.claim({ waitSeconds: 1 })];
  assert.equal(new Set(both.map((task) => task?.cluster)).size, 2);
});

test("a cluster that hangs or is down is skipped within a second, and used again later", async () => {
  const [, west] = servers as [Server, Server];
  const fresh = connect();
  west.signal("SIGSTOP");
  try {
    const slowestMs = await took(async () => {
      for (let n = 0; n < 4; n++) assert.equal((await fresh.create("b", n)).cluster, "east");
      assert.ok(await fresh.claim({ queues: ["b"] }));
    });
    assert.ok(slowestMs < timeLimit(1_000), `${slowestMs} ms`);
  } finally {
    west.signal("SIGCONT");
  }
  for (let isBack = false; !isBack; ) isBack = (await fresh.create("b", 0)).cluster === "west";
  west.signal("SIGKILL");
  await west.ended;
  for (const client of [fresh, connect()]) {
    const goneMs = await took(async () => {
      await client.create("b", 0);
      await client.create("b", 0);
      assert.ok(await client.claim({ queues: ["b"], waitSeconds: 5 }));
    });
    assert.ok(goneMs < timeLimit(1_000), `${goneMs} ms`);
  }
  servers[1] = await startServer(`${directory.path}/west`, {}, west.ports);
  for (let isBack = false; !isBack; ) isBack = (await fresh.create("b", 0)).cluster === "west";
});

test("plain endpoints of different clusters are rejected", async () => {
  const endpoints = servers.map(({ url }) => url);
  const isRejected = (error: unknown): boolean => {
    assert.ok(error instanceof QuorumQError);
    assert.match(error.message, /belong to different clusters; pass them as "clusters"/);
    return error.code === "invalid_argument";
  };
  await assert.rejects(createHttpClient({ endpoints }).create("mail", 1), isRejected);
  await assert.rejects(createHttpClient({ endpoints }).queue("mail"), isRejected);
  const [one = ""] = endpoints;
  await createHttpClient({ endpoints: [one, `${one}/`, "http://127.0.0.1:9"] }).queue("mail");
});
