/** `quorumq import bullmq`: copies or moves the queues of BullMQ and Bull from Redis. */
import { setMaxListeners } from "node:events";
import { defaultPrefix } from "../../clients/bullmq/job-codec.ts";
import { HttpRequester } from "../../clients/typescript/http/request.ts";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, cliExitCodes, usageError } from "../exit-codes.ts";
import { parseSeconds } from "../flags.ts";
import { createProgress } from "../progress.ts";
import type { CliSession } from "../session.ts";
import { type ImportContext, QueueImport, withRetries } from "./queue-import.ts";
import { RedisConnection, type RedisFlags } from "./redis.ts";
import {
  exitCodeOfImport,
  type ImportReport,
  type QueueReport,
  type QueueTally,
  reportLines,
  totalJobs,
} from "./report.ts";
import { isUndecided } from "./retention.ts";
import { type ImportSession, QuotaTally } from "./session.ts";
import {
  findQueues,
  findThrottles,
  hasWildcard,
  type QueueSelection,
  type RedisQueue,
} from "./source.ts";
import { findOtherQueues, type ImportScope } from "./survey.ts";
import { parseWorkerFlags, type WorkerFlags } from "./worker-options.ts";

export interface ImportFlags extends RedisFlags, WorkerFlags {
  readonly prefix?: readonly string[];
  readonly queue?: readonly string[];
  readonly dryRun?: boolean;
  readonly completed?: boolean;
  readonly move?: boolean;
  readonly untilIdle?: string;
}

const idleSecondsMax = 30 * 86_400;
const progressMs = 100;
/** The queues that an error suggests. */
const suggestionsMax = 10;

export async function runImport(cli: CliSession, url: string, flags: ImportFlags): Promise<number> {
  const idleSeconds = parseSeconds("--until-idle", flags.untilIdle, {
    min: 0,
    max: idleSecondsMax,
  });
  const isOfMove = flags.move === true;
  if (idleSeconds !== undefined && !isOfMove) throw usageError("--until-idle: requires --move");
  const selection = { prefixes: flags.prefix ?? [defaultPrefix], names: flags.queue ?? ["*"] };
  const scope = { hasCompleted: flags.completed === true };
  const workerOptions = parseWorkerFlags(flags);
  const mode = flags.dryRun ? "dry-run" : isOfMove ? "move" : "copy";
  const redis = await RedisConnection.open(cli, url, flags);
  try {
    const queues = await selectQueues(redis, selection);
    const dryRun = flags.dryRun ? { isOfMove } : undefined;
    const http = await requesterOf(cli);
    const context = { ...scope, cli, http, isMoving: mode === "move", dryRun, workerOptions };
    const idleMs = (idleSeconds ?? Number.POSITIVE_INFINITY) * 1000;
    const run = new ImportRun(context, redis, selection, idleMs);
    const reports = await run.run(queues);
    const otherQueues = await findOtherQueues(redis, run);
    const report: ImportReport = { mode, queues: reports, otherQueues };
    cli.output.print(report, () => reportLines(cli.output, report));
    return exitCodeOfImport(report);
  } finally {
    redis.close();
  }
}

/** @throws CliError not_found if there is no such queue, or one that is named does not exist */
async function selectQueues(redis: RedisConnection, selection: QueueSelection) {
  const queues = await findQueues(redis, selection);
  const missing = selection.names.find(
    (wanted) => !wanted.includes("*") && !queues.some(({ name }) => name === wanted),
  );
  if (queues.length > 0 && missing === undefined) return queues;
  const all = await findQueues(redis, { prefixes: ["*"], names: ["*"] });
  const known = all.slice(0, suggestionsMax).map(({ prefix, name }) => `${prefix}:${name}`);
  const what = missing === undefined ? "no such queue" : `no queue ${missing}`;
  const advice = all.length > 0 ? `it has ${known.join(", ")}` : "check the database in the URL";
  const text = `Redis has ${what} with the prefix ${selection.prefixes.join(" or ")}; ${advice}`;
  throw new CliError(cliExitCodes.notFound, "not_found", text);
}

async function requesterOf(cli: CliSession): Promise<HttpRequester> {
  const { url, token, tls, timeoutMs } = await cli.connection();
  const endpoints = url.split(",").map((one) => one.trim());
  const options = { token, tls, timeoutMs, effects: cli.effects };
  return new HttpRequester({ ...options, endpoints, discover: true });
}

/** Shows the tallies' progress until `work` has ended. */
async function withProgress<T>(
  { cli, hasCompleted }: ImportScope & { readonly cli: CliSession },
  queues: readonly RedisQueue[],
  tallies: () => readonly QueueTally[],
  work: () => Promise<T>,
): Promise<T> {
  let total = 0;
  for (const queue of queues) {
    const { counts } = await queue.status();
    total += totalJobs(counts) - counts.active - (hasCompleted ? 0 : counts.completed);
  }
  const bar = createProgress(cli, { label: "import", total });
  const ended = new AbortController();
  void (async () => {
    while (!ended.signal.aborted) {
      const tasks = tallies().reduce((sum, { handled }) => sum + handled, 0);
      bar.update(tasks, { tasks });
      await cli.sleep(progressMs, ended.signal);
    }
  })();
  try {
    return await work();
  } finally {
    ended.abort();
    bar.stop();
  }
}

/** Imports several queues in turns, and while it moves them also those that appear later. */
class ImportRun {
  private readonly context: ImportContext;
  private readonly redis: RedisConnection;
  private readonly selection: QueueSelection;
  private readonly idleMs: number;
  /** By the start of their keys in Redis. */
  private readonly imports = new Map<string, QueueImport>();
  private readonly loops: Promise<void>[] = [];
  private readonly stopped = new AbortController();
  private readonly waitingSteps: (() => void)[] = [];
  private runningSteps = 0;
  private hasFenced = false;
  private failure: { readonly error: unknown } | null = null;

  constructor(
    context: Omit<ImportContext, "signal" | "note">,
    redis: RedisConnection,
    selection: QueueSelection,
    idleMs: number,
  ) {
    this.context = { ...context, signal: this.stopped.signal, note: (text) => this.note(text) };
    this.redis = redis;
    this.selection = selection;
    this.idleMs = idleMs;
    // Each idle queue waits for it.
    setMaxListeners(0, this.stopped.signal);
  }

  async run(queues: readonly RedisQueue[]): Promise<readonly QueueReport[]> {
    const { context, imports } = this;
    const tallies = () => [...imports.values()].map(({ tally }) => tally);
    await withProgress(context, queues, tallies, async () => {
      await this.guarded(async () => {
        // A copy can end at any time. A move finishes its batches, and lifts its fences.
        if (context.isMoving) context.cli.terminal.onSignal(() => this.stopped.abort());
        await this.add(queues);
        if (context.isMoving) await this.follow();
      });
      await Promise.all(this.loops);
    });
    if (this.failure !== null) {
      const advice =
        "quorumq: no job is lost; the queues stay paused in Redis until the command is run again";
      if (this.hasFenced) this.note(advice);
      throw this.failure.error;
    }
    const reports: QueueReport[] = [];
    // The end of the move does not end the retries of its comparison.
    const comparing = { ...context, signal: new AbortController().signal };
    for (const one of imports.values()) {
      reports.push(await withRetries(comparing, () => one.compare()));
    }
    for (const [i, { source }] of [...imports.values()].entries()) {
      // An old worker would run a job that may be a duplicate.
      if (context.isMoving && !reports[i]?.left.jobs.some(isUndecided)) await source.unfence();
    }
    return reports;
  }

  /** Whether the queue whose keys have this start is part of the run. */
  has(base: string): boolean {
    return this.imports.has(base);
  }

  private async add(queues: readonly RedisQueue[]): Promise<void> {
    const { context } = this;
    const sessions = new Map<RedisQueue, ImportSession>();
    const quotas = new QuotaTally();
    for (const queue of queues.filter(({ base }) => !this.has(base))) {
      sessions.set(
        queue,
        await withRetries(context, () => QueueImport.check(context, queue, quotas)),
      );
    }
    if (sessions.size === 0) return;
    this.hasFenced = context.isMoving;
    const added = new Map<string, QueueImport>();
    for (const [queue, session] of sessions) {
      const open = () => QueueImport.open(context, queue, session);
      added.set(queue.base, await withRetries(context, open));
    }
    await this.importThrottles(added);
    for (const [base, one] of added) {
      this.imports.set(base, one);
      this.loops.push(this.guarded(() => this.importQueue(one)));
    }
  }

  private async importThrottles(added: ReadonlyMap<string, QueueImport>): Promise<void> {
    for await (const throttles of findThrottles(this.redis, added)) {
      const write = () =>
        Promise.all(throttles.map((one) => added.get(one.base)?.importThrottle(one)));
      await withRetries(this.context, write);
    }
  }

  private async importQueue(one: QueueImport): Promise<void> {
    const { cli, isMoving } = this.context;
    const { signal } = this.stopped;
    let pollMs: number = constants.importPollMs;
    if (isMoving) await one.awaitStartedJobs();
    while (!signal.aborted) {
      if (await this.step(one)) pollMs = constants.importPollMs;
      if (!one.isCaughtUp) continue;
      if (!isMoving) return;
      await cli.sleep(pollMs, signal);
      pollMs = Math.min(2 * pollMs, constants.importPollMsMax);
    }
  }

  /** Waits for its turn, so that memory does not grow with the number of queues. */
  private async step(one: QueueImport): Promise<boolean> {
    if (this.runningSteps < constants.importBatchesInFlight) this.runningSteps++;
    else await new Promise<void>((resolve) => this.waitingSteps.push(resolve));
    try {
      return !this.stopped.signal.aborted && (await one.step());
    } finally {
      const next = this.waitingSteps.shift();
      if (next === undefined) this.runningSteps--;
      else next();
    }
  }

  /** Watches for new queues until the move is stopped, or all queues have been idle long enough. */
  private async follow(): Promise<void> {
    const { cli } = this.context;
    const { signal } = this.stopped;
    const { clock } = cli.effects;
    let discoverAtMs = clock.monotonicMs() + constants.importDiscoveryMs;
    let [isFollowing, isHandedOver] = [false, false];
    while (!signal.aborted) {
      const all = [...this.imports.values()];
      if (!isFollowing && all.every(({ isCaughtUp }) => isCaughtUp)) {
        isFollowing = true;
        const end = this.idleMs === Number.POSITIVE_INFINITY ? "Ctrl-C" : "Redis is idle";
        this.note(`the backlog is moved; following new jobs until ${end}`);
      }
      if (isFollowing && !isHandedOver && all.every((one) => one.isHandedOver)) {
        isHandedOver = true;
        this.note("no job is active in Redis: stop the old workers, and switch the producers");
      }
      if (all.every(({ idleMs }) => idleMs !== null && idleMs >= this.idleMs)) this.stopped.abort();
      else if (hasWildcard(this.selection) && clock.monotonicMs() >= discoverAtMs) {
        const startMs = clock.monotonicMs();
        await this.add(await findQueues(this.redis, this.selection));
        // Searching takes at most a twentieth of the time.
        const delayMs = Math.max(constants.importDiscoveryMs, 20 * (clock.monotonicMs() - startMs));
        discoverAtMs = startMs + delayMs;
      }
      await cli.sleep(constants.importPollMs, signal);
    }
  }

  private note(text: string): void {
    const { output, terminal } = this.context.cli;
    // On a terminal, the text replaces the progress bar, which continues below it.
    const clear = terminal.stderr.isTTY === true ? "\r\u001b[K" : "";
    if (!output.isJson) terminal.note(`${clear}${text}`);
  }

  /** The first failure stops all queues, each after its batch. */
  private async guarded(work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (error) {
      this.failure ??= { error };
      this.stopped.abort();
    }
  }
}
