/** The clients of the everyday benchmark, each used as its documentation recommends. */

import { randomUUID } from "node:crypto";
import type { ConnectionOptions } from "bullmq";
import { distFolder } from "../paths.ts";
import type { EverydayPlan, EverydayTarget, Shape } from "./everyday-shapes.ts";
import { protobufClient } from "./protobuf-client.ts";
import type { Target } from "./protocol.ts";
import { connectSdk, importSdk } from "./sdk.ts";

export interface System {
  /** Resolves when the server has acknowledged the task, or the `bulk` that starts with it. */
  add(number: number): Promise<unknown>;
  /** Starts workers. The returned function stops them once their results are acknowledged. */
  work(concurrency: number, handler: (number: number) => void): Promise<() => Promise<unknown>>;
  /** Returns the number of unfinished tasks that the server has. */
  unfinished(): Promise<number>;
}

type BullmqTarget = Exclude<EverydayTarget, { readonly system: "quorumq" }>;

interface Payload {
  readonly number: number;
}

/** Derives each task's queue, options and payload from its number. */
function tasksOf({ payloadBytes, resultBytes, queues = 1, priorities = 1 }: Shape) {
  const names = Array.from({ length: queues }, (_, i) => `bench-${i}`);
  // A third of the payload is small fields, and the rest is text.
  const item = (i: number) => ({ sku: `SKU-${100_000 + i}`, quantity: 1 + (i % 4), price: 19.5 });
  const items = Array.from({ length: Math.floor(payloadBytes / 150) }, (_, i) => item(i));
  const text = "x".repeat(Math.max(0, payloadBytes - JSON.stringify(items).length));
  const body = payloadBytes > 0 ? { items, text } : { text: "hello" };
  return {
    names,
    queueOf: (number: number) => names[number % queues] as string,
    priorityOf: (number: number) => Math.floor(number / queues) % priorities,
    payloadOf: (number: number): Payload => ({ number, ...body }),
    result: resultBytes ? { text: "r".repeat(resultBytes - 11) } : undefined,
  };
}

async function quorumq(node: Target, shape: Shape): Promise<System> {
  const sdk = await connectSdk<Payload>(node);
  const http = (await importSdk()).createClient(node.http, {
    transport: "http",
    token: node.token,
  });
  const { names, queueOf, priorityOf, payloadOf, result } = tasksOf(shape);
  const { identity, keys, priorities } = shape;
  const usesHttp = identity === "unique over HTTP";
  return {
    add(number) {
      const [queue, payload] = [queueOf(number), payloadOf(number)];
      if (usesHttp) return http.tasks.enqueue(queue, payload, { uniqueKey: randomUUID() });
      const options: Record<string, unknown> = {};
      if (identity) options[identity === "unique" ? "uniqueKey" : "idempotencyKey"] = randomUUID();
      if (keys) options["fairnessKey"] = `customer-${number % keys}`;
      if (priorities) options["priority"] = priorityOf(number);
      return sdk.enqueue(queue, payload, options);
    },
    work: (concurrency, handler) =>
      sdk.work(names, concurrency, async ({ number }) => {
        handler(number);
        return result;
      }),
    async unfinished() {
      const queues = await Promise.all(names.map((name) => http.queues.get(name)));
      return queues.reduce(
        (sum, one) => sum + one.ready + one.delayed + one.leased + one.failed,
        0,
      );
    },
    ...(shape.batch && protobufClient(node, queueOf(0), shape.batch)),
  };
}

/** Makes the target BullMQ's default backend, and returns the option `connection` for it. */
async function selectBackend(target: BullmqTarget): Promise<ConnectionOptions> {
  const { createPostgresBackend, setDefaultBackendFactory } = await import("bullmq");
  if (target.system === "bullmq on quorumq") {
    const built = new URL("client/bullmq.cjs", distFolder).href;
    const { createBackendFactory } = await import(built);
    setDefaultBackendFactory(createBackendFactory(target.node.http, { token: target.node.token }));
    return {};
  }
  if (target.system === "bullmq on postgres") {
    setDefaultBackendFactory(createPostgresBackend);
    return { connectionString: target.url, migrate: true } as ConnectionOptions;
  }
  return { host: "127.0.0.1", port: target.port, maxRetriesPerRequest: null };
}

/** BullMQ has fairness keys only in its commercial edition, so they are left out. */
async function bullmq(
  target: BullmqTarget,
  { shape, retentionSeconds }: EverydayPlan,
): Promise<System> {
  const { Queue, Worker } = await import("bullmq");
  const connection = await selectBackend(target);
  const defaultJobOptions = retentionSeconds ? { removeOnComplete: { age: retentionSeconds } } : {};
  const { names, priorityOf, payloadOf, result } = tasksOf(shape);
  const queues = names.map((name) => new Queue(name, { connection, defaultJobOptions }));
  const { identity, priorities, bulk } = shape;
  const jobOf = (number: number) => ({
    name: "task",
    data: payloadOf(number),
    opts: {
      ...(identity === "idempotency" && { jobId: randomUUID() }),
      ...(identity?.startsWith("unique") && { deduplication: { id: randomUUID() } }),
      ...(priorities && { priority: 1 + priorityOf(number) }),
    },
  });
  return {
    add(number) {
      const queue = queues[number % queues.length] as (typeof queues)[number];
      if (bulk) return queue.addBulk(Array.from({ length: bulk }, (_, i) => jobOf(number + i)));
      const { name, data, opts } = jobOf(number);
      return queue.add(name, data, opts);
    },
    async work(total, handler) {
      const run = async ({ data }: { readonly data: Payload }) => {
        handler(data.number);
        return result;
      };
      const concurrency = Math.ceil(total / names.length);
      const workers = names.map((name) => new Worker(name, run, { connection, concurrency }));
      await Promise.all(workers.map((worker) => worker.waitUntilReady()));
      return () => Promise.all(workers.map((worker) => worker.close()));
    },
    async unfinished() {
      const states = ["waiting", "prioritized", "delayed", "active", "failed"] as const;
      const counts = await Promise.all(queues.map((queue) => queue.getJobCountByTypes(...states)));
      return counts.reduce((sum, count) => sum + count, 0);
    },
  };
}

/**
 * Quorum queues with publisher confirms. They neither deduplicate nor keep results or finished
 * messages, so RabbitMQ does less work than the others: it only carries the id and the priority.
 */
async function rabbitmq(port: number, shape: Shape): Promise<System> {
  const { connect } = await import("amqplib");
  const url = `amqp://127.0.0.1:${port}`;
  const publisher = await (await connect(url)).createConfirmChannel();
  const { names, queueOf, priorityOf, payloadOf } = tasksOf(shape);
  const quorum = { durable: true, arguments: { "x-queue-type": "quorum" } };
  for (const name of names) await publisher.assertQueue(name, quorum);
  return {
    add: (number) =>
      new Promise((resolve, reject) => {
        const body = Buffer.from(JSON.stringify(payloadOf(number)));
        const id = shape.identity && { messageId: randomUUID() };
        const options = { persistent: true, priority: priorityOf(number), ...id };
        const confirm = (error: unknown) => (error ? reject(error) : resolve(null));
        publisher.sendToQueue(queueOf(number), body, options, confirm);
      }),
    async work(total, handler) {
      const consumer = await (await connect(url)).createChannel();
      await consumer.prefetch(Math.ceil(total / names.length));
      for (const name of names) {
        await consumer.consume(name, (message) => {
          if (message === null) throw new Error("the queue was deleted");
          handler((JSON.parse(message.content.toString()) as Payload).number);
          consumer.ack(message);
        });
      }
      return () => consumer.close();
    },
    async unfinished() {
      const queues = await Promise.all(names.map((name) => publisher.checkQueue(name)));
      return queues.reduce((sum, { messageCount }) => sum + messageCount, 0);
    },
  };
}

export function connectSystem(plan: EverydayPlan): Promise<System> {
  const { target, shape } = plan;
  if (target.system === "quorumq") return quorumq(target.node, shape);
  return target.system === "rabbitmq" ? rabbitmq(target.port, shape) : bullmq(target, plan);
}
