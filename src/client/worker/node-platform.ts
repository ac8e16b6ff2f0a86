/** The parts of a worker that need Node.js. */
import type { WorkerPlatform } from "./client-worker.ts";
import { grpcConnection } from "./grpc-connection.ts";
import { SandboxPool } from "./sandbox/pool.ts";

export const nodeWorkerPlatform: WorkerPlatform = {
  connectGrpc: grpcConnection,
  createSandboxes: (name, options, { timers }) => new SandboxPool(name, options, timers),
};
