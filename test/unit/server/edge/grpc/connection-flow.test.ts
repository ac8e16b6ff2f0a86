/** Bad input 5.2-08 and 5.2-09, from many streams of one client. */

import assert from "node:assert/strict";
import { connect as connectHttp2 } from "node:http2";
import { afterEach, beforeEach, test } from "node:test";
import { encodeReady } from "../../../../../src/common/api/protobuf/ready-coder.ts";
import { encodeResultBatch } from "../../../../../src/common/api/protobuf/settle-coder.ts";
import { constants, KiB, MiB } from "../../../../../src/common/base/constants/index.ts";
import type { MessageAssembler } from "../../../../../src/server/edge/grpc/assembler.ts";
import { ConnectionFlow, NodeFlow } from "../../../../../src/server/edge/grpc/connection-flow.ts";
import { encodeCreate, encodeCreateBatch } from "../../../common/api/protobuf/encoders.ts";
import { producer, startServer, type TestServer, TestStream, until, wire } from "./harness.ts";
import { callOn, framed, type RawCall, readAll } from "./raw-http2.ts";

let on: TestServer;
beforeEach(async () => {
  on = await startServer();
});
afterEach(async () => {
  on.router.release();
  await on.stop();
});

const hello = framed(wire.encodeProducerHello({ token: "producer", followLeader: false }));

async function calls(count: number, path: string = wire.producer.Stream.path): Promise<RawCall[]> {
  const session = connectHttp2(`http://127.0.0.1:${on.port}`, { maxSessionMemory: 1000 });
  session.on("error", () => undefined);
  await new Promise((resolve) => session.once("remoteSettings", resolve));
  return Array.from({ length: count }, () => callOn(session, path));
}

function turns(count: number): Promise<void> {
  return new Promise((resolve) => {
    const next = (left: number): void => {
      if (left === 0) resolve();
      else setImmediate(() => next(left - 1));
    };
    next(count);
  });
}

test("a call with little data continues while its connection is full", () => {
  const connection = new ConnectionFlow(new NodeFlow(), null);
  const [greedy, modest] = [connection.call(), connection.call()];
  for (let i = 0; i < 5; i++) {
    greedy.addInFlight(1, 4 * MiB, 0);
    modest.addInFlight(1, 4 * KiB, 0);
  }
  assert.deepEqual([greedy.isFull, modest.isFull], [true, true]);
  modest.addInFlight(-4, -16 * KiB, 0);
  assert.deepEqual([greedy.isFull, modest.isFull], [true, false]);
  const other = new ConnectionFlow(new NodeFlow(), null).call();
  other.addInFlight(1, MiB, 0);
  assert.equal(other.isFull, false);
  greedy.end();
  modest.addInFlight(1, MiB, 0);
  assert.equal(modest.isFull, false);
  greedy.addInFlight(-5, -20 * MiB, 0);
  modest.end();
  assert.deepEqual([connection.inFlight.bytes, connection.inFlight.frames], [0, 0]);
});

test("a call is congested by its connection's unread data only if it caused part of it", () => {
  const node = new NodeFlow();
  const connection = new ConnectionFlow(node, null);
  const [greedy, modest] = [connection.call(), connection.call()];
  for (let i = 0; i < 5; i++) greedy.addOutbound(1, MiB);
  assert.deepEqual([greedy.isCongested, modest.isCongested], [true, false]);
  modest.addOutbound(20, 20 * KiB);
  assert.equal(modest.isCongested, true);
  greedy.addOutbound(-5, -5 * MiB);
  assert.equal(modest.isCongested, false);
  // The responses to requests in flight will be queued as well.
  greedy.addInFlight(500, 0, 0);
  assert.equal(greedy.isCongested, false);
  greedy.addInFlight(700, 0, 0);
  assert.equal(greedy.isCongested, true);
});

test("5.2-09 sixty streams of one client that reads no acks: the accepted requests are bounded", async () => {
  const flood = await calls(60);
  const frame = framed(encodeCreate({ seq: 1, queue: "mail", payload: Buffer.from("{}") }, null));
  const burst = Buffer.concat(Array.from({ length: 1000 }, () => frame));
  for (const { stream } of flood) {
    stream.write(hello);
    for (let i = 0; i < 5; i++) stream.write(burst);
  }
  const taken = () => on.router.createBatches.reduce((sum, one) => sum + one.count, 0);
  let before = -1;
  while (taken() > before) {
    before = taken();
    await turns(500);
  }
  // Requests that fit into a stream's window were acknowledged; the rest is in our memory.
  const each = 64 * KiB + 2 * constants.grpcOutboundShare;
  const ackBytes = 40;
  const most = (60 * each) / ackBytes + constants.grpcOutboundBytesConnection / KiB;
  assert.ok(before < most, `${before} creates were taken`);
  assert.ok(before > 60);
  const other = await producer(on);
  other.send(encodeCreate({ seq: 1, queue: "alive", payload: Buffer.from("{}") }, null));
  assert.equal((await other.next()).kind, "create_ack");
  other.cancel();
  for (const call of flood) readAll(call);
  await until(() => taken() > before, "the server reads again");
  flood[0]?.close();
});

function createsOf(count: number): Buffer {
  const task = { seq: 1, queue: "mail", payload: Buffer.from("{}") };
  return framed(encodeCreateBatch(Array(count).fill(task), null));
}

function resultsOf(count: number): Buffer {
  const taskId = "01890a5d-ac96-774b-bcce-b302099a8057";
  const result = { taskId, leaseToken: 1, status: "COMPLETED", result: null, error: "" };
  return framed(encodeResultBatch(Array(count).fill(result)));
}

for (const [service, streams, size] of [
  ["producer", 1, 64],
  ["producer", 1, 5_000],
  ["producer", 8, 200],
  ["worker", 1, 64],
] as const) {
  test(`${streams} ${service} streams with batches of ${size} are read only while the expected acks fit`, async () => {
    const { router } = on;
    // No ack is written, as if the client were much faster than the disk.
    router.hold = true;
    const isWorker = service === "worker";
    const greeting = { token: "worker", workerId: "w", followLeader: false, releaseOnClose: false };
    const limit = Math.min(
      streams * constants.grpcOutboundBytes,
      constants.grpcOutboundBytesConnection,
    );
    const frameBytes = constants.grpcOutboundFrameBytes + size * constants.grpcAckBytes;
    const fitting = Math.ceil(limit / frameBytes);
    const frame = isWorker ? resultsOf(size) : createsOf(size);
    const flood = await calls(streams, wire[service].Stream.path);
    for (const { stream } of flood) {
      stream.write(isWorker ? framed(wire.encodeWorkerHello(greeting)) : hello);
      stream.write(Buffer.concat(Array(Math.ceil((3 * fitting) / streams)).fill(frame)));
    }
    await until(() => router.heldAnswers >= fitting, "the server reads up to the limit");
    await turns(500);
    // Each stream still delivers the messages of a chunk that it has already read.
    const most = fitting + streams * (2 + Math.ceil(constants.grpcWindowBytes / frame.length));
    assert.ok(router.heldAnswers <= most, `${router.heldAnswers} frames, at most ${most}`);
    flood[0]?.close();
  });
}

test("a connection with many streams gets small stream windows, and its own window back afterwards", async () => {
  const many = await calls(constants.grpcFullWindowStreams + 10);
  const [{ session }] = many as [RawCall];
  for (const { stream } of many) stream.write(hello);
  await until(
    () => session.remoteSettings.initialWindowSize === constants.grpcWindowBytesReduced,
    "the windows shrink",
  );
  for (const { stream } of many.slice(0, -5)) stream.close();
  await until(
    () => session.remoteSettings.initialWindowSize === constants.grpcWindowBytes,
    "the windows grow",
  );
  session.destroy();
});

test("waiting Readys that name too many different queues end their stream", async () => {
  const stream = new TestStream(on.address, wire.worker);
  stream.send(
    wire.encodeWorkerHello({
      token: "worker",
      workerId: "w1",
      followLeader: false,
      releaseOnClose: false,
    }),
  );
  await stream.next();
  const ready = (i: number) => {
    const queues = Array.from({ length: 256 }, (_, j) => `q-${i}-${j}-`.padEnd(128, "x"));
    return encodeReady({ queues, leaseSeconds: 60, count: 1 });
  };
  const same = ready(0);
  for (let i = 0; i < 500; i++) stream.send(same);
  await until(() => on.router.claims.size === 500, "the same names count once");
  const room = Math.floor(constants.grpcNameBytesConnection / (256 * (128 + 32))) - 1;
  for (let i = 1; i <= room; i++) stream.send(ready(i));
  await until(() => on.router.claims.size === 500 + room, "as many as there is room for");
  stream.send(ready(room + 1));
  const { code } = await stream.ended;
  assert.equal(code, 8);
});

/** A connection that has begun to send a large message, and whose client acknowledges no settings. */
function sendingLarge(node: NodeFlow, tenant: string | null) {
  const session = {
    destroyed: false,
    localSettings: { initialWindowSize: constants.grpcWindowBytes as number },
    sent: constants.grpcWindowBytes as number,
    close: (): void => undefined,
    settings: ({ initialWindowSize }: { initialWindowSize: number }) => {
      session.sent = initialWindowSize;
    },
    setLocalWindowSize: () => undefined,
    once: (_event: "close", listener: () => void) => {
      session.close = listener;
    },
  };
  const connection = new ConnectionFlow(node, session);
  connection.streamOpened();
  if (tenant !== null) connection.identify(tenant);
  connection.setHeld({ messageBytes: 60_000 } as MessageAssembler, 16_384);
  return { session, connection, isWide: session.sent === constants.grpcWindowBytesWide };
}

test("only a few authenticated connections at a time get wide windows for large messages", () => {
  const node = new NodeFlow();
  assert.equal(sendingLarge(node, null).isWide, false);
  const wide = Array.from({ length: node.wideWindowsLeft }, () => sendingLarge(node, "a"));
  assert.ok(wide.length > 0 && wide.every(({ isWide }) => isWide));
  assert.equal(sendingLarge(node, "a").isWide, false);
  wide[0]?.session.close();
  assert.equal(sendingLarge(node, "a").isWide, true);
});

test("a client cannot keep wide windows for many streams by ignoring the settings", () => {
  const { session, connection } = sendingLarge(new NodeFlow(), "a");
  session.localSettings.initialWindowSize = session.sent;
  for (let i = 1; i < constants.grpcFullWindowStreams; i++) assert.ok(connection.streamOpened());
  assert.equal(session.sent, constants.grpcWindowBytes);
  assert.equal(connection.streamOpened(), false);
  session.localSettings.initialWindowSize = session.sent;
  assert.equal(connection.streamOpened(), true);
});
