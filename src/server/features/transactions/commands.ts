/**
 * The commands of a request: `transact` for its transactions, and then `claimInQueue`. A `transact`
 * stops at its budget, or at a transaction that must see the follow-ups of earlier ones. The next one
 * continues from there, and the session's progress (sessions.ts) keeps all of them exactly-once.
 */

import {
  enumOf,
  field,
  listOf,
  nullable,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { type ClaimCommand, settleOps } from "../../../engine/queue/command.ts";
import { ClaimPlanner, claim } from "../../../engine/queue/commands/claim.ts";
import {
  type Footprint,
  fanOutOf,
  footprintOfTasks,
  noFootprint,
} from "../../../engine/queue/footprint.ts";
import type { TaskGroup } from "../../../engine/queue/guard.ts";
import type {
  CommandType,
  LogPosition,
  Purpose,
  QueueModule,
} from "../../../engine/queue/module.ts";
import { type Growth, remoteKeyPool } from "../../../engine/queue/pools.ts";
import { col, taskState } from "../../../engine/queue/state/block.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { prefetchGuards } from "../../../engine/queue/transition.ts";
import {
  findQueueTask,
  integerOf,
  isFollowedUp,
  notAnInteger,
  type Rejection,
  TransactionCheck,
  taskNameOf,
  tooManyValues,
} from "./check.ts";
import { transactionConstants } from "./constants.ts";
import { changeValue, TransactionExecutor } from "./execute.ts";
import {
  conditionsCodec,
  type LoggedCondition,
  type LoggedTransaction,
  transactionCodec,
} from "./operations.ts";
import {
  outcomesCodec,
  type RequestPart,
  readRequestProgress,
  requestPartFields,
  type StoredClaim,
  saveRequestProgress,
  storedClaimCodec,
  type TransactionOutcome,
} from "./sessions.ts";
import { findSingleShardQueue } from "./single-shard.ts";
import { admittedBytesOf, sizeOfTransaction } from "./sizes.ts";
import { freeValues, readValue } from "./values.ts";

export interface TransactCommand extends RequestPart {
  readonly kind: "transact";
  readonly transactions: readonly LoggedTransaction[];
}

/** A fixed window of starts, which is counted in a value. */
interface ClaimWindow {
  readonly key: string;
  readonly max: number;
  readonly ttlMs: number;
}

export interface LoggedClaim
  extends Pick<ClaimCommand, "count" | "bytesMax" | "leaseMs" | "workerId"> {
  readonly conditions: readonly LoggedCondition[];
  readonly window: ClaimWindow | null;
}

export interface ClaimInQueueCommand extends RequestPart, LoggedClaim {
  readonly kind: "claimInQueue";
}

const statuses = ["applied", "repeated", "notSingleShard", "outOfOrder", "early"] as const;

export interface RequestResult {
  readonly kind: "requestPart";
  /** The command had an effect only if it was `applied`. */
  readonly status: (typeof statuses)[number];
  readonly nowMs: number;
  /** The number of the request's transactions that have their result now. */
  readonly count: number;
  /** Those from the command's position on. */
  readonly outcomes: readonly TransactionOutcome[];
  readonly claim: StoredClaim | null;
  /** The command's creates and its operations on leases, for metrics. */
  readonly created: number;
  readonly settled: number;
}

const resultCodec = structCodec<RequestResult>("requestPart", {
  status: enumOf(statuses),
  nowMs: field.varint,
  count: field.varint,
  outcomes: outcomesCodec,
  claim: storedClaimCodec,
  created: field.varint,
  settled: field.varint,
});

function resultOf(
  state: State,
  status: RequestResult["status"],
  more: Partial<RequestResult> = {},
): RequestResult {
  const { count = 0, outcomes = [], claim = null, created = 0, settled = 0 } = more;
  const nowMs = state.wallMs;
  return { kind: "requestPart", status, nowMs, count, outcomes, claim, created, settled };
}

/** Runs the transactions of one command. */
class TransactionRunner {
  readonly executor: TransactionExecutor;
  private readonly state: State;
  private readonly queue: Queue;
  private workBytes = 0;
  /** The tasks that have changed since a follow-up became pending, by `taskNameOf`. */
  private readonly changed = new Set<string>();

  constructor(state: State, queue: Queue) {
    this.state = state;
    this.queue = queue;
    this.executor = new TransactionExecutor(state, queue);
  }

  /** Returns whether a transaction other than the first must be left to the next command. */
  mustStopAt({ conditions, operations }: LoggedTransaction): boolean {
    if (this.workBytes > transactionConstants.transactionWorkBytes) return true;
    if (this.state.pendingFollowUps.size === 0) return false;
    return (
      conditions.some(
        (one) => one.kind === "atMost" || ("blockKey" in one && this.mayChange(one)),
      ) || operations.some((one) => "blockKey" in one && this.mayChange(one))
    );
  }

  /** Returns whether a pending follow-up may read or change the task. None revokes a lease unasked. */
  private mayChange(task: TaskAddress): boolean {
    if (this.changed.has(taskNameOf(task))) return true;
    const { block, offset } = findQueueTask(this.state, this.queue, task);
    if (block === null || block.get(col.STATE, offset) === taskState.leased) return false;
    return isFollowedUp(block, offset) || block.get(col.STATE, offset) > taskState.leased;
  }

  /** Returns the JSON of the transaction's result; null for `{}`. */
  run(transaction: LoggedTransaction): string | null {
    if (transaction.rejection !== null) return transaction.rejection;
    const { state } = this;
    const check = new TransactionCheck(state, this.queue);
    const rejection = check.run(transaction);
    this.workBytes += check.workBytes;
    if (rejection !== null) {
      if (state.revoked.size > 0) this.confirmRevoked(transaction);
      return JSON.stringify(rejection);
    }
    const outputs = this.executor.run(transaction.operations);
    if (state.pendingFollowUps.size > 0) {
      for (const one of transaction.operations)
        if ("blockKey" in one) this.changed.add(taskNameOf(one));
    }
    return outputs && JSON.stringify({ outputs });
  }

  /** As with any rejected settle, the handler of a revoked lease has ended. */
  private confirmRevoked({ operations }: LoggedTransaction): void {
    const { state, queue } = this;
    for (const operation of operations) {
      if (operation.kind !== "settle" || operation.op === settleOps.heartbeat) continue;
      const { blockKey: key, offset, token, workerId } = operation;
      if (state.revoked.queueOf(key) !== queue) continue;
      state.revoked.confirm({ tenant: queue.tenant.name, workerId }, { key, offset, token });
    }
  }
}

function transact(state: State, command: TransactCommand): RequestResult {
  const queue = findSingleShardQueue(state, command);
  if (queue === null) return resultOf(state, "notSingleShard");
  const { position, transactions } = command;
  const end = position + transactions.length;
  const progress = readRequestProgress(
    state,
    queue,
    command,
    ({ count }) => transactions.length > 0 && count >= end,
  );
  if (typeof progress === "string") return resultOf(state, progress);
  const runner = new TransactionRunner(state, queue);
  const all = [...progress.outcomes];
  let { count } = progress;
  for (; count < end; count++) {
    const transaction = transactions[count - position] as LoggedTransaction;
    if (count > progress.count && runner.mustStopAt(transaction)) break;
    const json = runner.run(transaction);
    if (json !== null) all.push({ index: count, json });
  }
  const isNew = count > progress.count || transactions.length === 0;
  if (isNew) saveRequestProgress(state, queue, command, { ...progress, count, outcomes: all });
  const { created, settled } = runner.executor;
  const outcomes = position === 0 ? all : all.filter(({ index }) => index >= position);
  return resultOf(state, isNew ? "applied" : "repeated", { count, outcomes, created, settled });
}

function footprintOfTransact(state: State, command: TransactCommand): Footprint {
  const fanOut = fanOutOf(state, command);
  let [tasks, bytes, items] = [0, 0, 0];
  for (const transaction of command.transactions) {
    const size = sizeOfTransaction(transaction);
    if (!size.grows) continue;
    tasks += size.unfinished;
    bytes += admittedBytesOf(size, fanOut);
    items += size.writes;
  }
  if (bytes === 0) return noFootprint;
  // The excess is bounded as it is for one block.
  return {
    ...footprintOfTasks(state, command, tasks, 0),
    bytes,
    items,
    mayExceed: tasks <= constants.blockTasks,
  };
}

function resultBytesOf({ transactions }: TransactCommand): number {
  let bytes = 0;
  for (const transaction of transactions) {
    const { grows, storedBytes } = sizeOfTransaction(transaction);
    if (!grows) bytes = Math.max(bytes, storedBytes);
  }
  return bytes;
}

function removes({ operations }: LoggedTransaction): boolean {
  return operations.some(
    ({ kind }) => kind === "remove" || kind === "delete" || kind === "trimEvents",
  );
}

function purposeOfTransact({ transactions }: TransactCommand): Purpose {
  if (transactions.some(({ operations }) => operations.some(({ kind }) => kind === "settle"))) {
    const sizes = transactions.map(sizeOfTransaction);
    return sizes.every(({ isSmallSettle, isEmpty }) => isSmallSettle || isEmpty)
      ? "settle"
      : "finish";
  }
  return transactions.length > 0 && transactions.every(removes) ? "remove" : null;
}

/** Returns the memory of the keys that the creates add to limits whose home is another shard. */
function growthOfTransact(state: State, command: TransactCommand): Growth | null {
  if (state.home.shards === 1) return null;
  let bytes = 0;
  for (const name of footprintOfTasks(state, command, 0, 0).queues) {
    const limiter = state.findQueue(command.tenant, name)?.limiter;
    if (!limiter) continue;
    for (const { operations } of command.transactions) {
      for (const one of operations)
        if (one.kind === "create") bytes += limiter.remoteKeyGrowth(one.record);
    }
  }
  return bytes > 0 ? { pool: remoteKeyPool, bytes } : null;
}

const transactCommand: CommandType<TransactCommand, RequestResult> = {
  ...structCodec<TransactCommand>("transact", {
    ...requestPartFields,
    transactions: listOf(transactionCodec),
  }),
  number: 76,
  admission: footprintOfTransact,
  growth: growthOfTransact,
  resultBytes: resultBytesOf,
  purpose: purposeOfTransact,
  result: resultCodec,
  /** Blocks are read without a prefetch, because most of them are in memory or do not exist. */
  prefetch(state, command) {
    const queue = findSingleShardQueue(state, command);
    const retried: TaskGroup[] = [];
    for (const { operations } of command.transactions) {
      for (const operation of operations) {
        if (operation.kind !== "retry" || !queue) continue;
        const { block, offset } = findQueueTask(state, queue, operation);
        if (block) retried.push({ block, offsets: [offset] });
      }
    }
    return retried.length === 0 ? null : prefetchGuards(state, retried);
  },
  apply: transact,
};

/** Returns how many tasks a claim may take, or why it takes none. */
function allowanceOf(
  state: State,
  queue: Queue,
  command: LoggedClaim,
): number | Partial<Rejection> {
  const rejection = new TransactionCheck(state, queue).checkConditions(command.conditions);
  if (rejection?.code === "precondition_failed") return { condition: rejection.condition ?? 0 };
  if (rejection !== null) return rejection;
  const { window } = command;
  let { count } = command;
  if (window !== null) {
    const used = readValue(state, queue, window.key);
    if (used === null && freeValues(state, queue) === 0) return tooManyValues;
    count = Math.min(count, window.max - integerOf(used?.value));
  }
  return Number.isNaN(count) ? notAnInteger : Math.max(0, count);
}

/** What `prefetch` has found out about the claim that is applied next. */
const plannedClaim = {
  memory: { boundedBy: "one claim" },
  create: () => ({
    command: null as ClaimInQueueCommand | null,
    rejection: null as Partial<Rejection> | null,
    planner: null as ClaimPlanner | null,
  }),
};

const hasClaim = ({ claim }: Pick<RequestResult, "claim">) => claim !== null;

function prefetchClaim(state: State, command: ClaimInQueueCommand) {
  const planned = state.moduleState(plannedClaim);
  if (planned.command !== command) {
    const queue = findSingleShardQueue(state, command);
    const progress = queue && readRequestProgress(state, queue, command, hasClaim);
    const isDue = queue !== null && typeof progress === "object" && progress?.claim === null;
    const allowance = isDue ? allowanceOf(state, queue, command) : 0;
    const count = typeof allowance === "number" ? allowance : 0;
    const { tenant, bytesMax, leaseMs, workerId } = command;
    const queues = [command.queue];
    const ordinary = { kind: "claim", tenant, queues, count, bytesMax, leaseMs, workerId } as const;
    planned.command = command;
    planned.rejection = typeof allowance === "number" ? null : allowance;
    planned.planner = count === 0 ? null : new ClaimPlanner(state, ordinary);
  }
  return planned.planner?.prefetch() ?? null;
}

function claimInQueue(state: State, command: ClaimInQueueCommand, at: LogPosition): RequestResult {
  const planned = state.moduleState(plannedClaim);
  const { rejection, planner } = planned;
  [planned.command, planned.planner] = [null, null];
  const queue = findSingleShardQueue(state, command);
  if (queue === null) return resultOf(state, "notSingleShard");
  const progress = readRequestProgress(state, queue, command, hasClaim);
  if (typeof progress === "string") return resultOf(state, progress);
  if (progress.claim !== null) return resultOf(state, "repeated", { claim: progress.claim });
  const leaseToken = state.tokenAt(at.index, at.position);
  const tasks: TaskAddress[] = [];
  for (const { block, offsets } of planner ? claim(state, planner.plan, leaseToken).grants : []) {
    for (const offset of offsets) tasks.push(block.addressOf(offset));
  }
  const json = JSON.stringify(
    rejection ?? chargeWindow(state, queue, command.window, tasks.length),
  );
  const outcome = { tasks, leaseToken, json };
  saveRequestProgress(state, queue, command, { ...progress, claim: outcome });
  return resultOf(state, "applied", { claim: outcome });
}

function chargeWindow(state: State, queue: Queue, window: ClaimWindow | null, by: number) {
  if (window === null) return {};
  const { key, max, ttlMs } = window;
  if (by > 0) changeValue(state, queue, { kind: "increment", key, by, ttlMs });
  const used = readValue(state, queue, key);
  if (integerOf(used?.value) < max) return {};
  return { retryAfterMs: used?.expiresAtMs ? used.expiresAtMs - state.counters.timeMs : ttlMs };
}

const claimCommand: CommandType<ClaimInQueueCommand, RequestResult> = {
  ...structCodec<ClaimInQueueCommand>("claimInQueue", {
    ...requestPartFields,
    count: field.varint,
    bytesMax: field.varint,
    leaseMs: field.varint,
    workerId: field.utf8,
    conditions: conditionsCodec,
    window: nullable(
      recordOf<ClaimWindow>({ key: field.utf8, max: field.varint, ttlMs: field.varint }),
    ),
  }),
  number: 77,
  admission: "settle",
  purpose: () => "finish",
  claims: ({ count }) => count > 0,
  result: resultCodec,
  prefetch: prefetchClaim,
  apply: claimInQueue,
};

export const transactionsModule = {
  commands: [transactCommand, claimCommand],
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    transactions: typeof transactionsModule;
  }
}
