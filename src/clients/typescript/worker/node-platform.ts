/** The parts of a worker that need Node.js. */
import { createClientEffects } from "../system.ts";
import type { WorkerPlatform } from "./client-worker.ts";
import { openGrpcTransport } from "./grpc-transport.ts";
import { SandboxPool } from "./sandbox/pool.ts";

export const nodeWorkerPlatform: WorkerPlatform = {
  openGrpcTransport,
  // A sandbox starts and ends in real time, also while the clock of a test server is paused.
  createSandboxes: (name, options, { timers, testServer }) =>
    new SandboxPool(name, options, testServer ? createClientEffects().timers : timers),
};
