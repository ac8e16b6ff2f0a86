/** Permits follow the handlers, and suspects run alone, on three nodes with four shards. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { type Client, createClient, QuorumQError } from "../../../src/clients/typescript/index.ts";
import {
  type Claim,
  createWorkerStream,
  type ResultInput,
} from "../../../src/clients/typescript/worker/worker-stream.ts";
import { httpClient } from "../../http-client.ts";
import { until } from "../shard-processes.ts";
import { Cluster } from "./cluster.ts";

let cluster: Cluster;
let http: Client;
let endpoints: string[];

before(async () => {
  cluster = await Cluster.start({ shards: 4 });
  http = httpClient(cluster.nodes.map(({ url }) => url));
  endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
});
// Undefined if the nodes did not start.
after(() => (cluster as Cluster | undefined)?.stop());

/** Creates tasks with the payloads 0 to count - 1. Idempotency keys spread them over the shards. */
async function spread(queue: string, count: number): Promise<string[]> {
  const create = (_: unknown, n: number) =>
    http.tasks.enqueue(queue, n, { idempotencyKey: queue + n });
  return (await Promise.all(Array.from({ length: count }, create))).map(({ id }) => id);
}

async function finalStates(ids: readonly string[]): Promise<string[]> {
  const results = await Promise.all(ids.map((id) => http.tasks.getResult(id, { waitSeconds: 30 })));
  return results.map(({ task }) => task.state);
}

test("only the task that kills its worker dies, whichever shards the others are in", async (t) => {
  await http.queues.set("videos", { maxCrashes: 2, backoffSeconds: 0.01 });
  const ids = await spread("videos", 8);
  const held = new Map<number, Claim>();
  /** The results that are not acknowledged yet. The leader of a shard may change at any time. */
  const unsettled = new Map<string, ResultInput>();
  const expiries: Promise<unknown>[] = [];
  let crashes = 0;
  const ignore = () => undefined;
  const settle = () => {
    for (const result of unsettled.values()) stream.results([result]);
  };
  // Only a crash lets leases expire: they outlast the test unless it shortens them.
  const crash = () => {
    crashes++;
    stream.move(new QuorumQError("internal", "the worker crashed"));
    for (const { id, leaseToken } of held.values()) {
      expiries.push(http.workers.heartbeat(id, { leaseToken: `${leaseToken}`, extendSeconds: 1 }));
    }
    held.clear();
  };
  const complete = () => {
    const done = { status: "COMPLETED", result: null, error: "" } as const;
    for (const { id, leaseToken } of held.values()) {
      unsettled.set(id, { taskId: id, leaseToken, ...done });
    }
    held.clear();
    settle();
  };
  const stream = createWorkerStream(
    { endpoints, queues: ["videos"], leaseSeconds: 600 },
    {
      opened() {
        settle();
        stream.ready(8);
      },
      tasks(frame) {
        for (let i = 0; i < frame.count; i++) {
          held.set(Number(frame.task(i).payload.toString()), frame.task(i));
        }
        const starts = crashes > 0 || held.size === 8;
        if (starts && held.has(0)) return crash();
        stream.ready(8);
        if (starts) complete();
      },
      resultAcks(frame) {
        const { taskIds, failures } = frame.decode();
        for (const [i, id] of taskIds.entries()) {
          const result = unsettled.get(id);
          if (result && failures[i]) stream.results([result]);
          else unsettled.delete(id);
        }
      },
      ack: ignore,
      canceled: ignore,
      lost: ignore,
      refused: ignore,
    },
  );
  t.after(() => stream.close());
  stream.connect();
  assert.deepEqual(await finalStates(ids), ["failed", ...Array(7).fill("completed")]);
  assert.equal(crashes, 2);
  await Promise.all(expiries);
});

test("a suspect that waits for a busy worker uses no permit, and obeys a pause", async (t) => {
  await http.limits.set("codec", { concurrency: 1 });
  await http.queues.set("clips", { limits: ["codec"], maxCrashes: 2, backoffSeconds: 0.01 });
  const suspect = await http.tasks.enqueue("clips", "suspect");
  await http.workers.claim({ queues: ["clips"], leaseSeconds: 600, waitSeconds: 30 });
  const long = await http.tasks.enqueue("films", "long");
  const gate = new AbortController();
  const opened = once(gate.signal, "abort").then(() => null);
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["clips", "films"],
    handler: ({ id }) => (id === long.id ? opened : null),
  });
  t.after(() => {
    gate.abort();
    return worker.stop();
  });
  await Promise.all([new Promise((resolve) => worker.once("started", resolve)), worker.start()]);
  await http.workers.heartbeat(suspect.id, { extendSeconds: 1 });
  await until("it is a suspect", async () => (await http.tasks.get(suspect.id)).state === "ready");
  assert.equal((await http.limits.list()).items.find(({ name }) => name === "codec")?.running, 0);
  await http.queues.pause("clips");
  gate.abort();
  assert.deepEqual(await finalStates(await spread("films", 1)), ["completed"]);
  const { state, attempts } = await http.tasks.get(suspect.id);
  assert.deepEqual([state, attempts], ["ready", 1]);
  await http.queues.resume("clips");
  assert.deepEqual(await finalStates([suspect.id]), ["completed"]);
});

test("a worker prefetches from an unlimited queue, but not from a limited one", async (t) => {
  await http.limits.set("api", { concurrency: 100 });
  await http.queues.set("calls", { limits: ["api"] });
  const ids = [...(await spread("calls", 12)), ...(await spread("mails", 40))];
  const buffered = { calls: 0, mails: 0 };
  const claimedAt = new Map<string, number>();
  let finished = 0;
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["calls", "mails"],
    concurrency: 2,
    prefetch: 8,
    async handler({ id, queue }) {
      // A task was buffered if it had to wait for another handler to finish.
      if (claimedAt.get(id) !== finished) buffered[queue as keyof typeof buffered]++;
      await new Promise(setImmediate);
      finished++;
    },
  });
  worker.on("claimed", ({ task }) => claimedAt.set(task.id, finished));
  t.after(() => worker.stop());
  await worker.start();
  assert.deepEqual(new Set(await finalStates(ids)), new Set(["completed"]));
  assert.equal(buffered.calls, 0);
  assert.ok(buffered.mails > 0);
});

test("a purged task's key is free only once its handler has ended", async (t) => {
  await http.limits.set("sites", { keyConcurrency: 1 });
  await http.queues.set("deployments", { limits: ["sites"] });
  const events: string[] = [];
  const first = await http.tasks.enqueue("deployments", "first", { fairnessKey: "site-7" });
  const second = await http.tasks.enqueue("deployments", "second", { fairnessKey: "site-7" });
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["deployments"],
    async handler(task, { abortSignal: signal }) {
      events.push(`${task.json()} starts`);
      if (task.id !== first.id) return;
      await Promise.all([
        once(signal, "abort"),
        http.queues.purge("deployments", { states: ["leased"] }),
      ]);
      const other = await http.workers.claim({ queues: ["deployments"] });
      events.push(other === null ? "first ends" : "the key was free");
    },
  });
  t.after(() => worker.stop());
  await worker.start();
  assert.deepEqual(await finalStates([second.id]), ["completed"]);
  assert.deepEqual(events, ["first starts", "first ends", "second starts"]);
});

test("a suspect runs alone although its worker follows the leaders to other nodes", async (t) => {
  await http.queues.set("scans", { maxCrashes: 2, backoffSeconds: 0.01 });
  const suspect = await http.tasks.enqueue("scans", "suspect");
  await http.workers.claim({ queues: ["scans"], leaseSeconds: 600, waitSeconds: 30 });
  const events: string[] = [];
  let nodeId = "";
  /** Moves all shards away from the worker's node, several times. */
  async function moveWorker(heartbeat: () => unknown): Promise<void> {
    for (let i = 0; i < 4; i++) {
      const to = nodeId === "n1" ? "n2" : "n1";
      const transfer = (shard: number) => http.cluster.transferLeader({ shard, to });
      // The balancer may be transferring a shard too.
      await until("the worker moves", async () => {
        await Promise.allSettled([0, 1, 2, 3].map(transfer));
        await heartbeat();
        return nodeId === to;
      });
    }
  }
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["scans", "prints"],
    async handler(task, context) {
      const name = task.json();
      events.push(`${name} starts`);
      if (name === "first") {
        await http.workers.heartbeat(suspect.id, { extendSeconds: 1 });
        await until("it is a suspect", async () => (await suspect.get()).state === "ready");
      } else if (name === "suspect") await http.tasks.enqueue("prints", "last");
      if (name !== "last") await moveWorker(() => context.heartbeat());
      events.push(`${name} ends`);
    },
  });
  worker.on("connected", (event) => {
    nodeId = event.nodeId;
  });
  t.after(() => worker.stop());
  await worker.start();
  await (await http.tasks.enqueue("prints", "first")).result();
  await suspect.result();
  await until("all have run", () => events.length >= 6);
  const expected = ["first", "suspect", "last"].flatMap((name) => [
    `${name} starts`,
    `${name} ends`,
  ]);
  assert.deepEqual(events, expected);
});
