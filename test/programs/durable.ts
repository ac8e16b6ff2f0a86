/**
 * Runs a trial with the SDK's workers and a real node, all in this process and on one virtual clock. A
 * trial therefore does the same each time.
 */

import type { Client, HandlerContext, Worker } from "../../src/clients/typescript/index.ts";
import { createClient, defineTask } from "../../src/clients/typescript/index.ts";
import type { TestServerLink } from "../../src/clients/typescript/system.ts";
import { realClock, realTimers } from "../../src/clients/typescript/system.ts";
import type { Timers } from "../../src/common/base/effects.ts";
import { Stream } from "../sim/random.ts";
import { type Fault, shortAttemptMs, type Trial } from "./generator.ts";
import { canceled, Difference, type History, type Saw, type TaskEvent } from "./history.ts";
import { Interpreter, type Steps, type World } from "./interpreter.ts";
import { VirtualNode } from "./node.ts";
import { Operator } from "./operator.ts";
import type { Job } from "./program.ts";

const leaseSeconds = 10;
const partitionMs = 14_000;
/** Longer than any wait of a program. Unfinished tasks hang if nothing happens for this long. */
const silenceMs = 150_000;
/** Covers the interval at which a running handler looks at its waits. */
const pollMs = 1500;
const permits = 2;

const ignore = () => undefined;
const neverSettles = () => new Promise<never>(ignore);

/** Shortens a request and its response for the log. */
function abridge(text: string): string {
  return text
    .replace(/,"(exception|errorData|task)":\{.*?\}(?=,"[a-z]|\}[,\]}]|\} )/gu, "")
    .replace(
      /,"(leaseToken|error|kind|until|\w+At|maxAttempts|backoffSeconds)":("(\\.|[^"])*"|[\d.]+)/gu,
      "",
    )
    .replace(/[\da-f-]{32}(?=[\da-f]{4})|"|taskId":|items":|results":|\/v1\/tasks\//gu, "");
}

function createLimiter(): World["limit"] {
  const waiters: (() => void)[] = [];
  let free = permits;
  return async (work) => {
    if (free > 0) free--;
    else await new Promise<void>((resolve) => waiters.push(resolve));
    try {
      return await work();
    } finally {
      const next = waiters.shift();
      if (next) next();
      else free++;
    }
  };
}

/** The process of a worker. */
interface Process {
  readonly number: number;
  readonly timers: Timers;
  /** By queue. */
  readonly limiters: Readonly<Record<string, World["limit"]>>;
  /** Ends its requests when it crashes. */
  readonly life: AbortController;
  worker?: Worker;
  isStopping?: boolean;
  partitionedUntilMs: number;
}

export class DurableRun {
  readonly events: TaskEvent[] = [];
  /** The faults that have occurred. */
  readonly faults: Fault[] = [];
  private readonly trial: Trial;
  private readonly node: VirtualNode;
  private readonly random: Stream;
  private readonly operator: Operator;
  private readonly log: (line: () => string) => void;
  private readonly failedWorkers: number[] = [];
  private readonly signals = new Set<string>();
  private processes = 0;
  private points = 0;
  /** The number of the operator's actions that are under way. */
  private actions = 0;
  private isOutage = true;

  /** @param log - receives the workers' requests and the faults */
  constructor(trial: Trial, log?: (line: string) => void) {
    this.trial = trial;
    this.node = new VirtualNode(trial.shards, trial.seed);
    this.random = new Stream(trial.seed, "network");
    this.log = (line) => log?.(`${String(this.now).padStart(8)} ms  ${line()}`);
    const client = this.connect(this.node.loop, (request) => this.node.send(request));
    this.operator = new Operator(client, this.events, () => this.now);
  }

  private get now(): number {
    return this.node.loop.now;
  }

  /** @throws Difference if a rejection is not handled */
  async run(): Promise<History> {
    const { node, operator, trial } = this;
    const { loop } = node;
    // The SDK measures a handler's own work on the real clock, which here is virtual too.
    Object.assign(realClock, { monotonicMs: () => loop.monotonicMs() });
    Object.assign(realTimers, { after: loop.after.bind(loop) });
    const rejections: unknown[] = [];
    const onRejection = (reason: unknown) => rejections.push(reason);
    const warnings: string[] = [];
    const onWarning = ({ message }: Error) => warnings.push(message);
    process.on("unhandledRejection", onRejection).on("warning", onWarning);
    try {
      await node.start();
      await loop.finish(operator.enqueue(trial.programs));
      for (let i = 0; i < trial.workers; i++) this.startProcess();
      let tasks = await this.runUntilQuiet();
      if (trial.retries && tasks.some(({ state }) => state !== "completed")) {
        this.isOutage = false;
        await loop.finish(operator.retry(tasks, trial.retries));
        tasks = await this.runUntilQuiet();
      }
      const [reason] = rejections;
      if (reason) throw new Difference("a rejection was not handled", `${(reason as Error).stack}`);
      const isCalm = this.faults.length === 0 && !JSON.stringify(trial).includes('"limit"');
      const { events, failedWorkers } = this;
      const slackMs =
        isCalm && this.isOutage ? (trial.attemptMsMax ?? shortAttemptMs) + pollMs : null;
      return { events, tasks, failedWorkers, slackMs, warnings };
    } finally {
      process.off("unhandledRejection", onRejection).off("warning", onWarning);
    }
  }

  /** Runs until all tasks have finished, and the signals and cancels that were under way have arrived. */
  private async runUntilQuiet() {
    const { node } = this;
    const isSame = (a: TaskEvent, b: Saw) =>
      a.kind === "saw" && a.task === b.task && a.name === b.name;
    const isProgress = (event: TaskEvent, i: number) =>
      event.kind === "attempt" ||
      (event.kind === "saw" && this.events.findIndex((one) => isSame(one, event)) === i);
    const startMs = this.now;
    do await node.advance(3000);
    while (
      (this.actions > 0 || !(await node.isIdle())) &&
      this.now < Math.max(startMs, this.events.findLast(isProgress)?.ms ?? 0) + 3 * silenceMs &&
      this.now < Math.max(startMs, this.events.at(-1)?.ms ?? 0) + silenceMs
    );
    return node.loop.finish(this.operator.readTasks());
  }

  private later(ms: number, action: () => Promise<void>): void {
    this.actions++;
    this.node.loop.after(ms, () => void action().finally(() => this.actions--));
  }

  private connect(timers: Timers, send: TestServerLink["send"]): Client {
    const testServer = { send, trackHandler: () => ignore, trackResultWait: () => ignore };
    const effects = { clock: this.node.loop, timers, random: this.random.source, testServer };
    return createClient("http://127.0.0.1:1", { effects });
  }

  private startProcess(): void {
    const { loop } = this.node;
    const life = new AbortController();
    const guard = (callback: () => void) => () => life.signal.aborted || callback();
    const timers: Timers = {
      after: (ms, callback) => loop.after(ms, guard(callback)),
      soon: (callback) => loop.soon(guard(callback)),
    };
    const own: Process = {
      number: ++this.processes,
      timers,
      limiters: { plain: createLimiter(), hooked: createLimiter() },
      life,
      partitionedUntilMs: 0,
    };
    const interpreterOf = (job: Job, { task }: HandlerContext) =>
      new Interpreter(job, this.worldOf(own, job.path, task));
    const stepsOf = ({ step }: HandlerContext) => step as unknown as Steps;
    const handler = (job: Job, context: HandlerContext) =>
      interpreterOf(job, context).handle(stepsOf(context));
    const hook = (state: string) => (job: Job, context: HandlerContext) =>
      interpreterOf(job, context).hook(stepsOf(context), state);
    const tasks = [
      defineTask({ name: "plain", handler }),
      defineTask({
        name: "hooked",
        handler,
        onCancel: hook("canceled"),
        onFailure: hook("failed"),
      }),
    ];
    own.worker = this.connect(timers, (request) => this.send(own, request)).createWorker({
      tasks,
      leaseSeconds,
      concurrency: 20,
      workerId: `worker-${own.number}`,
      ...(!this.trial.parks && { parkedExecutions: 0 }),
    });
    own.worker.on("error", ignore).on("started", ({ task }) => {
      this.events.push({ kind: "start", task: (task.json() as Job).path, ms: this.now });
    });
    own.worker.start().catch(ignore);
  }

  private worldOf(own: Process, task: string, { id, queue }: HandlerContext["task"]): World {
    const record = (event: TaskEvent) => own.life.signal.aborted || this.events.push(event);
    const { timers, number: worker } = own;
    const precedesRetry = this.isOutage;
    // A parked execution follows the outcomes that it has loaded, and may reach one after a retry has reopened it.
    // So may a handler that was canceled before its first step reach that step's refusal.
    const isEcho = (name: string, outcome: string) =>
      precedesRetry &&
      !this.isOutage &&
      this.events.some((one) => {
        if (one.task !== task) return false;
        if (one.kind === "saw") return one.name === name && one.outcome === outcome;
        const wasUnstarted =
          one.kind === "retry" && one.state === "canceled" && one.steps.length === 0;
        return wasUnstarted && outcome === canceled;
      });
    return {
      attempt: (name, input, { attempt, idempotencyKey: key }) => {
        const { isOutage, now: ms } = this;
        record({ kind: "attempt", task, ms, name, attempt, input, key, isOutage, worker });
        if (this.inject(own) === "crash after request") this.crash(own);
        return isOutage;
      },
      signal: (name, payload, ms) => {
        if (own.life.signal.aborted || this.signals.has(id + payload)) return;
        this.signals.add(id + payload);
        this.later(ms, () => this.operator.signal(id, task, name, payload));
      },
      io: (ms) =>
        new Promise((resolve) => (ms > 0 ? timers.after(ms, resolve) : timers.soon(resolve))),
      limit: own.limiters[queue] as World["limit"],
      saw: (name, steps, outcome, isPrompt) =>
        isEcho(name, outcome) ||
        record({ kind: "saw", task, ms: this.now, name, steps, outcome, isPrompt }),
    };
  }

  /** The network between a worker and the node. */
  private async send(own: Process, request: Parameters<TestServerLink["send"]>[0]) {
    const { path, body = "", method } = request;
    const { life, number } = own;
    const travel = async (isLost: boolean) => {
      const ms = this.random.between(0, this.trial.latencyMs);
      await new Promise<void>((resolve) => own.timers.after(ms, resolve));
      if (isLost || this.now < own.partitionedUntilMs) throw new Error("connection reset");
    };
    const fault = method === "POST" && !path.includes("claim") ? this.inject(own) : undefined;
    await travel(fault === "lost request");
    const response = await this.node.send(request, life.signal);
    if (method === "POST" && !/claim|heartbeat/u.test(path))
      this.log(() => `worker ${number} ${abridge(`${path} ${body} → ${response.text}`)}`);
    if (fault === "crash after request") this.crash(own);
    await travel(fault === "lost response");
    return life.signal.aborted ? neverSettles() : response;
  }

  /** Counts a point at which a fault can occur, and causes the one that is due. */
  private inject(own: Process): Fault["kind"] | undefined {
    if (own.life.signal.aborted) return undefined;
    this.points++;
    const fault = this.trial.faults.find(({ at }) => at === this.points);
    if (fault === undefined) return undefined;
    const { kind, at, ms = 0 } = fault;
    this.faults.push(fault);
    this.log(() => `FAULT ${kind}, worker ${own.number}`);
    if (kind === "crash") this.crash(own);
    else if (kind === "cancel")
      this.later(ms, () => this.operator.cancel(at % this.trial.programs.length));
    else if (kind === "stop") own.timers.soon(() => this.replace(own));
    else if (kind === "partition") {
      this.failedWorkers.push(own.number);
      own.partitionedUntilMs = this.now + partitionMs;
    }
    return kind;
  }

  private replace(own: Process): void {
    if (own.isStopping) return;
    own.isStopping = true;
    if (!own.life.signal.aborted) void own.worker?.stop().then(() => own.life.abort());
    this.startProcess();
  }

  private crash(own: Process): void {
    this.failedWorkers.push(own.number);
    own.life.abort();
    this.replace(own);
  }
}
