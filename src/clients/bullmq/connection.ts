/** The link of one `Queue`, `Worker` or `QueueEvents` to its queue on the server. */

import type { Operations } from "../../common/api/generated/operations.ts";
import type {
  ListSectionTasksRequest,
  QueueTaskRecord,
  QueueValueRecord,
  TransactionResultRecord,
} from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { taskFields } from "../../common/base/task/fields.ts";
import { operationPath } from "../typescript/http/encode.ts";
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
import { binaryFormat } from "../typescript/transactions/binary-format.ts";
import { QueueSession } from "../typescript/transactions/session.ts";
import { errorOfResult } from "./errors.ts";
import type { FailFast } from "./fail-fast.ts";
import { queueDeclaration, referenceOf } from "./job-codec.ts";
import { type OutageLink, Outages } from "./outages.ts";

/** Sends each request for as long as `outages` allows. */
class RetryingRequester extends HttpRequester {
  /** Receives the errors that no call fails with. */
  onError: ((error: unknown) => void) | undefined;
  readonly outages: Outages;

  constructor(options: HttpClientOptions, queue: string, failFast: FailFast | undefined) {
    super({ ...options, timeoutMs: constants.sessionMs / 2 });
    const path = operationPath("readQueue", [queue]);
    const probe = { method: "POST", path, body: "{}", isRepeatable: true, changes: false } as const;
    const link: OutageLink = {
      effects: this.effects,
      countEndpoints: () => this.endpoints.length,
      probe: (abortSignal, observer) => super.exchange({ ...probe, observer }, { abortSignal }),
      report: (error) => this.onError?.(error),
    };
    this.outages = new Outages(link, failFast);
  }

  override exchange(request: RequestSpec, options: CallOptions) {
    return this.outages.send(
      (abortSignal, observer) => super.exchange({ ...request, observer }, { abortSignal }),
      options.abortSignal,
    );
  }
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

  constructor(
    options: HttpClientOptions,
    queue: string,
    eventLogSize?: number,
    failFast?: FailFast,
  ) {
    this.http = new RetryingRequester(options, queue, failFast);
    this.queue = queue;
    const declaration = { ...queueDeclaration, ...(eventLogSize && { eventLogSize }) };
    this.session = new QueueSession(this.http, queue, declaration, binaryFormat);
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
  async attempt(transaction: Transaction): Promise<boolean> {
    const result = await this.session.transact(transaction);
    if (result.code === undefined) return true;
    if (result.condition !== undefined && result.code === "precondition_failed") return false;
    throw errorOfResult(result);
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

/** The condition that a value is still as it was read. */
export function unchanged(key: string, value: QueueValueRecord | null | undefined) {
  return { key, revision: value?.revision ?? 0 };
}

/** The condition that a job is still in the state in which it was read. */
export function inSameState(
  jobId: string,
  task: Pick<QueueTaskRecord, "state"> | null | undefined,
) {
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
