/** Lists, admin actions and cluster status, in their wire format. */
import assert from "node:assert/strict";
import { after, before, beforeEach, describe, test } from "node:test";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { queueView } from "./fakes/admin.ts";
import { idBytes, idText, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
before(async () => {
  http = await startHttp({ slowMs: 1 });
});
beforeEach(() => {
  http.admin.calls.length = 0;
  http.logLines.length = 0;
});
after(closeAll);

/** The audit lines of admin actions so far, without time and request id. */
function audited(): unknown[] {
  return http
    .debugLines()
    .filter((line) => line["text"] === "admin action")
    .map(({ time: _, level: __, text: ___, requestId, ...fields }) => {
      assert.match(String(requestId), /^[0-9a-f]{8}-/);
      return fields;
    });
}

describe("GET /tasks", () => {
  test("returns tasks, and a cursor for the next page", async () => {
    http.admin.stubList = async ({ after }) =>
      after === null
        ? { tasks: [taskView(), taskView({ id: idText(2) })], next: idBytes(2) }
        : { tasks: [], next: null };
    const first = await http.get("/v1/tasks?state=ready&queue=mail&tag=a%2Bb&limit=2");
    assert.equal(first.status, 200);
    assert.equal(first.headers.get("cache-control"), "no-store");
    const tasks = first.body["tasks"] as { id: string; payload: unknown }[];
    assert.deepEqual(
      tasks.map((task) => task.id),
      [idText(1), idText(2)],
    );
    assert.deepEqual(tasks[0]?.payload, { to: "a" });
    const cursor = String(first.body["cursor"]);
    const path = `/v1/tasks?limit=2&queue=mail&tag=a%2Bb&state=ready&cursor=${cursor}`;
    const second = await http.get(path);
    assert.deepEqual(second.body, { tasks: [] });
    const consistency = "linearizable";
    const query = {
      state: "ready",
      queue: "mail",
      tag: "a+b",
      limit: 2,
      consistency,
      missing: new Set(),
    };
    assert.deepEqual(http.admin.calls, [
      ["list", "default", { ...query, after: null }],
      ["list", "default", { ...query, after: idBytes(2).toString("hex") }],
    ]);
    // a cursor is valid only for its filter and without changes
    for (const bad of [`state=ready&queue=mail&cursor=${cursor}`, `cursor=${cursor}`]) {
      assertRejected(await http.get(`/v1/tasks?${bad}`), 400, "invalid_argument", "cursor");
    }
    const changed = `${path.slice(0, -4)}AAAA`;
    assertRejected(await http.get(changed), 400, "invalid_argument", "cursor");
  });

  test("has a default limit", async () => {
    http.admin.stubList = async () => ({ tasks: [taskView()], next: null });
    await http.get("/v1/tasks");
    const limits = http.admin.calls.map((call) => (call[2] as { limit: number }).limit);
    assert.deepEqual(limits, [100]);
  });

  test("omits payloads that are larger than requested, and reports their size", async () => {
    http.admin.stubList = async () => ({ tasks: [taskView()], next: null });
    const send = async (most: number) => {
      const { body } = await http.get(`/v1/tasks?payloadBytes=${most}`);
      const [task = {}] = body["tasks"] as Record<string, unknown>[];
      return [task["payload"], task["payloadBytes"]];
    };
    assert.deepEqual(await send(10), [{ to: "a" }, undefined]);
    assert.deepEqual(await send(9), [undefined, 10]);
  });

  test("reports a failed read", async () => {
    http.admin.stubList = () => Promise.reject(new QueueError("no_leader", "none"));
    assertRejected(await http.get("/v1/tasks"), 503, "no_leader");
  });

  const bad: readonly [name: string, query: string, field: string][] = [
    ["a state that is none", "state=done", "state"],
    ["an empty state", "state=", "state"],
    ["a name that is none", "queue=a%2Fb", "queue"],
    ["a tag with a comma", "tag=a,b", "tag"],
    ["an empty tag", "tag=", "tag"],
    ["limit 0", "limit=0", "limit"],
    ["limit 1001", "limit=1001", "limit"],
    ["a limit that is no number", "limit=1e2", "limit"],
    ["a limit twice", "limit=1&limit=2", "limit"],
    ["a length that is no number", "payloadBytes=-1", "payloadBytes"],
    ["a cursor that is none", "cursor=abc", "cursor"],
    ["a cursor of nothing", "cursor=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "cursor"],
    ["a long cursor", `cursor=${"A".repeat(5000)}`, "cursor"],
    ["an unknown parameter", "colour=red", "colour"],
    ["__proto__", "__proto__=1", "__proto__"],
  ];
  for (const [name, query, field] of bad) {
    test(`5.1-10 rejects ${name} in a list's query`, async () => {
      assertRejected(await http.get(`/v1/tasks?${query}`), 400, "invalid_argument", field);
      assert.deepEqual(http.admin.calls, []);
    });
  }
});

describe("GET /queues", () => {
  test("has pages ordered by name", async () => {
    http.admin.stubQueues = () => ({ queues: [queueView("a"), queueView("b")], next: "b" });
    const first = await http.get("/v1/queues?limit=2");
    assert.deepEqual((first.body["queues"] as unknown[])[0], {
      queue: "a",
      ready: 1,
      delayed: 2,
      waiting: 5,
      leased: 3,
      completed: 6,
      failed: 7,
      paused: false,
      closed: false,
      oldestReadyAgeMs: 5,
      openKeyBreakers: [],
      blockedKeys: [],
      canceled: 0,
      completedPerSecond: 0.25,
      failedPerSecond: 0,
      createdPerSecond: 0.5,
      settledPerSecond: 0.25,
    });
    http.admin.stubQueues = () => ({ queues: [], next: null });
    const cursor = String(first.body["cursor"]);
    const last = await http.get(`/v1/queues?cursor=${cursor}`);
    assert.deepEqual(last.body, { queues: [] });
    const options = { consistency: "linearizable", missing: new Set() };
    assert.deepEqual(http.admin.calls, [
      ["queues", "default", { after: "", limit: 2, ...options }],
      ["queues", "default", { after: "b", limit: 1000, ...options }],
    ]);
    // a cursor of one list is invalid in another
    assertRejected(await http.get(`/v1/tasks?cursor=${cursor}`), 400, "invalid_argument", "cursor");
  });

  test("a single queue also has codeQ's field names", async () => {
    const { body } = await http.get("/v1/codeq/admin/queues/mail");
    assert.deepEqual([body["command"], body["inProgress"], body["dlq"]], ["mail", 3, 4]);
    assert.deepEqual([body["delayed"], body["waiting"]], [7, undefined]);
  });

  test("5.1-15 an invalid name is rejected", async () => {
    for (const name of ["a%2Fb", "%00", "%E2%80%AEx", "a".repeat(129), "%FF"]) {
      const response = await http.get(`/v1/queues/${name}/stats`);
      assert.equal(response.status, 400, name);
    }
    assert.deepEqual(http.admin.calls, []);
  });
});

describe("admin actions", () => {
  test("retry accepts states, and lists the tasks that it skips; the log has only their number", async () => {
    http.admin.stubOthers = [
      { id: Buffer.from(idText(1).replaceAll("-", ""), "hex"), state: "failed" },
    ];
    const { body } = await http.post(`/v1/queues/mail/retry`, { ids: [idText(1)] });
    assert.deepEqual(body, {
      retried: 3,
      notRetried: [{ id: idText(1), state: "failed" }],
      more: false,
    });
    http.admin.stubOthers = [];
    await http.post(`/v1/queues/mail/retry`, { states: ["failed"] });
    const sent = http.admin.calls.at(-1)?.at(-1) as { readonly states: unknown };
    assert.deepEqual(sent.states, ["failed"]);
    const rejected = await http.post(`/v1/queues/mail/retry`, { states: ["ready"] });
    assertRejected(rejected, 400, "invalid_argument", "states[0]");
  });

  test("one queue or all queues can be closed to new tasks and reopened", async () => {
    const paths = ["queues/mail/close", "queues/mail/open", "tenant/close", "tenant/open"];
    const responses = [];
    for (const path of paths) responses.push((await http.post(`/v1/${path}`)).body);
    assert.deepEqual(responses, [
      { closed: true },
      { closed: false },
      { closed: true },
      { closed: false },
    ]);
    assert.deepEqual(http.admin.calls, [
      ["close", "default", "mail", true],
      ["close", "default", "mail", false],
      ["close", "default", null, true],
      ["close", "default", null, false],
    ]);
    assert.equal(audited().length, 4);
  });

  test("retry, purge, pause, resume and cleanup return counts, and are audited", async () => {
    const queue = "/v1/queues/mail";
    const responses = [
      await http.post(`${queue}/retry`),
      await http.post(`${queue}/retry`, { ids: [idText(1)], limit: 5 }),
      await http.post(`${queue}/purge`, { states: ["ready", "failed"] }),
      await http.post(`${queue}/purge`, { ids: [idText(2).toUpperCase()] }),
      await http.post(`${queue}/pause`),
      await http.post(`${queue}/resume`, {}),
      await http.post("/v1/tasks/cleanup", { before: "2026-01-02T03:04:05.678Z", limit: 7 }),
    ];
    assert.deepEqual(
      responses.map(({ status, body }) => [status, body]),
      [
        [200, { retried: 3, more: false }],
        [200, { retried: 3, more: false }],
        [200, { purged: 3, more: false }],
        [200, { purged: 3, more: false }],
        [200, { paused: true }],
        [200, { paused: false }],
        [200, { deleted: 3, before: "2026-01-02T03:04:05.678Z", limit: 7, more: false }],
      ],
    );
    const one = idBytes(1).toString("hex");
    const two = idBytes(2).toString("hex");
    assert.deepEqual(http.admin.calls, [
      ["retry", "default", "mail", { ids: null, limit: 1e9, states: ["failed"] }],
      ["retry", "default", "mail", { ids: [one], limit: 5, states: ["failed"] }],
      ["purge", "default", "mail", { ids: null, limit: 1e9, states: ["ready", "failed"] }],
      ["purge", "default", "mail", { ids: [two], limit: 1e9, states: null }],
      ["pause", "default", "mail", true],
      ["pause", "default", "mail", false],
      ["cleanup", "default", { beforeMs: Date.UTC(2026, 0, 2, 3, 4, 5, 678), limit: 7 }],
    ]);
    const who = { subject: "anonymous", tenant: "default" };
    assert.deepEqual(audited(), [
      { ...who, action: "retry", queue: "mail", retried: 3 },
      { ...who, action: "retry", queue: "mail", retried: 3 },
      { ...who, action: "purge", queue: "mail", purged: 3 },
      { ...who, action: "purge", queue: "mail", purged: 3 },
      { ...who, action: "pause", queue: "mail", paused: true },
      { ...who, action: "resume", queue: "mail", paused: false },
      { ...who, action: "cleanup", deleted: 3, before: "2026-01-02T03:04:05.678Z", limit: 7 },
    ]);
  });

  test("the settings of a queue are replaced as a whole, checked field by field", async () => {
    const path = "/v1/queues/mail";
    const settings = { maxAttempts: 3, startWithinSeconds: 0.5, backoffPolicy: "fixed" };
    const set = await http.send("PUT", path, settings);
    assert.deepEqual([set.status, set.body], [200, { queue: "mail", ...settings }]);
    assert.deepEqual((await http.get(path)).body, { queue: "mail", maxAttempts: 7 });
    assert.deepEqual(http.admin.calls, [
      ["setQueue", "default", "mail", settings],
      ["queueSettings", "default", "mail"],
    ]);
    const who = { subject: "anonymous", tenant: "default" };
    assert.deepEqual(audited(), [{ ...who, action: "set queue", queue: "mail", ...settings }]);
    for (const [field, value] of [
      ["maxAttempts", 0],
      ["maxCrashes", 1.5],
      ["backoffPolicy", "sometimes"],
      ["tags", ["a"]],
    ] as const) {
      assertRejected(
        await http.send("PUT", path, { [field]: value }),
        400,
        "invalid_argument",
        field,
      );
    }
  });

  test("a failed action is audited with its code", async () => {
    http.admin.stubAction = () => Promise.reject(new QueueError("overloaded", "too much"));
    assertRejected(await http.post("/v1/queues/mail/retry"), 503, "overloaded");
    http.admin.stubAction = () => Promise.resolve(3);
    const who = { subject: "anonymous", tenant: "default" };
    assert.deepEqual(audited(), [{ ...who, action: "retry", queue: "mail", code: "overloaded" }]);
  });

  test("an action whose caller has disconnected is stopped", async () => {
    const stopped = new Promise<void>((resolve) => {
      http.admin.stubAction = (signal) =>
        new Promise((done) => {
          signal.addEventListener("abort", () => {
            done(1);
            resolve();
          });
          socket.destroy();
        });
    });
    const socket = await http.connect();
    socket.write("POST /v1/queues/q/retry HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n");
    await stopped;
    http.admin.stubAction = () => Promise.resolve(3);
  });

  const id = idText(1);
  const bad: readonly [name: string, path: string, body: object, field: string][] = [
    ["an unknown field", "queues/q/retry", { state: "failed" }, "state"],
    ["no states and no ids", "queues/q/purge", {}, "states"],
    ["a state that is none", "queues/q/purge", { states: ["done"] }, "states[0]"],
    ["no states in the list", "queues/q/purge", { states: [] }, "states"],
    ["an id that is none", "queues/q/retry", { ids: [id, "x"] }, "ids[1]"],
    ["SQL for an id", "queues/q/purge", { ids: ["'; drop table tasks; --"] }, "ids[0]"],
    ["no ids in the list", "queues/q/retry", { ids: [] }, "ids"],
    ["1,001 ids", "queues/q/retry", { ids: Array(1001).fill(id) }, "ids"],
    ["limit 0", "queues/q/retry", { limit: 0 }, "limit"],
    ["limit -1", "queues/q/purge", { states: ["failed"], limit: -1 }, "limit"],
    ["limit 1e12", "tasks/cleanup", { limit: 1e12 }, "limit"],
    ["a text for a limit", "tasks/cleanup", { limit: "5" }, "limit"],
    ["a time that is none", "tasks/cleanup", { before: "yesterday" }, "before"],
    ["a field for pause", "queues/q/pause", { paused: true }, "paused"],
  ];
  for (const [name, path, body, field] of bad) {
    test(`5.1-10 rejects ${name} in POST /${path}`, async () => {
      const response = await http.post(`/v1/${path}`, body);
      assertRejected(response, 400, "invalid_argument", field);
      assert.deepEqual(http.admin.calls, []);
    });
  }

  test("5.1-15 rejects invalid names", async () => {
    for (const action of ["retry", "purge", "pause", "resume"]) {
      const body = action === "purge" ? { states: ["failed"] } : {};
      const response = await http.post(`/v1/queues/a%2Fb/${action}`, body);
      assertRejected(response, 400, "invalid_argument", "queue");
    }
  });

  test("codeQ's dialect clamps values and ignores unknown fields", async () => {
    const response = await http.post("/v1/codeq/admin/tasks/cleanup", { limit: 1e12, colour: 1 });
    assert.equal(response.status, 200);
    assert.equal(response.body["limit"], 1e9);
  });
});

describe("the cluster", () => {
  test("GET /raft/status has codeQ's names under /v1/codeq", async () => {
    const group = {
      shard: 0,
      isLeader: true,
      selfId: "n1",
      selfAddr: "a:7000",
      leaderId: "n1",
      leaderAddr: "a:7000",
      leaderHttp: "http://a:1",
      term: 2,
      commitIndex: 3,
      appliedIndex: 3,
      lastIndex: 4,
      voters: ["n1"],
      learners: [],
      featureLevel: 1,
      heldBackBy: ["n2 is away"],
      followers: [],
    };
    http.admin.stubRaft = { enabled: false, groups: [group] };
    const { body } = await http.get("/v1/codeq/raft/status");
    const { shard, leaderHttp, ...same } = group;
    const shown = { shardIdx: shard, leaderHTTPAddr: leaderHttp, hasLeader: true, ...same };
    assert.deepEqual(body, { enabled: false, numGroups: 1, groups: [shown] });
    const native = await http.get("/v1/raft/status");
    assert.deepEqual(native.body["groups"], [{ ...group, hasLeader: true }]);
  });

  test("GET /cluster/nodes has codeQ's names at the root, and the native ones under /v1", async () => {
    const node = { id: "n1", address: "", http: "http://a:1", grpc: "a:2", version: "1.2.3" };
    const seen = {
      isLeader: true,
      reachable: true,
      lastContactMs: 0,
      shardsLed: [0],
      featureLevel: 2,
      timeZones: "2026f",
    };
    http.admin.stubNodes = { nodes: [{ ...node, ...seen }], leader: "n1" };
    const { body } = await http.get("/cluster/nodes");
    const shown = {
      is_leader: true,
      reachable: true,
      last_contact_ms: 0,
      shards_led: [0],
      feature_level: 2,
      time_zones: "2026f",
    };
    assert.deepEqual(body, { nodes: [{ ...node, ...shown }], leader: "n1", cluster_id: "c1" });
    const native = await http.get("/v1/cluster/nodes");
    assert.deepEqual(native.body, { ...http.admin.stubNodes, clusterId: "c1" });
  });
});

describe("CORS", () => {
  const preflight = {
    origin: "https://board.example",
    "access-control-request-method": "POST",
    "access-control-request-headers": "authorization",
  };

  test("is off by default", async () => {
    const response = await http.send("OPTIONS", "/v1/tasks", undefined, preflight);
    const read = await http.get("/v1/tasks", { origin: "https://board.example" });
    for (const { headers } of [response, read]) {
      assert.equal(headers.get("access-control-allow-origin"), null);
    }
  });

  test("allows the configured origins to read, and no others", async () => {
    const open = await startHttp({ corsOrigins: ["https://board.example"] });
    const requested = await open.send("OPTIONS", "/v1/tasks", undefined, preflight);
    assert.equal(requested.status, 204);
    assert.equal(requested.headers.get("access-control-allow-origin"), "https://board.example");
    assert.match(requested.headers.get("access-control-allow-headers") ?? "", /authorization/);
    const read = await open.get("/v1/tasks", { origin: "https://board.example" });
    assert.equal(read.headers.get("access-control-allow-origin"), "https://board.example");
    assert.equal(read.headers.get("vary"), "origin");
    const rejected = await open.get("/v1/nothing", { origin: "https://board.example" });
    assert.equal(rejected.headers.get("access-control-allow-origin"), "https://board.example");
    const other = await open.get("/v1/tasks", { origin: "https://evil.example" });
    assert.equal(other.headers.get("access-control-allow-origin"), null);
  });

  test("* allows all origins", async () => {
    const open = await startHttp({ corsOrigins: ["*"] });
    const read = await open.get("/v1/tasks", { origin: "https://any.example" });
    assert.equal(read.headers.get("access-control-allow-origin"), "*");
  });
});

describe("every response", () => {
  test("is not cached and never compressed", async () => {
    const responses = [
      await http.get("/v1/tasks", { "accept-encoding": "gzip, br" }),
      await http.get("/metrics", { "accept-encoding": "gzip" }),
      await http.get("/nothing"),
      await http.post("/v1/tasks", "{"),
      await http.raw("nonsense\r\n\r\n"),
    ];
    for (const { headers } of responses) {
      assert.equal(headers.get("cache-control"), "no-store");
      assert.equal(headers.get("content-encoding"), null);
    }
  });
});
