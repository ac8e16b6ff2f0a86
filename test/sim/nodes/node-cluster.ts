/**
 * A cluster of whole nodes (server/node/node.ts) in virtual time, for scripted tests of what
 * operators and clients see. Only the network, the disks and the listeners are simulated.
 */
import { present } from "../../../src/common/base/assert.ts";
import type { Logger } from "../../../src/common/base/effects.ts";
import { createMetrics } from "../../../src/common/platform/metrics.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { generationPath, readCurrent } from "../../../src/engine/storage/current-file.ts";
import type { StorageEngine } from "../../../src/engine/storage/engine.ts";
import { StorageError } from "../../../src/engine/storage/kv.ts";
import { parseConfig } from "../../../src/server/config/config.ts";
import { createHttpContext, type HttpDeps } from "../../../src/server/edge/http/context.ts";
import { coreRoutes } from "../../../src/server/edge/http/routes/index.ts";
import type { PlacementReport } from "../../../src/server/features/placement/report.ts";
import { features } from "../../../src/server/node/features.ts";
import { createHttpDeps, httpOptionsOf } from "../../../src/server/node/http-edge.ts";
import { QueueNode } from "../../../src/server/node/node.ts";
import type { NodeHost } from "../../../src/server/node/node-host.ts";
import {
  createBackupUnpacker,
  type RestoreSource,
} from "../../../src/server/ops/backup/restore.ts";
import type { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { DirectApi } from "../../../src/testing/node/direct-api.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../clock.ts";
import { SimNet } from "../cluster/net.ts";
import { openAlive, quiet } from "../cluster/process-parts.ts";
import { epochMs } from "../cluster/scenario.ts";
import type { SimTransport } from "../cluster/sim-transport.ts";
import { createMemoryFiles } from "../memory-files.ts";
import { createMemoryStoreCopier } from "../memory-store-copy.ts";
import { Stream } from "../random.ts";
import { VirtualDisk } from "../virtual-disk.ts";

/** Settings by the names of their flags. */
export type NodeSettings = Readonly<Record<string, string | number | boolean>>;

export interface NodeResponse<Body> {
  readonly status: number;
  readonly body: Body;
  /** The node that has responded, after any redirects. */
  readonly node: ClusterNode;
}

interface ClusterSetup extends Partial<Pick<NodeCluster, "settingsOf" | "seed">> {
  readonly nodes: number;
  readonly settings: NodeSettings;
  /** The virtual time after which the script counts as hung. */
  readonly scriptMsMax?: number;
}

const pollMs = 100;
const noFiles = { read: () => "", mode: () => 0o600, exists: () => false };

export class ClusterNode {
  readonly id: string;
  disk: VirtualDisk;
  proc: ProcessTime;
  metrics = createMetrics();
  /** The number of snapshots that it has installed. */
  installs = 0;
  /** The duration of a disk operation. */
  diskUs = 300;
  /** Whether every snapshot that it receives fails at the end. */
  failsInstalls = false;
  /** Whether no store can be created. */
  failsCreates = false;
  /** Receives fatal errors and those in the log, which by default fail the script. */
  onError = (error: unknown) => this.cluster.fail(error);
  private readonly cluster: NodeCluster;
  private readonly machine: MachineClock;
  private readonly random: Stream;
  private transport: SimTransport | null = null;
  private node: QueueNode | null = null;
  private stalledUntilUs = 0;
  private edge: { readonly deps: HttpDeps; readonly api: DirectApi } | null = null;

  constructor(cluster: NodeCluster, id: string) {
    this.cluster = cluster;
    this.id = id;
    this.random = new Stream(cluster.seed, `node ${id}`);
    this.machine = new MachineClock(cluster.time, epochMs, 1);
    this.proc = new ProcessTime(this.machine);
    this.disk = this.createDisk();
  }

  private createDisk(): VirtualDisk {
    const delayUs = () => Math.max(this.diskUs, this.stalledUntilUs - this.cluster.time.nowUs);
    return new VirtualDisk({
      unit: () => this.random.unit(),
      schedule: (callback) => void this.proc.schedule(delayUs(), callback),
    });
  }

  get isUp(): boolean {
    return this.edge !== null;
  }

  /** What the node's HTTP routes use. */
  get deps(): HttpDeps {
    return present(this.edge, "a running node").deps;
  }

  get router(): ShardRouter | null {
    return this.edge && (this.edge.deps.router as ShardRouter);
  }

  /** Its replicas, by shard id. */
  get shards(): LiveShard[] {
    const shards: LiveShard[] = [];
    for (const shard of this.router?.routes.replicas() ?? []) shards[shard.id] = shard as LiveShard;
    return shards;
  }

  storePath(shard: number): string {
    const directory = `/data/shard-${shard}`;
    return generationPath(directory, readCurrent(createMemoryFiles(this.disk), directory));
  }

  get raft(): string {
    return `127.0.0.1:${7000 + Number(this.id.slice(1))}`;
  }

  /** Starts a process that lists all nodes which exist now as its peers. */
  async start(own: NodeSettings = {}): Promise<void> {
    const { cluster, id, disk } = this;
    const settings = {
      "storage.path": "/data",
      "metrics.addr": "off",
      "raft.enabled": true,
      "raft.selfId": id,
      "raft.bindAddr": this.raft,
      "raft.bootstrap": id === "n1",
      "raft.peers": cluster.nodes.map((node) => `${node.id}=${node.raft}`).join(),
      "raft.allowEven": true,
      "raft.heartbeatMs": 200,
      "raft.electionMs": 1200,
      "peers.http": cluster.nodes.map((node) => `${node.id}=http://${node.id}:80`).join(),
      ...cluster.settings,
      ...cluster.settingsOf(id),
      ...own,
    };
    const argv = Object.entries(settings).map(([key, value]) => `--${key}=${value}`);
    const { config } = parseConfig({ argv, env: {}, files: noFiles });
    const proc = new ProcessTime(this.machine, (error) => this.onError(error));
    this.proc = proc;
    this.metrics = createMetrics();
    const logger: Logger = {
      ...quiet,
      error: (...line) => this.onError(new Error(`${id} logs ${JSON.stringify(line)}`)),
      child: () => logger,
    };
    const effects = { clock: proc, timers: proc, random: this.random.source, logger };
    const all = { ...effects, metrics: this.metrics, configFiles: noFiles };
    this.node = new QueueNode(config, all, this.hostOf(proc, disk));
    await this.node.start();
  }

  private hostOf(proc: ProcessTime, disk: VirtualDisk): NodeHost {
    const unsupported = (): never => {
      throw new Error("a virtual store has no parts");
    };
    const copier = createMemoryStoreCopier(disk);
    const engine: StorageEngine = {
      copy: copier.copy,
      open: async (path, options) => {
        const isShard = path.includes("/shard-");
        if (this.failsCreates && isShard) throw new StorageError("io", `${path}: no inodes left`);
        const diskBytes = async () => copier.copy(path).files[0]?.bytes ?? 0;
        const compaction = { start: () => undefined, isRunning: false, diskBytes };
        return Object.assign(await openAlive(proc, disk, path, options), { compaction });
      },
      install: (path) => {
        const install = copier.install(path);
        const finish = install.finish.bind(install);
        install.finish = (...args) => {
          if (this.failsInstalls) return Promise.reject(new Error("a bad sector"));
          this.installs++;
          return finish(...args);
        };
        return install;
      },
      parts: () => [],
      check: unsupported,
      salvage: unsupported,
    };
    return {
      files: createMemoryFiles(disk),
      engine,
      unpackBackup: createBackupUnpacker(async (path) =>
        present(this.cluster.backups.get(path), "a backup")(),
      ),
      createTransport: (_, { identity }) => {
        this.transport = this.cluster.net.transport(identity, proc);
        return this.transport;
      },
      createHttpEdge: (parts, node) => {
        const deps = createHttpDeps(parts, node);
        const context = createHttpContext(deps, httpOptionsOf(node), "{}");
        this.edge = { deps, api: new DirectApi(context, [coreRoutes, ...features]) };
        const idle = async () => undefined;
        return { prepare: idle, listen: async () => ({ http: "" }), drain: idle, close: idle };
      },
    };
  }

  kill(kind: "kill" | "power" = "kill"): void {
    this.proc.alive = false;
    this.edge = null;
    this.disk.crash(kind);
    if (this.transport) this.cluster.net.ended(this.transport, "dead");
    this.transport = null;
  }

  /** Shuts the process down, as SIGTERM does. */
  async stop(): Promise<void> {
    this.edge = null;
    await this.node?.stop();
    this.kill();
  }

  /** Replaces the disk of a node that is down by an empty one. */
  wipe(): void {
    this.disk = this.createDisk();
  }

  pause(ms: number): void {
    this.machine.pause(ms);
    this.cluster.net.paused(this.id, this.machine.pausedUntilUs);
  }

  /** Delays every operation of the disk until some time has passed. */
  stall(ms: number): void {
    this.stalledUntilUs = this.cluster.time.nowUs + ms * 1000;
  }

  /**
   * @param endpoint - a method and a path, such as `GET /v1/queues`
   * @param hops - the most redirects to follow
   */
  async send<Body = Record<string, unknown>>(
    endpoint: string,
    body?: object,
    hops = 3,
  ): Promise<NodeResponse<Body>> {
    const [method = "", path = ""] = endpoint.split(" ");
    const { status, headers, text } = await present(this.edge, "a running node").api.send({
      method,
      path,
      headers: { host: "localhost", ...(body && { "content-type": "application/json" }) },
      body: body && JSON.stringify(body),
      signal: new AbortController().signal,
    });
    if (status === 307 && hops > 0) {
      const leader = this.cluster.node(new URL(headers["location"] ?? "").hostname);
      if (leader.isUp) return leader.send(endpoint, body, hops - 1);
    }
    return { status, body: text === "" ? {} : JSON.parse(text), node: this };
  }

  /** Like `send`, but fails unless the request succeeds. */
  async call<Body = Record<string, unknown>>(endpoint: string, body?: object): Promise<Body> {
    const response = await this.send<Body>(endpoint, body);
    if (response.status < 300) return response.body;
    throw new Error(
      `${endpoint} on ${this.id}: ${response.status} ${JSON.stringify(response.body)}`,
    );
  }

  placement(): Promise<PlacementReport> {
    return this.call<PlacementReport>("GET /v1/admin/placement");
  }
}

export class NodeCluster {
  readonly time = new VirtualTime();
  readonly net: SimNet;
  readonly nodes: ClusterNode[] = [];
  readonly settings: NodeSettings;
  readonly seed: number;
  private realWork: Promise<unknown> | null = null;
  /** Opens the backups that every node can read, by path. */
  readonly backups = new Map<string, () => RestoreSource>();
  /** Returns the settings that differ between nodes. */
  settingsOf: (id: string) => NodeSettings = () => ({});
  private failure: { readonly error: unknown } | null = null;

  private constructor(settings: NodeSettings, seed: number) {
    this.settings = settings;
    this.seed = seed;
    const profile = { minUs: 100, meanUs: 500, bytesPerUs: 100, silenceUs: 2e6, datagrams: null };
    this.net = new SimNet(this.time, new Stream(seed, "net"), profile);
    this.net.onRejected = (text) => this.fail(new Error(`a peer was rejected: ${text}`));
  }

  /** Starts the nodes n1, n2 and so on, and runs a script once the placement has settled. */
  static async run(
    { nodes, settings, settingsOf, seed = 1, scriptMsMax = 300_000 }: ClusterSetup,
    script: (cluster: NodeCluster) => Promise<void>,
  ): Promise<void> {
    const cluster = new NodeCluster(settings, seed);
    if (settingsOf) cluster.settingsOf = settingsOf;
    let isOver = false;
    const play = async () => {
      for (let i = 0; i < nodes; i++) cluster.createNode();
      await Promise.all(cluster.nodes.map((node) => node.start()));
      await cluster.untilSettled();
      await script(cluster);
      isOver = true;
    };
    cluster.time.after(0, () => void play().catch((error: unknown) => cluster.fail(error)));
    cluster.time.after(scriptMsMax * 1000, () => cluster.fail(new Error("the script hangs")));
    while (!isOver && !cluster.failure) {
      await cluster.time.run(() => isOver || !!cluster.failure || !!cluster.realWork);
      await cluster.realWork;
      cluster.realWork = null;
    }
    if (cluster.failure) throw cluster.failure.error;
  }

  fail(error: unknown): void {
    this.failure ??= { error };
  }

  node(id: string): ClusterNode {
    return present(
      this.nodes.find((node) => node.id === id),
      "a node of the cluster",
    );
  }

  /** The first node that runs. */
  get live(): ClusterNode {
    return present(
      this.nodes.find(({ isUp }) => isUp),
      "a running node",
    );
  }

  /** Returns the next node, which has yet to be started and added. */
  createNode(): ClusterNode {
    const node = new ClusterNode(this, `n${this.nodes.length + 1}`);
    this.nodes.push(node);
    return node;
  }

  async add(node: ClusterNode): Promise<void> {
    await node.start();
    await this.live.call("POST /v1/admin/members", { id: node.id, raft: node.raft });
  }

  /** Stops virtual time for work that needs the real event loop. */
  inRealTime<Result>(work: Promise<Result>): Promise<Result> {
    this.realWork = work;
    return work;
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.time.after(ms * 1000, resolve));
  }

  /** Waits for a placement with some property, for at most a virtual minute. */
  async untilPlacement(
    what: string,
    holds: (placement: PlacementReport) => boolean,
  ): Promise<PlacementReport> {
    for (let leftMs = 60_000; ; leftMs -= pollMs) {
      const { status, body } = await this.live.send<PlacementReport>("GET /v1/admin/placement");
      if (status === 200 && holds(body)) return body;
      if (leftMs <= 0) throw new Error(`never: ${what}: ${JSON.stringify(body)}`);
      await this.sleep(pollMs);
    }
  }

  untilSettled(): Promise<PlacementReport> {
    return this.untilPlacement(
      "the placement settles",
      ({ version, isSettled, shards }) =>
        version > 0 && isSettled && shards.every(({ leader }) => leader !== ""),
    );
  }
}
