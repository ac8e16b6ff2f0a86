/**
 * Invalid requests and the responses that they must get. These requests are valid HTTP;
 * bad-bytes.test.ts has the others.
 */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type ErrorCode, QueueError } from "../../../../../src/common/base/errors.ts";
import { idText } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
const id = idText(1);

before(async () => {
  http = await startHttp();
});
after(async () => {
  // After any bad request the node must still be healthy.
  assert.equal((await http.get("/livez")).status, 200);
  assert.equal(http.router.created.filter(({ task }) => task.queue === "never").length, 0);
  await closeAll();
});

/** Invalid bodies for POST /v1/tasks; the queue `never` must stay unused. */
const createBodies: readonly [row: string, name: string, body: string | object, field?: string][] =
  [
    ["5.1-01", "malformed JSON", '{"queue":"never",'],
    ["5.1-01", "an empty body", ""],
    ["5.1-01", "a list", "[]"],
    ["5.1-01", "a number", "7"],
    ["5.1-01", "null", "null"],
    ["5.1-10", "an unknown field", { queue: "never", payload: 1, colour: "red" }, "colour"],
    ["5.1-10", "a text for a number", { queue: "never", payload: 1, priority: "5" }, "priority"],
    ["5.1-10", "a number for a text", { queue: 5, payload: 1 }, "queue"],
    ["5.1-10", "no queue", { payload: 1 }, "queue"],
    ["5.1-10", "no payload", { queue: "never" }, "payload"],
    ["5.1-10", "a null payload", { queue: "never", payload: null }, "payload"],
    ["5.1-10", "a key twice", '{"queue":"never","payload":1,"payload":2}', "payload"],
    [
      "5.1-10",
      "a key twice deep inside",
      '{"queue":"never","payload":{"a":[{"b":1,"b":2}]}}',
      "payload.a[0].b",
    ],
    ["5.1-11", "__proto__", '{"queue":"never","payload":1,"__proto__":{"x":1}}', "__proto__"],
    [
      "5.1-11",
      "__proto__ in the payload",
      '{"queue":"never","payload":{"__proto__":{"x":1}}}',
      "payload.__proto__",
    ],
    [
      "5.1-11",
      "constructor.prototype",
      '{"queue":"never","payload":{"constructor":{"prototype":{}}}}',
      "payload.constructor.prototype",
    ],
    [
      "5.1-12",
      "10,000 levels",
      `{"queue":"never","payload":${"[".repeat(10_000)}${"]".repeat(10_000)}}`,
      "payload",
    ],
    [
      "5.1-12",
      "200,000 levels",
      `{"queue":"never","payload":${"[".repeat(200_000)}${"]".repeat(200_000)}}`,
      "payload",
    ],
    [
      "5.1-12",
      "65 levels",
      `{"queue":"never","payload":${"[".repeat(65)}${"]".repeat(65)}}`,
      "payload",
    ],
    ["5.1-13", "1e400", '{"queue":"never","payload":1,"delaySeconds":1e400}', "delaySeconds"],
    ["5.1-13", "2^53+1", '{"queue":"never","payload":1,"priority":9007199254740993}', "priority"],
    ["5.1-13", "-0", '{"queue":"never","payload":1,"priority":-0}', "priority"],
    ["5.1-13", "1.5 for an integer", { queue: "never", payload: 1, priority: 1.5 }, "priority"],
    ["5.1-13", "a negative number", { queue: "never", payload: 1, maxAttempts: -3 }, "maxAttempts"],
    ["5.1-13", "NaN", '{"queue":"never","payload":1,"priority":NaN}'],
    ["5.1-13", "the text NaN", { queue: "never", payload: 1, delaySeconds: "NaN" }, "delaySeconds"],
    ["5.1-14", "a delay of -1", { queue: "never", payload: 1, delaySeconds: -1 }, "delaySeconds"],
    [
      "5.1-14",
      "a delay of 10^12",
      { queue: "never", payload: 1, delaySeconds: 1e12 },
      "delaySeconds",
    ],
    ["5.1-14", "runAt that is no time", { queue: "never", payload: 1, runAt: "soon" }, "runAt"],
    [
      "5.1-14",
      "runAt in the year 0",
      { queue: "never", payload: 1, runAt: "0000-01-01T00:00:00Z" },
      "runAt",
    ],
    [
      "5.1-14",
      "runAt in the year 275760",
      { queue: "never", payload: 1, runAt: "+275760-09-13T00:00:00Z" },
      "runAt",
    ],
    [
      "5.1-14",
      "runAt in the year 9999",
      { queue: "never", payload: 1, runAt: "9999-01-01T00:00:00Z" },
      "runAt",
    ],
    ["5.1-14", "maxAttempts 0", { queue: "never", payload: 1, maxAttempts: 0 }, "maxAttempts"],
    ["5.1-14", "maxAttempts 10^9", { queue: "never", payload: 1, maxAttempts: 1e9 }, "maxAttempts"],
    ["5.1-14", "priority -1", { queue: "never", payload: 1, priority: -1 }, "priority"],
    ["5.1-14", "priority 10", { queue: "never", payload: 1, priority: 10 }, "priority"],
    ["5.1-14", 'priority "9"', { queue: "never", payload: 1, priority: "9" }, "priority"],
    ["5.1-15", "an empty name", { queue: "", payload: 1 }, "queue"],
    ["5.1-15", "129 characters", { queue: "x".repeat(129), payload: 1 }, "queue"],
    ["5.1-15", "a slash", { queue: "a/b", payload: 1 }, "queue"],
    ["5.1-15", "NUL", { queue: "a\u0000b", payload: 1 }, "queue"],
    ["5.1-15", "%2F", { queue: "a%2Fb", payload: 1 }, "queue"],
    ["5.1-15", "U+202E", { queue: "a\u202eb", payload: 1 }, "queue"],
    ["5.1-15", "a line end", { queue: "a\n", payload: 1 }, "queue"],
    ["5.1-15", "half a surrogate pair", '{"queue":"a\\ud800","payload":1}', "queue"],
    [
      "5.1-17",
      "an empty key",
      { queue: "never", payload: 1, idempotencyKey: "" },
      "idempotencyKey",
    ],
    [
      "5.1-17",
      "a key of 257 bytes",
      { queue: "never", payload: 1, idempotencyKey: "x".repeat(257) },
      "idempotencyKey",
    ],
    [
      "5.1-17",
      "a key of 256 characters and 512 bytes",
      { queue: "never", payload: 1, idempotencyKey: "é".repeat(256) },
      "idempotencyKey",
    ],
  ];

for (const [row, name, body, field] of createBodies) {
  test(`${row} a create with ${name} gets 400`, async () => {
    assertRejected(await http.post("/v1/tasks", body), 400, "invalid_argument", field);
  });
}

test("5.1-15 invalid UTF-8 gets 400", async () => {
  const body = Buffer.from('{"queue":"a\xff","payload":1}', "latin1");
  const head = `POST /v1/tasks HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: ${body.length}\r\n\r\n`;
  const response = await http.raw(Buffer.concat([Buffer.from(head), body]));
  assertRejected(response, 400, "invalid_argument");
});

test("5.1-15 names of 128 characters, in upper or lower case, are accepted", async () => {
  const queue = `Aa.9_:-${"x".repeat(121)}`;
  assert.equal((await http.post("/v1/tasks", { queue, payload: 1 })).body["queue"], queue);
});

const workerBodies: readonly [
  row: string,
  name: string,
  path: string,
  body: string | object,
  field?: string,
][] = [
  ["5.1-14", "a lease of 0", "/tasks/claim", { leaseSeconds: 0 }, "leaseSeconds"],
  ["5.1-14", "a lease of -1", "/tasks/claim", { leaseSeconds: -1 }, "leaseSeconds"],
  ["5.1-14", "a lease of 10^12 s", "/tasks/claim", { leaseSeconds: 1e12 }, "leaseSeconds"],
  ["5.1-14", "a wait of 31 s", "/tasks/claim", { waitSeconds: 31 }, "waitSeconds"],
  ["5.1-14", "a count of 0", "/tasks/claim/bulk", { count: 0 }, "count"],
  ["5.1-14", "a count of 1,001", "/tasks/claim/bulk", { count: 1001 }, "count"],
  ["5.1-10", "a count for one claim", "/tasks/claim", { count: 2 }, "count"],
  ["5.1-10", "queues that are no list", "/tasks/claim", { queues: "mail" }, "queues"],
  ["5.1-15", "a bad queue among good ones", "/tasks/claim", { queues: ["a", "b/c"] }, "queues[1]"],
  [
    "5.1-10",
    "257 queues",
    "/tasks/claim",
    { queues: Array.from({ length: 257 }, () => "q") },
    "queues",
  ],
  ["5.1-10", "an empty worker id", "/tasks/claim", { workerId: "" }, "workerId"],
  [
    "5.1-10",
    "a worker id of 129 characters",
    "/tasks/claim",
    { workerId: "w".repeat(129) },
    "workerId",
  ],
  ["5.1-10", "a worker id with a line end", "/tasks/claim", { workerId: "w\nx" }, "workerId"],
  ["5.1-14", "an extension of 0", `/tasks/${id}/heartbeat`, { extendSeconds: 0 }, "extendSeconds"],
  [
    "5.1-14",
    "an extension of 86,401",
    `/tasks/${id}/heartbeat`,
    { extendSeconds: 86_401 },
    "extendSeconds",
  ],
  [
    "5.1-10",
    "a token that is a number",
    `/tasks/${id}/abandon`,
    { leaseToken: 4096 },
    "leaseToken",
  ],
  [
    "5.1-10",
    "a token that is no number",
    `/tasks/${id}/abandon`,
    { leaseToken: "0x10" },
    "leaseToken",
  ],
  ["5.1-14", "a nack delay of -1", `/tasks/${id}/nack`, { delaySeconds: -1 }, "delaySeconds"],
  ["5.1-10", "an error of 5,000 bytes", `/tasks/${id}/nack`, { error: "é".repeat(2500) }, "error"],
  ["5.1-01", "no body for a result", `/tasks/${id}/result`, ""],
  ["5.1-10", "an unknown state", `/tasks/${id}/result`, { state: "DONE" }, "state"],
  ["5.1-10", "FAILED without an error", `/tasks/${id}/result`, { state: "failed" }, "error"],
  [
    "5.1-10",
    "COMPLETED with an error",
    `/tasks/${id}/result`,
    { state: "completed", error: "x" },
    "error",
  ],
  ["5.1-18", "no results", "/tasks/bulk/results", { results: [] }, "results"],
  [
    "5.1-18",
    "1,001 results",
    "/tasks/bulk/results",
    { results: Array.from({ length: 1001 }, () => ({})) },
    "results",
  ],
  ["5.1-18", "no tasks", "/tasks/bulk", { tasks: [] }, "tasks"],
  [
    "5.1-18",
    "1,001 tasks",
    "/tasks/bulk",
    { tasks: Array.from({ length: 1001 }, () => ({})) },
    "tasks",
  ],
  ["5.1-10", "a field for cancel", `/tasks/${id}/cancel`, { hard: true }, "hard"],
];

for (const [row, name, path, body, field] of workerBodies) {
  test(`${row} ${name} gets 400 at ${path.replace(id, ":id")}`, async () => {
    assertRejected(await http.post(`/v1${path}`, body), 400, "invalid_argument", field);
  });
}

test("5.1-02 a missing or wrong Content-Type gets 415 and reaches no handler", async () => {
  const body = '{"queue":"never","payload":1}';
  const before_ = http.router.created.length;
  for (const type of [
    "text/plain",
    "application/x-www-form-urlencoded",
    "application/jsonx",
    "text/json",
    "application/json+x",
  ]) {
    assertRejected(
      await http.post("/v1/tasks", body, { "content-type": type }),
      415,
      "unsupported_media_type",
    );
  }
  const none = await http.raw(
    `POST /v1/tasks HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: ${body.length}\r\n\r\n${body}`,
  );
  assertRejected(none, 415, "unsupported_media_type");
  assert.equal(http.router.created.length, before_);
});

test("5.1-03 no spelling of Content-Type bypasses validation", async () => {
  const bad = '{"queue":"never","payload":1,"colour":"red"}';
  const types = [
    "application/json\t;a",
    "application/JSON ;",
    "application/json;",
    "application/json ; charset=utf-8",
    "application/json; charset=utf-8 junk",
    "application/json, text/plain",
    " application/json",
    "application/json\u00a0;a",
    "application/json;charset",
  ];
  for (const type of types) {
    const head = `POST /v1/tasks HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: ${type}\r\nContent-Length: ${bad.length}\r\n\r\n`;
    const response = await http.raw(Buffer.from(head + bad, "latin1"));
    assert.ok([400, 415].includes(response.status), `${type}: ${response.status}`);
    assert.ok(
      ["invalid_argument", "unsupported_media_type"].includes(String(response.body["code"])),
    );
  }
});

test("5.1-04 a Content-Encoding gets 415, except identity", async () => {
  const body = { queue: "q", payload: 1 };
  for (const encoding of ["gzip", "br", "deflate", "gzip, identity"]) {
    const response = await http.post("/v1/tasks", body, { "content-encoding": encoding });
    assertRejected(response, 415, "unsupported_media_type");
  }
  assert.equal(
    (await http.post("/v1/tasks", body, { "content-encoding": "identity" })).status,
    202,
  );
});

test("5.1-05 a payload over its limit gets 413, even if the body is within its own limit", async () => {
  const payload = "x".repeat(1024 * 1024);
  const response = await http.post("/v1/tasks", { queue: "never", payload });
  assertRejected(response, 413, "payload_too_large", "payload");
  const fits = await http.post("/v1/tasks", { queue: "q", payload: payload.slice(2) });
  assert.equal(fits.status, 202);
  const result = await http.post(`/v1/tasks/${id}/result`, {
    state: "completed",
    result: payload,
  });
  assertRejected(result, 413, "payload_too_large", "result");
});

test("5.1-09 unknown routes get 404, known paths with another method 405 and Allow", async () => {
  assertRejected(await http.get("/"), 404, "not_found");
  assertRejected(await http.get("/v1/nothing"), 404, "not_found");
  assertRejected(await http.post("/v2/tasks", {}), 404, "not_found");
  assertRejected(await http.get(`/v1/tasks/${"x".repeat(500)}/none/at/all`), 404, "not_found");
  const wrong = await http.send("DELETE", `/v1/tasks/${id}`);
  assertRejected(wrong, 405, "method_not_allowed");
  assert.equal(wrong.headers.get("allow"), "GET, HEAD, OPTIONS");
  const get = await http.get("/v1/tasks/bulk/results");
  assertRejected(get, 405, "method_not_allowed");
  assert.match(get.headers.get("allow") ?? "", /POST/u);
  const options = await http.send("OPTIONS", "/v1/tasks/claim?x");
  assert.deepEqual(
    [options.status, options.headers.get("allow")],
    [204, "GET, HEAD, OPTIONS, POST"],
  );
  const head = await http.send("HEAD", `/v1/tasks/${id}`);
  assert.deepEqual([head.status, head.text], [200, ""]);
  assertRejected(await http.get("/v1/tasks/%zz"), 400, "invalid_argument");
});

test("5.1-10 unknown and repeated query parameters get 400 under /v1 and are ignored for codeQ", async () => {
  assertRejected(await http.get(`/v1/tasks/${id}?x=1`), 400, "invalid_argument", "x");
  assertRejected(
    await http.post("/v1/tasks?x=1", { command: "q", payload: 1 }),
    400,
    "invalid_argument",
    "x",
  );
  const twice = `/v1/tasks/${id}/result?waitSeconds=1&waitSeconds=2`;
  assertRejected(await http.get(twice), 400, "invalid_argument", "waitSeconds");
  assertRejected(
    await http.get(`/v1/tasks/${id}/result?waitSeconds=61`),
    400,
    "invalid_argument",
    "waitSeconds",
  );
  assertRejected(
    await http.get(`/v1/tasks/${id}/result?waitSeconds=-1`),
    400,
    "invalid_argument",
    "waitSeconds",
  );
  assertRejected(
    await http.get(`/v1/tasks/${id}?waitSeconds=1`),
    400,
    "invalid_argument",
    "waitSeconds",
  );
  assertRejected(
    await http.get(`/v1/tasks/${id}?consistency=weak`),
    400,
    "invalid_argument",
    "consistency",
  );
  assert.equal((await http.get(`/v1/codeq/tasks/${id}?x=1&consistency=weak`)).status, 200);
  await http.get(`/v1/codeq/tasks/${id}/result?waitSeconds=900`);
  assert.ok((http.router.reads.at(-1)?.waitMs ?? 0) <= 60_000);
});

test("5.1-11 a header named __proto__ is treated like any other", async () => {
  const response = await http.raw(
    "GET /livez HTTP/1.1\r\nHost: a\r\n__proto__: x\r\nconstructor: y\r\nConnection: close\r\n\r\n",
  );
  assert.equal(response.status, 200);
});

test("5.1-16 all invalid ids get the same 404", async () => {
  const ids = [
    "1",
    "../etc/passwd",
    "' OR 1=1--",
    "%00",
    "x".repeat(128),
    id.replace("-7", "-4"),
    `${id}0`,
    "%F0%9F%98%80",
  ];
  const texts = new Set<string>();
  for (const one of ids) {
    const response = await http.get(`/v1/tasks/${encodeURIComponent(decodeURIComponent(one))}`);
    assertRejected(response, 404, "not_found");
    texts.add(String(response.body["error"]));
    assertRejected(
      await http.post(`/v1/tasks/${encodeURIComponent(decodeURIComponent(one))}/abandon`),
      404,
      "not_found",
    );
  }
  assert.equal(texts.size, 1);
  assert.equal((await http.get(`/v1/tasks/${id.toUpperCase()}`)).status, 200);
});

test("5.1-17 keys in the header: empty, too long, not ASCII, twice", async () => {
  const body = '{"queue":"never","payload":1}';
  const send = (lines: string) =>
    http.raw(
      Buffer.from(
        `POST /v1/tasks HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: application/json\r\n${lines}\r\nContent-Length: ${body.length}\r\n\r\n${body}`,
        "latin1",
      ),
    );
  for (const lines of [
    "Idempotency-Key:",
    `Idempotency-Key: ${"x".repeat(257)}`,
    "Idempotency-Key: cl\xe9",
    "Idempotency-Key: a\r\nIdempotency-Key: a",
  ]) {
    assertRejected(await send(lines), 400, "invalid_argument", "Idempotency-Key");
  }
  const forBatch = await http.post(
    "/v1/tasks/bulk",
    { tasks: [{ queue: "q", payload: 1 }] },
    { "idempotency-key": "k" },
  );
  assertRejected(forBatch, 400, "invalid_argument", "Idempotency-Key");
});

/** Router errors and the response that each produces. */
const fromRouter: readonly [
  row: string,
  code: ErrorCode,
  status: number,
  retryAfter: string | null,
][] = [
  ["5.1-17", "idempotency_conflict", 409, null],
  ["5.1-22", "rate_limited", 429, "1"],
  ["5.1-22", "overloaded", 503, "1"],
  ["5.1-22", "insufficient_storage", 507, "1"],
  ["5.1-22", "no_leader", 503, "1"],
  ["5.1-22", "draining", 503, "1"],
  ["5.1-22", "unknown_outcome", 504, null],
];

for (const [row, code, status, retryAfter] of fromRouter) {
  test(`${row} ${code} produces status ${status}`, async () => {
    http.router.stubCreate = () => ({ error: new QueueError(code, "because") });
    const response = await http.post("/v1/tasks", { queue: "q", payload: 1 });
    http.router.stubCreate = () => ({});
    assertRejected(response, status, code);
    assert.equal(response.headers.get("retry-after"), retryAfter);
  });
}

for (const what of ["heartbeat", "abandon", "nack", "result"]) {
  test(`5.1-19 ${what}: a lost lease is 409, an unknown task 404, and the router gets the token`, async () => {
    const body = what === "result" ? { state: "completed" } : {};
    for (const [code, status] of [
      ["lease_lost", 409],
      ["not_found", 404],
    ] as const) {
      http.router.stubSettle = () => ({ error: new QueueError(code, "gone") });
      assertRejected(await http.post(`/v1/tasks/${id}/${what}`, body), status, code);
      assert.equal(http.router.settled.at(-1)?.leaseToken, 0);
    }
    await http.post(`/v1/tasks/${id}/${what}`, { ...body, leaseToken: "99999999999999999999" });
    assert.equal(http.router.settled.at(-1)?.leaseToken, Number.MAX_SAFE_INTEGER);
  });
}

test("5.1-23 a write on a follower is redirected to the configured address, whatever the Host header says", async () => {
  const leader = {
    shard: 2,
    term: 1,
    leaderId: "n2",
    leaderHttp: "http://n2.test:8080",
    leaderGrpc: "n2.test:9092",
  };
  http.router.stubCreate = () => ({
    error: new QueueError("not_leader", "not leader", { leader }),
  });
  const body = '{"queue":"q","payload":1}';
  const response = await http.raw(
    `POST /v1/tasks HTTP/1.1\r\nHost: evil.test\r\nX-Forwarded-Host: evil.test\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: ${body.length}\r\n\r\n${body}`,
  );
  http.router.stubCreate = () => ({});
  assertRejected(response, 307, "not_leader");
  assert.equal(response.headers.get("location"), "http://n2.test:8080/v1/tasks");
  assert.deepEqual([response.body["leader"], response.body["shard"]], ["http://n2.test:8080", 2]);
});

test("an unexpected error is 500 without details, and is logged with the request's id", async () => {
  http.router.stubTask = () => Promise.reject(new Error("secret detail"));
  const response = await http.get(`/v1/tasks/${id}`);
  assertRejected(response, 500, "internal");
  assert.doesNotMatch(response.text, /secret/u);
  const line = http.debugLines().find((one) => one["requestId"] === response.body["requestId"]);
  assert.match(String(line?.["error"]), /secret detail/u);
  assert.equal(line?.["level"], "error");
});
