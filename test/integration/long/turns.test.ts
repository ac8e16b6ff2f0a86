/**
 * Measures the longest event-loop iteration, in CPU time, while a node serves the most expensive
 * valid requests of each feature on a large state. The unit tests count the steps of the same work.
 */
import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, describe, test } from "node:test";
import { denseGraph, fullDirectory } from "../attacks/loads.ts";
import { iterationMsMax, longestIterations, targetEnv, tokens } from "../attacks/target.ts";
import type { ClaimedTask } from "../attacks/tenant.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
const env = { ...targetEnv(directory.path), QUORUMQ_STORAGE_NUM_SHARDS: "4" };
let server: Server;
let slow: string[] = [];

interface Body {
  readonly members?: { readonly resources?: readonly unknown[] }[];
  readonly results?: readonly unknown[];
  readonly tasks?: { readonly id: string; readonly leaseToken: string }[];
  readonly unowned?: number;
  readonly runCount?: number;
}

async function send(endpoint: string, body?: object, status?: number): Promise<Body> {
  const [method = "", path = ""] = endpoint.split(" ");
  const response = await fetch(server.url + (path === "/openapi.json" ? path : `/v1${path}`), {
    method,
    headers: { authorization: `Bearer ${tokens.attacker}`, "content-type": "application/json" },
    ...(body && { body: JSON.stringify(body) }),
  });
  const text = await response.text();
  const isExpected = status === undefined ? response.ok : response.status === status;
  assert.ok(isExpected, `${endpoint}: ${response.status} ${text.slice(0, 200)}`);
  return text.startsWith("{") ? JSON.parse(text) : {};
}

const times = <T>(count: number, make: (i: number) => T) =>
  Array.from({ length: count }, (_, i) => make(i));

/** Sends requests, 50 at a time. */
async function sendAll(count: number, request: (i: number) => Promise<unknown>): Promise<void> {
  let next = 0;
  const client = async () => {
    while (next < count) await request(next++);
  };
  await Promise.all(times(50, client));
}

async function until(condition: () => Promise<boolean>): Promise<void> {
  while (!(await condition())) await new Promise((resolve) => setTimeout(resolve, 200));
}

/** Requests the metrics, once the previous rendering is no longer cached. */
async function scrape(): Promise<void> {
  await new Promise((resolve) => setTimeout(resolve, 2_000));
  await (await fetch(`http://127.0.0.1:${server.ports.metrics}/metrics`)).text();
}

/** Work that includes one queue of the maximum size. A queue is applied in one iteration. */
const largeCommands = /^(workflow.*, (create|extend|cancel|retry)|batch of)/u;

/** Records the better of two attempts, because the first also compiles the code. */
async function measure(name: string, work: (attempt: number) => Promise<unknown>): Promise<void> {
  const longest: number[] = [];
  for (const attempt of [0, 1]) {
    await longestIterations(server.pid, env);
    await work(attempt);
    longest.push((await longestIterations(server.pid, env))[0] ?? 0);
  }
  console.log(`${name}: longest iteration ${longest.join(" ms, then ")} ms`);
  const boundMs = (largeCommands.test(name) ? 3 : 1) * iterationMsMax();
  if (Math.min(...longest) > boundMs) slow.push(`${name}: ${longest.join(", ")} ms`);
}

/** Sends the request from eight clients at once. */
function measureAtOnce(name: string, endpoint: string, body?: object, status?: number) {
  return measure(name, () => Promise.all(times(8, () => send(endpoint, body, status))));
}

async function schedules(): Promise<void> {
  const startAt = "2000-01-01T00:00:00Z";
  const positions = times(200, (i) => 7 + i).join();
  const rare = `FREQ=WEEKLY;BYMONTH=2;BYMONTHDAY=23,24,25,26,27,28,29;BYSETPOS=${positions};COUNT=1000`;
  const preview = "POST /schedules/preview";
  const from = "9000-01-01T00:00:00Z";
  await measureAtOnce("preview, rare rule", preview, { rrule: rare, startAt, from, count: 100 });
  const never = { rrule: "FREQ=DAILY;INTERVAL=7;BYDAY=MO,TU,WE", startAt };
  await measureAtOnce("preview, rule without times", preview, never, 400);
  await measureAtOnce("preview, cron without times", preview, { cron: "0 0 1-27 * +1-5#5" }, 400);
  await measureAtOnce("preview, rare cron", preview, { cron: "0 0 29 2 +MON#5", count: 100 });
  const task = { queue: "scheduled", payload: 1 };
  await send("PUT /schedules/past", { ...task, cron: "0 0 29 * *" });
  await measure("backfill", (attempt) =>
    send("POST /schedules/past/backfill", {
      from: `${1971 + 25 * attempt}-01-01T00:00:00Z`,
      to: `${1995 + 25 * attempt}-01-01T00:00:00Z`,
    }),
  );
  await sendAll(100, (i) =>
    send(`PUT /schedules/large-${i}`, { ...task, payload: "x".repeat(60_000), cron: "@yearly" }),
  );
  await measure("5,000 schedules due at once", async () => {
    const at = new Date(Date.now() + 20_000).toISOString();
    await sendAll(5_000, (i) =>
      send(`PUT /schedules/s${i}`, { ...task, queue: `scheduled-${i}`, times: [at] }),
    );
    await until(async () => !(await send("GET /schedules/s4999").then(isActive)));
  });
  await measureAtOnce("list of schedules", "GET /schedules?limit=1000");
}

const isActive = (schedule: object) => "state" in schedule && schedule.state === "active";

async function workflows(): Promise<void> {
  const names = times(990, (i) => `part-${i}`);
  const tasks = [
    ...names.map((name) => ({ name, queue: "parts", payload: "x".repeat(4_000) })),
    ...times(10, (i) => ({ name: `join-${i}`, queue: "joins", payload: 1, after: names })),
  ];
  const more = tasks.map((task) => ({ ...task, name: `more-${task.name}` }));
  await measure("workflow, create", (i) => send("POST /workflows", { id: `w${i}`, tasks }));
  await measure("workflow, extend", (i) => send(`POST /workflows/w${i}/tasks`, { tasks: more }));
  await measureAtOnce("workflow, read", "GET /workflows/w0");
  await measure("workflow, cancel", (i) => send(`POST /workflows/w${i}/cancel`, {}));
  await measure("workflow, retry", (i) => send(`POST /workflows/w${i}/retry`, {}));
  await measure("workflow, claim and complete", async () => {
    for (const queue of ["parts", "parts", "parts", "joins"]) {
      const claim = { queues: [queue], count: 1000, leaseSeconds: 600 };
      const { tasks: claimed = [] } = await send("POST /tasks/claim/bulk", claim);
      const results = claimed.map(({ id: taskId, leaseToken }) => {
        return { taskId, leaseToken, state: "completed", result: {} };
      });
      if (results.length > 0) await send("POST /tasks/bulk/results", { results });
    }
  });
  const dense = denseGraph(1000);
  await measure("workflow with 1,000 keys, create", (i) =>
    send("POST /workflows", { id: `d${i}`, tasks: dense }),
  );
  await measure("workflow with 1,000 keys, cancel", (i) =>
    send(`POST /workflows/d${i}/cancel`, {}),
  );
  await measure("workflow with 1,000 keys, retry", (i) => send(`POST /workflows/d${i}/retry`, {}));
  await measureAtOnce("list of workflows", "GET /workflows?limit=1000");
}

async function batches(): Promise<void> {
  for (const batchId of ["b0", "b1"]) {
    await send("POST /batches", { id: batchId });
    for (let n = 0; n < 20; n++) {
      const key = (i: number) => (n < 2 ? `${batchId}-${n}-${i}` : undefined);
      const tasks = times(1000, (i) => ({
        queue: "members",
        payload: 1,
        batchId,
        idempotencyKey: key(i),
      }));
      await send("POST /tasks/bulk", { tasks });
    }
  }
  await measure("batches, cancel", (i) => send(`POST /batches/b${i}/cancel`, {}));
  await measureAtOnce("batches, results", "GET /batches/b0/results?limit=1000");
  await measure("batches, retry", (i) => send(`POST /batches/b${i}/retry`, {}));
}

async function steps(): Promise<void> {
  const claim = async (queue: string) => {
    await send("POST /tasks", { queue, payload: 1 });
    const { tasks = [] } = await send("POST /tasks/claim/bulk", { queues: [queue] });
    return tasks[0] as ClaimedTask;
  };
  const parents = [await claim("parent"), await claim("parent")];
  const parent = (i: number) => parents[i] as ClaimedTask;
  await measure("steps, 1,000 children", (i) =>
    send("POST /tasks/steps", { items: fullDirectory(parent(i), 1000) }),
  );
  await measure("steps, 1,000 loads", (i) => {
    const { id: taskId, leaseToken } = parent(i);
    return send("POST /tasks/steps", {
      items: times(1000, () => ({ taskId, leaseToken, op: "load" })),
    });
  });
  await measureAtOnce("steps, read", `GET /tasks/${parent(0).id}/steps`);
  await measure("batch of 1,000 children, cancel", (i) =>
    send(`POST /tasks/${parent(i).id}/cancel`, {}),
  );
}

async function ownership(): Promise<void> {
  const membersOf = (i: number, count: number) =>
    times(count, (n) => ({ group: `g${i}`, member: `member-${n}` }));
  const join = (members: readonly object[]) =>
    send("POST /owners/renew", { members: members.map((one) => ({ ...one, ttlSeconds: 60 })) });
  const untilUnowned = (i: number, count: number) =>
    until(async () => (await send(`GET /groups/g${i}`)).unowned === count);
  await measure("ownership, add resources", async (i) => {
    for (let part = 0; part < 10; part++) {
      const resources = times(1000, (n) => `resource-${(n * 7919) % 1000}-${part}`);
      await send(`POST /groups/g${i}/add`, { resources });
    }
  });
  await measure("ownership, one owner", async (i) => {
    await join(membersOf(i, 1));
    await untilUnowned(i, 0);
    await join(times(1000, () => membersOf(i, 1)).flat());
  });
  await measure("ownership, 1,000 members", async (i) => {
    await join(membersOf(i, 1000).slice(1));
    await send("POST /owners/leave", { members: membersOf(i, 1) });
    await untilUnowned(i, 0);
  });
  await measureAtOnce("ownership, read", "GET /groups/g0");
  await measure("ownership, all leave", async (i) => {
    await send("POST /owners/leave", { members: membersOf(i, 1000) });
    await untilUnowned(i, 10_000);
  });
}

async function elections(): Promise<void> {
  const value = "v".repeat(1000);
  await measure("campaign", async (attempt) => {
    for (let i = 0; i < 5; i++) {
      const election = `e${attempt}-${i}`;
      const bids = times(1000, (n) => ({ election, candidate: `candidate-${n}`, value }));
      await send("POST /elections/campaign", { elections: bids });
    }
  });
  const watched = times(1000, (i) => ({ election: `e1-${i % 5}` }));
  await measureAtOnce("watch of elections", "POST /elections/watch", { elections: watched });
  await measureAtOnce("list of elections", "GET /elections");
}

async function limits(): Promise<void> {
  await measure("limits, put", () =>
    sendAll(200, (i) => send(`PUT /limits/limit-${i}`, { keyConcurrency: 1, concurrency: 9 })),
  );
  await sendAll(3_000, (i) =>
    send(`PUT /limits/limit-${i % 3}/keys/${"k".repeat(100)}${i}`, { concurrency: 2 }),
  );
  await measureAtOnce("list of limits", "GET /limits?limit=1000");
  await measure("metrics of limits and ownership", scrape);
}

async function tasksAndQueues(): Promise<void> {
  const create = (make: (i: number) => object) =>
    send("POST /tasks/bulk", { tasks: times(1000, make) });
  await measure("batch of 8 MiB", () =>
    create(() => ({ queue: "large", payload: times(1500, (i) => [i % 10]) })),
  );
  await measure("claim of 8 MiB", () =>
    send("POST /tasks/claim/bulk", { queues: ["large"], count: 1000 }),
  );
  for (let part = 0; part < 30; part++) {
    await create((i) => ({ queue: `queue-${part}-${i}`, payload: 1 }));
    await create(() => ({ queue: "many", payload: 1 }));
  }
  await measureAtOnce("list of tasks", "GET /tasks?limit=1000");
  await measure("search", () => send("GET /tasks?queue=many&text=absent"));
  await measureAtOnce("list of queues", "GET /queues?limit=1000");
  await measureAtOnce("overview", "GET /admin/overview");
  await measureAtOnce("workers", "GET /admin/workers");
  await measureAtOnce("newest tasks", "GET /tasks?order=newest&limit=1000");
  await measureAtOnce("error groups", "GET /tasks/errors?state=leased");
  await measureAtOnce("OpenAPI document", "GET /openapi.json");
  await measure("event streams", async () => {
    const headers = { authorization: `Bearer ${tokens.attacker}` };
    const open = async () => {
      const { body } = await fetch(`${server.url}/v1/admin/events`, { headers });
      const reader = body?.getReader();
      await reader?.read();
      await reader?.cancel();
    };
    await Promise.all(times(8, open));
  });
  await measure("metrics of 30,000 queues", scrape);
  await measure("purge", () =>
    send("POST /queues/many/purge", { states: ["ready"], limit: 10_000 }),
  );
}

describe("an event-loop iteration takes at most 20 ms, or 60 ms with the largest commands", () => {
  before(async () => {
    server = await startServer(`${directory.path}/node`, env);
  });
  after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  beforeEach(() => {
    slow = [];
  });
  afterEach(() => assert.deepEqual(slow, []));
  for (const run of [
    workflows,
    batches,
    steps,
    ownership,
    elections,
    limits,
    schedules,
    tasksAndQueues,
  ]) {
    test(run.name, { timeout: 240_000 }, run);
  }
});
