/** Exceptions, counts and idle workers on real nodes: in a cluster, and with a process per shard. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory } from "../process.ts";
import { startMultiProcess, until } from "../shard-processes.ts";
import { Cluster } from "./cluster.ts";

const closers: (() => unknown)[] = [];
afterEach(async () => {
  for (const close of closers.splice(0).reverse()) await close();
});

const stack = "TypeError: no user 7\n    at greet (/app/mail.js:7:9)";
const exception = { type: "TypeError", message: "no user 7", stack, causes: [{ message: "gone" }] };

interface Reply {
  readonly id: string;
  readonly leaseToken: string;
  readonly link: string;
  readonly failed: number;
  readonly exception?: object;
  readonly tasks: readonly { readonly id: string }[];
  readonly groups: readonly { readonly location: string; readonly count: number }[];
  readonly workers: readonly { readonly workerId: string; readonly queues: readonly string[] }[];
}

/** Repeats a request until it succeeds, which takes a while after a change of leader. */
async function call(url: string, path: string, body?: object): Promise<Reply> {
  const headers = { "content-type": "application/json", "quorumq-forward": "yes" };
  const init = body ? { method: "POST", headers, body: JSON.stringify(body) } : {};
  let text = "";
  await until(`${path} succeeds`, async () => {
    const response = await fetch(`${url}/v1${path}`, init);
    text = await response.text();
    return response.status >= 200 && response.status <= 202;
  });
  return JSON.parse(text) as Reply;
}

/** Fails four tasks of the queue `mail`, and returns their ids. */
async function failTasks(url: string): Promise<string[]> {
  const ids: string[] = [];
  for (let i = 0; i < 4; i++) {
    await call(url, "/tasks", { queue: "mail", payload: i, idempotencyKey: `k${i}` });
    const { id, leaseToken } = await call(url, "/tasks/claim", {
      queues: ["mail"],
      waitSeconds: 5,
      workerId: "http",
    });
    await call(url, `/tasks/${id}/result`, { state: "failed", error: "no", exception, leaseToken });
    ids.push(id);
  }
  return ids;
}

async function assertExplained(url: string, ids: readonly string[]): Promise<void> {
  for (const id of ids) assert.deepEqual((await call(url, `/tasks/${id}`)).exception, exception);
  assert.equal((await call(url, "/queues/mail/stats")).failed, ids.length);
  const { tasks } = await call(url, "/tasks?state=failed&order=newest");
  assert.deepEqual(tasks.map(({ id }) => id).sort(), [...ids].sort());
  const [group] = (await call(url, "/tasks/errors")).groups;
  assert.deepEqual([group?.location, group?.count], ["greet (/app/mail.js:7)", ids.length]);
  assert.equal((await call(url, `/tasks?shortId=${ids[0]?.slice(-12)}`)).tasks[0]?.id, ids[0]);
}

/** Connects an idle worker to each endpoint, and waits until the node at `url` lists them all. */
async function assertIdleWorkersListed(url: string, endpoints: readonly string[]): Promise<void> {
  for (const [i, address] of endpoints.entries()) {
    const worker = createClient({ grpc: address }).createWorker({
      workerId: `idle-${i}`,
      queues: ["sms"],
      handler: () => 1,
    });
    closers.push(() => worker.stop({ graceSeconds: 0 }));
    await worker.start();
  }
  await until("all idle workers are listed", async () => {
    const { workers } = await call(url, "/admin/workers");
    return workers.filter(({ queues }) => queues.includes("sms")).length === endpoints.length;
  });
}

test("every node of a cluster explains failures and lists idle workers, also after a failover", async () => {
  const cluster = await Cluster.start({ shards: 2 });
  closers.push(() => cluster.stop());
  const leader = await cluster.leader(0);
  const ids = await failTasks(leader.url);
  const [other] = cluster.nodes.filter((node) => node !== leader);
  assert.ok(other);
  await assertIdleWorkersListed(
    other.url,
    cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`),
  );
  await leader.kill();
  await assertExplained(other.url, ids);
});

test("a node with a process per shard does so too, and a link shows no exception", async () => {
  const directory = makeDirectory();
  const node = await startMultiProcess(`${directory.path}/data`);
  closers.push(directory.remove, async () => {
    node.signal("SIGKILL");
    await node.ended;
  });
  const ids = await failTasks(node.url);
  await assertExplained(node.url, ids);
  const { workers } = await call(node.url, "/admin/workers");
  assert.deepEqual(
    workers.map(({ workerId, queues }) => [workerId, queues]),
    [["http", ["mail"]]],
  );
  await assertIdleWorkersListed(node.url, node.endpoints);
  const { link } = await call(node.url, `/tasks/${ids[0]}/link`, {});
  for (const path of ["", "/result"]) {
    const shown = JSON.stringify(await call(node.url, `/tasks/${ids[0]}${path}?link=${link}`));
    assert.ok(shown.includes('"error":"no"') && !shown.includes("greet"), shown);
  }
});
