import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { inheritedAttempts } from "../../../../../src/common/base/task/queue-settings.ts";
import { idText, nowMs, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
const time = new Date(nowMs).toISOString();

before(async () => {
  http = await startHttp();
});
after(closeAll);

const lastCreated = () => http.router.created.at(-1);

test("a create returns 202 with the task and its exact payload", async () => {
  const text = '{"queue":"mail","payload":{"n": 1.0,"big":9007199254740993,"é":"ü"},"priority":3}';
  const response = await http.post("/v1/tasks", text);
  assert.equal(response.status, 202);
  const id = String(response.body["id"]);
  assert.deepEqual(response.body, {
    id,
    queue: "mail",
    payload: { n: 1, big: Number("9007199254740993"), é: "ü" },
    priority: 3,
    state: "ready",
    attempts: 0,
    maxAttempts: 5,
    tenant: "default",
    createdAt: time,
    updatedAt: time,
  });
  assert.ok(response.text.includes('"payload":{"n": 1.0,"big":9007199254740993,"é":"ü"}'));
  assert.equal(lastCreated()?.payload, '{"n": 1.0,"big":9007199254740993,"é":"ü"}');
});

test("all fields reach the router, in the router's units", async () => {
  await http.post("/v1/tasks", {
    queue: "q",
    payload: "x",
    priority: 9,
    maxAttempts: 1000,
    delaySeconds: 1.5,
    idempotencyKey: "ключ",
    webhook: "https://example.org/hook",
    traceParent: "00-a-b-01",
    traceState: "k=v",
  });
  assert.deepEqual(lastCreated()?.task, {
    queue: "q",
    priority: 9,
    maxAttempts: 1000,
    delayMs: 1500,
    runAtMs: 0,
    metadata: encodeMetadata({
      webhook: "https://example.org/hook",
      traceParent: "00-a-b-01",
      traceState: "k=v",
    }),
    idempotencyKey: "ключ",
    unique: null,
  });
});

test("tasks have the same fields in batches, in lists and alone", async () => {
  const task = { queue: "q", payload: 1, tags: ["a", "b"], timeLimitSeconds: 1.5 };
  const response = await http.post("/v1/tasks/bulk", { tasks: [task] });
  assert.deepEqual(
    lastCreated()?.task.metadata,
    encodeMetadata({ tags: ["a", "b"], timeLimitSeconds: 1.5 }),
  );
  assert.match(response.text, /"tags":\["a","b"\]/u);
});

test("a delayed task is shown as delayed, with its time", async () => {
  http.router.stubCreate = () => ({ runAtMs: nowMs + 5000 });
  const runAt = new Date(Date.now() + 60_000).toISOString();
  const response = await http.post("/v1/tasks", { queue: "q", payload: 1, runAt });
  http.router.stubCreate = () => ({});
  assert.equal(lastCreated()?.task.runAtMs, Date.parse(runAt));
  assert.equal(response.body["state"], "delayed");
  assert.equal(response.body["runAt"], new Date(nowMs + 5000).toISOString());
});

test("a repeated create returns 202 with the task's current state", async () => {
  http.router.stubCreate = () => ({ duplicate: true });
  http.router.stubTask = (tenant, id) =>
    Promise.resolve(taskView({ tenant, id, state: "completed", attempts: 2 }));
  const response = await http.post(
    "/v1/tasks",
    { queue: "q", payload: 1 },
    { "idempotency-key": "k" },
  );
  http.router.stubCreate = () => ({});
  assert.equal(response.status, 202);
  assert.equal(lastCreated()?.task.idempotencyKey, "k");
  assert.equal(response.body["duplicate"], true);
  assert.equal(response.body["state"], "completed");
  assert.equal(response.body["state"], "completed");
});

test("the header and the field may carry the same key, but not different ones", async () => {
  const body = { queue: "q", payload: 1, idempotencyKey: "k" };
  assert.equal((await http.post("/v1/tasks", body, { "idempotency-key": "k" })).status, 202);
  const differing = await http.post("/v1/tasks", body, { "idempotency-key": "l" });
  assertRejected(differing, 400, "invalid_argument", "idempotencyKey");
});

test("under /v1/codeq payloads are strings that contain JSON", async () => {
  const response = await http.post("/v1/codeq/tasks", '{"command":"q","payload":{"a": 1}}');
  assert.equal(response.status, 202);
  assert.equal(response.body["payload"], '{"a": 1}');
});

test("under /v1/codeq unknown fields are ignored and values are clamped", async () => {
  const response = await http.post("/v1/codeq/tasks?x=1", {
    command: "q",
    payload: 1,
    priority: 99,
    maxAttempts: 1_000_000,
    delaySeconds: -5,
    webhook: "",
    runAt: null,
    unknown: { deep: [1] },
    parentId: 7,
    batchId: 7,
    followsBatch: 7,
  });
  assert.equal(response.status, 202, response.text);
  assert.deepEqual(lastCreated()?.task, {
    queue: "q",
    priority: 9,
    maxAttempts: 1000,
    delayMs: 0,
    runAtMs: 0,
    metadata: null,
    idempotencyKey: null,
    unique: null,
  });
  await http.post("/v1/codeq/tasks", { command: "q", payload: 1, priority: -1, maxAttempts: 0 });
  assert.equal(lastCreated()?.task.priority, 0);
  assert.equal(lastCreated()?.task.maxAttempts, inheritedAttempts(5));
});

test("a batch reports each item in order: created, duplicate, invalid, rejected by the router", async () => {
  http.router.stubCreate = ({ payload }) => {
    if (payload === "2") return { duplicate: true };
    if (payload === "4") return { error: new QueueError("insufficient_storage", "disk is full") };
    return {};
  };
  http.router.stubTask = (tenant, id) => Promise.resolve(taskView({ tenant, id, state: "leased" }));
  const response = await http.post("/v1/tasks/bulk", {
    tasks: [
      { queue: "q", payload: 1 },
      { queue: "q", payload: 2, idempotencyKey: "k" },
      { queue: "q", payload: 3, priority: 10 },
      { queue: "q", payload: 4 },
      "no object",
    ],
  });
  http.router.stubCreate = () => ({});
  assert.equal(response.status, 200);
  const results = response.body["results"] as Record<string, Record<string, unknown>>[];
  assert.equal(results[0]?.["task"]?.["payload"], 1);
  assert.equal(results[1]?.["task"]?.["duplicate"], true);
  assert.equal(results[1]?.["task"]?.["state"], "leased");
  assert.deepEqual(results[2], {
    error: "tasks[2].priority must be <= 9",
    code: "invalid_argument",
    field: "tasks[2].priority",
  });
  assert.deepEqual(results[3], { error: "disk is full", code: "insufficient_storage" });
  assert.equal(results[4]?.["code"] as unknown, "invalid_argument");
  assert.equal(results.length, 5);
});

test("one item with a payload over the limit does not affect the rest of the batch", async () => {
  const small = await startHttp({ payloadBytes: 100 });
  const tasks = [
    { queue: "q", payload: "x".repeat(200) },
    { queue: "q", payload: "y" },
  ];
  const response = await small.post("/v1/tasks/bulk", { tasks });
  const results = response.body["results"] as Record<string, unknown>[];
  assert.equal(results[0]?.["code"], "payload_too_large");
  assert.ok(results[1]?.["task"]);
  await small.server.close(0);
});

test("ids are UUIDs in lower case", async () => {
  const response = await http.post("/v1/tasks", { queue: "q", payload: 1 });
  assert.match(String(response.body["id"]), /^018f0000-0000-7000-8000-[0-9a-f]{12}$/u);
  assert.equal(idText(1).length, 36);
});

test("a task without its own trace context inherits the request's", async () => {
  const traceparent = `00-${"a".repeat(32)}-${"b".repeat(16)}-01`;
  const headers = { traceparent, tracestate: "k=v" };
  const body = { queue: "q", payload: 1 };
  const extrasAfter = async (task: object, sent: Record<string, string>) => {
    await http.post("/v1/tasks", task, sent);
    return lastCreated()?.task.metadata;
  };
  const ofRequest = encodeMetadata({ traceParent: traceparent, traceState: "k=v" });
  assert.deepEqual(await extrasAfter(body, headers), ofRequest);
  const own = { traceParent: "00-c-d-01" };
  assert.deepEqual(await extrasAfter({ ...body, ...own }, headers), encodeMetadata(own));
  assert.equal(await extrasAfter(body, { traceparent: "nonsense" }), null);
  await http.post("/v1/tasks/bulk", { tasks: [body] }, headers);
  assert.deepEqual(lastCreated()?.task.metadata, ofRequest);
});
