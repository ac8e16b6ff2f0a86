/** The public interface and options of a producer. */

import type { Emits } from "../emitter.ts";
import type { ConnectionEvents } from "../events.ts";
import type { AnyTasks, QueueOf } from "../task-map.ts";
import type { Enqueued, EnqueueOutcome } from "./create-call.ts";
import type { EnqueueItem, TaskOptions } from "./create-input.ts";

export interface ProducerOptions {
  /** The maximum number of messages in flight, each with up to 256 tasks, 1..1024. Defaults to 32. */
  readonly window?: number | undefined;
  /** The time limit for a call in ms, including retries. Defaults to 30,000. */
  readonly timeoutMs?: number | undefined;
}

export interface EnqueueOptions extends TaskOptions {
  /** The time limit for this call in ms. Defaults to the producer's `timeoutMs`. */
  readonly timeoutMs?: number | undefined;
}

/** @typeParam Tasks - the payload type of each queue; by default any queue accepts any payload */
export interface Producer<Tasks extends object = AnyTasks> extends Emits<ConnectionEvents> {
  /**
   * Creates a task and resolves once it is durable.
   * @param payload - a Uint8Array is stored byte for byte; any other value is encoded as JSON
   * @throws QuorumQError with the server's code, or `timeout` (no task was created),
   *   `unknown_outcome` (the task may exist), `overloaded` (too many tasks are queued in this
   *   client) or `closed`
   */
  enqueue<Queue extends QueueOf<Tasks>>(
    queue: Queue,
    payload: Tasks[Queue],
    options?: EnqueueOptions,
  ): Promise<Enqueued>;
  /**
   * Creates several tasks on one queue, in order, and returns one outcome per payload. A rejected
   * task does not affect the others. The whole call fails only for the client-side errors of
   * `enqueue`.
   */
  enqueueMany<Queue extends QueueOf<Tasks>>(
    queue: Queue,
    payloads: readonly Tasks[Queue][],
    options?: Omit<EnqueueOptions, "idempotencyKey">,
  ): Promise<readonly EnqueueOutcome[]>;
  /** Creates tasks on any queues, each with its own options. Otherwise like `enqueueMany`. */
  enqueueBatch(
    items: readonly EnqueueItem<Tasks>[],
    options?: { readonly timeoutMs?: number },
  ): Promise<readonly EnqueueOutcome[]>;
  /**
   * Creates a task for each item of an iterable of any length, in order. The source is read only as
   * fast as tasks become durable, with at most 4096 in flight. Outcomes are yielded in order and
   * must be consumed, or reading stops. Leaving the loop early closes the source; tasks in flight
   * are still created.
   * @throws errors of the source, or QuorumQError closed or unauthenticated, after yielding the
   *   outcomes of all items read so far. Any other error becomes the outcome of its task.
   *
   * @example
   * for await (const outcome of producer.enqueueStream(rows)) {
   *   if (outcome.kind === "refused") console.error(outcome.error.code);
   * }
   */
  enqueueStream(
    items: Iterable<EnqueueItem<Tasks>> | AsyncIterable<EnqueueItem<Tasks>>,
    options?: { readonly timeoutMs?: number },
  ): AsyncIterable<EnqueueOutcome>;
  /**
   * Resolves when the producer has enough capacity that the next call will not fail with
   * `overloaded`. That is immediate unless tasks are enqueued faster than the server accepts them.
   * @throws QuorumQError closed
   */
  ready(): Promise<void>;
  /** Stops accepting calls, waits for those in flight, and disconnects. */
  close(): Promise<void>;
}
