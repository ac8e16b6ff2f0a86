/** The SDK's streams against a bare HTTP/2 server, which observes and controls the framing. */
import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { createServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { type TestContext, test } from "node:test";
import { gzipSync } from "node:zlib";
import {
  createGrpcOpener,
  type ServerEvent,
} from "../../../../src/clients/typescript/grpc/stream.ts";
import { joinMessages } from "../../../../src/common/api/protobuf/grpc-framing.ts";

const joined = (...texts: string[]) => joinMessages(texts.map((text) => Buffer.from(text)));

function read(bytes: Buffer): ServerEvent {
  if (bytes.toString() === "malformed") throw new Error("no such message");
  return { kind: "paused", queues: [bytes.toString()] };
}

/**
 * Opens a stream and completes its handshake. `next` returns each event's message, then the final
 * error code.
 */
async function connect(t: TestContext) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const emitter = new EventEmitter();
  const texts = on(emitter, "text");
  const next = async () => (await texts.next()).value?.[0];
  const endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const stream = createGrpcOpener("/a.B/C", read)(endpoint, {
    event: (event) => emitter.emit("text", event.kind === "paused" && event.queues[0]),
    ended: ({ code }) => emitter.emit("text", code),
  });
  stream.write(Buffer.from("hello"));
  const [peer] = (await once(server, "stream")) as [ServerHttp2Stream];
  const { session } = peer;
  t.after(() => {
    stream.destroy();
    session?.destroy();
    server.close();
  });
  peer.on("error", () => undefined);
  await once(peer, "data");
  peer.respond({ "content-type": "application/grpc", "grpc-encoding": "gzip" });
  peer.write(joined("welcome", "first"));
  assert.deepEqual([await next(), await next()], ["welcome", "first"]);
  return { stream, peer, next };
}

test("messages that are written together arrive together", async (t) => {
  const { stream, peer } = await connect(t);
  stream.write(Buffer.from("results"));
  stream.write(Buffer.from("ready"));
  assert.deepEqual(await once(peer, "data"), [joined("results", "ready")]);
});

test("a compressed message stays in order among uncompressed ones", async (t) => {
  const { peer, next } = await connect(t);
  const compressed = joinMessages([gzipSync("b")]).fill(1, 0, 1);
  peer.write(Buffer.concat([joined("a"), compressed, joined("c")]));
  assert.deepEqual([await next(), await next(), await next()], ["a", "b", "c"]);
});

test("a malformed message closes the stream", async (t) => {
  const { peer, next } = await connect(t);
  peer.write(joined("a", "malformed", "c"));
  assert.deepEqual([await next(), await next()], ["a", "internal"]);
});
