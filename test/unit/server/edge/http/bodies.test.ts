/** Bodies that arrive in pieces, and too many of them at once. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import { constants, MiB } from "../../../../../src/common/base/constants/index.ts";
import { assertRejected, closeAll, type Harness, parseRaw, readAll, startHttp } from "./harness.ts";

let http: Harness;
const withTimeout = { timeout: 30_000 };
const head = "HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n";

before(async () => {
  http = await startHttp();
});
after(async () => {
  assert.equal((await http.get("/livez")).status, 200);
  await closeAll();
});

/** A payload in which every position has different text. */
function textOf(length: number): string {
  return Array.from({ length: Math.ceil(length / 8) }, (_, i) => String(i).padStart(8, "0"))
    .join("")
    .slice(0, length);
}

async function createInPieces(length: number, pieces: number, chunked: boolean): Promise<void> {
  const payload = textOf(length);
  const body = JSON.stringify({ queue: "q", payload });
  const socket = await http.connect();
  const response = readAll(socket);
  const size = chunked ? "Transfer-Encoding: chunked" : `Content-Length: ${body.length}`;
  socket.write(`POST /v1/tasks ${head}Connection: close\r\n${size}\r\n\r\n`);
  const step = Math.ceil(body.length / pieces);
  for (let at = 0; at < body.length; at += step) {
    const piece = body.slice(at, at + step);
    socket.write(chunked ? `${piece.length.toString(16)}\r\n${piece}\r\n` : piece);
    await new Promise((resolve) => setImmediate(resolve));
  }
  if (chunked) socket.write("0\r\n\r\n");
  assert.equal(parseRaw(await response).status, 202);
  const json = JSON.stringify(payload);
  const arrived = http.router.created.some((one) => one.payload === json);
  assert.ok(arrived, `${length} characters in ${pieces} pieces`);
}

test("a body arrives unchanged, in any number of pieces", withTimeout, async () => {
  for (const chunked of [false, true]) {
    for (const length of [1, 100, 65_536 - 25, 65_536, 200_000, 900_000]) {
      for (const pieces of [1, 2, 7, 97]) await createInPieces(length, pieces, chunked);
    }
  }
});

test("two long bodies that arrive at once are not mixed", withTimeout, async () => {
  const before = http.router.created.length;
  const lengths = [300_000, 400_001, 500_002];
  await Promise.all(lengths.map((length) => createInPieces(length, 40, false)));
  assert.equal(http.router.created.length, before + lengths.length);
});

test(
  "5.1-08 the largest unfinished bodies are rejected, and short bodies are still accepted",
  withTimeout,
  async () => {
    const body = 8 * MiB;
    const sockets = await Promise.all(Array.from({ length: 8 }, () => http.connect()));
    const responses = sockets.map((socket) => {
      socket.write(`POST /v1/tasks/bulk ${head}Content-Length: ${body}\r\n\r\n`);
      socket.write(Buffer.alloc(body - 1, 32));
      return readAll(socket).then(parseRaw);
    });
    const rejected = 8 - Math.floor(constants.httpBodiesBytes / body);
    let count = 0;
    const enough = new Promise<void>((resolve) => {
      for (const response of responses) {
        response.then(() => {
          if (++count === rejected) resolve();
        }, assert.fail);
      }
    });
    await enough;
    assert.equal((await http.post("/v1/tasks", { queue: "q", payload: 1 })).status, 202);
    await createInPieces(500_000, 10, false);
    for (const socket of sockets) socket.destroy();
    const all = await Promise.all(responses);
    const reported = all.filter(({ status }) => status !== 0);
    // The last create may have displaced one more body.
    assert.ok(reported.length - rejected <= 1, `${reported.length} were rejected`);
    for (const response of reported) assertRejected(response, 503, "overloaded");
  },
);

test("a client that is still sending a rejected body is not reset", withTimeout, async () => {
  const own = await startHttp();
  const sockets = await Promise.all(Array.from({ length: 4 }, () => own.connect()));
  const rejections = sockets.map(async (socket) => {
    socket.allowHalfOpen = true;
    const response = readAll(socket);
    socket.write(`POST /v1/tasks/bulk ${head}Content-Length: ${8 * MiB}\r\n\r\n`);
    socket.write(Buffer.alloc(7 * MiB, 32));
    await once(socket, "end");
    return { socket, response };
  });
  const { socket, response } = await Promise.race(rejections);
  // A closed socket responds to the first piece with a reset, which fails the next one.
  const write = promisify<Buffer>(socket.write).bind(socket);
  for (let piece = 0; piece < 4; piece++) await write(Buffer.alloc(MiB / 8, 32));
  socket.end();
  assertRejected(parseRaw(await response), 503, "overloaded");
  for (const other of sockets) other.destroy();
});
