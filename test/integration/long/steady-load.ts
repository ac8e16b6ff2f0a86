/** A steady load: each client creates a task, waits for the response, pauses and repeats. */
import { createClient } from "../../../src/clients/typescript/index.ts";
import type { Cluster } from "../cluster/cluster.ts";

const clientCount = 8;
const pauseMs = 20;

export class SteadyLoad {
  /** Ids of acknowledged tasks, in the order of acknowledgement. */
  readonly made: string[] = [];
  /** Ids of tasks whose results were acknowledged. */
  readonly completed: string[] = [];
  private readonly running: Promise<void>[] = [];
  private isOver = false;
  /** Creates begin once this is resolved. */
  private resumed: Promise<void> = Promise.resolve();
  private open: () => void = () => undefined;

  constructor(cluster: Cluster) {
    const endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
    const producer = createClient({ grpc: endpoints });
    const handler = () => ({ done: true });
    const worker = createClient({ grpc: endpoints }).createWorker({
      queues: ["mail"],
      concurrency: 20,
      handler,
    });
    worker.on("completed", ({ task }) => this.completed.push(task.id));
    this.running.push(worker.start());
    for (let lane = 0; lane < clientCount; lane++) {
      this.running.push(
        this.each(async (n) => {
          // Every third task goes to a queue without workers.
          const queue = n % 3 === 0 ? "later" : "mail";
          this.made.push((await producer.tasks.enqueue(queue, { lane, n })).id);
        }),
      );
    }
    cluster.onStop(() => {
      this.isOver = true;
      void producer.close();
      void worker.stop({ graceSeconds: 0 });
    });
  }

  private async each(create: (n: number) => Promise<void>): Promise<void> {
    for (let n = 0; !this.isOver; n++) {
      await this.resumed;
      await create(n);
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
    }
  }

  /** Pauses new creates. */
  hold(): void {
    this.resumed = new Promise((resolve) => {
      this.open = resolve;
    });
  }

  goOn(): void {
    this.open();
  }

  /** Stops the load and waits for outstanding creates. @throws the error of a failed create */
  async end(): Promise<void> {
    this.isOver = true;
    this.goOn();
    await Promise.all(this.running);
  }
}
