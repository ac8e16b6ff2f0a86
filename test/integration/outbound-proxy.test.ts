/** Webhooks and backups in a network whose only way out is a proxy. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { S3rver } from "../../.ci/tools/s3rver.ts";
import { ForwardProxy, listenLocally } from "../forward-proxy.ts";
import { httpClient } from "../http-client.ts";
import {
  canary,
  type Env,
  makeDirectory,
  runQuorumq,
  type Server,
  startServer,
} from "./process.ts";

const directory = makeDirectory();
const s3 = new S3rver({
  address: "127.0.0.1",
  port: 0,
  silent: true,
  vhostBuckets: false,
  directory: join(directory.path, "objects"),
  configureBuckets: [{ name: "backups", configs: [] }],
});
const calls: string[] = [];
const receiver = createServer((request, response) => {
  calls.push(`${request.headers.host}${request.url}`);
  request.resume();
  response.end();
});
const handshakeErrors: string[] = [];
receiver.on("tlsClientError", ({ message }) => handshakeErrors.push(message));
let proxy: ForwardProxy;
let env: Env;
let server: Server;

before(async () => {
  const certs = join(directory.path, "certs");
  await runQuorumq(["certs", "--out", certs, "proxy", "receiver=93.184.216.34"]);
  const read = (name: string) => readFileSync(join(certs, `${name}.pem`), "utf8");
  receiver.setSecureContext({ cert: read("receiver"), key: read("receiver-key") });
  proxy = await ForwardProxy.start({
    plainPort: (await s3.run()).port,
    tunnelPort: await listenLocally(receiver),
    credentials: `node:${canary}`,
    tls: { cert: read("proxy"), key: read("proxy-key") },
  });
  const url = `https://node:${canary}@127.0.0.1:${proxy.port}`;
  env = {
    HTTPS_PROXY: url,
    http_proxy: url,
    NODE_EXTRA_CA_CERTS: join(certs, "ca.pem"),
    AWS_ENDPOINT_URL: "http://objects.example.invalid",
    AWS_ACCESS_KEY_ID: "S3RVER",
    AWS_SECRET_ACCESS_KEY: "S3RVER",
    QUORUMQ_DEV: "true",
    QUORUMQ_LOG_LEVEL: "debug",
  };
  server = await startServer(join(directory.path, "data"), env);
});
after(async () => {
  server?.signal("SIGTERM");
  await server?.ended;
  proxy?.stop();
  receiver.close().closeAllConnections();
  await s3.close();
  directory.remove();
});

test("a webhook is delivered through the proxy, unless its address is private", async () => {
  const http = httpClient(server.url);
  const blocked = http.tasks.enqueue("mail", 1, { webhook: "https://10.0.0.1/private" });
  await assert.rejects(blocked, /webhooks\.allow/u);
  const { id } = await http.tasks.enqueue("mail", 1, { webhook: "https://93.184.216.34/public" });
  await http.tasks.cancel(id);
  const deadline = performance.now() + 60_000;
  while (calls.length === 0) {
    if (performance.now() > deadline) {
      const seen = { requests: proxy.requests, errors: proxy.errors, handshakeErrors };
      assert.fail(`${JSON.stringify(seen)}\n${server.output.stdout}`);
    }
    await delay(100);
  }
  assert.deepEqual(new Set(calls), new Set(["93.184.216.34/public"]));
  assert.deepEqual(new Set(proxy.requests), new Set(["CONNECT 93.184.216.34:443"]));
});

test("a backup is saved and read through the proxy, and the node is contacted directly", async () => {
  const saved = await runQuorumq(["backup", "s3://backups/one", "--url", server.url], env);
  assert.equal(saved.code, 0, saved.stderr);
  const checked = await runQuorumq(["backup", "verify", "s3://backups/one"], env);
  assert.equal(checked.code, 0, checked.stderr);
  assert.deepEqual(
    proxy.requests.filter((request) => !request.startsWith("CONNECT 93.")),
    ["PUT", "GET"].map((method) => `${method} http://objects.example.invalid/backups/one`),
  );
});
