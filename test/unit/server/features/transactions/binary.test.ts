/** Binary requests and their grants, against a real node, and compared with JSON. */
import { deepEqual, equal, ok, rejects, throws } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HttpRequester } from "../../../../../src/clients/typescript/http/request.ts";
import type { Transaction } from "../../../../../src/clients/typescript/http/types/transactions.ts";
import {
  createClientEffects,
  type TestServerLink,
  testServerEffects,
} from "../../../../../src/clients/typescript/system.ts";
import {
  binaryFormat,
  JsonDocument,
} from "../../../../../src/clients/typescript/transactions/binary-format.ts";
import { QueueSession } from "../../../../../src/clients/typescript/transactions/session.ts";
import { binaryMediaType } from "../../../../../src/common/api/binary/format.ts";
import { BinaryReader } from "../../../../../src/common/api/binary/reader.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { shape } from "./bodies.ts";

const create = (externalId: string, fields: object = {}) =>
  ({ op: "create", externalId, payload: { externalId }, ...fields }) as const;
const alone = (...operations: object[]) => ({ operations }) as Transaction;
const worker = { count: 100, leaseSeconds: 30, workerId: "w" };

type Sent = ReturnType<TestServerLink["send"]>;

async function start(t: TestContext) {
  const server = await createTestServer({ startAt: "2030-01-01T00:00:00Z" });
  t.after(server.close);
  await server.client.queues.declare("q", { eventLogSize: 100, requeueExpiredLeases: true });
  const link = testServerEffects().get(server.url)?.testServer as TestServerLink;
  /** `around` is called in place of each request, with its body and a function that sends it. */
  const hooks = { around: (_body: string | Uint8Array | undefined, send: () => Sent) => send() };
  const send: TestServerLink["send"] = (request) =>
    hooks.around(request.body, () => link.send(request));
  const real = createClientEffects();
  // Round trips take no time, so a session overlaps its requests whatever the machine.
  const clock = { wallMs: () => real.clock.wallMs(), monotonicMs: () => 0 };
  const effects = { ...real, clock, testServer: { ...link, send } };
  const http = new HttpRequester({ endpoints: server.url, effects });
  const post = (path: string, body: Uint8Array) =>
    fetch(`${server.url}/v1/${path}`, {
      method: "POST",
      headers: { "content-type": binaryMediaType },
      body,
    });
  const binary = new QueueSession(http, "q", undefined, binaryFormat);
  return { ...server, hooks, post, binary, json: new QueueSession(http, "q") };
}

test("both forms have the same results and errors, and claim the same tasks", async (t) => {
  const transactions = [
    alone(create("a", { rank: 2, priority: 3, tags: ["x"], attributes: { é: [1.5] } })),
    alone(create("b", { front: true, delaySeconds: "0s", maxAttempts: null, payload: null })),
    alone(create("c", { eventData: { n: 1 }, fairnessKey: "k", backoffSeconds: 0.25 })),
    alone(create("a")),
    alone(create("d", { finished: { state: "completed", result: null } })),
    alone({ op: "increment", key: "ключ", by: -3 }),
    { ...alone(), conditions: [{ atMost: { ready: 0 } }] },
    ...[
      { rank: -1 },
      { rank: "1" },
      { unknown: { a: [1] } },
      { attributes: [] },
      { eventData: 1 },
      { leaseToken: "1" },
      { externalId: "a b" },
      { webhook: "ftp://a" },
      { payload: "x".repeat(constants.payloadBytes) },
    ].map((fields) => alone(create("e", fields))),
  ];
  const run = async (form: "json" | "binary") => {
    const { [form]: session, client, advance } = await start(t);
    const results = await Promise.all(transactions.map((one) => session.transact(one)));
    await client.tasks.enqueue("q", "native");
    await session.claim({ ...worker, count: 1 });
    await advance(31);
    const { tasks } = await session.claim(worker);
    return { results, tasks: tasks.map(({ payload: _, error: __, ...task }) => task) };
  };
  const expected = await run("json");
  equal(expected.results.filter(({ code }) => code !== undefined).length, 11);
  deepEqual(
    expected.tasks.map((task) => task.expiredLeases),
    [1, undefined, undefined, undefined],
  );
  deepEqual(await run("binary"), expected);
});

test("only a payload is opaque, and no response embeds one that is not JSON", async (t) => {
  const { binary, json } = await start(t);
  const broken = new JsonDocument('{},"state":"x"');
  const finished = { state: "completed", result: broken };
  const neighbor = binary.transact(alone(create("a", { payload: broken })));
  const calls = [
    { attributes: broken },
    { eventData: broken },
    { finished },
    { key: "\ud800" },
  ].map((fields) => binary.transact(alone(create("b", fields))));
  await Promise.all(calls.map((call) => rejects(call, { code: "invalid_argument" })));
  deepEqual(await neighbor, {});
  const [task] = (await json.read({ tasks: [{ externalId: "a" }] })).tasks;
  deepEqual([task?.state, task?.payloadBase64], ["ready", btoa(broken.text)]);
});

test("a number that is not finite fails its call with its path", async (t) => {
  const { binary } = await start(t);
  const call = binary.transact(alone(create("a", { delaySeconds: Number.NaN })));
  await rejects(call, { code: "invalid_argument", field: "operations[0].delaySeconds" });
});

test("a damaged body is read or rejected, in steps of any size", () => {
  const part = binaryFormat.part(alone(create("a", { attributes: { a: [1] }, rank: 0.5 })));
  const request = { session: "s", sequence: 1, transactions: [part], claim: undefined };
  const body = Buffer.from(binaryFormat.request(request));
  const read = (bytes: Buffer, stepBytes: number) => {
    const reader = new BinaryReader(bytes, shape);
    for (;;) {
      const fields = reader.step(stepBytes);
      if (fields !== null) return fields;
    }
  };
  deepEqual(read(body, 1), read(body, body.length));
  for (let at = 0; at < body.length; at++) {
    throws(() => read(body.subarray(0, at), 7), { code: "invalid_argument" });
    for (const byte of [0, 3, 5, 6, 7, 127, 255]) {
      try {
        read(Buffer.from(body).fill(byte, at, at + 1), 7);
      } catch (error) {
        ok(error instanceof QueueError, `${error}`);
      }
    }
  }
  const nested = (depth: number): unknown => (depth === 0 ? 1 : [nested(depth - 1)]);
  const many = new Array(40).fill(new Array(1000).fill({}));
  for (const fields of [JSON.parse('{"__proto__":{}}'), { a: nested(9) }, { many }, { a: 2 ** 53 }])
    throws(() => read(Buffer.from(binaryFormat.part(fields)), 99), { code: "invalid_argument" });
});

test("over a socket, only the route for transactions accepts a binary body", async (t) => {
  const { post } = await start(t);
  const transactions = [alone(create("a", { payload: "x".repeat(100_000) }))];
  const body = binaryFormat.part({ transactions, claim: worker });
  const response = await post("queues/q/transactions", body);
  const { claim } = binaryFormat.response(new Uint8Array(await response.arrayBuffer()));
  equal(claim?.tasks[0]?.payloadText?.length, 100_002);
  equal((await post("queues/q/read", binaryFormat.part({}))).status, 415);
});

test("a repeated claim grants the tasks that it still holds", async (t) => {
  const { binary, post } = await start(t);
  await binary.transact(alone(create("a"), create("b")));
  const body = binaryFormat.part({ session: "s", sequence: 1, transactions: [], claim: worker });
  const claim = async () => {
    const bytes = await (await post("queues/q/transactions", body)).arrayBuffer();
    return binaryFormat.response(new Uint8Array(bytes)).claim?.tasks.map((one) => one.externalId);
  };
  deepEqual(await claim(), ["a", "b"]);
  await binary.transact(alone({ op: "release", externalId: "a", workerId: "w" }));
  deepEqual(await claim(), ["b"]);
});

const half = constants.sessionOverlapWrites + 1;
const increment = alone({ op: "increment", key: "n", by: 1 });
const forbidden = { status: 403, headers: {}, text: "{}" };
const reset = () => Promise.reject(new Error("reset"));
const numbers = (length: number, from = 1) => Array.from({ length }, (_, i) => from + i);

/** @param secondHasRun - resolves when the server has responded to the second half */
type Fault = (send: () => Sent, secondHasRun: Promise<void>) => Sent;
const afterSecond: Fault = (send, secondHasRun) => secondHasRun.then(send);
const lostAfterSecond: Fault = (send, secondHasRun) => send().then(() => secondHasRun.then(reset));

/**
 * Submits two halves of increments, the first with a claim. The faults apply to each half's attempts.
 * @returns the counts or error codes in the order of their delivery, and the attempts of the second half
 */
async function sendHalves(
  t: TestContext,
  form: "json" | "binary",
  faults: { first?: Fault[]; second?: Fault[]; opening?: Transaction },
) {
  const { [form]: session, hooks } = await start(t);
  await session.transact(alone(create("a"), create("b")));
  const { first = [], second = [], opening = increment } = faults;
  const attempts: string[] = [];
  let onSecond = (): void => undefined;
  const secondHasRun = new Promise<void>((resolve) => {
    onSecond = resolve;
  });
  let firstHasRun: Promise<unknown> = Promise.resolve();
  hooks.around = (body, send) => {
    const text = typeof body === "string" ? body : Buffer.from(body ?? []).toString("latin1");
    if (!text.includes("second")) {
      const run = () => {
        const sent = send();
        firstHasRun = sent;
        return sent;
      };
      return first.shift()?.(run, secondHasRun) ?? run();
    }
    attempts.push(text.includes("follows") ? "follows" : "alone");
    const run = () => firstHasRun.then(send).finally(onSecond);
    return second.shift()?.(run, secondHasRun) ?? run();
  };
  const outcomes: unknown[] = [];
  const note = (call: Promise<unknown>) =>
    call.then(
      (outcome) => outcomes.push(outcome),
      (error) => outcomes.push(error.code),
    );
  const count = (one: Transaction) =>
    void note(session.transact(one).then(({ outputs }) => outputs?.[0]?.count));
  count(opening);
  const claiming = session.claim({ ...worker, count: 1 }).catch(() => null);
  for (let i = 2; i < half; i++) count(increment);
  const marked = { ...increment, conditions: [{ key: "second", revision: 0 }] };
  for (let i = 0; i < half; i++) count(marked);
  await session.close();
  const claimed = (await claiming)?.tasks.map(({ externalId }) => externalId);
  return { outcomes, claimed, attempts };
}

for (const form of ["binary", "json"] as const) {
  const complete = { outcomes: numbers(2 * half - 1), claimed: ["a"] };

  test(`${form}: a request is repeated with its results after the next one has run`, async (t) => {
    const sent = await sendHalves(t, form, { first: [lostAfterSecond] });
    deepEqual(sent, { ...complete, attempts: ["follows"] });
  });

  test(`${form}: a request that overtakes the one that it follows is sent again`, async (t) => {
    const sent = await sendHalves(t, form, { first: [afterSecond] });
    deepEqual(sent, { ...complete, attempts: ["follows", "alone"] });
  });
}

test("a request runs after the one that it follows has failed", async (t) => {
  const { outcomes } = await sendHalves(t, "binary", { first: [async () => forbidden] });
  deepEqual(outcomes, [...new Array(half - 1).fill("permission_denied"), ...numbers(half)]);
});

test("a request runs after all parts of a bisected one", async (t) => {
  const opening = alone(create("c", { attributes: new JsonDocument("{") }));
  const { outcomes, claimed } = await sendHalves(t, "binary", { opening });
  deepEqual([outcomes, claimed], [["invalid_argument", ...numbers(2 * half - 2)], ["a"]]);
});

test("a request that was early stays in doubt if another attempt had no response", async (t) => {
  const second: Fault[] = [reset, (send) => send(), async () => forbidden];
  const { outcomes } = await sendHalves(t, "binary", { first: [afterSecond], second });
  deepEqual(outcomes, [...numbers(half - 1), ...new Array(half).fill("unknown_outcome")]);
});

test("a request follows only a complete one, to which nothing is added afterward", async (t) => {
  const { post } = await start(t);
  const send = async (sequence: number, fields: object) => {
    const body = binaryFormat.part({
      session: "s",
      sequence,
      transactions: [increment],
      ...fields,
    });
    const response = await post("queues/q/transactions", body);
    if (!response.ok) return ((await response.json()) as { code: string }).code;
    const { isEarly, results } = binaryFormat.response(
      new Uint8Array(await response.arrayBuffer()),
    );
    return isEarly ? "early" : results[0]?.outputs?.[0]?.count;
  };
  const follows = { sequence: 1, calls: 1 };
  equal(await send(2, { follows, transactions: [], claim: worker }), "early");
  equal(await send(1, {}), 1);
  equal(await send(2, { follows: { ...follows, calls: 2 }, claim: worker }), "early");
  deepEqual([await send(2, { follows }), await send(1, {})], [2, 1]);
  const additions = [
    { transactions: [increment, increment] },
    { claim: worker },
    { transactions: [] },
  ];
  for (const fields of additions) equal(await send(1, fields), "precondition_failed");
  equal(await send(1, { follows }), "invalid_argument");
  deepEqual([await send(2, { follows }), await send(3, {})], [2, 3]);
  equal(await send(2, {}), "precondition_failed");
});

test("tasks that share a block keep their own external ids, which copies do not get", async (t) => {
  const { binary, client } = await start(t);
  await client.queues.set("q", { singleShard: true, eventLogSize: 100, copyTo: ["copies"] });
  await binary.transact(alone(create("a"), create("b"), create("c")));
  await binary.transact(alone({ op: "remove", externalId: "b" }, create("b")));
  const listed: unknown[] = [];
  for await (const task of client.queues.listTasks("q", { section: "ready", view: "ids" }))
    listed.push(task.externalId);
  for await (const task of client.tasks.list({ queue: "copies" })) listed.push(task.externalId);
  deepEqual(listed, ["a", "c", "b", ...new Array(4).fill(undefined)]);
});

test("a transaction is rejected if its new tasks could outgrow their block", async (t) => {
  const settings = { limits: { payloadBytes: constants.payloadBytesMax, bodyBytes: 2 ** 24 } };
  const { client, close } = await createTestServer({ settings });
  t.after(close);
  const payload = "x".repeat(constants.blockBytes / 2);
  const updates = ["a", "b"].map((externalId) => ({ op: "update", externalId, payload }));
  const session = client.queues.openSession("q", {});
  const { code, operation } = await session.transact(alone(create("a"), create("b"), ...updates));
  deepEqual([code, operation], ["payload_too_large", 3]);
});
