/**
 * A node's connection to its cluster: the transport, peer RPC, and the services for membership and
 * placement. Nodes with `raft.*` and with `hashRouting.*` settings differ only in how they join.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import type { NodeLevels } from "../../common/base/feature-level.ts";
import type { FeatureLevelSource } from "../../engine/shard/feature-level-manager.ts";
import { PeerLink } from "../../engine/shard/replication/peer-link.ts";
import type { Shard, ShardListener } from "../../engine/shard/shard-port.ts";
import { writeClusterFile } from "../../engine/storage/cluster-file.ts";
import type { Files } from "../../engine/storage/files.ts";
import type { Transport } from "../../engine/transport/transport.ts";
import { ConfigError } from "../config/config.ts";
import type { ShardRouter } from "../router/shard-router.ts";
import type { ClusterView } from "../router/shard-routes.ts";
import { type ClusterDeps, ClusterMembership, type ClusterOptions } from "./cluster.ts";
import { memberLevels } from "./feature-levels.ts";
import { startLeaderBalance } from "./leader-balance.ts";
import { type Eligibility, eligibilities } from "./leader-eligibility.ts";
import {
  EligibilityManager,
  type LeadershipTransfer,
  startLeadershipTransfer,
} from "./leadership-transfer.ts";
import { MemberService } from "./member-service.ts";
import { coarseBytes, type LedShard, type PlacementStore } from "./placement/cluster-map.ts";
import { PlacementController } from "./placement/controller.ts";
import { MarginMonitor } from "./placement/margin-monitor.ts";
import { type PeerMap, readTableFile, writeTableFile } from "./placement/peer-map.ts";
import { Reconciler } from "./placement/reconciler.ts";
import type { ReplicaHost } from "./placement/replica-host.ts";
import type { ProcessLink } from "./processes/link.ts";
import { ProcessPeers } from "./processes/peers.ts";
import { StartupCheck } from "./recovery/startup-check.ts";
import { recordDamage, removedReason, startRejoin } from "./rejoin.ts";
import { ShardLeaders } from "./shard-leaders.ts";
import type { SplitBrainGuard } from "./split-brain.ts";

const transferPollMs = 5;

/** One of several processes of a node (processes/coordinator.ts). */
export interface NetworkProcess {
  readonly link: ProcessLink;
  /** Returns the shards that the node's other processes lead. */
  otherLed(): readonly LedShard[];
  /** Returns this process's transport. @param create - creates the node's; only the primary calls it */
  transportOf(create: () => Transport): Transport;
}

export interface NetworkDeps
  extends Pick<Effects, "clock" | "timers" | "random" | "logger">,
    Pick<ClusterDeps, "adoptShardCount"> {
  readonly transport: Transport;
  /** Absent if the node has one process. */
  readonly process?: NetworkProcess | undefined;
  readonly files: Files;
  readonly replicas: ReplicaHost;
  /** The usable replicas by shard; see `ReplicaHostDeps.shards`. */
  readonly shards: readonly (Shard | null)[];
  /** Returns the table in shard 0. It is first called after `start`. */
  readonly store: () => PlacementStore;
  readonly isDiskFull: () => boolean;
  /** Returns the free space above the disk's reserve. If absent, it is not announced. */
  readonly spareBytes?: () => number;
  readonly fatal: (error: unknown) => void;
}

export interface NetworkOptions extends Omit<ClusterOptions, "storedTable"> {
  readonly levels: NodeLevels;
  /** The data directory. */
  readonly root: string;
  readonly zone: string;
  /** See `ClusterView.forward`. */
  readonly forward: boolean;
  readonly autoJoin: boolean;
  /** See `PlacementControllerDeps`. */
  readonly repairMs: number;
  readonly concurrentMoves: number;
}

export class Network {
  readonly transport: Transport;
  /** The link between replicas. */
  readonly link: PeerLink;
  readonly cluster: ClusterMembership;
  readonly splitBrain: SplitBrainGuard;
  readonly startupCheck: StartupCheck;
  readonly map: PeerMap;
  readonly store: PlacementStore;
  readonly peers: ProcessPeers;
  readonly view: ClusterView;
  readonly levels: FeatureLevelSource;
  readonly members: MemberService;
  readonly margins: MarginMonitor;
  private readonly deps: NetworkDeps;
  private readonly options: NetworkOptions;
  private readonly leaders: ShardLeaders;
  private readonly eligibility: EligibilityManager;
  private readonly jobs: { stop(): void }[] = [];
  private reconciler: Reconciler | null = null;
  private balance: { stop(): void } | null = null;
  private transfer: LeadershipTransfer | null = null;

  /** @throws StorageError if the file with the placement table cannot be read */
  constructor(deps: NetworkDeps, options: NetworkOptions) {
    const { transport, shards, files } = deps;
    const { root, zone } = options;
    this.deps = deps;
    this.options = options;
    this.transport = transport;
    this.link = new PeerLink(deps);
    const self = options.self.storeId;
    const peers =
      deps.process?.link.createPeers(self, transport) ??
      new ProcessPeers({ ...deps, self, siblings: null });
    this.peers = peers;
    const { isPrimary } = this;
    const cluster = new ClusterMembership(
      {
        ...deps,
        link: this.link,
        routers: peers,
        save: (file) => isPrimary && writeClusterFile(files, root, file),
        saveTable: (table) => isPrimary && writeTableFile(files, root, table),
        status: () => ({
          zone,
          isDiskFull: deps.isDiskFull(),
          spareBytes: deps.spareBytes && coarseBytes(deps.spareBytes(), Math.floor),
          led: [...this.led(), ...(deps.process?.otherLed() ?? [])],
        }),
        onJoined: () => void this.openReplicas().catch(deps.fatal),
        onTick: () => this.tick(),
      },
      { ...options, storedTable: isPrimary ? readTableFile(files, root, deps.logger) : null },
    );
    this.cluster = cluster;
    this.splitBrain = cluster.splitBrain;
    this.startupCheck = new StartupCheck({ ...deps, cluster }, isPrimary && !options.stored);
    this.map = cluster.map;
    this.levels = memberLevels(cluster, options.levels);
    this.store = {
      read: () => deps.store().read(),
      write: (table, storedVersion) => deps.store().write(table, storedVersion),
    };
    const leaders = new ShardLeaders({
      shards,
      map: this.map,
      connected: cluster.connected,
      self: options.self,
    });
    this.leaders = leaders;
    this.map.onChange(() => this.updateRoutes());
    this.view = peers.viewOf(leaders, options.forward);
    this.members = new MemberService({
      ...deps,
      cluster,
      leaders,
      view: this.view,
      store: this.store,
      measure: () => this.margins.measure(),
    });
    this.margins = new MarginMonitor({ ...deps, cluster, peers });
    this.eligibility = new EligibilityManager({ ...deps, cluster });
  }

  private get isPrimary(): boolean {
    return !this.deps.process?.link.process;
  }

  /** Returns why this node must not serve; "" if it may. */
  suspension(): string {
    return this.splitBrain.suspension() || this.startupCheck.suspension();
  }

  /** Returns the cluster id for clients; "" until the node has joined, and while it is a stray. */
  clusterId(): string {
    return this.cluster.isStray ? "" : this.cluster.clusterId;
  }

  /** Subscribes to peers connecting and disconnecting. Returns a function that unsubscribes. */
  onPeers(listener: () => void): () => void {
    return this.cluster.onPeers(listener);
  }

  /** Returns the shard listener that notifies the router and the cluster. */
  listener(router: ShardRouter): Required<Omit<ShardListener, "shares">> & ShardListener {
    return {
      ...(this.options.hash && { shares: router.shares }),
      beforeEntry: router.beforeEntry,
      openTicket: router.openTicket,
      inSlices: (tenant, steps) => router.inSlices(tenant, steps),
      ready: (shard, queues) => router.ready(shard, queues),
      leaseCanceled: (...notice) => router.leaseCanceled(...notice),
      finished: (runKeys) => router.finished(runKeys),
      changed: (shard, topics) => router.changed(shard, topics),
      leadership: (shard) => {
        router.leadership(shard);
        this.updateRoutes();
        this.map.refresh();
      },
      members: () => {
        this.cluster.membersChanged();
        this.map.refresh();
      },
    };
  }

  /**
   * Opens the replicas if the node has joined a cluster, then listens and dials.
   * @throws if the address cannot be bound; ConfigError; StorageError
   */
  async start(): Promise<void> {
    const { cluster, map, store, deps, options } = this;
    const { shards, logger } = deps;
    if (cluster.clusterId !== "") {
      if (this.isPrimary && options.bootstrap && options.peers.length > 0) {
        logger.info("raft.bootstrap is ignored: this node belongs to a cluster already");
      }
      await this.openReplicas();
    }
    await this.transport.start(this.link);
    cluster.run();
    this.startupCheck.start();
    const onReached = () => map.refresh();
    this.reconciler = new Reconciler({ ...deps, map, store, peers: cluster, onReached });
    const leaderTerm = () => {
      const [first] = shards;
      return first?.leads ? first.group.term : null;
    };
    const { repairMs, concurrentMoves, rejoin, hash } = options;
    const measure = () => this.margins.measure();
    const controller = { ...deps, map, store, leaderTerm, measure, repairMs, concurrentMoves };
    this.jobs.push(this.reconciler, new PlacementController(controller));
    const { calls } = this.view;
    if (this.isPrimary && (rejoin || hash))
      this.jobs.push(startRejoin({ ...deps, cluster, calls, rejoin }));
    this.balance = startLeaderBalance({ ...deps, cluster, map });
  }

  private updateRoutes(): void {
    if (this.leaders.update()) this.peers.notify();
  }

  private async openReplicas(): Promise<void> {
    const { replicas } = this.deps;
    this.map.update(true);
    replicas.follow(this.map);
    await replicas.open((shard) => this.cluster.startOf(shard));
    this.cluster.membersChanged();
  }

  /** Returns the shards that this process leads. */
  led(): LedShard[] {
    return this.deps.shards.flatMap((own, shard) => {
      const replica = own?.leads && this.deps.replicas.replicaOf(shard);
      if (!own || !replica) return [];
      const { term, members } = own.group;
      const { transfer, refusals, ownError } = replica.snapshotStatus();
      const waiting = this.reconciler?.obstaclesOf(own);
      return {
        shard,
        term,
        incarnation: replica.incarnation || undefined,
        reachedVersion: this.reconciler?.reachedVersion(shard) ?? 0,
        bytes: coarseBytes(replica.storeBytes(), Math.ceil),
        transfer,
        refusals: [...refusals, ...(waiting?.refusals ?? [])].filter((refusal) =>
          members.some(({ storeId }) => storeId === refusal.storeId),
        ),
        obstacle: ownError ? `the leader cannot send a snapshot (${ownError})` : waiting?.obstacle,
      };
    });
  }

  private tick(): void {
    const { cluster, map, deps, options } = this;
    map.update(false);
    if (deps.shards[0]?.leads) this.members.updateStaleNode();
    // A node that is removed while it runs has been connected, and waits to be stopped.
    const mayRenew = options.autoJoin && cluster.clusterId !== "";
    if (mayRenew && cluster.isRemoved && this.transport.peers().length === 0) {
      recordDamage(deps.files, options.root, removedReason);
      deps.fatal(
        new ConfigError([`raft.autoJoin: ${removedReason}; it will join again at its next start`]),
      );
    }
  }

  /**
   * Sets this node's leader eligibility. While it is not eligible, it transfers leadership away.
   * @returns whether another node could take over
   */
  setEligibility(eligibility: Eligibility): boolean {
    return this.eligibility.setEligibility(eligibility);
  }

  /**
   * Transfers leadership of all shards away before a shutdown. Resolves when no transferable shard
   * is left, or after a timeout. Shards that this node wins again are transferred until `stop`.
   */
  async transferLeadership(): Promise<void> {
    const { cluster, deps } = this;
    const { clock, timers } = deps;
    this.margins.stop();
    this.balance?.stop();
    this.eligibility.stop();
    cluster.setEligibility(eligibilities.stopping);
    this.transfer ??= startLeadershipTransfer({ ...deps, cluster, eligibleOnly: false });
    const until = clock.monotonicMs() + constants.leaderTransferMs;
    while (this.transfer.isInProgress && clock.monotonicMs() < until) {
      await new Promise<void>((resolve) => timers.after(transferPollMs, resolve));
    }
  }

  async stop(): Promise<void> {
    const { jobs, balance, eligibility, transfer, cluster, view } = this;
    this.margins.stop();
    for (const job of [...jobs, balance, eligibility, transfer, cluster, view.calls]) job?.stop();
    await this.transport.close();
  }
}
