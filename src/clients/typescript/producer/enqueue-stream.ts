/**
 * Enqueues tasks from an iterable with backpressure: it is read only as fast as tasks are created.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import type { CallOptions } from "../http/types/common.ts";
import { orAborted } from "../retry.ts";
import type { EnqueueOutcome } from "./create-call.ts";
import type { EnqueueItem } from "./create-input.ts";
import type { TaskProducer } from "./options.ts";

/** Errors after which every further call would fail in the same way. */
const fatal: ReadonlySet<string> = new Set(["closed", "unauthenticated"]);

/**
 * Yields outcomes in the order of the source, with at most `constants.clientStreamTasks` in flight.
 * Leaving the loop early closes the source; tasks in flight are still created.
 * @param prepare - converts an item of the source; its QuorumQError becomes the item's outcome
 * @throws the signal's reason at once; errors of the source, or QuorumQError closed or
 *   unauthenticated, after yielding the outcomes of all items read so far
 */
export async function* enqueueStream<Item>(
  producer: Pick<TaskProducer, "ready" | "enqueueBatch">,
  source: Iterable<Item> | AsyncIterable<Item>,
  options: CallOptions,
  prepare: (item: Item) => EnqueueItem | Promise<EnqueueItem>,
): AsyncGenerator<EnqueueOutcome, void, undefined> {
  const { abortSignal } = options;
  const iterator = iteratorOf(source);
  const pending: Promise<EnqueueOutcome>[] = [];
  const failures: unknown[] = [];
  const rejected = (error: unknown): EnqueueOutcome => {
    if (!(error instanceof QuorumQError)) throw error;
    if (fatal.has(error.code)) failures.push(error);
    return { kind: "refused", error };
  };
  const create = (item: EnqueueItem) =>
    producer.enqueueBatch([item], options).then(([outcome]) => outcome as EnqueueOutcome, rejected);
  const submit = async (item: Item): Promise<void> => {
    try {
      pending.push(create(await prepare(item)));
    } catch (error) {
      pending.push(Promise.resolve(rejected(error)));
    }
  };
  const nextOutcome = () => orAborted(pending.shift() as Promise<EnqueueOutcome>, abortSignal);
  let pull: Promise<IteratorResult<Item, unknown>> | null = null;
  let isExhausted = false;
  try {
    while (!isExhausted || pending.length > 0) {
      abortSignal?.throwIfAborted();
      isExhausted ||= failures.length > 0;
      if (isExhausted || pending.length >= constants.clientStreamTasks) {
        if (pending.length > 0) yield await nextOutcome();
        continue;
      }
      // Read the next item only when the producer has capacity for it.
      pull ??= producer.ready().then(() => iterator.next());
      // A slow source must not delay the outcomes of earlier tasks.
      if ((await orAborted(firstOf(pending[0] ?? null, pull), abortSignal)) === "outcome") {
        yield await nextOutcome();
        continue;
      }
      try {
        const { done, value } = await pull;
        abortSignal?.throwIfAborted();
        if (done === true) isExhausted = true;
        else await orAborted(submit(value), abortSignal);
      } catch (error) {
        // Items read before the error still get their outcomes.
        failures.push(error);
      }
      pull = null;
    }
  } finally {
    // The iteration stopped early, so let the source release its resources.
    const closing = !isExhausted || failures.length > 0 ? iterator.return?.() : undefined;
    // A generator closes only after the item that it is waiting for, which may never come.
    if (pull === null) await closing;
    else Promise.resolve(closing).catch(() => undefined);
  }
  if (failures.length > 0) throw failures[0];
}

/** Returns an async iterator, wrapping a synchronous source if necessary. */
function iteratorOf<Item>(source: Iterable<Item> | AsyncIterable<Item>): AsyncIterator<Item> {
  if (Symbol.asyncIterator in source) return source[Symbol.asyncIterator]();
  const iterator = source[Symbol.iterator]();
  return {
    next: async () => iterator.next(),
    return: async () => iterator.return?.() ?? { done: true, value: undefined },
  };
}

/** Resolves with whichever settles first, preferring the outcome. */
function firstOf(outcome: Promise<unknown> | null, pull: Promise<unknown>): Promise<string> {
  const item = pull.then(
    () => "item",
    () => "item",
  );
  return outcome === null ? item : Promise.race([outcome.then(() => "outcome"), item]);
}
