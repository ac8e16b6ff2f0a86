/** Shared setup for the worker's tests: a worker of the SDK and a scripted server. */
import { afterEach, beforeEach } from "node:test";
import {
  type ClientLogger,
  createClient,
  QuorumQError,
  type TaskHandler,
  type Worker,
  type WorkerOptions,
} from "../../../../src/clients/typescript/index.ts";
import { FakeServer } from "./fake-server.ts";
import { ManualEffects } from "./manual-effects.ts";

export let server: FakeServer;
export let endpoint: string;
export let effects: ManualEffects;
export const workers: Worker[] = [];
export const errors: { code: string; taskId: string | undefined }[] = [];
/** Ends the manual handlers, for which a stopping worker would wait. */
const openers: (() => void)[] = [];

beforeEach(async () => {
  server = new FakeServer();
  endpoint = await server.listen();
  effects = new ManualEffects();
  errors.length = 0;
});

afterEach(async () => {
  server.holdAcks = false;
  server.rejectSettles.clear();
  const stopped = workers.splice(0).map((worker) => worker.stop({ graceSeconds: 0 }));
  for (const open of openers.splice(0)) open();
  await Promise.all(stopped);
  server.close();
});

/**
 * Uses real timers, because no test waits for one; `manual` is for tests that advance the clock.
 */
export async function start(
  handler: TaskHandler,
  options: Partial<WorkerOptions> & {
    readonly manual?: boolean;
    readonly logger?: ClientLogger;
  } = {},
): Promise<Worker> {
  const { manual, logger, ...rest } = options;
  const worker = createClient({
    grpc: endpoint,
    ...(manual === true ? { effects } : {}),
    ...(logger === undefined ? {} : { logger }),
  }).createWorker({
    queues: ["mail"],
    handler,
    onError: ({ code }, taskId) => errors.push({ code, taskId }),
    ...rest,
  });
  workers.push(worker);
  await worker.start();
  return worker;
}

/** A handler that finishes when the test resolves it. */
export function manualHandler() {
  const waiting: (() => void)[] = [];
  const aborted: unknown[] = [];
  const open = () => {
    for (const resolve of waiting.splice(0)) resolve();
  };
  openers.push(open);
  return {
    aborted,
    get running() {
      return waiting.length;
    },
    open,
    handler: (_task: unknown, { abortSignal: signal }: { abortSignal: AbortSignal }) =>
      new Promise<void>((resolve) => {
        signal.addEventListener("abort", () => aborted.push(signal.reason));
        waiting.push(resolve);
      }),
  };
}

export function results() {
  return server.settlesOf("result_batch").flatMap((frame) => frame.results);
}

export function code(error: unknown): unknown {
  return error instanceof QuorumQError ? error.code : error;
}

/** Waits for a Ready or a settle, which shows that everything sent before has arrived. */
export async function nextIteration(): Promise<void> {
  await new Promise(setImmediate);
}
