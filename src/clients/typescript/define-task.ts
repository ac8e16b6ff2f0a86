/** The entry point for defining tasks. */

import type { StandardSchemaV1 } from "@standard-schema/spec";
import { checkOptions, namesOf } from "./check-options.ts";
import type { HandlerContext } from "./client.ts";
import { invalidArgument, type TaskFailedError } from "./errors.ts";
import { checkQueueName } from "./producer/create-input.ts";
import {
  checkDeclaration,
  checkDefinitionOptions,
  producerOptionsOf,
} from "./tasks/declaration.ts";
import type {
  DeclaredLimit,
  DeclaredQueue,
  DeclaredSchedule,
  DefinitionOptions,
  Dependencies,
  NewTaskOptions,
  NoDependencies,
  ResultsOf,
  SandboxOptions,
  SignalSchemas,
  TaskDefinition,
} from "./tasks/definition.ts";
import { isTaskDefinition } from "./tasks/definition.ts";
import { announceDefinition } from "./tasks/reloads.ts";
import { serveKey } from "./worker/sandbox/messages.ts";
import { serveSandbox } from "./worker/sandbox/serve.ts";

/** The argument of `defineTask`. */
export interface TaskConfig<
  Payload,
  Input,
  ResultSchema,
  Returned,
  After extends Dependencies,
  Signals extends SignalSchemas = SignalSchemas,
> {
  /** The name of the task's queue: 1..128 characters of A-Z a-z 0-9 . _ : - */
  readonly name: string;
  /**
   * The schema of the payload, from any library that implements Standard Schema. Producers pass its
   * input, and every attempt receives the output that the producer got. Without a schema, the
   * payload has the type of the handler's first parameter, and is not validated.
   */
  readonly payload?: StandardSchemaV1<Input, Payload> | undefined;
  /**
   * The schema of the result. The handler returns its input, and `handle.result()` its output.
   * Without a schema, the result has the handler's return type, and is not validated.
   */
  readonly result?: ResultSchema;
  /**
   * The options of its tasks, unless a call sets others. Attempts, backoff, time limit, lease and retention are
   * published, and hold for every producer. The others, such as keys, may be functions of the payload, or come
   * from one function.
   */
  readonly options?:
    | DefinitionOptions<Payload>
    | ((payload: Payload) => NewTaskOptions | PromiseLike<NewTaskOptions>)
    | undefined;
  /** The settings of its queue, such as `ordered` and `deadLetterQueue`. */
  readonly queue?: DeclaredQueue | undefined;
  /** Up to 8 concurrency and rate limits. */
  readonly limit?: DeclaredLimit | readonly DeclaredLimit[] | undefined;
  /** Up to 32 schedules. The server names each `<name>.<key>`, and deletes one that is no longer declared. */
  readonly schedules?: Readonly<Record<string, DeclaredSchedule<NoInfer<Input>>>> | undefined;
  /**
   * The tasks of a workflow that must complete first, by their names in that workflow. The handler
   * receives their results in `context.results`.
   */
  readonly after?: After;
  /** Runs the handler in a worker thread or a child process. By default it runs in the worker. */
  readonly sandbox?: SandboxOptions | undefined;
  /**
   * Processes one task and returns its result. An error fails the attempt; see also `FailTask`,
   * `RetryTask` and `PostponeTask`. A program that only enqueues needs no handler.
   */
  readonly handler?:
    | HandlerFor<Payload, ResultsOf<After>, ResultSchema, Returned, Signals>
    | undefined;
  /**
   * The schemas of the signals that the handler waits for, by name. A handle rejects any other signal, and
   * a wait skips one that is invalid. By default, all signals are allowed.
   */
  readonly signals?: Signals | undefined;
  /**
   * Compensates for a task that was canceled after it had started. It runs at least once, when the handler
   * has ended, and the task is canceled only then. It can use steps, and is retried like a handler.
   */
  readonly onCancel?:
    | ((payload: NoInfer<Payload>, context: HandlerContext<ResultsOf<After>, Signals>) => unknown)
    | undefined;
  /** The same for a task that has failed for good, also by a crash. Its error is that of the task. */
  readonly onFailure?:
    | ((
        payload: NoInfer<Payload>,
        context: HandlerContext<ResultsOf<After>, Signals>,
        error: TaskFailedError,
      ) => unknown)
    | undefined;
}

/** The handler of a definition. */
export type DefinitionHandler<
  Payload,
  Results,
  Returned,
  Signals extends SignalSchemas = SignalSchemas,
> = (
  payload: Payload,
  context: HandlerContext<Results, Signals>,
) => Returned | PromiseLike<Returned>;

/**
 * A result schema determines what a handler returns. The condition encloses the whole function,
 * because the compiler would otherwise widen the literals that the handler returns.
 */
export type HandlerFor<
  Payload,
  Results,
  Schema,
  Returned,
  Signals extends SignalSchemas = SignalSchemas,
> = Schema extends StandardSchemaV1
  ? DefinitionHandler<Payload, Results, StandardSchemaV1.InferInput<Schema>, Signals>
  : DefinitionHandler<Payload, Results, Returned, Signals>;

/** The parts of a definition that only workers need. */
export type Implementation<
  Payload,
  ResultSchema,
  Returned,
  After extends Dependencies,
  Signals extends SignalSchemas,
> = Pick<
  TaskConfig<Payload, unknown, ResultSchema, Returned, After, Signals>,
  "handler" | "onCancel" | "onFailure" | "sandbox"
>;

/** What `defineTask` returns. */
export interface DefinedTask<
  Payload,
  Input,
  ResultSchema,
  Returned,
  After extends Dependencies,
  Signals extends SignalSchemas,
> extends TaskDefinition<
    Input,
    ResultSchema extends StandardSchemaV1 ? StandardSchemaV1.InferOutput<ResultSchema> : Returned,
    After,
    Signals
  > {
  /**
   * Returns the same definition with a handler. A shared package can thus hold the contract, and producers
   * need not import the worker's code.
   * @example const worker = client.createWorker({ tasks: [sendMail.implement({ handler })] });
   */
  implement<Own extends Returned = Returned>(
    parts: Implementation<Payload, ResultSchema, Own, After, Signals>,
  ): DefinedTask<Payload, Input, ResultSchema, Own, After, Signals>;
}

const implementationNames = new Set(["handler", "onCancel", "onFailure", "sandbox"]);
const configNames = namesOf<TaskConfig<unknown, unknown, unknown, unknown, Dependencies>>()([
  "name",
  "payload",
  "result",
  "options",
  "queue",
  "limit",
  "schedules",
  "after",
  "sandbox",
  "handler",
  "signals",
  "onCancel",
  "onFailure",
]);
const sandboxNames = namesOf<SandboxOptions>()(["kind", "module", "memoryMb", "env"]);

/**
 * Defines a kind of task once, for producers, workers, schedules and workflows.
 *
 * @example
 * const sendMail = defineTask({
 *   name: "mail",
 *   payload: z.object({ to: z.string() }),
 *   options: { maxAttempts: 5, backoffSeconds: "1m" },
 *   handler: async ({ to }, { abortSignal }) => ({ messageId: await send(to, abortSignal) }),
 * });
 * @throws QuorumQError invalid_argument
 */
export function defineTask<
  Payload = unknown,
  Input = Payload,
  ResultSchema extends StandardSchemaV1 | undefined = undefined,
  Returned = unknown,
  After extends Dependencies = NoDependencies,
  Signals extends SignalSchemas = SignalSchemas,
>(
  config: TaskConfig<Payload, Input, ResultSchema, Returned, After, Signals>,
): NoInfer<DefinedTask<Payload, Input, ResultSchema, Returned, After, Signals>>;
export function defineTask(given: object): TaskDefinition {
  const config = given as TaskConfig<never, unknown, StandardSchemaV1, unknown, Dependencies>;
  const {
    name,
    after = {},
    sandbox,
    handler,
    signals,
    onCancel,
    onFailure,
    ...parts
  } = checkOptions(config, configNames);
  checkQueueName(name, "name");
  const options = checkDefinitionOptions(parts.options);
  for (const [field, value] of Object.entries({ handler, onCancel, onFailure })) {
    if (value !== undefined && typeof value !== "function")
      throw invalidArgument(`${field}: must be a function`);
  }
  if (typeof (signals ?? {}) !== "object" || Array.isArray(signals))
    throw invalidArgument(
      "signals: must be an object of schemas, such as { approved: z.string() }",
    );
  for (const [signal, schema] of Object.entries(signals ?? {}))
    checkSchema(`signals.${signal}`, schema ?? ({} as never));
  if (Array.isArray(after) || !Object.values(after).every(isTaskDefinition)) {
    throw invalidArgument("after: must be an object of task definitions, such as { video: cut }");
  }
  const definition: TaskDefinition & { implement(own: object): unknown } = {
    name,
    payload: checkSchema("payload", parts.payload),
    result: checkSchema("result", parts.result),
    options,
    "~options": producerOptionsOf(options),
    ...checkDeclaration(parts),
    after,
    sandbox: sandbox === undefined ? undefined : checkSandbox(sandbox),
    handler,
    signals,
    onCancel,
    onFailure,
    implement: (own) => defineTask({ ...config, ...checkOptions(own, implementationNames) }),
    with: (payload, own) => ({ definition, payload, options: own }),
  };
  if (sandbox) Object.defineProperty(definition, Symbol.for(serveKey), { value: serveSandbox });
  if (handler) announceDefinition(definition);
  return Object.freeze(definition);
}

function checkSchema(name: string, schema: StandardSchemaV1 | null | undefined) {
  if (schema === undefined || schema === null) return undefined;
  if (typeof schema["~standard"]?.validate === "function") return schema;
  throw invalidArgument(`${name}: must be a Standard Schema, as zod, valibot and ArkType create`);
}

function checkSandbox(given: SandboxOptions): SandboxOptions {
  const sandbox = checkOptions(given, sandboxNames, "sandbox");
  const { kind, module, memoryMb = 1 } = sandbox;
  if (kind !== "thread" && kind !== "process") {
    throw invalidArgument('sandbox.kind: must be "thread" or "process"');
  }
  if (!/^(file:|[/\\]|[A-Za-z]:[/\\])/u.test(String(module))) {
    throw invalidArgument(
      "sandbox.module: must be a file URL or an absolute path; pass import.meta.url",
    );
  }
  if (typeof (sandbox.env ?? {}) !== "object" || Array.isArray(sandbox.env)) {
    throw invalidArgument("sandbox.env: must be an object with the variables by name");
  }
  if (!(Number.isInteger(memoryMb) && memoryMb > 0)) {
    throw invalidArgument("sandbox.memoryMb: must be a positive integer");
  }
  return sandbox;
}
