/** Nodes with few descriptors or little memory stay up, and keep serving a second tenant. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import { connect as connectHttp2 } from "node:http2";
import { connect, type Socket } from "node:net";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { variants } from "../prerequisites.ts";
import { callOn, framed } from "../unit/server/edge/grpc/raw-http2.ts";
import { sized } from "./attacks/hostile-frames.ts";
import { fetchJson, RawStream, request, targetEnv, tokens } from "./attacks/target.ts";
import { Cluster } from "./cluster/cluster.ts";
import {
  type Env,
  freePorts,
  makeDirectory,
  type Ports,
  portsEnv,
  startServer,
} from "./process.ts";

const directory = makeDirectory();
after(() => directory.remove());

const entry = fileURLToPath(new URL("../../dist/main.cjs", import.meta.url));
const ballast = new URL("./attacks/ballast.mjs", import.meta.url).href;
const authEnv = { ...targetEnv(directory.path), NODE_OPTIONS: "" };
const operator = `operator-${"o".repeat(32)}`;
appendFileSync(
  `${directory.path}/tokens.yaml`,
  `- {token: "${operator}", subject: operator, tenantId: ops, roles: [admin, operator, monitor]}\n`,
);
const descriptors = 512;
const task = { queue: "mail", payload: 1 };

async function until(what: string, holds: () => Promise<boolean>): Promise<void> {
  const deadlineMs = performance.now() + 90_000;
  let failure = "";
  const failed = (error: unknown) => {
    failure = `: ${error}`;
    return false;
  };
  while (!(await holds().catch(failed))) {
    assert.ok(performance.now() < deadlineMs, what + failure);
    await sleep(50);
  }
}

/** Opens a connection and sends `text`. Resolves with a function that closes it. */
function open(port: number, text: string, awaitsResponse = false): Promise<() => void> {
  return new Promise((resolve) => {
    const done = () => resolve(() => socket.destroy());
    const socket = connect(port, "127.0.0.1", () => socket.write(text));
    socket.on("error", done).on("close", done).resume();
    socket.on(awaitsResponse ? "data" : "connect", done);
  });
}

function openStream(port: number): Promise<() => void> {
  return new Promise((resolve) => {
    const session = connectHttp2(`http://127.0.0.1:${port}`);
    const done = () => resolve(() => session.destroy());
    const { stream } = callOn(session.on("error", done), "/workerpb.WorkerStream/Stream");
    stream.on("data", done).on("close", done);
    stream.write(framed(sized(1, sized(1, tokens.attacker))));
  });
}

const claim = JSON.stringify({ queues: ["empty"], waitSeconds: 30 });
const longPoll =
  `POST /v1/tasks/claim HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer ${tokens.attacker}\r\n` +
  `Content-Type: application/json\r\nContent-Length: ${claim.length}\r\n\r\n${claim}`;

const hoards: Readonly<Record<string, (ports: Ports) => Promise<() => void>>> = {
  "idle HTTP": ({ http }) => open(http, "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n", true),
  "silent metrics": ({ metrics }) => open(metrics, ""),
  "long polls": ({ http }) => open(http, longPoll),
  "gRPC streams": ({ grpc }) => openStream(grpc),
};

const modes: Readonly<Record<string, Env>> = {
  "four shards": { QUORUMQ_STORAGE_NUM_SHARDS: "4" },
  "two processes": { QUORUMQ_STORAGE_NUM_SHARDS: "2", QUORUMQ_PROCESSES: "shards" },
};

for (const [mode, settings] of variants(modes)) {
  test(`hoarded connections take neither the store's descriptors nor another tenant's (${mode})`, async () => {
    const ports = await freePorts();
    const url = `http://127.0.0.1:${ports.http}`;
    const storage = { QUORUMQ_STORAGE_PATH: `${directory.path}/${mode}`, QUORUMQ_DEV: "true" };
    const script = `ulimit -n ${descriptors} && exec "$0" "$1" serve`;
    const node = spawn("/bin/sh", ["-c", script, process.execPath, entry], {
      env: { ...authEnv, ...portsEnv(ports), ...storage, ...settings },
      stdio: "ignore",
    });
    const ended = once(node, "exit");
    const closers: (() => void)[] = [];
    try {
      await until("the node is ready", async () => (await fetch(`${url}/readyz`)).ok);
      const stream = new RawStream(ports.grpc, "producer", tokens.bystander);
      closers.push(() => stream.close());
      assert.ok(await stream.next());
      for (const [kind, hoard] of Object.entries(hoards)) {
        for (let opened = 0; opened < descriptors + 32; opened += 32) {
          closers.push(...(await Promise.all(Array.from({ length: 32 }, () => hoard(ports)))));
        }
        stream.send(sized(2, Buffer.concat([sized(2, "mail"), sized(3, "1")])));
        assert.ok(await stream.next(), `the bystander's stream survives ${kind}`);
        await fetchJson(url, "/v1/tasks", task, 202);
        // A backup opens files of the store.
        const backup = await request(url, "/v1/admin/backup", null, operator);
        assert.equal(backup.status, 200, kind);
      }
      const { text } = await request(url, "/metrics", null, operator);
      const bound = Number(/^quorumq_budget\{bound="connections"\} (\d+)/m.exec(text)?.[1]);
      assert.ok(Number(/^quorumq_client_connections (\d+)/m.exec(text)?.[1]) <= bound, text);
    } finally {
      for (const close of closers) close();
      node.kill("SIGTERM");
    }
    assert.deepEqual(await ended, [0, null]);
  });
}

test("a tenant that reads no responses is rejected, and another tenant is not", async () => {
  const env = { ...authEnv, NODE_OPTIONS: "--max-old-space-size=128" };
  const server = await startServer(`${directory.path}/unread`, env);
  const sockets: Socket[] = [];
  try {
    const create = async (token: string) => {
      const body = { queue: "large", payload: "x".repeat(1_000_000) };
      const { id } = (await fetchJson(server.url, "/v1/tasks", body, 202, token)) as { id: string };
      return `/v1/tasks/${id}`;
    };
    const path = await create(tokens.attacker);
    const get = `GET ${path} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer ${tokens.attacker}\r\n\r\n`;
    await until("the tenant is rejected", async () => {
      const socket = connect(server.ports.http, "127.0.0.1").on("error", () => undefined);
      sockets.push(socket);
      // More responses than the kernel buffers.
      socket.write(get.repeat(16));
      const { status, text } = await request(server.url, path, null, tokens.attacker);
      return status === 503 && text.includes("too many large requests and responses");
    });
    await fetchJson(server.url, await create(tokens.bystander), null, 200);
    for (const socket of sockets) socket.destroy();
    await until("the tenant is served again", async () => {
      return (await request(server.url, path, null, tokens.attacker)).status === 200;
    });
  } finally {
    for (const socket of sockets) socket.destroy();
    server.signal("SIGKILL");
    await server.ended;
  }
});

test("a cluster rejects creates while one member's heap is nearly full, and serves workers", async () => {
  const cluster = await Cluster.start({
    env: {
      ...authEnv,
      QUORUMQ_ROUTING: "forward",
      NODE_OPTIONS: `--max-old-space-size=200 --expose-gc --import=${ballast}`,
    },
  });
  try {
    const [other, , full] = cluster.nodes;
    assert.ok(other && full);
    const post = (path: string, body: object) => request(other.url, path, body, tokens.bystander);
    const isAccepted = async () => (await post("/v1/tasks", task)).status === 202;
    // Several tasks, because an election may lose the response to a claim.
    for (let i = 0; i < 5; i++) await until("a create is accepted", isAccepted);
    full.server?.signal("SIGUSR2");
    await until("creates are rejected", async () => {
      const { status, text } = await post("/v1/tasks", task);
      return status === 503 && /node n3 is low on memory \(heap: \d+ of 200 MiB\)/.test(text);
    });
    await until("the member warns", async () => {
      const { text } = await request(full.url, "/metrics", null, operator);
      return text.includes('quorumq_health_warnings{kind="low_memory",about="n3"} 1');
    });
    await until("a worker completes a task", async () => {
      const claimed = await post("/v1/tasks/claim", { queues: ["mail"], leaseSeconds: 10 });
      assert.equal(claimed.status, 200, claimed.text);
      const { id, leaseToken } = JSON.parse(claimed.text);
      const result = { state: "completed", result: {}, leaseToken };
      const settled = await post(`/v1/tasks/${id}/result`, result);
      assert.equal(settled.status, 200, settled.text);
      return true;
    });
    full.server?.signal("SIGUSR2");
    await until("creates are accepted again", isAccepted);
  } finally {
    await cluster.stop();
  }
});
