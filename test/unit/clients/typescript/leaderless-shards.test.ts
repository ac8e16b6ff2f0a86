/** A node serves shard 0 while shard 1 has no leader. The queue `down` stands for the tasks of shard 1. */

import assert from "node:assert/strict";
import type { RequestListener } from "node:http";
import { afterEach, beforeEach, describe, test } from "node:test";
import { createClient } from "../../../../src/clients/typescript/index.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { FakeServer } from "./fake-server.ts";
import { closeServers, codeIs, json, listen, taskBody } from "./http-server.ts";
import { ManualEffects } from "./manual-effects.ts";
import { openProducer } from "./stream-producer.ts";

describe("over gRPC", () => {
  let server: FakeServer;
  let endpoint: string;
  let producer: ReturnType<typeof openProducer>;

  const enqueue = (queue: string, payload: unknown, options = {}) =>
    producer.enqueueAs((task) => task, queue, payload, options);
  const createdIn = (queue: string) =>
    [...server.created.values()].filter((content) => content.startsWith(queue));

  beforeEach(async () => {
    server = new FakeServer();
    endpoint = await server.listen();
    server.shards = 2;
    server.nodes = [{ id: "n1", grpc_addr: endpoint, shards_led: [0] }];
    [server.rejectCreates, server.rejectedQueue] = ["no_leader", "down"];
    producer = openProducer({ endpoints: endpoint, window: 1 });
    await enqueue("first", 0);
  });

  afterEach(async () => {
    await producer.close();
    server.close();
  });

  test("a call does not wait for the others in its frame, nor for the window, and is sent once", async () => {
    const waiting = enqueue("down", 1, { idempotencyKey: "a" });
    await enqueue("up", 2, { idempotencyKey: "b" });
    await enqueue("up", 3);
    server.rejectCreates = null;
    await waiting;
    const sent = server.frames.flatMap(({ tasks }) => tasks);
    assert.equal(sent.filter(({ command }) => command === "up").length, 2);
    assert.equal(server.hellos.length, 1);
  });

  test("a key keeps its order, and holds up no other key", async () => {
    const create = (queue: string, i: number) =>
      enqueue(queue, i, { fairnessKey: "k", idempotencyKey: `${queue}${i}` });
    const waiting = [create("down", 1)];
    await server.until(() => server.frames.length >= 3);
    waiting.push(create("down", 2), enqueue("down", 3, { fairnessKey: "k" }), create("down", 4));
    await create("up", 1);
    server.rejectCreates = null;
    await Promise.all(waiting);
    assert.deepEqual(createdIn("down"), ["down 1", "down 2", "down 3", "down 4"]);
  });

  test("each task of a call that times out has its own outcome", async () => {
    const items = ["up", "down", "up"].map((queue, i) => ({
      queue,
      payload: i,
      idempotencyKey: `k${i}`,
    }));
    const outcomes = await producer.enqueueBatch(items, { timeoutMs: 1_000 });
    assert.deepEqual(
      outcomes.map(({ kind }) => kind),
      ["created", "refused", "created"],
    );
  });

  test("a frame that may have taken effect keeps its run id, outside the window", async () => {
    server.holdAcks = true;
    const waiting = enqueue("down", 1);
    await server.until(() => server.frames.length === 2);
    server.holdAcks = false;
    server.reset();
    await enqueue("up", 2);
    server.rejectCreates = null;
    await waiting;
    const attempts = server.frames.filter(({ tasks }) => tasks[0]?.command === "down");
    assert.equal(new Set(attempts.map(({ run_id }) => run_id.toString("hex"))).size, 1);
  });

  test("a task that has timed out in a kept frame is not overtaken", async () => {
    const create = (fairnessKey: string, i: number, timeoutMs?: number) =>
      enqueue("down", i, { fairnessKey, idempotencyKey: `k${i}`, timeoutMs });
    server.holdAcks = true;
    const [first, other] = [create("k", 1, 500), create("other", 2)];
    const timedOut = assert.rejects(first, codeIs("unknown_outcome"));
    await server.until(() => server.frames.length === 2);
    server.holdAcks = false;
    server.reset();
    await timedOut;
    const later = create("k", 3);
    const seen = server.frames.length;
    await server.until(() => server.frames.length >= seen + 2);
    server.rejectCreates = null;
    await Promise.all([other, later]);
    const sent = server.frames.flatMap(({ tasks }) => tasks.map((one) => one.idempotency_key));
    assert.ok(sent.indexOf("k3") > sent.lastIndexOf("k1"), sent.join());
  });

  test("a worker's results do not wait for the backoff of one that has found no leader", async () => {
    const effects = new ManualEffects();
    const client = createClient({ grpc: endpoint, effects });
    server.rejectSettles.set("nack", "no_leader");
    let calls = 0;
    const handler = () => assert.ok(calls++ > 0, "the first task fails");
    await client.createWorker({ queues: ["mail"], handler }).start();
    server.addTask("mail", '"down"');
    await server.until(() => server.settlesOf("nack").length === 1);
    // The clock stands still, so the backoff never ends.
    server.addTask("mail", '"up"');
    await server.until(() => server.settlesOf("result_batch").length === 1);
    server.rejectSettles.clear();
    effects.advance(constants.clientBackoffMs);
    await server.until(() => server.settlesOf("nack").length === 2);
    await client.close();
  });
});

describe("over HTTP", () => {
  afterEach(closeServers);

  /** @param codeOf - returns the error code for the nth create, or null */
  async function serve(codeOf: (key: string, n: number) => string | null) {
    const keys: string[] = [];
    const nodes = [
      { reachable: true, shardsLed: [0] },
      { reachable: false, shardsLed: [1] },
    ];
    const { url, server } = await listen((request, response, body) => {
      if (request.method === "GET") return json(response, 200, { ready: 0, missingShards: [1] });
      const results = (body as { tasks: { idempotencyKey: string }[] }).tasks.map((task) => {
        const code = codeOf(task.idempotencyKey, keys.push(task.idempotencyKey));
        return code === null ? { task: taskBody } : { code, error: code };
      });
      json(response, 200, { results });
    }, nodes);
    return { url, server, keys };
  }

  test("a task without a key goes to a shard that has a leader", async () => {
    const { url, keys } = await serve((key) =>
      key.startsWith("quorumq-shard-0:") ? null : "no_leader",
    );
    const client = createClient(url, { transport: "http" });
    await client.tasks.enqueue("mail", 1);
    await client.tasks.enqueue("mail", 2);
    assert.equal(keys.length, 3);
  });

  test("a call does not wait for the search for leaders that another task of its batch starts", async () => {
    const { url, server, keys } = await serve((key) =>
      key === "down" && keys.length <= 3 ? "no_leader" : null,
    );
    const effects = new ManualEffects();
    const { tasks } = createClient(url, { transport: "http", effects });
    const create = (idempotencyKey: string) => tasks.enqueue("mail", 1, { idempotencyKey });
    await create("first");
    const [respond] = server.listeners("request") as [RequestListener];
    // The clock stands still, so neither the search nor a backoff ends.
    server.removeAllListeners("request").on("request", (request, response) => {
      if (request.method === "POST") respond(request, response);
    });
    const waiting = create("down");
    await create("up");
    await create("later");
    assert.deepEqual(keys, ["first", "down", "up", "later"]);
    effects.advance(constants.clientBackoffMs);
    await waiting;
  });

  test("a task that may exist keeps its key, and its outcome stays unknown", async () => {
    const { url, keys } = await serve((key, n) =>
      key === "up" ? null : n === 1 ? "unknown_outcome" : "no_leader",
    );
    const client = createClient(url, { transport: "http" });
    const doubtful = client.tasks.enqueue("mail", 1, { timeoutMs: 1_000 });
    await client.tasks.enqueue("mail", 2, { idempotencyKey: "up" });
    await assert.rejects(doubtful, codeIs("unknown_outcome"));
    assert.equal(new Set(keys).size, 2);
  });

  test("a task that has timed out in a kept frame is not overtaken", async () => {
    let [isExpired, repeats] = [false, 0];
    const { url, keys } = await serve((key, n) => {
      if (isExpired && key === "first") repeats++;
      return n <= 2 ? "unknown_outcome" : repeats < 2 ? "no_leader" : null;
    });
    const { tasks } = createClient(url, { transport: "http" });
    const create = (idempotencyKey: string, fairnessKey: string, timeoutMs = 30_000) =>
      tasks.enqueue("mail", 1, { idempotencyKey, fairnessKey, timeoutMs });
    const [first, other] = [create("first", "k", 500), create("other", "other")];
    await assert.rejects(first, codeIs("unknown_outcome"));
    isExpired = true;
    await Promise.all([other, create("later", "k")]);
    assert.ok(keys.indexOf("later") > keys.lastIndexOf("first"), keys.join());
  });

  test("a count that lacks a shard is returned only to a client that accepts it", async () => {
    const { url } = await serve(() => null);
    const strict = createClient(url, { transport: "http", timeoutMs: 500 });
    await assert.rejects(strict.queues.get("mail"), codeIs("timeout"));
    const reported: unknown[] = [];
    const client = createClient(url, { onMissingShards: (shards) => reported.push(shards) });
    assert.deepEqual((await client.queues.get("mail")).missingShards, [1]);
    assert.deepEqual(reported, [[1]]);
  });
});
