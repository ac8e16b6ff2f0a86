/** What a client reports while it has no working connection. */
import assert from "node:assert/strict";
import { createServer as createHttpServer } from "node:http";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { test } from "node:test";
import { Outage } from "../../../../src/clients/typescript/grpc/outage.ts";
import { diagnoseEndpoint } from "../../../../src/clients/typescript/grpc/probe.ts";
import { createClient, QuorumQError } from "../../../../src/clients/typescript/index.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";
import { FakeServer } from "./fake-server.ts";
import { ManualEffects } from "./manual-effects.ts";

const nextIteration = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

function watch(found: string | null = null) {
  const effects = new ManualEffects();
  const reported: string[] = [];
  const outage = new Outage({
    effects,
    probe: async () => found,
    report: (error) => reported.push(error.message),
  });
  return { effects, reported, outage };
}

test("an outage is reported after 3 s with every address and reason, then at growing intervals", async () => {
  const { effects, reported, outage } = watch();
  outage.begin();
  outage.failed("a:1", "a:1: connect ECONNREFUSED");
  outage.failed("b:1", "b:1: no such host");
  effects.advance(2_999);
  await nextIteration();
  assert.deepEqual(reported, []);
  effects.advance(1);
  await nextIteration();
  assert.deepEqual(reported, [
    "no connection for 3 s: a:1: connect ECONNREFUSED; b:1: no such host",
  ]);
  for (const expected of [1, 2, 2, 3]) {
    effects.advance(5_000);
    outage.begin();
    await nextIteration();
    assert.equal(reported.length, expected);
  }
});

test("a connection that stays up or makes progress ends the outage", async () => {
  const { effects, reported, outage } = watch();
  outage.begin();
  outage.failed("a:1", "a:1: down");
  outage.opened();
  effects.advance(10_000);
  await nextIteration();
  assert.deepEqual([reported, outage.summary, effects.pending], [[], "", 0]);
});

test("connections that open and are rejected repeatedly count as an outage", async () => {
  const { effects, reported, outage } = watch();
  for (let i = 0; i < 20; i++) {
    outage.begin();
    outage.opened();
    effects.advance(10);
    outage.failed("a:1", "a:1: no leader is known");
    effects.advance(150);
    await nextIteration();
  }
  assert.deepEqual(reported, ["no connection for 3 s: a:1: no leader is known"]);
});

test("a probe's diagnosis replaces the connection's own error", async () => {
  const { effects, reported, outage } = watch("expects TLS");
  outage.begin();
  outage.failed("a:1", "a:1: dropped");
  effects.advance(3_000);
  await nextIteration();
  outage.failed("a:1", "a:1: dropped");
  assert.deepEqual(
    [reported[0], outage.summary],
    ["no connection for 3 s: a:1: expects TLS", "a:1: expects TLS"],
  );
});

async function listen(server: Server): Promise<string> {
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

const { timers } = createClientEffects();
const outsiders: readonly (readonly [string, Server, RegExp])[] = [
  ["an HTTP port", createHttpServer(), /HTTP\/1\.1/u],
  ["TLS", saying(Buffer.of(21, 3, 1, 0, 2, 2, 70)), /expects TLS/u],
  ["a database", saying(Buffer.from("-ERR unknown command\r\n")), /neither gRPC nor HTTP/u],
  [
    "a peer that closes the connection",
    createServer((socket) => socket.end()),
    /without a response/u,
  ],
];

function saying(respond: Buffer): Server {
  return createServer((socket: Socket) => {
    socket.on("error", () => undefined);
    socket.once("data", () => socket.write(respond));
  });
}

for (const [what, server, expected] of outsiders) {
  test(`a probe recognizes ${what}`, async () => {
    const endpoint = await listen(server);
    assert.match((await diagnoseEndpoint(endpoint, timers)) ?? "", expected);
    server.close();
  });
}

test("a probe has no diagnosis for a healthy node or a closed port", async () => {
  const server = new FakeServer();
  const endpoint = await server.listen();
  assert.equal(await diagnoseEndpoint(endpoint, timers), null);
  server.close();
  assert.equal(await diagnoseEndpoint("127.0.0.1:9", timers), null);
});

test("a producer's error and a worker's event name the failing address and the reason", async () => {
  const endpoints = "127.0.0.1:9";
  const producer = createClient({ grpc: endpoints, timeoutMs: 300 });
  await assert.rejects(
    producer.tasks.enqueue("mail", 1),
    (error) =>
      error instanceof QuorumQError && /127\.0\.0\.1:9: connect ECONNREFUSED/u.test(error.message),
  );
  await producer.close();
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["mail"],
    handler: () => undefined,
  });
  const starting = worker.start();
  const reported = await new Promise<string>((resolve) => {
    worker.on("waiting", ({ error }) => resolve(error.message));
  });
  assert.match(reported, /^no connection for 3 s: 127\.0\.0\.1:9: connect ECONNREFUSED/u);
  // A shutdown signal at this time must not end the program with an uncaught error.
  await Promise.all([worker.stop(), starting]);
  await assert.rejects(worker.start(), { code: "closed" });
});
