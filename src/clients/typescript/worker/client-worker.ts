/** `client.createWorker`: checks the options, and connects the definitions to a worker. */

import { checkList, checkOptions, namesOf } from "../check-options.ts";
import type {
  Client,
  ClientWorkerOptions,
  MultiClusterClient,
  UntypedWorkerOptions,
} from "../client.ts";
import type { ClusterConnection } from "../connection.ts";
import { invalidArgument, type QuorumQError } from "../errors.ts";
import type { ConnectOptions } from "../grpc/connect.ts";
import { warnVisibly } from "../logger.ts";
import { MultiClusterWorker } from "../multi-cluster/worker.ts";
import type { ClientEffects } from "../system.ts";
import { isTaskDefinition, type SandboxOptions, type TaskDefinition } from "../tasks/definition.ts";
import { ClientTracer } from "../tracing.ts";
import { checkedWorker } from "./checked-worker.ts";
import { Connector } from "./connector.ts";
import { DeferredTransport } from "./deferred-transport.ts";
import { hasDependencies, runDefinition } from "./definition-handler.ts";
import { extendContext, type OpenContext, readResults } from "./handler-context.ts";
import { HttpTransport } from "./http-transport.ts";
import {
  type ProcessWorker,
  type Worker,
  type WorkerOptions,
  workerOptionNames,
} from "./options.ts";
import { checkGrpcQueues } from "./permissions.ts";
import { Publisher } from "./publisher.ts";
import { ReloadingWorker } from "./reloading-worker.ts";
import { sandboxMark } from "./sandbox/messages.ts";
import { StreamWorker } from "./stream-worker.ts";
import type {
  ClaimSettings,
  TransportEvents,
  WorkerConnection,
  WorkerTransport,
} from "./transport.ts";
import { payloadValueOf, type TaskHandler } from "./worker-task.ts";

/** The sandboxes of one definition. See sandbox/pool.ts. */
export interface Sandboxes {
  prepare(): Promise<void>;
  run(context: OpenContext, hidesValues: boolean): Promise<unknown>;
  close(): void;
}

/** The parts of a worker that need Node.js. */
export interface WorkerPlatform {
  openGrpcTransport(
    connect: ConnectOptions,
    settings: ClaimSettings,
    events: TransportEvents,
  ): WorkerTransport;
  /** @throws QuorumQError invalid_argument if the runtime has no sandboxes */
  createSandboxes(name: string, options: SandboxOptions, effects: ClientEffects): Sandboxes;
  watchProcessExit?(
    worker: ProcessWorker,
    clusters: readonly ClusterConnection[],
    options: WorkerOptions,
  ): void;
}

const optionNames = namesOf<UntypedWorkerOptions>()(["tasks", "outbox", ...workerOptionNames]);

/** @throws QuorumQError invalid_argument */
export function createClientWorker(
  platform: WorkerPlatform,
  clusters: readonly ClusterConnection[],
  client: Client | MultiClusterClient,
  given: ClientWorkerOptions,
): Worker {
  const create = (options: ClientWorkerOptions) => buildWorker(platform, clusters, client, options);
  const { outbox, onError } = checkOptions(given, optionNames);
  if (outbox && "clusters" in client)
    throw invalidArgument("outbox: needs one cluster; use the relay of one of client.clusters");
  const options = { onError: onError && ((error: QuorumQError) => onError(error, undefined)) };
  const relay = outbox && (client as Client).outbox(outbox).createRelay(options);
  return checkedWorker(new ReloadingWorker(clusters, given, create), relay);
}

function buildWorker(
  platform: WorkerPlatform,
  clusters: readonly ClusterConnection[],
  client: Client | MultiClusterClient,
  given: ClientWorkerOptions,
): Worker {
  if (Symbol.for(sandboxMark) in globalThis) {
    const advice = "export the definition from a module that does not create a worker";
    throw invalidArgument(`createWorker: called in a sandbox; ${advice}`);
  }
  const { tasks, queues, handler, outbox: _, ...settings } = checkOptions(given, optionNames);
  checkTaskSource({ tasks, queues, handler });
  const { effects, extensions } = clusters[0] as ClusterConnection;
  const dispatcher = new Dispatcher(tasks ?? [], extensions.hidesValues, (name, sandbox) => {
    return platform.createSandboxes(name, sandbox, effects);
  });
  const handlers = clusters.map(({ name = "" }): TaskHandler => {
    const own = "clusters" in client ? (client.clusters.get(name) as Client) : client;
    if (handler) return (task, context) => handler(task, extendContext(context, task, own));
    return (task, context) => dispatcher.run(extendContext(context, task, own));
  });
  // A schedule in every cluster would run once in each.
  const unscheduled = tasks?.map((task) => ({ ...task, schedules: {} })) ?? [];
  const publishers = tasks
    ? clusters.map((one, i) => new Publisher(one, i === 0 ? tasks : unscheduled))
    : [];
  const connections = clusters.map((one, i) =>
    connectionOf(platform, one, dispatcher, publishers[i], settings.prefetch),
  );
  const options = {
    ...settings,
    queues: tasks?.map(({ name }) => name) ?? queues,
    handler: handlers[0] as TaskHandler,
  };
  const worker: ProcessWorker =
    "clusters" in client
      ? new MultiClusterWorker(connections, options, handlers)
      : new StreamWorker(connections[0] as WorkerConnection, options);
  worker.once("stopped", () => {
    dispatcher.close();
    for (const publisher of publishers) publisher.stop();
  });
  platform.watchProcessExit?.(worker, clusters, options);
  return worker;
}

function checkTaskSource(options: Record<"tasks" | "queues" | "handler", unknown>): void {
  const { tasks, queues, handler } = options;
  if (tasks === undefined) {
    if (handler === undefined) throw invalidArgument("tasks: missing; pass the task definitions");
    if (typeof handler !== "function") throw invalidArgument("handler: must be a function");
    if (queues !== undefined) checkList("queues", queues);
    return;
  }
  if (handler !== undefined || queues !== undefined) {
    throw invalidArgument("tasks: cannot be combined with queues or handler");
  }
  checkList("tasks", tasks);
  const definitions = tasks as readonly unknown[];
  if (definitions.length === 0) throw invalidArgument("tasks: must not be empty");
  const names = new Set<string>();
  for (const [i, definition] of definitions.entries()) {
    if (!isTaskDefinition(definition)) {
      throw invalidArgument(`tasks[${i}]: must be a definition from defineTask`);
    }
    const { name } = definition;
    if (!definition.handler) throw invalidArgument(`tasks[${i}]: ${name} has no handler`);
    if (names.has(name)) throw invalidArgument(`tasks[${i}]: ${name} is defined twice`);
    names.add(name);
  }
}

function connectionOf(
  platform: WorkerPlatform,
  cluster: ClusterConnection,
  dispatcher: Dispatcher,
  publisher: Publisher | undefined,
  prefetch = 0,
): WorkerConnection {
  const { effects, logger, tracing, http } = cluster;
  return {
    extensions: cluster.extensions,
    isTyped: publisher !== undefined,
    http,
    effects,
    logger,
    tracer: tracing === undefined ? null : new ClientTracer(tracing),
    open: (settings, events) =>
      new DeferredTransport(new Connector(cluster, events), async () => {
        await dispatcher.prepare();
        const grpc = await cluster.findGrpc();
        if (grpc !== null) await checkGrpcQueues(cluster, settings.queues);
        await publisher?.start();
        if (grpc !== null)
          return platform.openGrpcTransport({ ...grpc, effects }, settings, events);
        if (cluster.settings.transport !== "http") warnOfFallback(cluster, prefetch);
        return new HttpTransport(cluster, settings, events);
      }),
  };
}

function warnOfFallback({ logger }: ClusterConnection, prefetch: number): void {
  const text = "gRPC is not available, so the worker uses HTTP until it stops";
  if (prefetch === 0) logger.warn({}, text);
  else warnVisibly(logger, `${text}, and prefetch has no effect`, false);
}

interface Route {
  readonly definition: TaskDefinition;
  readonly hasResults: boolean;
  readonly hidesValues: boolean;
  readonly sandboxes: Sandboxes | undefined;
}

/** Runs each task with the definition of its queue. */
class Dispatcher {
  private readonly routes = new Map<string, Route>();
  private preparing: Promise<unknown> | null = null;

  constructor(
    definitions: readonly TaskDefinition[],
    hidesValues: boolean,
    createSandboxes: (name: string, options: SandboxOptions) => Sandboxes,
  ) {
    for (const definition of definitions) {
      const { name, sandbox } = definition;
      const sandboxes = sandbox && createSandboxes(name, sandbox);
      this.routes.set(name, {
        definition,
        hasResults: hasDependencies(definition),
        hidesValues,
        sandboxes,
      });
    }
  }

  /** Loads the modules of the sandboxes. @throws QuorumQError invalid_argument */
  prepare(): Promise<unknown> {
    const routes = [...this.routes.values()];
    this.preparing ??= Promise.all(routes.map(({ sandboxes }) => sandboxes?.prepare())).catch(
      (error: unknown) => {
        this.preparing = null;
        throw error;
      },
    );
    return this.preparing;
  }

  run(context: OpenContext): unknown {
    const route = this.routes.get(context.task.queue);
    if (route === undefined) throw new Error(`no definition has the name ${context.task.queue}`);
    if (!route.hasResults) return runRoute(route, context);
    return readResults(route.definition, context).then((results) => {
      context.results = results;
      return runRoute(route, context);
    });
  }

  close(): void {
    for (const { sandboxes } of this.routes.values()) sandboxes?.close();
  }
}

function runRoute({ definition, hidesValues, sandboxes }: Route, context: OpenContext): unknown {
  if (sandboxes !== undefined) return sandboxes.run(context, hidesValues);
  return runDefinition(definition, payloadValueOf(context.task.payload), context, hidesValues);
}
