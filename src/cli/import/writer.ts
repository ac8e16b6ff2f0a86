/** Writes one batch from Redis to a queue, in as few transactions as its size allows. */

import {
  createOperationJson,
  deferOperation,
  isFinishedJob,
  type JobRecord,
  jobIdOf,
  operationJson,
  referenceOf,
  valueKeys,
} from "../../clients/bullmq/job-codec.ts";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import type { Condition } from "../../clients/typescript/http/types/transactions.ts";
import type {
  QueueTaskRecord,
  QueueValueRecord,
  TransactionResultRecord,
} from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { ErrorCode } from "../../common/base/errors.ts";
import { toVisibleAscii } from "../../common/base/task/visible-ascii.ts";
import {
  convertEntry,
  type EntryOutcome,
  type ImportItem,
  keptLogLines,
  reasonOfRejection,
  requireExactRetries,
  schedulerOperationsOf,
} from "./convert.ts";
import { type Holder, planDeduplication, readHolders } from "./deduplication.ts";
import { errorOfTransaction, type ImportLedger, type LedgerState, markerKeys } from "./ledger.ts";
import type { QueueTally } from "./report.ts";
import { isIdFree, type Retention, undecidedReasonOf } from "./retention.ts";
import { readSchedulers, removalOf, replacementOf, type StoredScheduler } from "./schedulers.ts";
import { type ImportSession, readValues } from "./session.ts";
import type { EntryRejection, RedisBatch, RedisEntry } from "./source.ts";

interface PlannedEntry {
  readonly index: number;
  readonly item: ImportItem;
  readonly outcome: EntryOutcome;
  /** As JSON. */
  readonly operations: readonly string[];
  readonly conditions: readonly Condition[];
}

/** Returns the id under which a job with a numeric id is imported, if that is not `taken` as well. */
export function importedIdOf(id: string, { freeIds }: LedgerState, taken?: Set<string>): string {
  if (!isGeneratedId(id)) return id;
  // BullMQ refuses custom ids with one colon, so no producer can choose these.
  let chosen = Number(id) >= freeIds.first && Number(id) <= freeIds.last ? id : `redis:${id}`;
  for (let n = 1; taken?.has(chosen); n++) chosen = n === 1 ? `redis:${id}` : `redis:${id}-${n}`;
  return chosen;
}

/** Bull accepts numbers as custom ids. Such an id names the same job each time, also under a new name. */
function idOfJob({ id, opts }: JobRecord, state: LedgerState, taken: Set<string>): string {
  if (!("jobId" in opts) || !isGeneratedId(id)) return importedIdOf(id, state, taken);
  const isBeyondCounter = Number(id) > state.freeIds.last + constants.importIdGap;
  return isBeyondCounter ? id : importedIdOf(id, state);
}

function isGeneratedId(id: string): boolean {
  return /^[1-9]\d*$/u.test(id);
}

/** Returns the key of the last job that has replaced others like this one, unless that has started. */
function lastKeyOf(job: JobRecord | undefined): string | undefined {
  const { id, replace } = job?.opts.deduplication ?? {};
  if (id === undefined || !replace || job?.processedOn !== undefined) return undefined;
  return valueKeys.deduplicationLast(id);
}

/** Returns the key and the value that record an entry's copy. */
export function markerOf({ section, id, fields, scheduler }: RedisEntry) {
  const key = section === "repeat" && scheduler ? markerKeys.scheduler(scheduler.id) : undefined;
  const state = section === "failed" || section === "completed" ? " finished" : "";
  return { key: key ?? markerKeys.job(id), value: `${fields["timestamp"] ?? ""}${state}` };
}

/** A job that was copied as finished, and then retried in Redis, has yet to be imported. */
export function isCopied(
  entry: RedisEntry,
  values: ReadonlyMap<string, QueueValueRecord>,
): boolean {
  const { key, value } = markerOf(entry);
  const stored = values.get(key)?.value;
  return stored === value || `${stored} finished` === value;
}

export class BatchWriter {
  private readonly session: ImportSession;
  private readonly ledger: ImportLedger;
  private readonly tally: QueueTally;
  /** Undefined when copying. */
  private readonly batchId: string | undefined;
  private readonly fencedAtMs: number | undefined;
  private readonly items: readonly ImportItem[];
  /** The entries that cannot be stored, with the reasons. */
  private readonly problems = new Map<number, string>();
  /** Job ids that are known to exist in the queue. */
  private readonly taken = new Set<string>();
  /** The finished jobs among them. */
  private readonly finished = new Map<string, QueueTaskRecord>();
  private readonly retention: Retention;
  private schedulers = new Map<RedisEntry, StoredScheduler>();
  private values = new Map<string, QueueValueRecord>();
  private holders = new Map<string, Holder>();
  private done: number;
  /** The most entries in a transaction. It shrinks to find one that the server does not name. */
  private entriesMax: number;

  constructor(
    session: ImportSession,
    ledger: ImportLedger,
    tally: QueueTally,
    batch: RedisBatch,
    retention: Retention,
    needsExactRetries: boolean,
  ) {
    this.retention = retention;
    this.session = session;
    this.ledger = ledger;
    this.tally = tally;
    this.batchId = batch.id;
    this.fencedAtMs = batch.fencedAtMs;
    const items = batch.entries.map(convertEntry);
    this.items = needsExactRetries ? items.map(requireExactRetries) : items;
    this.entriesMax = this.items.length;
    const progress = ledger.state.batches.find(({ id }) => id === batch.id);
    this.done = progress?.done ?? 0;
    for (const { index, reason } of progress?.rejections ?? []) this.problems.set(index, reason);
  }

  get rejections(): readonly EntryRejection[] {
    return [...this.problems].map(([index, reason]) => ({ index, reason }));
  }

  /**
   * @returns false if the ledger is out of date, so that the batch must be read again
   * @throws QuorumQError; a new call continues
   */
  async write(): Promise<boolean> {
    await this.readValues();
    while (this.done < this.items.length) {
      const planned = this.plan();
      const result = await this.commit(planned);
      if (result.condition === 0) return false;
      if (result.code !== undefined) {
        await this.handleFailure(result, planned);
        continue;
      }
      this.done += planned.length;
      for (const { item, outcome } of planned) this.tally.record(item, outcome);
    }
    return true;
  }

  private get usesMarkers(): boolean {
    return this.batchId === undefined || this.ledger.state.hasCopies === true;
  }

  private async readValues(): Promise<void> {
    const keys: string[] = [];
    for (const { entry, job, next, problem } of this.items.slice(this.done)) {
      if (problem !== undefined) continue;
      if (this.usesMarkers) keys.push(markerOf(entry).key);
      const lastKey = lastKeyOf(job);
      if (lastKey) keys.push(lastKey);
      if (entry.scheduler) keys.push(markerKeys.scheduler(entry.scheduler.id));
      if (next && job?.deduplicationId) keys.push(valueKeys.deduplicationNext(job.deduplicationId));
    }
    this.values = await readValues(this.session, keys);
    this.schedulers = await readSchedulers(this.session, this.items.slice(this.done));
    this.holders = await readHolders(this.session, this.items.slice(this.done));
  }

  /** Finds the ids of the remaining jobs that the queue has. Otherwise only a failed write shows them. */
  async readTakenIds(): Promise<void> {
    const ids = this.items
      .slice(this.done)
      .flatMap(({ job }) => (job ? idOfJob(job, this.ledger.state, this.taken) : []));
    const { tasks } = await this.session.read({ tasks: ids.map(referenceOf) });
    // A task that has the id as its idempotency key does not show it.
    for (const [i, id] of ids.entries()) {
      const task = tasks[i];
      if (!task) continue;
      this.taken.add(id);
      if (isFinishedJob(task)) this.finished.set(id, task);
    }
  }

  /** Returns the entries of the next transaction. */
  private plan(): readonly PlannedEntry[] {
    const planned: PlannedEntry[] = [];
    let [operations, chars] = [1, 0];
    for (const item of this.items.slice(this.done, this.done + this.entriesMax)) {
      const next = this.planEntry(item, this.done + planned.length);
      operations += Math.max(next.operations.length, next.conditions.length);
      for (const json of next.operations) chars += json.length;
      const isFull =
        operations > constants.transactionOperations || chars > constants.importBatchBytes;
      if (isFull && planned.length > 0) break;
      planned.push(next);
    }
    return planned;
  }

  private planEntry(given: ImportItem, index: number): PlannedEntry {
    const stored = this.schedulers.get(given.entry);
    const replacement = stored && replacementOf(given, stored, this.isUpserted(given));
    const item = replacement ?? given;
    let outcome = this.outcomeOf(item, index, replacement !== undefined);
    if (outcome.kind === "rejected") {
      this.problems.set(index, outcome.reason);
      return { index, item, outcome, operations: [], conditions: [] };
    }
    const { entry, job, scheduler } = item;
    const operations: string[] = [];
    const conditions: Condition[] = [];
    if (stored && (outcome.kind === "created" || outcome.kind === "removed")) {
      const removal = removalOf(stored);
      for (const operation of removal.operations) operations.push(JSON.stringify(operation));
      conditions.push(...removal.conditions);
    }
    if (outcome.kind === "created") {
      const { id } = outcome;
      const finished = this.finished.get(id);
      if (finished) {
        conditions.push({ id: finished.id, states: [finished.state] });
        operations.push(JSON.stringify({ op: "remove", id: finished.id }));
      }
      const isFromRedis = (jobId: string) =>
        jobId.startsWith("redis:") ||
        (isGeneratedId(jobId) && importedIdOf(jobId, this.ledger.state) === jobId);
      const plan = job && planDeduplication(item, { ...job, id }, this.holders, isFromRedis);
      for (const operation of plan?.operations ?? []) operations.push(JSON.stringify(operation));
      conditions.push(...(plan?.conditions ?? []));
      if (plan?.kind === "drop") {
        outcome = { kind: "duplicate", reason: "a job in QuorumQ holds its deduplication id" };
      } else if (job && plan?.kind === "defer") {
        operations.push(operationJson(deferOperation({ ...job, id })));
      } else operations.push(...this.createOperations(item, id));
      const key = lastKeyOf(job);
      if (key) conditions.push({ key, revision: this.values.get(key)?.revision ?? 0 });
      if (scheduler && !stored)
        conditions.push({ key: valueKeys.scheduler(scheduler.id), revision: 0 });
    }
    const markers = this.usesMarkers ? [markerOf(entry)] : [];
    if (this.usesMarkers && entry.scheduler && item.job) {
      markers.push({ key: markerKeys.scheduler(entry.scheduler.id), value: "" });
    }
    for (const { key, value } of markers) {
      if (this.batchId === undefined) {
        if (outcome.kind !== "present") operations.push(JSON.stringify({ op: "put", key, value }));
      } else if (this.values.has(key)) operations.push(JSON.stringify({ op: "delete", key }));
    }
    return { index, item, outcome, operations, conditions };
  }

  /** The clock of an old producer matters only if Redis does not list the scheduler as moved. */
  private isUpserted({ entry, job }: ImportItem): boolean {
    return entry.scheduler?.wasMoved ?? (job?.timestamp ?? 0) > this.ledger.state.past.untilMs;
  }

  /** @param replaces - whether the item's scheduler takes the place of that in QuorumQ */
  private outcomeOf(item: ImportItem, index: number, replaces: boolean): EntryOutcome {
    const { entry, job, scheduler, problem } = item;
    const reason = problem ?? this.problems.get(index);
    if (reason !== undefined) return { kind: "rejected", reason };
    const { values, taken } = this;
    const stored = this.schedulers.get(entry);
    if (entry.removedScheduler !== undefined)
      return { kind: "removed", reason: "an old producer has removed it" };
    if (this.usesMarkers && isCopied(entry, values)) return { kind: "present" };
    if (entry.scheduler && scheduler && !replaces) {
      // The scheduler in QuorumQ adds its own jobs, or it was removed there.
      if (values.has(markerKeys.scheduler(entry.scheduler.id))) {
        return { kind: "duplicate", reason: "its job scheduler was copied with an earlier job" };
      }
      if (stored) return { kind: "duplicate", reason: "QuorumQ has a job scheduler with this id" };
    }
    // Its deduplication id may have expired on both sides, but an old value must not run last.
    if (job && Number(values.get(lastKeyOf(job) ?? "")?.value) > job.timestamp) {
      return { kind: "duplicate", reason: "a later job in QuorumQ has replaced it" };
    }
    const id = job ? idOfJob(job, this.ledger.state, taken) : entry.id;
    const isReplaced = stored?.pending !== undefined && jobIdOf(stored.pending) === id;
    return taken.has(id) && !isReplaced ? this.outcomeOfTaken(item, id) : { kind: "created", id };
  }

  private outcomeOfTaken({ entry, placement, scheduler }: ImportItem, id: string): EntryOutcome {
    const duplicate = { kind: "duplicate", reason: "QuorumQ has a job with this id" } as const;
    if (scheduler)
      return {
        kind: "rejected",
        reason: "QuorumQ has started this run: upsert its scheduler there",
      };
    const finished = this.finished.get(id);
    if (finished === undefined || placement?.finished) return duplicate;
    const isFree = isIdFree(entry, finished, this.retention, this.ledger.state.past);
    if (isFree === undefined) return { kind: "rejected", reason: undecidedReasonOf(finished) };
    return isFree ? { kind: "created", id } : duplicate;
  }

  private createOperations(item: ImportItem, id: string): string[] {
    const { entry, job, placement, next } = item;
    const later = schedulerOperationsOf(item, this.fencedAtMs);
    if (job === undefined) return later;
    const more: object[] = [];
    const { logs } = entry;
    if (logs) more.push({ op: "log", externalId: toVisibleAscii(id), lines: keptLogLines(logs) });
    const nextKey = valueKeys.deduplicationNext(job.deduplicationId ?? "");
    if (next && !this.values.has(nextKey)) {
      const deferred = { ...next, id: importedIdOf(next.id, this.ledger.state) };
      later.push(operationJson(deferOperation(deferred)));
    }
    const create = createOperationJson(id === job.id ? job : { ...job, id }, placement);
    return [create, ...more.map((operation) => JSON.stringify(operation)), ...later];
  }

  private async commit(planned: readonly PlannedEntry[]): Promise<TransactionResultRecord> {
    const { batchId: id, ledger } = this;
    const operations = planned.flatMap((entry) => entry.operations);
    if (id === undefined && operations.length === 0) return {};
    const done = this.done + planned.length;
    const others = ledger.state.batches.filter((batch) => batch.id !== id);
    const rejections = this.rejections.filter(({ index }) => index < done);
    const change =
      id === undefined
        ? { hasCopies: true }
        : { batches: [...others, { id, done, rejections }].slice(-constants.importBatchRecords) };
    const conditions = planned.flatMap((entry) => entry.conditions);
    try {
      return await ledger.commit({ ...ledger.state, ...change }, operations, conditions);
    } catch (error) {
      if (!(error instanceof QuorumQError && isCausedByContent(error.code))) throw error;
      return { code: error.code as ErrorCode, error: error.message };
    }
  }

  /** Makes sure that the next plan differs from the one that failed, or throws. */
  private async handleFailure(result: TransactionResultRecord, planned: readonly PlannedEntry[]) {
    const { code = "", error = code, condition, operation = -1 } = result;
    if (condition !== undefined) {
      for (const id of this.finished.keys()) this.taken.delete(id);
      this.finished.clear();
      return this.readValues();
    }
    const owners = planned.flatMap((entry) => entry.operations.map(() => entry));
    const failedEntry = planned.length === 1 ? planned[0] : owners[operation];
    if (code === "idempotency_conflict" && failedEntry?.outcome.kind === "created") {
      this.taken.add(failedEntry.outcome.id);
      // Conflicts seldom come alone, and each would cost a transaction.
      await this.readTakenIds();
    } else if (!isCausedByContent(code) || (failedEntry && this.problems.has(failedEntry.index))) {
      throw errorOfTransaction(result);
    } else if (failedEntry === undefined) {
      this.entriesMax = Math.ceil(planned.length / 2);
    } else {
      this.problems.set(failedEntry.index, reasonOfRejection(error));
      this.entriesMax = this.items.length;
    }
  }
}

function isCausedByContent(code: string): boolean {
  return code === "invalid_argument" || code === "payload_too_large";
}
