/** A worker's shutdown under the signals and time limits of common platforms. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { FailTask, type WorkerOptions } from "../../../../src/clients/typescript/index.ts";
import { isTerminatedChild } from "../../../../src/clients/typescript/worker/shutdown.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import {
  effects,
  errors,
  manualHandler,
  nextIteration,
  results,
  server,
  start,
} from "./worker-harness.ts";

const killed = Object.assign(new Error("Command failed: ffmpeg"), { signal: "SIGTERM" });

/** Starts a worker with one running handler, which throws when `fail` is called. */
async function startFailing(error: unknown, options: Partial<WorkerOptions> = {}) {
  const work = manualHandler();
  const worker = await start(
    (task, context) => work.handler(task, context).then(() => Promise.reject(error)),
    { manual: true, ...options },
  );
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  const fail = async () => {
    work.open();
    await nextIteration();
  };
  return { worker, fail };
}

const settled = () => ["abandon", "nack"].map((kind) => server.settlesOf(kind).length);

test("by default a task is returned well within 30 s, even if its handler ignores the signal", async () => {
  const { worker } = await startFailing(killed);
  const stopped = worker.stop();
  effects.advance(22_000);
  await stopped;
  assert.deepEqual(settled(), [1, 0]);
});

test("a grace period that is null counts as absent", async () => {
  const work = manualHandler();
  const worker = await start(work.handler, { manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  for (const options of [{ graceSeconds: null }, null]) void worker.stop(options as object);
  effects.advance(constants.clientGraceSeconds * 1000 - 1);
  assert.deepEqual(work.aborted, []);
  work.open();
});

test("by default stop ends within 30 s without acknowledgements, and reports them", async () => {
  const { worker } = await startFailing(killed);
  server.holdAcks = true;
  const stopped = worker.stop();
  effects.advance(29_000 - constants.clientLingerMs);
  await stopped;
  assert.equal(errors.at(-1)?.code, "unknown_outcome");
});

test("a task that a stopping worker has returned does not time out", async () => {
  const work = manualHandler();
  const timeLimitSeconds = constants.clientAbortGraceMs / 1000 + 1;
  const worker = await start(work.handler, { manual: true, timeLimitSeconds });
  let timeouts = 0;
  worker.on("timedOut", () => void timeouts++);
  server.addTask("mail", "1");
  while (work.running === 0) await nextIteration();
  server.holdAcks = true;
  const stopped = worker.stop({ graceSeconds: 0 });
  effects.advance(constants.clientAbortGraceMs + constants.clientStopAckMs);
  await stopped;
  assert.equal(timeouts, 0);
});

test("a stopping worker does not sit out a long reconnect backoff", async () => {
  const { worker } = await startFailing(killed);
  for (let losses = 1; losses <= 7; losses++) {
    effects.advance(losses === 1 ? 0 : constants.clientBackoffMs * 2 ** (losses - 3));
    await server.until(() => server.readys.length > losses);
    const known = errors.length;
    server.reset();
    while (errors.length === known) await nextIteration();
  }
  const stopped = worker.stop({ graceSeconds: 0 });
  effects.advance(constants.clientAbortGraceMs);
  await stopped;
  assert.deepEqual(settled(), [1, 0]);
});

test("a child process that the shutdown's signal ends costs no attempt", async () => {
  const { worker, fail } = await startFailing(killed);
  const stopped = worker.stop();
  await fail();
  await stopped;
  assert.deepEqual(settled(), [1, 0]);
});

test("a child process that ends shortly before the worker stops costs no attempt", async () => {
  const { worker, fail } = await startFailing(killed);
  await fail();
  effects.advance(constants.clientSignalWaitMs - 1);
  await worker.stop();
  assert.deepEqual(settled(), [1, 0]);
});

test("a terminated child process fails the attempt if the worker keeps running", async () => {
  const { fail } = await startFailing(killed);
  await fail();
  effects.advance(constants.clientSignalWaitMs);
  await server.until(() => server.settlesOf("nack").length === 1);
});

for (const [name, isSignaled, expected] of [
  ["is returned if a shutdown follows", true, [1, 0]],
  ["is reported at once if the worker stops for another reason", false, [0, 1]],
] as const) {
  test(`a delayed failure ${name}`, async () => {
    let isShutdown = false;
    const options = { failureDelayMs: 500, isShutdownError: () => isShutdown };
    const { worker, fail } = await startFailing(new Error("exit 1"), options);
    await fail();
    effects.advance(499);
    isShutdown = isSignaled;
    await worker.stop();
    assert.deepEqual(settled(), expected);
  });
}

test("a delayed failure holds no slot, and is reported after the delay", async () => {
  const options = { failureDelayMs: 500, concurrency: 1 };
  const { worker, fail } = await startFailing(new Error("exit 1"), options);
  let started = 0;
  worker.on("started", () => started++);
  await fail();
  server.addTask("mail", "2");
  while (started < 1) await nextIteration();
  assert.deepEqual(settled(), [0, 0]);
  effects.advance(500);
  await server.until(() => server.settlesOf("nack").length >= 1);
});

for (const [name, error, options, expected] of [
  ["any other error fails the attempt", new Error("bad input"), {}, [0, 1, 0]],
  ["FailTask fails the task", new FailTask("SIGTERM"), {}, [0, 0, 1]],
  ["isShutdownError decides", new Error("closed"), { isShutdownError: () => true }, [1, 0, 0]],
] as const) {
  test(`while a worker stops, ${name}`, async () => {
    const { worker, fail } = await startFailing(error, options);
    const stopped = worker.stop();
    await fail();
    await stopped;
    assert.deepEqual([...settled(), results().length], expected);
  });
}

test("a terminated child process is recognized by an error's fields, message or cause", () => {
  const withFields = (fields: object) => Object.assign(new Error("failed"), fields);
  for (const error of [
    withFields({ code: 143 }),
    withFields({ exitCode: 130 }),
    withFields({ status: 143 }),
    new Error("render failed", { cause: killed }),
    new Error("ffmpeg was killed with signal SIGTERM"),
    new Error("process exited with code 143"),
  ]) {
    assert.ok(isTerminatedChild(error), error.message);
  }
  for (const error of [null, "x", withFields({ signal: "SIGSEGV" }), new Error("order 143")]) {
    assert.ok(!isTerminatedChild(error), String(error));
  }
});
