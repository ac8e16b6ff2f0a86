/** The interface through which a client creates tasks on one cluster or on several. */

import type { Emits } from "../emitter.ts";
import type { ConnectionEvents } from "../events.ts";
import type { ClientLogger } from "../logger.ts";
import type { ClientEffects } from "../system.ts";
import type { TracingOptions } from "../tracing.ts";
import type { Enqueued, EnqueueOutcome } from "./create-call.ts";
import type { EnqueueItem, TaskOptions } from "./create-input.ts";

export interface ProducerDeps {
  readonly effects: ClientEffects;
  readonly logger?: ClientLogger | undefined;
  readonly tracing?: TracingOptions | undefined;
  /** The default time limit for a call in ms, including retries. */
  readonly timeoutMs?: number | undefined;
}

export interface EnqueueCallOptions extends TaskOptions {
  /** The time limit for this call in ms. Defaults to the producer's `timeoutMs`. */
  readonly timeoutMs?: number | undefined;
}

export interface TaskProducer extends Emits<ConnectionEvents> {
  /**
   * Creates a task and resolves once it is durable.
   * @param convert - creates the call's value, which saves the caller a second Promise
   * @param isConstant - whether the options never change, so that their encoding may be cached
   * @throws QuorumQError with the server's code, or timeout, unknown_outcome, overloaded or closed
   */
  enqueueAs<Value>(
    convert: (task: Enqueued) => Value,
    queue: string,
    payload: unknown,
    options?: EnqueueCallOptions,
    isConstant?: boolean,
  ): Promise<Value>;
  /** Creates tasks in order, and returns one outcome for each. A rejected task affects no other. */
  enqueueBatch(
    items: readonly EnqueueItem[],
    options?: Pick<EnqueueCallOptions, "timeoutMs">,
  ): Promise<readonly EnqueueOutcome[]>;
  /** Resolves when the next call will not fail with `overloaded`. @throws QuorumQError closed */
  ready(): Promise<void>;
  /** Resolves when no call is in progress. */
  idle(): Promise<void>;
  /** Stops accepting calls, waits for those in flight, and disconnects. */
  close(): Promise<void>;
}
