/** The SDK's HTTP calls when a web proxy is configured. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, test } from "node:test";
import { fetchNode, hasProxy } from "../../../../src/clients/typescript/http/direct-fetch.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";

const { timers } = createClientEffects();
const seen: string[] = [];
const server = createServer((request, response) => {
  seen.push(`${request.method} ${request.url} ${request.headers.authorization}`);
  if (request.url === "/none") response.writeHead(204).end();
  else if (request.url === "/moved")
    response.writeHead(307, { location: "http://x.test" }).end("{}");
  else request.pipe(response);
}).listen(0, "127.0.0.1");
await once(server, "listening");
const base = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
const names = ["HTTP_PROXY", "HTTPS_PROXY"];
// Nothing listens on this port.
for (const name of names) process.env[name] = "http://127.0.0.1:9";

after(() => {
  for (const name of names) delete process.env[name];
  server.closeAllConnections();
  server.close();
});

function call(path: string, body?: string): Promise<Response> {
  const { signal } = new AbortController();
  const headers = { authorization: "Bearer t" };
  const sent = body === undefined ? {} : { method: "POST", body };
  return fetchNode(new URL(path, base), { ...sent, headers, signal, timers });
}

test("each proxy variable is recognized", () => {
  assert.ok(!hasProxy({ HTTP_PROXY: "", PATH: "/bin" }));
  for (const name of ["http_proxy", "HTTPS_PROXY", "ALL_PROXY"])
    assert.ok(hasProxy({ [name]: "p" }));
});

test("direct requests treat bodies, headers, empty responses and redirects as fetch does", async () => {
  assert.equal(await (await call("/echo", '{"a":1}')).text(), '{"a":1}');
  assert.equal((await call("/none")).status, 204);
  const moved = await call("/moved");
  assert.deepEqual([moved.status, moved.headers.get("location")], [307, "http://x.test"]);
  assert.deepEqual(seen, ["POST /echo Bearer t", "GET /none Bearer t", "GET /moved Bearer t"]);
});

test("an unreachable node is reported with the direct error, not the proxy's", async () => {
  const { signal } = new AbortController();
  const nobody = fetchNode(new URL("http://127.0.0.1:9/"), { signal, timers });
  await assert.rejects(nobody, ({ cause }: Error) =>
    /ECONNREFUSED 127\.0\.0\.1:9/.test(String(cause)),
  );
});
