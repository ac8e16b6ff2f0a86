/**
 * The pipeline of calls on one single-shard queue. Calls of one tick share a request. One request with
 * writes is in flight at a time, and carries the session's id and a sequence number, so it can be
 * repeated through failovers while each transaction takes effect once and in order.
 *
 * Many writes are sent in halves, and the results of one half are delivered after the other has left. The
 * application and the server then work at the same time.
 */

import type {
  DeclareQueueRequest,
  QueueClaimRecord,
  QueueReadRecord,
  ReadQueueRequest,
  TransactionResponseRecord,
  TransactionResultRecord,
} from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { clientClosed, QuorumQError } from "../errors.ts";
import { jsonOfFields, operationPath, randomHex } from "../http/encode.ts";
import type { HttpRequester } from "../http/request.ts";
import type { QueueClaim, Transaction } from "../http/types/transactions.ts";
import { jsonFormat, type Serialized, type SessionFormat } from "./format.ts";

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

/** Calls that wait for their request, in order. */
class CallQueue<Call> {
  private calls: Call[] = [];
  private head = 0;
  /** Whether a request is in flight, or is about to be sent. */
  isBusy = false;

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
  private readonly id: string;
  private readonly writes = new CallQueue<Write>();
  private readonly reads = new CallQueue<Read>();
  private sequence = 0;
  private submittedWrites = 0;
  private finishedWrites = 0;
  /** The results that wait until the next request has left. */
  private undelivered: { readonly count: number; readonly done: Promise<void> } | null = null;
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
    if (!this.writes.isBusy && !this.reads.isBusy) return Promise.resolve();
    return new Promise((resolve) => this.idleWaiters.push(resolve));
  }

  /** Rejects further calls, and resolves when the others have finished. */
  close(): Promise<void> {
    this.isClosed = true;
    return this.idle();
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

  /** Sends the next requests once the callers have had their turn to add to them. */
  private schedule(): void {
    const { writes, reads } = this;
    if (!writes.isBusy && writes.first) this.start(writes, () => this.sendNextWrites());
    const isReadable = reads.first !== undefined && reads.first.after <= this.finishedWrites;
    if (!reads.isBusy && isReadable) this.start(reads, () => this.sendNextReads());
    if (!writes.isBusy && !reads.isBusy)
      for (const resolve of this.idleWaiters.splice(0)) resolve();
  }

  private start(queue: CallQueue<unknown>, send: () => Promise<void>): void {
    queue.isBusy = true;
    this.http.effects.timers.soon(() => {
      void send().then(() => {
        queue.isBusy = false;
        this.schedule();
      });
    });
  }

  private async sendNextWrites(): Promise<void> {
    const half = Math.ceil((this.writes.length + (this.undelivered?.count ?? 0)) / 2);
    const countMax = Math.max(half, constants.sessionOverlapWrites);
    let [count, operations, size, claims] = [0, 0, 0, 0];
    const batch = this.writes.take(({ part, operations: own }) => {
      operations += own;
      if (typeof part === "function") claims++;
      else [count, size] = [count + 1, size + part.length];
      const isFull =
        operations > constants.transactionOperations || size > constants.sessionRequestChars;
      return claims <= 1 && count <= countMax && !isFull;
    });
    await bisectOnError(batch, (part) => this.sendWrites(part));
    this.finishedWrites += batch.length;
  }

  private async sendWrites(batch: readonly Write[]): Promise<void> {
    const transactions = batch.filter(({ part }) => typeof part !== "function");
    const claim = batch.find(({ part }) => typeof part === "function");
    const earlier = this.undelivered;
    let response: TransactionResponseRecord;
    try {
      const body = this.format.request({
        session: this.id,
        sequence: ++this.sequence,
        transactions: transactions.map(({ part }) => part as Serialized),
        claim: typeof claim?.part === "function" ? claim.part() : undefined,
      });
      response = await this.post("transactions", body, this.format.response);
    } finally {
      this.undelivered = null;
      await earlier?.done;
    }
    const deliver = () => {
      for (const [i, write] of transactions.entries()) write.resolve(response.results[i] as never);
      claim?.resolve(response.claim as never);
    };
    if (this.writes.length < constants.sessionOverlapWrites) return deliver();
    // The next request starts in the first of these turns.
    const { timers } = this.http.effects;
    const done = new Promise<void>((resolve) => timers.soon(() => timers.soon(resolve))).then(
      deliver,
    );
    this.undelivered = { count: batch.length, done };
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
      last = await this.post(
        "read",
        jsonOfFields({ tasks: wanted.slice(tasks.length, end), keys }),
      );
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
  ): Promise<Response> {
    const { http } = this;
    const path = operationPath(route === "read" ? "readQueue" : "runTransactions", [this.queue]);
    const changes = route === "transactions";
    const request = { method: "POST", path, body, isRepeatable: true, changes } as const;
    // A repetition must arrive while the server still knows the session.
    const ownMs = http.deadlineOf({}) - http.clock.monotonicMs();
    const options = { timeoutMs: Math.min(ownMs, constants.sessionMs / 2) };
    const send = async () => {
      if (this.declaration) await this.declare();
      return http.request(request, options);
    };
    const sentMs = http.clock.wallMs();
    const response = decode(
      await send().catch((error: unknown) => {
        const isUndeclared = error instanceof QuorumQError && error.field === "singleShard";
        if (!isUndeclared || this.declared === null) throw error;
        this.declared = null;
        return send();
      }),
    );
    // The server has read its clock at some time during the request. An estimate that agrees with that
    // stays, so that a late response is not taken for a difference between the clocks.
    const [lowMs, highMs] = [response.nowMs - http.clock.wallMs(), response.nowMs - sentMs];
    this.offsetMs = Math.max(Math.min(this.offsetMs, highMs), lowMs);
    return response;
  }

  private declare(): Promise<unknown> {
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
