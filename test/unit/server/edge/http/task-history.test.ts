/** The wire format of a task's progress, attempt history and log. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { idText } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
before(async () => {
  http = await startHttp();
});
after(closeAll);

const path = `/v1/tasks/${idText(1)}`;
const atMs = Date.UTC(2026, 0, 2, 3, 4, 5);
const at = "2026-01-02T03:04:05.000Z";

test("a heartbeat reports progress and log lines", async () => {
  const note = { progress: 0, progressText: "page 1", log: ["a", ""] };
  assert.equal((await http.post(`${path}/heartbeat`, note)).status, 200);
  assert.deepEqual(http.router.notes.at(-1), note);
  for (const [field, body] of [
    ["progress", { progress: 1.1 }],
    ["progress", { progressText: "page 1" }],
    ["log[0]", { log: ["x".repeat(1001)] }],
    ["log", { log: Array(1001).fill("") }],
  ] as const) {
    const rejected = await http.post(`${path}/heartbeat`, body);
    assertRejected(rejected, 400, "invalid_argument", field);
  }
});

test("a task includes its history, and its log has a separate route", async () => {
  const attempt = { number: 1, outcome: "nacked", startedMs: atMs, finishedMs: atMs } as const;
  http.taskHistory = {
    progress: { share: 0.5, text: "half", atMs },
    attempts: [{ ...attempt, worker: "w1", error: "busy" }],
    log: { dropped: 3, lines: [{ atMs, text: "hello" }] },
  };
  const { body } = await http.get(path);
  const { progress, progressText, progressAt, attemptHistory } = body;
  assert.deepEqual([progress, progressText, progressAt], [0.5, "half", at]);
  assert.deepEqual(attemptHistory, [
    { number: 1, workerId: "w1", startedAt: at, finishedAt: at, outcome: "nacked", error: "busy" },
  ]);
  const log = await http.get(`${path}/log`);
  assert.deepEqual(log.body, { lines: [{ at, text: "hello" }], dropped: 3 });
  http.taskHistory = null;
  assert.deepEqual((await http.get(`${path}/log`)).body, { lines: [], dropped: 0 });
  assert.deepEqual((await http.get(path)).body["attemptHistory"], []);
  const forCodeq = await http.get(path.replace("/v1", "/v1/codeq"));
  assert.equal(Object.hasOwn(forCodeq.body, "attemptHistory"), false);
});

test("an attempt of a step starts after its previous one, but beside that of another step", async () => {
  const lease = { outcome: "nacked", startedMs: atMs, worker: "w1", error: "down" } as const;
  const attempts = (["ship", "mail", "ship"] as const).map((name, i) => {
    const number = i < 2 ? 1 : 2;
    return { ...lease, number, finishedMs: atMs + 10 * (i + 1), step: { name, attempt: number } };
  });
  http.taskHistory = { progress: null, attempts, log: { dropped: 0, lines: [] } };
  const history = (await http.get(path)).body["attemptHistory"] as { startedAt: string }[];
  assert.deepEqual(
    history.map(({ startedAt }) => Date.parse(startedAt) - atMs),
    [0, 0, 10],
  );
});
