/** Time limits, aborts and inputs of the client's calls. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { z } from "zod";
import {
  buildClient,
  type ClientRuntime,
} from "../../../../../src/clients/typescript/build-client.ts";
import { readClientArguments } from "../../../../../src/clients/typescript/client-options.ts";
import { HttpSender } from "../../../../../src/clients/typescript/http/send.ts";
import * as sdk from "../../../../../src/clients/typescript/index.ts";
import { encodeOptions } from "../../../../../src/clients/typescript/producer/create-input.ts";
import { StreamProducer } from "../../../../../src/clients/typescript/producer/stream-producer.ts";
import type { TaskStream } from "../../../../../src/clients/typescript/producer/task-stream.ts";
import { runHandler } from "../../../../../src/testing/run-handler.ts";
import { closeServers, json, listen, taskBody, taskId } from "../http-server.ts";
import { ManualEffects } from "../manual-effects.ts";

afterEach(closeServers);

const nextIteration = () => new Promise(setImmediate);

/** Returns a producer whose frames wait for a retry forever, and the frames that it has abandoned. */
function stalledProducer() {
  const effects = new ManualEffects();
  const forgotten: unknown[] = [];
  const stream: TaskStream = {
    hasCapacity: true,
    lastError: "",
    encodeOptions: (queue, options, known) =>
      encodeOptions(queue, options, known, effects.clock, () => new Uint8Array(0)),
    send: (parts) => ({
      mayHaveHappened: false,
      refusal: null,
      unansweredSinceMs: Number.POSITIVE_INFINITY,
      forget: () => forgotten.push(parts),
    }),
    combine: (sendFrames) => sendFrames(),
    restart: () => undefined,
    close: async () => undefined,
  };
  const producer = new StreamProducer({ effects }, () => stream);
  const codeOf = (timeoutMs: number) =>
    producer.enqueueAs(String, "mail", 1, { timeoutMs }).catch((error) => error.code);
  return { effects, forgotten, producer, codeOf };
}

test("a call that expires while its frame is retried for another has an unknown outcome", async () => {
  const { effects, forgotten, codeOf } = stalledProducer();
  const [early, late] = [codeOf(1000), codeOf(5000)];
  await nextIteration();
  effects.advance(1000);
  assert.deepEqual([await early, forgotten.length], ["unknown_outcome", 0]);
  effects.advance(4000);
  assert.deepEqual([await late, forgotten.length], ["timeout", 1]);
});

test("the calls of a frame with nearly the same deadline time out together", async () => {
  const { effects, forgotten, codeOf } = stalledProducer();
  const codes = [codeOf(1000), codeOf(1002), codeOf(1050)];
  await nextIteration();
  effects.advance(1050);
  assert.deepEqual(await Promise.all(codes), ["timeout", "timeout", "timeout"]);
  assert.equal(forgotten.length, 1);
});

test("a call is not withdrawn while its frame is retried for another", async () => {
  const { effects, producer, codeOf } = stalledProducer();
  const plain = codeOf(1000);
  const items = [
    { queue: "mail", payload: 1 },
    { queue: "mail", payload: 2, idempotencyKey: "a" },
  ];
  const keyed = producer.enqueueBatch(items, { timeoutMs: 5000 }).catch(() => undefined);
  await nextIteration();
  producer.withdrawCalls();
  effects.advance(5000);
  assert.equal(await plain, "unknown_outcome");
  await keyed;
});

/** Returns a client whose server accepts every task, and the tasks that it has received. */
async function acceptingClient(options: sdk.ClientOptions = {}) {
  const received: Record<string, unknown>[] = [];
  const { url } = await listen((_, response, body) => {
    const { tasks } = body as { tasks: typeof received };
    received.push(...tasks);
    json(response, 200, { results: tasks.map(() => ({ task: taskBody })) });
  });
  return { client: sdk.createClient(url, { transport: "http", ...options }), received };
}

test("a time may be any Date, or an RFC 3339 string with an offset", async () => {
  const { client, received } = await acceptingClient();
  await client.tasks.enqueue("mail", {}, { runAt: new Date(1.7e9) });
  await client.tasks.enqueue("mail", {}, { runAt: "2026-01-31T10:00:00+02:00" });
  assert.deepEqual(
    received.map(({ runAt }) => runAt),
    ["1970-01-20T16:13:20.000Z", "2026-01-31T08:00:00.000Z"],
  );
  const local = "2026-01-31T10:00:00";
  await assert.rejects(client.tasks.enqueue("mail", {}, { runAt: local }), /runAt: must be/u);
  await assert.rejects(client.tasks.count({ from: local }), /from: must be/u);
});

test("a definition's fractional delay counts from each call", async () => {
  const effects = new ManualEffects();
  const { client, received } = await acceptingClient({ effects });
  const later = sdk.defineTask({ name: "mail", options: { delaySeconds: "1500ms" } });
  await client.tasks.enqueue(later);
  effects.advance(1000);
  await client.tasks.enqueue(later);
  const [first = 0, second = 0] = received.map(({ runAt }) => Date.parse(String(runAt)));
  assert.equal(second - first, 1000);
});

test("a signal stops a streamed enqueueMany, also if its reason is a QuorumQError", async () => {
  const { client, received } = await acceptingClient();
  const abort = new AbortController();
  function* tasks() {
    for (let i = 0; i < 10; i++) {
      if (i === 2) abort.abort(new sdk.QuorumQError("canceled", "the task was canceled"));
      yield { queue: "mail", payload: i };
    }
  }
  const outcomes = client.tasks.enqueueMany(tasks(), { abortSignal: abort.signal });
  await assert.rejects(async () => await outcomes, { code: "canceled" });
  await client.close();
  assert.equal(received.length, 2);
});

test("result() waits through an outage, and fails at its time limit", async () => {
  const effects = new ManualEffects();
  let isUp = false;
  const { url, seen } = await listen((_, response) => {
    const result = { taskId, state: "completed", result: 7, finishedAt: taskBody.updatedAt };
    if (isUp) json(response, 200, { task: { ...taskBody, state: "completed" }, result });
    else json(response, 503, { code: "no_leader", error: "no leader" });
  });
  const client = sdk.createClient(url, { effects, discover: false });
  const handle = client.tasks.handle("mail", taskId);
  const limited = handle.result({ timeoutMs: 1000 }).catch((error) => error.code);
  while (seen.length === 0) await nextIteration();
  effects.advance(1000);
  assert.equal(await limited, "timeout");

  let outcome: unknown;
  void handle.result().then(
    (value) => (outcome = value),
    (error) => (outcome = error),
  );
  await nextIteration();
  effects.advance(600_000);
  isUp = true;
  while (outcome === undefined) {
    await nextIteration();
    effects.advance(1);
  }
  assert.equal(outcome, 7);
});

test("a Date in a result needs no coercion", async () => {
  for (const result of [z.date(), z.coerce.date()]) {
    const task = sdk.defineTask({ name: "a", result, handler: () => new Date(0) });
    assert.deepEqual(await runHandler(task, {}), new Date(0));
  }
});

test("tls with an http URL rules out the fallback to HTTP", () => {
  const transportOf = (url: string) => readClientArguments(url, { tls: {} })[0]?.transport;
  assert.deepEqual(["http://a", "https://a"].map(transportOf), ["grpc", undefined]);
});

test("an https client follows a redirect to plaintext over TLS", async (t) => {
  const send: NonNullable<sdk.ClientEffects["testServer"]>["send"] = async ({ path }) => {
    const text = JSON.stringify({ nodes: [{ http: "http://b" }] });
    return { status: path === "/x" ? 307 : 200, headers: { location: "http://b/leader" }, text };
  };
  const effects = Object.assign(new ManualEffects(), { testServer: { send } as never });
  const request = { method: "GET", path: "/x", endMs: Number.POSITIVE_INFINITY } as const;
  for (const scheme of ["https", "http"]) {
    const sender = new HttpSender(effects, [`${scheme}://a`], "secret");
    const { mock } = t.mock.method(sender as unknown as { send(url: URL): unknown }, "send");
    await sender.attempt(`${scheme}://a`, request);
    const urls = mock.calls.map((call) => String(call.arguments[0]));
    assert.equal(urls.at(-1), `${scheme}://b/leader`);
    assert.ok(urls.every((url) => url.startsWith(`${scheme}:`)));
  }
});

test("a client follows a redirect after a restore has changed the id of its cluster", async () => {
  let clusterId = "before";
  const send: NonNullable<sdk.ClientEffects["testServer"]>["send"] = async ({ path }) => {
    const text = JSON.stringify({ clusterId, nodes: [{ http: "http://a" }, { http: "http://b" }] });
    return { status: path === "/x" ? 307 : 200, headers: { location: "http://b/leader" }, text };
  };
  const effects = Object.assign(new ManualEffects(), { testServer: { send } as never });
  const sender = new HttpSender(effects, ["http://a"], "", undefined, true);
  await sender.directory.refresh();
  clusterId = "after";
  effects.advance(10_000);
  const request = { method: "GET", path: "/x", endMs: Number.POSITIVE_INFINITY } as const;
  await sender.attempt("http://a", request);
  await nextIteration();
  const result = await sender.attempt("http://a", request);
  assert.equal(result.kind === "responded" && result.status, 200);
});

test("a worker that falls back to HTTP warns that prefetch has no effect", async () => {
  const { url } = await listen((_, response) => json(response, 401, {}));
  const warnings: string[] = [];
  const ignore = () => undefined;
  const warn = (_: object, text: string) => void warnings.push(text);
  const client = sdk.createClient(url, {
    logger: { debug: ignore, info: ignore, warn, error: ignore },
  });
  const options = { queues: ["mail"], handler: ignore, prefetch: 5, onError: ignore };
  await assert.rejects(client.createWorker(options).start(), { code: "unauthenticated" });
  assert.match(warnings.join(), /uses HTTP until it stops, and prefetch has no effect/u);
  await client.close();
});

test("a client retains an elector only while it runs", async () => {
  const stops: unknown[] = [];
  const runtime = {
    createGrpcFinder: () => async () => null,
    createLeaderElector: ({ lock }: sdk.LeaderElectorOptions) => ({
      start: async () => undefined,
      stop: async () => void stops.push(lock),
    }),
  } as unknown as ClientRuntime;
  const client = buildClient(runtime, "http://a", {}) as sdk.Client;
  for (const lock of ["stopped", "restarted"]) {
    const elector = client.elections.createLeaderElector({ lock });
    await elector.start();
    await Promise.all([elector.stop(), lock === "restarted" && elector.start()]);
  }
  await client.close();
  assert.deepEqual(stops, ["stopped", "restarted", "restarted"]);
});
