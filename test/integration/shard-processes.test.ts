/** A node with a process for each shard is one node to clients and operators. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { afterEach, beforeEach, test } from "node:test";
import {
  type Client,
  createClient,
  type WorkerOptions,
} from "../../src/clients/typescript/index.ts";
import { homeShardOfKey } from "../../src/common/base/task/home-shard.ts";
import { isNightly, program, requires } from "../prerequisites.ts";
import { createFeatureState } from "./feature-state.ts";
import { launchServer, makeDirectory, runQuorumq, startServer } from "./process.ts";
import {
  call,
  childrenOf,
  type MultiProcessNode,
  producersOf,
  runs,
  shards,
  startMultiProcess,
  until,
  withProcesses,
} from "./shard-processes.ts";

let directory: ReturnType<typeof makeDirectory>;
let node: MultiProcessNode;
let closers: (() => Promise<unknown>)[];

beforeEach(() => {
  directory = makeDirectory();
  closers = [];
});
afterEach(async () => {
  await Promise.all(closers.map((close) => close()));
  node.signal("SIGKILL");
  await node.ended;
  directory.remove();
});

async function start(): Promise<[Client, Client, Client]> {
  node = await startMultiProcess(`${directory.path}/data`);
  const producers = await producersOf(node);
  closers.push(...producers.map((producer) => () => producer.close()));
  return producers;
}

async function work(endpoints: string, options: WorkerOptions): Promise<void> {
  const worker = createClient({ grpc: endpoints }).createWorker(options);
  closers.push(() => worker.stop({ graceSeconds: 0 }));
  await worker.start();
}

/** A key whose tasks the SDK puts into this shard. */
function keyIn(shard: number): string {
  return [..."abcdefgh"].find((key) => homeShardOfKey(key, shards) === shard) as string;
}

const readyIn = async (server: Pick<MultiProcessNode, "url">, queue: string) =>
  (await call<{ ready: number }>(server as MultiProcessNode, `/v1/queues/${queue}/stats`)).ready;

test("connections go to all processes, and status, health and metrics show one node", async () => {
  await start();
  assert.equal(childrenOf(node).length, shards - 1);
  const metrics = await (await fetch(`${node.url}/metrics`)).text();
  const lines = (start: string) => metrics.split("\n").filter((line) => line.startsWith(start));
  assert.deepEqual(
    lines("quorumq_queue_tasks").filter((line) => line.includes('state="ready"')),
    [0, 1, 2].map(
      (i) => `quorumq_queue_tasks{shard="${i}",tenant="default",queue="first",state="ready"} 1`,
    ),
  );
  assert.deepEqual(lines('quorumq_tasks_total{op="create"}'), [
    'quorumq_tasks_total{op="create"} 3',
  ]);
  assert.match(lines('quorumq_grpc_streams{service="producer"}').join(), /^\S+ 3$/);
  assert.match(lines("quorumq_node_info").join(), /^\S+ 1$/);
  assert.deepEqual(lines("quorumq_peer_connected"), ['quorumq_peer_connected{peer="node1"} 1']);
  assert.equal(lines("# TYPE quorumq_raft_term").length, 1);

  const { nodes } = await call<{ nodes: { id: string; shards_led: number[] }[] }>(
    node,
    "/cluster/nodes",
  );
  assert.deepEqual(
    nodes.map(({ id, shards_led }) => [id, shards_led]),
    [["node1", [0, 1, 2]]],
  );
  const health = await call<{ shards: { shard: number; role: string }[] }>(node, "/health");
  assert.deepEqual(
    health.shards.map(({ shard, role }) => `${shard} ${role}`),
    ["0 leader", "1 leader", "2 leader"],
  );
  const status = await runQuorumq(["status"], { QUORUMQ_URL: node.url });
  assert.equal(status.code, 0, status.stdout + status.stderr);
  assert.doesNotMatch(status.stdout, /shard-\d/);
});

test("HTTP reaches the tasks of every process without a redirect, by priority", async () => {
  const producers = await start();
  const ids: string[] = [];
  for (const [i, producer] of producers.entries()) {
    ids.push((await producer.tasks.enqueue("mail", i, { priority: 9 - i })).id);
  }
  for (const id of ids) {
    await call(node, `/v1/tasks/${id}?consistency=leader`);
    const task = await call<{ id: string; leaseToken: string }>(node, "/v1/tasks/claim", {
      queues: ["mail"],
    });
    assert.equal(task.id, id);
    await call(node, `/v1/tasks/${id}/result`, {
      state: "completed",
      leaseToken: task.leaseToken,
    });
  }
});

test("a claim routed to an empty shard by a stale report gets the tasks of another shard", async () => {
  const [first, , front] = await start();
  const claim = (body = {}) =>
    call<{ payload: string } | null>(node, "/v1/tasks/claim", { queues: ["mail"], ...body });
  assert.equal(await claim(), null);
  for (const body of [{}, { waitSeconds: 20 }]) {
    // The primary process learns of an urgent task in shard 1, but not of its cancellation.
    const { id } = await first.tasks.enqueue("mail", "urgent", { priority: 9 });
    await call(node, `/v1/tasks/${id}/cancel`, {});
    await front.tasks.enqueue("mail", "plain");
    assert.equal((await claim(body))?.payload, "plain");
  }
});

test("a key in another process is served despite a local backlog, keyed or not", async () => {
  const [first, , front] = await start();
  const numbers = (length: number) => Array.from({ length }, (_, i) => i);
  for (const [queue, options] of [
    ["keyed", { fairnessKey: keyIn(0) }],
    ["mixed", {}],
  ] as const) {
    await front.tasks.enqueueMany(numbers(200).map((payload) => ({ queue, payload, ...options })));
    await first.tasks.enqueueMany(
      numbers(10).map((payload) => ({ queue, payload, fairnessKey: keyIn(1) })),
    );
    let served = 0;
    for (const _ of numbers(30)) {
      const { fairnessKey: key } = await call<{ fairnessKey?: string }>(node, "/v1/tasks/claim", {
        queues: [queue],
      });
      if (key === keyIn(1)) served++;
    }
    assert.equal(served, 10, queue);
  }
});

test("a worker gets the tasks of all processes once, within a limit, and is notified of a cancel", async () => {
  const producers = await start();
  for (const [path, body] of [
    ["limits/two", { concurrency: 2 }],
    ["queues/mail", { limits: ["two"] }],
  ] as const) {
    const put = { method: "PUT", headers: { "content-type": "application/json" } };
    assert.ok((await fetch(`${node.url}/v1/${path}`, { ...put, body: JSON.stringify(body) })).ok);
  }
  const seen: string[] = [];
  let [running, max] = [0, 0];
  for (const endpoints of node.endpoints) {
    await work(endpoints, {
      queues: ["mail"],
      handler: async ({ id }) => {
        max = Math.max(max, ++running);
        await call(node, `/v1/tasks/${id}`);
        running--;
        seen.push(id);
      },
    });
  }
  const payloads = Array.from({ length: 30 }, (_, i) => i);
  await Promise.all(
    producers.map((producer) =>
      producer.tasks.enqueueMany(payloads.map((payload) => ({ queue: "mail", payload }))),
    ),
  );
  await until("all tasks", () => seen.length >= 90);
  assert.equal(new Set(seen).size, seen.length);
  assert.ok(max <= 2, `${max} at a time`);

  // Tasks of the primary process and of shard 2, claimed through shard process 1.
  const signals = new Map<string, AbortSignal>();
  await work(node.endpoints[0], {
    queues: ["long"],
    handler: ({ id }, { abortSignal: signal }) => {
      signals.set(id, signal);
      return new Promise((resolve) => signal.addEventListener("abort", () => resolve(null)));
    },
  });
  for (const producer of producers.slice(1)) {
    const { id } = await producer.tasks.enqueue("long", 1);
    await until("the task runs", () => signals.has(id));
    const { worker } = await call<{ worker: { address: string } }>(node, `/v1/tasks/${id}/worker`);
    assert.equal(worker.address, "127.0.0.1");
    await call(node, `/v1/tasks/${id}/cancel`, {});
    await until("the handler is notified", () => signals.get(id)?.aborted);
    assert.equal(signals.get(id)?.reason.code, "canceled");
  }
});

test("a directory can alternate between one process and several, and a backup has all shards", async () => {
  for (const producer of await start()) await producer.close();
  const check = await createFeatureState(() => node.url);
  const file = `${directory.path}/backup.tar.gz`;
  const saved = await runQuorumq(["backup", file], { QUORUMQ_URL: node.url });
  assert.equal(saved.code, 0, saved.stderr);
  const compacted = await runQuorumq(["compact"], { QUORUMQ_URL: node.url });
  assert.equal(compacted.code, 0, compacted.stderr);
  for (const processes of ["one", "shards"]) {
    node.signal("SIGTERM");
    assert.equal((await node.ended).code, 0);
    node = await node.again({ QUORUMQ_PROCESSES: processes });
    assert.equal(await readyIn(node, "first"), shards);
  }
  await check();

  const path = `${directory.path}/restored`;
  const env = { ...withProcesses, QUORUMQ_STORAGE_PATH: path, QUORUMQ_DEV: "true" };
  const restored = await runQuorumq(["restore", file], env);
  assert.equal(restored.code, 0, restored.stderr);
  const copy = await startServer(path, withProcesses);
  closers.push(() => {
    copy.signal("SIGKILL");
    return copy.ended;
  });
  assert.equal(await readyIn(copy, "first"), shards);
});

test("the whole node exits, whichever process is killed or stopped, and loses nothing", async () => {
  const producers = await start();
  const created = new Set<string>();
  const completed = new Set<string>();
  const cameAgain: string[] = [];
  let isOver = false;
  const producing = producers.map(async (producer) => {
    while (!isOver) created.add((await producer.tasks.enqueue("load", created.size)).id);
  });
  const worker = createClient({ grpc: node.endpoints[0] }).createWorker({
    queues: ["load"],
    leaseSeconds: 1,
    handler: ({ id }) => void (completed.has(id) && cameAgain.push(id)),
  });
  worker.on("completed", ({ task }) => completed.add(task.id)).on("error", () => undefined);
  closers.push(() => worker.stop({ graceSeconds: 0 }));
  await worker.start();
  const ends = [
    { pids: () => [node.pid], signal: "SIGKILL", code: "SIGKILL" },
    { pids: () => childrenOf(node).slice(1), signal: "SIGKILL", code: 70 },
    // as Ctrl-C and systemd do
    { pids: () => [...childrenOf(node), node.pid], signal: "SIGTERM", code: 0 },
  ] as const;
  for (const { pids, signal, code } of ends) {
    const before = completed.size;
    await until("work continues", () => completed.size > before + 100);
    const children = childrenOf(node);
    for (const pid of pids()) process.kill(pid, signal);
    const ended = await node.ended;
    assert.equal(ended.code, code, ended.stdout);
    if (code === 70) assert.match(ended.stdout, /shard process 2 was killed by SIGKILL/);
    await until("no process is left", () => !children.some(runs));
    node = await node.again();
  }
  isOver = true;
  await Promise.all(producing);
  // The acknowledgement of a result may have been lost with its process.
  for (const id of created) {
    if (completed.has(id)) continue;
    const { task } = await call<{ task: { state: string } }>(
      node,
      `/v1/tasks/${id}/result?waitSeconds=20`,
    );
    assert.equal(task.state, "completed");
  }
  assert.deepEqual(cameAgain, []);
});

test("a hung process makes the node unready and gets no connections until it resumes", async () => {
  await start();
  const [hanging] = childrenOf(node) as [number];
  const readiness = async () => (await fetch(`${node.url}/readyz`)).text();
  const metrics = async () => (await fetch(`${node.url}/metrics`)).text();
  await metrics();
  process.kill(hanging, "SIGSTOP");
  try {
    await until("unready", async () => /shard process 1 is not responding/.test(await readiness()));
    assert.equal((await fetch(`${node.url}/livez`)).status, 503);
    assert.match(await metrics(), /^quorumq_tasks_total\{op="create"\} 3$/m, "no counter falls");
    const producer = createClient({ grpc: node.endpoints[2].replace("127.0.0.1", "localhost") });
    closers.push(() => producer.close());
    await producer.tasks.enqueue("meanwhile", 1, { timeoutMs: 1_500 });
  } finally {
    process.kill(hanging, "SIGCONT");
  }
  await until("ready", async () => /"ready"/.test(await readiness()));
});

if (isNightly) {
  test("a process that hangs does not outlive its node", async () => {
    node = await startMultiProcess(`${directory.path}/data`);
    const children = childrenOf(node);
    process.kill(children[0] as number, "SIGSTOP");
    node.signal("SIGTERM");
    await until("the stop has begun", () => node.output.stdout.includes("stopping"));
    node.signal("SIGTERM");
    try {
      await until("no process is left", () => !children.some(runs));
    } finally {
      // A leftover process would keep the node's output open, and the test would hang.
      for (const pid of children.filter(runs)) process.kill(pid, "SIGKILL");
    }
  });
}

if (isNightly) {
  test(
    "a stopped process dies with a primary that is killed",
    requires(program("setpriv")),
    async () => {
      node = await startMultiProcess(`${directory.path}/data`);
      const children = childrenOf(node);
      process.kill(children[0] as number, "SIGSTOP");
      node.signal("SIGKILL");
      try {
        await until("no process is left", () => !children.some(runs));
      } finally {
        for (const pid of children.filter(runs)) process.kill(pid, "SIGKILL");
      }
    },
  );
}

if (isNightly) {
  test(
    "a process that temporarily ran out of file descriptors gets connections again",
    requires(program("prlimit")),
    async () => {
      node = await startMultiProcess(`${directory.path}/data`);
      const [child] = childrenOf(node);
      const limitFiles = (max: number) =>
        execFileSync("prlimit", [`--pid=${child}`, `--nofile=${max}:`]);
      limitFiles(3);
      // Every third connection is lost on its way to that process.
      for (let i = 0; i < 900; i++) {
        const socket = connect(node.ports.grpc, "127.0.0.1").on("error", () => undefined);
        await new Promise((resolve) => socket.once("data", resolve).once("close", resolve));
        socket.destroy();
      }
      limitFiles(1024);
      for (const producer of await producersOf(node)) await producer.close();
      const metrics = await (await fetch(`${node.url}/metrics`)).text();
      assert.match(metrics, /^quorumq_queue_tasks\{shard="1".*"ready"\} 1$/m);
    },
  );
}

if (isNightly) {
  test("a damaged store of another process stops the start, with that process's reason and exit code", async () => {
    for (const producer of await start()) await producer.close();
    node.signal("SIGTERM");
    await node.ended;
    const path = `${directory.path}/data`;
    writeFileSync(`${path}/shard-2/vote`, "damaged");
    const { code, stderr } = await (await launchServer(path, withProcesses)).ended;
    assert.equal(code, 74);
    assert.match(stderr, /shard-2\/vote[\s\S]*shard process 2 exited with code 74/);
  });
}

test("every process uses TLS, and reloads tokens on SIGHUP", async () => {
  const certs = `${directory.path}/certs`;
  assert.equal((await runQuorumq(["certs", "--out", certs, "node1"])).code, 0);
  const tokens = `${directory.path}/tokens.yaml`;
  const allow = (token: string) =>
    writeFileSync(tokens, `- {token: ${token}, subject: a, roles: [producer]}\n`, { mode: 0o600 });
  const [before, after] = ["a", "b"].map((letter) => `${letter}3f9c2d71e08b4a65`.repeat(2)) as [
    string,
    string,
  ];
  allow(before);
  node = await startMultiProcess(`${directory.path}/data`, {
    QUORUMQ_AUTH_TOKENS_FILE: tokens,
    // The readiness check does not use TLS.
    QUORUMQ_TLS_MODE: "optional",
    QUORUMQ_TLS_CERT: `${certs}/node1.pem`,
    QUORUMQ_TLS_KEY: `${certs}/node1-key.pem`,
  });
  allow(after);
  node.signal("SIGHUP");
  await until("the tokens are read", () => node.output.stdout.includes("tokens reloaded"));
  const tls = { ca: readFileSync(`${certs}/ca.pem`) };
  for (const producer of await producersOf(node, { tls, token: after })) await producer.close();
});

test("a restricted token counts and finds only its own tasks in the other processes", async () => {
  const [owner, guest] = ["a", "b"].map((letter) => letter.repeat(32)) as [string, string];
  const tokens = `${directory.path}/tokens.json`;
  const entries = [
    { token: owner, subject: "owner", roles: ["producer"] },
    { token: guest, subject: "guest", roles: ["admin"], queues: ["own"] },
  ];
  writeFileSync(tokens, JSON.stringify(entries), { mode: 0o600 });
  node = await startMultiProcess(`${directory.path}/data`, { QUORUMQ_AUTH_TOKENS_FILE: tokens });
  const send = async (token: string, path: string, body?: object) => {
    const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
    const post = body && { method: "POST", body: JSON.stringify(body) };
    return (await fetch(`${node.url}/v1${path}`, { headers, ...post })).json();
  };
  for (let shard = 0; shard < shards; shard++) {
    const hidden = { queue: "other", payload: "secret", fairnessKey: keyIn(shard) };
    const own = { ...hidden, queue: "own", payload: 1 };
    await send(owner, "/tasks/bulk", { tasks: [hidden, hidden, own] });
  }
  const count = async (filter: object) => Object(await send(guest, "/tasks/count", filter)).count;
  assert.deepEqual([await count({}), await count({ text: "secret" })], [shards, 0]);
  // A cursor would reveal that other tasks contain the text.
  assert.deepEqual(await send(guest, "/tasks?text=secret&limit=1"), { tasks: [] });
});

test("a tenant's quotas hold for all processes together", async () => {
  const quotas = { QUORUMQ_TENANTS_TASKS: "30", QUORUMQ_TENANTS_QUEUES: "2" };
  node = await startMultiProcess(`${directory.path}/data`, quotas);
  const producers = await producersOf(node);
  closers.push(...producers.map((producer) => () => producer.close()));
  await producers[0].tasks.enqueueMany(
    Array(20)
      .fill(0)
      .map((payload) => ({ queue: "second", payload })),
  );
  // These workflows never fit. They go to all shards, and each error states the remaining capacity.
  const steps = Array.from({ length: 31 }, (_, i) => ({
    name: `s${i}`,
    queue: "first",
    payload: 0,
  }));
  for (let i = 0; i < 20; i++) {
    await until("every process counts the tasks of all", async () => {
      const response = await fetch(`${node.url}/v1/workflows`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ id: `w${i}`, tasks: steps }),
      });
      return (await response.text()).includes("capacity for 7 of 30");
    });
  }
  const errorsOf = async (queue: string) => {
    const tasks = Array(20).fill({ queue, payload: 0 });
    const response = await call<{ results: { error?: string }[] }>(node, "/v1/tasks/bulk", {
      tasks,
    });
    return response.results.flatMap(({ error }) => error ?? []);
  };
  await assert.rejects(errorsOf("third"), /tenants\.queues/);
  assert.equal((await errorsOf("second")).length, 13);
});

if (isNightly) {
  test("a tenant's rate limit holds for all processes together", async () => {
    node = await startMultiProcess(`${directory.path}/data`, {
      QUORUMQ_TENANTS_BYTES_PER_SECOND: "1000",
    });
    // The first connection goes to a shard process, and the primary serves HTTP.
    const producer = createClient({ grpc: node.endpoints[0] });
    closers.push(() => producer.close());
    await producer.tasks.enqueue("large", "x".repeat(100_000));
    await until("the primary has charged the bytes", async () => {
      const response = await fetch(`${node.url}/v1/queues/large/stats`);
      return response.status === 429;
    });
  });
}
