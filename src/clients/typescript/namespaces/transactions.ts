/** The calls of `client.queues` that declare a single-shard queue and run transactions on it. */

import type * as types from "../../../common/api/generated/types.ts";
import { clientClosed, invalidArgument } from "../errors.ts";
import { type Api, checkRequest } from "../http/api.ts";
import type { CallOptions } from "../http/types/common.ts";
import { QueueSession } from "../transactions/session.ts";

/**
 * These calls require the role `producer`, `worker` or `admin`.
 * @experimental
 */
export interface TransactionCalls {
  /**
   * Makes a queue a single-shard queue with these settings, unless it is one already. Settings that the
   * queue has are kept.
   * @throws QuorumQError precondition_failed if the queue has tasks
   */
  declare(
    queue: string,
    options?: types.DeclareQueueRequest & CallOptions,
  ): Promise<types.QueueSettingsRecord>;
  /** Reads the counts and up to 1,000 tasks and values of a single-shard queue. */
  read(
    queue: string,
    options?: types.ReadQueueRequest & CallOptions,
  ): Promise<types.QueueReadRecord>;
  /**
   * Opens a session, which runs transactions and claims on a single-shard queue, each exactly once and in
   * order. It holds no connection. Await its `close` before closing the client.
   * @param declaration - if given, the queue is declared before it is first used
   */
  openSession(queue: string, declaration?: types.DeclareQueueRequest): QueueSession;
}

export function createTransactionCalls(api: Api): TransactionCalls {
  return {
    declare: (queue, options) => api.call("declareQueue", [queue], options),
    read: (queue, options) => api.call("readQueue", [queue], options, { changes: false }),
    openSession(queue, declaration) {
      if (api.calls.isClosed) throw clientClosed();
      if (api.extensions.codec)
        throw invalidArgument("openSession: transactions do not support a codec");
      const checked = declaration && checkRequest("declareQueue", declaration);
      return new QueueSession(api.http, queue, checked);
    },
  };
}
