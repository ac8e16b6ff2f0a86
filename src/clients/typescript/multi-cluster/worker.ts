/** A multi-cluster worker: one worker per cluster, all sharing one pool of handler slots. */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { Emitter, type Listener } from "../emitter.ts";
import { QuorumQError } from "../errors.ts";
import type { WorkerEvents } from "../events.ts";
import type { ClientEffects } from "../system.ts";
import type { ProcessWorker, WorkerOptions } from "../worker/options.ts";
import type { StopOptions } from "../worker/shutdown.ts";
import { defaultConcurrency, StreamWorker } from "../worker/stream-worker.ts";
import type { WorkerConnection } from "../worker/transport.ts";
import { SharedSlots } from "./shared-slots.ts";

type EventName = keyof WorkerEvents;

export class MultiClusterWorker extends Emitter<WorkerEvents> implements ProcessWorker {
  private readonly effects: ClientEffects;
  private readonly workers: readonly StreamWorker[];
  private readonly forwarded = new Set<EventName>();
  /** Workers that have no task or no connection. */
  private readonly idle = new Set<StreamWorker>();
  private readonly retries = new Set<TimerHandle>();
  private isStopped = false;

  /**
   * @param connections - one for each cluster, and at least one
   * @param handlers - the handler for each cluster, if they differ
   */
  constructor(
    connections: readonly WorkerConnection[],
    options: WorkerOptions,
    handlers?: readonly WorkerOptions["handler"][],
  ) {
    super();
    this.effects = (connections[0] as WorkerConnection).effects;
    const slots = new SharedSlots(options.concurrency ?? defaultConcurrency, connections.length);
    this.workers = connections.map((connection, i) => {
      return new StreamWorker(
        connection,
        { ...options, handler: handlers?.[i] ?? options.handler },
        slots,
      );
    });
  }

  override on<Name extends EventName>(event: Name, listener: Listener<WorkerEvents[Name]>): this {
    this.forward(event);
    return super.on(event, listener);
  }

  override once<Name extends EventName>(event: Name, listener: Listener<WorkerEvents[Name]>): this {
    this.forward(event);
    return super.once(event, listener);
  }

  async start(): Promise<void> {
    try {
      // An unreachable cluster must not stop the work for the other clusters.
      await Promise.any(this.workers.map((worker) => this.startOne(worker)));
    } catch (error) {
      throw error instanceof AggregateError ? error.errors[0] : error;
    }
  }

  async stop(options: StopOptions = {}): Promise<void> {
    const isFirst = !this.isStopped;
    this.isStopped = true;
    for (const timer of this.retries) timer.cancel();
    await Promise.all(this.workers.map((worker) => worker.stop(options)));
    if (isFirst) this.emit("stopped", {});
  }

  async handBack(): Promise<void> {
    await Promise.all([...this.workers.map((worker) => worker.handBack()), this.stop()]);
  }

  /**
   * Starts a worker and retries if it is rejected: the token may not have reached that cluster yet.
   */
  private async startOne(worker: StreamWorker): Promise<void> {
    try {
      await worker.start();
    } catch (error) {
      if (!this.isStopped && error instanceof QuorumQError) {
        this.emit("error", { error, taskId: undefined });
        const timer = this.effects.timers.after(constants.clientBackoffMsMax, () => {
          this.retries.delete(timer);
          this.startOne(worker).catch(() => undefined);
        });
        this.retries.add(timer);
      }
      throw error;
    }
  }

  /** Forwards an event from the workers once it has a listener, so unused events cost nothing. */
  private forward(event: EventName): void {
    if (this.forwarded.has(event) || event === "stopped") return;
    this.forwarded.add(event);
    if (event === "drained") this.forwardDrained();
    else for (const worker of this.workers) worker.on(event, (detail) => this.emit(event, detail));
  }

  /** Emits `drained` when every cluster is drained. */
  private forwardDrained(): void {
    for (const worker of this.workers) {
      const markIdle = () => {
        this.idle.add(worker);
        if (this.idle.size === this.workers.length) this.emit("drained", {});
      };
      worker.on("drained", markIdle);
      worker.on("waiting", markIdle);
      worker.on("claimed", () => this.idle.delete(worker));
    }
  }
}
