/** The calls of `client.tasks` that create tasks. */

import { invalidArgument, type QuorumQError } from "../errors.ts";
import { callOf, type OpenCalls } from "../http/api.ts";
import { awaitable } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { Enqueued, EnqueueOutcome } from "../producer/create-call.ts";
import type { EnqueueItem } from "../producer/create-input.ts";
import { enqueueStream } from "../producer/enqueue-stream.ts";
import type { EnqueueCallOptions, TaskProducer } from "../producer/options.ts";
import {
  type BoundTask,
  type Independent,
  isTaskDefinition,
  type NewTaskOptions,
  type TaskDefinition,
  type Uninferred,
  type UntypedTask,
} from "./definition.ts";
import { ClientTaskHandle, type HandleOwner, type TaskHandle } from "./handle.ts";
import { checkIndependent, isBoundTask, prepareTask, requirePayload } from "./prepare.ts";
import { isThenable } from "./validate.ts";

/** The outcome for one task of `enqueueMany`. */
export type EnqueueResult<Task = UntypedTask> =
  | { readonly kind: "created"; readonly handle: HandleOf<Task> }
  | { readonly kind: "rejected"; readonly error: QuorumQError };

/** The handle for a task that `TaskDefinition.with` describes. */
export type HandleOf<Task> =
  Task extends BoundTask<infer Input, infer Result> ? TaskHandle<Result, Input> : TaskHandle;

/** The payload may be omitted if the definition does not say what it is. */
export type EnqueueArguments<Input> = unknown extends Input
  ? [payload?: Input, options?: NewTaskOptions & CallOptions]
  : [payload: Input, options?: NewTaskOptions & CallOptions];

/** The calls that create tasks. The client's own retries never create a task twice. */
export interface TaskCreation {
  /**
   * Creates a task on a queue, and resolves once it is durable. Calls that are made in the same
   * event-loop iteration share a request, and succeed or fail individually.
   * @param payload - any JSON value except null. A Uint8Array is stored byte for byte; unless it
   *   holds JSON, it needs gRPC.
   * @throws QuorumQError with the server's code, or `timeout` (no task was created),
   *   `unknown_outcome` (the task may exist), `overloaded` (too many tasks are queued in this
   *   client) or `closed`
   */
  enqueue(
    queue: string,
    payload: unknown,
    options?: NewTaskOptions & CallOptions,
  ): Promise<TaskHandle>;
  /**
   * Creates a task of a definition. The options override the definition's.
   * @throws QuorumQError invalid_argument if the payload does not match the schema; see also above
   * @example const handle = await client.tasks.enqueue(sendMail, { to }, { delaySeconds: "5m" });
   */
  enqueue<Input, Result, After extends object>(
    definition: TaskDefinition<Input, Result, After> & Independent<After>,
    ...rest: EnqueueArguments<Uninferred<Input>>
  ): Promise<TaskHandle<Result, Input>>;
  /**
   * Creates tasks on any queues, in order. Await the call for one outcome per task, or iterate over
   * it to get each outcome as it arrives. A rejected task does not affect the others.
   *
   * An array is validated as a whole before any task is sent. Any other iterable may have any
   * length: it is read only as fast as tasks become durable, and an invalid task is an outcome.
   * @throws QuorumQError as for `enqueue`, if the error concerns the whole call; or the source's error
   * @example
   * const outcomes = await client.tasks.enqueueMany(users.map(({ to }) => sendMail.with({ to })));
   * for await (const outcome of client.tasks.enqueueMany(readRows())) count(outcome.kind);
   */
  enqueueMany<Task extends BoundTask | UntypedTask>(
    tasks: Iterable<Task> | AsyncIterable<Task>,
    options?: CallOptions,
  ): Promise<readonly EnqueueResult<Task>[]> & AsyncIterable<EnqueueResult<Task>>;
  /** Returns the handle of an existing task of a queue, without contacting the server. */
  handle(queue: string, id: string): TaskHandle;
  /** Returns the handle of an existing task of a definition, without contacting the server. */
  handle<Input, Result>(
    definition: TaskDefinition<Input, Result>,
    id: string,
  ): TaskHandle<Result, Input>;
}

type TaskKind = TaskDefinition | string;
type AnyTask = BoundTask | UntypedTask;

export interface EnqueueDeps extends HandleOwner {
  readonly calls: OpenCalls;
  /** Returns the producer for a call that starts now. @throws QuorumQError closed */
  producer(): TaskProducer;
}

export function createTaskCreation(deps: EnqueueDeps): TaskCreation {
  const enqueuer = new Enqueuer(deps);
  const calls = {
    enqueue: enqueuer.enqueue.bind(enqueuer),
    enqueueMany: enqueuer.enqueueMany.bind(enqueuer),
    handle(kind: TaskKind, id: string) {
      checkKind(kind);
      if (typeof id !== "string" || id === "") throw invalidArgument("id: must be a task's id");
      return new ClientTaskHandle(deps, kind, { id, duplicate: false });
    },
  };
  return calls as TaskCreation;
}

function checkKind(kind: TaskKind): void {
  if (typeof kind === "string" || isTaskDefinition(kind)) return;
  throw invalidArgument("the first argument must be a task definition or the name of a queue");
}

class Enqueuer {
  private readonly deps: EnqueueDeps;
  /** The last call of each definition whose schema is still validating. Later calls wait for it. */
  private readonly validating = new Map<TaskDefinition, Promise<unknown>>();

  constructor(deps: EnqueueDeps) {
    this.deps = deps;
  }

  /** Not async, because applications make one such call per task, and each Promise counts. */
  enqueue(kind: TaskKind, payload: unknown, options?: NewTaskOptions & CallOptions) {
    try {
      options?.signal?.throwIfAborted();
      return orAborted(this.start(kind, payload, options ?? undefined), options?.signal);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  private start(kind: TaskKind, payload: unknown, options: NewTaskOptions | undefined) {
    const { deps, validating } = this;
    const toHandle = (task: Enqueued): TaskHandle => new ClientTaskHandle(deps, kind, task);
    const producer = deps.producer();
    if (typeof kind === "string") {
      return producer.enqueueAs(
        toHandle,
        kind,
        requirePayload(payload),
        options as EnqueueCallOptions,
      );
    }
    checkKind(kind);
    checkIndependent(kind);
    const prepared = prepareTask(kind, payload, options);
    const send = (task: Awaited<typeof prepared>) =>
      producer.enqueueAs(toHandle, kind.name, task.payload, task.options as EnqueueCallOptions);
    const earlier = validating.size === 0 ? undefined : validating.get(kind);
    if (earlier === undefined && !isThenable(prepared)) return send(prepared);
    // Ordered queues rely on the order of calls, so a faster validation must not overtake.
    const turn = Promise.allSettled([prepared, earlier]);
    validating.set(kind, turn);
    return deps.calls.run(async () => {
      const [outcome] = await turn;
      if (validating.get(kind) === turn) validating.delete(kind);
      if (outcome.status === "rejected") throw outcome.reason;
      return send(outcome.value);
    });
  }

  enqueueMany(tasks: Iterable<AnyTask> | AsyncIterable<AnyTask>, options?: CallOptions) {
    const { calls } = this.deps;
    let isIterated = false;
    const collect = async (): Promise<readonly EnqueueResult[]> => {
      const { call } = callOf(options);
      call.signal?.throwIfAborted();
      if (Array.isArray(tasks)) return orAborted(this.sendArray(tasks, call), call.signal);
      const results: EnqueueResult[] = [];
      if (isIterated) throw invalidArgument("enqueueMany: either await it or iterate over it");
      for await (const result of this.sendStream(tasks, options)) results.push(result);
      return results;
    };
    // The tasks are created even if the caller neither awaits nor iterates.
    let all = Array.isArray(tasks) ? calls.run(collect) : undefined;
    const load = () => {
      all ??= calls.run(collect);
      return all;
    };
    queueMicrotask(() => void (isIterated || load()));
    return awaitable(load, () => {
      isIterated = all === undefined;
      return isIterated ? this.sendStream(tasks, options) : iterateOver(load());
    });
  }

  private async sendArray(tasks: readonly AnyTask[], { timeoutMs }: CallOptions) {
    const producer = this.deps.producer();
    const prepared: ReturnType<typeof toEnqueueItem>[] = [];
    try {
      for (const task of tasks) prepared.push(toEnqueueItem(task));
    } catch (error) {
      await Promise.allSettled(prepared);
      throw error;
    }
    const items = prepared.some(isThenable) ? await Promise.all(prepared) : prepared;
    const outcomes = await producer.enqueueBatch(items as EnqueueItem[], { timeoutMs });
    return outcomes.map((outcome, i) => this.resultOf(tasks[i] as AnyTask, outcome));
  }

  private async *sendStream(
    tasks: Iterable<AnyTask> | AsyncIterable<AnyTask>,
    options: CallOptions | undefined,
  ): AsyncGenerator<EnqueueResult> {
    const { timeoutMs, signal } = callOf(options).call;
    const source: object = Object(typeof tasks === "string" ? null : tasks);
    if (!(Symbol.iterator in source || Symbol.asyncIterator in source)) {
      throw invalidArgument("tasks: must be an array or another iterable of tasks");
    }
    const read: AnyTask[] = [];
    const prepare = (task: AnyTask) => {
      signal?.throwIfAborted();
      read.push(task);
      return toEnqueueItem(task);
    };
    const outcomes = enqueueStream(this.deps.producer(), tasks, { timeoutMs }, prepare);
    for await (const outcome of outcomes) yield this.resultOf(read.shift() as AnyTask, outcome);
  }

  private resultOf(task: AnyTask, outcome: EnqueueOutcome): EnqueueResult {
    if (outcome.kind !== "created") return { kind: "rejected", error: outcome.error };
    const kind = "definition" in task ? task.definition : task.queue;
    return { kind: "created", handle: new ClientTaskHandle(this.deps, kind, outcome) };
  }
}

function toEnqueueItem(task: AnyTask): EnqueueItem | Promise<EnqueueItem> {
  if (!isBoundTask(task)) {
    // With another name for the payload, the error about that name is the more useful one.
    if (!("data" in task)) requirePayload(task.payload);
    return task as EnqueueItem;
  }
  const { definition } = task;
  checkIndependent(definition);
  const flatten = ({ payload, options }: Awaited<typeof prepared>) =>
    ({ ...options, queue: definition.name, payload }) as EnqueueItem;
  const prepared = prepareTask(definition, task.payload, task.options);
  return isThenable(prepared) ? prepared.then(flatten) : flatten(prepared);
}

async function* iterateOver<Item>(items: Promise<readonly Item[]>): AsyncGenerator<Item> {
  yield* await items;
}

/** Rejects when the signal is aborted. The work continues, and may still take effect. */
function orAborted<Value>(work: Promise<Value>, signal: AbortSignal | undefined): Promise<Value> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    void work.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}
