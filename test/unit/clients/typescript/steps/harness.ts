/** Runs handlers with steps on a test server, through a worker whose step requests can be disturbed. */
import type { TestContext } from "node:test";
import type { TaskConfig } from "../../../../../src/clients/typescript/define-task.ts";
import {
  type ClientLogger,
  createClient,
  defineTask,
  type HandlerContext,
  type NewTaskOptions,
  type TaskDefinition,
  type WorkerSettings,
} from "../../../../../src/clients/typescript/index.ts";
import {
  type TestServerLink,
  testServerEffects,
} from "../../../../../src/clients/typescript/system.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

type Response = Awaited<ReturnType<TestServerLink["send"]>>;

export interface SentItem {
  readonly op: string;
  readonly name?: string;
}

export interface Setup {
  readonly options?: NewTaskOptions;
  readonly others?: readonly TaskDefinition[];
  /** Further members of the definition. */
  readonly config?: Pick<
    TaskConfig<unknown, unknown, undefined, unknown, Record<never, never>>,
    "signals" | "onCancel" | "onFailure"
  >;
  /** By default, the handler starts from the top after every suspension. */
  readonly worker?: WorkerSettings;
  readonly logger?: ClientLogger;
  /** For a handler that waits for its time limit; see `TestServerOptions`. */
  readonly idleSeconds?: number;
  /** Serves a request for steps. `forward` sends it to the server, or else the items that it is given. */
  intercept?(
    items: readonly SentItem[],
    forward: (others?: readonly object[]) => Promise<Response>,
  ): Promise<Response>;
  /** Serves an append to the output. */
  interceptOutput?(forward: () => Promise<Response>): Promise<Response>;
}

const reported = ["completed", "failed", "retried", "suspended", "lost", "canceled"] as const;

export function itemError(items: readonly SentItem[], code: string): Response {
  const results = items.map(() => ({ code, error: code }));
  return { status: 200, headers: {}, text: JSON.stringify({ results }) };
}

/** Enqueues one task for the handler. */
export async function startTask<Result>(
  t: TestContext,
  handler: (context: HandlerContext) => Promise<Result>,
  {
    options,
    others = [],
    config,
    worker: settings,
    logger,
    idleSeconds = 60,
    intercept = (_, forward) => forward(),
    interceptOutput = (forward) => forward(),
  }: Setup = {},
) {
  const server = await createTestServer({ startAt: "2030-01-01T00:00:00Z", idleSeconds });
  const effects = testServerEffects().get(server.url);
  const link = effects?.testServer;
  if (!link) throw new Error("the test server is not registered");
  const requests: (readonly SentItem[])[] = [];
  const send: TestServerLink["send"] = (request) => {
    if (request.path.endsWith("/output")) return interceptOutput(() => link.send(request));
    if (request.path !== "/v1/tasks/steps") return link.send(request);
    const { items } = JSON.parse(`${request.body}`);
    requests.push(items);
    return intercept(items, (others) =>
      link.send(others ? { ...request, body: JSON.stringify({ items: others }) } : request),
    );
  };
  const client = createClient(server.url, {
    ...(logger && { logger }),
    effects: { ...effects, testServer: { ...link, send } },
  });
  const job = defineTask({
    ...config,
    name: "job",
    options: { backoffPolicy: "fixed", backoffSeconds: 1, ...options },
    handler: (_: object, context) => handler(context),
  });
  const worker = client.createWorker({ tasks: [job, ...others], parkedExecutions: 0, ...settings });
  const events: string[] = [];
  for (const name of reported) worker.on(name, () => void events.push(name));
  t.after(async () => {
    await Promise.all([client.close(), server.close()]);
  });
  const handle = await server.client.tasks.enqueue(job, {});
  await worker.start();
  return { ...server, job, handle, worker, events, requests };
}

/** Sets one of the worker's real waits to 100 ms for a test. */
export function shorten(t: TestContext, name: keyof typeof constants & `clientStep${string}Ms`) {
  const before = constants[name];
  t.after(() => Object.assign(constants, { [name]: before }));
  Object.assign(constants, { [name]: 100 });
}

/** Takes real time, like a query. */
export const realWork = () => new Promise((resolve) => setTimeout(resolve, 2));

export function gate() {
  let open = (): void => undefined;
  const opened = new Promise<void>((resolve) => {
    open = () => resolve();
  });
  return { open, opened };
}

/** Like `p-limit` with a concurrency of 1. */
export function createLimiter() {
  let tail: Promise<unknown> = Promise.resolve();
  return <Result>(work: () => Promise<Result>) => {
    const result = tail.then(work);
    tail = result.catch(() => undefined);
    return result;
  };
}
