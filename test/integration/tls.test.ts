/** TLS on every port, with certificates that the CLI generates. */
import assert from "node:assert/strict";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { type Client, type ClientTls, createClient } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { DocumentBlocks } from "./document-blocks.ts";
import {
  type Env,
  freePort,
  freePorts,
  launchServer,
  makeDirectory,
  runQuorumq,
  type Server,
  spawnQuorumq,
  startServer,
} from "./process.ts";

const directory = makeDirectory();
const certs = join(directory.path, "certs");
const pem = (name: string) => join(certs, `${name}.pem`);
const deadlineMs = 20_000;
let tls: ClientTls;

function envOf(name: string, more: Env = {}): Env {
  return {
    QUORUMQ_TLS_CERT: pem(name),
    QUORUMQ_TLS_KEY: pem(`${name}-key`),
    QUORUMQ_TLS_CA: pem("ca"),
    ...more,
  };
}

function clientOf(server: Server, given: ClientTls = tls): Client {
  const endpoints = server.url.replace("http:", "https:");
  return httpClient(endpoints, { tls: given, timeoutMs: deadlineMs });
}

async function until(what: string, holds: () => Promise<boolean>): Promise<void> {
  const end = performance.now() + deadlineMs;
  while (!(await holds().catch(() => false))) {
    if (performance.now() > end) throw new Error(`waited in vain: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

async function stop(servers: readonly Server[]): Promise<void> {
  for (const server of servers) server.signal("SIGTERM");
  for (const server of servers) assert.equal((await server.ended).code, 0);
}

before(async () => {
  const made = await runQuorumq(["certs", "--out", certs, "n1", "n2", "n3", "billing"]);
  assert.equal(made.code, 0, made.stderr);
  tls = { ca: readFileSync(pem("ca")) };
});
after(() => directory.remove());

describe("one node", () => {
  let server: Server;
  before(async () => {
    const tokens = join(directory.path, "tokens.yaml");
    const roles = "[producer, worker, admin]";
    writeFileSync(tokens, `- {certificate: billing, subject: b, roles: ${roles}}\n`, {
      mode: 0o600,
    });
    server = await launchServer(
      join(directory.path, "one"),
      envOf("n1", { QUORUMQ_TLS_CLIENTS: "optional", AUTH_TOKENS_FILE: tokens }),
    );
    await until(
      "the node serves",
      async () => (await clientOf(server).cluster.getHealth()).status === "ok",
    );
  });
  after(() => stop([server]));

  test("a client certificate replaces a token, over HTTP and gRPC", async () => {
    const billing = {
      ...tls,
      cert: readFileSync(pem("billing")),
      key: readFileSync(pem("billing-key")),
    };
    await assert.rejects(clientOf(server).tasks.enqueue("a", 1), { code: "unauthenticated" });
    const { id } = await clientOf(server, billing).tasks.enqueue("a", 1);
    const endpoints = `127.0.0.1:${server.ports.grpc}`;
    const producer = createClient({ grpc: endpoints, tls: billing });
    const second = await producer.tasks.enqueue("a", 2);
    const seen: unknown[] = [];
    const worker = createClient({ grpc: endpoints, tls: billing }).createWorker({
      queues: ["a"],
      handler: (task) => void seen.push(task.json()),
    });
    await worker.start();
    for (const one of [id, second.id]) {
      await clientOf(server, billing).tasks.getResult(one, { waitSeconds: 20 });
    }
    assert.deepEqual(seen.sort(), [1, 2]);
    await worker.stop();
    await producer.close();
    const untrusting = createClient({ grpc: endpoints, tls, timeoutMs: 5_000 });
    await assert.rejects(untrusting.tasks.enqueue("a", 3), { code: "unauthenticated" });
    await untrusting.close();
  });

  test("the health probes also respond in plaintext", async () => {
    for (const path of ["/livez", "/readyz", "/healthz?from=balancer"]) {
      const { status, headers } = await fetch(server.url + path);
      assert.deepEqual([status, headers.get("connection")], [200, "close"], path);
    }
  });

  test("plaintext is rejected with a reason, and so is a server of another CA", async () => {
    for (const path of ["/v1/queues", "/health", "/metrics", "/"]) {
      const plain = await fetch(server.url + path);
      assert.equal(plain.status, 400, path);
      assert.match(await plain.text(), /https/);
    }
    assert.equal((await fetch(`http://127.0.0.1:${server.ports.metrics}/metrics`)).status, 400);
    await assert.rejects(
      httpClient(server.url.replace("http:", "https:"), {
        tls: {},
        timeoutMs: 500,
      }).cluster.getHealth(),
      /certificate/,
    );
    const producer = createClient({ grpc: `127.0.0.1:${server.ports.grpc}`, timeoutMs: 5_000 });
    await assert.rejects(producer.tasks.enqueue("a", 3), /TLS/);
    await producer.close();
  });

  test("a new certificate is used without a restart, and an invalid one is not", async () => {
    const { signal, output } = server;
    const untilLogged = (text: string) => until(text, async () => output.stdout.includes(text));
    const [cert, key] = [readFileSync(pem("n1")), readFileSync(pem("n1-key"))];
    copyFileSync(pem("n2"), pem("n1"));
    signal("SIGHUP");
    await untilLogged("failed to reload certificates");
    copyFileSync(pem("n2-key"), pem("n1-key"));
    signal("SIGHUP");
    await untilLogged("certificates reloaded");
    // The name in the certificate is n2 now.
    await clientOf(server, { ...tls, serverName: "n2" }).cluster.getHealth();
    writeFileSync(pem("n1"), cert);
    writeFileSync(pem("n1-key"), key);
  });
});

test("doctor trusts the cluster's CA, and presents the node's certificate", async () => {
  const required = { QUORUMQ_TLS_CLIENTS: "required" };
  const peer = await startServer(join(directory.path, "peer"), envOf("n2", required));
  const own = `127.0.0.1:${await freePort()}`;
  const { stdout } = await runQuorumq(["doctor"], {
    ...envOf("n1"),
    QUORUMQ_STORAGE_PATH: join(directory.path, "doctor"),
    RAFT_ENABLED: "true",
    RAFT_SELF_ID: "n1",
    RAFT_BIND_ADDR: own,
    RAFT_PEERS: `n1=${own},n2=127.0.0.1:1`,
    RAFT_PEER_HTTP_ADDRS: `n2=${peer.url.replace("http:", "https:")}`,
  });
  await stop([peer]);
  assert.match(stdout, /peer n2: https:\S+ is reachable/);
});

test("three nodes form a cluster; one without TLS takes part while TLS is optional", async () => {
  const ports = [await freePort(), await freePort(), await freePort()];
  const peers = ports.map((port, i) => `n${i + 1}=127.0.0.1:${port}`).join();
  const launch = (i: number, env: Env) =>
    launchServer(join(directory.path, `n${i}`), {
      RAFT_ENABLED: "true",
      RAFT_SELF_ID: `n${i}`,
      RAFT_BOOTSTRAP: String(i === 1),
      RAFT_BIND_ADDR: `127.0.0.1:${ports[i - 1]}`,
      RAFT_PEERS: peers,
      QUORUMQ_TLS_MODE: "optional",
      ...env,
    });
  const servers = [
    await launch(1, envOf("n1")),
    await launch(2, envOf("n2")),
    await launch(3, { QUORUMQ_TLS_MODE: "auto" }),
  ];
  const [first, , third] = servers as [Server, Server, Server];
  await until("all are voters", async () => {
    const { groups } = await clientOf(first).cluster.getRaftStatus();
    return groups.every(({ voters }) => voters.length === 3);
  });
  // In plaintext, because the leader may be the node without TLS.
  await httpClient(first.url, { timeoutMs: deadlineMs }).tasks.enqueue("a", 1);
  // Neither its promotion nor that create has waited for it.
  await until("the third is ready", async () => (await fetch(`${third.url}/readyz`)).ok);
  await stop(servers);
});

test("the cluster of cluster.md serves a client with one URL after that node is killed", async (t) => {
  const folder = join(directory.path, "documented");
  const names = ["n1=127.0.0.1", "n2=127.0.0.2", "n3=127.0.0.3"];
  assert.equal((await runQuorumq(["certs", "--out", folder, ...names])).code, 0);
  const write = (name: string, text: string) =>
    writeFileSync(join(folder, name), text, { mode: 0o600 });
  const token = "a-long-random-text-of-32-bytes-or-more";
  write("tokens.yaml", `- {token: ${token}, subject: shop, roles: [producer]}`);
  const { http, grpc, metrics: raft } = await freePorts();
  const ports: Record<string, number> = { 8080: http, 9092: grpc, 7000: raft };
  const example = new DocumentBlocks("src/docs/operations/cluster.md").take("yaml", "raft:");
  const nodes = [1, 2, 3].map((n) => {
    const own = example
      .replaceAll(/(?<=selfId: n|quorumq\/n|(host: |addr: "|bindAddr: )10\.0\.0\.)1/gu, String(n))
      .replaceAll(/8080|9092|7000/gu, (port) => String(ports[port]))
      .replaceAll("10.0.0.", "127.0.0.")
      .replaceAll("/etc/quorumq", folder)
      .replace("bootstrap: true", `bootstrap: ${n === 1}`)
      .replace("changeme", "0123456789abcdef".repeat(4));
    write(`n${n}.yaml`, own);
    return spawnQuorumq(["serve", "--config", join(folder, `n${n}.yaml`)], {
      QUORUMQ_STORAGE_PATH: join(folder, `data${n}`),
      QUORUMQ_METRICS_ADDR: "127.0.0.1:0",
    });
  });
  t.after(async () => {
    for (const { child } of nodes) child.kill("SIGKILL");
    await Promise.all(nodes.map(({ ended }) => ended));
  });
  process.env["QUORUMQ_TOKEN"] = token;
  const caFile = join(folder, "ca.pem");
  const client = createClient(`https://127.0.0.1:${http}`, { tls: { caFile } });
  delete process.env["QUORUMQ_TOKEN"];
  t.after(() => client.close());
  for (const n of [1, 2, 3])
    await until("ready", async () => (await fetch(`http://127.0.0.${n}:${http}/readyz`)).ok);
  const first = await client.tasks.enqueue("a", 1);
  nodes[0]?.child.kill("SIGKILL");
  await client.tasks.enqueue("a", 2);
  assert.equal((await first.get()).state, "ready");
});

test("5.4-16: a node whose certificate cannot be used does not start", async () => {
  const { code, stderr } = await runQuorumq(["serve"], {
    ...envOf("n1", { QUORUMQ_TLS_KEY: pem("n2-key") }),
    QUORUMQ_STORAGE_PATH: join(directory.path, "none"),
  });
  assert.equal(code, 78);
  assert.match(stderr, /tls.key: .* is not the key of/);
});
