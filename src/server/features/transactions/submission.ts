/** Submits the commands of one request (commands.ts): usually two, which share a log entry. */

import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import type { ShardRouter } from "../../router/shard-router.ts";
import type { FeatureContext } from "../feature.ts";
import type {
  ClaimInQueueCommand,
  LoggedClaim,
  RequestResult,
  TransactCommand,
} from "./commands.ts";
import { transactionConstants } from "./constants.ts";
import { grantQuery } from "./grant-queries.ts";
import { type LoggedTransaction, rejectedTransaction } from "./operations.ts";
import { queueTasksQuery } from "./queries.ts";
import type { RequestPart, StoredClaim } from "./sessions.ts";
import { notSingleShard } from "./single-shard.ts";
import {
  admittedBytesOf,
  sizeOfConditions,
  sizeOfTransaction,
  type TransactionSize,
} from "./sizes.ts";

export interface QueueRequest extends Omit<RequestPart, "position"> {
  readonly transactions: readonly LoggedTransaction[];
  readonly claim: LoggedClaim | null;
  /** Whether the claimed tasks are returned as a grant. */
  readonly isBinary?: boolean;
}

export interface ClaimedInQueue extends StoredClaim {
  /** The tasks whose leases are still held: a grant without its head, or JSON separated by commas. */
  readonly serialized: Buffer | string;
}

export interface QueueResponse {
  readonly nowMs: number;
  /** The JSON of each transaction's result. */
  readonly results: readonly string[];
  /** An error means that admission has rejected the claim. */
  readonly claim: ClaimedInQueue | QueueError | null;
  /** Set if nothing has run, because the request that this one follows is not complete. */
  readonly isEarly?: true;
}

/** @param hasSettles - whether small settles of the request have yet to run */
type SizeTest = (size: TransactionSize, hasSettles: boolean) => boolean;

const addsTasks = ({ unfinished }: TransactionSize) => unfinished > 0;
const grows: SizeTest = (size) => size.grows;
/** Small settles have an allowance of their own, but only in a command without anything else. */
const holdsBackSettles: SizeTest = ({ isSmallSettle, isEmpty }, hasSettles) =>
  hasSettles && !isSmallSettle && !isEmpty;

/**
 * The errors with which admission rejects a command, and which another node would repeat. Each has the
 * transactions that can cause it, in the order in which they are given up.
 */
const causesOf: Readonly<Record<string, readonly SizeTest[]>> = {
  rate_limited: [addsTasks, grows, holdsBackSettles],
  overloaded: [grows],
  insufficient_storage: [
    grows,
    ({ storedBytes }) => storedBytes > constants.reserveResultBytes,
    holdsBackSettles,
    ({ storedBytes }) => storedBytes > 0,
  ],
};
const admissionCodes = Object.keys(causesOf);

const outOfOrder = new QueueError(
  "precondition_failed",
  "sequence is lower than that of the session's last request",
  { field: "sequence" },
);

const earlyResponse = ({ nowMs }: RequestResult): QueueResponse => ({
  nowMs,
  results: [],
  claim: null,
  isEarly: true,
});

const hasEffect = ({ status }: RequestResult) => status === "applied";

export class Submission {
  private readonly context: FeatureContext;
  private readonly router: ShardRouter;
  private readonly request: QueueRequest;
  private readonly shard: number;
  private readonly results: string[];
  private readonly startedMs: number;
  private transactions: readonly LoggedTransaction[];
  /** The number of transactions that have their result. */
  private position = 0;
  private nowMs = 0;
  /** Why this node admits no claim now. It is still logged, for the sake of a repeated request. */
  private claimError: QueueError | null = null;
  /** Whether the local replica has applied the claim, and so can serve its tasks at once. */
  private isClaimLocal = false;

  constructor(context: FeatureContext, shard: number, request: QueueRequest) {
    this.context = context;
    this.router = context.router;
    this.request = request;
    this.shard = shard;
    this.transactions = request.transactions;
    this.results = new Array<string>(request.transactions.length).fill("{}");
    this.startedMs = this.router.nowMs();
  }

  /** @throws QueueError precondition_failed, and the errors of `ShardClient.submit` */
  async run(): Promise<QueueResponse> {
    const { claim, session, tenant } = this.request;
    const { length } = this.transactions;
    this.claimError = claim && this.router.admission.checkClaim(tenant);
    if (this.claimError && !admissionCodes.includes(this.claimError.code)) throw this.claimError;
    let claiming: Promise<RequestResult | QueueError> | null = null;
    // Without a claim, even an empty request is logged, because it has a sequence number.
    let isPending = length > 0 || claim === null;
    for (let countMax = length; isPending; isPending = this.position < length) {
      const from = this.position;
      const { transactions, bytes } = this.nextCommand(countMax);
      const command = { kind: "transact", ...this.partAt(from), transactions } as const;
      const submitted = this.submit(command, bytes);
      // The session tells the claim whether all transactions have run.
      if (claim && session !== "" && from + transactions.length === length)
        claiming ??= this.claim(claim);
      const result = await submitted;
      if (result instanceof QueueError) this.rejectGrowth(result, transactions.length);
      else if (result.status === "early") return earlyResponse(result);
      else countMax = 2 * (this.accept(result) - from);
    }
    if (claim === null) return { nowMs: this.nowMs, results: this.results, claim: null };
    let result = await claiming;
    if (result === null || result instanceof QueueError || result.status === "outOfOrder") {
      result = await this.claim(claim);
    }
    if (!(result instanceof QueueError) && result.status === "early") return earlyResponse(result);
    const claimed = await this.readClaim(claim, result);
    return {
      nowMs: this.nowMs || this.context.clock.wallMs(),
      results: this.results,
      claim: claimed,
    };
  }

  /**
   * Returns the transactions of the next command: at least one, if there is any. A command is admitted
   * whole, so it ends where `tenants.storedBytes` does.
   */
  private nextCommand(countMax: number) {
    const { transactions: all, position: from, router } = this;
    const { tenant, queue } = this.request;
    const freeBytes = router.admission.freeBytes(tenant);
    const fanOut = 1 + (router.queueSettings(tenant, queue)?.copyTo?.length ?? 0);
    let [to, bytes, admittedBytes, operations] = [from, 0, 0, 0];
    for (; to < all.length && to - from < countMax; to++) {
      const transaction = all[to] as LoggedTransaction;
      const size = sizeOfTransaction(transaction);
      operations += transaction.operations.length;
      admittedBytes += admittedBytesOf(size, fanOut);
      const isFull =
        bytes + size.loggedBytes > transactionConstants.transactionCommandBytes ||
        operations > transactionConstants.transactionCommandOperations ||
        (freeBytes > 0 && admittedBytes > freeBytes);
      if (to > from && isFull) break;
      bytes += size.loggedBytes;
    }
    return { transactions: all.slice(from, to), bytes };
  }

  private partAt(position: number): RequestPart {
    const { tenant, queue, session, sequence, follows } = this.request;
    return { tenant, queue, session, sequence, follows, position };
  }

  private submit(command: TransactCommand | ClaimInQueueCommand, bytes: number) {
    const options = { bytes, forward: "ifConcerned", hasEffect } as const;
    return this.context.shards.submit(this.shard, command, options).catch((error: unknown) => {
      if (error instanceof QueueError) return error;
      throw error;
    });
  }

  private check(result: RequestResult): void {
    if (result.status === "notSingleShard") throw notSingleShard;
    if (result.status === "outOfOrder") throw outOfOrder;
    this.nowMs = result.nowMs;
  }

  /** Records the results of a command, and returns the new position. */
  private accept(result: RequestResult): number {
    this.check(result);
    const { results, router } = this;
    for (const { index, json } of result.outcomes)
      if (index < results.length) results[index] = json;
    this.observe(router.metrics.create, result.created);
    this.observe(router.metrics.settle, result.settled);
    this.position = result.count;
    return result.count;
  }

  /** Fails those of the next transactions that caused the error, so that the others can run. @throws the error */
  private rejectGrowth(error: QueueError, count: number): void {
    const { position, transactions } = this;
    const pending = transactions.slice(position).map(sizeOfTransaction);
    const sizes = pending.slice(0, count);
    const { claim, session } = this.request;
    // The client retries creates after an overload, unless that holds back what could end it.
    const isRetried =
      error.code === "overloaded" &&
      (session !== "" || position === 0) &&
      claim === null &&
      sizes.some(addsTasks) &&
      !pending.some(({ frees }) => frees);
    const hasSettles = pending.some(({ isSmallSettle }) => isSmallSettle);
    const isCause = causesOf[error.code]?.find((test) =>
      sizes.some((one) => test(one, hasSettles)),
    );
    if (isRetried || !isCause) throw error;
    const rejected = rejectedTransaction(error);
    this.transactions = transactions.map((one, i) => {
      const size = sizes[i - position];
      return size && isCause(size, hasSettles) ? rejected : one;
    });
  }

  private claim(claim: LoggedClaim): Promise<RequestResult | QueueError> {
    const count = this.claimError ? 0 : claim.count;
    const part = this.partAt(this.transactions.length);
    this.isClaimLocal = this.router.routes.leads(this.shard);
    const loggedBytes = sizeOfConditions(claim.conditions);
    return this.submit({ kind: "claimInQueue", ...part, ...claim, count }, loggedBytes);
  }

  private async readClaim({ count }: LoggedClaim, result: RequestResult | QueueError) {
    if (result instanceof QueueError) {
      if (admissionCodes.includes(result.code)) return result;
      throw result;
    }
    this.check(result);
    const outcome = result.claim as StoredClaim;
    const { tasks: addresses, leaseToken } = outcome;
    const { tenant, queue } = this.request;
    const demand = { tenant, queues: [queue], count };
    this.router.demand.record(demand, addresses.length === 0 ? "missed" : "arrived");
    if (addresses.length === 0) return this.claimError ?? { ...outcome, serialized: "" };
    if (hasEffect(result)) this.observe(this.router.metrics.claim, addresses.length);
    const args = { tenant, queue, addresses, view: "full", leaseToken } as const;
    const serialized = this.request.isBinary
      ? await this.read(grantQuery, args)
      : (await this.read(queueTasksQuery, args)).filter((text) => text !== null).join();
    return { tasks: addresses, leaseToken, json: outcome.json, serialized };
  }

  /** Runs a query that must see the claim. */
  private read<Args, Result>(query: Query<Args, Result>, args: NoInfer<Args>): Promise<Result> {
    const { shards } = this.context;
    return this.isClaimLocal
      ? shards.queryStale(this.shard, query, args)
      : shards.query(this.shard, query, args);
  }

  private observe({ tasks, seconds }: ShardRouter["metrics"]["claim"], count: number): void {
    if (count === 0) return;
    tasks.add(count);
    seconds.observe((this.router.nowMs() - this.startedMs) / 1000);
  }
}
