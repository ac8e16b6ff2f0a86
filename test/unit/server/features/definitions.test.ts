/** Definitions on four real shards, on virtual time. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { present } from "../../../../src/common/base/assert.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { LimitService } from "../../../../src/server/features/limits/service.ts";
import { ScheduleService } from "../../../../src/server/features/schedules/service.ts";
import { Product } from "../../../spec/product/product.ts";

type Fields = Readonly<Record<string, unknown>>;

const hourly = { name: "hourly", everySeconds: 3600, payload: { n: 1 } };
const v1 = {
  queue: "q",
  settings: { maxAttempts: 2, backoffSeconds: 5 },
  limits: [{ concurrency: 4 }],
  schedules: [hourly],
};
const v2 = { queue: "q", settings: { maxAttempts: 3 }, limits: [{ concurrency: 8, rate: 9 }] };

async function start() {
  const product = new Product(4, 1);
  await product.start();
  const { loop } = product;
  const send = async (route: string, params: object = {}, body: object = {}) => {
    const exchange = product.send({ route, params: { queue: "q", ...params }, query: {}, body });
    await loop.runUntil(() => exchange.response !== null);
    const response = present(exchange.response, "a response");
    return { status: response.status, ...(response.body as Fields) } as Fields;
  };
  const publish = async (mode: string, definition: object) => {
    const response = await send("POST /definitions", {}, { mode, definitions: [definition] });
    equal(response["status"], 200, JSON.stringify(response));
    return (response["definitions"] as Fields[])[0] as Fields;
  };
  return {
    product,
    send,
    publish,
    /** Lets time pass while workers run these definitions. */
    async run(seconds: number, ...definitions: object[]) {
      for (let left = seconds; left > 0; left -= 10) {
        await loop.finish(new Promise<void>((resolve) => loop.after(10_000, resolve)));
        for (const one of definitions) await publish("renew", one);
      }
    },
    /** Returns the attempts, the concurrency and the schedule's interval. */
    async inEffect() {
      const settings = await send("GET /queues/:queue");
      const limit = await send("GET /limits/:name", { name: "queue:q" });
      const schedule = await send("GET /schedules/:name", { name: "q.hourly" });
      return [settings["maxAttempts"], limit["concurrency"], schedule["everySeconds"]];
    },
  };
}

test("the newer version wins while it has workers, and then the older one returns", async () => {
  const { publish, run, inEffect } = await start();
  await publish("start", v1);
  deepEqual(await inEffect(), [2, 4, 3600]);
  await publish("start", v2);
  deepEqual(await inEffect(), [3, 8, undefined]);
  equal((await publish("start", v1))["inForce"], false);
  await run(90, v1, v2);
  deepEqual(await inEffect(), [3, 8, undefined]);
  // Neither kind of worker reaches the cluster, and the old ones are back first.
  await run(120);
  await run(10, v1);
  deepEqual(await inEffect(), [3, 8, undefined]);
  await run(30, v1);
  deepEqual(await inEffect(), [2, 4, 3600]);
  await run(10, v1, v2);
  deepEqual(await inEffect(), [3, 8, undefined]);
});

test("a definition that declares nothing is older than any other, and leaves nothing behind", async () => {
  const { send, publish, run, inEffect } = await start();
  const empty = { queue: "q" };
  await publish("start", empty);
  equal((await send("GET /definitions/:queue"))["status"], 404);
  await publish("start", v1);
  await publish("start", empty);
  deepEqual(await inEffect(), [2, 4, 3600]);
  await run(40, empty);
  deepEqual(await send("GET /queues/:queue"), { status: 200, queue: "q" });
  deepEqual(await inEffect(), [undefined, undefined, undefined]);
});

test("a deployed version needs no worker, and does not block a later rollback", async () => {
  const { publish, run, inEffect } = await start();
  await publish("start", v1);
  await publish("deploy", v2);
  await run(90, v1);
  deepEqual(await inEffect(), [3, 8, undefined]);
  await publish("start", { ...v2, settings: { maxAttempts: 4 } });
  await run(40, v1);
  deepEqual(await inEffect(), [2, 4, 3600]);
});

describe("a deployment that is overtaken", () => {
  const next = { queue: "q", settings: { maxAttempts: 3 } };
  const nothing = [undefined, undefined];

  /** Deploys `v1`, and runs `overtake` when the deployment awaits `hold`. */
  async function overtaken(
    intercept: (hold: () => Promise<void>) => void,
    overtake: (api: Awaited<ReturnType<typeof start>>) => Promise<unknown>,
  ) {
    const api = await start();
    const { product } = api;
    const released = Promise.withResolvers<void>();
    let isHeld = false;
    intercept(async () => {
      if (isHeld) return;
      isHeld = true;
      await released.promise;
    });
    const body = { mode: "deploy", definitions: [v1] };
    const first = product.send({ route: "POST /definitions", params: {}, query: {}, body });
    await product.loop.runUntil(() => isHeld);
    await overtake(api);
    released.resolve();
    await product.loop.runUntil(() => first.response !== null);
    equal(first.response?.status, 200, JSON.stringify(first.response));
    return api.inEffect();
  }

  /** Delays the write of the schedule, which then reports `error`. */
  const lateSchedule = (t: TestContext, error?: QueueError) => (hold: () => Promise<void>) => {
    const { set } = ScheduleService.prototype;
    const late: typeof set = async function (this: ScheduleService, ...args) {
      await hold();
      await set.apply(this, args);
      if (error) throw error;
    };
    t.mock.method(ScheduleService.prototype, "set", late);
  };

  for (const { name, prototype } of [LimitService, ScheduleService]) {
    test(`succeeds, although what it has written to the ${name} is gone`, async (t) => {
      const service: { get(tenant: string, name: string): Promise<unknown> } = prototype;
      const { get } = service;
      const lateRead = (hold: () => Promise<void>) =>
        t.mock.method(service, "get", async function (this: unknown, ...args: [string, string]) {
          await get.apply(this, args);
          await hold();
          return get.apply(this, args);
        });
      deepEqual(await overtaken(lateRead, (api) => api.publish("deploy", next)), [3, ...nothing]);
    });
  }

  test("removes a schedule that it has written with an unknown outcome", async (t) => {
    const late = lateSchedule(t, new QueueError("unknown_outcome", "the leader has changed"));
    deepEqual(await overtaken(late, (api) => api.publish("deploy", next)), [3, ...nothing]);
  });

  test("leaves nothing of a definition that has been deleted", async (t) => {
    const left = await overtaken(lateSchedule(t), (api) => api.send("DELETE /definitions/:queue"));
    deepEqual(left, [undefined, ...nothing]);
  });

  test("yields to a new definition whose revisions have started again", async (t) => {
    const left = await overtaken(lateSchedule(t), async ({ send, publish }) => {
      await send("DELETE /definitions/:queue");
      await publish("deploy", next);
    });
    deepEqual(left, [3, ...nothing]);
  });
});

test("overrides survive a deployment and are shown, while the rest follows the code", async () => {
  const { send, publish, inEffect } = await start();
  await publish("start", v1);
  const changed = await send("PUT /queues/:queue", {}, { maxAttempts: 9 });
  equal(changed["backoffSeconds"], 5);
  ok(String(changed["warnings"]).startsWith("maxAttempts overrides the definition's 2"));
  await send("PUT /limits/:name", { name: "queue:q" }, { concurrency: 1 });
  const { name: _, ...fields } = hourly;
  await send(
    "PUT /schedules/:name",
    { name: "q.hourly" },
    { ...fields, queue: "q", everySeconds: 60 },
  );
  const next = { ...v2, schedules: [{ ...hourly, payload: { n: 2 } }] };
  const overrides = ["maxAttempts", "limits.queue:q.concurrency", "schedules.q.hourly.timing"];
  deepEqual((await publish("start", next))["overrides"], overrides);
  deepEqual(await inEffect(), [9, 1, 60]);
  equal((await send("GET /queues/:queue"))["backoffSeconds"], undefined);
  equal((await send("GET /limits/:name", { name: "queue:q" }))["rate"], 9);
  deepEqual((await send("GET /schedules/:name", { name: "q.hourly" }))["payload"], { n: 2 });
  await send("DELETE /schedules/:name", { name: "q.hourly" });
  await publish("start", { ...next, settings: { maxAttempts: 4 } });
  deepEqual(await inEffect(), [9, 1, undefined]);
  deepEqual((await send("POST /definitions/:queue/reset"))["overrides"], []);
  deepEqual(await inEffect(), [4, 8, 3600]);
  await send("DELETE /definitions/:queue");
  deepEqual(await inEffect(), [undefined, undefined, undefined]);
});

test("a schedule without workers stops, and makes up its runs when they return", async () => {
  const { send, publish, run } = await start();
  const often = { queue: "q", schedules: [{ ...hourly, everySeconds: 10 }] };
  const runs = async () =>
    (await send("GET /schedules/:name", { name: "q.hourly" }))["runCount"] as number;
  await publish("start", often);
  await run(90);
  const stopped = await runs();
  await run(100);
  equal(await runs(), stopped);
  equal((await send("GET /definitions/:queue"))["state"], "unserved");
  await publish("start", often);
  await run(10, often);
  ok((await runs()) >= 19, String(await runs()));
});

test("an invalid definition changes nothing, and the error names its queue and field", async () => {
  const { send, publish, inEffect } = await start();
  await publish("start", v1);
  const invalid = { ...v2, schedules: [{ name: "a", cron: "no", payload: 1 }] };
  const { status, error } = await send("POST /definitions", {}, { definitions: [invalid] });
  equal(status, 400);
  ok(String(error).startsWith("the definition of q: cron"), String(error));
  deepEqual(await inEffect(), [2, 4, 3600]);
});

test("a short outage after which the old workers return first rolls nothing back", async () => {
  const { publish, run, inEffect } = await start();
  await publish("start", v1);
  await publish("start", v2);
  await run(60, v1, v2);
  await run(10, v1);
  await run(10);
  await run(10, v1);
  deepEqual(await inEffect(), [3, 8, undefined]);
});

test("a version that could not be applied is refused before it is in force", async () => {
  const { send, publish, inEffect } = await start();
  await publish("start", v2);
  await send("PUT /queues/:queue", { queue: "dead" }, { deadLetterQueue: "q" });
  await send(
    "PUT /schedules/:name",
    { name: "q.other" },
    { queue: "x", cron: "@daily", payload: 1 },
  );
  const cyclic = { ...v1, settings: { deadLetterQueue: "dead" } };
  for (const one of [cyclic, { ...v1, schedules: [{ ...hourly, name: "other" }] }])
    equal((await send("POST /definitions", {}, { definitions: [one] }))["status"], 400);
  deepEqual(await inEffect(), [3, 8, undefined]);
});

test("a rollback that is refused does not keep a worker's other definitions from being renewed", async () => {
  const { send, publish, run, inEffect } = await start();
  const old = { queue: "r", settings: { deadLetterQueue: "dead" } };
  for (const one of [old, { queue: "r", settings: { maxAttempts: 3 } }, v1, v2])
    await publish("start", one);
  await send("PUT /queues/:queue", { queue: "dead" }, { deadLetterQueue: "r" });
  for (let round = 0; round < 6; round++) {
    await run(10);
    const renewal = { mode: "renew", definitions: [old, v1] };
    equal((await send("POST /definitions", {}, renewal))["status"], 200);
  }
  deepEqual(await inEffect(), [2, 4, 3600]);
  equal((await send("GET /queues/:queue", { queue: "r" }))["maxAttempts"], 3);
});

test("a definition that joins a shared limit keeps an operator's value", async () => {
  const { send, publish } = await start();
  await send("PUT /limits/:name", { name: "crm" }, { concurrency: 0 });
  const { overrides } = await publish("start", {
    queue: "q",
    limits: [{ name: "crm", concurrency: 5 }],
  });
  deepEqual(overrides, ["limits.crm.concurrency"]);
});

test("a producer of a new ordered version orders the queue, and one of an old version does not", async () => {
  const { send, publish } = await start();
  const ordered = { queue: "q", settings: { ordered: true } };
  await publish("start", v2);
  await publish("ensure", ordered);
  equal((await send("GET /queues/:queue"))["ordered"], true);
  await publish("start", v1);
  await publish("ensure", ordered);
  equal((await send("GET /queues/:queue"))["ordered"], undefined);
});

test("a schedule stays paused through a rollback and the next deployment", async () => {
  const { send, publish } = await start();
  await publish("deploy", v1);
  await send("POST /schedules/:name/pause", { name: "q.hourly" });
  await publish("deploy", v2);
  await publish("deploy", v1);
  equal((await send("GET /schedules/:name", { name: "q.hourly" }))["state"], "paused");
});
