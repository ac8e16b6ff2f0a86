/** The bounds that a node's budget sets for streams and for large batches. */

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { encodeReady } from "../../../../../src/common/api/protobuf/ready-coder.ts";
import { constants, KiB } from "../../../../../src/common/base/constants/index.ts";
import { sha256OfToken } from "../../../../../src/server/auth/token-entries.ts";
import { sized } from "../../../../integration/attacks/hostile-frames.ts";
import { encodeCreate, encodeCreateBatch } from "../../../common/api/protobuf/encoders.ts";
import {
  openProducer,
  producer,
  startServer,
  type TestServer,
  tokens,
  until,
  wire,
  worker,
} from "./harness.ts";
import { callOn, framed, rawCall } from "./raw-http2.ts";

let on: TestServer;
afterEach(async () => {
  on.router.release();
  await on.stop();
});

const part = constants.grpcPartBlocks;
const payload = Buffer.from("1");
const inOwnQueues = (count: number) =>
  Array.from({ length: count }, (_, seq) => ({ seq, queue: `q${seq}`, payload }));
const batchSizes = () => on.router.createBatches.map(({ count }) => count);

async function openOtherTenant() {
  const [entry] = tokens();
  assert.ok(entry);
  const other = { ...entry, sha256: sha256OfToken("other"), tenant: "other" };
  on.authenticator.replace({ tokens: [entry, other] });
  const stream = openProducer(on);
  stream.send(wire.encodeProducerHello({ token: "other", followLeader: false }));
  assert.equal((await stream.next()).kind, "hello_ack");
  return stream;
}

test("a batch of many queues is sent in parts, before later frames, and acknowledged as one", async () => {
  on = await startServer();
  const tasks = inOwnQueues(2 * part + 10);
  tasks[part + 5] = { seq: part + 5, queue: "not a name", payload };
  const stream = await producer(on);
  stream.send(encodeCreateBatch(tasks, null));
  stream.send(encodeCreate({ seq: 1, queue: "last", payload }, null));
  const events = [await stream.next(), await stream.next()];
  const acks = events.find(({ kind }) => kind === "create_ack_batch");
  assert.ok(acks?.kind === "create_ack_batch");
  assert.deepEqual([...acks.seqs], [...tasks.keys()]);
  const failed = [...tasks.keys()].filter((i) => acks.failures[i] !== undefined);
  assert.deepEqual(failed, [part + 5]);
  assert.deepEqual(batchSizes(), [part, part + 1, 9, 1]);
  stream.cancel();
});

test("a run id or a malformed last task rejects all parts of a batch", async () => {
  on = await startServer();
  const stream = await producer(on);
  stream.send(encodeCreateBatch(inOwnQueues(part + 1), Buffer.alloc(16, 1)));
  const acks = await stream.next();
  assert.ok(acks.kind === "create_ack_batch");
  assert.equal(acks.failures.filter((one) => one?.code === "invalid_argument").length, part + 1);
  const frame = encodeCreateBatch(inOwnQueues(part + 2), null);
  // The length of the last task's queue name.
  frame[frame.lastIndexOf(`q${part + 1}`) - 1] = 100;
  assert.equal((await stream.send(frame).ended).code, 3);
  assert.equal(on.router.created.length, 0);
});

test("a tenant's streams take turns for its blocks, and another tenant does not wait", async () => {
  on = await startServer(undefined, { grpcCreateBlocks: part });
  const [first, second, other] = [await producer(on), await producer(on), await openOtherTenant()];
  on.router.hold = true;
  first.send(encodeCreateBatch(inOwnQueues(part - 1), null));
  await until(() => batchSizes().length === 1, "the first batch is sent");
  second.send(encodeCreateBatch(inOwnQueues(300), null));
  other.send(encodeCreateBatch(inOwnQueues(400), null));
  await until(() => batchSizes().includes(400), "the other tenant's batch is sent");
  assert.deepEqual(batchSizes(), [part - 1, 400]);
  on.router.release();
  for (const stream of [first, second, other]) {
    assert.equal((await stream.next()).kind, "create_ack_batch");
    stream.cancel();
  }
});

test("the tenant that has all streams is rejected, and another tenant is not", async () => {
  on = await startServer(undefined, { grpcStreams: 8 });
  const streams = [];
  for (let i = 0; i < 8; i++) streams.push(await producer(on));
  await assert.rejects(producer(on), /ended with 8: .*the tenant has 8/);
  streams.push(await openOtherTenant());
  for (const stream of streams) stream.cancel();
});

test("calls without a token replace each other, and no authenticated stream", async () => {
  on = await startServer(undefined, { grpcStreams: 8 });
  const stream = await producer(on);
  const path = "/grpc.health.v1.Health/Watch";
  const oldest = rawCall(on, path);
  oldest.stream.resume().write(framed(Buffer.alloc(0)));
  for (let i = 0; i < 4; i++) callOn(oldest.session, path);
  await oldest.ended;
  stream.send(encodeCreate({ seq: 1, queue: "mail", payload }, null));
  assert.equal((await stream.next()).kind, "create_ack");
  oldest.close();
  stream.cancel();
});

test("large tasks stay in their queue while the tenant's other streams do not read", async () => {
  on = await startServer(undefined, { grpcOutboundBytesNode: 64 * KiB });
  const large = { queue: "mail", payload: Buffer.alloc(900 * KiB, 49) };
  const stream = await producer(on);
  for (const seq of [1, 2]) await stream.send(encodeCreate({ ...large, seq }, null)).next();
  const ready = encodeReady({ queues: ["mail"], leaseSeconds: 60, count: 1 });
  const deaf = rawCall(on, wire.worker.Stream.path);
  deaf.stream.write(Buffer.concat([framed(sized(1, sized(1, "worker"))), framed(ready)]));
  await until(() => on.router.readyCount === 1, "the first task is granted");
  const reader = (await worker(on)).send(ready);
  await until(() => on.router.settled.some(({ kind }) => kind === "release"), "it is released");
  assert.equal(reader.events.length, 0);
  const { claimsMade } = on.router;
  on.advance(500);
  assert.equal(on.router.claimsMade, claimsMade);
  deaf.close();
  await until(() => {
    on.advance(0);
    return on.router.claimsMade > claimsMade;
  }, "the worker claims again");
  for (const one of [stream, reader]) one.cancel();
});
