/** The parts of a worker that need Node.js. */
import { createClientEffects } from "../system.ts";
import type { WorkerPlatform } from "./client-worker.ts";
import { grpcConnection } from "./grpc-connection.ts";
import { SandboxPool } from "./sandbox/pool.ts";

export const nodeWorkerPlatform: WorkerPlatform = {
  connectGrpc: grpcConnection,
  // A sandbox starts and ends in real time, also while the time of a test server stands still.
  createSandboxes: (name, options, { timers, testServer }) =>
    new SandboxPool(name, options, testServer ? createClientEffects().timers : timers),
};
