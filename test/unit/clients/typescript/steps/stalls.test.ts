/** A limiter whose permit a suspended handler holds. The workers run on a virtual clock. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import {
  createClient,
  defineTask,
  type HandlerContext,
  type WorkerSettings,
} from "../../../../../src/clients/typescript/index.ts";
import type { TestServerLink } from "../../../../../src/clients/typescript/system.ts";
import { realClock, realTimers } from "../../../../../src/clients/typescript/system.ts";
import { VirtualNode } from "../../../../programs/node.ts";
import { Stream } from "../../../../sim/random.ts";
import { createLimiter } from "./harness.ts";

const ignore = () => undefined;

/** Suspends a task of the queue `a` while it holds the only permit. */
async function holdPermit(t: TestContext, settings: WorkerSettings, queues = ["a", "b"]) {
  const node = new VirtualNode(1, 1);
  const { loop } = node;
  t.mock.method(realClock, "monotonicMs", () => loop.monotonicMs());
  t.mock.method(realTimers, "after", loop.after.bind(loop));
  await node.start();
  const startProcess = (name: string) => {
    /** The queues whose claims reach the server no longer. */
    const cutOff: string[] = [];
    const reads = { areRefused: false, refusals: 0 };
    const send: TestServerLink["send"] = async (request) => {
      if (reads.areRefused && request.method === "GET" && request.path.startsWith("/v1/tasks/")) {
        reads.refusals++;
        return { status: 503, headers: {}, text: '{"code":"no_leader","error":"no leader"}' };
      }
      const isCutOff = cutOff.some((queue) => `${request.body}`.includes(`"queues":["${queue}"]`));
      if (isCutOff) await once(request.signal, "abort");
      return node.send(request);
    };
    const testServer = { send, trackHandler: () => ignore, trackResultWait: () => ignore };
    const effects = { clock: loop, timers: loop, random: new Stream(1, name).source, testServer };
    const client = createClient("http://127.0.0.1:1", { effects });
    const limit = createLimiter();
    const handler = (_: object, { step }: HandlerContext) =>
      limit(async () => {
        await step.run("a", () => 1);
        await step.waitFor("go");
      });
    const work = async (names: readonly string[]) => {
      const tasks = names.map((name) => defineTask({ name, handler }));
      const worker = client.createWorker({ tasks, ...settings });
      await loop.finish(worker.start());
      return worker;
    };
    return { client, work, cutOff, reads };
  };
  const { client, work, cutOff, reads } = startProcess("client");
  const enqueue = async (queue: string) => {
    const { id } = await loop.finish(client.tasks.enqueue(queue, {}));
    await node.advance(2000);
    return id;
  };
  const assertCompletes = async (...ids: string[]) => {
    for (const id of ids) await loop.finish(client.tasks.signal(id, "go"));
    await node.advance(40_000);
    for (const id of ids)
      assert.equal((await loop.finish(client.tasks.get(id))).state, "completed");
  };
  const worker = await work(queues);
  const holder = await enqueue("a");
  return {
    node,
    loop,
    client,
    worker,
    holder,
    work,
    cutOff,
    reads,
    startProcess,
    enqueue,
    assertCompletes,
  };
}

for (const queue of ["a", "b"]) {
  test(`a task that is canceled by force frees its permit for the queue ${queue}`, async (t) => {
    const { loop, client, holder, enqueue, assertCompletes } = await holdPermit(t, {});
    await loop.finish(client.tasks.cancel(holder, { force: true }));
    await assertCompletes(await enqueue(queue));
  });
}

test("a purged task frees its permit for another worker of the process", async (t) => {
  const { loop, client, work, enqueue, assertCompletes } = await holdPermit(t, {}, ["a"]);
  await loop.finish(client.queues.purge("a", { states: ["waiting"] }));
  await work(["b"]);
  await assertCompletes(await enqueue("b"));
});

test("the holder gets a slot although another queue's handler waits in the only one", async (t) => {
  const { holder, enqueue, assertCompletes } = await holdPermit(t, { concurrency: 1 });
  await assertCompletes(holder, await enqueue("b"));
});

test("an execution that is not kept frees its permit", async (t) => {
  const { holder, assertCompletes } = await holdPermit(t, { parkedExecutions: 0 });
  await assertCompletes(holder);
});

test("an execution of a stopped worker frees its permit", async (t) => {
  const { loop, worker, holder, work, assertCompletes } = await holdPermit(t, {});
  await loop.finish(worker.stop());
  await work(["a"]);
  await assertCompletes(holder);
});

test("a worker that stops during an outage no longer asks for its parked tasks", async (t) => {
  const { node, loop, worker, reads, enqueue } = await holdPermit(t, {});
  reads.areRefused = true;
  await enqueue("b");
  await node.advance(12_000);
  await loop.finish(worker.stop({ graceSeconds: 0 }));
  const { refusals } = reads;
  assert.ok(refusals > 0);
  await node.advance(60_000);
  assert.equal(reads.refusals, refusals);
});

test("two processes each stall with the task whose execution the other has parked", async (t) => {
  const first = await holdPermit(t, {}, ["a"]);
  const second = first.startProcess("second");
  await second.work(["b"]);
  const holders = [first.holder, await first.enqueue("b")];
  first.cutOff.push("a");
  second.cutOff.push("b");
  await first.node.advance(60_000);
  await first.work(["b"]);
  await second.work(["a"]);
  await first.assertCompletes(...holders);
});

for (const [what, delayMs, isRace, endMs, result] of [
  ["long for the winner of a race", 20_000, true, 21_000, "paid"],
  ["for a bounded time for a winner that it does not reach", 1e6, true, 31_000, "late"],
  ["briefly for a step outside a race", 1e6, false, 2000, "late"],
] as const) {
  test(`a replay waits ${what}`, async (t) => {
    const { node, loop, startProcess } = await holdPermit(t, {});
    const { client } = startProcess("other");
    let isReplay = false;
    const handler = async (_: object, { step }: HandlerContext) => {
      const pay = async () => {
        if (isReplay) await new Promise<void>((resolve) => loop.after(delayMs, resolve));
        return step.run("pay", () => "paid");
      };
      const deadline = async () => {
        await step.sleep("deadline", "1s");
        return "late";
      };
      const both = [deadline(), pay()];
      const winner = await (isRace ? Promise.race(both) : both[0]);
      await step.waitFor("go");
      return winner;
    };
    const job = defineTask({ name: "job", options: { timeLimitSeconds: 25 }, handler });
    await loop.finish(client.createWorker({ tasks: [job], parkedExecutions: 0 }).start());
    const handle = await loop.finish(client.tasks.enqueue(job, {}));
    await node.advance(5000);
    isReplay = true;
    await loop.finish(client.tasks.signal(handle.id, "go"));
    await node.advance(endMs);
    const { state, attempts } = await loop.finish(handle.get());
    assert.deepEqual([state, attempts], ["completed", 1]);
    assert.equal(await loop.finish(handle.result()), result);
  });
}
