/** The worker of release 0.1, which is the one that `client.createWorker` uses. */

import { checkList, checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import type { ConnectOptions } from "../grpc/connect.ts";
import {
  type ClustersOptions,
  checkTarget,
  connectionsOf,
  hasClusters,
} from "../multi-cluster/clusters.ts";
import { MultiClusterWorker } from "../multi-cluster/worker.ts";
import type { AnyTasks } from "../task-map.ts";
import { grpcConnection } from "../worker/grpc-connection.ts";
import { type Worker, type WorkerOptions, workerOptionNames } from "../worker/options.ts";
import { StreamWorker } from "../worker/stream-worker.ts";
import type { TaskHandler } from "../worker/worker-task.ts";

const optionNames = namesOf<WorkerOptions>()(workerOptionNames);

/**
 * Creates a worker for gRPC addresses.
 * @deprecated Use `createClient(url).createWorker`.
 */
export function createWorker<Tasks extends object = AnyTasks>(
  connect: ConnectOptions | ClustersOptions,
  options: WorkerOptions<Tasks>,
): Worker<Tasks> {
  const target = checkTarget(connect, optionNames);
  const given = checkOptions(options, optionNames);
  if (typeof given.handler !== "function") {
    throw invalidArgument("handler: missing; pass the function that processes a task");
  }
  if (given.queues !== undefined) checkList("queues", given.queues);
  const handler = given.handler as TaskHandler;
  // Payloads are not checked at run time; their types are the application's own claim.
  const own = { ...given, handler };
  const worker: Worker = hasClusters(target)
    ? new MultiClusterWorker([...connectionsOf(target).values()].map(grpcConnection), own)
    : new StreamWorker(grpcConnection(target), own);
  return worker as Worker<never> as Worker<Tasks>;
}
