/**
 * A producer that gets more tasks than the server accepts: no task is lost, and memory stays
 * bounded.
 */
import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import {
  type Client,
  createClient,
  type EnqueueResult,
  QuorumQError,
  type UntypedTask,
} from "../../../../src/clients/typescript/index.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { FakeServer } from "./fake-server.ts";
import { openProducer } from "./stream-producer.ts";

let server: FakeServer;
let endpoints: string;
let producer: Client;

beforeEach(async () => {
  server = new FakeServer();
  endpoints = await server.listen();
  producer = createClient({ grpc: endpoints });
});

afterEach(async () => {
  server.holdAcks = false;
  server.reset();
  await producer.close();
  server.close();
});

function codeIs(code: string): (error: unknown) => boolean {
  return (error) => error instanceof QuorumQError && error.code === code;
}

function* items(count: number, read: number[] = []): Generator<UntypedTask> {
  for (let i = 0; i < count; i++) {
    read.push(i);
    yield { queue: "mail", payload: i };
  }
}

async function nextIteration(): Promise<void> {
  await new Promise(setImmediate);
}

function ids(outcomes: readonly EnqueueResult[]): string[] {
  return outcomes.map((outcome) => (outcome.kind === "created" ? outcome.handle.id : ""));
}

test("a stream's outcomes arrive in the order of its source, each task once", async () => {
  const outcomes: EnqueueResult[] = [];
  for await (const outcome of producer.tasks.enqueueMany(items(3_000))) outcomes.push(outcome);
  const payloads = ids(outcomes).map((id) => server.created.get(id));
  assert.deepEqual(
    payloads,
    Array.from({ length: 3_000 }, (_, i) => `mail ${i}`),
  );
  assert.equal(server.created.size, 3_000);
  assert.ok(server.frames.length < 300, "many tasks share a frame");
});

test("a stream reads its source no faster than the server accepts tasks", async () => {
  server.holdAcks = true;
  const read: number[] = [];
  const stream = producer.tasks.enqueueMany(items(100_000, read))[Symbol.asyncIterator]();
  const first = stream.next();
  await server.until(() => server.frames.length >= 2);
  for (let i = 0; i < 50; i++) await nextIteration();
  assert.equal(read.length, constants.clientStreamTasks);
  server.holdAcks = false;
  server.reset();
  assert.equal((await first).value?.kind, "created");
  await stream.return?.();
  assert.ok(
    read.length <= constants.clientStreamTasks + 1,
    "after the loop is left the stream reads no more",
  );
});

test("a stream of large tasks is bounded by their bytes", async () => {
  server.holdAcks = true;
  let read = 0;
  const payload = Buffer.alloc(512 * 1024);
  function* large(): Generator<UntypedTask> {
    for (;;) {
      read++;
      yield { queue: "mail", payload };
    }
  }
  const stream = producer.tasks.enqueueMany(large())[Symbol.asyncIterator]();
  const first = stream.next();
  await server.until(() => server.frames.length >= 8);
  for (let i = 0; i < 50; i++) await nextIteration();
  const most =
    constants.clientWaitingBytes / 2 + constants.clientWindowBytes + 2 * constants.clientFrameBytes;
  assert.ok(read * payload.length <= most, `${read} tasks`);
  server.holdAcks = false;
  server.reset();
  await first;
  await stream.return?.();
});

test("a slow source does not delay the outcomes of earlier tasks", async () => {
  let give = (): void => undefined;
  async function* slow(): AsyncGenerator<UntypedTask> {
    yield { queue: "mail", payload: 1 };
    await new Promise<void>((resolve) => {
      give = resolve;
    });
    yield { queue: "mail", payload: 2 };
  }
  const stream = producer.tasks.enqueueMany(slow())[Symbol.asyncIterator]();
  assert.equal((await stream.next()).value?.kind, "created");
  const second = stream.next();
  await nextIteration();
  give();
  assert.equal((await second).value?.kind, "created");
  assert.equal((await stream.next()).done, true);
});

test("a source that fails ends the stream after the outcomes of its tasks", async () => {
  function* failing(): Generator<UntypedTask> {
    yield { queue: "mail", payload: 1 };
    yield { queue: "no name!", payload: 2 };
    throw new Error("the source broke");
  }
  const codes: string[] = [];
  const reading = async (): Promise<void> => {
    for await (const outcome of producer.tasks.enqueueMany(failing())) {
      codes.push(outcome.kind === "rejected" ? outcome.error.code : outcome.kind);
    }
  };
  await assert.rejects(reading, /the source broke/u);
  assert.deepEqual(codes, ["created", "invalid_argument"]);
});

test("a stream closes its source when the loop exits, and ends when the producer is closed", async () => {
  let isReleased = false;
  function* held(): Generator<UntypedTask> {
    try {
      yield* items(10_000);
    } finally {
      isReleased = true;
    }
  }
  for await (const outcome of producer.tasks.enqueueMany(held())) {
    assert.equal(outcome.kind, "created");
    break;
  }
  assert.equal(isReleased, true);

  await producer.close();
  const late = producer.tasks.enqueueMany(items(10))[Symbol.asyncIterator]();
  await assert.rejects(late.next(), codeIs("closed"));
});

test("ready waits while the buffer is full, and every enqueued task is created", async () => {
  server.holdAcks = true;
  const inner = openProducer({ endpoints });
  await inner.ready();
  const payloads = new Array<Buffer>(80).fill(Buffer.alloc(1024 * 1024 - 100));
  const many = inner.enqueueBatch(payloads.map((payload) => ({ queue: "mail", payload })));
  let isReady = false;
  const ready = inner.ready().then(() => {
    isReady = true;
  });
  await server.until(() => server.frames.length >= 16);
  for (let i = 0; i < 20; i++) await nextIteration();
  assert.equal(isReady, false);
  server.holdAcks = false;
  server.reset();
  await ready;
  await inner.enqueue("mail", 1);
  assert.ok((await many).every(({ kind }) => kind === "created"));
  await inner.close();
});

test("close resolves when every call has finished, and rejects calls that wait for capacity", async () => {
  server.holdAcks = true;
  const inner = openProducer({ endpoints });
  const calls = [1, 2, 3].map((n) =>
    inner.enqueueBatch(
      new Array<Buffer>(40)
        .fill(Buffer.alloc(512 * 1024, n))
        .map((payload) => ({ queue: "mail", payload })),
    ),
  );
  const waiting = inner.ready();
  let isClosed = false;
  const closed = inner.close().then(() => {
    isClosed = true;
  });
  await assert.rejects(waiting, codeIs("closed"));
  await assert.rejects(inner.ready(), codeIs("closed"));
  await server.until(() => server.frames.length >= 2);
  await nextIteration();
  assert.equal(isClosed, false);
  server.holdAcks = false;
  server.reset();
  const outcomes = (await Promise.all(calls)).flat();
  assert.ok(outcomes.every(({ kind }) => kind === "created"));
  await closed;
  assert.equal(new Set(outcomes.map((one) => one.kind === "created" && one.id)).size, 120);
});

test("a producer reports its connections and the nodes", async () => {
  const reported: unknown[] = [];
  producer.on("connected", ({ nodeId }) => reported.push(nodeId));
  producer.on("disconnected", ({ error }) => reported.push(error.code));
  producer.on("cluster", ({ nodes }) => reported.push(nodes.map(({ id }) => id).join()));
  await producer.tasks.enqueue("mail", 1);
  server.sendNodes([{ id: "n1" }, { id: "n2" }]);
  while (reported.length < 3) await nextIteration();
  server.reset();
  await producer.tasks.enqueue("mail", 2);
  assert.deepEqual(reported, ["n1", "", "n1,n2", "draining", "n1", ""]);
});
