/** Workers behind a load balancer that closes every connection after a fixed age, as many do. */
import { createClient } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { FaultProxy } from "./fault-proxy.ts";
import type { Server } from "./process.ts";

export interface CutWork {
  readonly tasks: number;
  /** A handler runs for 1 to 12 of these units, ms. */
  readonly unitMs: number;
  /** Interval at which all connections are cut, ms. */
  readonly cutEveryMs: number;
}

export interface CutOutcome {
  /** How often each task started, by payload. */
  readonly begun: ReadonlyMap<number, number>;
  readonly states: readonly string[];
  readonly cuts: number;
}

/** Runs tasks through two workers while all their connections are cut repeatedly. */
export async function workUnderCuts(server: Server, plan: CutWork): Promise<CutOutcome> {
  const balancer = new FaultProxy({ host: "127.0.0.1", port: server.ports.grpc });
  await balancer.start();
  const endpoints = `127.0.0.1:${balancer.port}`;
  const begun = new Map<number, number>();
  let cuts = 0;
  const cutter = setInterval(() => {
    cuts++;
    balancer.reset();
  }, plan.cutEveryMs);
  const queue = `cut-${plan.tasks}`;
  const handler = async (task: { json(): unknown }): Promise<void> => {
    const n = Number(task.json());
    begun.set(n, (begun.get(n) ?? 0) + 1);
    await new Promise((resolve) => setTimeout(resolve, (1 + (n % 12)) * plan.unitMs));
  };
  const workers = ["a", "b"].map((workerId) =>
    createClient({ grpc: endpoints }).createWorker({
      workerId,
      queues: [queue],
      concurrency: 10,
      handler,
    }),
  );
  const producer = createClient({ grpc: `127.0.0.1:${server.ports.grpc}` });
  const http = httpClient(server.url);
  try {
    await Promise.all(workers.map((worker) => worker.start()));
    const payloads = Array.from({ length: plan.tasks }, (_, i) => i);
    const outcomes = await producer.tasks.enqueueMany(
      payloads.map((payload) => ({ queue, payload })),
    );
    const ids = outcomes.map((outcome) => (outcome.kind === "created" ? outcome.handle.id : ""));
    const states: string[] = [];
    for (const id of ids) {
      const { task } = await http.tasks.getResult(id, { waitSeconds: 60 });
      states.push(task.state);
    }
    return { begun, states, cuts };
  } finally {
    clearInterval(cutter);
    await Promise.all(workers.map((worker) => worker.stop({ graceSeconds: 0 })));
    await producer.close();
    await balancer.close();
  }
}
