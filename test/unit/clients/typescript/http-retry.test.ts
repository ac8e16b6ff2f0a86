/** Which requests the HTTP client retries, which it must not retry, and which error results. */
import assert from "node:assert/strict";
import { afterEach, describe, test } from "node:test";
import { type Client, QuorumQError } from "../../../../src/clients/typescript/index.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { httpClient } from "../../../http-client.ts";
import {
  closeServers,
  codeIs,
  deadUrl,
  errorResponse,
  inSequence,
  json,
  listen,
  taskBody,
  taskId,
} from "./http-server.ts";
import { ManualEffects } from "./manual-effects.ts";

afterEach(closeServers);

const created = { status: 200, body: { results: [{ task: taskBody }] } };
/** The task of a first attempt may have released this key already. */
const unique = { uniqueKey: "k" };
const result = { taskId, state: "completed", finishedAt: taskBody.createdAt };

describe("a create that is not repeatable", () => {
  test("is not retried after an unknown outcome", async () => {
    const node = await listen(inSequence(errorResponse(504, "unknown_outcome"), created));
    const call = httpClient(node.url).tasks.enqueue("mail", 1, unique);
    await assert.rejects(call, codeIs("unknown_outcome"));
    assert.equal(node.seen.length, 1);
  });

  test("is not retried when the connection breaks", async () => {
    const node = await listen((request) => void request.socket.destroy());
    const other = await listen(inSequence(created));
    const endpoints = [node.url, other.url];
    const call = httpClient(endpoints).tasks.enqueue("mail", 1, unique);
    await assert.rejects(call, codeIs("unknown_outcome"));
    assert.equal(node.seen.length, 1);
    assert.equal(other.seen.length, 0);
  });

  test("is not retried when a proxy lost its node", async () => {
    const node = await listen((_, response) => void response.writeHead(502).end("<html>"));
    const call = httpClient(node.url).tasks.enqueue("mail", 1, unique);
    await assert.rejects(call, codeIs("unknown_outcome"));
    assert.equal(node.seen.length, 1);
  });

  test("is retried while no node listens and while there is no leader", async () => {
    const node = await listen(inSequence(errorResponse(503, "no_leader"), created));
    const endpoints = [await deadUrl(), node.url];
    const task = await httpClient(endpoints).tasks.enqueue("mail", 1, unique);
    assert.deepEqual([task.id, task.duplicate], [taskId, false]);
    assert.equal(node.seen.length, 2);
  });

  test("times out with unknown_outcome if it was sent, otherwise with timeout", async () => {
    const silent = await listen(() => undefined);
    const options = { timeoutMs: 50 };
    const sent = httpClient(silent.url, options).tasks.enqueue("mail", 1, unique);
    await assert.rejects(sent, codeIs("unknown_outcome"));
    const unsent = httpClient(await deadUrl(), options).elections.depose("e");
    await assert.rejects(unsent, codeIs("timeout"));
  });

  test("fails immediately when the disk is full", async () => {
    const node = await listen(inSequence(errorResponse(507, "insufficient_storage"), created));
    const call = httpClient(node.url).tasks.enqueue("mail", 1, unique);
    await assert.rejects(call, codeIs("insufficient_storage"));
  });
});

describe("repeatable requests are sent again after an unknown outcome", () => {
  test("a create with a key", async () => {
    const node = await listen(
      inSequence(errorResponse(504, "unknown_outcome"), {
        status: 200,
        body: { results: [{ task: { ...taskBody, duplicate: true } }] },
      }),
    );
    const client = httpClient(node.url);
    const task = await client.tasks.enqueue("mail", { n: 1 }, { idempotencyKey: "k", priority: 3 });
    assert.equal(task.duplicate, true);
    const body = { queue: "mail", priority: 3, idempotencyKey: "k", payload: { n: 1 } };
    assert.deepEqual(
      node.seen.map((seen) => seen.body),
      [{ tasks: [body] }, { tasks: [body] }],
    );
  });

  test("a create without a key, under the key that the client has added", async () => {
    const node = await listen(inSequence(errorResponse(504, "unknown_outcome"), created));
    await httpClient(node.url).tasks.enqueue("mail", 1);
    const [first, second] = node.seen.map(({ body }) => JSON.stringify(body));
    assert.match(first ?? "", /"idempotencyKey":"[0-9a-f]+-0"/u);
    assert.equal(second, first);
  });

  test("a result with a lease token", async () => {
    const node = await listen(
      inSequence(errorResponse(504, "unknown_outcome"), { status: 200, body: result }),
    );
    const client = httpClient(node.url);
    const record = await client.workers.complete(taskId, { leaseToken: 7, result: [1] });
    assert.equal(record.state, "completed");
    assert.deepEqual(node.seen[1]?.body, { state: "completed", leaseToken: "7", result: [1] });
  });

  test("but not a result without one", async () => {
    const node = await listen(
      inSequence(errorResponse(504, "unknown_outcome"), { status: 200, body: result }),
    );
    const call = httpClient(node.url).workers.complete(taskId, {
      workerId: "w",
    });
    await assert.rejects(call, codeIs("unknown_outcome"));
  });

  test("a read, once, after an internal error", async () => {
    const node = await listen(inSequence(errorResponse(500, "internal")));
    const call = httpClient(node.url).tasks.get(taskId);
    await assert.rejects(call, codeIs("internal"));
    assert.equal(node.seen.length, 2);
  });
});

describe("after an unknown outcome", () => {
  const unknown = errorResponse(504, "unknown_outcome");
  type Calls = Record<string, (client: Client) => Promise<unknown>>;

  const unsafe: Calls = {
    "a unique task": (http) => http.tasks.enqueue("q", 1, { uniqueKey: "k" }),
    "a unique task with a short window": (http) =>
      http.tasks.enqueue("q", 1, { uniqueKey: "k", uniqueSeconds: 5 }),
    "a retry": (http) => http.queues.retry("q"),
    "a purge with a limit": (http) => http.queues.purge("q", { states: ["ready"], limit: 5 }),
    "a workflow's retry": (http) => http.workflows.retry("w"),
    "a deposal": (http) => http.elections.depose("e"),
  };
  for (const [what, call] of Object.entries(unsafe)) {
    test(`${what} is not sent again`, async () => {
      const node = await listen(inSequence(unknown, errorResponse(400, "invalid_argument")));
      const http = httpClient(node.url);
      await assert.rejects(call(http), codeIs("unknown_outcome"));
      assert.equal(node.seen.length, 1);
    });
  }

  const retried: [string, string, Calls[string]][] = [
    ["not_found", "unknown_outcome", (http) => http.schedules.delete("s")],
    ["already_settled", "unknown_outcome", (http) => http.tasks.cancel(taskId)],
    ["lease_lost", "unknown_outcome", (http) => http.workers.nack(taskId, { leaseToken: 7 })],
    ["lease_lost", "lease_lost", (http) => http.workers.complete(taskId, { leaseToken: 7 })],
    [
      "insufficient_storage",
      "unknown_outcome",
      (http) => http.tasks.enqueue("q", 1, { idempotencyKey: "k" }),
    ],
    [
      "queue_closed",
      "queue_closed",
      (http) => http.tasks.enqueue("q", 1, { uniqueKey: "k", uniqueSeconds: 60 }),
    ],
  ];
  for (const [code, reported, call] of retried) {
    test(`a retry's ${code} is reported as ${reported}`, async () => {
      const node = await listen(inSequence(unknown, errorResponse(409, code)));
      await assert.rejects(call(httpClient(node.url)), codeIs(reported));
      assert.equal(node.seen.length, 2);
    });
  }

  test("an item that the retry of its batch rejects stays unknown", async () => {
    const results = [{ error: "full", code: "insufficient_storage" }];
    const node = await listen(inSequence(unknown, { status: 200, body: { results } }));
    const items = [{ queue: "q", payload: 1, idempotencyKey: "k" }];
    const [outcome] = await httpClient(node.url).tasks.enqueueMany(items);
    assert.equal(outcome?.kind === "rejected" && outcome.error.code, "unknown_outcome");
  });
});

describe("a batch", () => {
  const item = (n: number) => ({ task: { ...taskBody, id: `id-${n}` } });
  const refused = (code: string) => ({ error: code, code });

  test("retries items with a retryable error and keeps the other results", async () => {
    const node = await listen(
      inSequence(
        {
          status: 200,
          body: { results: [item(0), refused("no_leader"), refused("invalid_argument")] },
        },
        { status: 200, body: { results: [item(1)] } },
      ),
    );
    const client = httpClient(node.url);
    const items = [0, 1, 2].map((n) => ({ queue: "mail", payload: n, idempotencyKey: `k${n}` }));
    const outcomes = await client.tasks.enqueueMany(items);
    assert.deepEqual(node.seen[1]?.body, { tasks: [{ ...items[1], priority: 0 }] });
    assert.deepEqual(
      outcomes.map((one) => (one.kind === "created" ? one.handle.id : one.error.code)),
      ["id-0", "id-1", "invalid_argument"],
    );
  });

  test("is retried as a whole after an unknown outcome only if every item is repeatable", async () => {
    for (const isHeld of [false, true]) {
      const done = { status: 200, body: { results: [{ task: taskBody }, { task: taskBody }] } };
      const node = await listen(inSequence(errorResponse(504, "unknown_outcome"), done));
      const items = [0, 1].map((i) => ({
        queue: "mail",
        payload: 1,
        uniqueKey: `k${i}`,
        ...((isHeld || i === 0) && { uniqueSeconds: 3600 }),
      }));
      const outcomes = await httpClient(node.url).tasks.enqueueMany(items);
      const expected = isHeld ? "created" : "unknown_outcome";
      const kinds = outcomes.map((one) => (one.kind === "created" ? one.kind : one.error.code));
      assert.deepEqual(kinds, [expected, expected]);
      assert.equal(node.seen.length, isHeld ? 2 : 1);
    }
  });

  test("does not retry an item that may exist", async () => {
    const node = await listen(
      inSequence({ status: 200, body: { results: [refused("unknown_outcome")] } }),
    );
    const client = httpClient(node.url);
    const [outcome] = await client.tasks.enqueueMany([{ queue: "mail", payload: 1, ...unique }]);
    assert.equal(outcome?.kind === "rejected" && outcome.error.code, "unknown_outcome");
    assert.equal(node.seen.length, 1);
  });

  test("whose retried items fail reports only those items as failed", async () => {
    const node = await listen(
      inSequence(
        { status: 200, body: { results: [item(0), refused("unknown_outcome")] } },
        errorResponse(403, "permission_denied"),
      ),
    );
    const client = httpClient(node.url);
    const items = [0, 1].map((n) => ({ queue: "mail", payload: n, idempotencyKey: `k${n}` }));
    const [first, second] = await client.tasks.enqueueMany(items);
    assert.equal(first?.kind, "created");
    // The error belongs to the second attempt. The first may have created the task.
    assert.equal(second?.kind === "rejected" && second.error.code, "unknown_outcome");
  });
});

test("a signal cancels a call, also between attempts", async () => {
  const reason = new Error("enough");
  const silent = await listen(() => undefined);
  const stop = new AbortController();
  const call = httpClient(silent.url).tasks.get(taskId, {
    abortSignal: stop.signal,
  });
  stop.abort(reason);
  await assert.rejects(call, reason);

  const later = new AbortController();
  const endless = await listen((_, response) => {
    json(response, 429, errorResponse(429, "rate_limited").body, { "retry-after": "1000" });
    setImmediate(() => later.abort(reason));
  });
  const waiting = httpClient(endless.url, { timeoutMs: 10_000_000 });
  await assert.rejects(waiting.tasks.get(taskId, { abortSignal: later.signal }), reason);
});

test("the node that responded last is tried first", async () => {
  const good = await listen(inSequence({ status: 200, body: taskBody }));
  const moved = await listen((request, response) =>
    json(response, 307, {}, { location: `${good.url}${request.url}` }),
  );
  const client = httpClient([moved.url, good.url]);
  await client.tasks.cancel(taskId);
  await client.tasks.cancel(taskId);
  assert.deepEqual([moved.seen.length, good.seen.length], [1, 2]);
});

test("bytes are sent verbatim as JSON, and rejected if they are not JSON", async () => {
  const node = await listen(inSequence(created));
  const client = httpClient(node.url);
  await client.tasks.enqueue("mail", Buffer.from('{"n": 1}'), { idempotencyKey: "k" });
  const task = { queue: "mail", priority: 0, idempotencyKey: "k", payload: { n: 1 } };
  assert.deepEqual(node.seen[0]?.body, { tasks: [task] });
  for (const text of ['1,"priority":9', "{", "", "\ufeff1"]) {
    await assert.rejects(
      client.tasks.enqueue("mail", Buffer.from(text)),
      codeIs("invalid_argument"),
    );
  }
  await assert.rejects(
    client.tasks.enqueue("mail", Buffer.of(34, 255, 34)),
    codeIs("invalid_argument"),
  );
  await assert.rejects(client.tasks.enqueue("mail", null), codeIs("invalid_argument"));
  await assert.rejects(
    client.tasks.enqueue("mail", () => 1),
    codeIs("invalid_argument"),
  );
});

test("an error names the field and the request", async () => {
  const body = { error: "limit must be <= 1000", code: "invalid_argument", field: "limit" };
  const node = await listen(inSequence({ status: 400, body: { ...body, requestId: "r-7" } }));
  const call = httpClient(node.url).tasks.cleanup({
    before: 0,
    limit: 1001,
  });
  await assert.rejects(call, (error) => {
    assert.ok(error instanceof QuorumQError);
    assert.deepEqual([error.field, error.requestId], ["limit", "r-7"]);
    return true;
  });
});

test("a node's health is returned, good or bad, and an unresponsive node causes a timeout", async () => {
  const unwell = await listen((_, response) =>
    json(response, 503, { status: "not ready", reason: "no leader" }),
  );
  const client = httpClient(await deadUrl(), { token: "t" });
  const reported = await client.cluster.getReadiness({ url: unwell.url });
  assert.deepEqual(reported, { isReady: false, reason: "no leader" });
  await assert.rejects(client.cluster.getReadiness(), codeIs("draining"));
  const silent = await listen(() => undefined);
  const late = client.cluster.getReadiness({ url: silent.url, timeoutMs: 30 });
  await assert.rejects(late, codeIs("timeout"));
});

describe("a request that may be sent twice", () => {
  test("soon abandons an unresponsive node, and later requests avoid it", {
    timeout: 8_000,
  }, async () => {
    const silent = await listen(() => undefined);
    const other = await listen((_, response) => json(response, 200, created.body));
    const client = httpClient([silent.url, other.url], { token: "t" });
    await client.tasks.enqueue("mail", 1, { idempotencyKey: "k" });
    assert.deepEqual(
      silent.seen.map(({ path }) => path),
      ["/v1/tasks/bulk", "/livez"],
    );
    await client.tasks.enqueue("mail", 2, { idempotencyKey: "l" });
    assert.equal(silent.seen.length, 2);
  });

  test("waits for a node that is only busy", async () => {
    let respond = (): void => undefined;
    let asked = 0;
    const busy = await listen((request, response) => {
      if (request.url !== "/livez") respond = () => json(response, 200, created.body);
      else {
        json(response, 200, {});
        if (++asked === 2) respond();
      }
    });
    const other = await listen((_, response) => json(response, 200, created.body));
    const client = httpClient([busy.url, other.url], { token: "t" });
    await client.tasks.enqueue("mail", 1, { idempotencyKey: "k" });
    assert.equal(other.seen.length, 0);
  });

  test("succeeds if every node is too slow for the probe", async () => {
    const slow = () =>
      listen((_, response) => {
        setTimeout(() => json(response, 200, created.body), 2.5 * constants.clientProbeMs);
      });
    const client = httpClient([(await slow()).url, (await slow()).url], { token: "t" });
    await client.tasks.enqueue("mail", 1, { idempotencyKey: "k", timeoutMs: 20_000 });
  });
});

test("a request that must not be sent twice keeps waiting for an unresponsive node", async () => {
  const silent = await listen(() => undefined);
  const other = await listen((_, response) => json(response, 200, created.body));
  const client = httpClient([silent.url, other.url], { token: "t" });
  const timeoutMs = 3 * constants.clientProbeMs;
  await assert.rejects(
    client.tasks.enqueue("mail", 1, { ...unique, timeoutMs }),
    codeIs("unknown_outcome"),
  );
  assert.deepEqual([silent.seen.length, other.seen.length], [1, 0]);
});

describe("Retry-After", () => {
  /** Returns the pause that the client makes after this response, in ms. */
  async function pauseAfter(status: number, body: unknown, headers: object): Promise<number> {
    const node = await listen((_, response) => {
      if (node.seen.length === 1) json(response, status, body, headers);
      else json(response, 200, taskBody);
    });
    const effects = new ManualEffects();
    const startMs = effects.nowMs;
    const { after } = effects.timers;
    // Only the pause is shorter than the timeout of an attempt. It passes at once.
    effects.timers.after = (ms, callback) => {
      if (ms > constants.clientConnectMs && ms < constants.clientAckMs) {
        setImmediate(() => effects.advance(ms));
      }
      return after(ms, callback);
    };
    await httpClient(node.url, { effects }).tasks.get(taskId);
    return effects.nowMs - startMs;
  }
  const dated = {
    date: "Fri, 06 Nov 2026 08:49:30 GMT",
    "retry-after": "Fri, 06 Nov 2026 08:49:37 GMT",
  };

  test("is honored as a date", async () => {
    assert.equal(await pauseAfter(429, {}, dated), 7000);
  });

  test("is honored when a proxy has no node to offer", async () => {
    assert.equal(await pauseAfter(503, "maintenance", dated), 7000);
    assert.equal(await pauseAfter(502, {}, { "retry-after": "4" }), 4000);
  });
});

test("a health query sends the token only to an endpoint or a member", async () => {
  const report = { status: "ok", nodeId: "n", isLeader: true, uptimeSeconds: 1, shards: [] };
  const healthy = inSequence({ status: 200, body: { ...report, warnings: [] } });
  const [member, stranger] = [await listen(healthy), await listen(healthy)];
  const endpoint = await listen((request, response, body) => {
    if (request.url === "/cluster/nodes") json(response, 200, { nodes: [{ http: member.url }] });
    else healthy(request, response, body);
  });
  // It names the stranger as a member and redirects there.
  const liar = await listen((_, response) =>
    json(response, 307, { nodes: [{ http: stranger.url }] }, { location: stranger.url }),
  );
  const client = httpClient(endpoint.url, { token: "secret" });
  for (const { url } of [endpoint, member, stranger]) await client.cluster.getHealth({ url });
  await client.cluster.getReadiness({ url: stranger.url });
  await assert.rejects(client.cluster.getHealth({ url: liar.url }));
  const tokensAt = ({ seen }: typeof member) =>
    seen.filter(({ path }) => path !== "/cluster/nodes").map((one) => one.authorization);
  assert.deepEqual([endpoint, member, stranger, liar].map(tokensAt), [
    ["Bearer secret"],
    ["Bearer secret"],
    [undefined, undefined],
    [undefined],
  ]);
});

describe("concurrent calls for unique tasks", () => {
  const task = { ...taskBody, outcome: "created" };
  const batchOf = (...codes: (string | null)[]) => {
    const results = codes.map((code) => (code === null ? { task } : { error: code, code }));
    return { status: 200, body: { results } };
  };
  /** Returns a function that makes `count` calls, and resolves with their outcomes or errors. */
  const callerOf = (endpoints: string, options = {}) => {
    const http = httpClient(endpoints);
    const call = (_: unknown, i: number) =>
      http.tasks.enqueue("q", 1, { uniqueKey: `k${i}`, ...options }).then(
        ({ outcome }) => outcome,
        ({ code }: QuorumQError) => code,
      );
    return (length: number) => Promise.all(Array.from({ length }, call));
  };

  test("share a request, and only those that had no effect are sent again", async () => {
    const codes = ["idempotency_conflict", "unknown_outcome"];
    const node = await listen(inSequence(batchOf(null, "no_leader", ...codes), batchOf(null)));
    assert.deepEqual(await callerOf(node.url)(4), ["created", "created", ...codes]);
    assert.deepEqual(
      node.seen.map(({ path }) => path),
      ["/v1/tasks/bulk", "/v1/tasks/bulk"],
    );
  });

  test("are not sent again after the connection breaks", async () => {
    const node = await listen((request) => void request.socket.destroy());
    assert.deepEqual(await callerOf(node.url)(2), ["unknown_outcome", "unknown_outcome"]);
    assert.equal(node.seen.length, 1);
  });

  test("stay unknown if their retry is rejected", async () => {
    const full = errorResponse(507, "insufficient_storage");
    const node = await listen(inSequence(batchOf(null, "unknown_outcome"), full));
    const outcomes = await callerOf(node.url, { uniqueSeconds: 3600 })(2);
    assert.deepEqual([outcomes, node.seen.length], [["created", "unknown_outcome"], 2]);
  });
});

test("a bulk action is retried only until its time limit", { timeout: 20_000 }, async () => {
  const node = await listen(inSequence(errorResponse(429, "rate_limited")));
  const { queues, tasks } = httpClient(node.url, { timeoutMs: 300 });
  await assert.rejects(queues.retry("mail"), codeIs("timeout"));
  await assert.rejects(
    tasks.change({ action: "retry", queue: "mail", state: "failed" }),
    codeIs("timeout"),
  );
});

test("a call's own time limit also bounds the server's work", { timeout: 20_000 }, async () => {
  const node = await listen(() => undefined);
  const call = httpClient(node.url).queues.retry("mail", { timeoutMs: 100 });
  await assert.rejects(call, codeIs("unknown_outcome"));
});

test("a signal aborts the tasks of an iterator while the server is down", async () => {
  const { tasks } = httpClient(await deadUrl(), { timeoutMs: 1000 });
  const source = [{ queue: "mail", payload: 1 }].values();
  const call = tasks.enqueueMany(source, { abortSignal: AbortSignal.timeout(50) });
  await assert.rejects(call, { name: "TimeoutError" });
});
