/** Fields and parameters in seconds also take durations such as "5m". */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

const id = "01890a5d-ac96-774b-bcce-b30209900000";
const task = { queue: "mail", payload: { delaySeconds: "5m" } };

let http: Harness;
before(async () => {
  http = await startHttp();
});
after(closeAll);

test("a duration in a body becomes seconds, but not in a payload", async () => {
  const { body } = await http.post("/v1/tasks", { ...task, backoffSeconds: "1m30s" });
  assert.deepEqual([body["backoffSeconds"], body["payload"]], [90, task.payload]);
  const settings = await http.send("PUT", "/v1/queues/mail", { breakerSeconds: "500ms" });
  assert.equal(settings.body["breakerSeconds"], 0.5);
  assert.equal((await http.post("/v1/queues/mail/pause", { seconds: "1h" })).status, 200);
});

test("an invalid duration fails only its item of a batch, with the rule", async () => {
  const tasks = ["2d", "5 months", "300"].map((backoffSeconds) => ({ ...task, backoffSeconds }));
  const { results } = JSON.parse((await http.post("/v1/tasks/bulk", { tasks })).text);
  assert.equal(results[0].task.backoffSeconds, 172_800);
  assert.match(
    results[1].error,
    /^tasks\[1\].backoffSeconds must be a number of seconds, or a dur/u,
  );
  assert.equal(results[2].field, "tasks[2].backoffSeconds");
});

test("a duration must be in its field's range, and whole if the field is an integer", async () => {
  const claim = (leaseSeconds: string) => http.post("/v1/tasks/claim", { leaseSeconds });
  assertRejected(await claim("2d"), 400, "invalid_argument", "leaseSeconds");
  assert.match((await claim("1500ms")).text, /leaseSeconds must be a whole number of seconds/u);
});

test("a query parameter takes a duration", async () => {
  await http.get(`/v1/tasks/${id}/result?waitSeconds=1m`);
  assert.equal(Math.round((http.router.reads.at(-1)?.waitMs ?? 0) / 1000), 60);
  const tooLong = await http.get(`/v1/tasks/${id}/result?waitSeconds=2m`);
  assertRejected(tooLong, 400, "invalid_argument", "waitSeconds");
});

test("the OpenAPI document allows a duration in requests, and only numbers in responses", async () => {
  const { CreateTask, Task } = JSON.parse((await http.get("/openapi.json")).text).components
    .schemas;
  assert.deepEqual(CreateTask.properties.backoffSeconds.type, ["number", "string", "null"]);
  assert.equal(Task.properties.backoffSeconds.type, "number");
});
