/** The producer of release 0.1, which wraps the one that `createClient` uses. */

import type { UniqueOutcome } from "../../base/task/unique.ts";
import { checkList, checkOptions, namesOf } from "../check-options.ts";
import type { Emits } from "../emitter.ts";
import type { QuorumQError } from "../errors.ts";
import type { ConnectionEvents } from "../events.ts";
import type { ConnectOptions } from "../grpc/connect.ts";
import {
  type ClustersOptions,
  checkTarget,
  connectionsOf,
  hasClusters,
} from "../multi-cluster/clusters.ts";
import { MultiClusterProducer } from "../multi-cluster/producer.ts";
import type * as Calls from "../producer/create-call.ts";
import type { EnqueueItem as CurrentItem } from "../producer/create-input.ts";
import { enqueueStream } from "../producer/enqueue-stream.ts";
import type { EnqueueCallOptions, TaskProducer } from "../producer/options.ts";
import { createProducerStream } from "../producer/producer-stream.ts";
import { StreamProducer } from "../producer/stream-producer.ts";
import { createClientEffects } from "../system.ts";
import type { AnyTasks, QueueOf } from "../task-map.ts";
import type { OldTaskOptions } from "./fields.ts";

/** @deprecated Use `ClientOptions`. */
export interface ProducerOptions {
  /** The maximum number of messages in flight, 1..1024. Defaults to 32. */
  readonly window?: number | undefined;
  /** The time limit for a call in ms, including retries. Defaults to 30,000. */
  readonly timeoutMs?: number | undefined;
}

type TimeLimit = Pick<ProducerOptions, "timeoutMs">;

/** @deprecated Use `NewTaskOptions`. */
export interface EnqueueOptions extends OldTaskOptions, TimeLimit {}

/** @deprecated Use `UntypedTask`. */
export type ProducerItem<Tasks extends object = AnyTasks> = {
  readonly [Queue in QueueOf<Tasks>]: OldTaskOptions & {
    readonly queue: Queue;
    readonly payload: Tasks[Queue];
  };
}[QueueOf<Tasks>];

/** @deprecated Use `TaskHandle`. */
export interface ProducedTask extends Omit<Calls.Enqueued, "outcome"> {
  readonly outcome?: Exclude<UniqueOutcome, "kept"> | "first" | undefined;
}

/** @deprecated Use `EnqueueResult`. */
export type ProducerOutcome =
  | ({ readonly kind: "created" } & ProducedTask)
  | { readonly kind: "refused"; readonly error: QuorumQError };

/** @deprecated Use `Client.tasks`. */
export interface Producer<Tasks extends object = AnyTasks> extends Emits<ConnectionEvents> {
  enqueue<Queue extends QueueOf<Tasks>>(
    queue: Queue,
    payload: Tasks[Queue],
    options?: EnqueueOptions,
  ): Promise<ProducedTask>;
  enqueueMany<Queue extends QueueOf<Tasks>>(
    queue: Queue,
    payloads: readonly Tasks[Queue][],
    options?: Omit<EnqueueOptions, "idempotencyKey">,
  ): Promise<readonly ProducerOutcome[]>;
  enqueueBatch(
    items: readonly ProducerItem<Tasks>[],
    options?: TimeLimit,
  ): Promise<readonly ProducerOutcome[]>;
  enqueueStream(
    items: Iterable<ProducerItem<Tasks>> | AsyncIterable<ProducerItem<Tasks>>,
    options?: TimeLimit,
  ): AsyncIterable<ProducerOutcome>;
  /** Resolves when the next call will not fail with `overloaded`. */
  ready(): Promise<void>;
  /** Stops accepting calls, waits for those in flight, and disconnects. */
  close(): Promise<void>;
}

const optionNames = namesOf<ProducerOptions>()(["window", "timeoutMs"]);
const limitNames = namesOf<TimeLimit>()(["timeoutMs"]);

/**
 * Creates a producer for gRPC addresses. It connects on the first call.
 * @deprecated Use `createClient`.
 */
export function createProducer<Tasks extends object = AnyTasks>(
  connect: ConnectOptions | ClustersOptions,
  options: ProducerOptions = {},
): Producer<Tasks> {
  const target = checkTarget(connect, optionNames);
  const { window, timeoutMs } = checkOptions(options, optionNames);
  const { effects = createClientEffects(), logger, tracing } = target;
  const deps = { effects, logger, tracing, timeoutMs };
  const open = (own: ConnectOptions) =>
    new StreamProducer(deps, (events) => createProducerStream({ ...own, effects, window, events }));
  if (!hasClusters(target)) return withOldCalls(open(target));
  const producers = [...connectionsOf(target)].map(([name, own]) => [name, open(own)] as const);
  return withOldCalls(new MultiClusterProducer(new Map(producers), deps));
}

function toOld<Task extends object>(task: Task) {
  const isKept = (task as Calls.Enqueued).outcome === "kept";
  return (isKept ? { ...task, outcome: "first" } : task) as ProducedTask & ProducerOutcome;
}

/** The old names of options are translated by `createProducerStream`. */
function withOldCalls<Tasks extends object>(inner: TaskProducer): Producer<Tasks> {
  const producer: Producer = {
    enqueue: (queue, payload, options) =>
      inner.enqueueAs(toOld, queue, payload, (options ?? undefined) as EnqueueCallOptions),
    async enqueueMany(queue, payloads, options) {
      checkList("payloads", payloads);
      const all: EnqueueOptions & Partial<Record<"queue" | "payload", unknown>> = options ?? {};
      const { timeoutMs, queue: otherQueue, payload: otherPayload, ...own } = all;
      // These are valid in the items below, but not as options.
      checkOptions({ queue: otherQueue, payload: otherPayload }, limitNames);
      const items = payloads.map((payload) => ({ queue, payload, ...own }));
      return producer.enqueueBatch(items, { timeoutMs });
    },
    async enqueueBatch(items, options) {
      const limit = checkOptions(options, limitNames);
      return (await inner.enqueueBatch(items as readonly CurrentItem[], limit)).map(toOld);
    },
    async *enqueueStream(items, options) {
      const limit = checkOptions(options, limitNames);
      const outcomes = enqueueStream(inner, items, limit, (item) => item as CurrentItem);
      for await (const outcome of outcomes) yield toOld(outcome);
    },
    ready: () => inner.ready(),
    close: () => inner.close(),
    on: (event, listener) => inner.on(event, listener) && producer,
    once: (event, listener) => inner.once(event, listener) && producer,
    off: (event, listener) => inner.off(event, listener) && producer,
  };
  return producer as unknown as Producer<Tasks>;
}
