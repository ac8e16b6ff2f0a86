/**
 * One node of a simulated cluster: real replicas, router, peer links and membership on its own disk
 * and clocks. Only the HTTP and gRPC servers are omitted. Its machine and name outlive its
 * processes and disks.
 *
 * States: down → starting → up → stopping → down. A crash leads from any state to down. The state
 * is `failed` if the store does not pass its startup checks.
 */

import type { StoreId } from "../../../src/common/base/brand.ts";
import type { NodeLevels } from "../../../src/common/base/feature-level.ts";
import { UnsupportedFormatError } from "../../../src/common/base/unsupported-format.ts";
import type { ModuleRegistry } from "../../../src/engine/queue/registry.ts";
import type { LogStart } from "../../../src/engine/shard/replication/log-store.ts";
import { Replica } from "../../../src/engine/shard/replication/replica.ts";
import { createReplicaStores } from "../../../src/engine/shard/replication/replica-stores.ts";
import { Ticker } from "../../../src/engine/shard/replication/ticker.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import type { Shard, ShardListener } from "../../../src/engine/shard/shard-port.ts";
import { readClusterFile } from "../../../src/engine/storage/cluster-file.ts";
import { generationPath, readCurrent } from "../../../src/engine/storage/current-file.ts";
import { GroupCommit } from "../../../src/engine/storage/group-commit.ts";
import { type Kv, StorageError } from "../../../src/engine/storage/kv.ts";
import { checkStoreLog } from "../../../src/engine/storage/level/store-log.ts";
import {
  type DataDirectory,
  type DataDirectoryDeps,
  openDataDirectory,
  replicaDirectories,
  type ShardDirectory,
} from "../../../src/engine/storage/store-directory.ts";
import type { NodeAddress } from "../../../src/engine/transport/transport.ts";
import type { MemberService } from "../../../src/server/cluster/member-service.ts";
import { Network } from "../../../src/server/cluster/network.ts";
import { ReplicaHost } from "../../../src/server/cluster/placement/replica-host.ts";
import { BatchCoordinator } from "../../../src/server/features/batches/jobs.ts";
import { startBreakerCoordinator } from "../../../src/server/features/breakers/jobs.ts";
import { startDemandJob } from "../../../src/server/features/limits/demand-job.ts";
import { startAllocator } from "../../../src/server/features/limits/jobs.ts";
import { StepCourier } from "../../../src/server/features/steps/jobs.ts";
import {
  createHandler,
  createPlacementStore,
  featureQueries,
  moduleRegistry,
  shardHooks,
} from "../../../src/server/node/features.ts";
import { startSettingsDelivery } from "../../../src/server/router/settings-delivery.ts";
import { ShardClient } from "../../../src/server/router/shard-client.ts";
import { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { MachineClock, ProcessTime } from "../clock.ts";
import { liveShard } from "../live-shard.ts";
import { createMemoryFiles } from "../memory-files.ts";
import { createMemoryStoreCopier } from "../memory-store-copy.ts";
import { Stream } from "../random.ts";
import { readAll } from "../read-all.ts";
import { type CrashKind, VirtualDisk } from "../virtual-disk.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import { nextLevel, nextLevels, nextRegistry } from "./next-release.ts";
import { journaled, metrics, openAlive, quiet, transferLeadership } from "./process-parts.ts";
import { epochMs, raftTickMs } from "./scenario.ts";
import { simCalendar } from "./schedule-workload.ts";
import type { SimTransport } from "./sim-transport.ts";

export const root = "/data";
/** The components of a running process. */
interface Running {
  readonly proc: ProcessTime;
  readonly directory: DataDirectory;
  readonly network: Network;
  readonly router: ShardRouter;
  readonly shards: (LiveShard | null)[];
  readonly replicas: ReplicaHost;
}

export class SimNode {
  readonly name: string;
  readonly machine: MachineClock;
  disk: VirtualDisk;
  state: "down" | "starting" | "up" | "stopping" | "failed" = "down";
  private stalledUntilUs = 0;
  /** Latency multiplier of the disk during a stall. */
  private stallFactor = 1;
  /** Feature levels of the release that the next start uses. */
  levels: NodeLevels = nextLevels;
  /** Whether the node is an initial member that has not lost its disk. */
  isInitialMember: boolean;
  /** Whether a supervisor restarts the node when its process exits. */
  isSupervised = false;
  /** Whether the node is started with `--rejoin`. */
  rejoins = false;
  /** Whether the store is corrupt, which the next startup must detect. */
  isCorrupt = false;
  private running: Running | null = null;
  proc: ProcessTime;
  private transport: SimTransport | null = null;
  private ticker: Ticker | undefined;
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  private readonly diskRandom: Stream;
  /** Mean duration of a disk operation, µs. */
  readonly diskUs: number;
  private readonly logKeepBytes: number;
  /** By shard: the bytes of the file `current` when it was last parsed, and the path they name. */
  private readonly storePaths: { readonly current: Buffer; readonly path: string }[] = [];

  constructor(sim: ClusterSim, name: string, isInitialMember: boolean) {
    const { seed, clocks } = sim.scenario;
    this.sim = sim;
    this.name = name;
    this.isInitialMember = isInitialMember;
    this.random = new Stream(seed, `node ${name}`);
    this.diskRandom = new Stream(seed, `disk ${name}`);
    const wallMs = epochMs + this.random.between(-clocks.offsetMs, clocks.offsetMs);
    const rate = 1 + (this.random.unit() - 0.5) * 2 * clocks.rate;
    this.machine = new MachineClock(sim.time, wallMs, rate);
    this.diskUs = this.random.pick([150, 400, 2_000]);
    this.logKeepBytes = new Stream(seed, `log ${name}`).pick(sim.scenario.logKeepBytes);
    this.proc = new ProcessTime(this.machine);
    this.disk = this.newDisk();
    sim.upgrades.install(this);
  }

  private newDisk(): VirtualDisk {
    return new VirtualDisk({
      unit: () => this.diskRandom.unit(),
      schedule: (callback) => {
        const factor = this.sim.time.nowUs < this.stalledUntilUs ? this.stallFactor : 1;
        this.proc.schedule(this.diskRandom.around(this.diskUs) * factor, callback);
      },
    });
  }

  get address(): NodeAddress {
    const { name } = this;
    return { nodeId: name, raft: name, http: `http://${name}`, grpc: name };
  }

  /** Makes the disk `factor` times slower for `ms`. */
  stall(ms: number, factor: number): void {
    this.stalledUntilUs = this.sim.time.nowUs + ms * 1000;
    this.stallFactor = factor;
  }

  /** Feature levels of the running release; null if no process runs. */
  get runningLevels(): NodeLevels | null {
    return this.transport?.identity.levels ?? null;
  }

  /** The commands and rows that the running release knows. */
  private get registry(): ModuleRegistry {
    return this.runningLevels?.reads === nextLevel ? nextRegistry : moduleRegistry;
  }

  /** Returns the levels that a connected peer announced. */
  announcedBy(storeId: StoreId): NodeLevels | undefined {
    const { transport } = this;
    return transport?.connections.get(storeId)?.otherOf(transport).identity.levels;
  }

  /** Replicas of this node; none while no process runs. */
  get shards(): readonly (LiveShard | null)[] {
    return this.running?.shards ?? [];
  }

  get storeId(): StoreId | null {
    return this.running?.directory.identity.storeId ?? null;
  }

  /** null unless the node accepts requests. */
  get router(): ShardRouter | null {
    return this.state === "up" ? (this.running?.router ?? null) : null;
  }

  get members(): MemberService | null {
    return this.state === "up" ? (this.running?.network.members ?? null) : null;
  }

  /** Restarts a failed node after the cause has been fixed. */
  restart(): void {
    this.state = "down";
    this.sim.nodeExited(this);
  }

  start(): void {
    const proc = new ProcessTime(this.machine, (error) => this.died(proc, error));
    this.proc = proc;
    this.ticker = new Ticker(proc, raftTickMs);
    this.state = "starting";
    this.sim.trace(`${this.name} starts`);
    this.open(proc)
      .then(() => {
        if (!proc.alive) return;
        this.state = "up";
        this.sim.trace(`${this.name} is up`);
      })
      .catch((error: unknown) => this.died(proc, error));
  }

  private async open(proc: ProcessTime): Promise<void> {
    const { disk, sim, name, address } = this;
    const files = createMemoryFiles(disk);
    const random = this.random.source;
    const access: DataDirectoryDeps = {
      files,
      random,
      openStore: (path, options) => openAlive(proc, disk, path, options),
    };
    const directory = await openDataDirectory(access, {
      root,
      expect: { nodeId: name, shardCount: sim.shardIds.length, clusterNodes: [] },
      create: true,
      standalone: false,
      allowUnsafeFilesystem: true,
    });
    const stored = readClusterFile(files, root);
    const { storeId } = directory.identity;
    const { levels } = this;
    const program = { version: "sim", levels };
    const identity = { ...address, storeId, clusterId: stored?.clusterId ?? "", ...program };
    const transport = sim.net.transport(identity, proc);
    this.transport = transport;
    const shards: (LiveShard | null)[] = sim.shardIds.map(() => null);
    const fatal = (error: unknown) => this.died(proc, error);
    const common = { clock: proc, timers: proc, random, logger: quiet, shards, fatal };
    const replicas: ReplicaHost = new ReplicaHost({
      ...common,
      storeId,
      directories: replicaDirectories(access, root, directory.identity),
      open: (at, start, changed) => this.openReplica(running, at, start, changed),
      listener: () => this.listenerOf(running),
    });
    const store = () =>
      createPlacementStore(new ShardClient(router), () => network.cluster.clusterId);
    const network: Network = new Network(
      { ...common, transport, files, replicas, store, isDiskFull: () => false },
      {
        self: { ...address, storeId },
        levels,
        peers: sim.configuredPeers(this),
        bootstrap: this.isInitialMember && sim.isBootstrap(this),
        stored,
        hash: null,
        rejoin: this.rejoins,
        autoJoin: false,
        replicas: "all",
        root,
        zone: "",
        forward: sim.scenario.forward,
        repairMs: 0,
        concurrentMoves: 4,
      },
    );
    const router: ShardRouter = new ShardRouter({
      registry: this.registry,
      createHandler,
      shards,
      clock: proc,
      timers: proc,
      nodeId: name,
      cluster: network.view,
      queries: featureQueries,
      otherRequests: (request) => network.members.handleRequest(request),
    });
    const running: Running = { proc, directory, network, router, shards, replicas };
    this.running = running;
    await network.start();
    const jobDeps = { shards: new ShardClient(router), clock: proc, timers: proc };
    startSettingsDelivery(jobDeps);
    startAllocator({ ...jobDeps, demandOf: router.demand.of, activity: router.activity });
    startDemandJob({ ...jobDeps, router });
    startBreakerCoordinator({ ...jobDeps, router });
    new BatchCoordinator({ ...jobDeps, router });
    new StepCourier({ ...jobDeps, router });
  }

  private listenerOf({ router, network }: Running): ShardListener {
    const listener = network.listener(router);
    return {
      ...listener,
      leadership: (shard: Shard, leads: boolean) => {
        this.sim.checks.role(this, liveShard(shard));
        listener.leadership(shard, leads);
        const isNew = shard.stats().role === "leader" && !shard.leads;
        if (!isNew) return;
        this.sim.reader.elected(this);
        this.sim.operator.elected(this, shard.id);
      },
      members: (shard: Shard) => {
        this.sim.checks.members(this, liveShard(shard));
        listener.members?.(shard);
      },
    };
  }

  private openReplica(
    { proc, directory, network }: Running,
    { shard, path, tombstone }: ShardDirectory,
    bootstrap: LogStart,
    changed: () => void,
  ): Promise<Replica> {
    const { disk, sim } = this;
    const { settings, readAhead } = sim.scenario;
    const { logKeepBytes } = this;
    const onFatal = (error: unknown) => this.died(proc, error);
    const stores = createReplicaStores({
      files: createMemoryFiles(disk),
      path,
      openKv: (at) => this.openChecked(proc, at),
      createCommit: (kv) => new GroupCommit({ kv, clock: proc, metrics, onFatal }),
      hasSpace: () => true,
    });
    return Replica.open(
      {
        registry: this.registry,
        stores,
        clock: proc,
        timers: proc,
        random: this.random.source,
        logger: quiet,
        peers: network.link,
        ticker: this.ticker,
        onFatal,
        copier: createMemoryStoreCopier(disk),
        calendar: simCalendar(),
        hooks: shardHooks,
        levels: network.levels,
        changed,
        replaced: (replacement) => {
          if (!proc.alive) return;
          sim.counts.snapshots++;
          sim.trace(`${this.name}/${shard} goes on from ${replacement.stats().applied}`);
        },
      },
      {
        shard,
        shardCount: sim.shardIds.length,
        storeId: directory.identity.storeId,
        bootstrap,
        tombstone,
        settings,
        readAhead,
        logKeepBytes,
        durability: { kind: "always" },
        tickMs: raftTickMs,
        electionTicks: 6,
        checksJobs: true,
      },
    );
  }

  /** Opens a store with the startup checks of a real node. */
  private async openChecked(proc: ProcessTime, path: string): Promise<Kv> {
    const { disk } = this;
    const kv = await openAlive(proc, disk, path, { createIfMissing: false });
    checkStoreLog(createMemoryFiles(disk), path);
    if (this.isCorrupt) await readAll(kv);
    return journaled(proc, disk, { path, kv, random: this.random.source });
  }

  /** Exits the process on a fatal error. */
  private died(proc: ProcessTime, error: unknown): void {
    if (!proc.alive) return;
    this.sim.trace(`${this.name} ends: ${String(error)}`);
    const isRefusal = this.state === "starting" && error instanceof UnsupportedFormatError;
    if (!isRefusal && !(error instanceof StorageError)) {
      this.sim.fail(error);
      return;
    }
    this.crash("kill");
    if (error instanceof StorageError && error.code === "io") return;
    this.state = "failed";
    this.sim.startFailed(this, error);
  }

  /** Kills the process between two events. */
  crash(kind: CrashKind): void {
    if (this.state === "down" || this.state === "failed") return;
    this.sim.counts.crashes++;
    this.sim.trace(`${this.name} crashes: ${kind}`);
    this.end(() => this.disk.crash(kind), "dead");
  }

  private end(then: () => void, how: "closed" | "dead"): void {
    this.proc.alive = false;
    this.state = "down";
    this.running = null;
    then();
    if (this.transport) this.sim.net.ended(this.transport, how);
    this.transport = null;
    this.sim.nodeExited(this);
  }

  /** Replaces the disk by an empty one. */
  wipe(): void {
    this.crash("power");
    this.state = "down";
    this.isInitialMember = false;
    this.isCorrupt = false;
    this.disk = this.newDisk();
    this.sim.trace(`${this.name} has an empty disk`);
  }

  /** Shuts the node down gracefully. */
  stop(): void {
    const { running, proc } = this;
    if (this.state !== "up" || !running) return;
    this.state = "stopping";
    this.sim.trace(`${this.name} stops`);
    this.close(running)
      .then(() => {
        if (proc.alive) this.end(() => undefined, "closed");
      })
      .catch((error: unknown) => this.died(proc, error));
  }

  private async close(running: Running): Promise<void> {
    const { router, replicas, directory, network } = running;
    router.drain();
    await transferLeadership(running);
    await replicas.close();
    await network.stop();
    await directory.release();
  }

  /** Corrupts a shard's store. @returns false if there was nothing to corrupt */
  damage(shard: number, what: "log" | "table"): boolean {
    // A node that has only just started may not have created the store yet.
    if (!this.disk.find(`${root}/shard-${shard}/current`)) return false;
    const store = this.disk.store(this.storePath(shard));
    // Flush the log, so that there is a table to corrupt.
    if (what === "table") store.flush();
    this.isCorrupt = what === "log" ? store.rotLog() : store.rotTable();
    this.sim.trace(`${this.name}/${shard} rots: ${what} ${this.isCorrupt}`);
    return this.isCorrupt;
  }

  /** Returns the directory of the shard's current store. */
  storePath(shard: number): string {
    const path = `${root}/shard-${shard}`;
    const { data } = this.disk.file(`${path}/current`);
    const known = this.storePaths[shard];
    if (known?.current.equals(data)) return known.path;
    const found = generationPath(path, readCurrent(createMemoryFiles(this.disk), path));
    this.storePaths[shard] = { current: Buffer.from(data), path: found };
    return found;
  }
}
