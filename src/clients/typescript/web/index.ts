/**
 * The SDK for runtimes without Node's modules, such as Cloudflare Workers, Vercel's edge runtime and
 * browsers. The package's export conditions select it. It sends everything with `fetch`.
 *
 * Every other file in this folder replaces the SDK's file of the same name (deploy/build/web.mjs).
 */

import { buildClient, type ClientRuntime } from "../build-client.ts";
import { invalidArgument } from "../errors.ts";
import { HttpTaskStream } from "../producer/http-stream.ts";
import { createClientWorker, type WorkerPlatform } from "../worker/client-worker.ts";

export { createFence } from "../coordination/fence.ts";
export { defineTask } from "../define-task.ts";
export {
  FailTask,
  PostponeTask,
  QuorumQError,
  RetryTask,
  TaskFailedError,
} from "../errors.ts";
export { outboxMigration } from "../outbox/format.ts";
export { sdkVersion } from "../version.ts";

function needsNode(name: string): () => never {
  return () => {
    throw invalidArgument(`${name}: needs Node.js`);
  };
}

/** Web Crypto is asynchronous, and a codec is not. */
export const aesGcmCodec = needsNode("aesGcmCodec");

const workerPlatform: WorkerPlatform = {
  openGrpcTransport: needsNode("transport: gRPC"),
  createSandboxes: needsNode("sandbox"),
};

const runtime: ClientRuntime = {
  isShortLived: true,
  createGrpcFinder({ transport, grpc }) {
    if (transport === "grpc" || grpc !== undefined) needsNode("transport: gRPC")();
    return async () => null;
  },
  openStream: ({ http }) => new HttpTaskStream(http),
  createWorker: (...args) => createClientWorker(workerPlatform, ...args),
  createLeaderElector: needsNode("createLeaderElector"),
  createOwner: needsNode("createOwner"),
};

export function createClient(target?: unknown, options?: unknown) {
  return buildClient(runtime, target, options);
}
