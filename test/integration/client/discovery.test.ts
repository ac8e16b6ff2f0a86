/** How a client gets from one URL to the gRPC port and to the other nodes. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer as createHttp2Server, type ServerHttp2Stream } from "node:http2";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import {
  type Client,
  type ClientOptions,
  createClient,
} from "../../../src/clients/typescript/index.ts";
import { Cluster } from "../cluster/cluster.ts";
import { freePort, freePorts, makeDirectory, type Server, startServer } from "../process.ts";
import { startProxy } from "./proxy.ts";

const directory = makeDirectory();
let [server, other] = [] as unknown as [Server, Server];
before(async () => {
  const start = (name: string) => startServer(join(directory.path, name));
  [server, other] = [await start("one"), await start("other")];
});
after(async () => {
  await Promise.all([server, other].map(stop));
  directory.remove();
});

function stop(node: Server): Promise<unknown> {
  node.signal("SIGKILL");
  return node.ended;
}

/** Returns a client whose node seems to advertise this gRPC address. */
async function advertising(t: TestContext, grpc: string, options?: ClientOptions) {
  const proxy = await startProxy(server.url);
  proxy.advertised = [{ grpc }];
  const client = createClient(proxy.url, options);
  t.after(() => client.close().then(proxy.close));
  return { client, proxy };
}

/** Enqueues until gRPC is in use. A slow machine may make the client start with HTTP. */
async function untilGrpc(client: Client): Promise<void> {
  let isConnected = false;
  client.once("connected", () => {
    isConnected = true;
  });
  while (!isConnected) await client.tasks.enqueue("warm", 1);
}

test("gRPC is used at the advertised address, or at its port on the URL's host", async (t) => {
  for (const host of ["127.0.0.1", "container.invalid"]) {
    const { client, proxy } = await advertising(t, `${host}:${server.ports.grpc}`);
    await untilGrpc(client);
    proxy.seen.length = 0;
    await client.tasks.enqueue("bytes", Uint8Array.of(255));
    assert.deepEqual(proxy.seen, []);
  }
});

test("HTTP is used if the gRPC port is closed, silent, or belongs to another cluster", async (t) => {
  const silent = createServer((socket) => socket.resume().on("error", () => undefined));
  await once(silent.listen(0, "127.0.0.1"), "listening");
  t.after(() => silent.close());
  const ports = [await freePort(), (silent.address() as AddressInfo).port, other.ports.grpc];
  for (const port of ports) {
    const { client, proxy } = await advertising(t, `127.0.0.1:${port}`);
    const { id } = await client.tasks.enqueue("fallback", 1);
    assert.equal((await client.tasks.get(id)).state, "ready");
    assert.ok(proxy.seen.includes("POST /v1/tasks/bulk"));
  }
  assert.equal((await createClient(other.url).queues.get("fallback")).ready, 0);
  const { client } = await advertising(t, `127.0.0.1:${other.ports.grpc}`, { transport: "grpc" });
  const message = /no effect.*belongs to another cluster/u;
  for (let timeoutMs = 500; ; timeoutMs *= 2) {
    const error = await client.tasks.enqueue("a", 1, { timeoutMs }).catch((thrown) => thrown);
    assert.equal(error.code, "timeout");
    if (message.test(error.message)) break;
    assert.ok(timeoutMs < 20_000, error.message);
  }
});

test("an advertised address gets no token before it has named the cluster", async (t) => {
  const received: string[] = [];
  const stranger = createHttp2Server().on("stream", (stream: ServerHttp2Stream, headers) => {
    received.push(JSON.stringify(headers));
    stream.on("data", (data) => received.push(String(data))).on("error", () => undefined);
    stream.respond({ ":status": 200, "quorumq-cluster-id": "another" }, { endStream: true });
  });
  await once(stranger.listen(0, "127.0.0.1"), "listening");
  const foreign = await startProxy(other.url);
  t.after(() => foreign.close() ?? stranger.close());
  const grpc = `127.0.0.1:${(stranger.address() as AddressInfo).port}`;
  const { client, proxy } = await advertising(t, grpc, { token: "secret" });
  proxy.advertised = [{ grpc, http: foreign.url }, { http: proxy.url }];
  await client.tasks.enqueue("token", 1);
  assert.doesNotMatch(received.join(), /secret|Stream/u);
  proxy.close();
  await assert.rejects(client.queues.get("token", { timeoutMs: 1500 }), { code: "timeout" });
  assert.deepEqual(
    foreign.seen.filter((line) => line !== "GET /v1/cluster/nodes"),
    [],
  );
});

test("a client follows a server that starts late, and restarts with another port and store", async (t) => {
  const ports = await freePorts();
  const client = createClient(`http://127.0.0.1:${ports.http}`, { timeoutMs: 120_000 });
  client.on("waiting", () => undefined);
  await assert.rejects(client.tasks.enqueue("a", 1, { timeoutMs: 100 }), { code: "timeout" });
  let node: Server | undefined;
  t.after(() => client.close().then(() => node && stop(node)));
  for (const name of ["first", "second"]) {
    const starting = startServer(
      join(directory.path, name),
      {},
      { ...ports, grpc: await freePort() },
    );
    [node] = await Promise.all([starting, untilGrpc(client)]);
    const { id } = await client.tasks.enqueue(name, 1);
    assert.equal((await client.tasks.get(id)).queue, name);
    await stop(node);
  }
});

test("one URL is enough to survive the loss of its node", async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  const first = await cluster.leader();
  const clients = (["auto", "http"] as const).map((transport) =>
    createClient(first.url, { transport, timeoutMs: 120_000 }).on("waiting", () => undefined),
  );
  const [client] = clients as [Client, Client];
  await cluster.until("all nodes are listed", async () => {
    const { nodes } = await createClient(first.url).cluster.getNodes();
    return nodes.filter(({ http }) => http !== "").length === 3 || null;
  });
  const [handle] = await Promise.all(clients.map(({ tasks }) => tasks.enqueue("kept", 1)));
  const events = handle?.events()[Symbol.asyncIterator]();
  await events?.next();
  const enqueue = () => clients.flatMap(({ tasks }) => [1, 2].map((n) => tasks.enqueue("load", n)));
  await Promise.all([...enqueue(), first.kill().then(() => Promise.all(enqueue()))]);
  await handle?.cancel().catch((error) => assert.equal(error.code, "unknown_outcome"));
  while ((await events?.next())?.done === false);
  assert.equal((await client.tasks.count({ queue: "load" })).count, 8);
  await Promise.all(clients.map((one) => one.close()));
});

test("several clusters share the tasks, and a handle finds its cluster", async () => {
  const clusters = [
    { name: "east", url: server.url },
    { name: "west", url: other.url },
    { name: "down", url: `http://127.0.0.1:${await freePort()}` },
  ];
  for (const transport of ["auto", "http"] as const) {
    const client = createClient({ clusters, transport }).on("waiting", () => undefined);
    const names = new Set<string | undefined>();
    while (names.size < 2) {
      const handle = await client.tasks.enqueue(`spread-${transport}`, 1);
      names.add(handle.cluster);
      const task = await client.workers.claim({ queues: [handle.queue], waitSeconds: 20 });
      assert.deepEqual([task?.id, task?.cluster], [handle.id, handle.cluster]);
      await client.workers.complete(handle.id, { leaseToken: task?.leaseToken, result: 7 });
      assert.equal(await handle.result(), 7);
    }
    assert.deepEqual([...names].sort(), ["east", "west"]);
    await client.close();
  }
});
