/**
 * The import of one queue, a batch at a time. A move takes three steps, and can end after any of them:
 *
 * 1. A script takes the jobs from their lists and stores them as the queue's batch, where no worker sees
 *    them. While there is a batch, it returns that one.
 * 2. Transactions create the tasks, and record in the ledger how much of the batch is done.
 * 3. A script deletes the batch.
 *
 * A dry run is a copy whose transactions the server only checks.
 */

import { randomUUID } from "node:crypto";
import {
  putDeduplicationKey,
  putMeta,
  queueDeclaration,
  queueNameOf,
  valueKeys,
} from "../../clients/bullmq/job-codec.ts";
import { applyGlobalLimits, readSettings } from "../../clients/bullmq/settings.ts";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import type { HttpRequester } from "../../clients/typescript/http/request.ts";
import { QueueSession } from "../../clients/typescript/transactions/session.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { QueueSettings } from "../../common/base/task/queue-settings.ts";
import { CliError, cliExitCodes } from "../exit-codes.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { errorOfTransaction, ImportLedger } from "./ledger.ts";
import { RateWindow } from "./rate-window.ts";
import { type QueueReport, QueueTally } from "./report.ts";
import { isUndecided, type Retention, retentionWarningsOf } from "./retention.ts";
import {
  checkTransaction,
  DryRunSession,
  type ImportSession,
  type QuotaTally,
  readValues,
} from "./session.ts";
import type {
  JobCounts,
  RedisBatch,
  RedisHash,
  RedisQueue,
  RedisStatus,
  ScanCursors,
  Throttle,
} from "./source.ts";
import {
  addAll,
  type ImportScope,
  QueuePass,
  reportOf,
  sectionsOf,
  settingsOf,
  surveyQueue,
} from "./survey.ts";
import {
  applyWorkerOptions,
  changesSettings,
  limiterWarningsOf,
  type OldWorkerOptions,
} from "./worker-options.ts";
import { BatchWriter, importedIdOf, isCopied, markerOf } from "./writer.ts";

export interface ImportContext extends ImportScope {
  readonly cli: CliSession;
  readonly http: HttpRequester;
  readonly isMoving: boolean;
  readonly workerOptions: OldWorkerOptions;
  /** Present in a dry run, which must change neither side. */
  readonly dryRun: { readonly isOfMove: boolean } | undefined;
  /** Aborted when the import is to end. */
  readonly signal: AbortSignal;
  /** Prints a line for the operator. */
  note(text: string): void;
}

/** Errors that may pass. The ledger makes it safe to repeat a write whose outcome is unknown. */
const transientCodes: ReadonlySet<string> = new Set([
  "overloaded",
  "rate_limited",
  "no_leader",
  "not_leader",
  "draining",
  "timeout",
  "unknown_outcome",
]);

const limitFields = ["concurrency", "max", "duration"];

const stillFenced =
  "the queue stays paused in Redis until the command is repeated with that option";
const fenceOpened =
  "the application has resumed the queue in Redis during the move, so an id that was added again may have run on both sides, and limits may have been exceeded: stop the old workers";
const heldIds =
  "Redis ignores an add with the id or the deduplication id of a copied job, even after that has run in QuorumQ: stop the old producers, or use --move";

export class QueueImport {
  readonly source: RedisQueue;
  readonly tally = new QueueTally();
  /** Whether the last step has reached the end of the queue. */
  isCaughtUp = false;
  /** For how long steps have found neither a job to move nor an active one; null if the last did. */
  idleMs: number | null = null;
  /** Whether a move has found neither a backlog nor an active job, so that QuorumQ knows all ids. */
  isHandedOver = false;
  private lastBusyMs: number;
  private readonly window: RateWindow;
  private readonly context: ImportContext;
  private readonly session: ImportSession;
  private readonly ledger: ImportLedger;
  private readonly pass: QueuePass;
  private readonly retention: Retention;
  private readonly warnings: readonly string[];
  /** A move keeps its cursors behind the jobs that it leaves, until `rescanAtMs`. */
  private cursors: ScanCursors = {};
  private passed = 0;
  private rescanAtMs = Number.POSITIVE_INFINITY;
  private wantsStalled = true;
  private wasOpened = false;

  private constructor(
    context: ImportContext,
    source: RedisQueue,
    session: ImportSession,
    ledger: ImportLedger,
    status: RedisStatus,
    settings: QueueSettings,
  ) {
    this.context = context;
    this.source = source;
    this.session = session;
    this.ledger = ledger;
    this.pass = new QueuePass(source, sectionsOf(context, false), { mode: "read" });
    this.lastBusyMs = this.nowMs;
    const { workerOptions } = context;
    const limited = { ...status, meta: { ...status.meta, ...workerOptions.limiter } };
    this.window = new RateWindow(limited, this.wallMs, ledger.state.settings === undefined);
    this.retention = { given: workerOptions.kept, settings };
    this.warnings = [
      ...retentionWarningsOf(this.retention, ledger.state.past),
      ...limiterWarningsOf(status, workerOptions, settings),
    ];
  }

  /**
   * Checks what would stop the import as a whole, before either side is changed.
   * @returns the session for `open`
   * @throws CliError; QuorumQError
   */
  static async check(
    context: ImportContext,
    source: RedisQueue,
    quotas: QuotaTally,
  ): Promise<ImportSession> {
    const { http, isMoving, dryRun } = context;
    const status = await source.status();
    if (isMoving || dryRun?.isOfMove) await source.checkWritable();
    else if (status.batchTarget !== undefined) throw unfinishedMove(source);
    const queue = queueNameOf(source.name, source.prefix);
    const create = '{"operations":[{"op":"create","externalId":"import:check","payload":{}}]}';
    const checked = await checkTransaction(http, queue, create);
    if (checked.results[0]?.code !== undefined) throw errorOfTransaction(checked.results[0]);
    const preview = new DryRunSession(http, queue, checked, quotas);
    const { ledger } = await QueueImport.open({ ...context, isMoving: false }, source, preview);
    if (status.batchTarget && status.batchTarget !== ledger.state.id) throw foreignBatch(source);
    return dryRun ? preview : new QueueSession(http, queue, queueDeclaration);
  }

  /** @throws CliError; QuorumQError */
  static async open(
    context: ImportContext,
    source: RedisQueue,
    session: ImportSession,
  ): Promise<QueueImport> {
    if (context.isMoving) {
      await source.fence();
      await source.forgetRejections();
    }
    const status = await source.status();
    const ledger = await ImportLedger.open(session, source, status);
    const link = { http: context.http, queue: queueNameOf(source.name, source.prefix) };
    const isDryRun = session instanceof DryRunSession;
    const settings = isDryRun && !session.isDeclared ? queueDeclaration : await readSettings(link);
    if (!settings.keysAreExternalIds) throw unmatchedKeys(link.queue);
    const opened = new QueueImport(context, source, session, ledger, status, settings);
    while (!(await opened.importSettings(status.meta))) await ledger.reload();
    if (changesSettings(context.workerOptions)) {
      if (isDryRun) session.checkIsAdmin();
      else await applyWorkerOptions(link, context.workerOptions);
    }
    return opened;
  }

  /** Waits until the jobs that have started in Redis have their locks, and count toward no limit. */
  async awaitStartedJobs(): Promise<void> {
    const { cli, signal, note } = this.context;
    const status = await this.source.status();
    const { ttlMs } = status.limiter;
    if (ttlMs > 0 && ttlMs <= constants.importWindowMs) await cli.sleep(ttlMs, signal);
    if (status.isBull && status.counts.active > status.running)
      await cli.sleep(constants.importBullLockMs, signal);
    for (let isFirst = true; !signal.aborted; isFirst = false) {
      const { meta, running } = await this.source.status();
      if (running === 0 || meta["concurrency"] === undefined) return;
      const name = printable(this.source.name);
      if (isFirst) note(`${name} has a global concurrency; waiting for its ${running} active jobs`);
      await cli.sleep(constants.importPollMs, signal);
    }
  }

  private get wallMs(): number {
    return this.context.cli.effects.clock.wallMs();
  }

  private get nowMs(): number {
    return this.context.cli.effects.clock.monotonicMs();
  }

  /** Imports the next batch. @returns whether it had any entries */
  async step(): Promise<boolean> {
    const { ledger, source } = this;
    const moved = this.context.isMoving ? await this.take() : undefined;
    const batch = moved?.batch ?? (await this.pass.read());
    const hasEntries = batch.entries.length > 0;
    const isIdle = !hasEntries && batch.active === 0;
    if (!isIdle) this.lastBusyMs = this.nowMs;
    this.idleMs = isIdle && moved?.isLast ? this.nowMs - this.lastBusyMs : null;
    const entries = this.window.delayExcess(batch.entries, this.wallMs);
    // The writer treats a batch without an id as a copy, whose markers count toward the quotas.
    const written = {
      ...batch,
      entries,
      ...(this.context.dryRun?.isOfMove && { id: randomUUID() }),
    };
    const { needsExactRetries } = this.context.workerOptions;
    const writer = new BatchWriter(
      this.session,
      ledger,
      this.tally,
      written,
      this.retention,
      needsExactRetries,
    );
    const write = async () => {
      if (this.context.dryRun) await writer.readTakenIds();
      return (await this.importSettings(batch.meta)) && writer.write();
    };
    if (!(await withRetries(this.context, write))) {
      await withRetries(this.context, () => ledger.reload());
      this.isCaughtUp = false;
      return true;
    }
    if (batch.id === undefined) this.pass.advance(batch);
    else if (hasEntries) await source.release(batch.id, writer.rejections);
    const batches = ledger.state.batches.filter(({ id }) => id !== written.id);
    ledger.state = { ...ledger.state, batches };
    this.isCaughtUp = moved?.isLast ?? this.pass.isDone;
    this.isHandedOver ||= this.isCaughtUp && batch.active === 0;
    return hasEntries;
  }

  private async take() {
    if (this.isCaughtUp && this.nowMs >= this.rescanAtMs) {
      [this.cursors, this.passed, this.wantsStalled] = [{}, 0, true];
      this.rescanAtMs = Number.POSITIVE_INFINITY;
    }
    const sections = sectionsOf(this.context, true).slice(this.wantsStalled ? 0 : 1);
    const target = this.ledger.state.id;
    const { cursors, wallMs: dueAt } = this;
    const request = { sections, cursors, target, dueAt, skipsRejected: true };
    const batch = await this.source.scan({ mode: "take", ...request });
    if (batch.target && batch.target !== target) throw foreignBatch(this.source);
    if (batch.wasOpened && !this.wasOpened)
      this.context.note(`${printable(this.source.name)}: warning: ${fenceOpened}`);
    this.wasOpened ||= batch.wasOpened;
    this.cursors = batch.cursors;
    this.passed += batch.passed;
    if (batch.finished > 0) this.wantsStalled = false;
    const isLast = batch.finished === sections.length;
    // A millisecond for each job that is left keeps the rescans from loading Redis.
    const delayMs = constants.importRescanMs + this.passed;
    if (isLast) this.rescanAtMs = Math.min(this.rescanAtMs, this.nowMs + delayMs);
    return { batch, isLast };
  }

  /**
   * Applies what has changed in Redis since the last import, and so leaves alone what was changed in
   * QuorumQ. The first import also keeps the limits that the queue has there.
   * @returns false if the ledger is out of date
   */
  private async importSettings(meta: RedisHash): Promise<boolean> {
    const { ledger, session } = this;
    const settings = settingsOf(meta);
    const known = ledger.state.settings;
    const names = Object.keys({ ...known, ...settings });
    const changed = names.filter((name) => settings[name] !== known?.[name]);
    // An obliterated queue has no settings at all, which does not mean that it was resumed.
    if (known !== undefined && (changed.length === 0 || Object.keys(meta).length === 0))
      return true;
    const [stored] = (await session.read({ keys: [valueKeys.meta] })).values;
    const own: RedisHash = JSON.parse(stored?.value ?? "{}");
    const changes = Object.fromEntries(changed.map((name) => [name, settings[name]]));
    const merged = (
      known === undefined ? { ...changes, ...own } : { ...own, ...changes }
    ) as RedisHash;
    const { http } = this.context;
    const queue = queueNameOf(this.source.name, this.source.prefix);
    if (session instanceof DryRunSession) {
      const changesLimits = limitFields.some((name) => merged[name] !== own[name]);
      if (changesLimits || changed.includes("paused")) session.checkIsAdmin();
    } else {
      const action = settings["paused"] === undefined ? "resume" : "pause";
      if (changed.includes("paused")) await http.call(`${action}Queue`, [queue]);
      await applyGlobalLimits({ http, queue }, merged, changed);
    }
    const result = await ledger.commit(
      { ...ledger.state, settings },
      [JSON.stringify(putMeta(merged))],
      [{ key: valueKeys.meta, revision: stored?.revision ?? 0 }],
    );
    if (result.code !== undefined && result.condition === undefined)
      throw errorOfTransaction(result);
    return result.code === undefined;
  }

  /** Lets a job hold a deduplication id for the rest of its time, unless the id is held already. */
  async importThrottle({ id, jobId, ttlMs }: Throttle): Promise<void> {
    const transaction = {
      conditions: [{ key: valueKeys.deduplication(id), revision: 0 }],
      operations: [putDeduplicationKey(id, importedIdOf(jobId, this.ledger.state), ttlMs)],
    };
    const result = await this.session.transactJson(JSON.stringify(transaction), 1);
    // No producer can use an id that is too long for a key, and a job that has one is reported.
    if (result.code === undefined || result.code === "invalid_argument") return;
    if (result.condition === undefined) throw errorOfTransaction(result);
  }

  /** Looks at every job that is in Redis now, and at the counts of both sides. */
  async compare(): Promise<QueueReport> {
    const { context, source, session, tally } = this;
    const { isMoving, dryRun } = context;
    let pending = 0;
    const left = await surveyQueue(source, context, async ({ entries }: RedisBatch) => {
      if (dryRun) return;
      const keys = isMoving ? [] : entries.map((entry) => markerOf(entry).key);
      const values = await readValues(session, keys);
      pending += entries.filter((entry) => !isCopied(entry, values)).length;
    });
    if (isMoving) await source.forgetRejections();
    else {
      addAll(left, tally.rejected);
      pending = Math.max(0, pending - tally.rejected.count);
    }
    const quorumq = dryRun ? undefined : await this.countJobs();
    if (isMoving && pending === 0 && (await source.status()).counts.active === 0)
      await source.unlistMoved();
    const status = await source.status();
    const warnings = [...this.warnings];
    if (this.wasOpened || status.wasOpened) warnings.push(fenceOpened);
    if (isMoving && left.jobs.some(isUndecided)) warnings.push(stillFenced);
    if (!isMoving && !dryRun?.isOfMove && tally.hasHeldIds) warnings.push(heldIds);
    const comparison = { left, pending, quorumq, warnings };
    return reportOf(source, context, status, tally, comparison);
  }

  private async countJobs(): Promise<JobCounts> {
    const { ready, ranked, delayed, leased, failed, completed } = (await this.session.read())
      .counts;
    const queue = queueNameOf(this.source.name, this.source.prefix);
    const fields = { limit: 1 };
    const { count: schedulers } = await this.context.http.call("listRepeats", [queue], { fields });
    const waiting = ready - ranked;
    return { waiting, prioritized: ranked, delayed, active: leased, failed, completed, schedulers };
  }
}

/** Repeats an action after transient errors, for a limited time or until the import is stopped. */
export async function withRetries<T>(context: ImportContext, action: () => Promise<T>): Promise<T> {
  const { cli, signal } = context;
  const untilMs = cli.effects.clock.monotonicMs() + constants.importRetryMs;
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await action();
    } catch (error) {
      const isTransient = error instanceof QuorumQError && transientCodes.has(error.code);
      if (!isTransient || signal.aborted || cli.effects.clock.monotonicMs() > untilMs) throw error;
      if (isFirst) context.note(`quorumq: ${printable(error.message)} (${error.code}); retrying`);
      await cli.sleep(constants.importRetryDelayMs);
    }
  }
}

function unfinishedMove({ base }: RedisQueue): CliError {
  const text = `${base.slice(0, -1)}: a move is running or was interrupted; finish it with --move`;
  return new CliError(cliExitCodes.conflict, "conflict", text);
}

function foreignBatch({ base }: RedisQueue): CliError {
  const text = `${base.slice(0, -1)}: a move to another cluster or tenant has not finished; finish it there, or if that is gone, run HSET ${base}quorumq:batch target "" in Redis`;
  return new CliError(cliExitCodes.conflict, "conflict", text);
}

function unmatchedKeys(queue: string): CliError {
  const harm = "so a job could run again when a producer enqueues its id as an idempotency key";
  const remedy = `while it has no tasks, run: quorumq queue set ${queue} --keys-are-external-ids`;
  const text = `the queue ${queue} exists without the setting keysAreExternalIds, ${harm}; ${remedy}`;
  return new CliError(cliExitCodes.conflict, "conflict", text);
}
