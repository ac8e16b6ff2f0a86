/**
 * The primary process of a node that runs several processes (process-role.ts).
 *
 *   start: lock the directory → all open their shards → all connect → the primary listens
 *   stop:  all drain their clients → all close their shards → unlock the directory
 */

import type { Socket } from "node:net";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { mergeExpositions } from "../../../common/platform/merge-expositions.ts";
import type { MetricsRegistry } from "../../../common/platform/metrics.ts";
import type { DataDirectory } from "../../../engine/storage/store-directory.ts";
import type { Transport } from "../../../engine/transport/transport.ts";
import type { Config } from "../../config/config.ts";
import type { ManagedNode, NodeEffects } from "../../config/node-environment.ts";
import type { Network } from "../network.ts";
import { budgetOf, processCountOf } from "../node-budget.ts";
import type { LedShard } from "../placement/cluster-map.ts";
import type { ReplicaHost } from "../placement/replica-host.ts";
import { ProcessCoordinator } from "./coordinator.ts";
import { createLinkKey, type LinkKey, ProcessLink } from "./link.ts";
import type { ProcessRole, ShardProcesses, ShardStatus } from "./process-role.ts";
import { FrameSwitch, Relay } from "./relay.ts";
import { ShardChild } from "./shard-child.ts";

const statusEveryMs = 1_000;

/**
 * Gauges without a `shard` label that are summed over the processes. All others report the maximum,
 * because they describe the node or its worst process.
 */
const summedGauges: ReadonlySet<string> = new Set([
  "quorumq_grpc_streams",
  "quorumq_pool_budget_bytes",
  "quorumq_pool_bytes",
  "quorumq_tenant_pool_bytes",
  "quorumq_process_cpu_seconds",
  "quorumq_process_heap_bytes",
  "quorumq_process_resident_bytes",
  "quorumq_queues_left_out",
  "quorumq_waiting_claims",
]);

export class PrimaryProcess implements ProcessRole, ShardProcesses {
  readonly owners: number[];
  readonly link: ProcessLink;
  readonly others = this;
  private readonly children: ShardChild[] = [];
  /** Renders the metrics of all processes as those of one node. */
  readonly metrics: MetricsRegistry;
  private readonly config: Config;
  private readonly effects: NodeEffects;
  private readonly key: LinkKey;
  private readonly handovers: number;
  private ports: Promise<number[]> = Promise.resolve([]);
  private drained: Promise<unknown> | null = null;
  private timer: TimerHandle | null = null;
  private coordinator: ProcessCoordinator | null = null;
  private dispatched = 0;
  /** Processes that have been logged as unresponsive. */
  private readonly unresponsive = new Set<ShardChild>();

  constructor(config: Config, effects: NodeEffects) {
    this.config = config;
    this.effects = effects;
    this.handovers = budgetOf(config, effects.machine).handovers;
    this.key = createLinkKey(effects.random);
    this.link = new ProcessLink(effects, config, 0, this.key);
    const count = config.raft.enabled ? 1 : processCountOf(config);
    this.owners = Array.from({ length: config.storage.numShards }, (_, shard) => shard % count);
    this.metrics = Object.create(effects.metrics, { render: { value: () => this.render() } });
  }

  /** Wraps the primary's node so that reload and stop reach the shard processes too. */
  manage(node: ManagedNode): ManagedNode {
    return {
      start: () => node.start(),
      reloadTokens: async () => {
        await node.reloadTokens();
        await Promise.all(this.children.map(({ channel }) => channel.request("reload")));
      },
      stop: () => {
        this.drained = Promise.all(this.children.map(({ channel }) => channel.request("drain")));
        return node.stop();
      },
    };
  }

  async openDirectory(open: () => Promise<DataDirectory>): Promise<DataDirectory> {
    const { release, shards, ...directory } = await open();
    const { config, key, owners } = this;
    const shardsOf = (process: number) => shards.filter(({ shard }) => owners[shard] === process);
    for (let process = 1; process < processCountOf(config); process++) {
      const child: ShardChild = new ShardChild(process, this.effects.clock, {
        report: (report) => this.coordinator?.report(child, report),
      });
      this.children.push(child);
    }
    const opening = this.children.map(({ id: process, channel }) => {
      const own = { ...directory, shards: shardsOf(process) };
      return channel.request("open", { config, key, process, owners, directory: own });
    });
    this.ports = Promise.all(opening);
    return { ...directory, shards: shardsOf(0), release };
  }

  runs(shard: number): boolean {
    return this.owners[shard] === 0 && !this.coordinator?.released.has(shard);
  }

  otherLed(): readonly LedShard[] {
    return this.coordinator?.led() ?? [];
  }

  transportOf(create: () => Transport): Transport {
    const transport = create();
    const listen = transport.start.bind(transport);
    const relays = this.children.map(({ pipe }) => new Relay({ ...this.effects, transport }, pipe));
    transport.start = (own) =>
      listen(new FrameSwitch(own, relays, (shard) => this.owners[shard] ?? 0));
    return transport;
  }

  startNetwork(network: Network, replicas: ReplicaHost): Promise<void> {
    const { effects, children, owners, ports: ready } = this;
    this.coordinator = new ProcessCoordinator({
      ...effects,
      network,
      replicas,
      children,
      owners,
      ready,
    });
    return network.start();
  }

  async join(): Promise<void> {
    const ports = [await this.link.listen(), ...(await this.ports)];
    const serving = this.children.map(({ channel }) => channel.request("serve", ports));
    await Promise.all([this.link.connect(ports), ...serving, this.coordinator?.mirror()]);
    await this.refreshStatuses();
  }

  async leave(): Promise<void> {
    await this.drained;
    this.timer?.cancel();
    // For the final OTLP export.
    await this.refreshMetrics();
    await Promise.all([this.link.stop(), ...this.children.map((child) => child.close())]);
  }

  statuses(): readonly ShardStatus[] {
    return this.children.map(({ status, isUnresponsive }) => {
      // A process that has no replica does not make the node unready.
      const isSpare = !isUnresponsive && status.shards.length === 0;
      return isSpare ? { ...status, reason: "" } : status;
    });
  }

  get areAlive(): boolean {
    return !this.children.some(({ isUnresponsive }) => isUnresponsive);
  }

  dispatch(socket: Socket): boolean {
    const serving = this.children.filter(({ status }) => status.shards.length > 0);
    // The primary is last in the round robin, because it also serves HTTP.
    const child = serving[this.dispatched++ % (serving.length + 1)];
    return this.drained === null && child?.offer(socket, this.handovers) === true;
  }

  private refreshStatuses(): Promise<unknown> {
    this.timer = this.effects.timers.after(statusEveryMs, () => void this.refreshStatuses());
    this.coordinator?.tick();
    for (const child of this.children) this.logUnresponsive(child);
    return Promise.all(this.children.map((child) => child.refreshStatus()));
  }

  private logUnresponsive(child: ShardChild): void {
    const { logger } = this.effects;
    if (!child.isUnresponsive) {
      if (this.unresponsive.delete(child))
        logger.info("shard process is responding again", { process: child.id });
    } else if (!this.unresponsive.has(child)) {
      this.unresponsive.add(child);
      logger.warn(child.status.reason, { process: child.id });
    }
  }

  private async render(): Promise<string> {
    const [local] = await Promise.all([this.effects.metrics.render(), this.refreshMetrics()]);
    return mergeExpositions([local, ...this.children.map(({ metrics }) => metrics)], summedGauges);
  }

  /** Waits for the responses for at most `constants.nodeReportMs`. */
  private async refreshMetrics(): Promise<void> {
    let timer: TimerHandle | undefined;
    const timeout = new Promise<void>((resolve) => {
      timer = this.effects.timers.after(constants.nodeReportMs, resolve);
    });
    const reachable = this.children.filter(({ isReachable }) => isReachable);
    await Promise.race([Promise.all(reachable.map((child) => child.refreshMetrics())), timeout]);
    timer?.cancel();
  }
}
