/** The SDK's plain calls, from the build that is being measured. */
import type * as Sdk from "../../src/clients/typescript/index.ts";
import { distFolder } from "../paths.ts";
import type { Target } from "./protocol.ts";

export interface PlainSdk<Payload> {
  enqueue(queue: string, payload: Payload, options?: Sdk.NewTaskOptions): Promise<unknown>;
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

async function started(worker: Sdk.Worker): Promise<() => Promise<unknown>> {
  await worker.start();
  return () => worker.stop();
}

export async function connectSdk<Payload>({ http, token }: Target): Promise<PlainSdk<Payload>> {
  const sdk = await importSdk();
  // A busy machine must not make a measurement fall back to HTTP.
  const client = sdk.createClient(http, { token, transport: "grpc" });
  const { tasks } = client;
  return {
    enqueue: (queue, payload, options) => tasks.enqueue(queue, payload, options),
    enqueueMany: (queue, payloads) =>
      tasks.enqueueMany(payloads.map((payload) => ({ queue, payload }))),
    work(queues, concurrency, handler) {
      const definitions = queues.map((name) => sdk.defineTask({ name, handler }));
      return started(client.createWorker({ tasks: definitions, concurrency }));
    },
    close: () => client.close(),
  };
}
