/** A claim that waits at one node gets a task that becomes claimable at another, with no producer. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { createClient } from "../../src/clients/typescript/index.ts";
import { variants } from "../prerequisites.ts";
import { Cluster, type ClusterNode, type ClusterSetup } from "./cluster/cluster.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

interface TaskJson {
  readonly id: string;
  readonly leaseToken: string;
  readonly waitsFor?: string;
}

/** Sends a request, again if a leader is moving. @returns the response, or null for 204 */
async function call<T>(node: ClusterNode, request: string, body?: object): Promise<T> {
  const [method = "", path = ""] = request.split(" ");
  const json = { headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  const { text } = await cluster.until(request, async () => {
    const response = await fetch(`${node.url}/v1${path}`, { method, ...(body && json) });
    const text = await response.text();
    if (response.status === 503 || response.status === 504) return null;
    // An earlier attempt may have taken effect.
    const isDeleted = method === "DELETE" && response.status === 404;
    assert.ok(response.ok || isDeleted, `${request}: ${response.status} ${text}`);
    return { text };
  });
  return JSON.parse(text || "null") as T;
}

const send = <T>(request: string, body?: object) => call<T>(cluster.node("n1"), request, body);

function create(queue: string, more: object = {}): Promise<TaskJson> {
  return send("POST /tasks", { queue, payload: 1, ...more });
}

async function claim(queue: string, node = cluster.node("n1")): Promise<TaskJson> {
  const body = { queues: ["unused", queue], waitSeconds: 30 };
  const task = await call<TaskJson | null>(node, "POST /tasks/claim", body);
  assert.ok(task, `the claim for ${queue} got no task`);
  return task;
}

function finish({ id, leaseToken }: TaskJson, state = "completed"): Promise<unknown> {
  const outcome = state === "completed" ? { result: {} } : { error: "down" };
  return send(`POST /tasks/${id}/result`, { state, leaseToken, ...outcome });
}

/** Creates two tasks of one key, which may be in different shards, and claims one of them. */
async function runOneOfTwo(queue: string, limit: object): Promise<TaskJson> {
  await send(`PUT /limits/${queue}`, limit);
  await send(`PUT /queues/${queue}`, { limits: [queue] });
  for (const uniqueKey of ["a", "b"])
    await send("POST /tasks/unique", { queue, payload: 1, fairnessKey: "k", uniqueKey });
  return claim(queue);
}

/** Each leaves a task that cannot be claimed yet, and returns what frees it, unless time does. */
const ways: Record<string, (queue: string) => Promise<(() => Promise<unknown>) | null>> = {
  async resume(queue) {
    await create(queue);
    await send(`POST /queues/${queue}/pause`, {});
    return () => send(`POST /queues/${queue}/resume`, {});
  },
  async timedPause(queue) {
    await create(queue);
    await send(`POST /queues/${queue}/pause`, { seconds: 2 });
    return null;
  },
  async delay(queue) {
    await create(queue, { delaySeconds: 2 });
    return null;
  },
  async permit(queue) {
    const running = await runOneOfTwo(queue, { concurrency: 1 });
    return () => finish(running);
  },
  async limitEdit(queue) {
    await runOneOfTwo(queue, { keyConcurrency: 1 });
    return () => send(`PUT /limits/${queue}`, { keyConcurrency: 2 });
  },
  async limitDeletion(queue) {
    await runOneOfTwo(queue, { concurrency: 1 });
    return () => send(`DELETE /limits/${queue}`);
  },
  async halfOpenBreaker(queue) {
    await send(`PUT /queues/${queue}`, { breakerFailures: 1, breakerSeconds: 2 });
    await create(queue);
    await finish(await claim(queue), "failed");
    await create(queue);
    return null;
  },
  async orderedKey(queue) {
    await send(`PUT /queues/${queue}`, { ordered: true });
    await create(queue, { fairnessKey: "k" });
    const { id } = await create(queue, { fairnessKey: "k" });
    for (const node of cluster.nodes) {
      assert.equal((await call<TaskJson>(node, `GET /tasks/${id}`)).waitsFor, "earlier task");
      const listed = await cluster.until(`${id} in the list of ${node.id}`, async () => {
        const { tasks } = await call<{ tasks: TaskJson[] }>(node, `GET /tasks?queue=${queue}`);
        return tasks.find((task) => task.id === id) ?? null;
      });
      assert.equal(listed.waitsFor, "earlier task");
    }
    const running = await claim(queue);
    return () => finish(running);
  },
  async retry(queue) {
    await create(queue);
    await finish(await claim(queue), "failed");
    return () => send(`POST /queues/${queue}/retry`, { states: ["failed"] });
  },
};

/** Each waits at a node for one task of a queue. */
const claimants: Record<string, (queue: string, node: ClusterNode) => Promise<unknown>> = {
  poll: claim,
  async stream(queue, { ports }) {
    let hasRun = false;
    const handler = () => {
      hasRun = true;
    };
    const options = { queues: ["unused", queue], concurrency: 1, prefetch: 4, handler };
    const worker = createClient({ grpc: `127.0.0.1:${ports.grpc}` }).createWorker(options);
    worker.on("error", () => undefined);
    try {
      await worker.start();
      await cluster.until(`a task of ${queue}`, async () => hasRun || null);
    } finally {
      await worker.stop({ graceSeconds: 0 });
    }
  },
};

/** Slow elections keep the leaders in place on a busy machine. */
const env = { QUORUMQ_ROUTING: "forward", QUORUMQ_RAFT_ELECTION_MS: "3000" };
const setups: Record<string, ClusterSetup> = {
  "three nodes with four shards": { shards: 4, env },
  "a hash-routed pair": { nodes: 2, hashed: true, env: { QUORUMQ_ROUTING: "forward" } },
};

for (const [name, setup] of variants(setups)) {
  test(`every way in which a task becomes claimable wakes a claim, on ${name}`, async () => {
    cluster = await Cluster.start(setup);
    // A listing succeeds once the node reaches every shard.
    for (const node of cluster.nodes) await call(node, "GET /tasks");
    const runs = Object.entries(ways).flatMap(([way, holdBack]) =>
      Object.entries(claimants).map(async ([kind, wait]) => {
        const queue = `${way}-${kind}`;
        const free = await holdBack(queue);
        const node = cluster.node("n2");
        // The read gives the claim time to start waiting.
        const read = () => call(node, `GET /queues/${queue}/stats`);
        await Promise.all([wait(queue, node), read().then(free)]);
      }),
    );
    const failures = (await Promise.allSettled(runs)).filter(({ status }) => status === "rejected");
    assert.deepEqual(failures, []);
  });
}
