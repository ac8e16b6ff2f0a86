/**
 * The end of a worker's stream, its back pressure and its notifications, with a scripted router.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { encodeReady } from "../../../../../src/common/api/protobuf/ready-coder.ts";
import {
  encodeAbandon,
  encodeHeartbeat,
  encodeResultBatch,
  encodeStop,
} from "../../../../../src/common/api/protobuf/settle-coder.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { until, worker } from "./harness.ts";
import { complete, make, on, ready, take, takeOne } from "./worker-harness.ts";

test("the end of a stream cancels its waiting claims", async () => {
  const stream = await worker(on);
  stream.send(ready()).send(ready(5));
  await until(() => on.router.claims.size === 2, "both claims wait");
  stream.cancel();
  await until(() => on.router.claims.size === 0, "both claims are canceled");
  assert.equal(on.router.claimsCanceled, 2);
  assert.equal(on.router.settled.length, 0);
});

test("at the end leases are returned only if the Hello asked for that, and only those still held", async () => {
  for (const releaseOnClose of [false, true]) {
    const stream = await worker(on, { releaseOnClose });
    make(3);
    const tasks = await take(stream, 3);
    const [done, held, beaten] = tasks;
    assert.ok(done && held && beaten);
    stream.send(complete(done.id, done.leaseToken));
    await stream.next();
    stream.send(encodeHeartbeat(beaten.id, beaten.leaseToken, { extendSeconds: 9 }));
    await stream.next();
    stream.send(ready(1, ["none"]));
    await until(() => on.router.claims.size === 1, "the claim waits");
    stream.cancel();
    if (!releaseOnClose) {
      // The canceled claim shows that the server noticed the end.
      await until(() => on.router.claimsCanceled === 1, "the server has noticed the end");
      assert.equal(on.router.settled.filter((one) => one.kind === "release").length, 0);
      continue;
    }
    const released = () => on.router.settled.filter((one) => one.kind === "release");
    await until(() => released().length > 0, "the tasks are returned");
    assert.deepEqual(
      released()
        .map((one) => [one.id, one.leaseToken, one.workerId])
        .sort(),
      [
        [held.id, held.leaseToken, "w1"],
        [beaten.id, beaten.leaseToken, "w1"],
      ].sort(),
    );
  }
});

test("a worker that announces its stop returns its tasks, whatever its Hello said", async () => {
  const stream = await worker(on, { followLeader: true });
  make(2);
  const [done, held] = await take(stream, 2);
  assert.ok(done && held);
  stream.send(complete(done.id, done.leaseToken)).send(encodeStop());
  assert.equal((await stream.next()).kind, "result_ack");
  assert.equal((await stream.ended).code, 0);
  const released = on.router.settled.filter((one) => one.kind === "release");
  assert.deepEqual(
    released.map(({ id, leaseToken }) => [id, leaseToken]),
    [[held.id, held.leaseToken]],
  );
});

test("a lease belongs to the stream of its last heartbeat", async () => {
  const first = await worker(on, { followLeader: true });
  make(1);
  const { id, leaseToken } = await takeOne(first);
  first.cancel();
  const next = await worker(on, { followLeader: true });
  next.send(encodeHeartbeat(id, leaseToken, { extendSeconds: 9 }));
  const ack = await next.next();
  assert.ok(ack.kind === "heartbeat_ack");
  assert.deepEqual(ack.leaseTokens, [leaseToken]);
  on.router.cancelTask({ tenant: "acme", taskId: id, leaseToken, workerId: "w1" });
  assert.deepEqual(await next.next(), {
    kind: "cancel",
    taskId: id,
    leaseToken,
    keepsLease: false,
  });
  next.cancel();
});

test("a lease that continues for a cleanup stays with its stream", async () => {
  const stream = await worker(on, { followLeader: true });
  make(1);
  const { id, leaseToken } = await takeOne(stream);
  const notice = { tenant: "acme", taskId: id, leaseToken, workerId: "w1" };
  on.router.cancelTask({ ...notice, keptFor: "cleanup" });
  assert.deepEqual(await stream.next(), {
    kind: "cancel",
    taskId: id,
    leaseToken,
    keepsLease: true,
  });
  stream.send(encodeStop());
  await stream.ended;
  const released = on.router.settled.filter((one) => one.kind === "release");
  assert.deepEqual(
    released.map((one) => one.id),
    [id],
  );
});

test("the stream that holds the lease is notified of a cancel, if it follows the leader", async () => {
  const follower = await worker(on, { followLeader: true });
  const other = await worker(on, { workerId: "w2", followLeader: true });
  const plain = await worker(on, { workerId: "w3" });
  make(1);
  const mine = await takeOne(follower);
  make(1);
  const theirs = await takeOne(plain);
  const notice = { tenant: "acme", taskId: mine.id, leaseToken: mine.leaseToken, workerId: "w1" };
  on.router.cancelTask({ ...notice, leaseToken: mine.leaseToken + 7 });
  on.router.cancelTask(notice);
  on.router.cancelTask({
    ...notice,
    taskId: theirs.id,
    leaseToken: theirs.leaseToken,
    workerId: "w3",
  });
  assert.deepEqual(await follower.next(), {
    kind: "cancel",
    keepsLease: false,
    taskId: mine.id,
    leaseToken: mine.leaseToken,
  });
  for (const stream of [follower, other, plain]) {
    stream.send(encodeResultBatch([]));
    assert.equal((await stream.next()).kind, "result_ack_batch");
    stream.cancel();
  }
});

test("the late ack for the release of an earlier lease does not end the current one", async () => {
  const stream = await worker(on);
  make(2);
  const [earlier, current] = [await takeOne(stream), await takeOne(stream)];
  stream.send(encodeAbandon(current.id, earlier.leaseToken, "release"));
  assert.equal((await stream.next()).kind, "abandon_ack");
  assert.notEqual(on.server.originOf({ ...current, tenant: "acme", workerId: "w1" }), null);
  stream.cancel();
});

test("a Ready with reports_starts is refused while another one waits", async () => {
  const stream = await worker(on);
  const prefetching = { queues: ["mail"], leaseSeconds: 60, count: 4, freeSlots: 2 };
  stream.send(ready()).send(encodeReady({ ...prefetching, reportsStarts: true }));
  const error = await stream.next();
  assert.ok(error.kind === "error");
  assert.match(error.message, /reports_starts/u);
});

test("drain: an idle worker's stream ends at once with UNAVAILABLE", async () => {
  const stream = await worker(on);
  stream.send(ready());
  await until(() => on.router.claims.size === 1, "the claim waits");
  await on.server.drain();
  const error = await stream.next();
  assert.ok(error.kind === "error");
  assert.equal(error.code, "Draining");
  assert.equal((await stream.ended).code, 14);
  assert.equal(on.router.claims.size, 0);
});

test("drain: a worker that holds a lease may settle it first", async () => {
  const stream = await worker(on);
  make(1);
  const { id, leaseToken } = await takeOne(stream);
  stream.send(ready());
  await until(() => on.router.claims.size === 1, "the claim waits");
  let isDrained = false;
  const drained = on.server.drain().then(() => {
    isDrained = true;
  });
  stream.send(encodeHeartbeat(id, leaseToken, { extendSeconds: 5 }));
  assert.equal((await stream.next()).kind, "heartbeat_ack");
  assert.equal(isDrained, false);
  stream.send(complete(id, leaseToken));
  assert.equal((await stream.next()).kind, "result_ack");
  assert.equal((await stream.next()).kind, "error");
  assert.equal((await stream.ended).code, 14);
  await drained;
});

test("drain: a worker whose leases outlive its stream is disconnected at once", async () => {
  const stream = await worker(on, { followLeader: true });
  make(1);
  await takeOne(stream);
  const before = on.router.settled.length;
  await on.server.drain();
  assert.equal((await stream.next()).kind, "error");
  assert.equal((await stream.ended).code, 14);
  assert.deepEqual(on.router.settled.slice(before), []);
});

test("drain: when other nodes lead, a worker that follows them keeps its leases", async () => {
  const stream = await worker(on, { releaseOnClose: true, followLeader: true });
  make(1);
  await takeOne(stream);
  const before = on.router.settled.length;
  const drained = on.server.drain();
  // the transfer fails at first and succeeds a moment later
  on.router.isLeader = false;
  on.advance(1_000);
  await drained;
  on.router.isLeader = true;
  assert.equal((await stream.next()).kind, "error");
  assert.equal((await stream.ended).code, 14);
  assert.deepEqual(on.router.settled.slice(before), []);
});

test("half-closing a worker's stream ends it with OK and cancels its claims", async () => {
  const stream = await worker(on);
  stream.send(ready());
  await until(() => on.router.claims.size === 1, "the claim waits");
  stream.call.end();
  assert.equal((await stream.ended).code, 0);
  assert.equal(on.router.claims.size, 0);
});

test("a worker that was notified that the node leads nothing keeps its leases, until it gets tasks again", async () => {
  const leader = { shard: 0, term: 3, leaderId: "n2", leaderHttp: "", leaderGrpc: "h:1" };
  for (const isGivenMore of [false, true]) {
    const stream = await worker(on, { releaseOnClose: true, followLeader: true });
    make(1);
    await takeOne(stream);
    on.router.failClaims = new QueueError("not_leader", "n2 leads", { leader });
    stream.send(ready());
    assert.equal((await stream.next()).kind, "error");
    on.router.failClaims = null;
    const before = on.router.settled.length;
    if (isGivenMore) {
      make(1);
      await takeOne(stream);
    }
    stream.send(ready(1, ["none"]));
    await until(() => on.router.claims.size === 1, "the claim waits");
    stream.cancel();
    await until(() => on.router.claims.size === 0, "the server has noticed the end");
    const released = on.router.settled.slice(before).filter(({ kind }) => kind === "release");
    assert.equal(released.length, isGivenMore ? 2 : 0);
  }
});

for (const error of [
  new QueueError("not_leader", "n2 leads", {
    leader: { shard: 0, term: 3, leaderId: "n2", leaderHttp: "", leaderGrpc: "h:1" },
  }),
  new QueueError("no_leader", "no leader is known"),
]) {
  test(`a worker that got ${error.code} in an ack keeps its leases`, async () => {
    const stream = await worker(on, { releaseOnClose: true, followLeader: true });
    make(1);
    const task = await takeOne(stream);
    on.router.failWith = error;
    const before = on.router.settled.length;
    stream.send(complete(task.id, task.leaseToken));
    await stream.next();
    on.router.failWith = null;
    stream.send(ready(1, ["none"]));
    await until(() => on.router.claims.size === 1, "the claim waits");
    stream.cancel();
    await until(() => on.router.claims.size === 0, "the server has noticed the end");
    const released = on.router.settled.slice(before).filter(({ kind }) => kind === "release");
    assert.equal(released.length, 0);
  });
}

for (const when of ["after", "before"]) {
  test(`a fixed buffer is recalled if its queue is limited ${when} the delivery`, async () => {
    const stream = await worker(on, { followLeader: true });
    make(3);
    if (when === "before") on.router.limitedQueues.add("mail");
    stream.send(encodeReady({ queues: ["mail"], leaseSeconds: 60, count: 3, freeSlots: 1 }));
    assert.equal((await stream.next()).kind, "task_batch");
    if (when === "after") {
      on.router.limitedQueues.add("mail");
      for (const listener of on.router.settingsListeners) listener();
    }
    assert.deepEqual(await stream.next(), { kind: "recall", queues: ["mail"] });
  });
}
