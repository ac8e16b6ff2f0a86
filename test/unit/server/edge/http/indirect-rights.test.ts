/** What a token for the queues `own` and `own-dead` can reach through a whole node, on virtual time. */
import assert from "node:assert/strict";
import { before, describe, test } from "node:test";
import { ByteReader } from "../../../../../src/common/base/bytes.ts";
import { encodeWith } from "../../../../../src/common/base/codec.ts";
import { systemTenant } from "../../../../../src/common/base/webhooks.ts";
import { scanQuery } from "../../../../../src/engine/shard/queries/core-queries.ts";
import type { Identity } from "../../../../../src/server/auth/authenticator.ts";
import { type Exchange, specIdentity, specTenant } from "../../../../spec/product/http-api.ts";
import { Product } from "../../../../spec/product/product.ts";

const queues = new Set(["own", "own-dead"]);
const guest: Identity = { ...specIdentity, queues, mayUse: (queue) => queues.has(queue) };
const owner = specIdentity;

type Request = readonly [who: Identity, route: string, name?: string, body?: object];

interface Reply {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

class Node {
  readonly product: Product;

  constructor(shards: number) {
    // A slow disk lets a read finish while an earlier request's command is not yet applied.
    this.product = new Product(shards, 1, 5);
  }

  /** Starts the requests at the same instant. @param name - the value of any path parameter */
  async race(...requests: readonly Request[]): Promise<Reply[]> {
    const exchanges: Exchange[] = requests.map(([who, route, name = "", body = {}]) => {
      const params = { queue: name, name, id: name };
      return this.product.send({ route, params, body }, who);
    });
    await this.product.loop.runUntil(() => exchanges.every(({ response }) => response !== null));
    return exchanges.map(({ response }) => response as Reply);
  }

  async send(...request: Request): Promise<Reply> {
    return (await this.race(request))[0] as Reply;
  }

  async ok(...request: Request): Promise<Reply["body"]> {
    const { status, body } = await this.send(...request);
    assert.ok(status < 300, JSON.stringify(body));
    return body;
  }
}

const yearly = (queue: string) => ({ queue, payload: 1, cron: "0 0 1 1 *" });
const step = (queue: string) => ({ name: queue, queue, payload: 1 });

for (const shards of [1, 4]) {
  describe(`a restricted token, with ${shards} shards,`, () => {
    const node = new Node(shards);
    before(() => node.product.start());

    const period = { from: "2029-01-01T00:00:00Z", to: "2029-01-02T00:00:00Z" };
    for (const [route, body] of [
      ["PUT /schedules/:name", yearly("own")],
      ["DELETE /schedules/:name", {}],
      ["POST /schedules/:name/pause", {}],
      ["POST /schedules/:name/run", {}],
      ["POST /schedules/:name/backfill", period],
    ] as const) {
      test(`cannot ${route} while the schedule moves to another queue`, async () => {
        await node.ok(owner, "PUT /schedules/:name", "s", yearly("own"));
        const [moved, attempt] = await node.race(
          [owner, "PUT /schedules/:name", "s", yearly("other")],
          [guest, route, "s", body],
        );
        assert.equal(attempt?.status, 404);
        assert.deepEqual(await node.ok(owner, "GET /schedules/:name", "s"), moved?.body);
      });
    }

    test("neither sees nor cancels the earlier task of a schedule that was moved", async () => {
      const [put, run] = ["PUT /schedules/:name", "POST /schedules/:name/run"];
      const overlap = { overlap: "cancel" };
      await node.ok(owner, put, "moved", yearly("other"));
      const { taskId } = await node.ok(owner, run, "moved");
      const { lastRuns } = await node.ok(owner, put, "moved", yearly("own"));
      assert.equal((lastRuns as unknown[]).length, 1);
      assert.deepEqual((await node.ok(guest, "GET /schedules/:name", "moved"))["lastRuns"], []);
      assert.equal((await node.send(guest, run, "moved", overlap)).status, 403);
      const range = { from: "2020-01-01T00:00:00Z", to: "2020-01-02T00:00:00Z", ...overlap };
      const backfill = await node.send(guest, "POST /schedules/:name/backfill", "moved", range);
      assert.equal(backfill.status, 403);
      await node.ok(guest, put, "moved", { ...yearly("own"), ...overlap });
      assert.equal((await node.ok(guest, run, "moved"))["outcome"], "created");
      assert.equal((await node.ok(owner, "GET /tasks/:id", String(taskId)))["state"], "ready");
    });

    for (const action of ["cancel", "retry"]) {
      test(`cannot ${action} a workflow while it gains a task in another queue`, async () => {
        await node.ok(guest, "POST /workflows", "", { id: action, tasks: [step("own")] });
        const [, attempt] = await node.race(
          [owner, "POST /workflows/:id/tasks", action, { tasks: [step("other")] }],
          [guest, `POST /workflows/:id/${action}`, action],
        );
        assert.equal(attempt?.status, 404);
        assert.equal((await node.ok(owner, "GET /workflows/:id", action))["state"], "active");
      });
    }

    test("changes its own schedules, workflows and subscriptions", async () => {
      await node.ok(guest, "PUT /schedules/:name", "mine", yearly("own"));
      await node.ok(guest, "POST /schedules/:name/run", "mine");
      await node.ok(guest, "DELETE /schedules/:name", "mine");
      await node.ok(guest, "POST /workflows", "", { id: "mine", tasks: [step("own")] });
      await node.ok(guest, "POST /workflows/:id/cancel", "mine");
      const terms = { callbackUrl: "https://worker.example/", queues: ["own-dead"] };
      const { subscriptionId } = await node.ok(guest, "POST /workers/subscriptions", "", terms);
      await node.ok(guest, "DELETE /workers/subscriptions/:id", String(subscriptionId));
    });

    const fixed = { limits: ["shared"], copyTo: ["audit"], deadLetterQueue: "other" };
    const setQueue = "PUT /queues/:queue";

    test("edits its queue, but keeps the limits and the other queues that an admin set", async () => {
      await node.ok(owner, setQueue, "own", fixed);
      for (const [field, value] of [
        ["limits", ["shared", "more"]],
        ["limits", []],
        ["copyTo", ["audit=rare"]],
        ["copyTo", undefined],
        ["deadLetterQueue", "own-dead"],
      ] as const) {
        const { status, body } = await node.send(guest, setQueue, "own", {
          ...fixed,
          [field]: value,
        });
        assert.deepEqual([status, body["field"]], [403, field]);
      }
      await node.ok(guest, setQueue, "own", {
        ...fixed,
        copyTo: ["own-dead", "audit"],
        maxAttempts: 2,
      });
    });

    test("cannot remove a limit that is added while its request runs", async () => {
      await node.ok(owner, setQueue, "own", {});
      const [, attempt] = await node.race(
        [owner, setQueue, "own", { limits: ["shared"] }],
        [guest, setQueue, "own", { maxAttempts: 2 }],
      );
      assert.equal(attempt?.status, 403);
    });

    test("reaches neither a shared limit nor another dead-letter queue through a topic", async () => {
      const setTopic = "PUT /admin/topics/:queue";
      const policy = { priorityTiers: [0], maxAttempts: 2, deadLetterTopicRef: "own-dead" };
      const attempts = async () => {
        const params = { queue: "own" };
        const query = { deletionPolicy: "Delete" };
        const { status } = await node.send(guest, setTopic, "own", { ...policy, maxConsumers: 1 });
        const removal = node.product.send(
          { route: "DELETE /admin/topics/:queue", params, query },
          guest,
        );
        await node.product.loop.runUntil(() => removal.response !== null);
        return [status, removal.response?.status];
      };
      await node.ok(owner, setQueue, "own", {});
      await node.ok(owner, setTopic, "own", { ...policy, deadLetterTopicRef: "other" });
      assert.deepEqual(await attempts(), [403, 403]);
      await node.ok(guest, setTopic, "own", {
        ...policy,
        deadLetterTopicRef: "other",
        maxAttempts: 3,
      });
      const moved = await node.send(guest, setTopic, "own", { ...policy, deadLetterTopicRef: "b" });
      assert.deepEqual([moved.status, moved.body["field"]], [403, "deadLetterTopicRef"]);
      await node.ok(owner, setTopic, "own", { ...policy, maxConsumers: 5 });
      await node.ok(owner, setQueue, "other", { limits: ["topic:own"] });
      assert.deepEqual(await attempts(), [403, 403]);
      await node.ok(owner, setQueue, "other", {});
      assert.deepEqual(await attempts(), [200, 204]);
    });

    test("gets no webhook call for the copy or the dead-letter copy of its task", async () => {
      await node.ok(owner, setQueue, "own-dead", {
        copyTo: ["copies"],
        deadLetterQueue: "letters",
      });
      // No call is attempted while the queue of deliveries is paused.
      const deliveries = { ...owner, tenant: systemTenant };
      await node.ok(owner, "POST /queues/:queue/pause", "$webhook");
      const task = {
        queue: "own-dead",
        payload: 1,
        maxAttempts: 1,
        webhook: "https://guest.example/",
      };
      await node.ok(guest, "POST /tasks", "", task);
      for (const queue of ["own-dead", "copies", "letters"]) {
        const claim = { queues: [queue], waitSeconds: 5 };
        const { id } = await node.ok(owner, "POST /tasks/claim", "", claim);
        await node.ok(owner, "POST /tasks/:id/nack", String(id));
      }
      const { count } = await node.ok(deliveries, "POST /tasks/count", "", {});
      assert.equal(count, 1);
    });
  });
}

test("another queue's schedule is not found", async () => {
  const node = new Node(1);
  await node.product.start();
  await node.ok(owner, "PUT /schedules/:name", "s", yearly("other"));
  assert.equal((await node.send(guest, "PUT /schedules/:name", "s", yearly("own"))).status, 404);
  await node.ok(guest, "PUT /schedules/:name", "mine", yearly("own"));
});

test("the queue of webhook deliveries is called $webhook in responses", async () => {
  const node = new Node(1);
  await node.product.start();
  for (const route of ["PUT /queues/:queue", "GET /queues/:queue", "GET /queues/:queue/stats"]) {
    assert.equal((await node.ok(owner, route, "$webhook"))["queue"], "$webhook", route);
  }
});

test("a scan of another node's shard is restricted to the same queues", () => {
  const filter = { tenant: specTenant, queue: null, states: 2, tag: null, allowed: queues };
  const args = { filter, bounds: { after: "", limit: 1, rows: 1 } };
  const codec = scanQuery.args;
  assert.ok(codec);
  assert.deepEqual(codec.read(new ByteReader(encodeWith(codec, args))), args);
});
