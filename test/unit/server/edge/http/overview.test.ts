/** The overview routes, the forwarding header and the filters of the task list. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
before(async () => {
  http = await startHttp();
});
after(closeAll);

test("the overview reports problems, the backlog and the most failing queues", async () => {
  const { status, body } = await http.get("/v1/admin/overview");
  const { nodes, groups, ...rest } = body;
  assert.deepEqual([status, nodes, groups], [200, [], []]);
  assert.deepEqual(rest, {
    node: "n1",
    ok: false,
    problems: ["all of default waits"],
    queues: 2,
    paused: 1,
    ready: 3,
    delayed: 4,
    waiting: 6,
    leased: 5,
    completed: 0,
    failed: 0,
    canceled: 0,
    completedPerSecond: 0,
    failedPerSecond: 0,
    createdPerSecond: 7.5,
    settledPerSecond: 8,
    oldest: { queue: "mail", ageMs: 9 },
    failing: [{ queue: "mail", failedPerMinute: 1.5 }],
    unserved: [{ queue: "mail", ready: 3, ageMs: 60_000 }],
    leader: "n1",
    disks: [{ node: "n1", freeBytes: 10, totalBytes: 20 }],
  });
});

test("the load history is returned in columns, for all queues or for one", async () => {
  const all = await http.get("/v1/admin/history");
  assert.deepEqual((all.body["columns"] as string[]).slice(0, 2), ["atMs", "createdPerSecond"]);
  assert.deepEqual(all.body["samples"], [[1_000, 2, 2.35, 3, 4, 0, 0]]);
  const one = await http.get("/v1/admin/history?queue=mail");
  assert.deepEqual(one.body["samples"], [[1_000, 1, 2.35, 3, 4, 0, 0]]);
  assertRejected(await http.get("/v1/admin/history?name=mail"), 400, "invalid_argument", "name");
});

test("workers are listed with the tasks that they hold", async () => {
  const { body } = await http.get("/v1/admin/workers?limit=5");
  const task = {
    id: "1",
    queue: "mail",
    since: "2026-01-02T03:04:05.000Z",
    leaseUntil: "2026-01-02T03:04:06.000Z",
    attempts: 1,
  };
  assert.deepEqual(body, {
    workers: [{ workerId: "w1", queues: ["mail"], tasks: 1, oldest: [task] }],
    isComplete: false,
  });
  const rejected = await http.get("/v1/admin/workers?limit=0");
  assertRejected(rejected, 400, "invalid_argument", "limit");
});

test("a request with quorumq-forward is forwarded; any other may be redirected", async () => {
  const path = "/v1/queues/mail/pause";
  const calls = () => [http.admin.calls.length, http.forwardingAdmin.calls.length];
  assert.equal((await http.post(path)).status, 200);
  assert.deepEqual(calls(), [1, 0]);
  assert.equal((await http.post(path, undefined, { "quorumq-forward": "yes" })).status, 200);
  await http.get("/v1/queues", { "quorumq-forward": "yes" });
  assert.deepEqual(calls(), [1, 2]);
  const rejected = await http.post(path, undefined, { "quorumq-forward": "no" });
  assertRejected(rejected, 400, "invalid_argument", "quorumq-forward");
  assert.deepEqual(calls(), [1, 2]);
});

test("a list filters by text and time, and its cursor is bound to the filter", async () => {
  http.admin.stubList = async () => ({ tasks: [], next: Buffer.alloc(16, 1) });
  const path = "/v1/tasks?text=a%20b&from=2026-01-01T00:00:00Z&to=2026-01-02T00:00:00Z";
  const { body } = await http.get(path);
  const query = http.admin.calls.at(-1)?.[2] as { readonly more: unknown };
  const [fromMs, beforeMs] = [Date.UTC(2026, 0, 1), Date.UTC(2026, 0, 2)];
  assert.deepEqual(query.more, { text: "a b", fromMs, beforeMs });
  const cursor = `cursor=${String(body["cursor"])}`;
  assert.equal((await http.get(`${path}&${cursor}`)).status, 200);
  const rejected = await http.get(`/v1/tasks?text=a&${cursor}`);
  assertRejected(rejected, 400, "invalid_argument", "cursor");
  for (const [field, value] of [
    ["text", ""],
    ["text", "x".repeat(201)],
    ["from", "yesterday"],
    ["to", "1"],
  ]) {
    const response = await http.get(`/v1/tasks?${field}=${value}`);
    assertRejected(response, 400, "invalid_argument", field);
  }
});
