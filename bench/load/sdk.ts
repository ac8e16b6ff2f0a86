/** The SDK's plain calls, from the build that is being measured. */
import type * as Sdk from "../../src/client/index.ts";
import { distFolder } from "../paths.ts";
import type { Target } from "./protocol.ts";

export interface PlainSdk<Payload> {
  enqueue(queue: string, payload: Payload, options?: Sdk.TaskOptions): Promise<unknown>;
  enqueueMany(queue: string, payloads: readonly Payload[]): Promise<unknown>;
  /** Starts a worker, and returns a function that stops it. */
  work(
    queues: readonly string[],
    concurrency: number,
    handler: (payload: Payload) => Promise<unknown>,
  ): Promise<() => Promise<unknown>>;
  close(): Promise<unknown>;
}

export async function importSdk(): Promise<typeof Sdk> {
  return import(new URL("client/index.js", distFolder).href);
}

/** Uses the deprecated functions if the build has no `createClient`, or BENCH_SDK is `deprecated`. */
export async function connectSdk<Payload>(target: Target): Promise<PlainSdk<Payload>> {
  const sdk = await importSdk();
  const isCurrent = "createClient" in sdk && process.env["BENCH_SDK"] !== "deprecated";
  return isCurrent ? current(sdk, target) : deprecated(sdk, target);
}

async function started(worker: Sdk.Worker): Promise<() => Promise<unknown>> {
  await worker.start();
  return () => worker.stop();
}

function current<Payload>(sdk: typeof Sdk, { http, token }: Target): PlainSdk<Payload> {
  // A busy machine must not make a measurement fall back to HTTP.
  const client = sdk.createClient(http, { token, transport: "grpc" });
  const { tasks } = client;
  return {
    enqueue: (queue, payload, options) => tasks.enqueue(queue, payload, options as object),
    enqueueMany: (queue, payloads) =>
      tasks.enqueueMany(payloads.map((payload) => ({ queue, payload }))),
    work(queues, concurrency, handler) {
      const definitions = queues.map((name) => sdk.defineTask({ name, handler }));
      return started(client.createWorker({ tasks: definitions, concurrency }));
    },
    close: () => client.close(),
  };
}

function deprecated<Payload>(sdk: typeof Sdk, { grpc, token }: Target): PlainSdk<Payload> {
  const connect = { endpoints: grpc, token };
  const producer = sdk.createProducer(connect);
  return {
    enqueue(queue, payload, options) {
      if (options?.fairnessKey === undefined) return producer.enqueue(queue, payload, options);
      const { fairnessKey: key, ...others } = options;
      return producer.enqueue(queue, payload, { key, ...others });
    },
    enqueueMany: (queue, payloads) => producer.enqueueMany(queue, payloads),
    work(queues, concurrency, handle) {
      const handler: Sdk.TaskHandler = (task) => handle(task.json() as Payload);
      return started(sdk.createWorker(connect, { queues, concurrency, handler }));
    },
    close: () => producer.close(),
  };
}
