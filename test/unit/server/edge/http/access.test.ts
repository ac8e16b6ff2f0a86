import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { ClientRateLimiter } from "../../../../../src/common/base/client-rate-limiter.ts";
import { createClock } from "../../../../../src/common/platform/system.ts";
import {
  sha256OfToken,
  type TokenEntry,
  type TokenRole,
} from "../../../../../src/server/auth/token-entries.ts";
import { requestUnder } from "./fakes/codeq-client.ts";
import { granted, idText, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp, type TestResponse } from "./harness.ts";

let http: Harness;

function entry(
  token: string,
  roles: readonly TokenRole[],
  more: Partial<TokenEntry> = {},
): TokenEntry {
  return {
    sha256: sha256OfToken(token),
    subject: token,
    tenant: "acme",
    roles,
    scopes: null,
    queues: null,
    ...more,
  };
}

before(async () => {
  http = await startHttp({
    tokens: [
      entry("producer", ["producer"]),
      entry("worker", ["worker"]),
      entry("limited", ["worker"], { scopes: ["codeq:heartbeat"], queues: ["mail"] }),
      entry("mailer", ["worker"], { queues: ["mail", "sms"] }),
      entry("both", ["worker"], { queues: ["mail"] }),
      entry("both", ["producer"], { queues: ["sms"] }),
      entry("reversed", ["worker"], { queues: ["sms"] }),
      entry("reversed", ["producer"], { queues: ["mail"] }),
      entry("admin", ["admin"]),
      entry("other", ["producer", "worker"], { tenant: "other" }),
    ],
  });
  http.router.stubTask = (tenant, id) => Promise.resolve(taskView({ tenant, id }));
});
after(closeAll);

test("a client over its rate gets 429 and a Retry-After of whole seconds", async () => {
  const rule = { requests: 2, bytes: 0 };
  const none = { requests: 0, bytes: 0 };
  const rates = new ClientRateLimiter(createClock(), { tenant: rule, address: none });
  const rated = await startHttp({ tokens: [entry("a", ["admin"])], rates });
  const responses = await Promise.all(
    Array.from({ length: 6 }, () => rated.get("/v1/queues", { authorization: "Bearer a" })),
  );
  const rejected = responses.filter(({ status }) => status === 429);
  assert.ok(rejected.length >= 2);
  assert.ok(Number(rejected[0]?.headers.get("retry-after")) >= 1);
  assertRejected(rejected[0] as TestResponse, 429, "rate_limited");
});

test("adding a workflow task with =fail needs the right to cancel the workflow", async () => {
  const add = (token: string, after: string) => {
    const tasks = [{ name: "b", queue: "mail", payload: 1, after: [after] }];
    return http.post("/v1/workflows/w1/tasks", { tasks }, { authorization: `Bearer ${token}` });
  };
  assert.equal((await add("producer", "a=fail")).status, 204);
  for (const token of ["worker", "mailer", "both"]) {
    assert.equal((await add(token, "a")).status, 204);
    assertRejected(await add(token, "a=fail"), 403, "permission_denied", "tasks[0].after[0]");
  }
});

test("a token's producer entry gives its worker entry no rights in a workflow", async () => {
  const add = (token: string, task: object) => {
    const tasks = [{ name: "b", payload: 1, ...task }];
    return http.post("/v1/workflows/w1/tasks", { tasks }, { authorization: `Bearer ${token}` });
  };
  const webhook = "https://example.com/";
  assert.equal((await add("both", { queue: "sms", webhook })).status, 204);
  const called = await add("both", { queue: "mail", webhook });
  assertRejected(called, 403, "permission_denied", "tasks[0].webhook");
  const unrelated = await add("reversed", { queue: "sms" });
  assertRejected(unrelated, 403, "permission_denied", "tasks[0].queue");
});

test("a workflow cannot have an ID that no URL can address", async () => {
  const tasks = [{ name: "a", queue: "mail", payload: 1 }];
  const create = (key: string) =>
    http.post("/v1/workflows", { id: key, tasks }, { authorization: "Bearer producer" });
  for (const key of [".", ".."]) assertRejected(await create(key), 400, "invalid_argument", "id");
  assert.equal((await create("...")).status, 201);
});

const id = idText(1);
const create = { queue: "q", payload: 1 };
const completed = { state: "completed" };

/** Every route that needs a token, with the status for each identity. */
const table: readonly {
  readonly method: string;
  readonly path: string;
  readonly body?: unknown;
  readonly producer: number;
  readonly worker: number;
  readonly limited: number;
  readonly admin: number;
}[] = [
  {
    method: "POST",
    path: "/tasks",
    body: create,
    producer: 202,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/tasks/bulk",
    body: { tasks: [create] },
    producer: 200,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/admin/members",
    body: { id: "n4", raft: "10.0.0.4:7000" },
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "PUT",
    path: "/admin/members/n4",
    body: { raft: "10.0.0.4:7000" },
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "GET",
    path: "/admin/members/n4/may-stop",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/admin/members/n4/stop-reservation",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "DELETE",
    path: "/admin/members/n4/stop-reservation",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "DELETE",
    path: "/admin/members/n4",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/admin/leader/transfer",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/admin/clock/repair",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/admin/compaction",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  {
    method: "GET",
    path: "/admin/compaction",
    producer: 403,
    worker: 403,
    limited: 403,
    admin: 403,
  },
  { method: "POST", path: "/tasks/claim", producer: 403, worker: 204, limited: 403, admin: 403 },
  {
    method: "POST",
    path: "/tasks/claim/bulk",
    producer: 403,
    worker: 204,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: `/tasks/${id}/heartbeat`,
    producer: 403,
    worker: 200,
    limited: 200,
    admin: 403,
  },
  {
    method: "POST",
    path: `/tasks/${id}/abandon`,
    producer: 403,
    worker: 200,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: `/tasks/${id}/nack`,
    producer: 403,
    worker: 200,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: `/tasks/${id}/result`,
    body: completed,
    producer: 403,
    worker: 200,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: "/tasks/bulk/results",
    body: { results: [{ taskId: id, ...completed }] },
    producer: 403,
    worker: 200,
    limited: 403,
    admin: 403,
  },
  {
    method: "POST",
    path: `/tasks/${id}/cancel`,
    producer: 200,
    worker: 403,
    limited: 403,
    admin: 200,
  },
  { method: "GET", path: `/tasks/${id}`, producer: 200, worker: 200, limited: 200, admin: 200 },
  {
    method: "GET",
    path: `/tasks/${id}/result`,
    producer: 200,
    worker: 200,
    limited: 200,
    admin: 200,
  },
  { method: "GET", path: "/tasks", producer: 200, worker: 200, limited: 200, admin: 200 },
  { method: "GET", path: "/raft/status", producer: 200, worker: 200, limited: 200, admin: 200 },
  ...[
    { method: "GET", path: "/queues" },
    { method: "GET", path: "/queues/q/stats" },
    { method: "POST", path: "/queues/q/retry" },
    { method: "POST", path: "/queues/q/purge", body: { states: ["failed"] } },
    { method: "POST", path: "/queues/q/pause" },
    { method: "POST", path: "/queues/q/resume" },
    { method: "POST", path: "/tasks/cleanup" },
  ].map((row) => ({ ...row, producer: 403, worker: 403, limited: 403, admin: 200 })),
];

for (const prefix of ["/v1", "/v1/codeq"]) {
  for (const row of table) {
    const { method, path } = row;
    const sent = requestUnder(prefix, method, path, row.body);
    if (sent === null) continue;
    test(`5.1-20 5.1-21 ${method} ${prefix}${path}: no token, wrong token, each role`, async () => {
      const send = (token?: string) =>
        http.send(
          method,
          sent.url,
          sent.body,
          token === undefined ? {} : { authorization: `Bearer ${token}` },
        );
      assertRejected(await send(), 401, "unauthenticated");
      assertRejected(await send("unknown"), 401, "unauthenticated");
      for (const token of ["producer", "worker", "limited", "admin"] as const) {
        const response = await send(token);
        // codeQ's clients take a 200 response to mean that the task has finished.
        const isOpen = prefix === "/v1/codeq" && method === "GET" && path.endsWith("/result");
        assert.equal(response.status, isOpen ? 404 : row[token], `${token}: ${response.text}`);
        if (row[token] === 403) assertRejected(response, 403, "permission_denied");
      }
    });
  }
}

test("5.1-20 an invalid token is rejected with a challenge before the body is read", async () => {
  const response = await http.post("/v1/tasks", "{{{", { authorization: "Bearer nobody" });
  assertRejected(response, 401, "unauthenticated");
  assert.equal(response.headers.get("www-authenticate"), 'Bearer realm="quorumq"');
});

const badHeaders: readonly [name: string, lines: string][] = [
  ["two Authorization headers", "Authorization: Bearer producer\r\nAuthorization: Bearer producer"],
  ["an 8 KiB token", `Authorization: Bearer ${"x".repeat(8192)}`],
  ["a token with a space", "Authorization: Bearer pro ducer"],
  ["no token after Bearer", "Authorization: Bearer"],
  ["another scheme", "Authorization: Basic cHJvZHVjZXI="],
  ["the token without a scheme", "Authorization: producer"],
  ["a role by header", "X-Role: ADMIN"],
];

for (const [name, lines] of badHeaders) {
  test(`5.1-20 ${name} gets 401`, async () => {
    const response = await http.raw(
      `GET /v1/tasks/${id} HTTP/1.1\r\nHost: a\r\n${lines}\r\nConnection: close\r\n\r\n`,
    );
    assertRejected(response, 401, "unauthenticated");
  });
}

test("the scheme's case and additional spaces do not matter", async () => {
  assert.equal(
    (await http.get(`/v1/tasks/${id}`, { authorization: "bearer   producer" })).status,
    200,
  );
});

test("5.1-21 a worker claims only from the queues that its token allows", async () => {
  const as = (token: string, body?: unknown) =>
    http.post("/v1/tasks/claim", body, { authorization: `Bearer ${token}` });
  const rejected = await as("mailer", { queues: ["mail", "other"] });
  assertRejected(rejected, 403, "permission_denied", "queues[1]");
  assert.equal((await as("mailer", { queues: ["sms"] })).status, 204);
  assert.deepEqual(http.router.claims.at(-1)?.queues, ["sms"]);
  await as("mailer");
  assert.deepEqual(http.router.claims.at(-1)?.queues, ["mail", "sms"]);
  await as("worker");
  assert.equal(http.router.claims.at(-1)?.queues, null);
});

test("5.1-21 every call is made in the tenant of the token", async () => {
  const headers = { authorization: "Bearer other" };
  http.router.stubClaim = ({ workerId }) => granted(workerId, ["1"]);
  await http.post("/v1/tasks", create, headers);
  assert.equal(http.router.created.at(-1)?.tenant, "other");
  await http.post("/v1/tasks/claim", undefined, headers);
  assert.equal(http.router.claims.at(-1)?.tenant, "other");
  assert.equal(http.router.claims.at(-1)?.workerId, "other");
  await http.post(`/v1/tasks/${id}/abandon`, undefined, headers);
  assert.equal(http.router.settled.at(-1)?.tenant, "other");
  await http.get(`/v1/tasks/${id}`, headers);
  assert.equal(http.router.reads.at(-1)?.tenant, "other");
  await http.get("/v1/tasks", headers);
  assert.equal(http.admin.calls.at(-1)?.[1], "other");
});

test("5.1-21 a list's cursor is invalid for another tenant", async () => {
  http.admin.stubList = async () => ({ tasks: [], next: Buffer.alloc(16, 1) });
  const own = await http.get("/v1/tasks", { authorization: "Bearer producer" });
  const path = `/v1/tasks?cursor=${String(own.body["cursor"])}`;
  assert.equal((await http.get(path, { authorization: "Bearer worker" })).status, 200);
  const foreign = await http.get(path, { authorization: "Bearer other" });
  assertRejected(foreign, 400, "invalid_argument", "cursor");
});

test("tokens and payloads are never logged", async () => {
  const canary = "canary-7b1f";
  await http.post(
    "/v1/tasks",
    { queue: "q", payload: canary },
    { authorization: `Bearer ${canary}` },
  );
  await http.post("/v1/tasks", { queue: canary }, { authorization: "Bearer producer" });
  await http.post("/v1/tasks", `{"queue":"q","payload":"${canary}`, {
    authorization: "Bearer producer",
  });
  assert.ok(http.logLines.length > 0);
  assert.doesNotMatch(http.logLines.join(""), new RegExp(canary, "u"));
});
