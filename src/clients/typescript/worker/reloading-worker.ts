/**
 * A worker that follows reloads of its code (tasks/reloads.ts). If that code starts a worker again, this
 * one stops. If it only defines the tasks again, this one continues with the new definitions. Either
 * way, the handlers that are running finish first.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { ClientWorkerOptions } from "../client.ts";
import type { ClusterConnection } from "../connection.ts";
import { Emitter, type Listener } from "../emitter.ts";
import { describeThrown } from "../error-text.ts";
import type { WorkerEvents } from "../events.ts";
import { type ClientLogger, warnVisibly } from "../logger.ts";
import type { TaskDefinition } from "../tasks/definition.ts";
import {
  currentOrigin,
  isReloadOf,
  type ReloadListener,
  reloadRegistry,
  wasEdited,
  wasReloaded,
} from "../tasks/reloads.ts";
import type { Worker } from "./options.ts";
import type { StopOptions } from "./shutdown.ts";

type EventName = keyof WorkerEvents;

/** An aborted handler would run again, also if its task has only one attempt. */
const untilFinished = { graceSeconds: constants.leaseSecondsMax };

/** Workers of other copies of the SDK read the public fields. */
export class ReloadingWorker extends Emitter<WorkerEvents> implements Worker, ReloadListener {
  readonly origin = currentOrigin();
  readonly servers: string;
  /** Empty for all queues. */
  readonly queues: readonly string[];
  tasks: readonly TaskDefinition[];
  private readonly logger: ClientLogger;
  private readonly create: (tasks?: readonly TaskDefinition[]) => Worker;
  private current: Worker;
  /** The current worker, and those whose handlers are finishing. */
  private readonly workers = new Set<Worker>();
  private readonly forwarded = new Set<EventName>();
  /** The reloaded definitions of this tick. */
  private offered: TaskDefinition[] = [];
  private isStopping = false;

  /** @throws QuorumQError invalid_argument */
  constructor(
    clusters: readonly ClusterConnection[],
    given: ClientWorkerOptions,
    create: (options: ClientWorkerOptions) => Worker,
  ) {
    super();
    this.current = this.adopt(create(given));
    const options = { ...given };
    this.create = (tasks) => create({ ...options, tasks } as ClientWorkerOptions);
    const { tasks, queues = [] } = options;
    this.tasks = [...(tasks ?? [])];
    this.queues = tasks?.map(({ name }) => name) ?? queues;
    this.servers = JSON.stringify(clusters.map(({ settings }) => [settings.urls, settings.grpc]));
    this.logger = (clusters[0] as ClusterConnection).logger;
  }

  override on<Name extends EventName>(event: Name, listener: Listener<WorkerEvents[Name]>): this {
    this.forward(event);
    return super.on(event, listener);
  }

  override once<Name extends EventName>(event: Name, listener: Listener<WorkerEvents[Name]>): this {
    this.forward(event);
    return super.once(event, listener);
  }

  start(): Promise<void> {
    const { workers } = reloadRegistry();
    if (this.isStopping || workers.has(this)) return this.current.start();
    for (const other of runningWorkers()) {
      if (!this.replaces(other)) continue;
      this.logger.info({ queues: other.queues }, "stopping the worker from before the reload");
      void other.stop(untilFinished);
    }
    workers.add(this);
    return this.current.start().catch((error: unknown) => {
      workers.delete(this);
      throw error;
    });
  }

  async stop(options?: StopOptions): Promise<void> {
    this.isStopping = true;
    reloadRegistry().workers.delete(this);
    await Promise.all([...this.workers].map((worker) => worker.stop(options)));
  }

  private replaces({ servers, queues, origin }: ReloadingWorker): boolean {
    if (servers !== this.servers || !wasReloaded(origin, this.origin)) return false;
    const shared = queues.filter((queue) => this.queues.includes(queue));
    if (shared.length > 0) return shared.length === queues.length || wasEdited(origin, this.origin);
    return queues.length === 0 && this.queues.length === 0;
  }

  onDefinition(definition: TaskDefinition): void {
    if (!this.tasks.some((own) => isReloadOf(own, definition))) return;
    if (this.offered.length === 0) queueMicrotask(() => this.reload());
    this.offered = [...this.offered.filter((one) => !isReloadOf(one, definition)), definition];
  }

  private reload(): void {
    const offered = this.offered.splice(0);
    const tasks = this.tasks.map((own) => successorOf(own, offered));
    if (this.isStopping || tasks.every((task, i) => task === this.tasks[i])) return;
    const previous = this.current;
    this.tasks = tasks;
    this.current = this.adopt(this.create(tasks));
    this.logger.info({ queues: this.queues }, "the worker continues with reloaded definitions");
    void previous.stop(untilFinished);
    this.startReloaded(this.current);
  }

  private startReloaded(worker: Worker): void {
    worker.start().catch((error: unknown) => {
      if (this.isStopping || worker !== this.current) return;
      const text = `the worker waits for the next reload: ${describeThrown(error)}`;
      warnVisibly(this.logger, text, false);
    });
  }

  private adopt(worker: Worker): Worker {
    this.workers.add(worker);
    for (const event of this.forwarded) worker.on(event, (detail) => this.emit(event, detail));
    return worker.once("stopped", () => {
      this.workers.delete(worker);
      if (this.workers.size === 0) this.emit("stopped", {});
    });
  }

  /** Forwards an event once it has a listener, so unused events cost nothing. */
  private forward(event: EventName): void {
    if (this.forwarded.has(event) || event === "stopped") return;
    this.forwarded.add(event);
    for (const worker of this.workers) worker.on(event, (detail) => this.emit(event, detail));
  }
}

function runningWorkers(): ReloadingWorker[] {
  return [...reloadRegistry().workers] as ReloadingWorker[];
}

/** Keeps the definition if its name has several variants, which cannot be told apart. */
function successorOf(own: TaskDefinition, offered: readonly TaskDefinition[]): TaskDefinition {
  const [next = own, ...others] = offered.filter(({ name }) => name === own.name);
  const isVariant = (one: TaskDefinition) => one.name === own.name && one !== own && one !== next;
  const hasVariants = runningWorkers().some(({ tasks }) => tasks.some(isVariant));
  return others.length > 0 || hasVariants ? own : next;
}
