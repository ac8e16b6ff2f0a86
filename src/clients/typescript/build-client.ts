/** Assembles a client from its namespaces, for every runtime. */

import type { Client, ClientLifecycle, ClientWorkerOptions, MultiClusterClient } from "./client.ts";
import { type ClusterSettings, readClientArguments } from "./client-options.ts";
import type { ClusterConnection } from "./connection.ts";
import type { LeaderElector, LeaderElectorOptions } from "./coordination/leader-elector.ts";
import type { Owner, OwnerOptions } from "./coordination/owner.ts";
import { checkListener } from "./emitter.ts";
import { clientClosed, invalidArgument } from "./errors.ts";
import { connectionEventNames } from "./events.ts";
import { Api, type OpenCalls } from "./http/api.ts";
import { HttpRequester } from "./http/request.ts";
import { silentLogger } from "./logger.ts";
import { extensionsOf } from "./middleware.ts";
import { ClusterRouter } from "./multi-cluster/http.ts";
import { MultiClusterProducer } from "./multi-cluster/producer.ts";
import { createBatchCalls } from "./namespaces/batches.ts";
import { createClusterCalls } from "./namespaces/cluster.ts";
import { createDefinitionCalls, createOrderCheck } from "./namespaces/definitions.ts";
import { createElectionAdmin } from "./namespaces/elections.ts";
import { createGroupAdmin } from "./namespaces/groups.ts";
import { createLimitCalls } from "./namespaces/limits.ts";
import { createQueueCalls } from "./namespaces/queues.ts";
import { createScheduleCalls } from "./namespaces/schedules.ts";
import { createTaskAccess } from "./namespaces/task-access.ts";
import { createTaskSearch } from "./namespaces/tasks.ts";
import { createWebhookCalls } from "./namespaces/webhooks.ts";
import { createWorkerCalls } from "./namespaces/workers.ts";
import { createWorkflowCalls } from "./namespaces/workflows.ts";
import { driverOf } from "./outbox/drivers.ts";
import { createOutbox } from "./outbox/outbox.ts";
import { createRelay } from "./outbox/relay.ts";
import { OutboxStore } from "./outbox/store.ts";
import { OutboxWriter } from "./outbox/writer.ts";
import type { TaskProducer } from "./producer/options.ts";
import { StreamProducer } from "./producer/stream-producer.ts";
import type { TaskStream, TaskStreamEvents } from "./producer/task-stream.ts";
import { createClientEffects } from "./system.ts";
import { createTaskCreation } from "./tasks/enqueue.ts";
import { checkTracingOptions } from "./tracing.ts";
import type { Worker } from "./worker/options.ts";

/** The parts of a client that differ between Node.js and other runtimes. */
export interface ClientRuntime {
  /**
   * Whether timers and requests end with the incoming request that started them, as in Cloudflare
   * Workers. Calls must then not rely on the background work of earlier ones.
   */
  readonly isShortLived: boolean;
  /** @throws QuorumQError invalid_argument */
  createGrpcFinder(settings: ClusterSettings, http: HttpRequester): ClusterConnection["findGrpc"];
  openStream(connection: ClusterConnection, events: TaskStreamEvents): TaskStream;
  createWorker(
    connections: readonly ClusterConnection[],
    client: Client | MultiClusterClient,
    options: ClientWorkerOptions,
  ): Worker;
  createLeaderElector(options: LeaderElectorOptions): LeaderElector;
  createOwner(options: OwnerOptions): Owner;
}

/** Takes the arguments of `createClient`. @throws QuorumQError invalid_argument */
export function buildClient(runtime: ClientRuntime, first: unknown, second: unknown) {
  const all = readClientArguments(first, second).map((settings) => connect(runtime, settings));
  const [only] = all as [ClusterConnection];
  return only.name === undefined ? singleClient(runtime, only) : multiClient(runtime, all);
}

function connect(runtime: ClientRuntime, settings: ClusterSettings): ClusterConnection {
  const { name, effects = createClientEffects(), logger = silentLogger, tracing } = settings;
  if (tracing !== undefined) checkTracingOptions(tracing);
  const http = new HttpRequester({ ...httpOptionsOf(runtime, settings), effects });
  const findGrpc = runtime.createGrpcFinder(settings, http);
  const extensions = extensionsOf(settings.middleware, settings.codec);
  return { name, settings, extensions, http, effects, logger, tracing, findGrpc };
}

function httpOptionsOf(runtime: ClientRuntime, settings: ClusterSettings) {
  const { urls: endpoints, token, tls, timeoutMs, effects, onMissingShards } = settings;
  const discover = settings.discover ?? !runtime.isShortLived;
  return { endpoints, token, tls, timeoutMs, effects, discover, onMissingShards };
}

function producerOf(runtime: ClientRuntime, connection: ClusterConnection): StreamProducer {
  const { effects, logger, tracing, settings } = connection;
  const deps = { effects, logger, tracing, timeoutMs: settings.timeoutMs };
  return new StreamProducer(deps, (events) => runtime.openStream(connection, events));
}

/** Everything of a client that `close` must end. */
class Resources {
  readonly calls: OpenCalls;
  private readonly runtime: ClientRuntime;
  private readonly createProducer: () => TaskProducer;
  private current: TaskProducer | null = null;
  private readonly running = new Set<{ stop(): Promise<unknown> }>();
  private closing: Promise<void> | null = null;

  constructor(runtime: ClientRuntime, calls: OpenCalls, createProducer: () => TaskProducer) {
    this.runtime = runtime;
    this.calls = calls;
    this.createProducer = createProducer;
  }

  /** @throws QuorumQError closed */
  readonly producer = (): TaskProducer => {
    if (this.calls.isClosed) throw clientClosed();
    if (this.current !== null) return this.current;
    const producer = this.createProducer();
    this.current = producer;
    // Only calls that are made together then share a producer.
    if (this.runtime.isShortLived) {
      queueMicrotask(() => {
        this.current = null;
        if (!this.calls.isClosed) void this.calls.run(() => producer.idle());
      });
    }
    return producer;
  };

  /** Creates a worker, which `close` will stop. @throws QuorumQError closed */
  private own<Part extends { stop(): Promise<unknown> }>(create: () => Part): Part {
    if (this.closing !== null) throw clientClosed();
    const part = create();
    this.running.add(part);
    return part;
  }

  /** Creates an elector, owner or relay, which is retained only while it runs. @throws QuorumQError closed */
  ownRestartable<Part extends Pick<Owner, "start" | "stop">>(create: () => Part): Part {
    if (this.closing !== null) throw clientClosed();
    const part = create();
    let starts = 0;
    const start = () => {
      starts++;
      this.running.add(part);
      return part.start();
    };
    const stop = async () => {
      const startsBefore = starts;
      await part.stop();
      if (starts === startsBefore) this.running.delete(part);
    };
    return { ...part, start, stop };
  }

  /** @param createWorker - need not register the worker */
  lifecycle<Self>(
    self: () => Self,
    createWorker: (options: ClientWorkerOptions) => Worker,
    closeOthers?: () => Promise<unknown>,
  ) {
    const close = () => {
      this.closing ??= this.closeAll(closeOthers);
      return this.closing;
    };
    const listen = (method: "on" | "once" | "off") =>
      ((event, listener) => {
        checkListener(connectionEventNames, event, listener);
        (this.current ?? this.producer())[method](event, listener);
        return self();
      }) as ClientLifecycle["on"];
    return {
      on: listen("on"),
      once: listen("once"),
      off: listen("off"),
      createWorker: (options: ClientWorkerOptions) => {
        const worker = this.own(() => createWorker(options));
        return worker.once("stopped", () => this.running.delete(worker));
      },
      close,
      [Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose")]: close,
    } as unknown as Pick<Self & ClientLifecycle, keyof ClientLifecycle>;
  }

  private async closeAll(closeOthers: (() => Promise<unknown>) | undefined): Promise<void> {
    // Handlers may use the client until they have finished.
    await Promise.all([...this.running].map((part) => part.stop()));
    const { current } = this;
    await this.calls.close();
    await Promise.all([current?.close(), closeOthers?.()]);
  }
}

/** A client's own connection settings take the place of these options of electors and owners. */
const connectionNames = ["endpoints", "token", "tls", "effects", "discover"];

function singleClient(runtime: ClientRuntime, connection: ClusterConnection): Client {
  const { extensions } = connection;
  const api = new Api(connection.http, extensions);
  const resources = new Resources(runtime, api.calls, () => producerOf(runtime, connection));
  const { calls, producer } = resources;
  const { effects, tracing } = connection;
  const owner = { tasks: createTaskAccess(api), calls, extensions, effects };
  const connected = <Options extends object>(options: Options) => {
    const misplaced = connectionNames.find((name) => name in Object(options));
    if (misplaced) throw invalidArgument(`${misplaced}: is an option of createClient`);
    const { timeoutMs: _, ...http } = httpOptionsOf(runtime, connection.settings);
    return { log: connection.settings.logger, ...options, ...http };
  };
  const enqueueDeps = { ...owner, producer, ensureOrdered: createOrderCheck(connection) };
  const creation = createTaskCreation(
    enqueueDeps,
    new OutboxWriter(owner, tracing, connection.http),
  );
  const client: Client = {
    tasks: { ...creation, ...owner.tasks, ...createTaskSearch(api) },
    queues: createQueueCalls(api),
    schedules: createScheduleCalls(api),
    workflows: createWorkflowCalls(api, owner),
    batches: createBatchCalls(api, enqueueDeps),
    limits: createLimitCalls(api),
    definitions: createDefinitionCalls(api),
    webhooks: createWebhookCalls(api),
    elections: {
      ...createElectionAdmin(api),
      createLeaderElector: (options) =>
        resources.ownRestartable(() => runtime.createLeaderElector(connected(options))),
    },
    groups: {
      ...createGroupAdmin(api),
      createOwner: (options) =>
        resources.ownRestartable(() => runtime.createOwner(connected(options))),
    },
    workers: createWorkerCalls(api),
    cluster: createClusterCalls(api),
    outbox: (db) =>
      createOutbox(new OutboxStore(driverOf(db, "outbox"), effects), (options) =>
        resources.ownRestartable(() =>
          createRelay(connection, (own) => producerOf(runtime, own), db, options),
        ),
      ),
    ...resources.lifecycle(
      (): Client => client,
      (options) => runtime.createWorker([connection], client, options),
    ),
  };
  return client;
}

function multiClient(runtime: ClientRuntime, all: readonly ClusterConnection[]) {
  const [{ effects, settings, extensions, tracing }] = all as [ClusterConnection];
  const byName = <Value>(create: (connection: ClusterConnection) => Value) =>
    new Map(all.map((one) => [one.name ?? "", create(one)]));
  const requesters = byName((one) => (retryMs?: number) => {
    const options = { ...httpOptionsOf(runtime, one.settings), effects };
    return retryMs === undefined ? one.http : new HttpRequester(options, retryMs);
  });
  const router = new ClusterRouter(requesters, effects, settings.timeoutMs, extensions);
  const resources = new Resources(runtime, router.calls, () => {
    const producers = byName((one) => producerOf(runtime, one));
    const isUp = settings.transport === "http" ? router.isUp.bind(router) : undefined;
    return new MultiClusterProducer(producers, { ...settings, effects, isUp });
  });
  const { calls, producer } = resources;
  const { tasks } = router;
  const clusters = byName((one) => singleClient(runtime, one));
  const owner = { tasks, effects, calls, extensions };
  const client: MultiClusterClient = {
    tasks: {
      ...createTaskCreation({ ...owner, producer }, new OutboxWriter(owner, tracing)),
      ...tasks,
    },
    workers: router.workers,
    clusters,
    ...resources.lifecycle(
      (): MultiClusterClient => client,
      (options) => runtime.createWorker(all, client, options),
      () => Promise.all([...clusters.values()].map((one) => one.close())),
    ),
  };
  return client;
}
