/** Calls one handler as a worker would, but without a server. */

import { randomBytes } from "node:crypto";
import { checkOptions, namesOf } from "../clients/typescript/check-options.ts";
import { invalidArgument } from "../clients/typescript/errors.ts";
import type {
  ApplicationLogger,
  Client,
  TaskDefinition,
  TaskPayloadOf,
  TaskResultOf,
} from "../clients/typescript/index.ts";
import { silentLogger, withChild } from "../clients/typescript/logger.ts";
import { isTaskDefinition } from "../clients/typescript/tasks/definition.ts";
import { parseWith } from "../clients/typescript/tasks/validate.ts";
import { decodeData, parseValue, valueJson } from "../clients/typescript/values/encoding.ts";
import { storedFormOf } from "../clients/typescript/values/stored-form.ts";
import { failIfInvalid, runDefinition } from "../clients/typescript/worker/definition-handler.ts";
import { extendContext } from "../clients/typescript/worker/handler-context.ts";
import type { TaskContext, WorkerTask } from "../clients/typescript/worker/worker-task.ts";
import { type TaskFieldValues, taskFields } from "../common/base/task/fields.ts";
import { afterJson, MemoryOutput, MemorySteps } from "./memory-steps.ts";
import { epochMsOf, invalidOption, timeRule } from "./options.ts";
import type { RecordedStep, StepOptions } from "./step-types.ts";

export interface RunHandlerOptions extends StepOptions {
  /** The number of the attempt. Defaults to 1. */
  readonly attempt?: number | undefined;
  /** Defaults to the definition's or else 5, or to `attempt` if that is higher. Steps get as many. */
  readonly maxAttempts?: number | undefined;
  /** Further fields of `context.task`, such as `id`, `priority` or `fairnessKey`. */
  readonly task?:
    | (TaskFieldValues & { readonly id?: string; readonly priority?: number })
    | undefined;
  /** What the handlers in the definition's `after` have returned, by name. */
  readonly results?: Readonly<Record<string, unknown>> | undefined;
  /** What `context.now()` returns until a sleep ends: a `Date`, an RFC 3339 string, or ms. Defaults to now. */
  readonly startAt?: Date | string | number | undefined;
  /** The handler's `abortSignal`. By default it is never aborted. */
  readonly abortSignal?: AbortSignal | undefined;
  /** The handler's `client`, such as that of a test server. Without it, any use is an error. */
  readonly client?: Client | undefined;
  /** The handler's `logger`. By default, nothing is printed. */
  readonly logger?: ApplicationLogger | undefined;
}

/** The promise of a handler's result, with what the handler has reported so far. */
export interface HandlerRun<Result> extends Promise<Result> {
  /** The calls of `progress`, in order. The text is "" if there was none. */
  readonly progress: readonly { readonly share: number; readonly text: string }[];
  /** The lines of `log`, in order. */
  readonly log: readonly string[];
  /** The text of `output`. */
  readonly output: string;
  /** The steps that have finished in this run, in order. */
  readonly steps: readonly RecordedStep[];
}

const optionNames = namesOf<RunHandlerOptions>()([
  "attempt",
  "maxAttempts",
  "task",
  "results",
  "startAt",
  "abortSignal",
  "client",
  "logger",
  "steps",
  "signals",
  "children",
  "batches",
]);

const taskNames = new Set(["id", "priority", ...Object.keys(taskFields)]);

/**
 * Calls a definition's handler in this thread, even if it has a sandbox. The payload and the result
 * pass through their schemas and JSON, as they do on their way through a server. Steps are kept in
 * memory, and the handler runs only once: sleeps and the backoffs of steps end at once, and so do timeouts
 * without a signal. `onCancel` and `onFailure` need a test server.
 *
 * @example
 * const run = runHandler(sendMail, { to: "ada@example.org" }, { attempt: 2 });
 * expect(await run).toEqual({ messageId: "7" });
 * expect(run.log).toEqual(["sent"]);
 *
 * @returns what `handle.result()` would return
 * @throws whatever the handler throws; FailTask if the payload or the result is invalid
 */
export function runHandler<Definition extends TaskDefinition>(
  definition: Definition,
  payload: TaskPayloadOf<Definition>,
  options?: RunHandlerOptions,
): HandlerRun<TaskResultOf<Definition>> {
  const progress: HandlerRun<unknown>["progress"][number][] = [];
  const log: string[] = [];
  const reporter: Reporter = {
    progress: (share, text = "") => void progress.push({ share, text }),
    log: (line) => void log.push(line),
  };
  const steps: RecordedStep[] = [];
  const output = new MemoryOutput();
  const result = run(definition, payload, options, { reporter, steps, output });
  const get = () => [...output.parts.values()].join("");
  const reports = { progress, log, steps, output: "" };
  const running = Object.assign(result as Promise<TaskResultOf<Definition>>, reports);
  return Object.defineProperty(running, "output", { get });
}

type Reporter = Pick<WorkerTask, "progress" | "log">;

async function run(
  definition: TaskDefinition,
  payload: unknown,
  given: RunHandlerOptions | undefined,
  { reporter, steps, output }: { reporter: Reporter; steps: RecordedStep[]; output: MemoryOutput },
): Promise<unknown> {
  if (!isTaskDefinition(definition) || definition.handler === undefined)
    throw invalidArgument("definition: must come from defineTask, and have a handler");
  const options = checkOptions<RunHandlerOptions>(given, optionNames) as RunHandlerOptions;
  const ownMax =
    typeof definition.options === "object" ? definition.options.maxAttempts : undefined;
  const {
    attempt = 1,
    maxAttempts = Math.max(attempt, ownMax ?? 5),
    client = absentClient,
  } = options;
  for (const [name, value] of Object.entries({ attempt, maxAttempts })) {
    if (!Number.isInteger(value) || value < 1)
      throw invalidArgument(`${name}: must be an integer, 1 or more`);
  }
  const bytes = Buffer.from(await payloadJson(definition, payload ?? {}).catch(failIfInvalid));
  const startMs = options.startAt === undefined ? Date.now() : epochMsOf(options.startAt);
  if (startMs === null) throw invalidOption("startAt", timeRule);
  const task: WorkerTask = {
    // Idempotency keys contain the id, so two calls must not share one.
    id: `00000000-0000-7000-8000-${randomBytes(6).toString("hex")}`,
    queue: definition.name,
    payload: bytes,
    json: () => parseValue(bytes.toString()),
    priority: 0,
    attempt,
    maxAttempts,
    tenant: "default",
    createdAtMs: startMs,
    leaseToken: attempt,
    results: {},
    ...checkOptions(options.task, taskNames, "task"),
    ...reporter,
  };
  const { abortSignal = new AbortController().signal } = options;
  const memory = new MemorySteps(task, abortSignal, options, steps, output);
  const base: TaskContext = {
    abortSignal,
    now: () => new Date(memory.nowMs),
    logger: withChild(options.logger ?? silentLogger),
    heartbeat: async () => undefined,
    setCost: () => undefined,
    output: (text) => memory.writeOutput(text),
    trace: {},
  };
  const context = extendContext(base, task, client);
  context.results = decodeData(afterJson(options.results ?? {})) as typeof context.results;
  const returned = await memory.run((step) => {
    context.step = step;
    return runDefinition(definition, task.json(), context);
  });
  return parseWith(definition.result, "result", decodeData(afterJson(returned)));
}

async function payloadJson({ payload: schema }: TaskDefinition, payload: unknown): Promise<string> {
  const stored = schema ? (await storedFormOf(schema, "payload", payload)).value : payload;
  return valueJson(stored, "payload");
}

const absentClient = new Proxy({} as Client, {
  get() {
    throw invalidArgument("client: the handler uses it; pass that of a test server to runHandler");
  },
});
