/** Transactions, claims and reads through the HTTP API of a real node with a manual clock. */
import { deepEqual, equal, match, ok, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type {
  Condition,
  QueueClaim,
  TransactionOperation,
} from "../../../../../src/clients/typescript/http/types/transactions.ts";
import type { TransactionResponseRecord } from "../../../../../src/common/api/generated/types.ts";
import { createTestServer, type TestServerOptions } from "../../../../../src/testing/index.ts";

const create = (externalId: string, fields: object = {}) =>
  ({ op: "create", externalId, payload: externalId, ...fields }) as const;
const worker = { count: 100, leaseSeconds: 30, workerId: "w" };
const held = (externalId: string) => ({ externalId, workerId: "w" });

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer({ startAt: "2030-01-01T00:00:00Z", ...options });
  t.after(server.close);
  const { queues } = server.client;
  await queues.declare("q", { eventLogSize: 1000 });
  const session = queues.openSession("q");
  const post = async (body: object | string, path = "q/transactions") => {
    const response = await fetch(`${server.url}/v1/queues/${path}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: typeof body === "string" ? body : JSON.stringify(body),
    });
    const text = await response.text();
    const parsed = JSON.parse(text) as TransactionResponseRecord & {
      code?: string;
      field?: string;
    };
    return { status: response.status, text, ...parsed };
  };
  const run = (...operations: TransactionOperation[]) => session.transact({ operations });
  const get = async (externalId: string) =>
    (await session.read({ tasks: [{ externalId }] })).tasks[0];
  const claim = async (fields: Partial<QueueClaim> = {}) =>
    (await session.claim({ ...worker, ...fields })).tasks.map((task) => task.externalId).join();
  return { ...server, queues, session, post, run, get, claim };
}

test("tasks are claimed by rank and position, and completed with their results", async (t) => {
  const { session, run, get } = await start(t);
  const attributes = { name: "n" };
  await run(create("a", { rank: 2 }), create("b", { attributes }), create("c", { front: true }));
  const { tasks, leaseToken = "" } = await session.claim(worker);
  deepEqual(
    tasks.map((task) => [task.payload, task.attributes, task.state]),
    [
      ["c", undefined, "leased"],
      ["b", attributes, "leased"],
      ["a", undefined, "leased"],
    ],
  );
  equal((await run({ op: "complete", externalId: "b", leaseToken: "1" })).code, "lease_lost");
  deepEqual(await run({ op: "complete", externalId: "b", leaseToken, result: { n: 1 } }), {});
  deepEqual((await get("b"))?.result, { n: 1 });
  const { counts } = await session.read();
  deepEqual([counts.leased, counts.completed], [2, 1]);
});

test("payloads, attributes and results keep their bytes", async (t) => {
  const { post } = await start(t);
  const json = String.raw`{"n":12345678901234567890.10,"__proto__":{"constructor":{"prototype":"\ud800"}}}`;
  const operation = `{"op":"create","externalId":"a","payload":${json},"attributes":${json},"finished":{"state":"completed","result":${json}}}`;
  deepEqual((await post(`{"transactions":[{"operations":[${operation}]}]}`)).results, [{}]);
  const { text } = await post({ tasks: [{ externalId: "a" }] }, "q/read");
  for (const name of ["payload", "attributes", "result"])
    ok(text.includes(`"${name}":${json}`), text);
});

test("a transaction whose last operation fails has no effect", async (t) => {
  const { session, run, get } = await start(t);
  const result = await run({ op: "put", key: "k", value: "1" }, create("a"), create("a"));
  deepEqual([result.code, result.operation, result.state], ["idempotency_conflict", 2, "ready"]);
  equal(await get("a"), null);
  deepEqual((await session.read({ keys: ["k"] })).values, [null]);
});

test("each operation sees the states that the earlier ones leave", async (t) => {
  const { run, get, claim } = await start(t);
  await run(create("a"));
  deepEqual(
    await run({ op: "remove", externalId: "a" }, create("a", { payload: null }), {
      op: "update",
      externalId: "a",
      attributes: { x: 1 },
    }),
    {},
  );
  deepEqual([(await get("a"))?.payload, (await get("a"))?.attributes], [null, { x: 1 }]);
  await claim();
  deepEqual(
    await run({ op: "fail", ...held("a"), error: "no" }, { op: "retry", externalId: "a" }),
    {},
  );
  const gone = await run(
    { op: "remove", externalId: "a" },
    { op: "rank", externalId: "a", rank: 1 },
  );
  deepEqual([gone.code, gone.state, (await get("a"))?.attempts], ["not_found", "absent", 0]);
});

test("conditions test states, revisions, texts and counts", async (t) => {
  const { session, run } = await start(t);
  const { outputs } = await run(create("a"), { op: "put", key: "k", value: "v" });
  const revision = outputs?.[1]?.revision ?? 0;
  const met: Condition[] = [
    { externalId: "a", states: ["delayed", "ready"] },
    { externalId: "b", states: ["absent"] },
    { key: "k", revision },
    { key: "other", revision: 0 },
    { key: "k", value: "v" },
    { atMost: { ready: 1, leased: 0 } },
  ];
  const unmet: Condition[] = [
    { externalId: "a", states: ["absent"] },
    { key: "k", revision: 0 },
    { key: "other", value: "" },
    { atMost: { ready: 0 } },
  ];
  deepEqual(await session.transact({ conditions: met, operations: [] }), {});
  for (const one of unmet) {
    const { code, condition } = await session.transact({
      conditions: [...met, one],
      operations: [],
    });
    deepEqual([code, condition], ["precondition_failed", met.length]);
    deepEqual(await session.claim({ ...worker, conditions: [one] }), { tasks: [], condition: 0 });
  }
});

test("a retry ignores maxAttempts, and a release refunds the attempt", async (t) => {
  const { run, get, claim, advance, client } = await start(t);
  await run(create("a", { maxAttempts: 1 }));
  await claim();
  await run({
    op: "nack",
    ...held("a"),
    error: "busy",
    exception: { type: "E", causes: [{ type: "C" }] },
    delaySeconds: 5,
  });
  const delayed = await get("a");
  deepEqual([delayed?.state, delayed?.error, delayed?.attempts], ["delayed", "busy", 1]);
  equal((await client.tasks.get(delayed?.id ?? "")).exception?.causes?.[0]?.type, "C");
  await advance(5);
  await claim();
  await run({ op: "extend", ...held("a"), leaseSeconds: 100 }, create("b"));
  await advance(60);
  await run({ op: "release", ...held("a"), front: true });
  equal((await get("a"))?.attempts, 1);
  equal(await claim(), "a,b");
});

test("reschedule and rank move a task within the queue", async (t) => {
  const { run, claim, now } = await start(t);
  await run(create("a"), create("b"), create("c", { delaySeconds: 60 }), create("d"));
  const runAt = new Date(now().getTime() + 1000).toISOString();
  await run(
    { op: "reschedule", externalId: "d", runAt },
    { op: "rank", externalId: "a", rank: 5 },
    { op: "reschedule", externalId: "c", front: true },
  );
  equal(await claim(), "c,b,a");
  equal((await run({ op: "reschedule", externalId: "a" })).state, "leased");
});

test("a later transaction of a request sees the removals by keepCount", async (t) => {
  const { run, claim, get } = await start(t);
  await run(create("a"), create("b"), create("c"));
  await claim();
  const results = await Promise.all([
    run({ op: "complete", ...held("a") }),
    run({ op: "complete", ...held("b"), keepCount: 1 }),
    run(create("a")),
    run(
      { op: "complete", ...held("c"), keepCount: 0 },
      { op: "update", externalId: "c", payload: 1 },
    ),
    run(create("c")),
  ]);
  deepEqual(results, [{}, {}, {}, {}, {}]);
  equal((await get("b"))?.state, "completed");
});

test("values are counted, expire, and keep their expiry on request", async (t) => {
  const { session, run, advance } = await start(t);
  const add = { op: "increment", key: "n", by: 2, ttlSeconds: 10 } as const;
  deepEqual(await run(add, add), { outputs: [{ count: 2 }, { count: 4 }] });
  await advance(4);
  await run(add, { op: "put", key: "n", value: "x", keepTtl: true });
  equal((await session.read({ keys: ["n"] })).values[0]?.ttlMs, 6000);
  equal((await run(add)).code, "precondition_failed");
  await advance(6);
  deepEqual(await run({ op: "delete", key: "n" }), { outputs: [{ count: 0 }] });
});

test("logs are appended and trimmed, and events carry their data", async (t) => {
  const { run, queues } = await start(t);
  const log = (lines: string[], keep?: number) =>
    ({ op: "log", externalId: "a", lines, ...(keep !== undefined && { keep }) }) as const;
  const { outputs } = await run(
    create("a", { eventData: { n: 1 } }),
    log(["1", "2"]),
    log(["3", "4"], 3),
    log([], 0),
  );
  deepEqual(outputs, [{}, { count: 2 }, { count: 3 }, { count: 0 }]);
  await run(
    { op: "update", externalId: "a", progress: 0.5 },
    { op: "update", externalId: "a", eventData: { n: 2 } },
    { op: "publish", data: { n: 3 } },
  );
  const { events } = await queues.readEventLog("q", { after: "0" });
  deepEqual(
    events.map((one) => [one.operation, one.data]),
    [
      ["create", { n: 1 }],
      ["update", { n: 2 }],
      ["publish", { n: 3 }],
    ],
  );
  deepEqual(await run({ op: "trimEvents", keep: 0 }), { outputs: [{ count: 3 }] });
});

test("a claim respects its window", async (t) => {
  const { session, run, claim, advance } = await start(t);
  await run(...[..."abcdef"].map((name) => create(name)));
  equal(await claim({ count: 1 }), "a");
  const window = { key: "w", max: 3, ttlSeconds: 10 };
  equal(await claim({ window, count: 1 }), "b");
  await advance(3);
  const { tasks, retryAfterMs } = await session.claim({ ...worker, window });
  deepEqual([tasks.length, retryAfterMs], [2, 7000]);
  await advance(7);
  equal(await claim({ window }), "e,f");
});

test("a repeated request gets its first results, and a stale one is rejected", async (t) => {
  const { post, run } = await start(t);
  const operations = [create("a"), create("b"), { op: "increment", key: "n", by: 1 }];
  const request = { session: "s", sequence: 2, transactions: [{ operations }], claim: worker };
  const [first, again] = [await post(request), await post(request)];
  equal(again.text, first.text);
  equal(first.claim?.tasks.length, 2);
  await run({ op: "release", ...held("a") });
  deepEqual(
    (await post(request)).claim?.tasks.map((task) => task.externalId),
    ["b"],
  );
  const stale = await post({ ...request, sequence: 1 });
  deepEqual([stale.status, stale.field], [412, "sequence"]);
});

test("a request that needs several commands still takes effect once", async (t) => {
  const { post, session } = await start(t);
  const transactions = Array.from({ length: 1000 }, (_, i) => ({
    operations: [i < 999 ? { op: "increment", key: "n", by: 1 } : create("last")],
  }));
  const request = { session: "s", sequence: 1, transactions, claim: worker };
  const [first, again] = await Promise.all([post(request), post(request)]);
  equal(again.text, first.text);
  deepEqual([first.results[998], first.claim?.tasks.length], [{ outputs: [{ count: 999 }] }, 1]);
  equal((await session.read({ keys: ["n"] })).values[0]?.value, "999");
});

test("work is bounded: a request is split, and a single transaction is refused", async (t) => {
  const { run, get } = await start(t);
  await run(create("a", { payload: "x".repeat(1_000_000) }));
  const update = (n: number) => ({ op: "update", externalId: "a", attributes: { n } }) as const;
  const all = Array.from({ length: 20 }, (_, n) => update(n));
  equal((await run(...all)).code, "payload_too_large");
  deepEqual(
    await Promise.all(all.map((one) => run(one))),
    all.map(() => ({})),
  );
  deepEqual((await get("a"))?.attributes, { n: 19 });
});

test("creates beyond the quota fail without holding back the request's settles", async (t) => {
  const { run, claim } = await start(t, { settings: { tenants: { tasks: 2 } } });
  await run(create("a"), create("b"));
  await claim({ count: 1 });
  const [refused, stored, settled, claimed] = await Promise.all([
    run(create("c")),
    run({ op: "put", key: "k", value: "v" }),
    run({ op: "complete", ...held("a") }),
    claim(),
  ]);
  deepEqual([refused.code, settled, claimed], ["rate_limited", {}, "b"]);
  equal(stored.code, undefined);
});

test("a closed queue refuses creates, and a paused one claims", async (t) => {
  const { run, claim, queues, session } = await start(t);
  await run(create("a"));
  await queues.close("q");
  await queues.pause("q");
  deepEqual(
    [(await run(create("b"))).code, await claim(), (await session.read()).paused],
    ["queue_closed", "", true],
  );
});

test("a task of another queue is absent, even if it is named by its id", async (t) => {
  const { run, client, session } = await start(t);
  const [{ id }, own] = [
    await client.tasks.enqueue("other", 1),
    await client.tasks.enqueue("q", 2),
  ];
  equal((await run({ op: "remove", id })).code, "not_found");
  const { tasks } = await session.read({ tasks: [{ id }, { id: own.id }] });
  deepEqual(
    tasks.map((task) => task?.payload),
    [undefined, 2],
  );
});

test("an invalid transaction names its field, and does not fail the others", async (t) => {
  const { post } = await start(t);
  const cases: [operation: object, field: string][] = [
    [{ op: "remove" }, ""],
    [{ op: "remove", externalId: "a", rank: 1 }, ".rank"],
    [{ op: "remove", externalId: "a b" }, ".externalId"],
    [{ op: "fail", externalId: "a" }, ".error"],
    [{ op: "put", key: "é".repeat(513), value: "" }, ".key"],
    [{ op: "publish", data: [] }, ".data"],
    [create("a", { attributes: 1 }), ".attributes"],
    [create("a", { runAt: "soon" }), ".runAt"],
    [create("a", { uniqueKey: "k" }), ".uniqueKey"],
    [create("a", { rank: 2 ** 21 + 1 }), ".rank"],
  ];
  const transactions = [...cases.map(([one]) => one), create("a")].map((one) => ({
    operations: [one],
  }));
  const { results } = await post({ transactions });
  deepEqual(
    results.map(({ code, field }) => [code, field]),
    [
      ...cases.map(([, field], i) => [
        "invalid_argument",
        `transactions[${i}].operations[0]${field}`,
      ]),
      [undefined, undefined],
    ],
  );
  const operations = new Array(501).fill({ op: "delete", key: "k" });
  equal((await post({ transactions: [{ operations }, { operations }] })).field, "transactions");
  equal((await post({ session: "s", transactions: [] })).field, "sequence");
});

test("the request's own fields are parsed strictly, and a session fails only the faulty call", async (t) => {
  const { post, session, run } = await start(t);
  for (const member of ['"x":{"__proto__":1}', '"rank":1e400', String.raw`"error":"\ud800"`]) {
    const json = `{"operations":[{"op":"create","externalId":"a","payload":{},${member}}]}`;
    equal((await post(`{"transactions":[${json}]}`)).status, 400);
    const neighbor = run({ op: "put", key: "k", value: "" });
    await rejects(session.transactJson(json, 1), { code: "invalid_argument" });
    equal((await neighbor).code, undefined);
  }
});

test("removing a task with a webhook is its one change of state", async (t) => {
  const { run, claim } = await start(t);
  await run(create("a", { webhook: "https://example.org/" }));
  await claim();
  const remove = { op: "remove", externalId: "a" } as const;
  equal((await run({ op: "fail", ...held("a"), error: "" }, remove)).code, "precondition_failed");
  deepEqual(await run(remove, create("a")), {});
});

test("declare keeps a queue's settings, and other queues refuse transactions", async (t) => {
  const { queues, post } = await start(t);
  await queues.set("r", { maxAttempts: 2, doneRetentionSeconds: 60 });
  const refused = await post({ transactions: [] }, "r/transactions");
  deepEqual([refused.status, refused.field], [412, "singleShard"]);
  await rejects(queues.read("r"), { field: "singleShard" });
  const expected = {
    queue: "r",
    maxAttempts: 2,
    doneRetentionSeconds: 60,
    singleShard: true,
    eventLogSize: 5,
  };
  deepEqual(await queues.declare("r", { doneRetentionSeconds: 9, eventLogSize: 5 }), expected);
  deepEqual(await queues.declare("r", { eventLogSize: 6 }), expected);
  match((await post({ transactions: [] }, "r/transactions")).text, /"results":\[\]/u);
});

test("a claim shortens long errors, and its repetition ends early if its tasks have grown", async (t) => {
  const { run, post, claim } = await start(t);
  const names = [..."abcdefghijk"];
  const large = "x".repeat(1_000_000);
  await run(...names.map((name) => create(name)));
  await claim({ count: 1 });
  await run({ op: "nack", ...held("a"), error: large, front: true });
  const request = { session: "s", sequence: 1, transactions: [], claim: worker };
  const { tasks = [] } = (await post(request)).claim ?? {};
  deepEqual([tasks.length, tasks[0]?.error?.length], [11, Math.floor(2 ** 19 / 11)]);
  for (const externalId of names) await run({ op: "update", externalId, payload: large });
  equal((await post(request)).claim?.tasks.length, 9);
});

test("the conditions of a claim fit in a command", async (t) => {
  const { post } = await start(t);
  const conditions = new Array(5).fill({ key: "k", value: "x".repeat(1_000_000) });
  const { status, field } = await post({ transactions: [], claim: { ...worker, conditions } });
  deepEqual([status, field], [413, "claim.conditions"]);
});

test("attributes that only remove members count as work", async (t) => {
  const { run } = await start(t);
  const attributes = { ["x".repeat(250_000)]: null };
  await run(create("a"));
  const updates = new Array(18).fill({ op: "update", externalId: "a", attributes });
  match((await run(...updates)).error ?? "", /reads and rewrites/u);
});

test("a list of values ends by the size of its JSON", async (t) => {
  const { run, post } = await start(t);
  await run({ op: "put", key: "k", value: "\u0001".repeat(400_000) });
  const { text } = await post({ keys: new Array(10).fill("k") }, "q/read");
  equal((JSON.parse(text) as { values: unknown[] }).values.length, 2);
});

test("a body has a bounded number of objects", async (t) => {
  const { post } = await start(t);
  const transactions = new Array(40).fill({ operations: new Array(1000).fill({}) });
  const { status, text } = await post({ transactions });
  equal(status, 400);
  match(text, /objects in a body/u);
});
