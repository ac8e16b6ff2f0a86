/** Payloads and results of exactly a configured `limits.payloadBytes`, on every path. */
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { runCli, startCli } from "../cli/run.ts";
import { WebhookReceiver } from "../webhook-receiver.ts";
import { assertRejected, producers, send, type Target, workers } from "./clients.ts";

const MiB = 1024 * 1024;

/** Returns a string whose JSON has this many bytes. */
const json = (bytes: number) => "x".repeat(bytes - 2);

/** @param bytes - the node's `limits.payloadBytes` */
type SizeRow = (target: Target, bytes: number) => Promise<void>;

/** Completes the next task of a queue, and checks its payload. */
async function expectTask(target: Target, queue: string, bytes: number): Promise<void> {
  const [task] = await workers.SDK(target, { queues: [queue], count: 1 });
  assert.ok(task?.payload === json(bytes), queue);
}

export const sizeRows: Readonly<Record<string, SizeRow>> = {
  async "every producer creates the largest payload, and no larger one"(target, bytes) {
    for (const [queue, create] of Object.entries(producers)) {
      await assertRejected(create(target, [{ queue, payload: json(bytes + 1) }]), "payload", bytes);
      await create(target, [{ queue, payload: json(bytes) }]);
      await expectTask(target, queue, bytes);
    }
  },

  async "every worker returns the largest result, and no larger one"(target, bytes) {
    for (const [name, work] of Object.entries(workers)) {
      const [queue, result] = [`result.${name}`, json(bytes)];
      const { id } = await target.http.tasks.enqueue(queue, 1);
      await work(target, { queues: [queue], count: 1, result });
      assert.ok((await target.http.tasks.getResult(id)).result?.result === result, name);
      await target.http.tasks.enqueue(queue, 2);
      const above = work(target, { queues: [queue], count: 1, result: json(bytes + 1) });
      await assertRejected(above, "result", bytes);
    }
  },

  async "the SDK sends an HTTP batch that exceeds the body limit in parts"({ http }, bytes) {
    const payloads = [json(bytes), 1, json(bytes + 1), 2, json(bytes)];
    const outcomes = await http.tasks.enqueueMany(
      payloads.map((payload) => ({ queue: "parts", payload })),
    );
    const codes = outcomes.map((one) => (one.kind === "rejected" ? one.error.code : "ok"));
    assert.deepEqual(codes, ["ok", "ok", "payload_too_large", "ok", "ok"]);
    let listed = 0;
    for await (const _ of http.tasks.list({ queue: "parts" })) listed++;
    assert.equal(listed, 4);
  },

  async "clients of several clusters create the largest payload"(target, bytes) {
    const producer = createClient({
      clusters: [{ name: "a", url: target.url, grpc: target.grpc }],
    });
    await producer.tasks.enqueue("clusters", json(bytes)).finally(() => producer.close());
    await expectTask(target, "clusters", bytes);
    const http = createClient({ transport: "http", clusters: [{ name: "a", url: target.url }] });
    await http.tasks.enqueue("clusters", json(bytes));
    await expectTask(target, "clusters", bytes);
  },

  async "unique tasks, workflows and schedules have the same limit"(target, bytes) {
    const { http } = target;
    const unique = (size: number) => http.tasks.enqueue("unique", json(size), { uniqueKey: "k" });
    await assertRejected(unique(bytes + 1), "payload", bytes);
    await unique(bytes);
    await expectTask(target, "unique", bytes);

    const first = { queue: "flow", payload: json(bytes) };
    await assertRejected(
      http.workflows.create({ tasks: { first: { ...first, payload: json(bytes + 1) } } }),
      "payload",
      bytes,
    );
    const { id } = await http.workflows.create({ tasks: { first } });
    await http.workflows.addTasks(id, { second: { ...first, after: ["first"] } });
    await workers.SDK(target, { queues: ["flow"], count: 2, result: json(bytes) });

    const scheduled = Math.min(bytes, 64 * 1024);
    const schedule = (size: number) =>
      send(target, "PUT /schedules/s", { queue: "s", payload: json(size), everySeconds: 86_400 });
    await assertRejected(schedule(scheduled + 1), "payload", scheduled);
    await schedule(scheduled);
  },

  async "the largest task is copied, fails, is retried, and is reported with the largest error"(
    target,
    bytes,
  ) {
    const { http } = target;
    const receiver = await WebhookReceiver.start(() => 200);
    try {
      await http.queues.set("origin", {
        copyTo: ["copy"],
        deadLetterQueue: "dead",
        maxAttempts: 1,
      });
      const { id } = await http.tasks.enqueue("origin", json(bytes), { webhook: receiver.url });
      const claim = async () =>
        (await http.workers.claim({ queues: ["origin"], waitSeconds: 30 })) ?? assert.fail();
      await http.workers.nack(id, { leaseToken: (await claim()).leaseToken });
      for (const queue of ["copy", "dead"]) await expectTask(target, queue, bytes);
      await http.queues.retry("origin");
      // Every character of this error is escaped.
      const outcome = { error: "\u0001".repeat(MiB), result: json(bytes) };
      await http.workers.fail(id, { leaseToken: (await claim()).leaseToken, ...outcome });
      const reported = () =>
        receiver.bodies.find(({ failureReason }) => failureReason === "permanent");
      while (!reported()) await sleep(20);
      assert.ok(
        reported()?.["result"] === outcome.result && reported()?.["error"] === outcome.error,
      );
    } finally {
      await receiver.stop();
    }
  },

  async "the CLI passes on the largest payload and result, each with a line break"(target, bytes) {
    const env = { QUORUMQ_URL: target.url };
    const stdin = `${JSON.stringify(json(bytes))}\n`;
    const created = await runCli(["enqueue", "cli", "--file", "-"], { env, stdin });
    assert.equal(created.code, 0, created.stderr);
    const worker = startCli(["work", "cli", "--exec", "cat; echo"], { env });
    try {
      const { result } = await target.http.tasks.getResult(created.stdout.trim(), {
        waitSeconds: 60,
      });
      assert.ok(result?.result === json(bytes), result?.error);
    } finally {
      worker.child.kill("SIGTERM");
      await worker.ended;
    }
  },
};
