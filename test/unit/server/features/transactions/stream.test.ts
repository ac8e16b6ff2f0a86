/** A session's request stream, through a proxy in front of a real node. */
import { equal, rejects } from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { HttpRequester } from "../../../../../src/clients/typescript/http/request.ts";
import { createClientEffects } from "../../../../../src/clients/typescript/system.ts";
import { binaryFormat } from "../../../../../src/clients/typescript/transactions/binary-format.ts";
import { QueueSession } from "../../../../../src/clients/typescript/transactions/session.ts";
import { streamMediaType } from "../../../../../src/common/api/binary/frames.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

async function start(t: TestContext, passes: "both" | "whole bodies" | "one direction" = "both") {
  const server = await createTestServer();
  t.after(server.close);
  const seen = { requests: 0, streams: [] as { input: IncomingMessage; output: ServerResponse }[] };
  const proxy = createServer((input, output) => {
    const { method, headers } = input;
    if (headers["content-type"] === streamMediaType) seen.streams.push({ input, output });
    else seen.requests++;
    const onward = request(`${server.url}${input.url}`, { method, headers }, (response) => {
      output.writeHead(response.statusCode ?? 500, response.headers).flushHeaders();
      response.pipe(output);
      if (passes === "one direction") input.unpipe();
    });
    onward.on("error", () => undefined);
    output.on("close", () => onward.destroy());
    if (passes === "whole bodies")
      void buffer(input).then(onward.end.bind(onward), () => undefined);
    else input.pipe(onward).flushHeaders();
  }).listen(0, "127.0.0.1");
  t.after(() => proxy.close().closeAllConnections());
  await once(proxy, "listening");
  const real = createClientEffects();
  // Requests follow each other closely whatever the machine.
  const clock = { wallMs: () => real.clock.wallMs(), monotonicMs: () => 0 };
  const endpoints = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const http = new HttpRequester({ endpoints, effects: { ...real, clock } });
  const session = new QueueSession(http, "q", {}, binaryFormat);
  t.after(() => session.close());
  let count = 0;
  /** Asserts that a write takes effect once, and resolves to whether a stream has carried it. */
  const write = async () => {
    const before = seen.requests;
    const { outputs } = await session.transact({
      operations: [{ op: "increment", key: "k", by: 1 }],
    });
    equal(outputs?.[0]?.count, ++count);
    return seen.requests === before;
  };
  const untilStreamed = async () => {
    while (!(await write()));
    return seen.streams.at(-1) as (typeof seen.streams)[number];
  };
  return { session, seen, write, untilStreamed };
}

test("a busy session uses one stream, on which errors stay definite", async (t) => {
  const { session, seen, write, untilStreamed } = await start(t);
  const { output } = await untilStreamed();
  await rejects(session.claim({ count: -1, leaseSeconds: 1, workerId: "w" }), {
    code: "invalid_argument",
    field: "claim.count",
  });
  equal(await write(), true);
  equal(seen.streams.length, 1);
  await Promise.all([session.close(), once(output, "close")]);
});

test("a request that is too large for a frame is an ordinary one", async (t) => {
  const { session, write, untilStreamed } = await start(t);
  await untilStreamed();
  const value = "x".repeat(constants.streamFrameBytes / 2);
  const operations = ["a", "b"].map((key) => ({ op: "put", key, value }) as const);
  equal((await session.transact({ operations })).code, undefined);
  equal(await write(), true);
});

test("a write whose response is lost with the stream takes effect once", async (t) => {
  const { write, untilStreamed } = await start(t);
  const { output } = await untilStreamed();
  t.mock.method(output, "write", () => output.destroy());
  equal(await write(), false);
  await untilStreamed();
});

test("a request that the end of a stream overtakes is sent again without doubt", async (t) => {
  const { session, untilStreamed } = await start(t);
  const { input, output } = await untilStreamed();
  input.unpipe();
  input.once("data", () => output.write(Buffer.alloc(4))).resume();
  await rejects(session.claim({ count: -1, leaseSeconds: 1, workerId: "w" }), {
    code: "invalid_argument",
  });
});

for (const passes of ["whole bodies", "one direction"] as const) {
  test(`behind a proxy that passes only ${passes}, nothing waits for the stream`, async (t) => {
    const { seen, write } = await start(t, passes);
    while (seen.streams.length === 0) await write();
    for (let i = 0; i < 2 * constants.clientStreamRequests; i++) equal(await write(), false);
    equal(seen.streams.length, 1);
  });
}
