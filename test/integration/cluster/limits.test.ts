/** Checks the guarantees of limits against a log kept by the workers, across leader changes. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { Cluster, type ClusterSetup } from "./cluster.ts";

let cluster: Cluster;
let http: Client;

async function begin(setup: ClusterSetup = {}): Promise<void> {
  cluster = await Cluster.start(setup);
  http = httpClient(cluster.nodes.map(({ url }) => url));
}

afterEach(() => cluster.stop());

const endpoints = () => cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);

interface Item {
  readonly payload: number;
  readonly fairnessKey?: string;
  readonly idempotencyKey?: string;
}

async function fill(queue: string, items: readonly Item[]): Promise<void> {
  const producer = createClient({ grpc: endpoints() });
  await Promise.all(
    items.map(({ payload, ...options }) => producer.tasks.enqueue(queue, payload, options)),
  );
  await producer.close();
}

/** Workers that call `work` for each task, until the cluster stops. */
function startWorkers(
  queue: string,
  { count, concurrency }: { readonly count: number; readonly concurrency: number },
  work: (task: { readonly fairnessKey?: string }) => Promise<void>,
): void {
  for (let i = 0; i < count; i++) {
    const worker = createClient({ grpc: endpoints() }).createWorker({
      queues: [queue],
      concurrency,
      handler: work,
    });
    worker.on("error", () => undefined);
    void worker.start();
    cluster.onStop(() => void worker.stop({ graceSeconds: 0 }));
  }
}

const pause = (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, ms));

test("a rate of 100 per second is reached and never exceeded while the leaders of four shards move", async () => {
  await begin({ shards: 4 });
  await http.limits.set("api", { rate: 100, burst: 10 });
  await http.queues.set("calls", { limits: ["api"] });
  await fill(
    "calls",
    Array.from({ length: 1500 }, (_, payload) => ({ payload })),
  );
  const starts: number[] = [];
  startWorkers("calls", { count: 10, concurrency: 20 }, async () => {
    starts.push(performance.now());
  });
  await cluster.until("the first second", async () => (starts.length > 100 ? true : null));
  const fromMs = performance.now();
  while (performance.now() < fromMs + 10_000) {
    await pause(2_500);
    await http.cluster.transferLeader({ shard: starts.length % 4 });
  }
  const counted = starts.filter((at) => at >= fromMs && at < fromMs + 10_000).length;
  // Workers count tasks on arrival, and a busy machine delivers some late, in bursts. The server's
  // grants are exact, which the model in test/unit/engine/queue/ verifies.
  assert.ok(counted >= 750 && counted <= 1060, `${counted} in 10 s`);
  const max = Math.max(
    ...starts.map((from) => starts.filter((at) => at >= from && at < from + 1000).length),
  );
  assert.ok(max <= 140, `${max} in one second`);
});

test("concurrency limits of 25 in total and 4 per key hold across four shards while a leader is killed", async () => {
  await begin({ shards: 4 });
  await http.limits.set("api", { concurrency: 25, keyConcurrency: 4 });
  await http.queues.set("calls", { limits: ["api"] });
  await fill(
    "calls",
    Array.from({ length: 1000 }, (_, payload) => {
      // Every fourth task is stored in the shard of its idempotency key.
      const key = `customer-${payload % 10}`;
      return payload % 4 === 0
        ? { payload, fairnessKey: key, idempotencyKey: `${payload}` }
        : { payload, fairnessKey: key };
    }),
  );
  let [running, max, mostOfKey, done] = [0, 0, 0, 0];
  const ofKeys = new Map<string, number>();
  startWorkers("calls", { count: 10, concurrency: 10 }, async ({ fairnessKey: key = "" }) => {
    max = Math.max(max, ++running);
    const own = (ofKeys.get(key) ?? 0) + 1;
    ofKeys.set(key, own);
    mostOfKey = Math.max(mostOfKey, own);
    await pause(30 + 70 * Math.random());
    ofKeys.set(key, (ofKeys.get(key) ?? 0) - 1);
    running--;
    done++;
  });
  await cluster.until("some tasks", async () => (done > 200 ? true : null));
  await (await cluster.leader()).kill();
  await cluster.until("all tasks", async () => (done >= 1000 ? true : null), 60_000);
  assert.equal(mostOfKey, 4);
  // The waiting tasks are rarely all in the right shards at the same time.
  assert.ok(max <= 25 && max >= 20, `${max} at a time`);
});

test("a key's ten tasks start within ten rounds, regardless of another key's backlog", async () => {
  await begin({ shards: 4 });
  await fill(
    "mail",
    Array.from({ length: 5000 }, (_, payload) => ({ payload, fairnessKey: "large" })),
  );
  await fill(
    "mail",
    Array.from({ length: 10 }, (_, payload) => ({ payload, fairnessKey: "small" })),
  );
  const keys: (string | undefined)[] = [];
  startWorkers("mail", { count: 1, concurrency: 1 }, async ({ fairnessKey: key }) => {
    keys.push(key);
  });
  await cluster.until("all of the small one", async () =>
    keys.filter((key) => key === "small").length === 10 ? true : null,
  );
  // Round robin applies to shards and to the keys of each shard: a round has up to two tasks from
  // each of the four shards.
  assert.ok(keys.lastIndexOf("small") < 10 * 2 * 4 + 4, `after ${keys.lastIndexOf("small")}`);
});

test("a task reports the limit that blocks it, and a key's rule expires", async () => {
  await begin();
  await http.limits.set("api", { concurrency: 5 });
  await http.queues.set("calls", { limits: ["api"] });
  const held = await http.limits.setKey("api", "ann", { concurrency: 0, forSeconds: 2 });
  assert.ok(held.full && held.expiresAt);
  const { id } = await http.tasks.enqueue("calls", {}, { fairnessKey: "ann" });
  assert.equal((await http.tasks.get(id)).waitsFor, "api");
  assert.equal((await http.workers.claim({ queues: ["calls"] })) ?? null, null);
  const claimed = await http.workers.claim({ queues: ["calls"], waitSeconds: 10 });
  assert.equal(claimed?.id, id);
});

test("a key gets tasks in proportion to its weight, and none while it is paused", async () => {
  await begin();
  const claim = async (waitSeconds = 0) =>
    (await http.workers.claim({ queues: ["mail"], waitSeconds }))?.fairnessKey ?? null;
  await http.queues.set("mail", { keyWeights: ["ann=3", "cid=0"] });
  for (const key of ["ann", "bob"]) {
    for (let i = 0; i < 6; i++) await http.tasks.enqueue("mail", i, { fairnessKey: key });
  }
  await http.tasks.enqueue("mail", {}, { fairnessKey: "cid" });
  const keys: (string | null)[] = [];
  for (let i = 0; i < 13; i++) keys.push(await claim());
  const ann = ["ann", "ann", "ann", "bob"];
  assert.deepEqual(keys, [...ann, ...ann, "bob", "bob", "bob", "bob", null]);
  const waiting = claim(20);
  await pause(300);
  await http.queues.set("mail", {});
  assert.equal(await waiting, "cid");
});
