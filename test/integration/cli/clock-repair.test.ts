/** `quorumq clock repair` when the repair cannot be made. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { runCli } from "./run.ts";

test("the command stops retrying at its timeout", { timeout: 40_000 }, async (t) => {
  const proxy = createServer((_request, response) => response.writeHead(504).end());
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.close().closeAllConnections());
  const env = { QUORUMQ_URL: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` };
  const { stderr } = await runCli(["clock", "repair", "--timeout", "1"], { env });
  assert.match(stderr, /no response in time/);
});
