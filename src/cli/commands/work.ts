/**
 * `quorumq work`: runs a command for each task.
 *
 * On SIGTERM it stops claiming, lets running commands finish (`--grace`) and exits with 0. On
 * SIGINT it kills the commands, releases their tasks and exits with 130.
 *
 * systemd and Heroku signal the commands too, and programs respond with all kinds of exit codes. So
 * an attempt that fails after a signal, or shortly before it, is not counted.
 */
import { once, setMaxListeners } from "node:events";
import { FailTask, PostponeTask, type QuorumQError } from "../../clients/typescript/errors.ts";
import type { Worker } from "../../clients/typescript/worker/options.ts";
import type { TaskContext, WorkerTask } from "../../clients/typescript/worker/worker-task.ts";
import { constants } from "../../common/base/constants/index.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount, parseQueue, parseSeconds } from "../flags.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { CommandTerminated, type ExecOptions, execTask } from "./exec-task.ts";

export interface WorkFlags {
  readonly exec?: string;
  readonly concurrency?: string;
  readonly lease?: string;
  readonly timeLimit?: string;
  readonly grace?: string;
  readonly tasks?: string;
  readonly idle?: string;
  readonly workerId?: string;
  readonly failCode?: string;
  /** False with --no-result. */
  readonly result?: boolean;
  readonly keepSecrets?: boolean;
}

interface Plan {
  readonly exec: ExecOptions;
  /** Time limit for tasks without their own; undefined for none. */
  readonly timeLimitSeconds: number | undefined;
  readonly queues: readonly string[];
  readonly concurrency: number;
  readonly leaseSeconds: number;
  readonly graceSeconds: number;
  /** Maximum tasks to process; Infinity for no limit. */
  readonly tasksMax: number;
  /** Idle time after which the worker exits; Infinity for never. */
  readonly idleMs: number;
  readonly workerId: string | undefined;
}

const daySeconds = 86_400;
/** How long a failure waits, without a slot, for a signal that may have reached its command first. */
const failureDelayMs = 500;

export async function runWork(
  session: CliSession,
  queues: readonly string[],
  flags: WorkFlags,
): Promise<number> {
  const plan = planOf(queues, flags);
  const run = new WorkRun(session, plan);
  const { workerId, timeLimitSeconds } = plan;
  const client = await session.streamClient();
  const worker = client.createWorker({
    ...(plan.queues.length > 0 && { queues: plan.queues }),
    ...(workerId !== undefined && { workerId }),
    ...(timeLimitSeconds !== undefined && { timeLimitSeconds }),
    concurrency: plan.concurrency,
    leaseSeconds: plan.leaseSeconds,
    handler: (task, context) => run.handle(task, context),
    isShutdownError: () => run.isSignaled,
    failureDelayMs,
    onError: (error, taskId) => run.printError(error, taskId),
  });
  // Outages are already reported through onError.
  worker.on("waiting", ({ error }) => error.code === "paused" && run.printError(error, undefined));
  try {
    return await run.runUntilExit(worker);
  } finally {
    await client.close();
  }
}

function planOf(queues: readonly string[], flags: WorkFlags): Plan {
  if (flags.exec === undefined || flags.exec.trim() === "") {
    throw usageError("--exec: missing; the command to run for each task");
  }
  const seconds = (name: string, text: string | undefined, orElse: number, min = 0): number =>
    text === undefined ? orElse : parseSeconds(name, text, { min, max: daySeconds });
  const count = (name: string, text: string | undefined, orElse: number, max: number): number =>
    text === undefined ? orElse : parseCount(name, text, { min: 1, max });
  const lease = { min: 1, max: constants.leaseSecondsMax, isWhole: true };
  const failCode = flags.failCode ?? "100";
  return {
    exec: {
      command: flags.exec,
      failCode: parseCount("--fail-code", failCode, { min: 1, max: 255 }),
      keepsResult: flags.result !== false,
      keepsSecrets: flags.keepSecrets === true,
    },
    timeLimitSeconds:
      flags.timeLimit === undefined ? undefined : seconds("--time-limit", flags.timeLimit, 0, 0.1),
    queues: queues.map(parseQueue),
    concurrency: count("--concurrency", flags.concurrency, 1, 2000),
    leaseSeconds: parseSeconds("--lease", flags.lease ?? "60", lease),
    graceSeconds: seconds("--grace", flags.grace, constants.clientGraceSeconds),
    tasksMax: count("--tasks", flags.tasks, Number.POSITIVE_INFINITY, 1e12),
    idleMs: seconds("--idle", flags.idle, Number.POSITIVE_INFINITY, 0.1) * 1000,
    workerId: flags.workerId,
  };
}

class WorkRun {
  private readonly session: CliSession;
  private readonly plan: Plan;
  /** Resolves when the worker has reached `--tasks` or `--idle`, or a signal has arrived. */
  private readonly ended: Promise<unknown>;
  private readonly ending = new AbortController();
  private readonly signaled = new AbortController();
  /** Whether the commands have been sent a signal to exit. */
  private isInterrupted = false;
  private running = 0;
  /** The number of failed attempts that have not been reported yet. */
  private failing = 0;
  private taken = 0;
  private idleTimer: { cancel(): void } | null = null;

  constructor(session: CliSession, plan: Plan) {
    this.session = session;
    this.plan = plan;
    this.ended = once(this.ending.signal, "abort");
  }

  private end(): void {
    this.ending.abort();
  }

  get isSignaled(): boolean {
    return this.signaled.signal.aborted;
  }

  /** Starts the worker, waits for a reason to exit, and stops it. */
  async runUntilExit(worker: Worker): Promise<number> {
    const { terminal } = this.session;
    // Every waiting command listens to them.
    setMaxListeners(0, this.signaled.signal, this.ending.signal);
    terminal.onSignal((signal) => this.onSignal(worker, signal));
    // The reader of a pipe may get the signal first. Exiting at once would strand the leases.
    terminal.onOutputError(() => this.isSignaled || this.shutDown(worker, this.plan.graceSeconds));
    await this.start(worker);
    this.watchIdle();
    await this.ended;
    // Only a signal limits the time that the last commands may take.
    await worker.stop({ graceSeconds: Number.POSITIVE_INFINITY });
    this.idleTimer?.cancel();
    return this.isInterrupted ? cliExitCodes.interrupted : cliExitCodes.ok;
  }

  private onSignal(worker: Worker, signal: "SIGINT" | "SIGTERM"): void {
    const { terminal, output } = this.session;
    const { graceSeconds } = this.plan;
    if (signal === "SIGINT") {
      this.isInterrupted = true;
      this.shutDown(worker, 0);
      return;
    }
    terminal.onSignal((next) => this.onSignal(worker, next));
    this.shutDown(worker, graceSeconds);
    if (this.running === 0 || output.isJson) return;
    terminal.note(`${this.running} commands have ${graceSeconds} s to finish; Ctrl-C kills them`);
  }

  private shutDown(worker: Worker, graceSeconds: number): void {
    this.signaled.abort();
    this.end();
    void worker.stop({ graceSeconds });
  }

  /** @throws QuorumQError timeout if no server responded, or the server's error */
  private async start(worker: Worker): Promise<void> {
    try {
      await this.session.withinTimeout(worker.start());
    } catch (error) {
      if (this.isSignaled) return;
      await worker.stop({ graceSeconds: 0 });
      throw error;
    }
  }

  async handle(task: WorkerTask, context: TaskContext): Promise<unknown> {
    const { exec, tasksMax } = this.plan;
    const { clock } = this.session.effects;
    this.running++;
    this.taken++;
    this.idleTimer?.cancel();
    if (this.taken >= tasksMax) this.end();
    const fromMs = clock.monotonicMs();
    try {
      const result = await execTask(this.session, exec, { task, signal: context.abortSignal });
      this.report(task, { event: "completed", ms: clock.monotonicMs() - fromMs });
      return result;
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error);
      const ms = clock.monotonicMs() - fromMs;
      // The signal that ended the command may not have reached this process yet.
      if (error instanceof CommandTerminated) {
        await this.session.sleep(constants.clientSignalWaitMs, this.signaled.signal);
      }
      const report = () =>
        this.report(task, { event: this.eventOf(error, task, context), ms, reason });
      const isDecided =
        error instanceof FailTask || error instanceof PostponeTask || this.isSignaled;
      if (isDecided || context.abortSignal.aborted) report();
      else void this.afterFailureDelay(report);
      throw error;
    } finally {
      this.running--;
      this.watchIdle();
    }
  }

  /** Calls back when the worker decides whether a failed attempt counts. */
  private async afterFailureDelay(callback: () => void): Promise<void> {
    this.failing++;
    await this.session.sleep(failureDelayMs, this.ending.signal);
    this.failing--;
    callback();
    this.watchIdle();
  }

  private eventOf(error: unknown, task: WorkerTask, { abortSignal: signal }: TaskContext): string {
    if (error instanceof FailTask) return "failed";
    if (error instanceof PostponeTask) return "postponed";
    const isLate = (signal.reason as QuorumQError | undefined)?.code === "timeout";
    if (this.isSignaled && !isLate) return "returned";
    return task.attempt >= task.maxAttempts ? "failed" : "retry";
  }

  /** Prints a connection error or a rejected settle. */
  printError(error: QuorumQError, taskId: string | undefined): void {
    const { output, terminal } = this.session;
    if (output.isJson) {
      output.line({ event: "error", id: taskId, code: error.code, error: error.message });
    } else {
      const about = taskId === undefined ? "" : `${taskId}: `;
      terminal.note(`quorumq: ${about}${printable(error.message)} (${error.code})`);
    }
  }

  private watchIdle(): void {
    const { idleMs } = this.plan;
    const isBusy = this.running + this.failing > 0;
    if (isBusy || this.isSignaled || idleMs === Number.POSITIVE_INFINITY) return;
    this.idleTimer?.cancel();
    this.idleTimer = this.session.effects.timers.after(idleMs, () => this.end());
  }

  private report(
    task: WorkerTask,
    what: { readonly event: string; readonly ms: number; readonly reason?: string },
  ): void {
    const { output, terminal } = this.session;
    const { event, reason } = what;
    const ms = Math.round(what.ms);
    const { id, queue, attempt } = task;
    if (output.isJson) output.line({ event, id, queue, attempt, ms, reason });
    else {
      const why = reason === undefined ? "" : `: ${printable(reason)}`;
      terminal.note(`${id} ${queue} ${event} after ${ms} ms (attempt ${attempt})${why}`);
    }
  }
}
