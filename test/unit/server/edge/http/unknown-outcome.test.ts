/**
 * Calls every route that may write, on four real shards, and lets the shards fail from each step of
 * the request on. Once a command has been applied, no definite error may be reported.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import type { LiveShard } from "../../../../../src/engine/shard/shard.ts";
import type { HttpRoute } from "../../../../../src/server/edge/http/route.ts";
import { coreRoutes } from "../../../../../src/server/edge/http/routes/index.ts";
import { features } from "../../../../../src/server/node/features.ts";
import { Product } from "../../../../spec/product/product.ts";
import { type ApiRequest, type ApiResponse, timeText } from "../../../../spec/protocol.ts";

const routes = [coreRoutes, ...features].flatMap(({ routes = [] }): readonly HttpRoute[] => routes);

/** Routes that submit no command. Changes to the cluster are tested with their services. */
const readOnly =
  /^GET |\/(link|count|read|check|watch|preview)$|\/admin\/(members|placement|leader|compaction)/u;

const names = {
  queue: "mail",
  name: "n",
  id: "video-7",
  fairnessKey: "k",
  election: "reports",
  group: "outbox",
};
const task = { queue: "mail", payload: 1 };
const noLeader = new QueueError("no_leader", "no leader");

type Overrides = Pick<ApiRequest, "params" | "query" | "body">;
type Fields = Readonly<Record<string, unknown>>;

class Node {
  private readonly product = new Product(4, 1);
  /** The number of calls to the shards that may still succeed. */
  private stepsLeft = Number.POSITIVE_INFINITY;
  hasFailed = false;
  hasWritten = false;

  async start(): Promise<this> {
    await this.product.start();
    return this;
  }

  /** Sends a route's example, with the given changes. */
  async send(route: string, { params, query = {}, body }: Overrides = {}): Promise<ApiResponse> {
    const { example } = present(
      routes.find(({ endpoint }) => endpoint === route),
      route,
    );
    const request = { route, params: { ...names, ...params }, query, body: body ?? example ?? {} };
    const exchange = this.product.send(request);
    await this.product.loop.runUntil(() => exchange.response !== null);
    return present(exchange.response, "a response");
  }

  wait(ms: number): Promise<void> {
    const { loop } = this.product;
    return loop.finish(new Promise((resolve) => loop.after(ms, resolve)));
  }

  async prepare(route: string, overrides?: Overrides): Promise<Fields> {
    const { status, body } = await this.send(route, overrides);
    assert.ok(status < 300, `${route}: ${JSON.stringify(body)}`);
    return body as Fields;
  }

  /** @param onlyBarriers - whether the replicas keep working, as after the loss of leadership */
  failAfter(steps: number, onlyBarriers = false): void {
    this.stepsLeft = steps;
    for (const shard of this.product.shards) {
      this.guard(shard.reads, "barrier");
      if (onlyBarriers) continue;
      this.guard(shard.reads, "query");
      this.guard(shard, "readTask");
      this.guardWrites(shard);
    }
  }

  private fails(): boolean {
    this.hasFailed ||= this.stepsLeft-- <= 0;
    return this.hasFailed;
  }

  private guard<Name extends string>(
    owner: Record<Name, (...args: never[]) => unknown>,
    name: Name,
  ) {
    const read = owner[name].bind(owner);
    owner[name] = (...args) => (this.fails() ? Promise.reject(noLeader) : read(...args));
  }

  private guardWrites(shard: LiveShard): void {
    const [submit, create] = [shard.submit.bind(shard), shard.create.bind(shard)];
    const { loop } = this.product;
    shard.create = (draft) => {
      if (this.fails()) return loop.soon(() => draft.failed(noLeader));
      this.hasWritten = true;
      create(draft);
    };
    shard.submit = (command, bytes, callback, ...rest) => {
      if (this.fails()) return loop.soon(() => callback.failed(noLeader));
      const done: typeof callback.done = (result) => {
        const { code = 0, count = 1 } = result as { code?: number; count?: number };
        const isSweep = "ids" in command;
        this.hasWritten ||= code === 0 && (count > 0 || !isSweep);
        callback.done(result);
      };
      submit(command, bytes, { done, failed: (error) => callback.failed(error) }, ...rest);
    };
  }
}

/** Leases one task in each shard. */
async function lease(node: Node, fields: object = {}) {
  const leased = [];
  for (let i = 0; i < 4; i++) {
    await node.prepare("POST /tasks", { body: { ...task, maxAttempts: 1, ...fields } });
    const { id, leaseToken } = await node.prepare("POST /tasks/claim");
    leased.push({ params: { id: String(id) }, body: { leaseToken } });
    if ("fairnessKey" in fields) break;
  }
  return leased;
}

function waitItem({ params, body }: Awaited<ReturnType<typeof lease>>[number]) {
  return { taskId: params.id, op: "wait", name: "quote", ...body };
}

async function kill(node: Node, fields?: object): Promise<void> {
  for (const one of await lease(node, fields)) await node.prepare("POST /tasks/:id/nack", one);
}

/** Campaigns until the candidate holds the election, and returns its token. */
async function elect(node: Node): Promise<unknown> {
  for (;;) {
    const { elections } = await node.prepare("POST /elections/campaign");
    const { token, retryAfterMs } = present((elections as Fields[])[0], "a result");
    if (token !== 0) return token;
    await node.wait(Number(present(retryAfterMs, "a delay")));
  }
}

const range = { from: timeText(-7 * 86_400_000), to: timeText(0) };

/** The first entry that matches a route creates what it acts on, and adjusts its example. */
const fixtures: readonly [RegExp, (node: Node, route: string) => Promise<Overrides | undefined>][] =
  [
    [
      /^POST \/tasks\/bulk$/u,
      async () => {
        const tasks = ["a", "b", "c", "a"].map((idempotencyKey) => ({ ...task, idempotencyKey }));
        return { body: { tasks } };
      },
    ],
    [
      /\/transactions$/u,
      async (node) => {
        await node.prepare("POST /queues/:queue/declare");
        const operations = [{ op: "create", externalId: "a", payload: 1 }];
        const claim = { count: 1, leaseSeconds: 30 };
        return { body: { session: "s", sequence: 1, transactions: [{ operations }], claim } };
      },
    ],
    [/\/definitions\/:queue/u, async (node) => void (await node.prepare("POST /definitions"))],
    [/\/tasks\/claim/u, async (node) => void (await node.prepare("POST /tasks"))],
    [
      /\/bulk\/results/u,
      async (node) => {
        const results = (await lease(node)).map(({ params, body }) => ({
          taskId: params.id,
          state: "completed",
          ...body,
        }));
        return { body: { results } };
      },
    ],
    [
      /\/workers\/recover/u,
      async (node) => {
        for (let i = 0; i < 4; i++) {
          await node.prepare("POST /tasks");
          await node.prepare("POST /tasks/claim", {
            body: { workerId: "web-1:4711 #0f9a62281c5b3655" },
          });
        }
        return undefined;
      },
    ],
    [/\/tasks\/steps/u, async (node) => ({ body: { items: (await lease(node)).map(waitItem) } })],
    [
      /^POST \/signals/u,
      async (node) => {
        await node.prepare("POST /tasks", { body: { ...task, idempotencyKey: "order-7" } });
        return undefined;
      },
    ],
    [
      /\/tasks\/:id\/(signals|retry)/u,
      async (node) => {
        const one = present((await lease(node))[0], "a lease");
        await node.prepare("POST /tasks/steps", { body: { items: [waitItem(one)] } });
        await node.prepare("POST /tasks/:id/nack", one);
        return { params: one.params };
      },
    ],
    [
      /\/tasks\/:id/u,
      async (node, route) => {
        const { params, body } = present((await lease(node))[0], "a lease");
        if (route.endsWith("update")) return { params, body: { payload: 1 } };
        if (route.endsWith("output")) return { params, body: { ...body, text: "a" } };
        const own = route.endsWith("result") ? { ...body, state: "completed" } : body;
        return { params, body: route.endsWith("cancel") ? {} : own };
      },
    ],
    [
      /\/skip$/u,
      async (node) => {
        await node.prepare("PUT /queues/:queue", { body: { ordered: true } });
        await kill(node, { fairnessKey: "customer-7" });
        return undefined;
      },
    ],
    [
      /:queue\/(retry|purge)|\/tasks\/(cleanup|change)/u,
      async (node, route) => {
        await kill(node);
        const later = timeText(100 * 86_400_000);
        return route.endsWith("cleanup") ? { body: { before: later } } : {};
      },
    ],
    [/^PUT \/queues/u, async () => ({ body: { limits: ["n"] } })],
    [/\/limits/u, async (node) => void (await node.prepare("PUT /limits/:name"))],
    [
      /elections/u,
      async (node, route) => {
        const token = await elect(node);
        return route.endsWith("settle") ? { body: { token, notifications: [{ number: 1 }] } } : {};
      },
    ],
    [/owners|groups/u, async (node) => void (await node.prepare("POST /owners/renew"))],
    [
      /schedules\/:name./u,
      async (node, route) => {
        await node.prepare("PUT /schedules/:name");
        return route.endsWith("backfill") ? { body: range } : {};
      },
    ],
    [/^DELETE \/schedules/u, async (node) => void (await node.prepare("PUT /schedules/:name"))],
    [
      /batches\/:id/u,
      async (node, route) => {
        const { id } = await node.prepare("POST /batches");
        const params = { id: String(id) };
        if (!/close|cancel/u.test(route))
          await node.prepare("POST /batches/:id/cancel", { params });
        return { params };
      },
    ],
    [
      /workflows\/:id/u,
      async (node, route) => {
        await node.prepare("POST /workflows");
        if (route.endsWith("retry")) await node.prepare("POST /workflows/:id/cancel");
        return undefined;
      },
    ],
    [
      /subscriptions\/:id/u,
      async (node) => {
        const { subscriptionId } = await node.prepare("POST /workers/subscriptions");
        return { params: { id: String(subscriptionId) } };
      },
    ],
    [
      /^DELETE \/admin\/topics/u,
      async (node) => {
        await node.prepare("PUT /admin/topics/:queue");
        return { query: { deletionPolicy: "Delete" } };
      },
    ],
  ];

async function attempt(route: string, steps: number, onlyBarriers = false) {
  const node = await new Node().start();
  const overrides = await fixtures.find(([pattern]) => pattern.test(route))?.[1](node, route);
  node.failAfter(steps, onlyBarriers);
  const { status, body } = await node.send(route, overrides);
  const { hasFailed, hasWritten } = node;
  return {
    status,
    code: (body as Fields)["code"],
    text: JSON.stringify(body),
    hasFailed,
    hasWritten,
  };
}

for (const { endpoint } of routes.filter(({ endpoint }) => !readOnly.test(endpoint))) {
  test(`${endpoint} reports a definite error only before its first write`, async () => {
    for (let steps = 0; ; steps++) {
      const { status, code, text, hasFailed, hasWritten } = await attempt(endpoint, steps);
      const seen = `after ${steps} steps: ${text}`;
      if (!hasFailed) return assert.ok(status < 300 && hasWritten, seen);
      if (status >= 300) assert.equal(code, hasWritten ? "unknown_outcome" : "no_leader", seen);
    }
  });
}

for (const route of [
  "POST /tasks/:id/cancel",
  "POST /tasks/:id/update",
  "POST /workflows",
  "PUT /schedules/:name",
  "POST /schedules/:name/pause",
]) {
  test(`${route} succeeds on a node that loses leadership after applying it`, async () => {
    const { status, text, hasFailed } = await attempt(route, 0, true);
    assert.ok(hasFailed && status < 300, text);
  });
}

test("POST /tasks/unique needs no read barrier on the node that has applied it", async () => {
  const node = await new Node().start();
  node.failAfter(0, true);
  for (const expected of ["created", "postponed"]) {
    const { outcome } = await node.prepare("POST /tasks/unique");
    assert.equal(outcome, expected);
  }
});

test("a command that changes nothing keeps its definite error", async () => {
  const node = await new Node().start();
  await node.prepare("PUT /schedules/:name");
  await node.prepare("PUT /queues/:queue", {
    params: { queue: "payments-events-dead" },
    body: { deadLetterQueue: "mail" },
  });
  const future = { ...range, to: timeText(86_400_000) };
  for (const [route, status, overrides] of [
    ["POST /elections/:election/depose", 404],
    ["POST /queues/:queue/skip", 404],
    ["POST /schedules/:name/backfill", 400, { body: future }],
    ["PUT /admin/topics/:queue", 400],
  ] as const) {
    assert.equal((await node.send(route, overrides)).status, status, route);
  }
});
