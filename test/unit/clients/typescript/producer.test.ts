import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import { status } from "@grpc/grpc-js";
import {
  type Client,
  type ClientOptions,
  createClient,
  QuorumQError,
} from "../../../../src/clients/typescript/index.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { shardOfTaskId } from "../../../../src/common/base/task/id.ts";
import { FakeServer } from "./fake-server.ts";
import { ManualEffects } from "./manual-effects.ts";
import { openProducer } from "./stream-producer.ts";

let server: FakeServer;
let endpoint: string;
let effects: ManualEffects;
const producers: Client[] = [];

beforeEach(async () => {
  server = new FakeServer();
  endpoint = await server.listen();
  effects = new ManualEffects();
});

afterEach(async () => {
  server.holdAcks = false;
  await Promise.all(producers.splice(0).map((producer) => producer.close()));
  server.close();
});

function connect(
  options: ClientOptions = {},
  endpoints: string | string[] = endpoint,
  manual?: ManualEffects,
): Client {
  const world = manual === undefined ? {} : { effects: manual };
  const producer = createClient({ grpc: endpoints, token: "secret", ...world, ...options });
  producers.push(producer);
  return producer;
}

function codeIs(code: string): (error: unknown) => boolean {
  return (error) => error instanceof QuorumQError && error.code === code;
}

function bodies(): string[][] {
  return server.frames.map((frame) => frame.tasks.map((task) => task.payload.toString()));
}

test("a task's payload arrives as JSON, bytes arrive unchanged", async () => {
  const producer = connect();
  const { id, duplicate } = await producer.tasks.enqueue("mail", { to: "a" }, { priority: 3 });
  await producer.tasks.enqueue("mail", Buffer.from([0, 255]));
  assert.equal(server.created.get(id), 'mail {"to":"a"}');
  assert.equal(duplicate, false);
  assert.equal(server.frames[0]?.tasks[0]?.priority, 3);
  assert.deepEqual(server.frames[1]?.tasks[0]?.payload, Buffer.from([0, 255]));
});

test("options that are null count as absent", async () => {
  const unset = { priority: null, runAt: null, idempotencyKey: null, tags: null, timeoutMs: null };
  const producer = connect({ timeoutMs: null } as object);
  await producer.tasks.enqueue("mail", 1, unset as object);
  await producer.tasks.enqueueMany([{ queue: "mail", payload: 2, ...(unset as object) }]);
  assert.deepEqual(bodies(), [["1"], ["2"]]);
});

test("a rejected resend does not deny that the first attempt may have succeeded", async () => {
  server.holdAcks = true;
  const failed = assert.rejects(connect().tasks.enqueue("mail", 1), codeIs("unknown_outcome"));
  await server.until(() => server.frames.length === 1);
  server.holdAcks = false;
  server.rejectCreates = "insufficient_storage";
  server.reset();
  await failed;
});

test("a rejected reconnection does not deny that a sent task may exist", async () => {
  server.holdAcks = true;
  const failed = assert.rejects(connect().tasks.enqueue("mail", 1), codeIs("unknown_outcome"));
  await server.until(() => server.frames.length === 1);
  server.rejectHello = { code: 3, details: "malformed message" };
  server.reset();
  await failed;
});

test("hello carries the token and asks to follow the leader", async () => {
  await connect().tasks.enqueue("mail", 1);
  assert.equal(server.hellos[0].token, "secret");
  assert.equal(server.hellos[0].follow_leader, true);
});

test("calls in one event-loop iteration share one frame with a run id, in order", async () => {
  const producer = connect();
  const calls = Array.from({ length: 100 }, (_, i) => producer.tasks.enqueue("mail", i));
  const ids = (await Promise.all(calls)).map((task) => task.id);
  assert.deepEqual(bodies(), [Array.from({ length: 100 }, (_, i) => String(i))]);
  assert.equal(server.frames[0]?.run_id.length, 16);
  assert.equal(new Set(ids).size, 100);
});

test("a frame has at most 256 tasks, of one queue and priority, each with its own run id", async () => {
  const producer = connect();
  await Promise.all([
    producer.tasks.enqueueMany(
      Array.from({ length: 300 }, (_, i) => i).map((payload) => ({ queue: "a", payload })),
    ),
    producer.tasks.enqueueMany([1, 2].map((payload) => ({ queue: "b", payload }))),
    producer.tasks.enqueue("a", "high", { priority: 9 }),
  ]);
  const sizes = server.frames.map((frame) => frame.tasks.length).sort((x, y) => x - y);
  assert.deepEqual(sizes, [1, 2, 44, 256]);
  for (const frame of server.frames) {
    const [first] = frame.tasks;
    assert.ok(frame.tasks.every((task) => task.command === first?.command));
    assert.ok(frame.tasks.every((task) => task.priority === first?.priority));
  }
  const runs = new Set(server.frames.map((frame) => frame.run_id.subarray(0, 14).toString("hex")));
  assert.equal(runs.size, 4);
});

test("tasks with keys are sent without a run id, the others of the batch with one", async () => {
  const producer = connect();
  const outcomes = await producer.tasks.enqueueMany([
    { queue: "a", payload: 1, idempotencyKey: "k1" },
    { queue: "a", payload: 2 },
    { queue: "b", payload: 3, idempotencyKey: "k2" },
    { queue: "a", payload: 4 },
  ]);
  assert.deepEqual(bodies(), [
    ["1", "3"],
    ["2", "4"],
  ]);
  assert.deepEqual(
    server.frames.map((frame) => frame.run_id.length),
    [0, 16],
  );
  const contents = outcomes.map((o) => o.kind === "created" && server.created.get(o.handle.id));
  assert.deepEqual(contents, ["a 1", "a 2", "b 3", "a 4"]);
});

test("a repeated key returns the first task as a duplicate", async () => {
  const producer = connect();
  const first = await producer.tasks.enqueue("a", 1, { idempotencyKey: "k" });
  const second = await producer.tasks.enqueue("a", 1, { idempotencyKey: "k" });
  assert.deepEqual([second.id, second.duplicate], [first.id, true]);
  await assert.rejects(
    producer.tasks.enqueue("a", 2, { idempotencyKey: "k" }),
    codeIs("idempotency_conflict"),
  );
});

test("unacknowledged frames are sent again with the same run id after a reset", async () => {
  server.shards = 8;
  const producer = connect();
  await producer.tasks.enqueue("mail", "warm");
  server.holdAcks = true;
  const call = producer.tasks.enqueueMany(
    ["x", "y"].map((payload) => ({ queue: "mail", payload })),
  );
  await server.until(() => server.frames.length === 2);
  server.holdAcks = false;
  server.reset();
  const outcomes = await call;
  assert.equal(server.frames.length, 3);
  assert.deepEqual(server.frames[2], server.frames[1]);
  assert.equal(server.created.size, 3);
  assert.deepEqual(
    outcomes.map((o) => o.kind === "created" && o.handle.duplicate),
    [false, false],
  );
});

test("run ids hash to a shard that the node leads", async () => {
  server.shards = 8;
  server.nodes = [{ id: "n1", grpc_addr: endpoint, http_addr: "", shards_led: [2, 5] }];
  const producer = connect();
  for (let i = 0; i < 4; i++) await producer.tasks.enqueue("mail", i);
  const shards = server.frames.map((frame) => shardOfTaskId(frame.run_id, 0, 8));
  assert.deepEqual(shards, [2, 5, 2, 5]);
});

test("while the window is full, calls wait and then share a frame", async () => {
  server.holdAcks = true;
  const producer = openProducer({ endpoints: endpoint, window: 1 });
  const first = producer.enqueue("mail", 0);
  await server.until(() => server.frames.length === 1);
  const rest: Promise<unknown>[] = [];
  for (let i = 1; i <= 5; i++) {
    rest.push(producer.enqueue("mail", i));
    await new Promise(setImmediate);
  }
  assert.equal(server.frames.length, 1);
  server.holdAcks = false;
  server.reset();
  await Promise.all([first, ...rest]);
  await producer.close();
  assert.deepEqual(bodies().slice(1), [["0"], ["1", "2", "3", "4", "5"]]);
});

test("a call beyond the buffer's limit fails with overloaded, the earlier ones succeed", async () => {
  server.isDeaf = true;
  const producer = connect({ timeoutMs: 300 });
  const payloads = new Array<Buffer>(100).fill(Buffer.alloc(1024 * 1024));
  const first = producer.tasks.enqueueMany(payloads.map((payload) => ({ queue: "mail", payload })));
  const second = producer.tasks.enqueue("mail", 1);
  await assert.rejects(second, codeIs("overloaded"));
  await assert.rejects(first, codeIs("timeout"));
});

test("a rejected task of a batch does not affect the other tasks of its call", async () => {
  const producer = connect();
  const big = Buffer.alloc(9 * 1024 * 1024);
  const [small, large] = await producer.tasks.enqueueMany(
    ["a", big].map((payload) => ({ queue: "mail", payload })),
  );
  assert.equal(small?.kind, "created");
  assert.ok(large?.kind === "rejected" && large.error.code === "payload_too_large");
});

test("a permanent error rejects the call with its code", async () => {
  server.rejectCreates = "permission_denied";
  await assert.rejects(connect().tasks.enqueue("mail", 1), codeIs("permission_denied"));
  assert.equal(server.frames.length, 1);
});

test("after a retryable error the same frame is sent again", async () => {
  server.rejectCreates = "no_leader";
  const call = connect().tasks.enqueue("mail", 1);
  await server.until(() => server.frames.length === 2);
  server.rejectCreates = null;
  await call;
  assert.deepEqual(server.frames[2], server.frames[1]);
  assert.deepEqual(server.frames[1], server.frames[0]);
});

test("a call that was rejected until its deadline had no effect and fails with timeout", async () => {
  server.rejectCreates = "no_leader";
  const call = connect({ timeoutMs: 50 }, endpoint, effects).tasks.enqueue("mail", 1);
  await server.until(() => server.frames.length === 1);
  // Three timers: the deadline, the outage monitor, and the backoff after the error.
  while (effects.pending < 3) await new Promise(setImmediate);
  effects.advance(50);
  await assert.rejects(call, (error) => {
    assert.ok(codeIs("timeout")(error));
    return error instanceof QuorumQError && codeIs("no_leader")(error.cause);
  });
});

test("a call that was sent and got no response fails with unknown_outcome", async () => {
  server.holdAcks = true;
  const call = connect({}, endpoint, effects).tasks.enqueue("mail", 1);
  await server.until(() => server.frames.length === 1);
  effects.advance(29_999);
  assert.equal(server.producers.size, 1);
  effects.advance(1);
  await assert.rejects(call, codeIs("unknown_outcome"));
});

test("a stream without an ack for a call's whole timeout is closed", async () => {
  server.holdAcks = true;
  const producer = connect({}, endpoint, effects);
  const lost = producer.tasks.enqueue("mail", "lost");
  await server.until(() => server.frames.length === 1);
  const patient = producer.tasks.enqueue("mail", "patient", { timeoutMs: 60_000 });
  await server.until(() => server.frames.length === 2);
  effects.advance(30_000);
  await assert.rejects(lost, codeIs("unknown_outcome"));
  server.holdAcks = false;
  effects.advance(1_000);
  await patient;
  assert.deepEqual(bodies(), [['"lost"'], ['"patient"'], ['"patient"']]);
});

test("a call that was never sent fails with timeout", async () => {
  server.close();
  await assert.rejects(connect({ timeoutMs: 200 }).tasks.enqueue("mail", 1), codeIs("timeout"));
});

test("an invalid token fails every call at once", async () => {
  server.rejectHello = { code: status.UNAUTHENTICATED, details: "unknown token" };
  const producer = connect();
  const calls = [producer.tasks.enqueue("a", 1), producer.tasks.enqueue("b", 1)];
  for (const call of calls) await assert.rejects(call, codeIs("unauthenticated"));
  server.rejectHello = null;
  await producer.tasks.enqueue("a", 1);
});

test("the next endpoint is tried when one does not respond", async () => {
  const dead = new FakeServer();
  const deadEndpoint = await dead.listen();
  dead.close();
  await connect({}, [deadEndpoint, endpoint, deadEndpoint]).tasks.enqueue("mail", 1);
  assert.equal(server.created.size, 1);
});

test("not_leader moves the frame to the leader, under the same run id", async () => {
  const leader = new FakeServer();
  const leaderEndpoint = await leader.listen();
  const nodes = [
    { id: "n1", grpc_addr: endpoint, http_addr: "", shards_led: [] },
    { id: "n2", grpc_addr: leaderEndpoint, http_addr: "", shards_led: [0] },
  ];
  server.nodes = nodes;
  server.rejectCreates = "not_leader";
  server.leaderHint = { shard: 0, leader_id: "n2", leader_grpc_addr: leaderEndpoint };
  await connect().tasks.enqueue("mail", 1);
  assert.equal(server.created.size, 0);
  assert.deepEqual(leader.frames[0]?.run_id, server.frames[0]?.run_id);
  await producers.splice(0)[0]?.close();
  leader.close();
});

test("a leader that is in no member list does not get the token", async () => {
  const outsider = new FakeServer();
  const outsiderEndpoint = await outsider.listen();
  server.rejectCreates = "not_leader";
  server.leaderHint = { shard: 0, leader_id: "x", leader_grpc_addr: outsiderEndpoint };
  const call = connect().tasks.enqueue("mail", 1);
  await server.until(() => server.hellos.length === 2);
  server.rejectCreates = null;
  await call;
  assert.equal(outsider.hellos.length, 0);
  outsider.close();
});

test("close waits for running calls and rejects new ones", async () => {
  const producer = connect();
  const call = producer.tasks.enqueue("mail", 1);
  const closed = producer.close();
  // The client accepts calls until its workers have stopped, even if it has none.
  await new Promise(setImmediate);
  await assert.rejects(producer.tasks.enqueue("mail", 2), codeIs("closed"));
  await call;
  await closed;
  assert.equal(server.producers.size, 0);
});

test("values that the server would clamp are rejected before they are sent", async () => {
  const producer = connect();
  const wrong = [
    producer.tasks.enqueue("no spaces", 1),
    producer.tasks.enqueue("a", undefined),
    producer.tasks.enqueue("a", Symbol("a")),
    producer.tasks.enqueue("a", 1, { priority: 10 }),
    producer.tasks.enqueue("a", 1, { maxAttempts: 0 }),
    producer.tasks.enqueue("a", 1, { delaySeconds: -1 }),
    producer.tasks.enqueue("a", 1, { idempotencyKey: "" }),
  ];
  for (const call of wrong) await assert.rejects(call, codeIs("invalid_argument"));
  assert.equal(server.frames.length, 0);
});

test("a delay in whole seconds is timed by the server; a fractional one becomes a run time", async () => {
  const producer = connect();
  const before = Date.now();
  await producer.tasks.enqueue("a", 1, { delaySeconds: 5 });
  await producer.tasks.enqueue("a", 1, { delaySeconds: 0.5 });
  assert.equal(server.frames[0]?.tasks[0]?.delay_seconds, 5);
  const runAt = server.frames[1]?.tasks[0]?.run_at;
  const ms = (runAt?.seconds ?? 0) * 1000 + (runAt?.nanos ?? 0) / 1e6;
  assert.ok(ms >= before + 500 && ms <= Date.now() + 501);
});

test("arguments of the wrong type are rejected by name", async () => {
  const producer = connect();
  const errorResponse = (run: () => unknown) =>
    assert.rejects(async () => run(), codeIs("invalid_argument"));
  const wrong = { delay: 60_000 } as object;
  await assert.rejects(producer.tasks.enqueue("mail", 1, wrong), {
    message: "delay: unknown option; use delaySeconds",
  });
  await errorResponse(() => producer.tasks.enqueueMany([{ queue: "mail", payload: 1, ...wrong }]));
  const handler = () => undefined;
  await errorResponse(() =>
    createClient({ grpc: endpoint }).createWorker({ queues: ["mail"] } as never),
  );
  await errorResponse(() =>
    createClient({ grpc: endpoint }).createWorker({ handler, queues: "mail" } as never),
  );
  await errorResponse(() => createClient("mail" as never));
  await errorResponse(() => producer.tasks.enqueueMany({ queue: "mail", payload: 1 } as never));
  await errorResponse(() => producer.tasks.enqueue("mail", 1, { runAt: "2027-01-01" } as never));
  await errorResponse(() => producer.tasks.enqueue("mail", 1, { idempotencyKey: 7 } as never));
  await errorResponse(() => producer.tasks.enqueue("mail", 1, { timeoutMs: Number.NaN }));
  await errorResponse(() => producer.tasks.enqueue("mail", 1, { runAt: 1_800_000_000 }));
  await errorResponse(() => producer.tasks.enqueue(undefined as never, 1));
  assert.equal(server.frames.length, 0);
  const unset = { delaySeconds: 1, timeoutMs: 5_000, delay: undefined };
  await producer.tasks.enqueue("mail", 1, unset);
});

test("an unknown option is rejected, with a suggestion if there is one", async () => {
  const producer = connect();
  const enqueue = (options: object) => async () => producer.tasks.enqueue("mail", 1, options);
  const work = (options: object) => async () =>
    createClient({ grpc: endpoint }).createWorker({ handler: () => undefined, ...options });
  for (const [call, message] of [
    [enqueue({ colour: 1 }), "colour: unknown option"],
    [enqueue({ priorty: 1 }), "priorty: unknown option; did you mean priority?"],
    [enqueue({ max_attempts: 1 }), "max_attempts: unknown option; did you mean maxAttempts?"],
    [enqueue({ delaySeconds: 1, delay: 1000 }), "delay: unknown option; use delaySeconds"],
    [enqueue({ tz: "UTC" }), "tz: unknown option"],
    [work({ queue: "mail" }), "queue: unknown option; did you mean queues?"],
    [work({ timeLimitMs: 5 }), "timeLimitMs: unknown option; did you mean timeLimitSeconds?"],
    [work({ lockDuration: 5 }), "lockDuration: unknown option; use leaseSeconds"],
  ] as const) {
    await assert.rejects(call, { code: "invalid_argument", message });
  }
  assert.equal(server.frames.length, 0);
});

test("a unique task is resent with its run id", async () => {
  server.holdAcks = true;
  const created = connect().tasks.enqueue("mail", 1, { uniqueKey: "k" });
  await server.until(() => server.frames.length === 1);
  server.holdAcks = false;
  server.reset();
  await created;
  assert.equal(server.frames[0]?.run_id.length, 16);
  assert.deepEqual(server.frames.slice(1), [server.frames[0]]);
});

test("invalid unique options are rejected before anything is sent", async () => {
  for (const [options, message] of [
    [{ uniqueKey: "" }, /^uniqueKey: /],
    [{ uniqueKey: "é".repeat(129) }, /^uniqueKey: /],
    [{ uniqueFor: "waiting" }, /^uniqueKey: /],
    [{ uniqueKey: "k", onDuplicate: "replace" }, /^onDuplicate: /],
    [{ uniqueKey: "k", maxDelaySeconds: 1 }, /^maxDelaySeconds: /],
    [{ uniqueKey: "k", uniqueSeconds: 0 }, /^uniqueSeconds: /],
    [{ uniqueKey: "k", idempotencyKey: "k" }, /^idempotencyKey: /],
    [{ uniqueKey: "k", runAt: 0 }, /^runAt: /],
    [{ uniqueKey: "k", delaySeconds: -1 }, /^delaySeconds: /],
  ] as const) {
    await assert.rejects(connect().tasks.enqueue("mail", 1, options), {
      code: "invalid_argument",
      message,
    });
  }
});

/** Returns a connected producer, which can share messages. */
async function connectFirst(): Promise<Client> {
  const producer = connect();
  await producer.tasks.enqueue("mail", "first");
  server.frames.length = 0;
  server.created.clear();
  return producer;
}

test("tasks of different keys share a message, beyond the window of frames", async () => {
  const producer = await connectFirst();
  const calls = Array.from({ length: 300 }, (_, i) =>
    producer.tasks.enqueue("mail", i, { fairnessKey: `k${i % 150}` }),
  );
  for (const [i, { id }] of (await Promise.all(calls)).entries()) {
    assert.equal(server.created.get(id), `mail ${i}`);
  }
  assert.deepEqual(
    bodies().map(({ length }) => length),
    [256, 44],
  );
});

test("tasks of different keys share a run id if their keys have the same home shard", async () => {
  server.shards = 4;
  const producer = await connectFirst();
  const keys = Array.from({ length: 40 }, (_, i) => `${i}`);
  const tasks = await Promise.all(
    keys.map((fairnessKey) => producer.tasks.enqueue("q", 1, { fairnessKey })),
  );
  assert.equal(new Set(tasks.map(({ id }) => id.slice(0, -4))).size, 4);
});

test("keys that are enqueued while disconnected do not rely on the last number of shards", async () => {
  const producer = await connectFirst();
  const lost = new Promise((resolve) => producer.once("disconnected", resolve));
  server.shards = 4;
  server.reset();
  await lost;
  const keys = [..."abcdefgh"];
  const tasks = await Promise.all(
    keys.map((fairnessKey) => producer.tasks.enqueue("q", 1, { fairnessKey })),
  );
  assert.deepEqual(
    tasks.map(({ id }) => shardOfTaskId(Buffer.from(id.replaceAll("-", ""), "hex"), 0, 4)),
    keys.map((key) => homeShardOfKey(key, 4)),
  );
});

test("a shared message has the tasks of one shard", async () => {
  server.shards = 4;
  const producer = await connectFirst();
  await Promise.all(
    Array.from({ length: 40 }, (_, i) =>
      producer.tasks.enqueue(`q${i}`, i, { fairnessKey: `${i}` }),
    ),
  );
  const shards = server.frames.map(({ tasks }) => [
    ...new Set(tasks.map(({ starts_run }) => shardOfTaskId(starts_run, 0, 4))),
  ]);
  assert.deepEqual(shards.sort(), [[0], [1], [2], [3]]);
});

test("a lost shared message is resent as frames with the same ids", async () => {
  const producer = await connectFirst();
  server.holdAcks = true;
  const calls = Promise.all(["a", "b", "a"].map((queue, i) => producer.tasks.enqueue(queue, i)));
  await server.until(() => server.frames.length === 1);
  server.holdAcks = false;
  server.reset();
  const ids = (await calls).map(({ id }) => id);
  assert.deepEqual(bodies(), [["0", "2", "1"], ["0", "2"], ["1"]]);
  assert.deepEqual([...server.created.keys()].sort(), ids.sort());
});

test("a rejected frame of a shared message is retried alone, and delays no other", async () => {
  const producer = await connectFirst();
  server.rejectCreates = "overloaded";
  server.rejectedQueue = "a";
  const [a, b] = [producer.tasks.enqueue("a", 1), producer.tasks.enqueue("b", 2)];
  assert.equal(server.created.get((await b).id), "b 2");
  server.rejectCreates = null;
  assert.equal(server.created.get((await a).id), "a 1");
  assert.deepEqual(bodies().slice(0, 2), [["1", "2"], ["1"]]);
});

test("a call that times out does not take the acks of its shared message with it", async () => {
  const producer = await connectFirst();
  const hasty = producer.tasks.enqueue("a", 1, { timeoutMs: 0 }).catch(() => null);
  const patient = producer.tasks.enqueue("b", 2);
  assert.equal(server.created.get((await patient).id), "b 2");
  await hasty;
});
