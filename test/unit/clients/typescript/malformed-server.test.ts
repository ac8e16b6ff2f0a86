/**
 * The SDK against a server that sends malformed or senseless messages. Each one must become a
 * reported error and a reconnect, or a failed attempt. An uncaught exception fails the test.
 */
import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import type { TestContext } from "node:test";
import { test } from "node:test";
import * as grpc from "@grpc/grpc-js";
import { Endpoints } from "../../../../src/clients/typescript/grpc/endpoints.ts";
import { createClient, type TaskHandler } from "../../../../src/clients/typescript/index.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";
import type { WorkerClientEvent } from "../../../../src/common/api/protobuf/events.ts";
import { producerService, workerService } from "../../../../src/common/api/protobuf/services.ts";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";

/** Encodes a field: a number as a varint, and anything else as the bytes of its parts. */
function field(number: number, ...parts: readonly (number | string | Buffer)[]): Buffer {
  const out = new ByteWriter();
  const [first] = parts;
  out.varint(number * 8 + (typeof first === "number" ? 0 : 2));
  if (typeof first === "number") out.varint(first);
  else out.sized(Buffer.concat(parts.map((part) => Buffer.from(part as string))));
  return out.finish();
}

const notUtf8 = Buffer.of(0xff);
const truncated = Buffer.of(0x0a, 0x05);
const idOf = (i: number) => `01890a5d-ac96-774b-bcce-00000000000${i}`;
const task = (i: number, ...more: Buffer[]) =>
  field(1, field(1, idOf(i)), field(20, 4096), ...more);
const taskBatch = (...tasks: Buffer[]) => field(8, ...tasks);
const helloAck = (...fields: Buffer[]) => field(1, field(20, "n1"), ...fields);

/** Starts a server whose streams the test reads and writes. `accept` completes a handshake. */
async function serve(t: TestContext) {
  const server = new grpc.Server();
  const streams = new EventEmitter();
  const opened = on(streams, "stream");
  const Stream = (call: grpc.ServerDuplexStream<unknown, Buffer>) =>
    streams.emit("stream", call, on(call, "data"));
  server.addService(workerService, { Stream });
  server.addService(producerService, { Stream });
  const port = await new Promise((resolve) =>
    server.bindAsync("127.0.0.1:0", grpc.ServerCredentials.createInsecure(), (_, p) => resolve(p)),
  );
  t.after(() => server.forceShutdown());
  async function accept(ack = helloAck()) {
    const [call, events] = (await opened.next()).value ?? [];
    const next = async (kind: string): Promise<WorkerClientEvent> => {
      const [event] = (await events.next()).value;
      return event.kind === kind ? event : next(kind);
    };
    await next("hello");
    call.on("end", () => call.end()).write(ack);
    return { next, write: (message: Buffer): void => call.write(message) };
  }
  // The reconnect backoff is random, and 0 makes it as short as possible.
  const real = createClientEffects();
  const effects = { ...real, random: { ...real.random, unit: () => 0 } };
  return { accept, connect: { grpc: `127.0.0.1:${port}`, effects } };
}

async function startWorker(t: TestContext, handler: TaskHandler = () => undefined) {
  const { accept, connect } = await serve(t);
  const reports = new EventEmitter();
  const errors = on(reports, "report");
  const onError = (error: Error) => reports.emit("report", error.message);
  const worker = createClient(connect).createWorker({ handler, onError });
  worker.start().catch(() => undefined);
  const nextError = async (): Promise<string> => (await errors.next()).value?.[0];
  return { accept, worker, nextError };
}

const unusable: Readonly<Record<string, Buffer>> = {
  "a truncated message": truncated,
  "a task without an id": taskBatch(field(1, field(20, 1))),
  "a lease token over 2^53": taskBatch(task(1, Buffer.of(0xa0, 1, ...Array(9).fill(0xff), 1))),
  "an empty batch of tasks": taskBatch(),
  "a result ack that is not UTF-8": field(9, field(1, field(1, notUtf8), field(2, 1))),
  "a result ack with a truncated leader": field(9, field(1, field(21, truncated))),
  "a message over the receive limit": field(99, Buffer.alloc(10 * 1024 * 1024)),
};

for (const [name, message] of Object.entries(unusable)) {
  test(`a worker reports ${name}, reconnects and continues`, async (t) => {
    const { accept, worker, nextError } = await startWorker(t);
    const first = await accept();
    await first.next("ready");
    first.write(message);
    assert.notEqual(await nextError(), "");
    const second = await accept();
    await second.next("ready");
    second.write(taskBatch(task(2)));
    await second.next("result_batch");
    second.write(field(9, field(1, field(1, idOf(2)), field(2, 1))));
    await worker.stop();
  });
}

const undecodable: Readonly<Record<string, Buffer>> = {
  "a queue name that is not UTF-8": field(2, notUtf8),
  "a truncated dependency result": field(50, truncated),
  "a truncated timestamp": field(12, Buffer.of(8)),
};

for (const [name, part] of Object.entries(undecodable)) {
  test(`a task with ${name} is nacked, and its neighbors run`, async (t) => {
    const started: string[] = [];
    const { accept, worker, nextError } = await startWorker(t, ({ id }) => void started.push(id));
    const { next, write } = await accept();
    await next("ready");
    write(taskBatch(task(1), task(2, part), task(3)));
    const nack = await next("nack");
    assert.ok("buffer" in nack && nack.buffer.includes(idOf(2)));
    assert.match(await nextError(), /cannot decode the task/u);
    await next("result_batch");
    assert.deepEqual(started, [idOf(1), idOf(3)]);
    write(field(9, ...[1, 3].map((i) => field(1, field(1, idOf(i)), field(2, 1)))));
    await worker.stop();
  });
}

async function startProducer(t: TestContext) {
  const { accept, connect } = await serve(t);
  const producer = createClient(connect);
  const lost = new EventEmitter();
  producer.on("disconnected", ({ error }) => lost.emit("lost", error.message));
  return { accept, producer, lost: once(lost, "lost"), created: producer.tasks.enqueue("mail", 1) };
}

const createAck = (...fields: Buffer[]) => field(4, field(1, field(1, 1), ...fields));
const goodAck = createAck(field(2, 1), field(3, idOf(1)));

test("a producer resends a frame whose rejection it cannot decode", async (t) => {
  const { accept, producer, lost, created } = await startProducer(t);
  for (const ack of [createAck(field(20, notUtf8)), goodAck]) {
    const { next, write } = await accept();
    await next("create_batch");
    write(ack);
  }
  assert.match((await lost)[0], /cannot process .*not UTF-8/u);
  assert.equal((await created).id, idOf(1));
  await producer.close();
});

test("a create whose id cannot be decoded has an unknown outcome", async (t) => {
  const { accept, producer, created } = await startProducer(t);
  const { next, write } = await accept();
  await next("create_batch");
  write(createAck(field(2, 1), field(3, notUtf8)));
  await assert.rejects(created, { code: "unknown_outcome" });
  await producer.close();
});

test("a producer leaves a node that announces an impossible number of shards", async (t) => {
  const { accept, producer, lost, created } = await startProducer(t);
  await accept(helloAck(field(21, 1e9)));
  assert.match((await lost)[0], /shards: 1000000000/u);
  const { next, write } = await accept();
  await next("create_batch");
  write(goodAck);
  await created;
  await producer.close();
});

test("an advertised address with an impossible port is never dialed", () => {
  const endpoints = new Endpoints(["a:1"], 0, { monotonicMs: () => 0 });
  endpoints.learn(["b:0", "b:99999"].map((grpcAddr) => ({ id: "n2", grpcAddr })));
  assert.equal(endpoints.count, 1);
});
