/**
 * The node of a test server: server/node/node.ts with a store in memory, the test's clock, and no log,
 * metrics or gRPC. The build makes this a bundle of its own, which knows nothing of the SDK.
 */
import type { Socket } from "node:net";
import type { Clock, Logger, Random, Timers } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import { systemTenant } from "../../common/base/webhooks.ts";
import type { MetricsRegistry } from "../../common/platform/metrics.ts";
import { createTimers } from "../../common/platform/system.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import { type Config, parseConfig } from "../../server/config/config.ts";
import type { ConfigFiles } from "../../server/config/sources.ts";
import {
  createHttpContext,
  type HttpDeps,
  type HttpOptions,
} from "../../server/edge/http/context.ts";
import { coreRoutes } from "../../server/edge/http/routes/index.ts";
import { createHttpServer, type HttpServer } from "../../server/edge/http/server.ts";
import { features } from "../../server/node/features.ts";
import { createHttpDeps, type HttpListeners, httpOptionsOf } from "../../server/node/http-edge.ts";
import { QueueNode } from "../../server/node/node.ts";
import { DirectApi, type DirectRequest, type DirectResponse } from "./direct-api.ts";
import { createVolatileEngine, VolatileFiles } from "./volatile-store.ts";

export interface TestNodeOptions {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  /** The port that the node advertises. */
  readonly port: number;
  /** In the format of the configuration file. */
  readonly settings: object | undefined;
}

const ignore = () => undefined;
const instrument = () => ({ add: ignore, set: ignore, observe: ignore });
const noMetrics: MetricsRegistry = {
  counter: instrument,
  gauge: instrument,
  histogram: instrument,
  gaugeFrom: ignore,
  counterFrom: ignore,
  histogramFrom: ignore,
  render: async () => "",
  totals: () => ({ count: 0, sum: 0 }),
  contentType: "text/plain",
};
const noLog: Logger = {
  debug: ignore,
  info: ignore,
  warn: ignore,
  error: ignore,
  child: () => noLog,
};

/** The HTTP API: direct for the SDK, and with Fastify once a connection arrives. */
class TestEdge implements HttpListeners {
  readonly direct: DirectApi;
  private readonly deps: HttpDeps;
  private readonly options: HttpOptions;
  private server: HttpServer | null = null;

  constructor(deps: HttpDeps, options: HttpOptions) {
    const noBackup = new QueueError("invalid_argument", "a test server has no files to back up");
    this.deps = { ...deps, openBackup: () => Promise.reject(noBackup) };
    this.options = options;
    const context = createHttpContext(this.deps, options, "{}");
    this.direct = new DirectApi(context, [coreRoutes, ...features]);
  }

  adopt(socket: Socket): Promise<void> {
    this.server ??= createHttpServer(this.deps, this.options, features);
    return this.server.adopt(socket);
  }

  readonly prepare = async () => undefined;
  readonly listen = async () => ({ http: "" });
  readonly drain = () => this.server?.drain();
  /** The test server owns the sockets, and closes them. */
  readonly close = async () => undefined;
}

export class TestNode {
  private readonly node: QueueNode;
  private edge: TestEdge | undefined;

  /** @throws ConfigError */
  constructor({ clock, timers, random, port, settings }: TestNodeOptions) {
    const configFiles: ConfigFiles = {
      read: () => JSON.stringify(settings),
      mode: () => 0o600,
      exists: () => false,
    };
    const argv = [`--http.port=${port}`, "--storage.path=/data", "--metrics.addr=off"];
    if (settings !== undefined) argv.push("--config=settings");
    const parsed = parseConfig({ argv, env: {}, files: configFiles }).config;
    // Workers renew their definitions in real time, which the test's clock would outrun.
    const definitions = { rollbackSeconds: 0 };
    const config: Config = { ...parsed, definitions, grpc: { ...parsed.grpc, addr: [] } };
    const files = new VolatileFiles();
    this.node = new QueueNode(
      config,
      { clock, timers, random, logger: noLog, metrics: noMetrics, configFiles },
      {
        files,
        engine: createVolatileEngine(files),
        createHttpEdge: (parts, node) => {
          // Event streams poll for changes, and must also do so while the clock is paused.
          const { live } = createHttpDeps({ ...parts, timers: createTimers() }, node);
          this.edge = new TestEdge({ ...createHttpDeps(parts, node), live }, httpOptionsOf(node));
          return this.edge;
        },
      },
    );
  }

  start(): Promise<void> {
    return this.node.start();
  }

  stop(): Promise<void> {
    return this.node.stop();
  }

  send(request: DirectRequest): Promise<DirectResponse> {
    return (this.edge as TestEdge).direct.send(request);
  }

  /** Serves a connection to the test server's port. */
  adopt(socket: Socket): Promise<void> {
    return (this.edge as TestEdge).adopt(socket);
  }

  private get shard(): Shard {
    return this.node.localShards[0] as Shard;
  }

  /** The ms until a delay, lease, schedule or any other period ends; Infinity if there is none. */
  get dueInMs(): number {
    return this.shard.nextJobMs - this.shard.now();
  }

  get isReady(): boolean {
    return this.shard.leads;
  }

  /** The number of tasks that are ready, delayed or waiting, by default in all queues. */
  countQueued(names?: ReadonlySet<string>): number {
    const queues = [...this.shard.queues()].filter(({ name }) => names?.has(name) ?? true);
    return queues.reduce((sum, one) => sum + one.readyTotal + one.delayed + one.waiting, 0);
  }

  /** Whether a webhook waits for the response of its receiver. */
  get isCallingWebhook(): boolean {
    const queues = this.shard.tenant(systemTenant)?.queues.values() ?? [];
    return [...queues].some((queue) => queue.leased > 0);
  }
}
