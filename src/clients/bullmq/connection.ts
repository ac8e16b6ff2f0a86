/** The link of one `Queue`, `Worker` or `QueueEvents` to its queue on the server. */

import type { Operations } from "../../common/api/generated/operations.ts";
import type {
  ListSectionTasksRequest,
  QueueTaskRecord,
  QueueValueRecord,
  TransactionResultRecord,
} from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import { taskFields } from "../../common/base/task/fields.ts";
import { QuorumQError } from "../typescript/errors.ts";
import {
  HttpRequester,
  type OperationId,
  type RecordOf,
  type RequestSpec,
} from "../typescript/http/request.ts";
import type { HttpClientOptions } from "../typescript/http/types/client.ts";
import type { CallOptions } from "../typescript/http/types/common.ts";
import type { Transaction, TransactionOperation } from "../typescript/http/types/transactions.ts";
import { realWallMs } from "../typescript/real-time.ts";
import { isPermanent } from "../typescript/retry.ts";
import { QueueSession } from "../typescript/transactions/session.ts";
import { connectionClosed, errorOfResult } from "./errors.ts";
import { queueDeclaration, referenceOf } from "./job-codec.ts";

interface WaitingRequest {
  readonly abort: AbortController;
  timer?: TimerHandle | undefined;
}

/** Lets requests wait for the end of an outage, as Redis commands do, until BullMQ wants to stop. */
class RetryingRequester extends HttpRequester {
  /** Receives the errors that no call fails with. */
  onError: ((error: unknown) => void) | undefined;
  private readonly waiting = new Set<WaitingRequest>();
  private state: "open" | "stopping" | "closing" | "closed" = "open";
  /** When requests began to fail, and when that is next reported; null while they succeed. */
  private outage: { readonly sinceMs: number; reportMs: number } | null = null;

  override async exchange(request: RequestSpec, options: CallOptions) {
    if (this.state === "closed") throw connectionClosed();
    const waiting: WaitingRequest = { abort: new AbortController() };
    const { signal } = waiting.abort;
    const forward = () => waiting.abort.abort(options.abortSignal?.reason);
    options.abortSignal?.throwIfAborted();
    options.abortSignal?.addEventListener("abort", forward);
    this.waiting.add(waiting);
    if (this.state !== "open") this.limit(waiting);
    try {
      for (
        let call: CallOptions = { ...options, abortSignal: signal };
        ;
        call = { abortSignal: signal }
      ) {
        try {
          const observed = { ...request, observer: this.observer };
          const response = await super.exchange(observed, call);
          this.outage = null;
          return response;
        } catch (error) {
          const code = error instanceof QuorumQError ? error.code : "";
          if (code === "unknown_outcome") throw connectionClosed(error);
          // After a timeout, the request is known to have had no effect.
          if (code !== "timeout") throw error;
        }
      }
    } finally {
      this.waiting.delete(waiting);
      waiting.timer?.cancel();
      options.abortSignal?.removeEventListener("abort", forward);
    }
  }

  /**
   * While stopping, a request is abandoned once it or the outage has lasted for a few seconds. While
   * closing, all later ones are abandoned with it.
   */
  setState(state: "open" | "stopping" | "closing"): void {
    if (this.state === "closing" || this.state === "closed") return;
    this.state = state;
    for (const waiting of this.waiting) {
      waiting.timer?.cancel();
      if (state !== "open") this.limit(waiting);
    }
  }

  close(): void {
    this.state = "closed";
    for (const { abort } of this.waiting) abort.abort(connectionClosed());
  }

  private limit(waiting: WaitingRequest): void {
    const nowMs = this.clock.monotonicMs();
    const leftMs = (this.outage?.sinceMs ?? nowMs) + constants.bullmqStopMs - nowMs;
    waiting.timer = this.effects.timers.after(Math.max(leftMs, constants.clientProbeMs), () => {
      this.outage ??= { sinceMs: nowMs, reportMs: Number.POSITIVE_INFINITY };
      if (this.state === "closing") this.close();
      else waiting.abort.abort(connectionClosed());
    });
  }

  private readonly observer = {
    onAttempt: () => undefined,
    onFailure: (error: QuorumQError) => {
      if (isPermanent(error)) {
        this.outage = null;
        return;
      }
      const nowMs = this.clock.monotonicMs();
      this.outage ??= { sinceMs: nowMs, reportMs: nowMs + constants.clientOutageReportMs };
      if (nowMs < this.outage.reportMs || this.state !== "open") return;
      const lastedMs = nowMs - this.outage.sinceMs;
      this.outage.reportMs = nowMs + Math.min(lastedMs, constants.clientOutageReportMsMax);
      this.onError?.(error);
    },
  };
}

/**
 * Whether a test has replaced the clock by which BullMQ computes its times. Sinon, Jest and Vitest
 * attach their `clock` to `Date`. A framework that merely wraps `Date.now` keeps the real time.
 */
export function isClockFaked(): boolean {
  if (Date.now === realWallMs) return false;
  return "clock" in Date || Math.abs(Date.now() - realWallMs()) > constants.bullmqClockSkewMs;
}

export class Connection {
  readonly http: RetryingRequester;
  readonly session: QueueSession;
  readonly queue: string;
  private declared: Promise<unknown> | undefined;

  constructor(options: HttpClientOptions, queue: string, eventLogSize?: number) {
    this.http = new RetryingRequester({ ...options, timeoutMs: constants.sessionMs / 2 });
    this.queue = queue;
    const declaration = { ...queueDeclaration, ...(eventLogSize && { eventLogSize }) };
    this.session = new QueueSession(this.http, queue, declaration);
  }

  /** The server's clock minus BullMQ's, or 0 if they agree. */
  get clockOffsetMs(): number {
    const offsetMs = this.session.nowMs - Date.now();
    return Math.abs(offsetMs) > constants.bullmqClockSkewMs || isClockFaked() ? offsetMs : 0;
  }

  /** Resolves once the queue exists, which the calls that bypass the session need. */
  declare(): Promise<unknown> {
    this.declared ??= this.session.read().catch((error: unknown) => {
      this.declared = undefined;
      throw error;
    });
    return this.declared;
  }

  /** Calls an operation on the queue that bypasses the session. */
  async query<Id extends OperationId>(
    id: Id,
    fields: Operations[Id]["request"],
    abortSignal?: AbortSignal,
  ): Promise<RecordOf<Id>> {
    await this.declare();
    return this.http.call(id, [this.queue], { fields, call: { abortSignal } });
  }

  /** Runs operations that are not expected to fail. @throws QuorumQError if they do */
  async run(...operations: TransactionOperation[]): Promise<TransactionResultRecord> {
    const result = await this.session.transact({ operations });
    if (result.code !== undefined) throw errorOfResult(result);
    return result;
  }

  /** @returns false if a condition failed @throws QuorumQError if an operation failed */
  async attempt(transaction: Transaction | RawTransaction): Promise<boolean> {
    const result = await this.transact(transaction);
    if (result.code === undefined) return true;
    if (result.condition !== undefined && result.code === "precondition_failed") return false;
    throw errorOfResult(result);
  }

  transact({ conditions = [], operations }: Transaction | RawTransaction) {
    const texts = operations.map((one) => (typeof one === "string" ? one : JSON.stringify(one)));
    const head = conditions.length === 0 ? "" : `"conditions":${JSON.stringify(conditions)},`;
    const count = Math.max(operations.length, conditions.length);
    return this.session.transactJson(`{${head}"operations":[${texts.join()}]}`, count);
  }

  async readTask(jobId: string): Promise<QueueTaskRecord | null> {
    const reference = referenceOf(jobId);
    // No job can have such an id, and the server would reject the read.
    const { length } = reference.externalId ?? reference.id;
    if (length === 0 || length > taskFields.externalId.charsMax) return null;
    return (await this.session.read({ tasks: [reference] })).tasks[0] ?? null;
  }

  async readValue(key: string): Promise<QueueValueRecord | null> {
    return (await this.session.read({ keys: [key] })).values[0] ?? null;
  }

  /** Yields the tasks of a section page by page, `query.limit` at most in all. */
  async *pages(query: ListSectionTasksRequest): AsyncGenerator<readonly QueueTaskRecord[]> {
    let left = query.limit ?? Number.POSITIVE_INFINITY;
    const { offset = 0, ...filter } = query;
    let position: Pick<ListSectionTasksRequest, "offset" | "cursor"> = { offset };
    while (left > 0) {
      const limit = Math.min(left, constants.batchItems);
      const page = await this.query("listSectionTasks", { ...filter, ...position, limit });
      left -= page.tasks.length;
      if (page.tasks.length > 0) yield page.tasks;
      if (page.cursor === undefined) return;
      position = { cursor: page.cursor };
    }
  }

  async *valuePages(prefix: string): AsyncGenerator<readonly QueueValueRecord[]> {
    let cursor: string | undefined;
    do {
      const query = { prefix: prefix || undefined, cursor, limit: constants.batchItems };
      const page = await this.query("listValues", query);
      yield page.values;
      cursor = page.cursor;
    } while (cursor !== undefined);
  }

  async listValues(prefix: string): Promise<QueueValueRecord[]> {
    const values: QueueValueRecord[] = [];
    for await (const page of this.valuePages(prefix)) values.push(...page);
    return values;
  }
}

/** Returns the `waitSeconds` of a long poll that should last this long. It takes whole seconds. */
export function waitSecondsOf(waitMs: number): number {
  return Math.min(Math.ceil(waitMs / 1000), constants.clientPollSeconds);
}

/** A transaction in which operations may be JSON text, which keeps a job's data exact. */
export interface RawTransaction {
  readonly conditions?: Transaction["conditions"];
  readonly operations: readonly (TransactionOperation | string)[];
}

/** The condition that a value is still as it was read. */
export function unchanged(key: string, value: QueueValueRecord | null | undefined) {
  return { key, revision: value?.revision ?? 0 };
}

/** The condition that a job is still in the state in which it was read. */
export function inSameState(jobId: string, task: QueueTaskRecord | null | undefined) {
  return { ...referenceOf(jobId), states: [task?.state ?? "absent"] } as const;
}

/** Converts the inclusive indexes of a Redis range, which count from the end if negative. */
export function rangeOf(start: number, end: number, length: number) {
  const from = Math.max(start < 0 ? length + start : start, 0);
  const to = Math.min((end < 0 ? length + end : end) + 1, length);
  return { from, to: Math.max(to, from) };
}

export function sliceRange<Item>(items: readonly Item[], start: number, end: number): Item[] {
  const { from, to } = rangeOf(start, end, items.length);
  return items.slice(from, to);
}
