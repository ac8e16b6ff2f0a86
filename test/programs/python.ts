/**
 * Runs programs with the Python client on a real node. A process of `integration/python/programs.py` runs the
 * handlers and prints their events, and this one is the operator.
 */
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";
import { createClient } from "../../src/clients/typescript/index.ts";
import { isNightly } from "../prerequisites.ts";
import { Stream } from "../sim/random.ts";
import { checkHistory } from "./check.ts";
import { ProgramGenerator } from "./generator.ts";
import { Difference, describeEvent, type History, isFinished, type TaskEvent } from "./history.ts";
import { Operator } from "./operator.ts";

const script = fileURLToPath(new URL("../integration/python/programs.py", import.meta.url));
const programsPerSeed = isNightly ? 25 : 12;
/** Unfinished tasks hang if nothing happens for this long. */
const silenceMs = 45_000;
const pollMs = 250;

const givenSeed = process.env["PROGRAM_SEED"];
export const pythonSeeds = givenSeed
  ? [Number(givenSeed)]
  : Array.from({ length: isNightly ? 40 : 1 }, (_, i) => i + 1);

export interface PythonOptions {
  readonly url: string;
  /** An interpreter that has the client. */
  readonly python: string;
  readonly style: "async" | "blocking";
  readonly seed: number;
}

type Line =
  | TaskEvent
  | {
      readonly kind: "send";
      readonly id: string;
      readonly task: string;
      readonly name: string;
      readonly payload: string;
    }
  /** An execution has lost its lease, as it may on a busy machine. */
  | { readonly kind: "aborted"; readonly worker: number };

class PythonRun {
  readonly events: TaskEvent[] = [];
  private readonly options: PythonOptions;
  private readonly suffix = `-${randomUUID()}`;
  private readonly client: ReturnType<typeof createClient>;
  private readonly operator: Operator;
  private readonly random: Stream;
  private readonly failedWorkers: number[] = [];
  private readonly signals = new Set<string>();
  /** By program: after how many of its events it is canceled. */
  private readonly cancels = new Map<string, number>();
  /** After how many attempts the process is killed. */
  private attemptsLeft = Number.POSITIVE_INFINITY;
  /** The operator does one thing at a time, so that the history has the server's order. */
  private actions: Promise<unknown> = Promise.resolve();
  private processes = 0;
  private stopProcess = async (_signal: NodeJS.Signals): Promise<unknown> => undefined;

  constructor(options: PythonOptions) {
    this.options = options;
    this.client = createClient(options.url);
    this.operator = new Operator(this.client, this.events, Date.now, this.suffix);
    this.random = new Stream(options.seed, options.style);
  }

  async run(): Promise<History> {
    const { operator, random } = this;
    const concurrency = this.options.style === "async";
    const durations = { waitsMs: [1, 30, 200, 600], workMs: [1, 5, 40, 150], ioMsMax: 20 };
    const programs = Array.from({ length: programsPerSeed }, (_, i) => {
      const limiter = random.chance(0.25);
      const generator = new ProgramGenerator(random, { concurrency, limiter, ...durations });
      const program = concurrency && i % 4 === 1 ? generator.saga() : generator.program();
      if (random.chance(0.3)) this.cancels.set(String(i), random.between(1, 2 * generator.size));
      return program;
    });
    if (random.chance(0.7)) this.attemptsLeft = random.between(1, 4 * programsPerSeed);
    try {
      await operator.enqueue(programs);
      this.startProcess(true);
      await this.untilQuiet();
      this.cancels.clear();
      this.attemptsLeft = Number.POSITIVE_INFINITY;
      await this.stopProcess("SIGTERM");
      await operator.retry(await operator.readTasks(), random.pick(["parent", "child"] as const));
      this.startProcess(false);
      await this.untilQuiet();
      await this.stopProcess("SIGTERM");
      const tasks = await operator.readTasks();
      return { events: this.events, tasks, failedWorkers: this.failedWorkers, slackMs: null };
    } finally {
      await this.stopProcess("SIGKILL");
      await this.client.close();
    }
  }

  /** A list is no snapshot, so it must show twice in a row that all tasks have finished. */
  private async untilQuiet(): Promise<void> {
    const startMs = Date.now();
    for (let count = 0; count < 2;) {
      await Promise.all([delay(pollMs), this.actions]);
      count = (await this.operator.listTasks()).every(isFinished) ? count + 1 : 0;
      const lastMs = this.events.findLast(({ kind }) => kind === "attempt")?.ms ?? 0;
      if (Date.now() > Math.max(startMs, lastMs) + silenceMs) break;
    }
    await this.actions;
  }

  private startProcess(isOutage: boolean): void {
    const { python, style, url } = this.options;
    const first = ++this.processes * 1e6;
    const settings = JSON.stringify({ url, style, suffix: this.suffix, isOutage, first });
    const child = spawn(python, ["-B", script, settings], { stdio: ["ignore", "pipe", "inherit"] });
    const closed = once(child, "close");
    createInterface(child.stdout).on("line", (line) => this.receive(JSON.parse(line)));
    this.stopProcess = (signal) => {
      child.kill(signal);
      return closed;
    };
  }

  private act(action: () => Promise<unknown>): void {
    this.actions = this.actions.then(action);
  }

  private receive(line: Line): void {
    if (line.kind === "aborted") this.failedWorkers.push(line.worker);
    else if (line.kind === "send") {
      const { id, task, name, payload } = line;
      if (!this.signals.has(id + payload))
        this.act(() => this.operator.signal(id, task, name, payload));
      this.signals.add(id + payload);
    } else {
      this.events.push(line);
      const left = (this.cancels.get(line.task) ?? 0) - 1;
      if (left >= 0) this.cancels.set(line.task, left);
      if (left === 0) this.act(() => this.operator.cancel(Number(line.task)));
      if (line.kind === "attempt" && --this.attemptsLeft === 0) this.act(() => this.crash());
    }
  }

  private async crash(): Promise<void> {
    await this.stopProcess("SIGKILL");
    for (const event of this.events)
      if (event.kind === "attempt") this.failedWorkers.push(event.worker);
    this.startProcess(true);
  }
}

/** @throws an error with the history of each program that differs from the reference */
export async function checkInPython(options: PythonOptions): Promise<void> {
  const history = await new PythonRun(options).run();
  const reports: string[] = [];
  for (const { job } of history.tasks.filter((task) => !task.job.path.includes(">"))) {
    const isOwn = (path: string) => path.split(">")[0] === job.path;
    const events = history.events.filter(({ task }) => isOwn(task));
    try {
      await checkHistory({
        ...history,
        events,
        tasks: history.tasks.filter((task) => isOwn(task.job.path)),
      });
    } catch (error) {
      if (!(error instanceof Difference)) throw error;
      const program = inspect(job.program, { depth: null, breakLength: 140, compact: 8 });
      reports.push([error.message, program, ...events.slice(0, 100).map(describeEvent)].join("\n"));
    }
  }
  if (reports.length > 0)
    throw new Error(`${reports.join("\n\n")}\nrepeat with PROGRAM_SEED=${options.seed}`);
}
