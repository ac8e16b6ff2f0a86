/** The SDK as an application uses it, with the built server as a process. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import {
  type Client,
  createClient,
  createWorkerStream,
  FailTask,
  QuorumQError,
  type ReceivedTask,
  RetryTask,
  type TaskHandler,
  type Worker,
  type WorkerOptions,
  type WorkerStream,
} from "../../src/clients/typescript/index.ts";
import { constants } from "../../src/common/base/constants/index.ts";
import { httpClient } from "../http-client.ts";
import { freePorts, makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
let server: Server;
let producer: Client;
let http: Client;
const workers: Worker[] = [];

before(async () => {
  server = await startServer(directory.path, {}, await freePorts());
  producer = createClient({ grpc: endpoint() });
  http = httpClient(server.url);
});

after(async () => {
  await Promise.all(workers.map((worker) => worker.stop({ graceSeconds: 0 })));
  await producer.close();
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

function endpoint(): string {
  return `127.0.0.1:${server.ports.grpc}`;
}

async function work(
  queue: string,
  handler: TaskHandler,
  options: Partial<WorkerOptions> = {},
): Promise<Worker> {
  const worker = createClient({ grpc: endpoint() }).createWorker({
    queues: [queue],
    handler,
    ...options,
  });
  workers.push(worker);
  await worker.start();
  return worker;
}

function resultOf(id: string) {
  return http.tasks.getResult(id, { waitSeconds: 20 });
}

test("a task is enqueued and handled, and its result is read", async () => {
  await work("way", (task) => ({ twice: Number(task.json()) * 2, attempt: task.attempt }));
  const { id } = await producer.tasks.enqueue("way", 21);
  const { task, result } = await resultOf(id);
  assert.deepEqual([task.state, result?.state], ["completed", "completed"]);
  assert.deepEqual(result?.result, { twice: 42, attempt: 1 });
});

test("a thousand tasks are handled once each", async () => {
  const seen = new Map<number, number>();
  const payloads = Array.from({ length: 1000 }, (_, i) => i);
  const outcomes = await producer.tasks.enqueueMany(
    payloads.map((payload) => ({ queue: "many", payload })),
  );
  assert.ok(outcomes.every(({ kind }) => kind === "created"));
  await new Promise<void>((resolve, reject) => {
    work(
      "many",
      (task) => {
        const n = Number(task.json());
        seen.set(n, (seen.get(n) ?? 0) + 1);
        if (seen.size === payloads.length) resolve();
      },
      { concurrency: 50, prefetch: 50 },
    ).catch(reject);
  });
  assert.deepEqual([...new Set(seen.values())], [1]);
});

test("a frame of 2 MiB becomes one block", async () => {
  const payloads = Array.from({ length: 128 }, () => "x".repeat(16 * 1024));
  const outcomes = await producer.tasks.enqueueMany(
    payloads.map((payload) => ({ queue: "large", payload })),
  );
  assert.deepEqual(
    outcomes.filter(({ kind }) => kind !== "created"),
    [],
  );
});

test("a retry follows after its delay, as the next attempt; FailTask ends the retries", async () => {
  await work("retry", (task) => {
    if (task.attempt === 1) throw new RetryTask("once more", { delaySeconds: 0 });
    throw new FailTask("for good", { result: { attempt: task.attempt } });
  });
  const { id } = await producer.tasks.enqueue("retry", {});
  const { task, result } = await resultOf(id);
  assert.deepEqual(
    [task.state, result?.error, result?.result],
    ["failed", "for good", { attempt: 2 }],
  );
});

test("a repeated key returns the same task, and a conflict for a different request", async () => {
  const first = await producer.tasks.enqueue("key", { a: 1 }, { idempotencyKey: "k" });
  const again = await producer.tasks.enqueue("key", { a: 1 }, { idempotencyKey: "k" });
  assert.deepEqual([again.id, again.duplicate], [first.id, true]);
  await assert.rejects(
    producer.tasks.enqueue("key", { a: 2 }, { idempotencyKey: "k" }),
    (error) => error instanceof QuorumQError && error.code === "idempotency_conflict",
  );
});

test("a handler is notified when its task is canceled", async () => {
  const reason = new Promise((resolve, reject) => {
    work("cancel", async (task, { abortSignal: signal }) => {
      const notified = new Promise((notified) => signal.addEventListener("abort", notified));
      await http.tasks.cancel(task.id);
      await notified;
      resolve(signal.reason);
    }).catch(reject);
  });
  const { id } = await producer.tasks.enqueue("cancel", 1);
  const error = await reason;
  assert.ok(error instanceof QuorumQError && error.code === "canceled");
  assert.equal((await http.tasks.get(id)).state, "canceled");
});

test("another worker gets a stopped worker's tasks at once", async () => {
  const { id } = await producer.tasks.enqueue("stop", 1);
  let begun = (): void => undefined;
  const running = new Promise<void>((resolve) => {
    begun = resolve;
  });
  const first = await work("stop", (_, { abortSignal: signal }) => {
    begun();
    return new Promise((resolve) => signal.addEventListener("abort", () => resolve(null)));
  });
  await running;
  await first.stop({ graceSeconds: 0 });
  // The first worker's open claim may get the returned task, which the node releases only after the
  // stream has closed. The wait for the result is shorter than a lease.
  await work("stop", (task) => `second worker, attempt ${task.attempt}`);
  assert.equal((await resultOf(id)).result?.result, "second worker, attempt 1");
});

test("no task is lost when handlers block the event loop for longer than the ping timeout", async () => {
  const count = 4;
  const standMs = constants.clientPingMs + constants.clientPingTimeoutMs + 500;
  await producer.tasks.enqueueMany(
    Array(count)
      .fill({})
      .map((payload) => ({ queue: "stand", payload })),
  );
  const losses: string[] = [];
  let starts = 0;
  await new Promise<void>((resolve, reject) => {
    const handler = async (): Promise<void> => {
      // Yield once, so that the client sends a ping whose response is still outstanding.
      await new Promise(setImmediate);
      const endMs = performance.now() + standMs;
      while (performance.now() < endMs);
      if (++starts === count) resolve();
    };
    work("stand", handler, { concurrency: 1, prefetch: count, claimSize: count })
      .then((worker) => {
        worker.on("disconnected", ({ error }) => losses.push(error.message));
        worker.on("lost", ({ task }) => losses.push(task.id));
      })
      .catch(reject);
  });
  await new Promise(setImmediate);
  assert.deepEqual(losses, []);
});

test("calls during a server's kill and restart create each task once", async () => {
  const calls = Array.from({ length: 40 }, (_, i) =>
    producer.tasks.enqueueMany(
      Array.from({ length: 100 }, (_, k) => i * 100 + k).map((payload) => ({
        queue: "killed",
        payload,
      })),
    ),
  );
  await calls[0];
  server.signal("SIGKILL");
  await server.ended;
  server = await startServer(directory.path, {}, server.ports);
  const outcomes = (await Promise.all(calls)).flat();
  assert.ok(outcomes.every(({ kind }) => kind === "created"));
  const seen: number[] = [];
  await new Promise<void>((resolve, reject) => {
    work(
      "killed",
      (task) => {
        seen.push(Number(task.json()));
        if (seen.length === outcomes.length) resolve();
      },
      { concurrency: 100, prefetch: 400 },
    ).catch(reject);
  });
  assert.equal(new Set(seen).size, 4000);
});

test("a last attempt counts only if its worker could start it", async () => {
  const { id } = await producer.tasks.enqueue("once", 1, { maxAttempts: 1 });
  // The worker never processes the delivery: no heartbeat, no result, no connection.
  let unheard: WorkerStream | null = null;
  const lost = await new Promise<ReceivedTask>((resolve) => {
    const stream = createWorkerStream(
      { endpoints: endpoint(), queues: ["once"], leaseSeconds: 1, confirmsLastAttempt: true },
      {
        opened: () => stream.ready(1),
        tasks: (tasks) => resolve(tasks.task(0)),
        resultAcks: () => undefined,
        ack: () => undefined,
        canceled: () => undefined,
        lost: () => undefined,
        refused: () => undefined,
      },
    );
    stream.connect();
    unheard = stream;
  });
  assert.deepEqual([lost.id, lost.attempts], [id, 1]);
  let begun = 0;
  await work("once", ({ attempt }) => {
    begun++;
    return attempt;
  });
  const { result } = await resultOf(id);
  assert.deepEqual([result?.state, result?.result, begun], ["completed", 1, 1]);
  await (unheard as WorkerStream | null)?.close();
});

test("the producer creates unique tasks with every outcome, and shares their keys with HTTP", async () => {
  const options = { uniqueKey: "ключ", uniqueFor: "waiting", delaySeconds: 600.5 } as const;
  const first = await producer.tasks.enqueue("unique", 1, { ...options, priority: 3, tags: ["a"] });
  assert.deepEqual([first.outcome, first.duplicate], ["created", false]);
  const stored = await http.tasks.get(first.id);
  assert.deepEqual([stored.priority, stored.tags], [3, ["a"]]);
  assert.equal(Date.parse(stored.runAt ?? "") - Date.parse(stored.createdAt), 600_500);
  const outcomes = await producer.tasks.enqueueMany([
    { queue: "unique", payload: 2, ...options },
    { queue: "unique", payload: 3 },
    { queue: "unique", payload: 4, ...options, onDuplicate: "postpone" },
    { queue: "unique", payload: 5, ...options, onDuplicate: "reject" },
    { queue: "unique", payload: 6, ...options, onDuplicate: "replace", maxDelaySeconds: 900 },
  ]);
  assert.deepEqual(
    outcomes.map((one) =>
      one.kind === "created" ? [one.handle.outcome, one.handle.id === first.id] : one.error.code,
    ),
    [
      ["kept", true],
      [undefined, false],
      ["postponed", true],
      "idempotency_conflict",
      ["replaced", false],
    ],
  );
  const held = await http.tasks.enqueue("unique", 7, options);
  assert.deepEqual([held.outcome, held.duplicate, (await held.get()).payload], ["kept", true, 6]);
});

test("concurrent calls for unique tasks get the same tasks and errors as single ones", async () => {
  const create = (uniqueKey: string, more = {}) =>
    http.tasks.enqueue("merged", { uniqueKey }, { uniqueKey, delaySeconds: 600, ...more });
  const [a, again, b, refused, invalid] = await Promise.all([
    create("a"),
    create("a"),
    create("b"),
    create("a", { onDuplicate: "reject" }).catch((error: QuorumQError) => error.code),
    create("c", { onDuplicate: "replace" }).catch(
      ({ message }: Error) => message.split(/[: ]/u)[0],
    ),
  ]);
  assert.deepEqual(
    [a.outcome, b.outcome, refused, invalid],
    ["created", "created", "idempotency_conflict", "onDuplicate"],
  );
  assert.deepEqual([again.outcome, again.id], ["kept", a.id]);
  assert.deepEqual(await create("a"), again);
});
