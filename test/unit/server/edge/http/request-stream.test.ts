/** The server's side of a request stream. transactions/stream.test.ts has that of a session. */
import { deepEqual, equal, match } from "node:assert/strict";
import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import { after, test } from "node:test";
import { binaryFormat } from "../../../../../src/clients/typescript/transactions/binary-format.ts";
import { FrameReader, streamMediaType } from "../../../../../src/common/api/binary/frames.ts";
import { constants, KiB } from "../../../../../src/common/base/constants/index.ts";
import { sha256OfToken, type TokenEntry } from "../../../../../src/server/auth/token-entries.ts";
import { closeAll, type Harness, startHttp } from "./harness.ts";

after(closeAll);

const entry: TokenEntry = {
  sha256: sha256OfToken("t"),
  subject: "t",
  tenant: "acme",
  roles: ["producer"],
  scopes: null,
  queues: ["q"],
};

function frameOf(body: Uint8Array, length = body.length): Buffer {
  const frame = Buffer.concat([Buffer.alloc(4), body]);
  frame.writeUInt32BE(length);
  return frame;
}

const create = (payload = "") =>
  frameOf(
    binaryFormat.part({
      transactions: [{ operations: [{ op: "create", externalId: "a", payload }] }],
    }),
  );

async function open({ port }: Harness, path = "queues/q/transactions") {
  const headers = { authorization: "Bearer t", "content-type": streamMediaType };
  const input = request(`http://127.0.0.1:${port}/v1/${path}`, { method: "POST", headers });
  input.on("error", () => undefined).flushHeaders();
  const [response] = (await once(input, "response")) as [IncomingMessage];
  const [frames, chunks] = [new FrameReader(KiB), response[Symbol.asyncIterator]()];
  /** Resolves to "ok", "end", or the code of an error. */
  const next = async (): Promise<string> => {
    const frame = frames.next();
    if (frame === null) {
      frames.push((await chunks.next()).value);
      return next();
    }
    if (frame.length === 0) return "end";
    if (frame.readUInt16BE() < 300) return "ok";
    return JSON.parse(JSON.parse(frame.toString("utf8", 2)).body).code;
  };
  const send = (bytes: Buffer) => {
    input.write(bytes);
    return next();
  };
  return { input, status: response.statusCode, next, send };
}

test("frames are found wherever the chunks end", () => {
  const texts = ["a", "", "bcdefgh", "ij"];
  const bytes = Buffer.concat(texts.map((text) => frameOf(Buffer.from(text))));
  for (let size = 1; size <= bytes.length; size++) {
    const [reader, found] = [new FrameReader(7), [] as string[]];
    for (let at = 0; at < bytes.length; at += size) {
      reader.push(bytes.subarray(at, at + size));
      for (let frame = reader.next(); frame; frame = reader.next()) found.push(`${frame}`);
    }
    deepEqual([found, reader.heldBytes], [texts, 0]);
  }
});

test("each frame gets its response in order, and an invalid one fails alone", async () => {
  const http = await startHttp();
  const { input, next, send } = await open(http);
  equal(await send(frameOf(Buffer.alloc(0))), "ok");
  const invalid = [Buffer.alloc(0), Buffer.from("{}"), binaryFormat.part({ transactions: 1 })];
  const large = create("x".repeat(200 * KiB));
  input.end(Buffer.concat([large, ...invalid.map((body) => frameOf(body)), large, create()]));
  const expected = ["ok", ...invalid.map(() => "invalid_argument"), "ok", "ok", "end"];
  for (const code of expected) equal(await next(), code);
  match(await http.metrics.render(), /quorumq_http_requests_total\{class="4xx"\} 3/u);
});

test("a frame that is too large or incomplete ends the stream with an error", async () => {
  const http = await startHttp();
  const large = await open(http);
  const head = frameOf(Buffer.alloc(0), constants.streamFrameBytes + 1);
  deepEqual([await large.send(head), await large.next()], ["payload_too_large", "end"]);
  const short = await open(http);
  short.input.end(create().subarray(0, -1));
  deepEqual([await short.next(), await short.next()], ["invalid_argument", "end"]);
});

test("every frame needs the token's current rights", async () => {
  const http = await startHttp({ tokens: [entry] });
  const { send } = await open(http);
  const changes: [Partial<TokenEntry>, string][] = [
    [{}, "ok"],
    [{ queues: ["other"] }, "permission_denied"],
    [{ tenant: "other" }, "unauthenticated"],
    [{ sha256: sha256OfToken("u") }, "unauthenticated"],
  ];
  for (const [change, code] of changes) {
    http.authenticator.replace({ tokens: [{ ...entry, ...change }] });
    equal(await send(create()), code);
  }
  equal((await open(http)).status, 401);
});

test("a frame counts toward the tenant's bodies until it has its response", async () => {
  const http = await startHttp({ heldBodiesBytes: 300 * KiB });
  const [first, second, third] = [await open(http), await open(http), await open(http)];
  const large = create("x".repeat(200 * KiB));
  equal(await first.send(large), "ok");
  // The response to the small frame shows that the start of the large one has been read.
  equal(await second.send(Buffer.concat([create(), large.subarray(0, 100)])), "ok");
  equal(await third.send(large), "overloaded");
  equal(await second.send(large.subarray(100)), "ok");
});

test("a node that drains ends its streams, and other routes accept none", async () => {
  const http = await startHttp();
  equal((await open(http, "tasks")).status, 415);
  const { send, next } = await open(http);
  equal(await send(create()), "ok");
  http.server.drain();
  equal(await next(), "end");
});
