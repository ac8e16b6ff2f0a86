/** The calls of `client.tasks` that create tasks. */

import { checkList, checkOptions } from "../check-options.ts";
import { describeThrown } from "../error-text.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { callOf } from "../http/api.ts";
import { awaitable } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import { warnOnce } from "../logger.ts";
import type { Database } from "../outbox/drivers.ts";
import { ClientOutboxHandle, type OutboxHandle } from "../outbox/handle.ts";
import type { OutboxWriter } from "../outbox/writer.ts";
import type { Enqueued, EnqueueOutcome } from "../producer/create-call.ts";
import { type EnqueueItem, taskOptionNames } from "../producer/create-input.ts";
import { enqueueStream } from "../producer/enqueue-stream.ts";
import type { EnqueueCallOptions, TaskProducer } from "../producer/options.ts";
import { orAborted } from "../retry.ts";
import {
  type BoundTask,
  type Independent,
  isTaskDefinition,
  type NewTaskOptions,
  type NoDependencies,
  type SignalSchemas,
  type TaskDefinition,
  type UntypedTask,
} from "./definition.ts";
import { ClientTaskHandle, type HandleOwner, type TaskHandle } from "./handle.ts";
import {
  checkIndependent,
  type PreparedTask,
  prepareItem,
  prepareTask,
  requirePayload,
} from "./prepare.ts";
import { TaskSender } from "./sender.ts";
import { isThenable } from "./validate.ts";

/** The outcome for one task of `enqueueMany`. */
export type EnqueueResult<Task = UntypedTask> =
  | { readonly kind: "created"; readonly handle: HandleOf<Task> }
  | { readonly kind: "rejected"; readonly error: QuorumQError };

/** The handle for a task that `TaskDefinition.with` describes. */
export type HandleOf<Task> =
  Task extends BoundTask<infer Input, infer Result> ? TaskHandle<Result, Input> : TaskHandle;

/** Makes a call write its tasks to the [outbox](../../../docs/guide/outbox.md) of a PostgreSQL database. */
export interface InTransaction extends Pick<CallOptions, "abortSignal"> {
  /**
   * The open transaction: a client of pg on which `BEGIN` has run, or the argument of a transaction's
   * callback in postgres.js, Knex, Kysely, Drizzle or Prisma.
   */
  readonly tx: Database;
}

/** The outcome for one task of `enqueueMany` with `tx`. */
export interface OutboxResult<Task = UntypedTask> {
  readonly kind: "created";
  readonly handle: Task extends BoundTask<infer Input, infer Result>
    ? OutboxHandle<Result, Input>
    : OutboxHandle;
}

/** Options whose `tx` may be undefined match no signature. */
export type PlainOptions = NewTaskOptions & CallOptions & { readonly tx?: never };

/** The payload may be omitted if the definition does not say what it is. */
export type EnqueueArguments<Input> = unknown extends Input
  ? [payload?: Input, options?: PlainOptions]
  : [payload: Input, options?: PlainOptions];

/** The calls that create tasks. The client's own retries never create a task twice. */
export interface TaskCreation {
  /**
   * Writes a task in a PostgreSQL transaction, without contacting the server. A relay creates it if and
   * only if the transaction commits. A delay counts from this call.
   * @throws QuorumQError invalid_argument or payload_too_large; precondition_failed if `tx` is not an open,
   *   writable transaction or the outbox is missing; permission_denied. These leave the transaction usable.
   *   Any other error is the library's own.
   * @example await db.transaction((tx) => client.tasks.enqueue(sendMail, { to }, { tx }));
   */
  enqueue<Input, Result, After extends object, Signals extends SignalSchemas>(
    definition: TaskDefinition<Input, Result, After, Signals> & Independent<After>,
    payload: NoInfer<Input>,
    options: NewTaskOptions & InTransaction,
  ): Promise<OutboxHandle<Result, Input, Signals>>;
  /** Like the above, for a queue. */
  enqueue(
    queue: string,
    payload: unknown,
    options: NewTaskOptions & InTransaction,
  ): Promise<OutboxHandle>;
  /**
   * Creates a task on a queue, and resolves once it is durable. Calls that are made in the same
   * event-loop iteration share a request, and succeed or fail individually.
   * @param payload - plain data except null, which may hold Dates, Maps, Sets, bigints, bytes and URLs.
   *   A Uint8Array by itself is stored byte for byte; unless it holds JSON, it needs gRPC.
   * @throws QuorumQError with the server's code, or `timeout` (no task was created),
   *   `unknown_outcome` (the task may exist), `overloaded` (too many tasks are queued in this
   *   client) or `closed`
   */
  enqueue(queue: string, payload: unknown, options?: PlainOptions): Promise<TaskHandle>;
  /**
   * Creates a task of a definition. The options override the definition's.
   * @throws QuorumQError invalid_argument if the payload does not match the schema; see also above
   * @example const handle = await client.tasks.enqueue(sendMail, { to }, { delaySeconds: "5m" });
   */
  enqueue<Input, Result, After extends object, Signals extends SignalSchemas>(
    definition: TaskDefinition<Input, Result, After, Signals> & Independent<After>,
    ...rest: EnqueueArguments<NoInfer<Input>>
  ): Promise<TaskHandle<Result, Input, Signals>>;
  /**
   * Like `enqueue` with `tx`, for an array of tasks. It validates all of them, and writes them with one
   * statement.
   */
  enqueueMany<Task extends BoundTask | UntypedTask>(
    tasks: readonly Task[],
    options: InTransaction,
  ): Promise<readonly OutboxResult<Task>[]>;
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
  /** Returns the handle of a task that was enqueued with `tx`, without contacting the server. */
  handle<Input, Result, Signals extends SignalSchemas>(
    task: TaskDefinition<Input, Result, NoDependencies, Signals> | string,
    key: { readonly idempotencyKey: string },
  ): OutboxHandle<Result, Input, Signals>;
  /** Returns the handle of an existing task of a queue, without contacting the server. */
  handle(queue: string, id: string): TaskHandle;
  /** Returns the handle of an existing task of a definition, without contacting the server. */
  handle<Input, Result, Signals extends SignalSchemas>(
    definition: TaskDefinition<Input, Result, NoDependencies, Signals>,
    id: string,
  ): TaskHandle<Result, Input, Signals>;
}

type TaskKind = TaskDefinition | string;
type HandleFactory = (task: Enqueued) => TaskHandle;
type AnyTask = BoundTask | UntypedTask;

export interface EnqueueDeps extends HandleOwner {
  /** Returns the producer for a call that starts now. @throws QuorumQError closed */
  producer(): TaskProducer;
  /** Resolves when the queue of a definition is ordered, since only later tasks keep their order. */
  ensureOrdered?(definition: TaskDefinition): Promise<void> | null;
}

export function createTaskCreation(deps: EnqueueDeps, outbox: OutboxWriter): TaskCreation {
  const enqueuer = new Enqueuer(deps);
  const writeOne = async (kind: TaskKind, payload: unknown, given: InTransaction) => {
    const { tx, abortSignal, ...options } = given;
    checkKind(kind);
    const task =
      typeof kind === "string"
        ? { ...checkOptions(options, taskOptionNames), queue: kind, payload }
        : { definition: kind, payload, options };
    return (await outbox.write(tx, [task], abortSignal))[0];
  };
  const writeMany = async (tasks: readonly AnyTask[], given: InTransaction) => {
    const { tx, abortSignal, ...others } = given;
    checkOptions(others, new Set());
    checkList("tasks", tasks);
    const handles = await outbox.write(tx, tasks, abortSignal);
    return handles.map((handle) => ({ kind: "created", handle }));
  };
  const calls = {
    enqueue(kind: TaskKind, payload: unknown, options?: NewTaskOptions & CallOptions) {
      if (hasTransaction(options)) return writeOne(kind, payload, options);
      if (outbox.orderedQueues.size > 0) warnIfOvertaking(outbox.orderedQueues, kind);
      return enqueuer.enqueue(kind, payload, options);
    },
    enqueueMany: (tasks: readonly AnyTask[], options?: CallOptions) =>
      hasTransaction(options) ? writeMany(tasks, options) : enqueuer.enqueueMany(tasks, options),
    handle(kind: TaskKind, id: string | { readonly idempotencyKey: string }) {
      checkKind(kind);
      const key = typeof id === "object" ? id?.idempotencyKey : undefined;
      if (typeof key === "string")
        return new ClientOutboxHandle(deps, kind, { idempotencyKey: key });
      if (typeof id !== "string" || id === "") throw invalidArgument("id: must be a task's id");
      return new ClientTaskHandle(deps, kind, { id, duplicate: false });
    },
  };
  return calls as TaskCreation;
}

/** Returns an `enqueueMany` whose tasks join the batch. One that names another batch is invalid. */
export function enqueueManyInto(deps: EnqueueDeps, batchId: string): TaskCreation["enqueueMany"] {
  const join = (item: EnqueueItem): EnqueueItem => {
    if ((item.batchId ?? batchId) === batchId) return Object.assign({}, item, { batchId });
    throw invalidArgument(`batchId: must be "${batchId}" or unset, not "${item.batchId}"`);
  };
  const enqueuer = new Enqueuer(deps, (task) => {
    const item = toEnqueueItem(deps, task);
    return isThenable(item) ? item.then(join) : join(item);
  });
  return enqueuer.enqueueMany.bind(enqueuer) as TaskCreation["enqueueMany"];
}

function checkKind(kind: TaskKind): void {
  if (typeof kind === "string" || isTaskDefinition(kind)) return;
  throw invalidArgument("the first argument must be a task definition or the name of a queue");
}

class Enqueuer {
  private readonly deps: EnqueueDeps;
  private readonly sender: TaskSender;
  private readonly toItem: (task: AnyTask) => ReturnType<typeof toEnqueueItem>;
  /** The last call of each definition whose schema is still validating. Later calls wait for it. */
  private readonly validating = new Map<TaskDefinition, Promise<unknown>>();
  /** Consecutive calls for one kind of task share the function that creates their handles. */
  private last: { readonly kind: TaskKind; readonly toHandle: HandleFactory } | null = null;

  constructor(deps: EnqueueDeps, toItem = (task: AnyTask) => toEnqueueItem(deps, task)) {
    this.deps = deps;
    this.sender = new TaskSender(deps);
    this.toItem = toItem;
  }

  /** Not async, because applications make one such call per task, and each Promise counts. */
  enqueue(kind: TaskKind, payload: unknown, options?: NewTaskOptions & CallOptions) {
    try {
      options?.abortSignal?.throwIfAborted();
      return orAborted(this.start(kind, payload, options ?? undefined), options?.abortSignal);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  private start(kind: TaskKind, payload: unknown, options: NewTaskOptions | undefined) {
    const producer = this.deps.producer();
    if (typeof kind === "string") {
      const own = options as EnqueueCallOptions;
      return this.sender.sendOne(
        producer,
        this.toHandleOf(kind),
        kind,
        requirePayload(payload),
        own,
      );
    }
    checkKind(kind);
    checkIndependent(kind);
    const { hidesValues } = this.deps.extensions;
    const prepared = onceOrdered(this.deps, kind, prepareTask(kind, payload, options, hidesValues));
    const isValidating = this.validating.size > 0 && this.validating.has(kind);
    if (!isValidating && !isThenable(prepared)) return this.send(producer, kind, prepared);
    return this.sendInOrder(producer, kind, prepared);
  }

  private toHandleOf(kind: TaskKind): HandleFactory {
    if (this.last?.kind !== kind) this.last = { kind, toHandle: handleFactory(this.deps, kind) };
    return this.last.toHandle;
  }

  private send(producer: TaskProducer, kind: TaskDefinition, { payload, options }: PreparedTask) {
    const isConstant = options === kind["~options"];
    const own = options as EnqueueCallOptions;
    return this.sender.sendOne(
      producer,
      this.toHandleOf(kind),
      kind.name,
      payload,
      own,
      isConstant,
    );
  }

  /** Ordered queues rely on the order of calls, so a faster validation must not overtake. */
  private sendInOrder(
    producer: TaskProducer,
    kind: TaskDefinition,
    prepared: PreparedTask | Promise<PreparedTask>,
  ) {
    const { deps, validating } = this;
    const validated = Promise.allSettled([prepared, validating.get(kind)]);
    validating.set(kind, validated);
    return deps.calls.run(async () => {
      const [outcome] = await validated;
      if (validating.get(kind) === validated) validating.delete(kind);
      if (outcome.status === "rejected") throw outcome.reason;
      return this.send(producer, kind, outcome.value);
    });
  }

  enqueueMany(tasks: Iterable<AnyTask> | AsyncIterable<AnyTask>, options?: CallOptions) {
    const { calls } = this.deps;
    let isIterated = false;
    const collect = async (): Promise<readonly EnqueueResult[]> => {
      const { call } = callOf(options);
      call.abortSignal?.throwIfAborted();
      if (Array.isArray(tasks)) return orAborted(this.sendArray(tasks, call), call.abortSignal);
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
      for (const task of tasks) prepared.push(this.toItem(task));
    } catch (error) {
      await Promise.allSettled(prepared);
      throw error;
    }
    const items = prepared.some(isThenable) ? await Promise.all(prepared) : prepared;
    const outcomes = await this.sender.sendMany(producer, items as EnqueueItem[], {
      timeoutMs,
    });
    return outcomes.map((outcome, i) => this.resultOf(tasks[i] as AnyTask, outcome));
  }

  private async *sendStream(
    tasks: Iterable<AnyTask> | AsyncIterable<AnyTask>,
    options: CallOptions | undefined,
  ): AsyncGenerator<EnqueueResult> {
    const { call } = callOf(options);
    const source: object = Object(typeof tasks === "string" ? null : tasks);
    if (!(Symbol.iterator in source || Symbol.asyncIterator in source)) {
      throw invalidArgument("tasks: must be an array or another iterable of tasks");
    }
    const read: AnyTask[] = [];
    const prepare = (task: AnyTask) => {
      read.push(task);
      return this.toItem(task);
    };
    const producer = this.deps.producer();
    const sending = {
      ready: () => producer.ready(),
      enqueueBatch: (items: readonly EnqueueItem[]) => {
        const sent = this.sender.sendMany(producer, items, call);
        return this.deps.extensions.enqueue.length > 0 ? sent.catch(rejectItem) : sent;
      },
    };
    const outcomes = enqueueStream(sending, tasks, call, prepare);
    for await (const outcome of outcomes) yield this.resultOf(read.shift() as AnyTask, outcome);
  }

  private resultOf(task: AnyTask, outcome: EnqueueOutcome): EnqueueResult {
    if (outcome.kind !== "created") return { kind: "rejected", error: outcome.error };
    const kind = "definition" in task ? task.definition : task.queue;
    return { kind: "created", handle: new ClientTaskHandle(this.deps, kind, outcome) };
  }
}

/** In a stream, a hook's refusal is the outcome of its task. */
function rejectItem(cause: unknown): never {
  if (cause instanceof QuorumQError) throw cause;
  throw new QuorumQError("invalid_argument", describeThrown(cause, 0), { cause });
}

function handleFactory(owner: HandleOwner, kind: TaskKind): HandleFactory {
  return (task) => new ClientTaskHandle(owner, kind, task);
}

/** Delays a prepared task until its queue is ordered, if its definition says so. */
function onceOrdered<Task>(
  deps: EnqueueDeps,
  definition: TaskDefinition,
  task: Task | Promise<Task>,
) {
  const ordering = definition.queue.ordered ? deps.ensureOrdered?.(definition) : null;
  return ordering ? Promise.all([task, ordering]).then(([own]) => own) : task;
}

function toEnqueueItem(deps: EnqueueDeps, task: AnyTask): EnqueueItem | Promise<EnqueueItem> {
  const item = prepareItem(task, deps.extensions.hidesValues);
  return "definition" in task ? onceOrdered(deps, task.definition, item) : item;
}

function warnIfOvertaking(orderedQueues: ReadonlySet<string>, kind: TaskKind): void {
  const queue = typeof kind === "string" ? kind : kind?.name;
  if (!orderedQueues.has(queue)) return;
  const text = "a task without tx overtakes those of its key that are still in the outbox";
  warnOnce(`tx ${queue}`, `${queue}: ${text}; enqueue all its tasks with tx`);
}

/** An option `tx` that is undefined by mistake must not create the task outside the transaction. */
function hasTransaction(options: unknown): options is InTransaction {
  return typeof options === "object" && options !== null && "tx" in options;
}

async function* iterateOver<Item>(items: Promise<readonly Item[]>): AsyncGenerator<Item> {
  yield* await items;
}
