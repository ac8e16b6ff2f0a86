/** Bad input 5.1-08: many requests on one connection without waiting for the responses. */
import assert from "node:assert/strict";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { after, before, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { RequestBudget } from "../../../../../src/common/base/request-budget.ts";
import { createClock, createTimers } from "../../../../../src/common/platform/system.ts";
import { serveSequentially } from "../../../../../src/server/edge/http/pipeline.ts";
import { granted } from "./fakes/router.ts";
import { closeAll, type Harness, parseRaw, readAll, startHttp } from "./harness.ts";

let http: Harness;
const withTimeout = { timeout: 15_000 };
const most = 1 + constants.httpPipelinedWaiting;

before(async () => {
  http = await startHttp();
});
after(async () => {
  assert.equal((await http.get("/livez")).status, 200);
  await closeAll();
});

function createOf(n: number, more = ""): string {
  const body = JSON.stringify({ queue: "q", payload: n });
  const head = `POST /v1/tasks HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n`;
  return `${head}${more}Content-Length: ${body.length}\r\n\r\n${body}`;
}

function createsOf(count: number): string {
  const last = createOf(count - 1, "Connection: close\r\n");
  return Array.from({ length: count - 1 }, (_, i) => createOf(i)).join("") + last;
}

/** Returns the statuses of the responses in `text`, in order. */
function statusesIn(text: string): number[] {
  return [...text.matchAll(/HTTP\/1\.1 (\d{3})/gu)].map((match) => Number(match[1]));
}

test("pipelined requests get their responses in order, up to the limit", withTimeout, async () => {
  const socket = await http.connect();
  const responses = readAll(socket);
  socket.write(createsOf(most));
  const text = await responses;
  assert.deepEqual(statusesIn(text), Array(most).fill(202));
  const payloads = [...text.matchAll(/"payload":(\d+)/gu)].map((match) => Number(match[1]));
  assert.deepEqual(
    payloads,
    Array.from({ length: most }, (_, i) => i),
  );
});

test(
  "a pipelined claim waits for earlier requests, and is canceled with its connection",
  withTimeout,
  async () => {
    const node = await startHttp();
    node.router.stubClaim = () => undefined;
    const claimed = () =>
      new Promise<(outcome: ReturnType<typeof granted>) => void>((resolve) => {
        node.router.onClaim = resolve;
      });
    const first = claimed();
    const socket = await node.connect();
    const body = '{"waitSeconds":20}';
    const head = "POST /v1/tasks/claim HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n";
    socket.write(`${head}Content-Length: ${body.length}\r\n\r\n${body}`.repeat(3));
    const done = await first;
    assert.equal((await node.get("/livez")).status, 200);
    assert.equal(node.router.claims.length, 1);
    const second = claimed();
    done(granted("w", ["1"]));
    await second;
    assert.equal(node.router.claims.length, 2);
    const canceled = new Promise<void>((resolve) => {
      node.router.onCanceledClaim = resolve;
    });
    socket.destroy();
    await canceled;
    assert.equal(node.router.claims.length, 2);
  },
);

test(
  "5.1-08 a flood of requests is rejected, and one request is executed",
  withTimeout,
  async () => {
    const node = await startHttp();
    const socket = await node.connect();
    const responses = readAll(socket);
    const burst = createOf(1).repeat(100);
    for (let i = 0; i < 50; i++) socket.write(burst);
    const text = await responses;
    const statuses = statusesIn(text);
    assert.deepEqual(statuses, [202, 429]);
    const last = parseRaw(text.slice(text.lastIndexOf("HTTP/1.1 ")));
    assert.deepEqual(
      [last.body["code"], last.headers.get("connection")],
      ["rate_limited", "close"],
    );
    assert.equal(last.headers.get("retry-after"), "1");
    assert.equal(node.router.created.length, 1);
  },
);

test(
  "5.1-08 a flood that reads no responses is disconnected after a delay",
  withTimeout,
  async () => {
    const node = await startHttp();
    const sockets = await Promise.all(Array.from({ length: 4 }, () => node.connect()));
    const closed = sockets.map((socket) => new Promise((over) => socket.once("close", over)));
    const burst = Buffer.from(createOf(1).repeat(1000));
    for (const socket of sockets) {
      socket.pause();
      for (let i = 0; i < 200; i++) socket.write(burst);
    }
    const started = performance.now();
    const others = await Promise.all(Array.from({ length: 20 }, () => node.get("/livez")));
    assert.ok(others.every(({ status }) => status === 200));
    await Promise.all(closed);
    assert.ok(performance.now() - started > constants.httpPipelinedHoldMs * 0.9);
    assert.equal(node.router.created.length, 4);
  },
);

test("5.1-08 the server stops reading the connection of a flood", withTimeout, async () => {
  let seen = 0;
  let rejected = 0;
  const handle = (_request: IncomingMessage, response: ServerResponse) => response.end("x");
  const gate = serveSequentially({
    handle: (request, response) => setTimeout(() => handle(request, response), 100),
    reject: () => rejected++,
    requestBudget: new RequestBudget({ clock: createClock(), timers: createTimers() }),
  });
  const server = createServer((request, response) => {
    seen++;
    gate(request, response);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const socket = connect(port, "127.0.0.1");
  socket.on("error", () => undefined);
  const request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
  socket.resume().write(request.repeat(100_000));
  await new Promise((resolve) => socket.once("data", resolve));
  for (let turn = 0; turn < 200; turn++) await new Promise((go) => setImmediate(go));
  assert.equal(seen, most + 1, "the requests after the first excess one are not parsed");
  assert.equal(rejected, 1);
  socket.destroy();
  server.close();
});

test(
  "a POST starts with its complete body, and a GET starts immediately",
  withTimeout,
  async () => {
    const wereWhole: boolean[] = [];
    const server = createServer(
      serveSequentially({
        handle: (request, response) => {
          wereWhole.push(request.complete);
          response.end();
        },
        reject: () => undefined,
        requestBudget: new RequestBudget(
          { clock: createClock(), timers: createTimers() },
          () => 60_000,
        ),
      }),
    );
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const { port } = server.address() as AddressInfo;
    const read = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    for (const request of [createsOf(1), read]) {
      const socket = connect(port, "127.0.0.1");
      socket.write(request);
      await readAll(socket);
    }
    server.close();
    assert.deepEqual(wereWhole, [true, false]);
  },
);

test(
  "a POST is executed even if its client does not wait for the response",
  withTimeout,
  async () => {
    const node = await startHttp();
    const claimed = new Promise((resolve) => {
      node.router.onClaim = resolve;
    });
    const socket = await node.connect();
    const head = "POST /v1/tasks/claim HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n";
    socket.end(`${head}Content-Length: 2\r\n\r\n{}`);
    await claimed;
    assert.equal(node.router.claims.length, 1);
  },
);

test("invalid bytes after a write do not replace its response", withTimeout, async () => {
  const socket = await http.connect();
  const responses = readAll(socket);
  socket.write(`${createOf(1)}this is not HTTP\r\n\r\n`);
  assert.deepEqual(statusesIn(await responses), [202]);
});
