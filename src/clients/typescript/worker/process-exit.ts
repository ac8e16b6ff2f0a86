/**
 * Keeps the end of a process from parking the tasks of its workers. A signal marks their records
 * (worker-record.ts). If nothing else listens for it, they also hand back their tasks, and the signal
 * then ends the process as it would have.
 *
 * `process.exit` and uncaught errors count as crashes, because a task may have caused them.
 */
import { constants as osConstants } from "node:os";
import { constants } from "../../../common/base/constants/index.ts";
import { defaultUrl } from "../client-options.ts";
import type { ClusterConnection } from "../connection.ts";
import { realTimers } from "../system.ts";
import type { ProcessWorker, WorkerOptions } from "./options.ts";
import { WorkerRecord } from "./worker-record.ts";

interface Watched {
  handBack(): Promise<void>;
  readonly record: Pick<WorkerRecord, "markSignaled"> | null;
}

/** nodemon restarts with SIGUSR2. */
const signals = ["SIGTERM", "SIGINT", "SIGUSR2"] as const;

class SignalWatcher {
  private readonly workers = new Set<Watched>();
  private isExiting = false;

  add(worker: Watched): void {
    this.workers.add(worker);
    if (this.workers.size > 1) return;
    // First, so that it also sees the listeners that were added with `once`.
    for (const signal of signals) process.prependListener(signal, this.onSignal);
  }

  delete(worker: Watched): void {
    this.workers.delete(worker);
    if (this.workers.size === 0 && !this.isExiting) this.stopListening();
  }

  private stopListening(): void {
    for (const signal of signals) process.off(signal, this.onSignal);
  }

  private readonly onSignal = (signal: NodeJS.Signals): void => {
    if (this.isExiting) return;
    for (const { record } of this.workers) record?.markSignaled();
    // Other libraries also end the process only if theirs is the last listener.
    if (process.listenerCount(signal) > 1) process.off(signal, this.onSignal);
    else void this.exit(signal);
  };

  private async exit(signal: NodeJS.Signals): Promise<void> {
    this.isExiting = true;
    const handedBack = Promise.allSettled([...this.workers].map((one) => one.handBack()));
    const timeUp = new Promise<void>((resolve) =>
      realTimers.after(constants.clientExitMs, resolve),
    );
    await Promise.race([handedBack, timeUp]);
    this.stopListening();
    process.kill(process.pid, signal);
    // The kernel spares the first process of a container, whose handlers must not outlast their leases.
    if (process.pid === 1) process.exit(128 + osConstants.signals[signal]);
  }
}

/** Returns the watcher that all copies of the SDK share, lest they take each other for the application. */
function signalWatcher(): SignalWatcher {
  const holder = globalThis as { [key: symbol]: SignalWatcher | undefined };
  const key = Symbol.for("quorumq.signalWatcher");
  holder[key] ??= new SignalWatcher();
  return holder[key];
}

/** Watches a worker from its first connection until it has stopped. */
export function watchProcessExit(
  worker: ProcessWorker,
  clusters: readonly ClusterConnection[],
  { queues = [], workerId }: Pick<WorkerOptions, "queues" | "workerId">,
): void {
  if (clusters[0]?.effects.testServer) return;
  // With only gRPC addresses given, another server may listen at the default URL.
  const lacksUrl = clusters.some(
    ({ settings }) => settings.grpc && settings.urls.includes(defaultUrl),
  );
  worker.once("connected", () => {
    const record =
      workerId !== undefined || lacksUrl ? null : WorkerRecord.create(clusters, queues);
    const watched = { handBack: () => worker.handBack(), record };
    signalWatcher().add(watched);
    worker.once("stopped", () => {
      signalWatcher().delete(watched);
      record?.remove();
    });
  });
}
