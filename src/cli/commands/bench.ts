/**
 * `quorumq bench`: measures full cycles against a running server. A task counts once both its
 * create and its result are acknowledged within the measured time.
 */

import { createHistogram, type RecordableHistogram } from "node:perf_hooks";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import type { ConnectOptions } from "../../clients/typescript/grpc/connect.ts";
import {
  createProducerStream,
  type ProducerStream,
} from "../../clients/typescript/producer/producer-stream.ts";
import {
  createWorkerStream,
  type WorkerStream,
} from "../../clients/typescript/worker/worker-stream.ts";
import { constants } from "../../common/base/constants/index.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseCount, parseSeconds } from "../flags.ts";
import { createProgress } from "../progress.ts";
import type { CliSession } from "../session.ts";

export interface BenchFlags {
  readonly duration?: string;
  readonly warmUp?: string;
  readonly tasksPerMessage?: string;
  readonly size?: string;
  readonly producers?: string;
  readonly workers?: string;
}

interface Plan {
  readonly seconds: number;
  readonly warmUpSeconds: number;
  readonly tasksPerMessage: number;
  readonly sizeBytes: number;
  readonly producers: number;
  readonly workers: number;
}

/** Frames in flight per producer stream: enough to keep the server's disk busy. */
const framesInFlight = 8;
/** Ready messages in flight per worker stream. */
const readiesInFlight = 4;
/** Maximum backlog. A larger one would measure a filling store instead. */
const backlogMax = 100_000;
const drainMs = 30_000;

/** @returns 0, or 1 if tasks were lost or rejected */
export async function runBench(session: CliSession, flags: BenchFlags): Promise<number> {
  const plan = planOf(flags);
  const connect = await session.grpcOptions();
  const nonce = Buffer.alloc(6);
  session.effects.random.fill(nonce);
  const queue = `quorumq-bench-${nonce.toString("hex")}`;
  const bench = new Bench(session, plan, { queue, connect });
  const stop = new AbortController();
  session.terminal.onSignal(() => stop.abort());
  const progress = createProgress(session, {
    label: "bench",
    total: plan.warmUpSeconds + plan.seconds,
  });
  let isOpen = false;
  try {
    await bench.open();
    isOpen = true;
    await tick(session, { seconds: plan.warmUpSeconds, from: 0, stop, bench, progress });
    bench.measure();
    const fromMs = session.effects.clock.monotonicMs();
    await tick(session, { seconds: plan.seconds, from: plan.warmUpSeconds, stop, bench, progress });
    const seconds = (session.effects.clock.monotonicMs() - fromMs) / 1000;
    const measured = bench.result(seconds);
    await bench.drain(drainMs);
    progress.stop();
    return report(session, plan, { ...measured, ...bench.counts(), isCut: stop.signal.aborted });
  } finally {
    progress.stop();
    await bench.close();
    if (isOpen) await removeTasks(session, queue);
  }
}

function planOf(flags: BenchFlags): Plan {
  const count = (name: string, text: string | undefined, orElse: string, max: number): number =>
    parseCount(name, text ?? orElse, { min: 1, max });
  return {
    seconds: parseSeconds("--duration", flags.duration ?? "10", { min: 0.5, max: 3600 }),
    warmUpSeconds: parseSeconds("--warm-up", flags.warmUp ?? "3", { min: 0, max: 600 }),
    tasksPerMessage: count(
      "--tasks-per-message",
      flags.tasksPerMessage,
      "128",
      constants.blockTasks,
    ),
    sizeBytes: parseCount("--size", flags.size ?? "14", { min: 2, max: constants.payloadBytesMax }),
    producers: count("--producers", flags.producers, "2", 64),
    workers: count("--workers", flags.workers, "2", 64),
  };
}

async function tick(
  session: CliSession,
  part: {
    readonly seconds: number;
    readonly from: number;
    readonly stop: AbortController;
    readonly bench: Bench;
    readonly progress: ReturnType<typeof createProgress>;
  },
): Promise<void> {
  const { clock } = session.effects;
  const fromMs = clock.monotonicMs();
  for (;;) {
    const passed = (clock.monotonicMs() - fromMs) / 1000;
    part.progress.update(part.from + passed, { tasks: part.bench.completed });
    part.bench.check();
    if (passed >= part.seconds || part.stop.signal.aborted) return;
    await session.sleep(Math.min(200, (part.seconds - passed) * 1000), part.stop.signal);
  }
}

interface Measured {
  readonly cyclesPerSecond: number;
  readonly createMs: Quantiles;
  readonly completeMs: Quantiles;
}

interface Quantiles {
  readonly p50: number;
  readonly p99: number;
  readonly p999: number;
}

interface Counts {
  readonly created: number;
  readonly completed: number;
  readonly rejected: number;
}

class Bench {
  completed = 0;
  private created = 0;
  private rejected = 0;
  private readonly session: CliSession;
  private readonly plan: Plan;
  private readonly target: Target;
  private readonly producers: ProducerStream[] = [];
  private readonly workers: WorkerStream[] = [];
  private readonly payload: Buffer;
  private readonly createUs = createHistogram();
  private readonly completeUs = createHistogram();
  /** Callbacks that resume producers which are blocked by the backlog limit. */
  private readonly pumps: (() => void)[] = [];
  private failure: QuorumQError | null = null;
  private isCreating = true;
  private before = 0;

  constructor(session: CliSession, plan: Plan, target: Target) {
    this.session = session;
    this.plan = plan;
    this.target = target;
    this.payload = Buffer.from(JSON.stringify("x".repeat(plan.sizeBytes - 2)));
  }

  /** Connects all streams and starts the load. @throws QuorumQError */
  async open(): Promise<void> {
    const opened: Promise<void>[] = [];
    for (let i = 0; i < this.plan.workers; i++) opened.push(this.openWorker());
    await this.session.withinTimeout(Promise.all(opened));
    for (let i = 0; i < this.plan.producers; i++) this.openProducer();
  }

  /** Starts the measurement and discards the warm-up. */
  measure(): void {
    this.before = this.completed;
    this.createUs.reset();
    this.completeUs.reset();
  }

  result(seconds: number): Measured {
    this.isCreating = false;
    return {
      cyclesPerSecond: Math.round((this.completed - this.before) / seconds),
      createMs: quantiles(this.createUs),
      completeMs: quantiles(this.completeUs),
    };
  }

  counts(): Counts {
    const { created, completed, rejected } = this;
    return { created, completed, rejected };
  }

  /** @throws QuorumQError if the server has rejected a stream */
  check(): void {
    if (this.failure !== null) throw this.failure;
  }

  /** Waits until every created task is completed. */
  async drain(timeMs: number): Promise<void> {
    const { clock } = this.session.effects;
    const endMs = clock.monotonicMs() + timeMs;
    const isOver = () => this.producers.every(({ inFlight }) => inFlight === 0);
    while (!(isOver() && this.completed >= this.created) && clock.monotonicMs() < endMs) {
      this.check();
      await this.session.sleep(20);
    }
  }

  async close(): Promise<void> {
    this.isCreating = false;
    await Promise.all([...this.producers, ...this.workers].map((stream) => stream.close()));
  }

  private openProducer(): void {
    const { connect, queue } = this.target;
    const stream = createProducerStream({ ...connect, window: framesInFlight });
    const options = stream.encodeOptions(queue, {});
    const payloads = new Array<Buffer>(this.plan.tasksPerMessage).fill(this.payload);
    const { clock } = this.session.effects;
    const pump = (): void => {
      while (this.isCreating && stream.hasCapacity && this.created - this.completed < backlogMax) {
        const sentMs = clock.monotonicMs();
        stream.sendBatch(options, payloads, (outcome) => {
          if (outcome.kind !== "acked") this.failure ??= outcome.error;
          else if (!outcome.acks.areAllOk) this.rejected += this.plan.tasksPerMessage;
          else this.created += this.plan.tasksPerMessage;
          record(this.createUs, clock.monotonicMs() - sentMs);
          pump();
        });
      }
    };
    this.pumps.push(pump);
    this.producers.push(stream);
    pump();
  }

  private openWorker(): Promise<void> {
    const { connect, queue } = this.target;
    const { clock } = this.session.effects;
    const sent: number[] = [];
    return new Promise((resolve, reject) => {
      const stream = createWorkerStream(
        { ...connect, queues: [queue] },
        {
          opened: () => {
            sent.length = 0;
            for (let i = 0; i < readiesInFlight; i++) stream.ready(this.plan.tasksPerMessage);
            resolve();
          },
          tasks: (frame) => {
            sent.push(clock.monotonicMs());
            stream.complete(frame);
            stream.ready(this.plan.tasksPerMessage);
          },
          resultAcks: (acks) => {
            record(this.completeUs, clock.monotonicMs() - (sent.shift() ?? clock.monotonicMs()));
            if (acks.areAllOk) this.completed += acks.count;
            else this.rejected += acks.count;
            for (const pump of this.pumps) pump();
          },
          ack: () => undefined,
          canceled: () => undefined,
          lost: () => undefined,
          refused: (error) => {
            this.failure ??= error;
            reject(error);
          },
        },
      );
      this.workers.push(stream);
      stream.connect();
    });
  }
}

interface Target {
  readonly queue: string;
  readonly connect: ConnectOptions;
}

function record(histogram: RecordableHistogram, ms: number): void {
  histogram.record(Math.max(1, Math.round(ms * 1000)));
}

function quantiles(us: RecordableHistogram): Quantiles {
  const at = (percentile: number): number =>
    us.count === 0 ? 0 : Math.round(us.percentile(percentile) / 10) / 100;
  return { p50: at(50), p99: at(99), p999: at(99.9) };
}

function report(
  session: CliSession,
  plan: Plan,
  done: Measured & Counts & { readonly isCut: boolean },
): number {
  const { created, completed, rejected, isCut } = done;
  const lost = created - completed;
  session.output.print({ ...plan, ...done, lost }, () =>
    session.output.fields([
      ["cycles per second", done.cyclesPerSecond],
      ["create p50, p99, p999 ms", quantileText(done.createMs)],
      ["complete p50, p99, p999 ms", quantileText(done.completeMs)],
      ["tasks per message", plan.tasksPerMessage],
      ["created, completed", `${created}, ${completed}`],
      ["rejected", rejected === 0 ? "" : rejected],
      ["lost", lost === 0 ? "" : lost],
    ]),
  );
  if (isCut) return cliExitCodes.interrupted;
  return lost === 0 && rejected === 0 ? cliExitCodes.ok : cliExitCodes.failed;
}

function quantileText({ p50, p99, p999 }: Quantiles): string {
  return `${p50}, ${p99}, ${p999}`;
}

/** Purges the benchmark's tasks, which requires an admin token. */
async function removeTasks(session: CliSession, queue: string): Promise<void> {
  const client = await session.client();
  const states = ["ready", "leased", "completed"] as const;
  try {
    for (let more = true; more;) {
      const done = await client.queues.purge(queue, { states, limit: backlogMax });
      more = done.more || done.purged === backlogMax;
    }
  } catch (error) {
    if (!(error instanceof QuorumQError)) throw error;
    session.terminal.note(
      `tasks of ${queue} are kept until their retention expires: ${error.message}`,
    );
  }
}
