/** The entry point for creating workers. */

import { checkWorkerOptions, withoutNulls } from "../check-options.ts";
import type { ConnectOptions } from "../grpc/connect.ts";
import { type ClustersOptions, connectionsOf, hasClusters } from "../multi-cluster/clusters.ts";
import { MultiClusterWorker } from "../multi-cluster/worker.ts";
import type { AnyTasks } from "../task-map.ts";
import { grpcConnection } from "./grpc-connection.ts";
import type { Worker, WorkerOptions } from "./options.ts";
import { StreamWorker } from "./stream-worker.ts";
import type { TaskHandler } from "./worker-task.ts";

/**
 * Creates a worker.
 *
 * @example
 * const worker = createWorker(
 *   { endpoints: "127.0.0.1:9092", token: process.env.TOKEN },
 *   {
 *     queues: ["mail"],
 *     concurrency: 20,
 *     handler: async (task, { signal }) => {
 *       await send(task.json(), { signal });
 *       return { sent: true };
 *     },
 *   },
 * );
 * await worker.start();
 * process.on("SIGTERM", () => worker.stop());
 */
export function createWorker<Tasks extends object = AnyTasks>(
  connect: ConnectOptions | ClustersOptions,
  options: WorkerOptions<Tasks>,
): Worker<Tasks> {
  const [target, given] = [withoutNulls(connect), withoutNulls(options)];
  checkWorkerOptions(given);
  const handler = given.handler as TaskHandler;
  // Payloads are not checked at run time; their types are the application's own claim.
  const own = { ...given, handler };
  const worker: Worker = hasClusters(target)
    ? new MultiClusterWorker([...connectionsOf(target).values()].map(grpcConnection), own)
    : new StreamWorker(grpcConnection(target), own);
  return worker as Worker<never> as Worker<Tasks>;
}
