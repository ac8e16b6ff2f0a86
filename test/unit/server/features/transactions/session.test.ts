/** The SDK's session, against a real node over a link that loses requests and responses. */
import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { HttpRequester } from "../../../../../src/clients/typescript/http/request.ts";
import {
  createClientEffects,
  type TestServerLink,
  testServerEffects,
} from "../../../../../src/clients/typescript/system.ts";
import { QueueSession } from "../../../../../src/clients/typescript/transactions/session.ts";
import type { DeclareQueueRequest } from "../../../../../src/common/api/generated/types.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

const count = { operations: [{ op: "increment", key: "n", by: 1 }] } as const;
const counted = (n: number) => ({ outputs: [{ count: n }] });
const create = (externalId: string, payload: unknown = 1) =>
  ({ operations: [{ op: "create", externalId, payload }] }) as const;
const worker = { count: 1, leaseSeconds: 30, workerId: "w" };

async function start(t: TestContext, declaration: DeclareQueueRequest | null = {}) {
  const server = await createTestServer({ startAt: "2030-01-01T00:00:00Z" });
  t.after(server.close);
  const link = testServerEffects().get(server.url)?.testServer as TestServerLink;
  const sent: string[] = [];
  /** What happens to the next requests with transactions. */
  const faults: ("lostRequest" | "lostResponse" | "lateResponse" | "forbidden")[] = [];
  /** What the responses to the next requests with transactions wait for. */
  const holds: Promise<unknown>[] = [];
  let lateMs = 0;
  const send: TestServerLink["send"] = async (request) => {
    const route = request.path.split("/").at(-1) ?? "";
    const fault = route === "transactions" ? faults.shift() : undefined;
    sent.push(route);
    if (fault === "forbidden") return { status: 403, headers: {}, text: "{}" };
    if (fault === "lostRequest") throw new Error("reset");
    const hold = route === "transactions" ? holds.shift() : undefined;
    const response = await link.send(request);
    if (hold) await hold;
    if (fault === "lostResponse") throw new Error("reset");
    if (fault === "lateResponse") lateMs += 10_000;
    return response;
  };
  const real = createClientEffects();
  const clock = {
    wallMs: () => real.clock.wallMs() + lateMs,
    monotonicMs: () => real.clock.monotonicMs() + lateMs,
  };
  const effects = { ...real, clock, testServer: { ...link, send } };
  const http = new HttpRequester({ endpoints: server.url, effects });
  return {
    ...server,
    sent,
    faults,
    holds,
    clock,
    session: new QueueSession(http, "q", declaration ?? undefined),
  };
}

test("the calls of one tick share a request, in order, and reads see them", async (t) => {
  const { session, sent } = await start(t);
  const writes = [session.transact(count), session.transact(create("a")), session.transact(count)];
  const claimed = session.claim(() => worker);
  const reads = [session.read({ keys: ["n"] }), session.read({ tasks: [{ externalId: "a" }] })];
  deepEqual(await Promise.all(writes), [counted(1), {}, counted(2)]);
  equal((await claimed).tasks[0]?.externalId, "a");
  const [first, second] = await Promise.all(reads);
  deepEqual([first?.values[0]?.value, first?.tasks, second?.tasks[0]?.state], ["2", [], "leased"]);
  deepEqual(sent, ["declare", "transactions", "read"]);
  equal(new Date(session.nowMs).getUTCFullYear(), 2030);
});

test("claimed tasks do not wait for the response to an earlier request", async (t) => {
  const { session, holds, clock } = await start(t);
  // After round trips that take no time, few writes are enough for two requests.
  t.mock.method(clock, "monotonicMs", () => 0);
  await session.transact(create("a"));
  const late = new AbortController();
  holds.push(once(late.signal, "abort"));
  const writes = Array.from({ length: 1000 }, () => session.transact(count));
  equal((await session.claim(worker)).tasks[0]?.externalId, "a");
  late.abort();
  deepEqual((await Promise.all(writes)).at(-1), counted(1000));
});

test("a request has at most one claim and 1,000 operations", async (t) => {
  const { session, sent } = await start(t);
  const results = await Promise.all(Array.from({ length: 1001 }, () => session.transact(count)));
  deepEqual(
    results,
    results.map((_, i) => counted(i + 1)),
  );
  await Promise.all([session.claim(worker), session.claim(worker)]);
  equal(sent.filter((route) => route === "transactions").length, 4);
});

test("lost requests and responses neither repeat nor reorder anything", async (t) => {
  const { session, faults } = await start(t);
  await Promise.all([session.transact(create("a")), session.transact(create("b"))]);
  faults.push("lostRequest", "lostResponse");
  const calls = [
    session.transact(count),
    session.claim(worker),
    session.claim(worker),
    session.transact(count),
  ] as const;
  const [first, one, other, second] = await Promise.all(calls);
  deepEqual([first, second], [counted(1), counted(2)]);
  deepEqual(
    [one, other].map(({ tasks }) => tasks.map((task) => task.externalId)),
    [["a"], ["b"]],
  );
});

test("a late response does not set back the estimate of the server's clock", async (t) => {
  const { session, faults } = await start(t);
  await session.read();
  const beforeMs = session.nowMs;
  faults.push("lateResponse");
  await session.transact(count);
  ok(session.nowMs > beforeMs + 5_000);
});

test("a call that makes the whole body invalid fails alone", async (t) => {
  const { session } = await start(t);
  const calls = [session.transact(count), session.transactJson("{", 1), session.transact(count)];
  const outcomes = await Promise.all(calls.map((call) => call.catch((error) => error.code)));
  deepEqual(outcomes, [counted(1), "invalid_argument", counted(2)]);
});

test("a failed request rejects its calls, and the session continues", async (t) => {
  const { session, faults } = await start(t);
  faults.push("forbidden", "lostResponse", "forbidden");
  await rejects(session.transact(count), { code: "permission_denied" });
  await rejects(session.transact(count), { code: "unknown_outcome" });
  deepEqual(await session.transact(count), counted(2));
});

test("a read continues where a large response ends", async (t) => {
  const { session, sent } = await start(t);
  await session.transact(create("a", "x".repeat(1_000_000)));
  const { tasks } = await session.read({ tasks: new Array(7).fill({ externalId: "a" }) });
  deepEqual([tasks.length, sent.slice(-3)], [7, ["transactions", "read", "read"]]);
});

test("the queue is declared again after it has lost the setting", async (t) => {
  const { session, client } = await start(t, { eventLogSize: 5 });
  await session.read();
  await client.queues.set("q", { singleShard: false });
  deepEqual(await session.transact(create("a")), {});
  equal((await client.queues.getSettings("q")).eventLogSize, 5);
});

test("without a declaration, an ordinary queue is an error", async (t) => {
  const { session } = await start(t, null);
  await rejects(session.transact(count), { code: "precondition_failed", field: "singleShard" });
});

test("close waits for the calls in progress, and rejects later ones", async (t) => {
  const { session } = await start(t);
  let result: unknown;
  void session.transact(count).then((one) => {
    result = one;
  });
  await session.close();
  deepEqual(result, counted(1));
  await rejects(session.read(), { code: "closed" });
});

test("a declaration that fails is sent once for all calls", async (t) => {
  const { session, client, sent } = await start(t);
  await client.tasks.enqueue("q", 1);
  const calls = Array.from({ length: 8 }, () => session.transact(count));
  await Promise.all(calls.map((call) => rejects(call, { field: "singleShard" })));
  deepEqual(sent, ["declare"]);
});

test("a number that is not finite fails only its call, unless it is the application's data", async (t) => {
  const { session } = await start(t);
  const task = { op: "create", externalId: "a", payload: 1 } as const;
  const delayed = session.transact({ operations: [{ ...task, delaySeconds: Number.NaN }] });
  const created = session.transact({ operations: [{ ...task, eventData: { n: Number.NaN } }] });
  const claimed = session.claim({ ...worker, leaseSeconds: Number.POSITIVE_INFINITY });
  await Promise.all([
    rejects(delayed, { code: "invalid_argument", field: "operations[0].delaySeconds" }),
    rejects(claimed, { code: "invalid_argument", message: /^leaseSeconds: must be a finite/ }),
  ]);
  deepEqual(await created, {});
  deepEqual(await session.transact(count), counted(1));
});
