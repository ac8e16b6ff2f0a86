import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, beforeEach, test } from "node:test";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { FakeRouter, granted, idText, nowMs, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
/** For tests that would hang if the server did not respond. */
const withTimeout = { timeout: 15_000 };
const id = idText(1);
const time = new Date(nowMs).toISOString();

before(async () => {
  http = await startHttp();
});
beforeEach(() => {
  const fresh = new FakeRouter();
  http.router.stubClaim = fresh.stubClaim;
  http.router.stubSettle = fresh.stubSettle;
  http.router.stubTask = fresh.stubTask;
  http.router.stubResult = fresh.stubResult;
  http.router.onClaim = fresh.onClaim;
});
after(closeAll);

test("a claim without a body requests one task of any queue, with the defaults", async () => {
  const response = await http.post("/v1/tasks/claim");
  assert.equal(response.status, 204);
  assert.equal(response.text, "");
  assert.deepEqual(http.router.claims.at(-1), {
    tenant: "default",
    queues: null,
    count: 1,
    bytesMax: 8 * 1024 * 1024,
    leaseMs: 300_000,
    usesDefaultLease: true,
    workerId: "anonymous",
    waitMs: 0,
  });
});

test("a claimed task contains its lease", async () => {
  http.router.stubClaim = ({ workerId }) => granted(workerId, ['{"a":1}']);
  const body = { queues: ["mail"], leaseSeconds: 60, workerId: 'w "1"' };
  const response = await http.post("/v1/tasks/claim", body);
  assert.equal(response.status, 200);
  assert.deepEqual(response.body, {
    id,
    queue: "mail",
    payload: { a: 1 },
    priority: 3,
    state: "leased",
    attempts: 1,
    maxAttempts: 5,
    workerId: 'w "1"',
    leaseUntil: new Date(nowMs + 300_000).toISOString(),
    leaseToken: "4096",
    tenant: "default",
    createdAt: time,
    updatedAt: time,
  });
  assert.deepEqual(http.router.claims.at(-1)?.queues, ["mail"]);
  assert.equal(http.router.claims.at(-1)?.leaseMs, 60_000);
});

test("payloads from gRPC that are not JSON are shown as null and base64, or to codeQ as text", async () => {
  const payloads = ["", Buffer.from([255, 0]), "no json"];
  http.router.stubClaim = ({ workerId }) => granted(workerId, payloads);
  const shown = async (path: string) => {
    const { body } = await http.post(path, { count: 3 });
    return (body["tasks"] as Record<string, unknown>[]).map((task) => [
      task["payload"],
      task["payloadBase64"],
    ]);
  };
  assert.deepEqual(await shown("/v1/tasks/claim/bulk"), [
    [null, undefined],
    [undefined, "/wA="],
    [undefined, Buffer.from("no json").toString("base64")],
  ]);
  assert.deepEqual(await shown("/v1/codeq/tasks/claim/batch"), [
    ["null", undefined],
    [undefined, "/wA="],
    ["no json", undefined],
  ]);
});

test("a batch claim requests ten tasks by default; codeQ's numbers are clamped", async () => {
  await http.post("/v1/tasks/claim/bulk");
  assert.equal(http.router.claims.at(-1)?.count, 10);
  await http.post("/v1/codeq/tasks/claim/batch", {
    count: 5000,
    leaseSeconds: 1e9,
    waitSeconds: -1,
  });
  assert.equal(http.router.claims.at(-1)?.count, 1000);
  assert.equal(http.router.claims.at(-1)?.leaseMs, 86_400_000);
  assert.equal(http.router.claims.at(-1)?.waitMs, 0);
  await http.post("/v1/codeq/tasks/claim", { leaseSeconds: 0 });
  assert.equal(http.router.claims.at(-1)?.leaseMs, 300_000);
});

test("the router gets a wait up to 0.5 s shorter, and the claim returns when a task arrives", async () => {
  http.router.stubClaim = () => undefined;
  http.router.onClaim = (done) => done(granted("w", ["1"]));
  const response = await http.post("/v1/tasks/claim", { waitSeconds: 30 });
  assert.equal(response.status, 200);
  const waitMs = http.router.claims.at(-1)?.waitMs ?? 0;
  assert.ok(waitMs >= 29_500 && waitMs <= 30_000, String(waitMs));
});

test("a waiting claim is canceled when its client disconnects", withTimeout, async () => {
  http.router.stubClaim = () => undefined;
  const waiting = new Promise<void>((resolve) => {
    http.router.onClaim = () => resolve();
  });
  const before_ = http.router.canceledClaims;
  const socket = await http.connect();
  const body = '{"waitSeconds":20}';
  socket.write(
    `POST /v1/tasks/claim HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: ${body.length}\r\n\r\n${body}`,
  );
  await waiting;
  socket.destroy();
  await until(() => http.router.canceledClaims === before_ + 1);
});

test("tasks granted to a closed connection are returned at once", withTimeout, async () => {
  const settledBefore = http.router.settled.length;
  const claimed = new Promise<(outcome: ReturnType<typeof granted>) => void>((resolve) => {
    http.router.onClaim = resolve;
  });
  http.router.stubClaim = () => undefined;
  const socket = await http.connect();
  socket.write("POST /v1/tasks/claim HTTP/1.1\r\nHost: a\r\n\r\n");
  const done = await claimed;
  socket.resetAndDestroy();
  await once(socket, "close");
  // The server must have noticed the end too, so the next request uses another connection.
  await http.get("/livez");
  done(granted("w1", ["1", "2"]));
  await until(() => http.router.settled.length === settledBefore + 2);
  const [first, second] = http.router.settled.slice(settledBefore);
  assert.deepEqual([first?.kind, first?.id, first?.workerId], ["release", idText(1), "w1"]);
  assert.equal(second?.id, idText(2));
});

test("heartbeat, abandon and nack return the documented responses", async () => {
  http.router.stubSettle = ({ kind }) => {
    if (kind === "nack") return { timeMs: 1250 };
    return { timeMs: nowMs };
  };
  const settle = (what: string, body?: unknown) => http.post(`/v1/tasks/${id}/${what}`, body);
  const beat = await settle("heartbeat", { extendSeconds: 60, leaseToken: "4096" });
  assert.deepEqual(beat.body, { ok: true, leaseUntil: time });
  assert.deepEqual(http.router.settled.at(-1), {
    tenant: "default",
    workerId: "anonymous",
    kind: "heartbeat",
    id,
    leaseToken: 4096,
    detail: 60_000,
  });
  assert.equal((await settle("heartbeat")).status, 200);
  assert.equal(http.router.settled.at(-1)?.detail, 0);
  assert.deepEqual((await settle("abandon")).body, { state: "delayed" });
  assert.deepEqual((await settle("nack", { error: "later" })).body, {
    state: "delayed",
    delaySeconds: 1.25,
  });
  assert.deepEqual(
    [http.router.settled.at(-1)?.detail, http.router.settled.at(-1)?.error],
    [-1, "later"],
  );
  await settle("nack", { delaySeconds: 0 });
  assert.equal(http.router.settled.at(-1)?.detail, 0);
  http.router.stubSettle = () => ({ ending: 1 });
  assert.deepEqual((await settle("nack")).body, { state: "failed", delaySeconds: 0 });
});

test("a nack with postpone delays the task and returns the delay", async () => {
  http.router.stubSettle = () => ({ timeMs: 30_000 });
  const settle = (body: unknown) => http.post(`/v1/tasks/${id}/nack`, body);
  const put = await settle({ postpone: true, delaySeconds: 30, error: "limited" });
  assert.deepEqual(put.body, { state: "delayed", delaySeconds: 30 });
  const { kind, detail, error } = http.router.settled.at(-1) ?? {};
  assert.deepEqual([kind, detail, error], ["postpone", 30_000, "limited"]);
  const rejected = await settle({ postpone: true });
  assert.equal(rejected.status, 400);
  assert.match(String(rejected.body["error"]), /delaySeconds is required/);
  await settle({ postpone: false });
  assert.equal(http.router.settled.at(-1)?.kind, "nack");
});

test("a result returns its record; the token identifies the worker", async () => {
  const completed = await http.post(
    `/v1/tasks/${id}/result`,
    '{"state":"completed","result":{"n": 1},"leaseToken":"4096","workerId":"w9"}',
  );
  assert.equal(completed.status, 200);
  assert.ok(completed.text.includes('"result":{"n": 1}'));
  assert.deepEqual(completed.body, {
    taskId: id,
    state: "completed",
    result: { n: 1 },
    finishedAt: time,
  });
  assert.deepEqual(http.router.settled.at(-1), {
    tenant: "default",
    workerId: "w9",
    kind: "complete",
    id,
    leaseToken: 4096,
    detail: '{"n": 1}',
  });
  const failed = await http.post(`/v1/tasks/${id}/result`, { state: "failed", error: "no é" });
  assert.deepEqual(failed.body, { taskId: id, state: "failed", error: "no é", finishedAt: time });
  assert.equal(http.router.settled.at(-1)?.error, "no é");
});

test("codeQ's artifacts are kept with the result and come back", async () => {
  const artifacts = [{ name: "a.pdf", url: "https://x/a.pdf", other: 1 }];
  const body = { status: "COMPLETED", result: { n: 1 }, artifacts };
  const response = await http.post(`/v1/codeq/tasks/${idText(1)}/result`, body);
  assert.equal(response.status, 200);
  assert.deepEqual(response.body["artifacts"], [{ name: "a.pdf", url: "https://x/a.pdf" }]);
  assert.deepEqual(response.body["result"], { n: 1 });
});

test("a batch of results reports each item, from any worker", async () => {
  http.router.stubSettle = ({ id: taskId }) => {
    if (taskId === idText(2)) return { error: new QueueError("lease_lost", "lease is over") };
    return { timeMs: nowMs };
  };
  const response = await http.post("/v1/tasks/bulk/results", {
    workerId: "w1",
    results: [
      { taskId: id, state: "completed" },
      { taskId: idText(2), state: "completed", workerId: "w2" },
      { taskId: "nonsense", state: "completed" },
      { taskId: idText(3), state: "failed" },
      { taskId: id, state: "failed", error: "x" },
    ],
  });
  assert.equal(response.status, 200);
  assert.deepEqual(response.body["results"], [
    { taskId: id, result: { taskId: id, state: "completed", finishedAt: time } },
    { taskId: idText(2), error: "lease is over", code: "lease_lost" },
    { taskId: "nonsense", error: "no such task", code: "not_found" },
    {
      taskId: idText(3),
      error: "results[3].error is required when state is failed",
      code: "invalid_argument",
      field: "results[3].error",
    },
    { taskId: id, result: { taskId: id, state: "failed", error: "x", finishedAt: time } },
  ]);
  const workers = http.router.settled.slice(-3).map((item) => item.workerId);
  assert.deepEqual(workers, ["w1", "w1", "w2"]);
});

test("a task and its result are read with the requested consistency", async () => {
  const task = await http.get(`/v1/tasks/${id}`);
  assert.equal(task.status, 200);
  assert.equal(task.body["id"], id);
  assert.equal(http.router.reads.at(-1)?.consistency, "linearizable");
  await http.get(`/v1/tasks/${id}?consistency=stale`);
  assert.equal(http.router.reads.at(-1)?.consistency, "stale");

  const open = await http.get(`/v1/tasks/${id}/result`);
  assert.equal(open.body["result"], null);
  http.router.stubTask = async (tenant) => taskView({ tenant, id, state: "completed" });
  http.router.stubResult = () =>
    Promise.resolve({
      status: "COMPLETED",
      result: Buffer.from("[1]"),
      error: "",
      completedAtMs: nowMs,
    });
  const done = await http.get(`/v1/tasks/${id}/result?waitSeconds=60&consistency=leader`);
  assert.deepEqual(done.body["result"], {
    taskId: id,
    state: "completed",
    result: [1],
    finishedAt: time,
  });
  const read = http.router.reads.at(-1);
  assert.equal(read?.consistency, "leader");
  assert.ok((read?.waitMs ?? 0) >= 59_500 && (read?.waitMs ?? 0) <= 60_000);
});

test("a waiting read ends when its client disconnects", withTimeout, async () => {
  const aborted = new Promise<void>((resolve) => {
    http.router.stubResult = (_task, signal) =>
      new Promise((_, reject) => {
        signal?.addEventListener("abort", () => {
          resolve();
          reject(new Error("aborted"));
        });
        socket.destroy();
      });
  });
  const socket = await http.connect();
  socket.write(`GET /v1/tasks/${id}/result?waitSeconds=50 HTTP/1.1\r\nHost: a\r\n\r\n`);
  await aborted;
});

test("cancel returns the task", async () => {
  http.router.stubTask = () => Promise.resolve(taskView({ state: "canceled" }));
  const response = await http.post(`/v1/tasks/${id}/cancel`);
  assert.equal(response.status, 200);
  assert.deepEqual(response.body["state"], "canceled");
  http.router.stubTask = () => Promise.reject(new QueueError("already_settled", "it is over"));
  assertRejected(await http.post(`/v1/tasks/${id}/cancel`, {}), 409, "already_settled");
});

test("health shows the router's state, without a token", async () => {
  assert.deepEqual((await http.get("/healthz")).body, { status: "ok" });
  assert.deepEqual((await http.get("/livez")).body, { status: "ok" });
  assert.equal((await http.get("/readyz?now")).status, 200);
  http.router.stubHealth = {
    ready: false,
    reason: "shard 0 has no leader",
    isLeader: false,
    shards: [{ shard: 0, role: "follower", term: 3, leaderId: "", commit: 9, applied: 8, lag: 1 }],
  };
  const readyz = await http.get("/readyz");
  assert.equal(readyz.status, 503);
  assert.equal(readyz.headers.get("retry-after"), "1");
  assert.equal(readyz.body["reason"], "shard 0 has no leader");
  assert.equal((await http.get("/healthz")).status, 503);
  assert.equal((await http.get("/livez")).status, 200);
  const { body } = await http.get("/health");
  assert.deepEqual(body, {
    status: "unavailable",
    node_id: "n1",
    is_leader: false,
    uptime_seconds: body["uptime_seconds"],
    shards: [{ shard: 0, role: "follower", term: 3, leader_id: "", commit: 9, applied: 8, lag: 1 }],
    warnings: [],
  });
  http.router.stubHealth = { ready: true, reason: "", isLeader: true, shards: [] };
});

test("metrics count the requests by status class", async () => {
  const response = await http.get("/metrics");
  assert.match(response.headers.get("content-type") ?? "", /^text\/plain; version=0\.0\.4/u);
  assert.match(response.text, /^quorumq_http_requests_total\{class="2xx"\} [1-9]/mu);
  assert.match(response.text, /^quorumq_http_request_seconds_count [1-9]/mu);
});

async function until(isDone: () => boolean): Promise<void> {
  const giveUpAt = performance.now() + 5000;
  while (!isDone()) {
    assert.ok(performance.now() < giveUpAt, "did not happen within 5 s");
    await new Promise<void>((resolve) => setImmediate(resolve));
  }
}

test("codeQ's routes ignore an exception, whatever its value", async () => {
  for (const exception of ["boom", { type: 1 }, { message: "boom" }]) {
    const completed = { status: "COMPLETED", exception };
    for (const [path, body] of [
      [`${id}/result`, completed],
      [`${id}/result`, { status: "FAILED", error: "no", exception }],
      [`${id}/nack`, { exception }],
      ["batch/results", { results: [{ taskId: id, ...completed }] }],
    ] as const) {
      const response = await http.post(`/v1/codeq/tasks/${path}`, body);
      assert.equal(response.status, 200, response.text);
      assert.doesNotMatch(response.text, /exception/u);
    }
  }
});
