/** A shard process (process-role.ts): runs some shards and the gRPC connections dispatched to it. */
import { Socket } from "node:net";
import { present } from "../../common/base/assert.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { DataDirectory } from "../../engine/storage/store-directory.ts";
import type { Network } from "../cluster/network.ts";
import type { ReplicaHost } from "../cluster/placement/replica-host.ts";
import {
  IpcChannel,
  type IpcEndpoint,
  type MirroredState,
  type PrimaryApi,
  type ProcessParameters,
  type ShardProcessApi,
} from "../cluster/processes/channel.ts";
import { ProcessLink } from "../cluster/processes/link.ts";
import { pipeDescriptor } from "../cluster/processes/pipe.ts";
import type { LocalShard, ProcessRole } from "../cluster/processes/process-role.ts";
import { RelayedTransport } from "../cluster/processes/relayed-transport.ts";
import type { Config } from "../config/config.ts";
import { describeError, exitCodeOf, exitCodes } from "../config/exit-code.ts";
import type { ManagedNode, NodeEffects } from "../config/node-environment.ts";
import { openTelemetry, withTelemetry } from "../monitoring/telemetry.ts";
import { QueueNode } from "./node.ts";
import { createNodeEffects } from "./node-effects.ts";
import { createSystemHost } from "./system-host.ts";

/**
 * The entry point. The process exits on the primary's request, or immediately if the primary dies.
 */
export function runShardProcess(): void {
  if (process.send === undefined) {
    console.error('quorumq: only "quorumq serve" starts a shard process');
    process.exit(exitCodes.usage);
  }
  // Service managers may signal all processes at once. The primary shuts them down in order.
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => undefined);
  // The directory lock died with the primary. A normal exit would wait for the store's threads.
  const crash = () => process.kill(process.pid, "SIGKILL");
  if (!process.connected) crash();
  process.on("disconnect", crash);
  const shard = new ShardProcess(process as IpcEndpoint);
  process.on("uncaughtException", (error) => shard.fail(error));
}

class ShardProcess implements ShardProcessApi {
  private readonly channel: IpcChannel<PrimaryApi, ShardProcessApi>;
  private readonly steps = {
    listening: Promise.withResolvers<number>(),
    ports: Promise.withResolvers<readonly number[]>(),
    drained: Promise.withResolvers<void>(),
    mayClose: Promise.withResolvers<void>(),
  };
  private effects: NodeEffects | null = null;
  private node: ManagedNode | null = null;
  private started: Promise<void> = Promise.resolve();
  private joined: LocalShard | null = null;
  private parameters: ProcessParameters | null = null;
  /** Null on a standalone node. */
  private member: { readonly network: Network; readonly replicas: ReplicaHost } | null = null;
  private state: MirroredState | null = null;
  /** The last report, serialized. */
  private reported = "";
  private readonly sockets = new Set<Socket>();

  constructor(endpoint: IpcEndpoint) {
    this.channel = new IpcChannel<PrimaryApi, ShardProcessApi>(endpoint, this);
  }

  private get local(): LocalShard {
    return present(this.joined, "the primary sends requests only to a serving process");
  }

  async open(parameters: ProcessParameters): Promise<number> {
    const { config } = parameters;
    this.parameters = parameters;
    const plain = createNodeEffects(config);
    const effects = { ...plain, logger: plain.logger.child({ process: parameters.process }) };
    this.effects = effects;
    const telemetry = await openTelemetry(withoutMetricReports(config), effects);
    const role = this.createRole(parameters, effects);
    const tracer = telemetry?.tracer ?? null;
    const node = new QueueNode(config, { ...effects, tracer }, createSystemHost(), role);
    this.node = withTelemetry(node, telemetry);
    this.started = node.start().catch((error: unknown) => this.fail(error));
    return this.steps.listening.promise;
  }

  private createRole(parameters: ProcessParameters, effects: NodeEffects): ProcessRole {
    const { steps } = this;
    const link = new ProcessLink(effects, parameters.config, parameters.process, parameters.key);
    const directory: DataDirectory = { ...parameters.directory, release: () => Promise.resolve() };
    return {
      owners: parameters.owners,
      runs: (shard) => this.runs(shard),
      otherLed: () => this.state?.led.filter(({ shard }) => !this.runs(shard)) ?? [],
      transportOf: () =>
        new RelayedTransport(
          effects,
          new Socket({ fd: pipeDescriptor }),
          () => this.state?.contacts ?? new Map(),
        ),
      startNetwork: async (network, replicas) => {
        this.member = { network, replicas };
        network.map.onChange(() => this.report(network));
      },
      link,
      others: null,
      openDirectory: () => Promise.resolve(directory),
      join: async (local) => {
        this.joined = local;
        steps.listening.resolve(await link.listen());
        await link.connect(await steps.ports.promise);
      },
      leave: async () => {
        steps.drained.resolve();
        await steps.mayClose.promise;
        await link.stop();
      },
    };
  }

  private runs(shard: number): boolean {
    const { parameters, state } = this;
    return (
      (state ?? parameters)?.owners[shard] === parameters?.process && !state?.released.has(shard)
    );
  }

  async mirror(state: MirroredState): Promise<void> {
    const { network, replicas } = present(this.member, "only a cluster member has a table");
    const previous = this.state;
    this.state = state;
    network.cluster.mirror(state.file, state.table);
    network.map.refresh();
    if (!previous) await network.start().catch((error: unknown) => this.fail(error));
    if (String(state.owners) !== String(previous?.owners)) network.peers.setOwners(state.owners);
    for (const [shard, owner] of state.owners.entries()) {
      if (owner !== previous?.owners[shard] || previous.released.has(shard))
        void replicas.sync(shard);
    }
  }

  async sync(shard: number): Promise<void> {
    await this.member?.replicas.sync(shard);
  }

  private report(network: Network): void {
    const { table, version } = network.map;
    const led = network.led();
    const serialized = JSON.stringify([led, version]);
    if (serialized === this.reported) return;
    this.reported = serialized;
    const isNewer = version > (this.state?.table.version ?? 0);
    this.channel.notify("report", { led, table: isNewer ? table : null });
  }

  serve(ports: readonly number[]): Promise<void> {
    this.steps.ports.resolve(ports);
    return this.started;
  }

  readonly status: ShardProcessApi["status"] = () => {
    const status = this.local.status();
    // Without a replica it cannot serve. Its clients reconnect, and reach another process.
    if (status.shards.length === 0) for (const socket of this.sockets) socket.destroy();
    return status;
  };

  readonly connection: ShardProcessApi["connection"] = (_, socket) => {
    // The socket is missing if the client has disconnected in the meantime.
    if (socket === undefined) return;
    this.sockets.add(socket.once("close", () => this.sockets.delete(socket)));
    this.local.grpc.adopt(socket);
  };

  async metrics(): Promise<string> {
    return (await this.effects?.metrics.render()) ?? "";
  }

  async reload(): Promise<void> {
    await this.node?.reloadTokens().catch((error: unknown) => {
      throw new QueueError("invalid_argument", describeError(error).join("; "));
    });
  }

  drain(): Promise<void> {
    this.node?.stop().then(
      () => process.exit(exitCodes.ok),
      (error: unknown) => this.fail(error),
    );
    return this.steps.drained.promise;
  }

  close(): void {
    this.steps.mayClose.resolve();
  }

  /** Reports the error as the primary would, and exits. */
  fail(error: unknown): void {
    const exitCode = exitCodeOf(error);
    const lines = describeError(error);
    if (this.joined === null) for (const line of lines) console.error(`quorumq: ${line}`);
    else this.effects?.logger.error("exiting", { reason: lines.join("\n"), exitCode });
    process.exit(exitCode);
  }
}

/** Disables OTLP metric export, because the primary exports the metrics of all processes. */
function withoutMetricReports(config: Config): Config {
  return { ...config, otel: { ...config.otel, metricsSeconds: 0 } };
}
