/** The client has a call for every route that the server describes. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, startServer } from "../process.ts";
import { featureCalls, rejected } from "./feature-calls.ts";
import { startProxy } from "./proxy.ts";

/** Routes that add nothing to another route, or are only for other programs. */
const withoutCall = {
  "POST /tasks": "enqueue sends batches",
  "POST /tasks/unique": "enqueue sends batches",
  "POST /tasks/{id}/output": "workers send it for context.output",
  "POST /workers/recover": "a worker sends it when it starts",
  "GET /queues/{queue}/repeats": "the backend for BullMQ sends it",
  "POST /queues/{queue}/check": "the dry run of an import sends it",
  "GET /livez": "for probes; getReadiness says more",
  "GET /healthz": "for probes; getHealth says more",
};

async function callCluster({ cluster }: Client): Promise<void> {
  assert.ok((await cluster.getOverview()).queues > 0);
  assert.ok((await cluster.getUsage()).storedBytes.used > 0);
  assert.equal((await cluster.getIdentity()).tenant, "default");
  assert.equal((await cluster.getNodes()).nodes.length, 1);
  assert.ok((await cluster.getHealth()).status === "ok" && (await cluster.getReadiness()).isReady);
  assert.match(await cluster.getMetrics(), /^quorumq_/mu);
  assert.ok((await buffer(await cluster.backup())).includes("ustar"));
  const { getRaftStatus, startCompaction, getCompaction, repairClock } = cluster;
  for (const call of [getRaftStatus, startCompaction, getCompaction, repairClock]) await call();
  const codes = ["invalid_argument", "not_found", "method_not_allowed"];
  await rejected(cluster.addMember({ id: "n", raft: "127.0.0.1:1" }), ...codes);
  await rejected(cluster.updateMember("n", { raft: "127.0.0.1:1" }), ...codes);
  await rejected(cluster.removeMember("n"), ...codes);
  await rejected(cluster.checkStop("n"), "not_found");
  const self = (await cluster.getPlacement()).nodes[0]?.id ?? "";
  assert.equal((await cluster.reserveStop(self, { ttlSeconds: 1 })).mayStop, false);
  await cluster.releaseStop(self);
  assert.equal((await cluster.getPlacement()).nodes[0]?.leaders, 1);
  await rejected(cluster.updatePlacement({ replicas: 3 }), ...codes);
  await rejected(cluster.planPlacement({ add: "n", zone: "a" }), ...codes);
  await rejected(cluster.recoverShards({ shards: [0] }), ...codes);
  await rejected(cluster.transferLeader({ to: "n" }), ...codes);
}

test("every route has a call", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(join(directory.path, "data"));
  const proxy = await startProxy(server.url);
  const client = createClient(proxy.url, { transport: "http" });
  t.after(async () => {
    await client.close();
    proxy.close();
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const { paths } = await client.cluster.getOpenApi();
  for (const call of [...featureCalls, callCluster]) {
    await call(client, proxy.seen);
  }
  await client.close();
  // Topics exist only for codeQ's clients.
  const routes = Object.entries(paths as Record<string, object>).flatMap(([path, methods]) =>
    Object.keys(methods)
      .filter((method) => /^(get|put|post|delete)$/u.test(method) && !/codeq|topics/u.test(path))
      .map((method) => `${method.toUpperCase()} ${path}`),
  );
  const sent = proxy.seen.map((line) => line.replace(" /v1/", " /"));
  const matches = (route: string, line: string) =>
    routes.includes(line)
      ? line === route
      : new RegExp(`^${route.replace(/\{\w+\}/gu, "[^/]+")}$`, "u").test(line);
  const unused = routes.filter((route) => !sent.some((line) => matches(route, line)));
  assert.deepEqual(
    unused.filter((route) => !(route in withoutCall)),
    [],
  );
});
