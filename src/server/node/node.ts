/**
 * Wires one node from its configuration and effects: store → shards → router → edges. With
 * several processes (server/cluster/processes/process-role.ts), each process wires its own part.
 *
 * Start: open the directory and the stores, replay, elect, listen. Stop: reject new work, respond
 * to waiting callers, close the edges, close the shards with a final checkpoint, release the
 * directory.
 */

import { assert, present } from "../../common/base/assert.ts";
import type { Calendar } from "../../common/base/calendar.ts";
import type { NodeBudget } from "../../common/base/constants/budget.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import { localLevels } from "../../common/base/feature-level.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import { openMemoryProbe } from "../../common/platform/memory.ts";
import { createOutbound } from "../../common/platform/outbound.ts";
import type { ProcessMetrics } from "../../common/platform/process-metrics.ts";
import { cpuMs } from "../../common/platform/system.ts";
import { createWebhookUrlCheck } from "../../common/platform/webhook-addresses.ts";
import { bootstrapLogStart } from "../../engine/shard/recovery.ts";
import type { Replica } from "../../engine/shard/replication/replica.ts";
import { SnapshotPacer } from "../../engine/shard/replication/snapshot-sender.ts";
import { Ticker } from "../../engine/shard/replication/ticker.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import { generationPath, readCurrent } from "../../engine/storage/current-file.ts";
import type { StorageEngine } from "../../engine/storage/engine.ts";
import type { Files } from "../../engine/storage/files.ts";
import { type FreeSpace, sampleFreeSpace } from "../../engine/storage/free-space.ts";
import { StorageError } from "../../engine/storage/kv.ts";
import { Scrub } from "../../engine/storage/scrub.ts";
import {
  type DataDirectory,
  openDataDirectory,
  replicaDirectories,
  shardPath,
} from "../../engine/storage/store-directory.ts";
import type { PeerState } from "../../engine/transport/transport.ts";
import { Authenticator } from "../auth/authenticator.ts";
import { createNetwork } from "../cluster/create-network.ts";
import { standaloneLevels } from "../cluster/feature-levels.ts";
import { expectedIdentityOf, nodeIdOf, shardCountOf } from "../cluster/hash-layout.ts";
import { LeaderHealth } from "../cluster/leader-health.ts";
import type { Network } from "../cluster/network.ts";
import { budgetOf, processCountOf } from "../cluster/node-budget.ts";
import { describeNode } from "../cluster/node-description.ts";
import { nodeInfoOf } from "../cluster/node-info.ts";
import { PeerClocks, replyWithClock } from "../cluster/peer-clocks.ts";
import { marginProblems } from "../cluster/placement/margin-texts.ts";
import { ReplicaHost } from "../cluster/placement/replica-host.ts";
import { holdersOf } from "../cluster/placement/table.ts";
import type { ProcessRole, ShardStatus } from "../cluster/processes/process-role.ts";
import { moveDamagedStoreAside, recordDamage } from "../cluster/rejoin.ts";
import { type Config, ConfigError } from "../config/config.ts";
import type { ManagedNode, NodeEffects } from "../config/node-environment.ts";
import { addressRulesOf, isLoopbackOnly } from "../config/rules.ts";
import { loadCredentials } from "../config/tokens.ts";
import type { GrpcServer, GrpcServerOptions } from "../edge/grpc/server.ts";
import type { FeatureContext } from "../features/feature.ts";
import {
  checkConnections,
  registerBudgetMetrics,
  summarizeBudget,
} from "../monitoring/budget-metrics.ts";
import { startDiskMonitor } from "../monitoring/disk-monitor.ts";
import type { HealthMonitor } from "../monitoring/health-monitor.ts";
import { findExpiringCertificate, mergeWarnings } from "../monitoring/health-warnings.ts";
import { MemoryMonitor } from "../monitoring/memory-monitor.ts";
import {
  createRouterMetrics,
  registerNodeInfo,
  registerStreamMetrics,
  startShardMetrics,
} from "../monitoring/node-metrics.ts";
import { startQueueMetrics } from "../monitoring/queue-metrics.ts";
import { ShardCopies } from "../ops/backup/shard-copies.ts";
import { recordRelease, withRelease } from "../ops/release-file.ts";
import type { Admin } from "../router/admin/admin.ts";
import type { NodeDescription } from "../router/admin/cluster-status.ts";
import { ConnectedWorkers } from "../router/admin/connected-workers.ts";
import { type Lease, LeaseHolders } from "../router/admin/lease-holders.ts";
import { OverviewRouter } from "../router/admin/overview.ts";
import { LoadSampler } from "../router/admin/samples.ts";
import { ConnectionTable } from "../router/connection-table.ts";
import type { Job } from "../router/periodic-job.ts";
import { activityTopics } from "../router/remote/activity.ts";
import { broadcast } from "../router/remote/broadcast.ts";
import type { PeerRequest } from "../router/remote/rpc-client.ts";
import { rpcKinds } from "../router/remote/rpc-codec.ts";
import { startSettingsDelivery } from "../router/settings-delivery.ts";
import { startSettingsMirror } from "../router/settings-mirror-job.ts";
import { ShardClient } from "../router/shard-client.ts";
import { ShardRouter } from "../router/shard-router.ts";
import { createRateLimiter, shareRates } from "./client-rate-limits.ts";
import {
  createHandler,
  createPlacementStore,
  featureQueries,
  features,
  moduleRegistry,
} from "./features.ts";
import type { HttpListeners } from "./http-edge.ts";
import { createJsonReader, readJsonFile } from "./json-reader.ts";
import type { NodeHost } from "./node-host.ts";
import { createNodeTls, type NodeTls } from "./node-tls.ts";
import { openReplica } from "./open-replica.ts";
import { createPorts } from "./ports.ts";
import { createShardRecovery } from "./shard-recovery.ts";

const drainPollMs = 5;

/** Returns the secrets with which nodes authenticate each other, newest first. */
function raftSecretsOf({ secret, previousSecret }: Config["raft"]): readonly [string, ...string[]] {
  return previousSecret === "" ? [secret] : [secret, previousSecret];
}

export class QueueNode implements ManagedNode {
  private readonly config: Config;
  private readonly effects: NodeEffects;
  private readonly budget: NodeBudget;
  private readonly connectionTable: ConnectionTable;
  private readonly role: ProcessRole | null;
  /** Replaced on SIGHUP. */
  private raftSecrets: Config["raft"];
  private readonly host: NodeHost;
  private readonly files: Files;
  private readonly engine: StorageEngine;
  private readonly calendar: Calendar;
  private readonly tls: NodeTls | null;
  private replicas: ReplicaHost | null = null;
  /** By shard number, null without a usable replica. The router reads this array on every call. */
  private readonly shards: (Shard | null)[];
  private authenticator: Authenticator | null = null;
  private directory: DataDirectory | null = null;
  private router: ShardRouter | null = null;
  private httpEdge: HttpListeners | null = null;
  private grpc: GrpcServer | null = null;
  private processMetrics: ProcessMetrics | null = null;
  private health: HealthMonitor | null = null;
  private queueSampler: { stop(): void } | null = null;
  private jobs: readonly Job[] = [];
  private scrub: Scrub | null = null;
  private network: Network | null = null;
  private recovery: ReturnType<typeof createShardRecovery> | null = null;
  /** The handlers of peer requests about this node, by `rpcKinds`. */
  private readonly peerHandlers = new Map<number, { handleRequest(request: PeerRequest): void }>();
  private leaderHealth: LeaderHealth | null = null;
  private spaceWatch: TimerHandle | null = null;
  private memory: MemoryMonitor | null = null;
  private history: LoadSampler | null = null;
  private copies: ShardCopies | null = null;
  private disk: FreeSpace | null = null;
  private stopped = false;

  /** @param role - null if this process runs the whole node */
  constructor(
    config: Config,
    effects: NodeEffects,
    host: NodeHost,
    role: ProcessRole | null = null,
  ) {
    this.host = host;
    this.files = host.files;
    this.engine = host.engine;
    this.role = role;
    this.config = config;
    this.raftSecrets = config.raft;
    this.effects = effects;
    this.budget = budgetOf(config, effects.machine);
    this.connectionTable = new ConnectionTable(this.budget.connections, effects.clock);
    this.tls = createNodeTls(config, effects);
    const [calendar] = features.flatMap(
      (one) => one.createCalendar?.(config, effects.configFiles) ?? [],
    );
    assert(calendar !== undefined, "a feature provides the calendar");
    this.calendar = calendar;
    this.shards = new Array<Shard | null>(shardCountOf(config)).fill(null);
  }

  private get nodeId(): string {
    return nodeIdOf(this.config);
  }

  /** Whether this process listens and represents the node. False only in shard processes. */
  private get isPrimary(): boolean {
    return this.role?.others !== null;
  }

  /** The shards that this process runs. */
  get localShards(): readonly Shard[] {
    return this.shards.filter((shard) => shard !== null);
  }

  private otherStatuses(): readonly ShardStatus[] {
    return this.role?.others?.statuses() ?? [];
  }

  async start(): Promise<void> {
    const { path } = this.config.storage;
    try {
      await this.open();
    } catch (error) {
      throw withRelease(this.files, path, error);
    }
    if (this.isPrimary) recordRelease(this.files, path);
  }

  private async open(): Promise<void> {
    const { config, effects, files, engine } = this;
    const { logger, clock, timers } = effects;
    const startedMs = clock.monotonicMs();
    this.authenticator = new Authenticator({
      ...loadCredentials(config, effects.configFiles),
      keys: { clock, logger, readJson: createJsonReader(createOutbound(timers)), readJsonFile },
      open: isLoopbackOnly(config) || config.insecure,
      producerAsWorker: config.auth.allowProducerAsWorker,
    });
    if (this.isPrimary) logger.info("budget chosen", summarizeBudget(this.budget));
    if (this.isPrimary && (config.rejoin || config.raft.autoJoin))
      await moveDamagedStoreAside({ files, engine, registry: moduleRegistry }, config, logger);
    const openDirectory = () => this.openDirectory();
    this.directory = await (this.role?.openDirectory(openDirectory) ?? openDirectory());
    const self = describeNode(this.config, this.calendar.rules);
    this.replicas = this.createReplicaHost(this.directory);
    this.network = this.createNetwork(this.directory, this.replicas, self);
    const { role, directory, network, replicas, host } = this;
    if (network) {
      const { identity } = directory;
      const shards = () => new ShardClient(present(this.router, "a router"));
      const parts = { config, effects, host, identity, network, replicas, shards };
      this.recovery = createShardRecovery(parts);
      this.peerHandlers.set(rpcKinds.recovery, this.recovery.agent);
    }
    const cluster =
      this.network?.view ?? role?.link.standaloneView(directory.identity.storeId, role.owners);
    const { tenants } = config;
    this.router = new ShardRouter({
      registry: moduleRegistry,
      createHandler,
      shards: this.shards,
      clock,
      timers,
      nodeId: this.nodeId,
      metrics: createRouterMetrics(effects.metrics, effects.tracer),
      // A process holds its part of a tenant's objects.
      tenants: { ...tenants, poolBytes: Math.ceil(tenants.poolBytes / processCountOf(config)) },
      nodeBudget: this.budget,
      queries: featureQueries,
      ...(cluster && { cluster }),
      suspension: () => this.network?.suspension() ?? "",
      unreadyReason: () => (this.isPrimary && this.network?.margins.unreadyReason()) || "",
      otherProcesses: () => this.otherStatuses(),
      otherRequests: (request) => this.handlePeerRequest(request),
    });
    this.processMetrics = this.host.startProcessMetrics?.(effects.metrics) ?? null;
    const peers = () => this.network?.transport.peers() ?? [];
    const foreignClusters = () => this.network?.splitBrain.warnings() ?? [];
    const unreachable = () => this.network?.cluster.unreachableMembers() ?? [];
    const lowMemory = () => this.memory?.warnings ?? [];
    const node = { nodeId: this.nodeId, peers, foreignClusters, unreachable, lowMemory };
    const { routes } = this.router;
    this.queueSampler = startQueueMetrics(effects, () => routes.replicas());
    this.health = startShardMetrics(effects, this.router, { ...node, space: () => this.disk });
    this.watchSpace();
    this.watchMemory(this.router);
    this.scrub = new Scrub({ engine, clock, timers, onCorrupt: (error) => this.fatal(error) }, () =>
      this.storePaths(),
    );
    if (this.network)
      await (role?.startNetwork(this.network, this.replicas) ?? this.network.start());
    else await this.openAlone(this.directory, this.replicas);
    if (this.isPrimary) this.network?.margins.start();
    if (this.isPrimary) this.recovery?.tokens.report();
    await this.listen(this.router, this.authenticator, self);
    const ms = Math.round(clock.monotonicMs() - startedMs);
    if (this.isPrimary)
      logger.info("node serves", { node: this.nodeId, ms, shards: this.shards.length });
  }

  private handlePeerRequest(request: PeerRequest): void {
    const handler = this.peerHandlers.get(request.kind);
    if (request.kind === rpcKinds.clock) replyWithClock(this.effects.clock, request);
    else if (request.kind === rpcKinds.admin) this.network?.members.handleRequest(request);
    else if (request.kind === rpcKinds.survey) this.network?.margins.handleRequest(request);
    else if (handler) handler.handleRequest(request);
    else request.reject(new QueueError("no_leader", "the node is starting"));
  }

  private storePaths(): readonly string[] {
    const { files, config } = this;
    const paths = (this.replicas?.all() ?? []).map(({ id }) => shardPath(config.storage.path, id));
    return paths.map((path) => generationPath(path, readCurrent(files, path)));
  }

  private get isClustered(): boolean {
    return this.config.raft.enabled || this.config.hashRouting.enabled;
  }

  private createNetwork(
    directory: DataDirectory,
    replicas: ReplicaHost,
    self: NodeDescription,
  ): Network | null {
    const { config, effects, files, shards } = this;
    if (!this.isClustered) return null;
    const secrets = () => raftSecretsOf(this.raftSecrets);
    const { createTransport } = this.host;
    const network: Network = createNetwork(
      {
        ...effects,
        files,
        shards,
        replicas,
        process: this.role ?? undefined,
        store: () => {
          const client = new ShardClient(present(this.router, "a router"));
          return createPlacementStore(client, () => network.cluster.clusterId);
        },
        isDiskFull: () => (this.disk?.level ?? "ok") !== "ok",
        spareBytes: () =>
          this.disk ? Math.max(0, this.disk.freeBytes - this.disk.reserveBytes) : 0,
        fatal: (error) => this.fatal(error),
      },
      { config, self, directory, secrets, security: this.tls?.nodes, createTransport },
    );
    return network;
  }

  /** Opens the shards of a standalone node, each as a group of one. */
  private openAlone({ identity, shards }: DataDirectory, replicas: ReplicaHost): Promise<void> {
    const alone = bootstrapLogStart([identity.storeId], []);
    return replicas.open((shard) => (shards.some((one) => one.shard === shard) ? alone : null));
  }

  /** Returns the peers that may share shards with this node. */
  private replicaPeers(): readonly PeerState[] {
    const { network, config } = this;
    const isReplicated = config.raft.enabled || network?.map.table?.replicas !== 1;
    return (isReplicated && network?.transport.peers()) || [];
  }

  private createReplicaHost({ identity, shards: found }: DataDirectory): ReplicaHost {
    const { config, effects, files, engine, shards, calendar } = this;
    const clocks = new PeerClocks({
      clock: effects.clock,
      peers: () => this.network?.transport.peers() ?? [],
      request: (to, callback) => this.router?.routes.callNode(to, rpcKinds.clock, callback),
    });
    const common = {
      config,
      effects,
      files,
      engine,
      calendar,
      ticker: new Ticker(effects.timers, config.raft.heartbeatMs),
      pacer: new SnapshotPacer(effects, () => {
        const rate = this.network?.map.table?.bytesPerSecond ?? config.placement.bytesPerSecond;
        return Math.ceil(rate / processCountOf(config));
      }),
      suspension: () => this.network?.suspension() ?? "",
      joinerClocks: () => clocks.aheadOf(this.network?.splitBrain.joiners() ?? []),
      latestQueueMs: () => Math.max(...shards.map((shard) => shard?.state.counters.timeMs ?? 0)),
      onFatal: (error: unknown) => this.fatal(error),
    };
    const ownLevels = standaloneLevels(this.nodeId, localLevels(config.featureLevelMax));
    const disk = { files, openStore: engine.open };
    return new ReplicaHost({
      ...effects,
      shards,
      storeId: identity.storeId,
      former: { nodeId: this.nodeId, replicas: () => present(this.recovery, "a cluster").agent },
      runs: (shard) => this.role?.runs(shard) ?? true,
      directories: replicaDirectories(disk, config.storage.path, identity),
      open: async (directory, start, changed) => {
        const { link: peers = null, levels = ownLevels } = this.network ?? {};
        const assigned = this.network?.map.table?.shards.map(holdersOf) ?? [];
        const listed = assigned.filter((holders) => holders.includes(identity.storeId));
        const localShards = Math.max(found.length, listed.length);
        const deps = { ...common, peers, levels, changed, localShards };
        const replica = await openReplica(deps, directory, start);
        if (!this.network) checkStandalone(config, replica);
        return replica;
      },
      listener: () => {
        const router = present(this.router, "a router");
        return this.network?.listener(router) ?? router;
      },
      fatal: common.onFatal,
    });
  }

  private openDirectory(): Promise<DataDirectory> {
    const { config, effects, files, engine } = this;

    return openDataDirectory(
      { files, random: effects.random, openStore: engine.open },
      {
        root: config.storage.path,
        expect: expectedIdentityOf(config),
        create: true,
        standalone: !this.isClustered,
        allowUnsafeFilesystem: config.dev,
      },
    );
  }

  /**
   * Handles a failure of the store or the state. The disk contents are uncertain, so the process
   * ends before another request can read them. A node without a process of its own stops serving, and
   * throws asynchronously.
   */
  private fatal(error: unknown): void {
    if (this.stopped) return;
    this.stopped = true;
    this.spaceWatch?.cancel();
    const { raft, storage, rejoin } = this.config;
    if ((raft.enabled || rejoin) && error instanceof StorageError && error.code === "corrupt") {
      recordDamage(this.files, storage.path, error.message);
    }
    this.host.abort?.(error);
    this.router?.drain();
    this.effects.timers.soon(() => {
      throw error;
    });
  }

  private watchSpace(): void {
    const { files, config, effects } = this;
    const monitor = startDiskMonitor({
      ...effects,
      sample: () => {
        this.disk = sampleFreeSpace(files, config.storage.path);
        return this.disk;
      },
      isImpaired: () => this.leaderHealth?.isHealthy === false,
      setEligibility: (condition) => this.network?.setEligibility(condition) ?? false,
      setLevel: (level, isTransferring, reserveBytes) =>
        this.router?.admission.setSpaceLevel(level, isTransferring, reserveBytes),
    });
    this.spaceWatch = monitor;
    if (this.router) this.router.admission.sampleSpace = monitor.sampleNow;
  }

  private watchMemory({ admission, routes }: ShardRouter): void {
    const { effects, budget, nodeId } = this;
    if (effects.machine === undefined) return;
    const peers = () => (this.replicaPeers().length > 0 && this.network?.peers.list()) || [];
    this.memory = new MemoryMonitor({
      ...effects,
      nodeId,
      limits: effects.machine,
      probe: openMemoryProbe(budget.youngBytes),
      setPressure: (reason, isCritical) => admission.setMemoryPressure(reason, isCritical),
      report: (report) => void broadcast({ ...effects, routes, peers }, rpcKinds.memory, report),
    });
    this.peerHandlers.set(rpcKinds.memory, this.memory);
  }

  private async listen(
    router: ShardRouter,
    authenticator: Authenticator,
    self: NodeDescription,
  ): Promise<void> {
    const { config, effects, network, tls, role: part, calendar } = this;
    const { clock, timers, logger, metrics } = effects;
    const others = part?.others;
    const otherGroups = () => this.otherStatuses().flatMap(({ groups }) => groups);
    const base = {
      ...effects,
      calendar,
      self,
      config,
      budget: this.budget,
      placement: network,
      recovery: this.recovery?.service,
    };
    const ports = createPorts(router, { ...base, network, otherGroups });
    const context = { ...base, router, admin: ports.admin, shards: new ShardClient(router) };
    for (const feature of features) feature.registerMetrics?.(context);
    const warnings = () =>
      mergeWarnings([this.health ?? { warnings: [] }, ...this.otherStatuses()]);
    const rates = createRateLimiter(config, effects);
    if (part) this.peerHandlers.set(rpcKinds.rates, shareRates(rates, part.link, router, timers));
    const common = {
      authenticator,
      connectionTable: this.connectionTable,
      rates,
      clock,
      timers,
      logger,
    };
    const { copies, ...handlers } = this.startPeerHandlers(router, ports.admin, warnings);
    const { routes } = router;
    const isQuiet = () => router.activity.isQuiet(activityTopics.log);
    const totals = (tenant: string) => handlers.overview.totals(tenant, null);
    const history = new LoadSampler({ routes, clock, timers, isQuiet, totals });
    const ownId = this.directory?.identity.clusterId ?? "";
    const node = nodeInfoOf({ nodeId: this.nodeId, network, ownId, router, admin: ports.admin });
    const grpc = this.host.createGrpcServer?.(
      { ...common, router, node, acceptor: tls?.grpc, dispatch: others?.dispatch.bind(others) },
      grpcOptions(config, this.isPrimary),
    );
    this.grpc = grpc ?? null;
    await part?.join({
      grpc: present(grpc, "shard processes serve gRPC"),
      status: () => {
        const groups = ports.admin.raftStatus().groups.filter(({ shard }) => this.shards[shard]);
        return { ...router.health(), groups, warnings: warnings() };
      },
    });
    const { admin, router: forwarding } = ports.forwarding;
    const jobContext = { ...context, admin, shards: new ShardClient(forwarding) };
    const jobs = features.flatMap((feature) => feature.startJobs?.(jobContext) ?? []);
    this.jobs = [startSettingsDelivery(context), startSettingsMirror(context), ...jobs];
    this.addHealthChecks(context);
    registerNodeInfo(metrics, this.nodeId, self.version);
    if (grpc) registerStreamMetrics(metrics, grpc);
    if (!this.isPrimary) return void (await grpc?.listen());
    this.history = history;
    history.start();
    const isAlive = () => others?.areAlive ?? true;
    const parts = {
      ...ports,
      ...common,
      ...handlers,
      loadHistory: history,
      healthWarnings: warnings,
      isAlive,
    };
    this.httpEdge = this.host.createHttpEdge(
      { ...parts, router, clusterId: node.clusterId, members: network?.members ?? null },
      {
        config,
        effects,
        self,
        tls,
        copies,
        storeClusterId: ownId,
        table: () => network?.map.table,
      },
    );
    await this.bind(this.httpEdge, self);
  }

  private async bind(http: HttpListeners, { version }: NodeDescription): Promise<void> {
    await http.prepare();
    await this.host.releasePorts?.();
    const addresses = await http.listen();
    const grpc = (await this.grpc?.listen())?.join(",");
    this.effects.logger.info("node listens", { version, ...addresses, grpc });
  }

  private addHealthChecks(context: FeatureContext): void {
    const { tls, nodeId } = this;
    const { clock } = this.effects;
    registerBudgetMetrics(this.effects, this.budget, this.connectionTable);
    const checks = [
      checkConnections(this.effects, nodeId, this.connectionTable),
      ...this.jobs.flatMap((job) => job.checkHealth ?? []),
      ...features.map((feature) => () => feature.checkHealth?.(context) ?? []),
      () => this.authenticator?.checkHealth() ?? [],
      () => (tls ? findExpiringCertificate(nodeId, tls.validity, clock.wallMs()) : []),
    ];
    for (const check of checks) this.health?.addCheck(check);
    if (this.isPrimary) this.health?.addViolationCheck(() => this.recovery?.warnings.find() ?? []);
    this.health?.addViolationCheck(() =>
      features.flatMap((feature) => feature.findViolations?.(context) ?? []),
    );
  }

  private startPeerHandlers(
    router: ShardRouter,
    admin: Admin,
    warnings: () => readonly HealthWarning[],
  ) {
    const peers = () => this.network?.transport.peers() ?? [];
    const deps = { ...this.effects, nodeId: this.nodeId, routes: router.routes, peers, warnings };
    const health = () => router.health();
    const overview = new OverviewRouter({
      ...deps,
      warnings,
      admin,
      health,
      disk: () => this.disk,
      marginProblems: () => this.marginProblems(),
    });
    const ofStream = (lease: Lease) => this.grpc?.originOf(lease) ?? null;
    const ofProcesses = {
      ...deps,
      peers: () => this.network?.peers.list() ?? this.role?.link.siblings() ?? [],
    };
    const holders = new LeaseHolders({ ...ofProcesses, ofStream });
    const streams = (tenant: string) => this.grpc?.workersOf(tenant) ?? [];
    const workers = new ConnectedWorkers({ ...ofProcesses, streams });
    this.peerHandlers.set(rpcKinds.workers, workers);
    this.peerHandlers.set(rpcKinds.node, overview).set(rpcKinds.holder, holders);
    if (this.network) {
      this.leaderHealth = new LeaderHealth({ ...deps, cpuMs, peers: () => this.replicaPeers() });
      this.peerHandlers.set(rpcKinds.warnings, this.leaderHealth);
    }
    const replicaOf = (shard: number) => this.replicas?.replicaOf(shard) ?? null;
    this.copies = new ShardCopies({ ...deps, replicaOf });
    this.peerHandlers.set(rpcKinds.copy, this.copies);
    return { overview, holders, workers, copies: this.copies };
  }

  private async marginProblems(): Promise<readonly string[]> {
    const now = await this.network?.margins.measure();
    return now ? marginProblems(now.table, now.margins).map(({ text }) => text) : [];
  }

  async reloadTokens(): Promise<void> {
    const { configFiles, readConfig } = this.effects;
    const { raft } = readConfig?.() ?? this.config;
    this.authenticator?.replace(loadCredentials(this.config, configFiles));
    this.raftSecrets = raft;
    this.tls?.reload();
  }

  async stop(): Promise<void> {
    if (this.stopped) return;
    // Transfer leadership first, so that no create has to wait for this node's streams to close.
    await this.network?.transferLeadership();
    const drainedMs = this.effects.clock.monotonicMs() + constants.drainMs;
    const jobsDone = this.jobs.filter((job) => !job.runsDuringDrain).map((job) => job.stop());
    this.router?.drain();
    this.httpEdge?.drain();
    await Promise.all([...jobsDone, this.closeGrpc(), this.httpEdge?.close()]);
    await this.waitUntilIdle(drainedMs + constants.drainAppliedMs);
    await this.role?.leave();
    // Leadership may have returned in the meantime.
    await this.network?.transferLeadership();
    this.stopped = true;
    this.spaceWatch?.cancel();
    this.leaderHealth?.stop();
    this.copies?.stop();
    await this.replicas?.close();
    this.recovery?.tokens.stop();
    await this.network?.stop();
    await this.directory?.release();
    for (const job of this.jobs) if (job.runsDuringDrain) await job.stop();
    this.processMetrics?.close();
    for (const role of [
      this.health,
      this.queueSampler,
      this.history,
      this.scrub,
      this.tls,
      this.memory,
    ])
      role?.stop();
  }

  /** Gives the streams the drain period to close by themselves, then cuts them off. */
  private async closeGrpc(): Promise<void> {
    const { grpc } = this;
    if (!grpc) return;
    await new Promise<void>((resolve) => {
      const cut = this.effects.timers.after(constants.drainMs, resolve);
      const ended = () => {
        cut.cancel();
        resolve();
      };
      grpc.drain().then(ended, ended);
    });
    await grpc.close();
  }

  /** Waits until every accepted command has been applied, at most until a monotonic time in ms. */
  private async waitUntilIdle(until: number): Promise<void> {
    const { clock, timers } = this.effects;
    const isBusy = () => [...this.shards, this.role?.link].some((one) => one?.isIdle === false);
    while (isBusy() && clock.monotonicMs() < until) {
      await new Promise<void>((resolve) => timers.after(drainPollMs, resolve));
    }
  }
}

/**
 * Refuses to run a cluster member standalone, where it could neither elect nor commit.
 * @throws ConfigError
 */
function checkStandalone({ storage }: Config, { shard: { group } }: Replica): void {
  const { voters, learners } = group.reportedMembers();
  const others = [...voters, ...learners].filter((id) => id !== group.selfId);
  if (others.length === 0) return;
  const names = group.members.map(({ nodeId }) => nodeId).join(", ");
  throw new ConfigError([
    `raft.enabled: ${storage.path} belongs to a cluster (${names}): set raft.enabled and raft.peers`,
    'help: if the other nodes are permanently lost, "quorumq recover --force-new-cluster" makes it a standalone node',
  ]);
}

/** @param listens - false if another process accepts the connections */
function grpcOptions(config: Config, listens: boolean): GrpcServerOptions {
  return {
    addresses: listens ? config.grpc.addr : [],
    payloadBytes: config.limits.payloadBytes,
    checkWebhookUrl: createWebhookUrlCheck(addressRulesOf(config)),
    defaultMaxAttempts: config.defaults.maxAttempts,
    defaultLeaseMs: config.defaults.leaseSeconds * 1000,
    slowMs: config.http.slowMs,
  };
}
