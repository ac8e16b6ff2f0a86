/** A worker stream runs a suspect alone, with a scripted router. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { encodeReady } from "../../../../../src/common/api/protobuf/ready-coder.ts";
import { encodeHeartbeat } from "../../../../../src/common/api/protobuf/settle-coder.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { formatTaskId } from "../../../../../src/common/base/task/id.ts";
import { until, worker } from "./harness.ts";
import { complete, make, on, ready, take } from "./worker-harness.ts";

type Stream = Awaited<ReturnType<typeof worker>>;

const idOf = (n: number) => formatTaskId(on.router.created[n - 1]?.id as Buffer);

/** Returns the lease token of the next event's task, or else the event's kind. */
async function next(stream: Stream) {
  const event = await stream.next();
  return event.kind === "task" ? event.tasks[0]?.leaseToken : event.kind;
}

/** Opens a stream that holds task 1 of three, and whose next Ready has met task 2, a suspect. */
async function busyAtSuspect(token = "worker") {
  const stream = await worker(on, { token, followLeader: true });
  make(3);
  await until(() => on.router.readyCount === 3, "the tasks are stored");
  on.router.suspects.add(on.router.created[1]);
  stream.send(encodeReady({ queues: ["mail"], leaseSeconds: 600, count: 1 }));
  assert.equal(await next(stream), 1);
  stream.send(ready());
  await until(() => on.router.claimsMade >= 2 && on.router.claims.size === 0, "it is met");
  return stream;
}

async function cancel(stream: Stream, n: number): Promise<void> {
  on.router.cancelTask({ tenant: "acme", workerId: "w1", taskId: idOf(n), leaseToken: n });
  assert.equal(await next(stream), "cancel");
}

/** Waits for an ack, which the stream sends after it has acted on the earlier events. */
async function settle(stream: Stream, n: number, leaseToken = n): Promise<void> {
  stream.send(complete(idOf(n), leaseToken));
  assert.equal(await next(stream), "result_ack");
}

async function settleLost(stream: Stream, n: number, leaseToken = n): Promise<void> {
  on.router.failWith = new QueueError("lease_lost", "the task was canceled");
  await settle(stream, n, leaseToken);
  on.router.failWith = null;
}

test("a suspect is leased after the stream's other tasks, and nothing else beside it", async () => {
  const stream = await busyAtSuspect();
  stream.send(ready());
  assert.equal(on.router.readyCount, 2);
  await settle(stream, 1);
  assert.equal(await next(stream), 2);
  await settle(stream, 2);
  assert.equal(await next(stream), 3);
  stream.cancel();
});

test("an idle worker takes the suspect, and the busy one then claims again", async () => {
  const busy = await busyAtSuspect();
  const idle = await worker(on, { followLeader: true });
  assert.equal((await take(idle))[0]?.id, idOf(2));
  assert.equal(await next(busy), 3);
  busy.cancel();
  idle.cancel();
});

test("a canceled suspect runs alone until its worker confirms", async () => {
  const stream = await busyAtSuspect();
  await settle(stream, 1);
  assert.equal(await next(stream), 2);
  stream.send(ready());
  await cancel(stream, 2);
  await settleLost(stream, 2, 77);
  await settleLost(stream, 2, 77);
  assert.equal(on.router.readyCount, 1);
  await settleLost(stream, 2);
  assert.equal(await next(stream), 3);
  stream.cancel();
});

test("a canceled task keeps a suspect away until the grace period ends", async () => {
  const stream = await busyAtSuspect();
  await cancel(stream, 1);
  await settleLost(stream, 1, 77);
  await settleLost(stream, 1, 77);
  assert.equal(on.router.readyCount, 2);
  on.advance(constants.revocationGraceMs);
  assert.equal(await next(stream), 2);
  stream.cancel();
});

test("a task that never ends does not starve a suspect", async () => {
  const stream = await busyAtSuspect();
  on.advance(constants.suspectWaitMs);
  assert.equal(await next(stream), 2);
  stream.cancel();
});

test("leases that the token may not settle do not stall a stream", {
  timeout: 10_000,
}, async () => {
  const stream = await busyAtSuspect("claimer");
  await settle(stream, 1);
  assert.equal(await next(stream), 2);
  stream.send(ready());
  stream.send(complete(idOf(2), 2));
  assert.deepEqual(new Set([await next(stream), await next(stream)]), new Set(["result_ack", 3]));
  stream.cancel();
});

/** Continues task 1 on a new stream, whose heartbeat fails, and whose Ready meets the suspect. */
async function reconnectedAtSuspect() {
  (await busyAtSuspect()).cancel();
  const stream = await worker(on, { followLeader: true });
  on.router.failWith = new QueueError("no_leader", "an election is under way");
  await heartbeat(stream);
  stream.send(ready());
  // The suspect would arrive before the last of these acks.
  for (let i = 0; i < 4; i++) await heartbeat(stream);
  on.router.failWith = null;
  assert.equal(on.router.readyCount, 2);
  return stream;
}

async function heartbeat(stream: Stream): Promise<void> {
  stream.send(encodeHeartbeat(idOf(1), 1, { extendSeconds: 600 }));
  assert.equal(await next(stream), "heartbeat_ack");
}

test("a suspect waits for a task of an earlier stream, even before its lease is renewed", async () => {
  const stream = await reconnectedAtSuspect();
  await settle(stream, 1);
  assert.equal(await next(stream), 2);
  stream.cancel();
});

test("a task whose heartbeats end keeps a suspect away only for the grace period", async () => {
  const stream = await reconnectedAtSuspect();
  on.advance(constants.revocationGraceMs);
  assert.equal(await next(stream), 2);
  stream.cancel();
});

test("a Ready that overtakes the heartbeats of a new stream gets no suspect", async (t) => {
  (await busyAtSuspect()).cancel();
  const stream = await worker(on, { followLeader: true });
  const backlog = t.mock.method(on.router.scheduler, "hasPending", () => true);
  const { claimsMade } = on.router;
  stream.send(ready());
  await until(() => on.router.claimsMade >= claimsMade + 2, "it checks for the suspect");
  for (let i = 0; i < 2; i++) await heartbeat(stream);
  backlog.mock.restore();
  await settle(stream, 1);
  assert.equal(await next(stream), 2);
  stream.cancel();
});
