/** `quorumq clock repair` when the repair cannot be made. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { makeDirectory, startServer } from "../process.ts";
import { runCli } from "./run.ts";

test("a command that every shard rejects below the feature level reports upgrading", async (t) => {
  const directory = makeDirectory();
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: "4", QUORUMQ_FEATURE_LEVEL_MAX: "4" };
  const server = await startServer(join(directory.path, "data"), env);
  t.after(async () => {
    server.signal("SIGKILL");
    await server.ended;
    directory.remove();
  });
  const response = await fetch(`${server.url}/v1/admin/clock/repair`, { method: "POST" });
  assert.match(await response.text(), /"code":"upgrading"/);
  const { stderr } = await runCli(["clock", "repair"], { env: { QUORUMQ_URL: server.url } });
  assert.match(stderr, /needs feature level 5/);
});

test("the command stops retrying at its timeout", { timeout: 40_000 }, async (t) => {
  const proxy = createServer((_request, response) => response.writeHead(504).end());
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.close().closeAllConnections());
  const env = { QUORUMQ_URL: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` };
  const { stderr } = await runCli(["clock", "repair", "--timeout", "1"], { env });
  assert.match(stderr, /no response in time/);
});
