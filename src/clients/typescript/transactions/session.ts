/**
 * The pipeline of calls on one single-shard queue. Calls of one tick share a request. A request with
 * writes carries the session's id and a sequence number, so it can be repeated through failovers while
 * each transaction takes effect once and in order.
 *
 * Many writes are sent in halves, so that the application and the server work at the same time. The
 * second request names the first in `follows`, and runs only if that one is complete. Otherwise it is sent
 * again once the first has succeeded or failed. Results are delivered in order, except that claimed tasks
 * do not wait for the first request, because their leases run.
 */

import type {
  DeclareQueueRequest,
  QueueClaimRecord,
  QueueReadRecord,
  ReadQueueRequest,
  TransactionResultRecord,
} from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { describeThrown } from "../error-text.ts";
import { clientClosed, QuorumQError } from "../errors.ts";
import { jsonOfFields, operationPath, randomHex } from "../http/encode.ts";
import type { HttpRequester } from "../http/request.ts";
import type { RequestCarrier } from "../http/send.ts";
import type { QueueClaim, Transaction } from "../http/types/transactions.ts";
import { jsonFormat, type Serialized, type SessionFormat, type SessionRequest } from "./format.ts";

interface Pending<Value> {
  resolve(value: Value): void;
  reject(error: unknown): void;
}

/** A transaction or a claim. */
interface Write extends Pending<never> {
  /** A claim is serialized when its request is built. */
  readonly part: Serialized | (() => Serialized);
  /** What it counts toward `constants.transactionOperations`. */
  readonly operations: number;
}

interface Read extends Pending<QueueReadRecord> {
  readonly tasks: NonNullable<ReadQueueRequest["tasks"]>;
  readonly keys: readonly string[];
  /** The number of writes that were submitted before it. */
  readonly after: number;
}

/** A request with writes whose calls have not finished. */
interface Flight {
  readonly sequence: number;
  readonly calls: number;
  /** Never rejects. */
  readonly done: Promise<void>;
}

/** Calls that wait for their request, in order. */
class CallQueue<Call> {
  private calls: Call[] = [];
  private head = 0;

  get first(): Call | undefined {
    return this.calls[this.head];
  }

  get length(): number {
    return this.calls.length - this.head;
  }

  push(call: Call): void {
    this.calls.push(call);
  }

  /** Removes the first call, and the following ones while they fit. `fits` also sees the first. */
  take(fits: (call: Call) => boolean): Call[] {
    const { calls, head } = this;
    let end = head;
    while (end < calls.length && (fits(calls[end] as Call) || end === head)) end++;
    this.head = end;
    if (2 * end >= calls.length) [this.calls, this.head] = [calls.slice(end), 0];
    return calls.slice(head, end);
  }
}

/**
 * All calls reject with QuorumQError if their request fails: `unknown_outcome` if it may have taken
 * effect, and `closed` after `close`. Later calls are still sent.
 */
export class QueueSession {
  private readonly http: HttpRequester;
  private readonly queue: string;
  private readonly declaration: DeclareQueueRequest | undefined;
  private readonly format: SessionFormat;
  private readonly carrier: RequestCarrier | undefined;
  private readonly id: string;
  private readonly writes = new CallQueue<Write>();
  private readonly reads = new CallQueue<Read>();
  private sequence = 0;
  private submittedWrites = 0;
  private finishedWrites = 0;
  /** At most two, the older first. */
  private readonly flights: Flight[] = [];
  private isAboutToWrite = false;
  private isReading = false;
  /** The fewest writes that are worth a request of their own. It falls with the fastest round trip. */
  private overlapWrites = Number.POSITIVE_INFINITY;
  private declared: Promise<unknown> | null = null;
  /** The server's wall time minus that of this process. */
  private offsetMs = 0;
  private idleWaiters: (() => void)[] = [];
  private isClosed = false;

  /** @param declaration - if given, the queue is declared before it is first used */
  constructor(
    http: HttpRequester,
    queue: string,
    declaration?: DeclareQueueRequest,
    format: SessionFormat = jsonFormat,
  ) {
    this.format = format;
    this.carrier = format.carrier?.(http.effects);
    this.http = http;
    this.queue = queue;
    this.declaration = declaration;
    this.id = randomHex(http.effects.random, 16);
  }

  /** The server's wall time in ms since 1970, as estimated from its responses. */
  get nowMs(): number {
    return Math.floor(this.http.clock.wallMs() + this.offsetMs);
  }

  /** Runs a transaction. If it has no effect, the result has a `code`; the promise does not reject. */
  transact(transaction: Transaction): Promise<TransactionResultRecord> {
    return this.write(() => {
      const { operations, conditions } = transaction;
      const count = Math.max(operations.length, conditions?.length ?? 0, 1);
      return [this.format.part(transaction), count];
    });
  }

  /**
   * Like `transact`, for a transaction that is already serialized.
   * @param operations - the number of its operations, or of its conditions if that is larger
   */
  transactJson(json: string, operations: number): Promise<TransactionResultRecord> {
    return this.write(() => [this.format.partOfJson(json), Math.max(operations, 1)]);
  }

  /**
   * Leases ready tasks, after all transactions that were submitted before. It does not wait.
   * @param claim - a function is called when the request is built, and must not throw
   */
  claim(claim: QueueClaim | (() => QueueClaim)): Promise<QueueClaimRecord> {
    const part = () => this.format.part(typeof claim === "function" ? claim() : claim);
    return this.write(() => [part, 0]);
  }

  /** Reads the counts and any number of tasks and values. It sees the session's earlier writes. */
  read({ tasks = [], keys = [] }: ReadQueueRequest = {}): Promise<QueueReadRecord> {
    return new Promise((resolve, reject) => {
      if (this.isClosed) throw clientClosed();
      this.reads.push({ tasks, keys, after: this.submittedWrites, resolve, reject });
      this.schedule();
    });
  }

  /** Resolves when no call is in progress. */
  idle(): Promise<void> {
    if (this.isIdle) return Promise.resolve();
    return new Promise((resolve) => this.idleWaiters.push(resolve));
  }

  /** Rejects further calls, and resolves when the others have finished. */
  close(): Promise<void> {
    this.isClosed = true;
    return this.release();
  }

  /** Releases the session's connection once no call is in progress. Further calls still work. */
  async release(): Promise<void> {
    await this.idle();
    this.carrier?.close();
  }

  /** @param describe - what it throws rejects the call */
  private write<Value>(describe: () => [Write["part"], operations: number]): Promise<Value> {
    return new Promise((resolve, reject) => {
      if (this.isClosed) throw clientClosed();
      const [part, operations] = describe();
      this.writes.push({ part, operations, resolve, reject });
      this.submittedWrites++;
      this.schedule();
    });
  }

  private get isIdle(): boolean {
    return !this.isAboutToWrite && this.flights.length === 0 && !this.isReading;
  }

  /** Sends the next requests once the callers have had their turn to add to them. */
  private schedule(): void {
    const { writes, reads, flights } = this;
    const { timers } = this.http.effects;
    const writesMin = flights.length === 0 ? 1 : this.overlapWrites;
    if (!this.isAboutToWrite && flights.length < 2 && writes.length >= writesMin) {
      this.isAboutToWrite = true;
      timers.soon(() => {
        this.isAboutToWrite = false;
        this.sendNextWrites();
        this.schedule();
      });
    }
    if (!this.isReading && reads.first && reads.first.after <= this.finishedWrites) {
      this.isReading = true;
      timers.soon(() => {
        void this.sendNextReads().then(() => {
          this.isReading = false;
          this.schedule();
        });
      });
    }
    if (this.isIdle) for (const resolve of this.idleWaiters.splice(0)) resolve();
  }

  private sendNextWrites(): void {
    const { writes, flights } = this;
    const [earlier] = flights;
    const half = Math.ceil((writes.length + (earlier?.calls ?? 0)) / 2);
    const countMax = writes.length - half >= this.overlapWrites ? half : writes.length;
    let [count, operations, size, claims] = [0, 0, 0, 0];
    const batch = writes.take(({ part, operations: own }) => {
      operations += own;
      if (typeof part === "function") claims++;
      else size += part.length;
      const isFull =
        operations > constants.transactionOperations || size > constants.sessionRequestChars;
      return claims <= 1 && ++count <= countMax && !isFull;
    });
    const sequence = this.sequence + 1;
    // If the batch is bisected, its parts need numbers below that of the next batch.
    this.sequence += 2 * batch.length - 1;
    let next = sequence;
    const done = bisectOnError(batch, (part) =>
      this.sendWrites(part, next++, part === batch ? earlier : undefined),
    ).then(() => {
      flights.shift();
      this.finishedWrites += batch.length;
      this.schedule();
    });
    flights.push({ sequence, calls: batch.length, done });
  }

  private async sendWrites(batch: readonly Write[], sequence: number, earlier: Flight | undefined) {
    const transactions = batch.filter(({ part }) => typeof part !== "function");
    const claim = batch.find(({ part }) => typeof part === "function");
    let request: SessionRequest<Serialized>;
    let sent: Awaited<ReturnType<typeof this.postWrites>>;
    try {
      request = {
        session: this.id,
        sequence,
        follows: earlier && { sequence: earlier.sequence, calls: earlier.calls },
        transactions: transactions.map(({ part }) => part as Serialized),
        claim: typeof claim?.part === "function" ? claim.part() : undefined,
      };
      sent = await this.postWrites(request);
      const { claim: leased } = sent.response;
      if (earlier === this.flights[0] && leased?.tasks.length) claim?.resolve(leased as never);
    } finally {
      await earlier?.done;
    }
    if (sent.response.isEarly) {
      const { isInDoubt } = sent;
      sent = await this.postWrites({ ...request, follows: undefined }).catch((cause: unknown) => {
        // An attempt without a response may have arrived after the one that was early.
        if (!isInDoubt) throw cause;
        const message = `the request may have taken effect: ${describeThrown(cause, 0)}`;
        throw new QuorumQError("unknown_outcome", message, { cause });
      });
    }
    const { results, claim: claimed } = sent.response;
    let index = 0;
    for (const write of transactions) write.resolve(results[index++] as never);
    claim?.resolve(claimed as never);
  }

  private async postWrites(request: SessionRequest<Serialized>) {
    const { format, http } = this;
    const sentMs = http.clock.monotonicMs();
    const sent = await this.post("transactions", format.request(request), format.response);
    const worthwhile = (http.clock.monotonicMs() - sentMs) * constants.sessionOverlapWritesPerMs;
    this.overlapWrites = Math.max(
      Math.min(this.overlapWrites, worthwhile),
      constants.sessionOverlapWrites,
    );
    return sent;
  }

  private sendNextReads(): Promise<void> {
    let items = 0;
    const batch = this.reads.take(({ tasks, keys, after }) => {
      items += tasks.length + keys.length;
      return items <= constants.batchItems && after <= this.finishedWrites;
    });
    return bisectOnError(batch, (part) => this.sendReads(part));
  }

  private async sendReads(batch: readonly Read[]): Promise<void> {
    const wanted = batch.flatMap((read) => read.tasks);
    const wantedKeys = batch.flatMap((read) => read.keys);
    const tasks: QueueReadRecord["tasks"][number][] = [];
    const values: QueueReadRecord["values"][number][] = [];
    let last: QueueReadRecord;
    // A response ends early if it is large.
    do {
      const keys = wantedKeys.slice(values.length, values.length + constants.batchItems);
      const end = tasks.length + constants.batchItems - keys.length;
      const body = jsonOfFields({ tasks: wanted.slice(tasks.length, end), keys });
      last = (await this.post<QueueReadRecord>("read", body)).response;
      tasks.push(...last.tasks);
      values.push(...last.values);
    } while (tasks.length < wanted.length || values.length < wantedKeys.length);
    for (const read of batch) {
      const own = tasks.splice(0, read.tasks.length);
      read.resolve({ ...last, tasks: own, values: values.splice(0, read.keys.length) });
    }
  }

  private async post<Response extends { readonly nowMs: number }>(
    route: "transactions" | "read",
    body: Serialized,
    decode = (response: unknown) => response as Response,
  ): Promise<{ readonly response: Response; readonly isInDoubt: boolean }> {
    const { http } = this;
    const path = operationPath(route === "read" ? "readQueue" : "runTransactions", [this.queue]);
    const changes = route === "transactions";
    const carrier = changes ? this.carrier : undefined;
    const request = { method: "POST", path, body, isRepeatable: true, changes, carrier } as const;
    // A repetition must arrive while the server still knows the session.
    const ownMs = http.deadlineOf({}) - http.clock.monotonicMs();
    const options = { timeoutMs: Math.min(ownMs, constants.sessionMs / 2) };
    const send = async () => {
      if (this.declaration) await this.declareQueue();
      return http.exchange(request, options);
    };
    const sentMs = http.clock.wallMs();
    const { body: received, isInDoubt } = await send().catch((error: unknown) => {
      const isUndeclared = error instanceof QuorumQError && error.field === "singleShard";
      if (!isUndeclared || this.declared === null) throw error;
      this.declared = null;
      return send();
    });
    const response = decode(received);
    // The server has read its clock at some time during the request. An estimate that agrees with that
    // stays, so that a late response is not taken for a difference between the clocks.
    const [lowMs, highMs] = [response.nowMs - http.clock.wallMs(), response.nowMs - sentMs];
    this.offsetMs = Math.max(Math.min(this.offsetMs, highMs), lowMs);
    return { response, isInDoubt };
  }

  private declareQueue(): Promise<unknown> {
    this.declared ??= this.http
      .call("declareQueue", [this.queue], { fields: this.declaration ?? {} })
      .catch((error: unknown) => {
        this.declared = null;
        throw error;
      });
    return this.declared;
  }
}

/**
 * Sends calls together. If the server rejects the request as a whole for its content, they are sent in
 * halves, so that only the faulty call fails. Never rejects.
 */
async function bisectOnError<Call extends Pending<never>>(
  calls: readonly Call[],
  send: (calls: readonly Call[]) => Promise<void>,
): Promise<void> {
  try {
    await send(calls);
  } catch (error) {
    // A declaration that fails is the fault of no call.
    const code = error instanceof QuorumQError && error.field !== "singleShard" ? error.code : "";
    if (calls.length > 1 && (code === "invalid_argument" || code === "payload_too_large")) {
      const half = calls.length >> 1;
      await bisectOnError(calls.slice(0, half), send);
      await bisectOnError(calls.slice(half), send);
    } else for (const call of calls) call.reject(error);
  }
}
