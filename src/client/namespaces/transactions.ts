/** The calls of `client.queues` that declare a single-shard queue and run transactions on it. */
import { pickQueueSettings } from "../../base/task/queue-settings.ts";
import { checkOptions } from "../check-options.ts";
import { clientClosed } from "../errors.ts";
import { type Api, inputOf } from "../http/api.ts";
import { encodePath } from "../http/encode.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { QueueSettingsRecord } from "../http/types/queues.ts";
import type {
  QueueDeclaration,
  QueueReadRequest,
  QueueReadResponse,
} from "../http/types/transactions.ts";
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
  declare(queue: string, options?: QueueDeclaration & CallOptions): Promise<QueueSettingsRecord>;
  /** Reads the counts and up to 1,000 tasks and values of a single-shard queue. */
  read(queue: string, options?: QueueReadRequest & CallOptions): Promise<QueueReadResponse>;
  /**
   * Opens a session, which runs transactions and claims on a single-shard queue, each exactly once and in
   * order. It holds no connection. Await its `close` before closing the client.
   * @param declaration - if given, the queue is declared before it is first used
   */
  openSession(queue: string, declaration?: QueueDeclaration): QueueSession;
}

const declaredNames = [
  "eventLogSize",
  "requeueExpiredLeases",
  "doneRetentionSeconds",
  "failedRetentionSeconds",
] as const;

export function createTransactionCalls(api: Api): TransactionCalls {
  return {
    async declare(queue, options) {
      const input = inputOf(options, declaredNames);
      const body = await api.post("raw", encodePath`/v1/queues/${queue}/declare`, input);
      return pickQueueSettings(body as QueueSettingsRecord) ?? {};
    },
    async read(queue, options) {
      const input = inputOf(options, ["tasks", "keys"]);
      const path = encodePath`/v1/queues/${queue}/read`;
      return (await api.post("raw", path, input, { changes: false })) as QueueReadResponse;
    },
    openSession(queue, declaration) {
      if (api.calls.isClosed) throw clientClosed();
      const checked = declaration && checkOptions(declaration, new Set(declaredNames));
      return new QueueSession(api.http, queue, checked);
    },
  };
}
