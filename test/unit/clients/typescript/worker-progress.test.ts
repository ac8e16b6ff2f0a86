/** Progress reports and log lines of handlers are batched and sent about once a second. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerTask } from "../../../../src/clients/typescript/index.ts";
import { effects, manualHandler, nextIteration, results, server, start } from "./worker-harness.ts";

interface Beat {
  readonly progress: { readonly share: number; readonly text: string } | null;
  readonly log: readonly string[];
  readonly log_dropped: number;
}

test("a log line of any type is described, and a percentage as progress causes a warning", async () => {
  const warned = new Promise<string>((resolve) => {
    process.once("warning", ({ message }) => resolve(message));
  });
  await start((task) => {
    task.progress(50);
    for (const line of [{ page: 7 }, new Error("torn"), "text"]) task.log(line as string);
  });
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  const [beat] = server.settlesOf("heartbeat") as unknown as Beat[];
  assert.deepEqual(beat?.log, ["{ page: 7 }", "torn", "text"]);
  assert.match(await warned, /a fraction from 0 to 1/u);
});

test("a busy handler sends one message a second, and its last report precedes its result", async () => {
  const work = manualHandler();
  const tasks: WorkerTask[] = [];
  await start(
    (task, context) => {
      tasks.push(task);
      return work.handler(task, context);
    },
    { leaseSeconds: 300, manual: true },
  );
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  // The first heartbeat extends the lease.
  effects.advance(1_000);
  await server.until(() => server.settlesOf("heartbeat").length === 1);
  const [task] = tasks as [WorkerTask];
  const beats = () => server.settlesOf("heartbeat").slice(1) as unknown as Beat[];
  for (let i = 0; i < 50; i++) {
    task.progress(i / 100, `step ${i}`);
    task.log(`line ${i}`);
  }
  assert.equal(beats().length, 0);
  effects.advance(200);
  await server.until(() => beats().length === 1);
  assert.deepEqual(beats()[0]?.progress, { share: 0.49, text: "step 49" });
  assert.equal(beats()[0]?.log.length, 50);
  for (let i = 0; i < 2500; i++) task.log("more");
  effects.advance(900);
  await nextIteration();
  assert.equal(beats().length, 1);
  effects.advance(600);
  await server.until(() => beats().length === 2);
  const more = beats()[1];
  assert.equal((more?.log.length ?? 0) + (more?.log_dropped ?? 0), 2500);
  assert.equal(more?.progress, null);
  task.progress(0);
  work.open();
  await server.until(() => results().length === 1);
  assert.equal(beats()[2]?.progress?.share, 0);
});
