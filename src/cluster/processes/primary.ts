/**
 * The primary process of a node that runs several processes (process-role.ts).
 *
 *   start: lock the directory → all open their shards → all connect → the primary listens
 *   stop:  all drain their clients → all close their shards → unlock the directory
 */

import type { Socket } from "node:net";
import { constants } from "../../base/constants/index.ts";
import type { TimerHandle } from "../../base/effects.ts";
import type { Config } from "../../config/config.ts";
import type { ManagedNode, NodeEffects } from "../../config/node-environment.ts";
import { mergeExpositions } from "../../platform/merge-expositions.ts";
import type { MetricsRegistry } from "../../platform/metrics.ts";
import type { QueueWork } from "../../router/admin/samples.ts";
import type { LeaseCancellation } from "../../router/router.ts";
import type { DataDirectory } from "../../storage/store-directory.ts";
import { budgetOf } from "../node-budget.ts";
import { createLinkKey, type LinkKey, ProcessLink } from "./link.ts";
import {
  type LocalShard,
  type ProcessRole,
  processCountOf,
  type ShardProcesses,
  type ShardStatus,
  standaloneOwners,
} from "./process-role.ts";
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
  readonly owners: readonly number[];
  readonly link: ProcessLink;
  readonly others = this;
  private readonly children: ShardChild[] = [];
  /** Renders the metrics of all processes as those of one node. */
  readonly metrics: MetricsRegistry;
  private readonly config: Config;
  private readonly effects: NodeEffects;
  private readonly key: LinkKey;
  private readonly handovers: number;
  private local: LocalShard | null = null;
  private ports: Promise<number[]> = Promise.resolve([]);
  private drained: Promise<unknown> | null = null;
  private timer: TimerHandle | null = null;
  private dispatched = 0;
  /** Processes that have been logged as unresponsive. */
  private readonly unresponsive = new Set<ShardChild>();

  constructor(config: Config, effects: NodeEffects) {
    this.config = config;
    this.effects = effects;
    this.handovers = budgetOf(config, effects.machine).handovers;
    this.key = createLinkKey(effects.random);
    this.link = new ProcessLink(effects, config, 0, this.key);
    this.owners = standaloneOwners(config.storage.numShards, processCountOf(config));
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
        canceled: (notice) => this.broadcastCancel(notice, child),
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

  async join(local: LocalShard): Promise<void> {
    this.local = local;
    local.router.onCancel((notice) => this.broadcastCancel(notice, null));
    const ports = [await this.link.listen(), ...(await this.ports)];
    const serving = this.children.map(({ channel }) => channel.request("serve", ports));
    await Promise.all([this.link.connect(ports), ...serving]);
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
    return this.children.map(({ status }) => status);
  }

  get areAlive(): boolean {
    return !this.children.some(({ isUnresponsive }) => isUnresponsive);
  }

  async work(): Promise<readonly QueueWork[]> {
    return (await this.requestAll(({ channel }) => channel.request("work"))).flat();
  }

  dispatch(socket: Socket): boolean {
    // The primary is last in the round robin, because it also serves HTTP.
    const child = this.children[this.dispatched++ % (this.children.length + 1)];
    return this.drained === null && child?.offer(socket, this.handovers) === true;
  }

  private refreshStatuses(): Promise<unknown> {
    this.timer = this.effects.timers.after(statusEveryMs, () => void this.refreshStatuses());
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

  /**
   * Broadcasts a cancellation, because the worker may be connected to any process.
   * @param from - the originating process; null for the primary
   */
  private broadcastCancel(notice: LeaseCancellation, from: ShardChild | null): void {
    if (from !== null) this.local?.grpc.notifyCancel(notice);
    for (const child of this.children) {
      if (child !== from && child.isReachable) child.channel.notify("canceled", notice);
    }
  }

  private async render(): Promise<string> {
    const [local] = await Promise.all([this.effects.metrics.render(), this.refreshMetrics()]);
    return mergeExpositions([local, ...this.children.map(({ metrics }) => metrics)], summedGauges);
  }

  private refreshMetrics(): Promise<unknown> {
    return this.requestAll((child) => child.refreshMetrics());
  }

  /** Returns the responses that arrive within `constants.nodeReportMs`, in process order. */
  private async requestAll<T>(request: (child: ShardChild) => Promise<T>): Promise<T[]> {
    let timer: TimerHandle | undefined;
    const timeout = new Promise<null>((resolve) => {
      timer = this.effects.timers.after(constants.nodeReportMs, () => resolve(null));
    });
    const reachable = this.children.filter(({ isReachable }) => isReachable);
    const responses = await Promise.all(
      reachable.map((child) => Promise.race([request(child), timeout])),
    );
    timer?.cancel();
    return responses.filter((response) => response !== null);
  }
}
