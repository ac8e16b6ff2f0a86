/** The entry point for creating clients in Node.js. */

import { buildClient, type ClientRuntime } from "./build-client.ts";
import type { Client, MultiClusterClient } from "./client.ts";
import type { ClientOptions, MultiClusterOptions, ServerUrl } from "./client-options.ts";
import { createLeaderElector } from "./coordination/leader-elector.ts";
import { createOwner } from "./coordination/owner.ts";
import { createGrpcFinder } from "./grpc/discovery.ts";
import { AutoTaskStream } from "./producer/auto-stream.ts";
import { HttpTaskStream } from "./producer/http-stream.ts";
import { createClientWorker } from "./worker/client-worker.ts";
import { nodeWorkerPlatform } from "./worker/node-platform.ts";

const runtime: ClientRuntime = {
  isShortLived: false,
  createGrpcFinder,
  openStream: (connection, events) =>
    connection.settings.transport === "http"
      ? new HttpTaskStream(connection.http)
      : new AutoTaskStream(connection, events),
  createWorker: (...args) => createClientWorker(nodeWorkerPlatform, ...args),
  createLeaderElector,
  createOwner,
};

/**
 * Creates a client. It connects on the first call, and finds the cluster's other nodes and its gRPC
 * port by itself.
 *
 * @param url - defaults to the variable `QUORUMQ_URL`, and then to "http://localhost:8080"
 * @throws QuorumQError invalid_argument
 * @example
 * const client = createClient("http://localhost:8080", { token: process.env.TOKEN });
 * const handle = await client.tasks.enqueue(sendMail, { to: "ada@example.org" });
 * const { messageId } = await handle.result();
 */
export function createClient(url?: ServerUrl, options?: ClientOptions): Client;
/**
 * Creates a client that spreads tasks across independent clusters, skipping any that is down.
 * @example
 * const client = createClient({
 *   clusters: [
 *     { name: "east", url: "http://10.1.0.1:8080" },
 *     { name: "west", url: "http://10.2.0.1:8080" },
 *   ],
 * });
 */
export function createClient(options: MultiClusterOptions): MultiClusterClient;
/** Creates a client whose URL is among its options. */
export function createClient(
  options: ClientOptions & { readonly url?: ServerUrl | undefined },
): Client;
export function createClient(first?: unknown, second?: unknown): Client | MultiClusterClient {
  return buildClient(runtime, first, second);
}
