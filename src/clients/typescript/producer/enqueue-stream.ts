/**
 * Enqueues tasks from an iterable with backpressure: it is read only as fast as tasks are created.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { EnqueueOutcome } from "./create-call.ts";
import type { EnqueueItem } from "./create-input.ts";
import type { TaskProducer } from "./options.ts";

/** Errors after which every further call would fail in the same way. */
const fatal: ReadonlySet<string> = new Set(["closed", "unauthenticated"]);

/**
 * Yields outcomes in the order of the source, with at most `constants.clientStreamTasks` in flight.
 * Leaving the loop early closes the source; tasks in flight are still created.
 * @param prepare - converts an item of the source; its QuorumQError becomes the item's outcome
 * @throws errors of the source, the signal's reason, or QuorumQError closed or unauthenticated,
 *   after yielding the outcomes of all items read so far
 */
export async function* enqueueStream<Item>(
  producer: Pick<TaskProducer, "ready" | "enqueueBatch">,
  source: Iterable<Item> | AsyncIterable<Item>,
  options: CallOptions,
  prepare: (item: Item) => EnqueueItem | Promise<EnqueueItem>,
): AsyncGenerator<EnqueueOutcome, void, undefined> {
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
  let pull: Promise<IteratorResult<Item, unknown>> | null = null;
  let isExhausted = false;
  try {
    while (!isExhausted || pending.length > 0) {
      isExhausted ||= failures.length > 0;
      if (isExhausted || pending.length >= constants.clientStreamTasks) {
        if (pending.length > 0) yield await (pending.shift() as Promise<EnqueueOutcome>);
        continue;
      }
      // Read the next item only when the producer has capacity for it.
      pull ??= producer.ready().then(() => iterator.next());
      // A slow source must not delay the outcomes of earlier tasks.
      if ((await firstOf(pending[0] ?? null, pull)) === "outcome") {
        yield await (pending.shift() as Promise<EnqueueOutcome>);
        continue;
      }
      try {
        const { done, value } = await pull;
        if (done !== true) options.abortSignal?.throwIfAborted();
        if (done === true) isExhausted = true;
        else await submit(value);
      } catch (error) {
        // Items read before the error still get their outcomes.
        failures.push(error);
      }
      pull = null;
    }
  } finally {
    // The iteration stopped early, so let the source release its resources.
    if (!isExhausted || failures.length > 0) await iterator.return?.();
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
