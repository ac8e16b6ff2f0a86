/** `POST /workers/recover` on four real shards. */
import { deepEqual, equal } from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { specIdentity } from "../../../../spec/product/http-api.ts";
import { Product } from "../../../../spec/product/product.ts";

const key = "secret";
const workerId = `host:1 #${createHash("sha256").update(key).digest("hex").slice(0, 16)}`;

async function start() {
  const product = new Product(4, 1);
  await product.start();
  const { loop } = product;
  const send = async (route: string, body: object, params = {}, identity = specIdentity) => {
    const exchange = product.send({ route, body, params }, identity);
    await loop.runUntil(() => exchange.response !== null);
    return present(exchange.response, "a response").body as Record<string, unknown>;
  };
  return {
    send,
    wait: (ms: number) => loop.finish(new Promise<void>((resolve) => loop.after(ms, resolve))),
    recover: (fields: object = {}, identity = specIdentity) =>
      send("POST /workers/recover", { workerId, key, ...fields }, {}, identity),
    async lease(queue: string, fields: object = {}, holder = workerId) {
      const { id } = await send("POST /tasks", { queue, payload: 1, ...fields });
      await send("POST /tasks/claim", { queues: [queue], workerId: holder });
      return async () => {
        const task = await send("GET /tasks/:id", {}, { id });
        return [task["failureReason"] ?? task["state"], task["attempts"]];
      };
    },
  };
}

test("after a signal the tasks return without an attempt, unless they have only one", async () => {
  const { lease, recover, wait } = await start();
  const tasks = [
    await lease("a"),
    await lease("b", { idempotencyKey: "k" }),
    await lease("c", { maxAttempts: 1 }),
    await lease("d", {}, "another worker"),
  ];
  deepEqual(await recover({ signaled: true }), { tasks: 3 });
  await wait(1000);
  const states = [];
  for (const read of tasks) states.push((await read()).join());
  deepEqual(states, ["ready,0", "ready,0", "out_of_attempts,1", "leased,1"]);
  deepEqual(await recover({ signaled: true }), { tasks: 0 });
});

test("a dry run lists the leases, and ends none", async () => {
  const { send, lease, recover } = await start();
  const read = await lease("a");
  await lease("b", {}, "another worker");
  const [{ id, leaseToken }] = (await recover({ dryRun: true }))["leases"] as [
    Record<string, string>,
  ];
  deepEqual(await read(), ["leased", 1]);
  await send("POST /tasks/:id/abandon", { leaseToken }, { id });
  deepEqual(await recover({ dryRun: true }), { tasks: 0, leases: [] });
});

test("without a signal it is a crash", async () => {
  const { send, lease, recover, wait } = await start();
  await send("PUT /queues/:queue", { maxCrashes: 2 }, { queue: "a" });
  const read = await lease("a");
  await recover();
  await wait(30_000);
  deepEqual(await read(), ["ready", 1]);
  await send("POST /tasks/claim", { workerId });
  await recover();
  await wait(1000);
  deepEqual(await read(), ["crashed", 2]);
});

test("it needs the worker's key, and reaches only the token's tenant and queues", async () => {
  const { lease, recover } = await start();
  await lease("open");
  const read = await lease("shut");
  equal((await recover({ key: "guess" }))["code"], "permission_denied");
  deepEqual(await recover({}, { ...specIdentity, tenant: "other" }), { tasks: 0 });
  const restricted = { ...specIdentity, queues: new Set(["open"]) };
  deepEqual(await recover({ signaled: true }, restricted), { tasks: 1 });
  deepEqual(await read(), ["leased", 1]);
});
