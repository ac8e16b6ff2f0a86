/** The parts of a worker that need Node.js. */
import { createClientEffects } from "../system.ts";
import type { WorkerPlatform } from "./client-worker.ts";
import { watchProcessExit } from "./process-exit.ts";
import { SandboxPool } from "./sandbox/pool.ts";
import { createWorkerStream } from "./worker-stream.ts";

export const nodeWorkerPlatform: WorkerPlatform = {
  openGrpcTransport(connect, settings, events) {
    const options = { ...connect, confirmsLastAttempt: true, sendsReceipts: true, ...settings };
    return createWorkerStream(options, events);
  },
  // A sandbox starts and ends in real time, also while the clock of a test server is paused.
  createSandboxes: (name, options, { clock, timers, testServer }) =>
    testServer
      ? new SandboxPool(name, options, createClientEffects().timers, clock)
      : new SandboxPool(name, options, timers),
  watchProcessExit,
};
