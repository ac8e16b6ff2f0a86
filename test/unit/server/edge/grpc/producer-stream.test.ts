/** A producer's stream on loopback, with a scripted router. */

import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import {
  encodeCreateRuns,
  encodeTaskFields,
} from "../../../../../src/common/api/protobuf/client-create-frame.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { formatTaskId } from "../../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { inheritedAttempts } from "../../../../../src/common/base/task/queue-settings.ts";
import { sha256OfToken } from "../../../../../src/server/auth/token-entries.ts";
import { encodeCreate, encodeCreateBatch } from "../../../common/api/protobuf/encoders.ts";
import {
  openProducer,
  producer,
  startServer,
  type TestServer,
  tokens,
  until,
  wire,
} from "./harness.ts";
import { framed, rawCall } from "./raw-http2.ts";

let on: TestServer;
const payload = Buffer.from("{}");
const leader = {
  shard: 0,
  term: 7,
  leaderId: "n2",
  leaderHttp: "http://n2:8080",
  leaderGrpc: "n2:9092",
};

beforeEach(async () => {
  on = await startServer();
});

afterEach(() => on.stop());

const other = { sha256: sha256OfToken("other"), subject: "other" };

function create(seq: number, queue = "mail"): Buffer {
  return encodeCreate({ seq, queue, payload }, null);
}

test("5.2-01 a first message that is not a Hello ends the stream with FAILED_PRECONDITION", async () => {
  const stream = openProducer(on).send(create(1));
  assert.equal((await stream.ended).code, 9);
  assert.equal(stream.events.length, 0);
});

test("5.2-01 a repeated Hello gets an error, and the stream stays open", async () => {
  const stream = await producer(on);
  stream.send(wire.encodeProducerHello({ token: "producer", followLeader: false }));
  const error = await stream.next();
  assert.ok(error.kind === "error");
  assert.equal(error.code, "FailedPrecondition");
  stream.send(create(5));
  const ack = await stream.next();
  assert.ok(ack.kind === "create_ack");
  assert.equal(ack.seqs[0], 5);
  stream.call.end();
  assert.equal((await stream.ended).code, 0);
});

test("a repeated Hello with a fresh token of the same permissions keeps the stream open", async () => {
  const [entry] = tokens();
  assert.ok(entry);
  const fresh = { ...entry, sha256: sha256OfToken("fresh") };
  on.authenticator.replace({ tokens: [entry, fresh, { ...fresh, ...other }] });
  const stream = await producer(on);
  stream.send(wire.encodeProducerHello({ token: "other", followLeader: false }));
  const rejection = await stream.next();
  assert.ok(rejection.kind === "error" && /different permissions/.test(rejection.message));
  stream.send(wire.encodeProducerHello({ token: "fresh", followLeader: false }));
  assert.equal((await stream.next()).kind, "hello_ack");
  on.authenticator.replace({ tokens: [fresh] });
  on.advance(30_000);
  stream.send(create(5));
  assert.equal((await stream.next()).kind, "create_ack");
  on.authenticator.replace({ tokens: [entry] });
  on.advance(30_000);
  assert.equal((await stream.ended).code, 16);
});

test("messages after a Hello wait until its token is verified", async () => {
  let checked = (): void => undefined;
  const check = new Promise<void>((resolve) => {
    checked = resolve;
  });
  let isRequested = false;
  Object.assign(on.authenticator, {
    prepare: () => {
      if (isRequested) return null;
      isRequested = true;
      return check;
    },
  });
  const stream = openProducer(on);
  stream.send(wire.encodeProducerHello({ token: "producer", followLeader: false }));
  for (const seq of [1, 2, 3]) stream.send(create(seq));
  stream.call.end();
  await until(() => isRequested, "the token is being checked");
  assert.equal(on.router.created.length, 0);
  checked();
  assert.equal((await stream.ended).code, 0);
  assert.equal(on.router.created.length, 3);
});

test("a client over its rate is throttled, not rejected", async () => {
  const waits = [60, 0, 0];
  const rated = await startServer({
    appliesTo: () => true,
    count: () => waits.shift() ?? 0,
  });
  const stream = await producer(rated);
  const startMs = performance.now();
  for (const seq of [1, 2, 3]) {
    stream.send(create(seq));
    assert.equal((await stream.next()).kind, "create_ack");
  }
  assert.ok(performance.now() - startMs >= 55);
  stream.cancel();
  await rated.stop();
});

test("5.2-01 a stream without a Hello ends after five seconds, and not before", async () => {
  const silent = openProducer(on);
  // This later call uses its own connection. Once it is served, the first call has been served too.
  (await producer(on)).cancel();
  on.advance(4_000);
  (await producer(on)).cancel();
  assert.equal(silent.isEnded, false);
  on.advance(2_000);
  assert.equal((await silent.ended).code, 4);
});

test("5.2-02 a missing token, an unknown one and a worker's one get different errors", async () => {
  for (const [token, code] of [
    ["", 16],
    ["nobody", 16],
    ["worker", 7],
  ] as const) {
    const stream = openProducer(on);
    stream.send(wire.encodeProducerHello({ token, followLeader: false }));
    assert.equal((await stream.ended).code, code, `token "${token}"`);
    assert.equal(stream.events.length, 0, "nothing precedes HelloAck");
  }
});

test("5.2-02 a revoked token ends its streams within 30 s", async () => {
  const stream = await producer(on);
  on.authenticator.replace({ tokens: [] });
  on.advance(29_000);
  assert.equal((await stream.ended).code, 16);
});

test("HelloAck contains tenant, subject, node, shards and nodes", async () => {
  const stream = openProducer(on);
  stream.send(wire.encodeProducerHello({ token: "producer", followLeader: false }));
  assert.deepEqual(JSON.parse(JSON.stringify(await stream.next())), {
    kind: "hello_ack",
    tenant: "acme",
    subject: "producer-subject",
    nodeId: "n1",
    maxPayloadBytes: 1024 * 1024,
    shards: 1,
    nodes: [{ id: "n1", grpcAddr: "127.0.0.1:1", httpAddr: "http://127.0.0.1:2", shardsLed: [0] }],
  });
  stream.cancel();
});

test("a create is acknowledged with its seq and id, in the order of the creates", async () => {
  const stream = await producer(on);
  for (const seq of [9, 3, 9]) stream.send(create(seq));
  for (const [i, seq] of [9, 3, 9].entries()) {
    const ack = await stream.next();
    assert.ok(ack.kind === "create_ack");
    assert.equal(ack.seqs[0], seq);
    assert.equal(ack.failures[0], undefined);
    assert.equal(ack.taskIds[0], formatTaskId(on.router.created[i]?.id as Buffer));
  }
  stream.cancel();
});

test("single creates of one iteration go to the router together, in order with batches", async () => {
  const batch = encodeCreateBatch([{ seq: 90, queue: "mail", payload }], null);
  const hello = wire.encodeProducerHello({ token: "producer", followLeader: false });
  const lone = Array.from({ length: 20 }, (_, i) => create(i + 1));
  const call = rawCall(on, wire.producer.Stream.path);
  // A single write, so that the server finds all messages in one chunk.
  call.stream.write(Buffer.concat([hello, ...lone, batch].map((message) => framed(message))));
  await until(() => on.router.created.length === 21, "all tasks are created");
  assert.deepEqual(
    on.router.createBatches.map((one) => one.count),
    [20, 1],
  );
  assert.equal(on.router.created.length, 21);
  call.close();
});

test("a batch is answered by one ack batch in its order", async () => {
  const stream = await producer(on);
  const tasks = [4, 2, 2].map((seq) => ({ seq, queue: "mail", payload }));
  stream.send(encodeCreateBatch(tasks, null));
  const acks = await stream.next();
  assert.ok(acks.kind === "create_ack_batch");
  assert.deepEqual([...acks.seqs], [4, 2, 2]);
  assert.equal(on.router.createBatches.length, 1);
  stream.cancel();
});

test("an empty batch is answered by an empty ack batch", async () => {
  const stream = await producer(on);
  stream.send(encodeCreateBatch([], null));
  const acks = await stream.next();
  assert.ok(acks.kind === "create_ack_batch");
  assert.equal(acks.count, 0);
  stream.cancel();
});

test("fields reach the router unchanged; values out of range are clamped", async () => {
  const stream = await producer(on);
  const runAtMs = Date.now() + 60_000;
  stream.send(
    encodeCreateBatch(
      [
        { seq: 1, queue: "a.b:c_d-E", payload: Buffer.from([0, 255]), priority: 7, maxAttempts: 3 },
        { seq: 2, queue: "mail", payload, priority: 99, maxAttempts: 5000, delaySeconds: 4 },
        {
          seq: 3,
          queue: "mail",
          payload: Buffer.alloc(0),
          runAtMs,
          delaySeconds: 4,
          idempotencyKey: "k",
          webhook: "https://h/x",
          traceParent: "00-1",
          traceState: "a=b",
        },
      ],
      null,
    ),
  );
  await stream.next();
  const plain = {
    delayMs: 0,
    runAtMs: 0,
    metadata: null,
    idempotencyKey: null,
    unique: null,
    runId: null,
  };
  assert.deepEqual(
    on.router.created.map((one) => one.task),
    [
      { ...plain, queue: "a.b:c_d-E", priority: 7, maxAttempts: 3 },
      { ...plain, queue: "mail", priority: 9, maxAttempts: 1000, delayMs: 4000 },
      {
        queue: "mail",
        priority: 0,
        maxAttempts: inheritedAttempts(5),
        delayMs: 0,
        runAtMs,
        metadata: encodeMetadata({
          webhook: "https://h/x",
          traceParent: "00-1",
          traceState: "a=b",
        }),
        idempotencyKey: "k",
        unique: null,
        runId: null,
      },
    ],
  );
  assert.deepEqual(on.router.created[0]?.payload, Buffer.from([0, 255]));
  assert.equal(String(on.router.created[2]?.payload), "null", "an empty payload is null");
  assert.equal(on.router.created[0]?.tenant, "acme");
  stream.cancel();
});

test("5.2-06 every rejected create gets its ack and the stream stays open", async () => {
  const stream = await producer(on);
  const rejected = [
    { queue: "no spaces", code: "invalid_argument", text: /^command: / },
    { queue: "", code: "invalid_argument", text: /^command: / },
    { queue: "x".repeat(129), code: "invalid_argument", text: /^command: / },
    { payload: Buffer.alloc(1024 * 1024 + 1), code: "payload_too_large", text: /^payload: / },
    { delaySeconds: 2_000_000_000, code: "invalid_argument", text: /^delay_seconds: / },
    { runAtMs: 9e12, code: "invalid_argument", text: /^run_at: / },
    { idempotencyKey: "é".repeat(129), code: "invalid_argument", text: /^idempotency_key: / },
    { webhook: "ftp://h", code: "invalid_argument", text: /^webhook: / },
    { traceParent: "a\nb", code: "invalid_argument", text: /^trace_parent: / },
    { traceState: "x".repeat(600), code: "invalid_argument", text: /^trace_state: / },
  ];
  for (const [i, { code, text, ...fields }] of rejected.entries()) {
    stream.send(encodeCreate({ seq: i + 1, queue: "mail", payload, ...fields }, null));
    const ack = await stream.next();
    assert.ok(ack.kind === "create_ack");
    assert.equal(ack.seqs[0], i + 1);
    assert.equal(ack.failures[0]?.code, code, JSON.stringify(fields).slice(0, 80));
    assert.match(String(ack.failures[0]?.message), text);
  }
  stream.send(create(99));
  const ack = await stream.next();
  assert.ok(ack.kind === "create_ack" && ack.failures[0] === undefined);
  assert.equal(on.router.created.length, 1);
  stream.cancel();
});

test("a run id goes to the router with its batch, and one of the wrong length fails the batch", async () => {
  const stream = await producer(on);
  const runId = Buffer.from("01890a5dac96774b8cceb302099a0001", "hex");
  const tasks = [1, 2].map((seq) => ({ seq, queue: "mail", payload }));
  stream.send(encodeCreateBatch(tasks, runId));
  await stream.next();
  stream.send(encodeCreate({ seq: 3, queue: "mail", payload }, runId));
  await stream.next();
  const id = runId.toString("hex");
  assert.deepEqual(on.router.createBatches, [
    { count: 2, runId: id },
    { count: 1, runId: id },
  ]);
  stream.send(encodeCreateBatch(tasks, runId.subarray(1)));
  const acks = await stream.next();
  assert.ok(acks.kind === "create_ack_batch");
  assert.deepEqual(
    acks.failures.map((failure) => failure?.code),
    ["invalid_argument", "invalid_argument"],
  );
  assert.equal(on.router.created.length, 3);
  stream.cancel();
});

test("5.2-03 for a shard with another leader the ack names the leader, and the stream stays open", async () => {
  const stream = await producer(on);
  on.router.failWith = new QueueError("not_leader", "n2 leads shard 0", { leader });
  stream.send(create(1));
  const ack = await stream.next();
  assert.ok(ack.kind === "create_ack");
  assert.deepEqual(ack.failures[0], {
    code: "not_leader",
    message: "ErrNotLeader: n2 leads shard 0",
    leader,
  });
  on.router.failWith = null;
  stream.send(create(2));
  assert.equal((await stream.next()).kind, "create_ack");
  stream.cancel();
});

test("5.2-03 a node that leads nothing ends the stream after its acks", async () => {
  const stream = await producer(on);
  on.router.isLeader = false;
  on.router.failWith = new QueueError("not_leader", "n2 leads shard 0", { leader });
  stream.send(create(1));
  assert.equal((await stream.next()).kind, "create_ack");
  const error = await stream.next();
  assert.ok(error.kind === "error");
  assert.deepEqual([error.code, error.leader], ["ErrNotLeader", leader]);
  const end = await stream.ended;
  assert.equal(end.code, 9);
  assert.match(end.details, /^ErrNotLeader/);
  assert.equal(end.details, error.message);
});

test("5.2-03 a client that follows the leader keeps its stream and is notified of changes", async () => {
  const stream = await producer(on, { followLeader: true });
  on.router.isLeader = false;
  on.router.failWith = new QueueError("not_leader", "n2 leads shard 0", { leader });
  stream.send(create(1));
  assert.equal((await stream.next()).kind, "create_ack");
  assert.equal((await stream.next()).kind, "error");
  const nodes = [{ id: "n2", grpcAddr: "n2:1", httpAddr: "http://n2", shardsLed: [0] }];
  on.setNodes(nodes);
  assert.deepEqual(JSON.parse(JSON.stringify(await stream.next())), { kind: "cluster", nodes });
  stream.cancel();
});

test("a client without follow_leader gets no event with a field number of 20 or more", async () => {
  const stream = await producer(on);
  on.setNodes([]);
  stream.send(create(1));
  assert.equal((await stream.next()).kind, "create_ack");
  stream.cancel();
});

test("5.2-05 a malformed message or an empty event ends the stream with INVALID_ARGUMENT", async () => {
  const broken = [
    Buffer.from([0x12, 200]),
    Buffer.from([0x9a, 6, 0]),
    Buffer.alloc(0),
    // A batch whose second task is truncated.
    Buffer.from([0x1a, 8, 0x0a, 3, 0x12, 1, 0x71, 0x0a, 1, 0x12]),
    // A queue name that is not UTF-8.
    Buffer.from([0x12, 3, 0x12, 1, 0xff]),
  ];
  for (const bytes of broken) {
    const stream = await producer(on);
    stream.send(bytes);
    assert.equal((await stream.ended).code, 3, bytes.toString("hex"));
  }
  assert.equal(on.router.created.length, 0);
});

test("5.2-05 creates before the invalid bytes are acknowledged first", async () => {
  const stream = await producer(on);
  stream.send(create(1)).send(Buffer.from([0x12, 200]));
  assert.equal((await stream.next()).kind, "create_ack");
  assert.equal((await stream.ended).code, 3);
});

test("5.2-07 a batch of a million tasks is rejected", async () => {
  const stream = await producer(on);
  const tasks = Buffer.alloc(5 * 1_000_000);
  for (let at = 0; at < tasks.length; at += 5) tasks.set([0x0a, 3, 0x12, 1, 0x71], at);
  stream.send(Buffer.concat([Buffer.from([0x1a, 0xc0, 0x96, 0xb1, 0x02]), tasks]));
  assert.equal((await stream.ended).code, 8);
});

test("5.2-14 a bug ends the stream with INTERNAL, and reveals only the request's id", async () => {
  const stream = await producer(on);
  on.router.bug = new TypeError("secret detail");
  stream.send(create(1));
  const end = await stream.ended;
  assert.equal(end.code, 13);
  assert.doesNotMatch(end.details, /secret/);
  assert.ok(on.logged.includes("stream failed"));
});

test("half-closing waits for outstanding acks, then ends with OK", async () => {
  const stream = await producer(on);
  on.router.hold = true;
  stream.send(create(1));
  stream.call.end();
  await until(() => on.router.heldAnswers === 1, "the router has the create");
  on.router.release();
  assert.equal((await stream.next()).kind, "create_ack");
  assert.equal((await stream.ended).code, 0);
});

test("drain: outstanding creates are answered, then the stream ends with UNAVAILABLE", async () => {
  const stream = await producer(on);
  on.router.hold = true;
  stream.send(create(1));
  await until(() => on.router.heldAnswers === 1, "the router has the create");
  const drained = on.server.drain();
  on.router.release();
  const events = [await stream.next(), await stream.next()];
  assert.deepEqual(events.map((event) => event.kind).sort(), ["create_ack", "error"]);
  assert.equal((await stream.ended).code, 14);
  await drained;
  const late = openProducer(on);
  late.send(wire.encodeProducerHello({ token: "producer", followLeader: false }));
  assert.equal((await late.ended).code, 14);
});

test("each task gets the id of its run, unless the batch is too large for runs", async () => {
  const stream = await producer(on);
  const fields = encodeTaskFields({ queue: "mail" });
  const runOf = (seq: number, count: number) => {
    const parts = [{ fields, payloads: new Array<Buffer>(count).fill(payload), from: 0, count }];
    return { parts, seq, runId: Buffer.alloc(16, seq) };
  };
  stream.send(encodeCreateRuns([runOf(1, 2), runOf(7, 1)]));
  const ack = await stream.next();
  assert.ok(ack.kind === "create_ack_batch");
  assert.deepEqual([...ack.seqs], [1, 2, 7]);
  stream.send(encodeCreateRuns([runOf(10, 256), runOf(300, 1)]));
  const tooMany = await stream.next();
  assert.ok(tooMany.kind === "create_ack_batch");
  assert.ok(tooMany.failures.every((failure) => failure?.code === "invalid_argument"));
  assert.deepEqual(
    on.router.created.map(({ task }) => task.runId?.[0]),
    [1, 1, 7],
  );
  stream.cancel();
});
