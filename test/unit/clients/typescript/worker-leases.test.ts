import assert from "node:assert/strict";
import { test } from "node:test";
import { status } from "@grpc/grpc-js";
import { createClient, type TaskHandler } from "../../../../src/clients/typescript/index.ts";
import { FakeServer } from "./fake-server.ts";
import {
  code,
  effects,
  endpoint,
  errors,
  manualHandler,
  nextIteration,
  results,
  server,
  start,
  workers,
} from "./worker-harness.ts";

test("a lease is extended after each third of its length", async () => {
  const work = manualHandler();
  await start(work.handler, { leaseSeconds: 30, manual: true });
  const task = server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(9_999);
  effects.advance(1);
  await server.until(() => server.settlesOf("heartbeat").length === 1);
  effects.advance(10_000);
  await server.until(() => server.settlesOf("heartbeat").length === 2);
  const [beat] = server.settlesOf("heartbeat");
  assert.deepEqual([beat.task_id, beat.lease_token], [task.id, task.lease_token]);
  assert.deepEqual(work.aborted, []);
  work.open();
});

test("the signal fires when a heartbeat finds the lease lost, and nothing is settled", async () => {
  const work = manualHandler();
  server.rejectSettles.set("heartbeat", "lease_lost");
  await start(work.handler, { leaseSeconds: 30, manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(10_000);
  while (work.aborted.length < 1) await nextIteration();
  assert.equal(code(work.aborted[0]), "lease_lost");
  work.open();
  const next = server.addTask("mail", "2");
  while (work.running < 1) await nextIteration();
  work.open();
  await server.until(() => results().length > 0);
  assert.deepEqual(
    results().map((result) => result.task_id),
    [next.id],
  );
});

test("the signal fires when the lease expires without a response to heartbeats", async () => {
  const work = manualHandler();
  server.holdAcks = true;
  await start(work.handler, { leaseSeconds: 30, manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(29_999);
  assert.equal(work.aborted.length, 0);
  effects.advance(1);
  assert.equal(code(work.aborted[0]), "lease_lost");
  work.open();
});

test("the handler's own heartbeat sends its length and resolves with the ack", async () => {
  let done = false;
  await start(async (_task, { heartbeat }) => {
    await heartbeat(900);
    done = true;
  });
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  assert.equal(server.settlesOf("heartbeat")[0].extend_seconds, 900);
  assert.equal(done, true);
});

test("a heartbeat after the handler finished is rejected without an unhandled rejection", async () => {
  let late = (): Promise<void> => Promise.resolve();
  await start((_task, { heartbeat }) => {
    late = heartbeat;
  });
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  await assert.rejects(late(), (error) => code(error) === "closed");
  // The runner fails a test that leaves an unhandled rejection.
  void late();
  await nextIteration();
});

test("the signal fires when the task is canceled, and nothing is settled", async () => {
  const work = manualHandler();
  await start(work.handler);
  const task = server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  server.cancel({ ...task, lease_token: task.lease_token - 1 });
  server.addTask("mail", "2");
  while (work.running < 2) await nextIteration();
  assert.deepEqual(work.aborted, []);
  server.cancel(task);
  while (work.aborted.length < 1) await nextIteration();
  assert.equal(code(work.aborted[0]), "canceled");
  work.open();
  await server.until(() => results().length > 0);
  assert.deepEqual(
    results().map((result) => result.task_id === task.id),
    [false],
  );
});

test("stop waits for running handlers and the acknowledgement of their results", async () => {
  const work = manualHandler();
  const worker = await start(work.handler);
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  const stopped = worker.stop();
  work.open();
  await stopped;
  assert.equal(results().length, 1);
  assert.equal(server.workers.size, 0);
  assert.deepEqual(work.aborted, []);
});

test("stop abandons tasks without a running handler, and the rest after the grace period", async () => {
  const work = manualHandler();
  const worker = await start(work.handler, { concurrency: 1, prefetch: 1, manual: true });
  await server.until(() => server.readys.length === 1);
  const [first, second] = [server.addTask("mail", "1"), server.addTask("mail", "2")];
  while (work.running < 1) await nextIteration();
  await server.until(() => server.readys.length >= 2);
  const stopped = worker.stop({ graceSeconds: 5 });
  await server.until(() => server.settlesOf("abandon").length === 1);
  assert.equal(server.settlesOf("abandon")[0].task_id, second?.id);
  assert.deepEqual(work.aborted, []);
  effects.advance(5_000);
  effects.advance(2_000);
  await stopped;
  assert.equal(code(work.aborted[0]), "closed");
  assert.equal(server.settlesOf("abandon")[1].task_id, first?.id);
  work.open();
  await nextIteration();
  assert.equal(results().length, 0);
});

test("a second stop can shorten the grace period but not extend it", async () => {
  const work = manualHandler();
  const worker = await start(work.handler, { manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  const stopped = worker.stop({ graceSeconds: 60 });
  void worker.stop({ graceSeconds: 5 });
  void worker.stop({ graceSeconds: 90 });
  effects.advance(4_999);
  await nextIteration();
  assert.deepEqual(work.aborted, []);
  effects.advance(1);
  assert.equal(code(work.aborted[0]), "closed");
  work.open();
  await stopped;
});

for (const ending of ["returns", "throws"]) {
  test(`stop returns a task only when its aborted handler ${ending}`, async () => {
    const [slow, quick] = [manualHandler(), manualHandler()];
    const handler: TaskHandler = async (task, context) => {
      await (task.json() === 1 ? slow : quick).handler(task, context);
      if (ending === "throws") throw new Error("aborted");
    };
    const worker = await start(handler, { manual: true });
    const [first, second] = [server.addTask("mail", "1"), server.addTask("mail", "2")];
    while (slow.running + quick.running < 2) await nextIteration();
    const returned = () => server.settlesOf("abandon").map(({ task_id }) => task_id);
    const stopped = worker.stop({ graceSeconds: 1 });
    effects.advance(1_000);
    effects.advance(1_999);
    quick.open();
    await server.until(() => returned().length > 0);
    assert.deepEqual(returned(), [second?.id]);
    slow.open();
    await stopped;
    assert.deepEqual([returned(), results()], [[second?.id, first?.id], []]);
  });
}

test("a stopped worker returns the tasks that its last Ready still delivers", async () => {
  const work = manualHandler();
  const worker = await start(work.handler, { concurrency: 2 });
  await server.until(() => server.readys.length === 1);
  server.addTask("mail", "1");
  await server.until(() => server.readys.length === 2);
  const stopped = worker.stop();
  const late = server.addTask("mail", "2");
  await server.until(() => server.settlesOf("abandon").length === 1);
  assert.equal(server.settlesOf("abandon")[0].task_id, late.id);
  work.open();
  await stopped;
});

test("an unacknowledged result is sent again on the next stream", async () => {
  server.holdAcks = true;
  await start(() => "done");
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  server.holdAcks = false;
  server.reset();
  await server.until(() => results().length === 2);
  assert.deepEqual(results()[1], results()[0]);
});

test("after a lost stream running tasks check their leases, and a Ready is sent", async () => {
  const work = manualHandler();
  await start(work.handler, { concurrency: 2 });
  const task = server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  await server.until(() => server.readys.length === 2);
  server.reset();
  await server.until(() => server.settlesOf("heartbeat").length === 1);
  assert.equal(server.settlesOf("heartbeat")[0].task_id, task.id);
  await server.until(() => server.readys.length === 3);
  work.open();
});

test("a long lease starts short, and gets its full length with the first heartbeat", async () => {
  const work = manualHandler();
  let beat = (): Promise<void> => Promise.resolve();
  const handler: TaskHandler = (task, context) => {
    beat = context.heartbeat;
    return work.handler(task, context);
  };
  await start(handler, { leaseSeconds: 300, manual: true });
  await server.until(() => server.readys.length === 1);
  assert.deepEqual([server.readys[0].lease_seconds, server.hellos[0].sends_receipts], [300, true]);
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(999);
  await nextIteration();
  assert.equal(server.settlesOf("heartbeat").length, 0);
  effects.advance(1);
  await server.until(() => server.settlesOf("heartbeat").length === 1);
  assert.equal(server.settlesOf("heartbeat")[0].extend_seconds, 300);
  await beat();
  server.reset();
  effects.advance(290_000);
  assert.deepEqual(work.aborted, [], "a lost connection ends no lease");
  effects.advance(20_000);
  assert.equal(code(work.aborted[0]), "lease_lost");
  work.open();
});

test("a running task that is delivered again continues under its new lease", async () => {
  const work = manualHandler();
  await start(work.handler, { concurrency: 3 });
  const task = server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  const again = { id: task.id, lease_token: task.lease_token + 50, attempts: 2 };
  server.addTask("mail", "1", again);
  await server.until(() => server.readys.length === 3);
  // A late ack for the old lease does not apply to the new one.
  const late = { task_id: task.id, lease_token: task.lease_token, ok: false, code: "lease_lost" };
  server.sendToWorkers({ heartbeat_ack: late });
  server.addTask("mail", "2");
  while (work.running < 2) await nextIteration();
  assert.deepEqual([work.running, work.aborted], [2, []]);
  work.open();
  await server.until(() => results().length === 2);
  assert.equal(results()[0].lease_token, again.lease_token);
});

test("a finished task that is delivered again is settled without running again", async () => {
  let startedTasks = 0;
  server.holdAcks = true;
  await start(() => ++startedTasks, { concurrency: 3 });
  const task = server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  server.holdAcks = false;
  server.addTask("mail", "1", { id: task.id, lease_token: task.lease_token + 50, attempts: 2 });
  await server.until(() => results().length === 2);
  const tokens = results().map(({ lease_token }) => lease_token);
  assert.deepEqual([startedTasks, tokens], [1, [task.lease_token, task.lease_token + 50]]);
});

test("a task that is delivered again after a nack runs again", async () => {
  let startedTasks = 0;
  server.holdAcks = true;
  await start(
    () => {
      if (++startedTasks === 1) throw new Error("smtp down");
    },
    { concurrency: 3 },
  );
  const task = server.addTask("mail", "1");
  await server.until(() => server.settlesOf("nack").length === 1);
  server.addTask("mail", "1", { id: task.id, lease_token: task.lease_token + 50, attempts: 2 });
  await server.until(() => results().length === 1);
  assert.equal(startedTasks, 2);
  // Without this, stopping the worker waits for the acknowledgements that the server holds back.
  server.reset();
});

test("stop notifies the server, which returns the tasks it has sent", async () => {
  const worker = await start(() => 1);
  await worker.stop();
  assert.equal(server.settlesOf("stop").length, 1);
});

test("a lost settle is reported, and the worker continues", async () => {
  server.rejectSettles.set("result_batch", "lease_lost");
  await start(() => 1, { concurrency: 1 });
  const task = server.addTask("mail", "1");
  await server.until(() => server.readys.length === 2);
  while (errors.length < 1) await nextIteration();
  assert.deepEqual(errors, [{ code: "lease_lost", taskId: task.id }]);
});

test("after its result is rejected permanently, the task fails and does not run again", async () => {
  server.rejectSettles.set("result_batch", "payload_too_large");
  await start(() => "big");
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  server.rejectSettles.clear();
  await server.until(() => results().length === 2);
  const { status, error, result_json } = results()[1];
  assert.deepEqual([status, result_json.length], ["FAILED", 0]);
  assert.match(error, /cannot be stored: refused/u);
  assert.equal(server.settlesOf("nack").length, 0);
});

test("a worker without permission to settle claims no tasks until it has permission", async () => {
  server.rejectSettles.set("result_batch", "permission_denied");
  await start(() => 1, { concurrency: 1 });
  const task = server.addTask("mail", "1");
  await server.until(() => results().length === 2);
  // the last Ready's tasks still arrive
  server.addTask("mail", "2");
  await server.until(() => results().length > 5);
  assert.equal(server.readys.length, 2);
  assert.deepEqual(errors, [{ code: "permission_denied", taskId: task.id }]);
  server.rejectSettles.clear();
  await server.until(() => server.readys.length === 3);
});

test("after a retryable error the result is sent again", async () => {
  server.rejectSettles.set("result_batch", "no_leader");
  await start(() => "x");
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  server.rejectSettles.clear();
  await server.until(() => results().length === 2);
  assert.deepEqual(results()[1], results()[0]);
});

test("start fails when the server rejects the token, and can be called again", async () => {
  server.rejectHello = { code: status.UNAUTHENTICATED, details: "unknown token" };
  const worker = createClient({ grpc: endpoint }).createWorker({ handler: () => undefined });
  workers.push(worker);
  await assert.rejects(worker.start(), (error) => code(error) === "unauthenticated");
  server.rejectHello = null;
  await worker.start();
  assert.equal(server.workers.size, 1);
});

test("options out of range are rejected", () => {
  const handler = () => undefined;
  const unset = [process.env["QUORUMQ_NO_SUCH_VARIABLE"]] as string[];
  const options = [
    { concurrency: 0 },
    { claimSize: 1001 },
    { leaseSeconds: 0.5 },
    { queues: unset },
  ];
  for (const wrong of options) {
    assert.throws(
      () => createClient({ grpc: endpoint }).createWorker({ handler, ...wrong }),
      (error) => code(error) === "invalid_argument",
    );
  }
});

test("a worker moves from a node that leads no shard to the leader, and keeps its running tasks", async () => {
  const leader = new FakeServer();
  const leaderEndpoint = await leader.listen();
  server.nodes = [
    { id: "n1", grpc_addr: endpoint, http_addr: "", shards_led: [] },
    { id: "n2", grpc_addr: leaderEndpoint, http_addr: "", shards_led: [0] },
  ];
  leader.nodes = server.nodes;
  const work = manualHandler();
  await start(work.handler, { concurrency: 2 });
  const task = server.addTask("mail", "1");
  await server.until(() => server.readys.length === 2);
  while (work.running < 1) await nextIteration();
  server.rejectReadys = "ErrNotLeader";
  server.leaderHint = { shard: 0, leader_id: "n2", leader_grpc_addr: leaderEndpoint };
  server.voidReadys();
  await leader.until(() => leader.readys.length === 1 && leader.settlesOf("heartbeat").length > 0);
  assert.equal(leader.settlesOf("heartbeat")[0].task_id, task.id);
  assert.deepEqual(work.aborted, []);
  work.open();
  await leader.until(() => leader.settlesOf("result_batch").length === 1);
  await workers.splice(0)[0]?.stop();
  leader.close();
});

test("a Ready that failed with no_leader is sent again to another node", async () => {
  server.rejectReadys = "NoLeader";
  await start(() => undefined);
  await server.until(() => server.readys.length === 1);
  server.rejectReadys = null;
  await server.until(() => server.readys.length === 2 && server.hellos.length === 2);
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
});

test("a last attempt starts only after the server has acknowledged its heartbeat", async () => {
  server.holdAcks = true;
  let startedTasks = 0;
  await start(() => void startedTasks++, { concurrency: 2 });
  server.addTask("mail", "1", { max_attempts: 2 });
  server.addTask("mail", "2", { max_attempts: 1 });
  await server.until(() => startedTasks === 2 || server.settlesOf("heartbeat").length > 0);
  await nextIteration();
  assert.equal(startedTasks, 1);
});
