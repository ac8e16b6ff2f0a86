/** Regression tests for behavior on which clients, including codeQ's, depend. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { keyedTaskId } from "../../../../../src/server/router/keyed-ids.ts";
import { idText, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
const id = idText(1);

before(async () => {
  http = await startHttp();
});
after(closeAll);

test("codeQ's clients get 404 until a task has a result", async () => {
  const path = `/tasks/${id}/result`;
  assert.equal((await http.get(`/v1${path}`)).status, 200);
  assertRejected(await http.get(`/v1/codeq${path}`), 404, "not_found");
  http.router.stubResult = async () => ({
    status: "COMPLETED",
    result: null,
    error: "",
    completedAtMs: 1,
  });
  assert.equal((await http.get(`/v1/codeq${path}`)).status, 200);
});

test("a batch that must be retried completely is rejected as a whole", async () => {
  const item = { queue: "q", payload: 1 };
  const reject = (code: "no_leader" | "not_found") => () => ({
    error: new QueueError(code, "t", { retryAfterSeconds: 1 }),
  });
  http.router.stubCreate = reject("no_leader");
  http.router.stubSettle = reject("no_leader");
  const result = { taskId: id, state: "completed" };
  const batches: readonly [string, object][] = [
    ["/v1/tasks/bulk", { tasks: [item, item, { queue: "no name" }] }],
    ["/v1/tasks/bulk/results", { results: [result, result] }],
  ];
  for (const [path, body] of batches) {
    const response = await http.post(path, body);
    assertRejected(response, 503, "no_leader");
    assert.equal(response.headers.get("retry-after"), "1");
  }
  let count = 0;
  http.router.stubCreate = () => (count++ === 0 ? {} : reject("no_leader")());
  const mixed = await http.post("/v1/tasks/bulk", { tasks: [item, item] });
  assert.equal(mixed.status, 200, "one of them was created");
  http.router.stubSettle = reject("not_found");
  assert.equal((await http.post("/v1/tasks/bulk/results", { results: [result] })).status, 200);
  http.router.stubCreate = () => ({});
});

test("an admin sees webhook deliveries as a queue, and reads one by its ID", async () => {
  const { stubTask } = http.router;
  http.router.stubTask = (tenant, id) =>
    tenant === "$"
      ? Promise.resolve(taskView({ tenant, id, queue: "default" }))
      : Promise.reject(new QueueError("not_found", "no such task"));
  assert.equal((await http.get(`/v1/tasks/${idText(1)}`)).status, 200);
  http.router.stubTask = stubTask;
  assert.equal((await http.post("/v1/queues/$webhook/pause", {})).status, 200);
  assert.deepEqual(http.admin.calls.at(-1)?.slice(0, 3), ["pause", "$", "default"]);
  const create = { queue: "$webhook", payload: 1 };
  assert.equal((await http.post("/v1/tasks", create)).status, 400);
});

test("a task is read by its idempotency key", async () => {
  const key = "order/7 é&";
  const response = await http.get(
    `/v1/tasks/by-idempotency-key?idempotencyKey=${encodeURIComponent(key)}`,
  );
  assert.equal(response.status, 200);
  const hex = keyedTaskId("default", key).toString("hex");
  assert.equal(http.router.reads.at(-1)?.id.replaceAll("-", ""), hex);
  await http.get("/v1/tasks/by-idempotency-key?idempotencyKey=a&consistency=stale");
  assert.equal(http.router.reads.at(-1)?.consistency, "stale");
  for (const query of [
    "",
    "?idempotencyKey=",
    "?idempotencyKey=a&idempotencyKey=b",
    `?idempotencyKey=${"x".repeat(257)}`,
  ]) {
    assertRejected(
      await http.get(`/v1/tasks/by-idempotency-key${query}`),
      400,
      "invalid_argument",
      "idempotencyKey",
    );
  }
});

test("lists and queues accept a read consistency", async () => {
  for (const path of ["/v1/tasks", "/v1/queues", "/v1/queues/q/stats"]) {
    assert.equal((await http.get(`${path}?consistency=stale`)).status, 200);
    const wrong = await http.get(`${path}?consistency=best`);
    assertRejected(wrong, 400, "invalid_argument", "consistency");
  }
});

test("codeQ's dialect ignores a repeated read consistency", async () => {
  const path = `/tasks/${id}?consistency=stale&consistency=stale`;
  assert.equal((await http.get(`/v1/codeq${path}`)).status, 200);
  assert.equal(http.router.reads.at(-1)?.consistency, "linearizable");
  assertRejected(await http.get(`/v1${path}`), 400, "invalid_argument", "consistency");
});

test("codeQ's dialect rejects a repeated consistency on lists", async () => {
  for (const path of ["/admin/queues", "/admin/queues/mail"]) {
    const response = await http.get(`/v1/codeq${path}?consistency=stale&consistency=stale`);
    assert.equal(response.status, 400, path);
  }
});

test("codeQ's dialect rejects an empty waitSeconds when reading a result", async () => {
  assert.equal((await http.get(`/v1/codeq/tasks/${id}/result?waitSeconds=`)).status, 400);
});

test("a wait ends slightly before its limit, not after a fraction of it", async () => {
  await http.post("/v1/tasks/claim", { waitSeconds: 1 });
  const waitMs = http.router.claims.at(-1)?.waitMs ?? 0;
  assert.ok(waitMs >= 900 && waitMs < 1000, `${waitMs} ms`);
});
