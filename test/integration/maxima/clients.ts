/** Every way to create and to receive tasks, behind one interface each. */
import assert from "node:assert/strict";
import { on } from "node:events";
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import {
  type Client,
  createClient,
  type TaskOutcomes,
  type UntypedTask,
} from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";

export interface Target {
  readonly url: string;
  readonly grpc: string;
  readonly http: Client;
}

export function targetOf(url: string, grpcPort: number): Target {
  return { url, grpc: `127.0.0.1:${grpcPort}`, http: httpClient(url) };
}

// biome-ignore lint/suspicious/noExplicitAny: JSON, and messages as proto-loader makes them
export type Message = any;

/** Sends a request without the SDK, whose own checks would hide those of the server. */
export async function send({ url }: Target, endpoint: string, body?: object): Promise<Message> {
  const [method = "", path] = endpoint.split(" ");
  const response = await fetch(`${url}/v1${path}`, {
    method,
    ...(body && { headers: { "content-type": "application/json" }, body: JSON.stringify(body) }),
  });
  const json: Message = await response.json();
  if (!response.ok) throw new Error(`${json.code}: ${json.error}`);
  return json;
}

const protos: Message = grpc.loadPackageDefinition(
  loadSync(["producerpb.proto", "workerpb.proto"], {
    longs: String,
    oneofs: true,
    arrays: true,
    includeDirs: [fileURLToPath(new URL("../../../proto/", import.meta.url))],
  }),
);

export interface PlainStream {
  write(event: object): void;
  /** Returns the next event, other than news about the cluster. */
  next(): Promise<Message>;
}

/** Runs `work` on a stream of a generated client with the default options of grpc-js. */
export async function withPlainStream<T>(
  target: Target,
  role: "producer" | "worker",
  work: (stream: PlainStream) => Promise<T>,
): Promise<T> {
  const Service =
    role === "producer" ? protos.producerpb.ProducerStream : protos.workerpb.WorkerStream;
  const client = new Service(target.grpc, grpc.credentials.createInsecure());
  const call = client.Stream();
  const events = on(call, "data");
  const next = async (): Promise<Message> => {
    const [event] = (await events.next()).value ?? [];
    if (event.error) throw new Error(`${event.error.code}: ${event.error.message}`);
    return event.cluster ? next() : event;
  };
  try {
    call.write({ hello: {} });
    await next();
    return await work({ write: (event) => call.write(event), next });
  } finally {
    call.on("error", () => undefined).cancel();
    client.close();
  }
}

export function checkAck({ ok, code, errorMessage }: Message): void {
  if (!ok) throw new Error(`${code}: ${errorMessage}`);
}

/** Creates the tasks in one call. Throws `code: message` for the first that is rejected. */
export type Create = (target: Target, tasks: readonly UntypedTask[]) => Promise<void>;

const protoNames: Readonly<Record<string, string>> = { queue: "command" };

/** Returns a task field's name in a generated gRPC client. */
export const toProtoName = (name: string): string => protoNames[name] ?? name;

export const producers: Readonly<Record<string, Create>> = {
  async HTTP(target, tasks) {
    if (tasks.length === 1) return send(target, "POST /tasks", tasks[0]);
    const { results } = await send(target, "POST /tasks/bulk", { tasks });
    for (const { code, error } of results) if (code) throw new Error(`${code}: ${error}`);
  },
  gRPC: (target, items) =>
    withPlainStream(target, "producer", async ({ write, next }) => {
      const tasks = items.map(({ payload, ...task }, seq) => {
        const fields = Object.entries(task).map(([name, value]) => [toProtoName(name), value]);
        return {
          ...Object.fromEntries(fields),
          seq,
          payload: Buffer.from(JSON.stringify(payload)),
        };
      });
      write({ createBatch: { tasks } });
      for (let left = tasks.length; left > 0;) {
        const { acks } = (await next()).createAckBatch;
        for (const ack of acks) checkAck(ack);
        left -= acks.length;
      }
    }),
  async SDK(target, items) {
    const producer = createClient({ grpc: target.grpc });
    try {
      for (const outcome of await producer.tasks.enqueueMany(items)) {
        if (outcome.kind === "rejected") throw outcome.error;
      }
    } catch (error) {
      throw new Error(`${(error as Message).code}: ${(error as Error).message}`);
    } finally {
      await producer.close();
    }
  },
};

/** A task as a worker received it: its fields by their names in the SDK. */
export interface Received {
  readonly id: string;
  readonly payload: unknown;
  readonly results: Readonly<
    Record<string, Partial<Pick<TaskOutcomes[string], "result" | "omitted">>>
  >;
  readonly [field: string]: unknown;
}

export interface Job {
  readonly queues: readonly string[];
  readonly count: number;
  /** The result of every task. Defaults to 1. */
  readonly result?: unknown;
  /** The lines to log for every task. */
  readonly log?: readonly string[];
}

/** Completes `count` tasks, claiming as many at once as possible. Throws like `Create`. */
export type Work = (target: Target, job: Job) => Promise<Received[]>;

export const workers = {
  async HTTP({ http }, { queues, count, result = 1, log }) {
    const all: Received[] = [];
    while (all.length < count) {
      const tasks = await http.workers.claimMany({ queues, count: 1000, waitSeconds: 5 });
      if (tasks.length === 0) continue;
      for (const { id, leaseToken } of log ? tasks : []) {
        await http.workers.heartbeat(id, { leaseToken, log });
      }
      const items = tasks.map(({ id: taskId, leaseToken }) => {
        return { taskId, leaseToken, state: "completed", result } as const;
      });
      for (const outcome of await http.workers.settleMany(items)) {
        if (outcome.kind === "rejected")
          throw new Error(`${outcome.error.code}: ${outcome.error.message}`);
      }
      all.push(
        ...tasks.map((task) => ({ ...task, payload: task.payload, results: task.results ?? {} })),
      );
    }
    return all;
  },
  gRPC: (target, { queues, count, result = 1, log }) =>
    withPlainStream(target, "worker", async ({ write, next }) => {
      const all: Received[] = [];
      const resultJson = Buffer.from(JSON.stringify(result));
      while (all.length < count) {
        write({ ready: { commands: queues, count: 1000 } });
        const { tasks } = (await next()).taskBatch;
        for (const { id: taskId, leaseToken } of log ? tasks : []) {
          write({ heartbeat: { taskId, leaseToken, log } });
          checkAck((await next()).heartbeatAck);
        }
        const results = tasks.map(({ id: taskId, leaseToken }: Message) => {
          return { taskId, leaseToken, status: "COMPLETED", resultJson };
        });
        write({ resultBatch: { results } });
        for (const ack of (await next()).resultAckBatch.acks) checkAck(ack);
        all.push(...tasks.map(receivedOf));
      }
      return all;
    }),
  async SDK(target, { queues, count, result = 1, log = [] }) {
    const all: Received[] = [];
    const worker = createClient({ grpc: target.grpc }).createWorker({
      queues,
      concurrency: 1000,
      claimSize: 1000,
      handler(task) {
        for (const line of log) task.log(line);
        return result;
      },
    });
    try {
      await new Promise<void>((resolve, reject) => {
        worker.on("error", ({ error }) => reject(new Error(`${error.code}: ${error.message}`)));
        worker.on("completed", ({ task }) => {
          if (all.push({ ...task, payload: task.json() }) === count) resolve();
        });
        worker.start().catch(reject);
      });
    } finally {
      await worker.stop();
    }
    return all;
  },
} satisfies Record<string, Work>;

function receivedOf(task: Message): Received {
  const results = task.results.map(({ name, resultJson, omitted = false }: Message) => {
    return [name, { result: resultJson && JSON.parse(resultJson), omitted }];
  });
  const payload = JSON.parse(task.payload);
  const renamed = Object.entries(protoNames).map(([name, onWire]) => [name, task[onWire]]);
  return { ...task, ...Object.fromEntries(renamed), payload, results: Object.fromEntries(results) };
}

/** Asserts that a request is rejected as invalid or too large, naming the field and the maximum. */
export async function assertRejected(request: Promise<unknown>, field: string, max: number) {
  const error: Message = await request.then(
    () => assert.fail(`${field} above ${max} is accepted`),
    (thrown) => thrown,
  );
  const text = `${error.code ?? ""} ${error.message}`;
  assert.match(text, /invalid_?argument|payload_too_large/iu);
  // gRPC errors use the names of the .proto files.
  const plain = text.replaceAll("_", "").toLowerCase();
  assert.ok(plain.includes(field.toLowerCase()), `"${text}" does not name ${field}`);
  assert.ok(plain.includes(String(max)), `"${text}" does not name the maximum ${max}`);
}
