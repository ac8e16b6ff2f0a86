/** Graceful shutdown: every accepted request gets a response, and idle clients cause no delay. */
import assert from "node:assert/strict";
import { Agent, request } from "node:http";
import { after, test } from "node:test";
import { granted } from "./fakes/router.ts";
import { closeAll, type Harness, readAll, startHttp } from "./harness.ts";

after(closeAll);
const withTimeout = { timeout: 15_000 };

/** Sends a request on a keep-alive connection. Returns the status, or the error's code. */
function send(http: Harness, agent: Agent, path = "/v1/tasks/none"): Promise<number | string> {
  return new Promise((resolve) => {
    const sent = request({ port: http.port, host: "127.0.0.1", path, agent }, (response) => {
      response.resume().once("end", () => resolve(response.statusCode ?? 0));
    });
    sent.once("error", (error: NodeJS.ErrnoException) => resolve(error.code ?? error.message));
    sent.end();
  });
}

test("a keep-alive connection does not delay the server's close", withTimeout, async () => {
  const http = await startHttp();
  const agent = new Agent({ keepAlive: true });
  assert.equal(await send(http, agent, "/livez"), 200);
  http.server.drain();
  // The connection is idle after this response, while the node stops.
  assert.equal(await send(http, agent, "/livez"), 200);
  const startedMs = performance.now();
  await http.server.close();
  assert.ok(performance.now() - startedMs < 2000);
  agent.destroy();
});

test("busy clients get responses, then a rejection, and never a reset", withTimeout, async () => {
  for (let round = 0; round < 5; round++) {
    const http = await startHttp();
    const seen = new Set<number | string>();
    let isOver = false;
    const clients = Array.from({ length: 8 }, async () => {
      const agent = new Agent({ keepAlive: true });
      for (let last: number | string = 0; !isOver && last !== "ECONNREFUSED";) {
        last = await send(http, agent);
        seen.add(last);
      }
      agent.destroy();
    });
    await send(http, new Agent());
    http.server.drain();
    await http.server.close();
    isOver = true;
    await Promise.all(clients);
    for (const one of seen) assert.ok([404, 503, "ECONNREFUSED"].includes(one), `${one}`);
    assert.ok(seen.has(503));
  }
});

test("all pipelined requests of a connection get a response", withTimeout, async () => {
  const http = await startHttp();
  let finish = (_outcome: ReturnType<typeof granted>): void => undefined;
  const claimed = new Promise<void>((resolve) => {
    http.router.stubClaim = () => undefined;
    http.router.onClaim = (done) => {
      finish = done;
      resolve();
    };
  });
  const socket = await http.connect();
  const text = readAll(socket);
  const claim = '{"waitSeconds":20}';
  const head = "POST /v1/tasks/claim HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n";
  socket.write(`${head}Content-Length: ${claim.length}\r\n\r\n${claim}`);
  socket.write("GET /livez HTTP/1.1\r\nHost: a\r\n\r\n");
  await claimed;
  http.server.drain();
  const closed = http.server.close();
  finish(granted("w", ["1"]));
  const responses = await text;
  await closed;

  const statuses = [...responses.matchAll(/HTTP\/1\.1 (\d+)/gu)].map(([, status]) => status);
  assert.deepEqual(statuses, ["200", "200"]);
});
