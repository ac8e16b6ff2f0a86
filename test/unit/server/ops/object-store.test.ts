/** The time limits of a download from an object store. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import { type TestContext, test } from "node:test";
import { ObjectStore } from "../../../../src/common/platform/object-store/object-store.ts";
import { listenLocally } from "../../../forward-proxy.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

/** Starts a download whose body the test writes. */
async function download(t: TestContext) {
  const server = createServer((_, response) => response.flushHeaders());
  const endpoint = `http://127.0.0.1:${await listenLocally(server)}`;
  t.after(() => server.close().closeAllConnections());
  const effects = new ManualEffects();
  const settings = { endpoint, region: "r", accessKeyId: "a", secretAccessKey: "s" };
  const [[, response], body] = await Promise.all([
    once(server, "request"),
    new ObjectStore(settings, effects.timers).get({ bucket: "backups", key: "one" }),
  ]);
  return { effects, response: response as ServerResponse, chunks: body[Symbol.asyncIterator]() };
}

test("a download may take any time while data arrives", async (t) => {
  const { effects, response, chunks } = await download(t);
  for (let i = 0; i < 10; i++) {
    effects.advance(200_000);
    response.write("a");
    assert.equal(String((await chunks.next()).value), "a");
  }
  response.end();
  assert.ok((await chunks.next()).done);
  assert.equal(effects.pending, 0);
});

test("a download fails when the store stops sending", async (t) => {
  const { effects, chunks } = await download(t);
  const failed = assert.rejects(chunks.next(), { message: "s3://backups/one: no data for 300 s" });
  while (effects.pending === 0) await new Promise(setImmediate);
  effects.advance(300_000);
  await failed;
});
