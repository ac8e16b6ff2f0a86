/**
 * Repeats the example of every route that may write, with new names each time, for a tenant that has
 * reached a bound. The rows and tasks in the store must stop growing. The routes come from the route
 * table, and the sizes from the rows, so a new feature is covered without being listed.
 */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { TenantQuotas } from "../../../../../src/common/base/constants/tenancy.ts";
import type { HttpRoute } from "../../../../../src/server/edge/http/route.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { isNightly } from "../../../../prerequisites.ts";
import { routes } from "../../../../spec/product/http-api.ts";
import { type Lease, StepNode, setConstants, times } from "../steps/harness.ts";

const roundRequests = 4;
const roundsMax = 80;
/** What a round may add by counters and times that need another byte. */
const noiseBytes = 8;
/** With several shards, a schedule cannot use `mail`, which is a single-shard queue here. */
const scheduled = { queue: "scheduled" };

/** Routes for operators belong to no tenant. */
const writing = [...routes.values()]
  .map(({ route }) => route)
  .filter(({ endpoint, role }) => !endpoint.startsWith("GET") && role !== "operator");

interface Bound {
  readonly quotas?: Partial<TenantQuotas>;
  readonly unit: "bytes" | "tasks";
  /** Makes the tenant reach the bound. */
  reach(node: StepNode): Promise<unknown> | undefined;
}

const bounds: Readonly<Record<string, Bound>> = {
  "at the disk reserve": {
    unit: "bytes",
    reach: ({ product }) => void product.services.router.admission.setSpaceLevel("no_creates"),
  },
  "above tenants.storedBytes": {
    quotas: { storedBytes: 3000 },
    unit: "bytes",
    reach: (node) => node.create({ queue: "ballast", payload: "x".repeat(3000) }),
  },
  "at tenants.tasks": {
    quotas: { tasks: 12 },
    unit: "tasks",
    reach: (node) =>
      node.send("POST /tasks/bulk", "", { tasks: times(12, () => ({ queue: "b", payload: 1 })) }),
  },
};

/** Stores the objects that the examples name, and returns a lease on one of the tasks. */
async function prepare(node: StepNode): Promise<Lease> {
  await node.must("POST /queues/:queue/declare", "mail", { eventLogSize: 100_000 });
  const lease = await node.lease({ queue: "mail", idempotencyKey: "order-7" });
  await node.create({ queue: "mail" });
  await node.must("POST /batches", "", { id: "mail" });
  await node.must("POST /workflows", "", {
    id: "mail",
    tasks: [{ name: "a", queue: "w", payload: 1 }],
  });
  await node.must("PUT /schedules/:name", "mail", { ...scheduled, payload: 1, cron: "@yearly" });
  await node.must("PUT /limits/:name", "mail", { keyConcurrency: 1 });
  return lease;
}

/** The fields that name what a request creates. */
const namingFields = /^(id|name|key|session|externalId|uniqueKey|election|member|group|channel)$/u;

/** Returns an example that uses the lease, waits for nothing, and has names that end with `suffix`. */
function varied(value: unknown, lease: Lease, suffix: string, field = ""): unknown {
  if (field === "leaseToken") return lease.leaseToken;
  if (field === "taskId") return lease.id;
  if (field === "waitSeconds") return 0;
  if (field === "position") return undefined;
  if (typeof value === "string") return namingFields.test(field) ? value + suffix : value;
  if (Array.isArray(value)) return value.map((item) => varied(item, lease, suffix));
  if (typeof value !== "object" || value === null) return value;
  const fields = Object.entries(value);
  return Object.fromEntries(fields.map(([name, one]) => [name, varied(one, lease, suffix, name)]));
}

/** Sends a route's example. Even requests name the prepared object in the path, and odd ones a new one. */
async function send(node: StepNode, route: HttpRoute, lease: Lease, number: number) {
  const { endpoint, example = {}, pathSchemas, body: schema } = route;
  const parameter = (name: string) => {
    if (endpoint.includes(`/tasks/:${name}`)) return lease.id;
    return number % 2 === 0 ? "mail" : `mail${number}`;
  };
  const params = Object.fromEntries(
    Object.keys(pathSchemas).map((name) => [name, parameter(name)]),
  );
  const session = schema && "session" in schema.properties && { session: "s", sequence: 1 };
  const queue = endpoint === "PUT /schedules/:name" && scheduled;
  const body = varied({ ...example, ...session, ...queue }, lease, `-${number}`) as object;
  const exchange = node.product.send({ route: endpoint, params, body });
  await node.product.loop.runUntil(() => exchange.response !== null);
  assert.notEqual(exchange.response?.status, 500, endpoint);
  // Nothing is left to a client: what the route has begun is continued by jobs, or by closing it.
  if (endpoint === "POST /batches")
    await node.send("POST /batches/:id/close", `import-7-${number}`);
}

async function sizeOf({ product }: StepNode, unit: Bound["unit"]): Promise<number> {
  let size = 0;
  for (const shard of product.shards) {
    if (unit === "tasks") for (const { tasks } of shard.state.tenants.values()) size += tasks;
    else for (const [key, row] of await product.rowsOf(shard)) size += key.length + row.length;
    // Queues are not among those rows.
    if (unit === "bytes") size += 32 * shard.state.queues.size;
  }
  return size;
}

/** Returns whether a round of requests that adds nothing is reached. */
async function stopsGrowing(route: HttpRoute, bound: Bound, shards: number): Promise<boolean> {
  const node = await StepNode.start(shards, bound.quotas);
  const lease = await prepare(node);
  await bound.reach(node);
  let size = await sizeOf(node, bound.unit);
  for (let round = 0; round < roundsMax; round++) {
    for (let i = 0; i < roundRequests; i++)
      await send(node, route, lease, round * roundRequests + i);
    await node.wait(100);
    const before = size;
    size = await sizeOf(node, bound.unit);
    if (size - before > (bound.unit === "bytes" ? noiseBytes : 0)) continue;
    await node.product.checkRows();
    return true;
  }
  return false;
}

async function findUnbounded(t: TestContext, bound: Bound, shards: number): Promise<string[]> {
  setConstants(t, {
    overdraftBytes: 512,
    overdraftTaskBytes: 64,
    overdraftTasks: 4,
    startedWorkTasks: 0,
  });
  assert.ok(writing.length >= 60, `${writing.length} routes`);
  const unbounded: string[] = [];
  for (const route of writing)
    if (!(await stopsGrowing(route, bound, shards))) unbounded.push(route.endpoint);
  return unbounded;
}

/** Makes every command declare that it adds nothing, as a feature that forgets its footprint would. */
function forgetFootprints(t: TestContext): void {
  for (const type of moduleRegistry.modules.flatMap(({ commands }) => commands)) {
    const { admission } = type;
    if (typeof admission !== "function") continue;
    Object.assign(type, { admission: "settle" });
    t.after(() => Object.assign(type, { admission }));
  }
}

// Each test takes several seconds, so CI runs one for each unit.
for (const [name, bound] of Object.entries(bounds)) {
  for (const shards of isNightly ? [1, 4] : bound.unit === "tasks" ? [1] : []) {
    test(`${name}, no route adds ${bound.unit} without bound (${shards} shards)`, async (t) => {
      assert.deepEqual(await findUnbounded(t, bound, shards), []);
    });
  }

  if (isNightly || !bound.quotas) {
    test(`${name}, that holds even if no command declares a footprint`, async (t) => {
      forgetFootprints(t);
      assert.deepEqual(await findUnbounded(t, bound, 1), []);
    });
  }
}
