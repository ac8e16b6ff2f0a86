/**
 * The load generator of the everyday benchmark: single awaited calls and one worker. It fails if a task
 * is lost, delivered twice or left unfinished.
 */
import { once } from "node:events";
import { createHistogram } from "node:perf_hooks";
import type { EverydayEvent, EverydayPlan, Shape } from "./everyday-shapes.ts";
import { connectSystem, type System } from "./everyday-systems.ts";

const callsInFlight = 64;
const batchesInFlight = 8;
const concurrency = 50;
/** Unmeasured tasks before each phase, as a share of the measured ones. */
const warmUpShare = 0.25;
/** In a sustained run, producers wait while this many tasks are unfinished. */
const aheadMax = 20_000;
const periodMs = 10_000;
/** A task counts as lost if nothing arrives for this long. */
const silenceMs = 60_000;
const tasksMax = 2 ** 30;

const emit = (event: EverydayEvent) => void process.send?.(event);

class Run {
  created = 0;
  worked = 0;
  private readonly system: System;
  private readonly inFlight: number;
  private readonly tasksPerCall: number;
  private readonly seen = new Uint8Array(tasksMax / 8);
  private readonly createUs = createHistogram();
  private fromMs = 0;
  /** Callers of `untilWorked`, by the count that they wait for. */
  private readonly waiting = new Map<number, PromiseLike<void> & { resolve(): void }>();

  constructor(system: System, { batch, bulk }: Shape) {
    this.inFlight = batch || bulk ? (batch ?? 1) * batchesInFlight : callsInFlight;
    this.tasksPerCall = bulk ?? 1;
    this.system = system;
  }

  start(): void {
    this.createUs.reset();
    this.fromMs = performance.now();
    emit({ kind: "start" });
  }

  end(phase: "add" | "work" | "cycle", tasks: number): void {
    const p99Ms = this.createUs.percentile(99) / 1000;
    emit({ kind: "end", phase, tasks, ms: performance.now() - this.fromMs, p99Ms });
  }

  async create(shouldContinue: () => boolean, ahead = tasksMax): Promise<void> {
    const loop = async () => {
      while (shouldContinue()) {
        if (this.created - this.worked >= ahead) await this.untilWorked(this.worked + 1);
        const fromMs = performance.now();
        this.created += this.tasksPerCall;
        await this.system.add(this.created - this.tasksPerCall);
        this.createUs.record(Math.ceil(1000 * (performance.now() - fromMs)) || 1);
      }
    };
    await Promise.all(Array.from({ length: this.inFlight }, loop));
  }

  /** Starts the worker. @returns a function that waits for all tasks and verifies the run */
  async work(): Promise<() => Promise<void>> {
    let before = -1;
    const watchdog = setInterval(() => {
      if (this.worked === before) fail(`${this.created - this.worked} tasks were not delivered`);
      before = this.worked;
    }, silenceMs);
    const stop = await this.system.work(concurrency, (number) => this.record(number));
    return async () => {
      await this.untilWorked(this.created);
      clearInterval(watchdog);
      await stop();
      const left = await this.system.unfinished();
      if (left > 0) fail(`${left} tasks are unfinished`);
    };
  }

  private record(number: number): void {
    const [at, bit] = [number >>> 3, 1 << (number & 7)];
    const bits = this.seen[at] as number;
    if (!(number < this.created) || bits & bit) fail(`task ${number} is a duplicate or unknown`);
    this.seen[at] = bits | bit;
    this.waiting.get(++this.worked)?.resolve();
    this.waiting.delete(this.worked);
  }

  async untilWorked(count: number): Promise<void> {
    if (this.worked >= count) return;
    if (!this.waiting.has(count)) {
      let resolve: () => void = () => undefined;
      const reached = new Promise<void>((done) => {
        resolve = done;
      });
      this.waiting.set(count, Object.assign(reached, { resolve }));
    }
    await this.waiting.get(count);
  }
}

function fail(reason: string): never {
  console.error(reason);
  process.exit(1);
}

async function runInPhases(run: Run, tasks: number): Promise<void> {
  const warmUp = Math.ceil(tasks * warmUpShare);
  await run.create(() => run.created < warmUp);
  const before = run.created;
  run.start();
  await run.create(() => run.created < before + tasks);
  run.end("add", run.created - before);
  const isWarm = run.untilWorked(warmUp).then(() => run.start());
  const finish = await run.work();
  await isWarm;
  await run.untilWorked(run.created);
  run.end("work", run.created - warmUp);
  await finish();
}

async function runTogether(run: Run, seconds: number): Promise<void> {
  const finish = await run.work();
  let periodsLeft = Math.ceil((seconds * 1000) / periodMs);
  let before = 0;
  run.start();
  const timer = setInterval(() => {
    run.end("cycle", run.worked - before);
    before = run.worked;
    if (--periodsLeft > 0) run.start();
    else clearInterval(timer);
  }, periodMs);
  process.once("message", () => {
    periodsLeft = 0;
  });
  await run.create(() => periodsLeft > 0, aheadMax);
  await finish();
}

process.on("disconnect", () => process.exit(1));
const [plan] = (await once(process, "message")) as [EverydayPlan];
const run = new Run(await connectSystem(plan), plan.shape);
await (plan.seconds > 0 ? runTogether(run, plan.seconds) : runInPhases(run, plan.shape.tasks));
process.exit(0);
