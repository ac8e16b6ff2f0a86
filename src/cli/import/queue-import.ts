/**
 * The import of one queue, a batch at a time. A move takes three steps, and can end after any of them:
 *
 * 1. A script takes the jobs from their lists and stores them as the queue's batch, where no worker sees
 *    them. While there is a batch, it returns that one.
 * 2. Transactions create the tasks, and record in the ledger how much of the batch is done.
 * 3. A script deletes the batch.
 */

import {
  putDeduplicationKey,
  putMeta,
  queueDeclaration,
  queueNameOf,
  valueKeys,
} from "../../clients/bullmq/job-codec.ts";
import { applyGlobalLimits } from "../../clients/bullmq/settings.ts";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import type { HttpRequester } from "../../clients/typescript/http/request.ts";
import { QueueSession } from "../../clients/typescript/transactions/session.ts";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, cliExitCodes } from "../exit-codes.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { errorOfTransaction, ImportLedger } from "./ledger.ts";
import { type QueueReport, QueueTally } from "./report.ts";
import type {
  JobCounts,
  RedisBatch,
  RedisHash,
  RedisQueue,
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
import { BatchWriter, importedIdOf, isCopied, markerOf, readValues } from "./writer.ts";

export interface ImportContext extends ImportScope {
  readonly cli: CliSession;
  readonly http: HttpRequester;
  readonly isMoving: boolean;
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

export class QueueImport {
  readonly source: RedisQueue;
  readonly tally = new QueueTally();
  /** Whether the last step has reached the end of the queue. */
  isCaughtUp = false;
  /** For how long steps have found neither a job to move nor an active one; null if the last did. */
  idleMs: number | null = null;
  private lastBusyMs: number;
  private readonly context: ImportContext;
  private readonly session: QueueSession;
  private readonly ledger: ImportLedger;
  private readonly pass: QueuePass;
  /** A move keeps its cursors behind the jobs that it leaves, until `rescanAtMs`. */
  private cursors: ScanCursors = {};
  private passed = 0;
  private rescanAtMs = Number.POSITIVE_INFINITY;
  private wantsStalled = true;

  private constructor(
    context: ImportContext,
    source: RedisQueue,
    session: QueueSession,
    ledger: ImportLedger,
  ) {
    this.context = context;
    this.source = source;
    this.session = session;
    this.ledger = ledger;
    this.pass = new QueuePass(source, sectionsOf(context, false), { mode: "read" });
    this.lastBusyMs = this.nowMs;
  }

  /** @throws CliError; QuorumQError */
  static async open(context: ImportContext, source: RedisQueue): Promise<QueueImport> {
    const status = await source.status();
    if (context.isMoving) await source.forgetRejections();
    else if (status.hasBatch) throw unfinishedMove(source);
    const queue = queueNameOf(source.name, source.prefix);
    const session = new QueueSession(context.http, queue, queueDeclaration);
    if (context.isMoving) await checkMayCreate(session);
    const opened = new QueueImport(
      context,
      source,
      session,
      await ImportLedger.open(session, status),
    );
    // If the token may not pause or limit the queue, that shows before any job is taken.
    while (!(await opened.importSettings(status.meta))) await opened.ledger.reload();
    return opened;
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
    const writer = new BatchWriter(this.session, ledger, this.tally, batch);
    const write = async () => (await this.importSettings(batch.meta)) && writer.write();
    if (!(await withRetries(this.context, write))) {
      await withRetries(this.context, () => ledger.reload());
      this.isCaughtUp = false;
      return true;
    }
    if (batch.id === undefined) this.pass.advance(batch);
    else if (hasEntries) {
      await source.release(batch.id, writer.rejections);
      const batches = ledger.state.batches.filter(({ id }) => id !== batch.id);
      ledger.state = { ...ledger.state, batches };
    }
    this.isCaughtUp = moved?.isLast ?? this.pass.isDone;
    return hasEntries;
  }

  private async take() {
    if (this.isCaughtUp && this.nowMs >= this.rescanAtMs) {
      [this.cursors, this.passed, this.wantsStalled] = [{}, 0, true];
      this.rescanAtMs = Number.POSITIVE_INFINITY;
    }
    const sections = sectionsOf(this.context, true).slice(this.wantsStalled ? 0 : 1);
    const target = this.ledger.state.id;
    const dueAt = this.context.cli.effects.clock.wallMs();
    const { cursors } = this;
    const request = { sections, cursors, target, dueAt, skipsRejected: true };
    const batch = await this.source.scan({ mode: "take", ...request });
    if (batch.target && batch.target !== target) throw foreignBatch(this.source);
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
    const queue = queueNameOf(this.source.name, this.source.prefix);
    if (changed.includes("paused")) {
      const action = settings["paused"] === undefined ? "resume" : "pause";
      await this.context.http.call(`${action}Queue`, [queue]);
    }
    const [stored] = (await session.read({ keys: [valueKeys.meta] })).values;
    const own: RedisHash = JSON.parse(stored?.value ?? "{}");
    const changes = Object.fromEntries(changed.map((name) => [name, settings[name]]));
    const merged = (
      known === undefined ? { ...changes, ...own } : { ...own, ...changes }
    ) as RedisHash;
    await applyGlobalLimits({ http: this.context.http, queue }, merged, changed);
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
    const result = await this.session.transact({
      conditions: [{ key: valueKeys.deduplication(id), revision: 0 }],
      operations: [putDeduplicationKey(id, importedIdOf(jobId, this.ledger.state), ttlMs)],
    });
    // No producer can use an id that is too long for a key, and a job that has one is reported.
    if (result.code === undefined || result.code === "invalid_argument") return;
    if (result.condition === undefined) throw errorOfTransaction(result);
  }

  /** Looks at every job that is in Redis now, and at the counts of both sides. */
  async compare(): Promise<QueueReport> {
    const { context, source, session, tally } = this;
    const { isMoving, hasCompleted } = context;
    let pending = 0;
    const scope = { hasCompleted, mode: "check", skipsRejected: isMoving } as const;
    const left = await surveyQueue(source, scope, async ({ entries }: RedisBatch) => {
      const keys = isMoving ? [] : entries.map((entry) => markerOf(entry).key);
      const values = await readValues(session, keys);
      pending += entries.filter((entry) => !isCopied(entry, values)).length;
    });
    if (isMoving) await source.forgetRejections();
    else {
      addAll(left, tally.rejected);
      pending = Math.max(0, pending - tally.rejected.count);
    }
    const quorumq = await this.countJobs();
    return reportOf(source, context, await source.status(), tally, { left, pending, quorumq });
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

/**
 * Jobs that are taken and then rejected run nowhere, so a move first tries whether it may create tasks.
 * The second `create` conflicts with the first, and so the transaction has no effect.
 */
async function checkMayCreate(session: QueueSession): Promise<void> {
  const create = { op: "create", externalId: "import:check", payload: {} } as const;
  const result = await session.transact({ operations: [create, create] });
  if (result.code !== "idempotency_conflict") throw errorOfTransaction(result);
}

function unfinishedMove({ base }: RedisQueue): CliError {
  const text = `${base.slice(0, -1)}: a move is running or was interrupted; finish it with --move`;
  return new CliError(cliExitCodes.conflict, "conflict", text);
}

function foreignBatch({ base }: RedisQueue): CliError {
  const text = `${base.slice(0, -1)}: a move to another cluster or tenant has not finished; finish it there, or if that is gone, run HSET ${base}quorumq:batch target "" in Redis`;
  return new CliError(cliExitCodes.conflict, "conflict", text);
}
