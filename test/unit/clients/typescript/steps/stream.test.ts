/** Steps beside a scripted gRPC stream. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import {
  createClient,
  type UntypedWorkerOptions,
} from "../../../../../src/clients/typescript/index.ts";
import { FakeServer } from "../fake-server.ts";
import { closeServers, json, listen } from "../http-server.ts";
import { gate, type SentItem } from "./harness.ts";

async function start(t: TestContext, handler: UntypedWorkerOptions["handler"]) {
  const server = new FakeServer();
  const sent: string[] = [];
  const { url } = await listen((_, response, body) => {
    const { items = [] } = (body ?? {}) as { items?: (SentItem & { leaseToken: string })[] };
    const results = items.map(({ op, name, leaseToken }) => {
      sent.push(`${op} ${leaseToken}`);
      return op === "sleep" ? { step: { name, kind: "sleep", state: "waiting" } } : {};
    });
    json(response, 200, { results });
  });
  const client = createClient(url, { grpc: await server.listen() });
  t.after(async () => {
    await client.close();
    server.close();
    closeServers();
  });
  const worker = client.createWorker({ queues: ["mail"], handler });
  await worker.start();
  return { server, sent, worker };
}

test("a handler with steps starts again under a new lease, and loads them again", async (t) => {
  const running = gate();
  const { server, sent } = await start(t, ({ attempt }, { step }) =>
    step.run("a", ({ abortSignal: signal }) => {
      running.open();
      return attempt > 1 || once(signal, "abort").then(() => false);
    }),
  );
  const { id } = server.addTask("mail", "1", { lease_token: 5000 });
  await running.opened;
  server.addTask("mail", "1", { id, lease_token: 6000, attempts: 2 });
  await server.until(() => server.settlesOf("result_batch").length > 0);
  assert.deepEqual(sent, ["open 5000", "open 6000", "save 6000"]);
});

test("a suspension follows the log lines, and then ends the lease on the stream", async (t) => {
  const { server, sent } = await start(t, (_, { step, log }) => {
    log("waiting");
    return step.sleep("a", "60s");
  });
  server.addTask("mail", "1", { lease_token: 5000 });
  await server.until(() => server.settlesOf("abandon").length > 0);
  assert.deepEqual(sent, ["open 5000", "sleep 5000", "suspend 5000"]);
  assert.equal(server.settles[0]?.kind, "heartbeat");
});

test("a token that may not abandon tasks can suspend them, and keeps claiming", async (t) => {
  const { server, worker } = await start(t, (_, { step }) => step.sleep("a", "60s"));
  server.rejectSettles.set("abandon", "permission_denied");
  for (const payload of ["1", "2"]) {
    server.addTask("mail", payload);
    await new Promise((resolve) => worker.once("suspended", resolve));
  }
});
