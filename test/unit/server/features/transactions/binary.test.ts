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
import { jsonOfBody, shape } from "./bodies.ts";

const create = (externalId: string, fields: object = {}) =>
  ({ op: "create", externalId, payload: { externalId }, ...fields }) as const;
const alone = (...operations: object[]) => ({ operations }) as Transaction;
const worker = { count: 100, leaseSeconds: 30, workerId: "w" };

async function start(t: TestContext) {
  const server = await createTestServer({ startAt: "2030-01-01T00:00:00Z" });
  t.after(server.close);
  await server.client.queues.declare("q", { eventLogSize: 100, requeueExpiredLeases: true });
  const link = testServerEffects().get(server.url)?.testServer as TestServerLink;
  const hooks = { requests: 0, afterResponse: (_body?: string | Uint8Array): void => undefined };
  const send: TestServerLink["send"] = async (request) => {
    hooks.requests++;
    const response = await link.send(request);
    hooks.afterResponse(request.body);
    return response;
  };
  const effects = { ...createClientEffects(), testServer: { ...link, send } };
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

test("half of many writes is in flight while the other's results are delivered, in order", async (t) => {
  const { binary, hooks } = await start(t);
  const half = 2 * constants.sessionOverlapWrites;
  const counts: unknown[] = [];
  const sent: number[] = [];
  hooks.afterResponse = (body) => {
    if (sent.push(JSON.parse(jsonOfBody(body)).transactions.length) === 2) throw new Error("reset");
  };
  let requestsAtFirstResult = 0;
  for (let i = 0; i < 2 * half; i++) {
    const call = binary.transact(alone({ op: "increment", key: "n", by: 1 }));
    void call.then(({ outputs }) => {
      requestsAtFirstResult ||= hooks.requests;
      counts.push(outputs?.[0]?.count);
    });
  }
  await binary.close();
  deepEqual([sent, requestsAtFirstResult], [[half, half, half], 2]);
  deepEqual(
    counts,
    Array.from({ length: 2 * half }, (_, i) => i + 1),
  );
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
