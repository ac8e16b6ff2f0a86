/**
 * A standalone node in virtual time: the real shard, router, group commit and metadata files on a
 * virtual disk. The simulation can start it, shut it down gracefully, or crash it at any event.
 *
 * States: down → starting → up → stopping → down. A crash leads from any state to down. The state
 * is `failed` if the store does not pass its startup checks.
 */

import { toShardId } from "../../src/common/base/brand.ts";
import type { LogFields, Logger } from "../../src/common/base/effects.ts";
import { localLevels } from "../../src/common/base/feature-level.ts";
import { LiveShard } from "../../src/engine/shard/shard.ts";
import type { ShardDeps, ShardOptions } from "../../src/engine/shard/shard-port.ts";
import { createFenceFile } from "../../src/engine/storage/fence-file.ts";
import { GroupCommit } from "../../src/engine/storage/group-commit.ts";
import { type Kv, StorageError } from "../../src/engine/storage/kv.ts";
import { checkStoreLog } from "../../src/engine/storage/level/store-log.ts";
import { type DataDirectory, openDataDirectory } from "../../src/engine/storage/store-directory.ts";
import { createVoteFile } from "../../src/engine/storage/vote-file.ts";
import { standaloneLevels } from "../../src/server/cluster/feature-levels.ts";
import { LimitService } from "../../src/server/features/limits/service.ts";
import { createHandler, moduleRegistry, settingsChecks } from "../../src/server/node/features.ts";
import { AdminRouter } from "../../src/server/router/admin/admin-router.ts";
import { BulkRouter } from "../../src/server/router/admin/bulk-actions.ts";
import { ShardClient } from "../../src/server/router/shard-client.ts";
import { ShardRouter } from "../../src/server/router/shard-router.ts";
import type { ShardOracle } from "./checkers/shard-oracle.ts";
import { type MachineClock, ProcessTime } from "./clock.ts";
import type { Service } from "./environment.ts";
import { createMemoryFiles } from "./memory-files.ts";
import { createMemoryKv } from "./memory-kv.ts";
import type { Stream } from "./random.ts";
import { readAll } from "./read-all.ts";
import type { Scenario } from "./scenario.ts";
import { type LogTap, TappedKv } from "./tapped-kv.ts";
import { Violation } from "./violation.ts";
import { type CrashKind, VirtualDisk } from "./virtual-disk.ts";
import type { VirtualStore } from "./virtual-store.ts";

const newestLevels = localLevels();

export type NodeState = "down" | "starting" | "up" | "stopping" | "failed";

/** Events that the node reports to the simulation. */
export interface NodeListener extends LogTap {
  trace(line: string): void;
  /** Called when the store is open, before anything is read from it. */
  storeOpened(store: VirtualStore): void;
  shardOpened(process: ProcessTime): void;
  /** Called when the process exits. Its pending requests get no response. */
  exited(how: string): void;
  /** Called when the node hits a bug, such as a failed assertion. */
  failed(error: unknown): void;
}

const root = "/data";
const shardId = toShardId(0);
const noopHistogram = { observe: () => undefined };
/** Latency multiplier of a stalled disk. */
export const stallFactor = 40;

/** The components of a running process. */
interface Running {
  readonly shard: LiveShard;
  readonly router: ShardRouter;
  readonly service: Service;
  readonly kv: Kv;
  readonly directory: DataDirectory;
}

export class SimNode {
  readonly disk: VirtualDisk;
  readonly machine: MachineClock;
  state: NodeState = "down";
  /** Mean duration of a disk operation, µs. */
  diskUs: number;
  stalledUntilUs = 0;
  storePath = "";
  private readonly scenario: Scenario;
  private readonly random: { readonly disk: Stream; readonly node: Stream };
  private readonly listener: NodeListener;
  private process: ProcessTime;
  private running: Running | null = null;

  constructor(
    scenario: Scenario,
    machine: MachineClock,
    random: { readonly disk: Stream; readonly node: Stream },
    listener: NodeListener,
  ) {
    this.scenario = scenario;
    this.machine = machine;
    this.random = random;
    this.listener = listener;
    this.diskUs = scenario.diskUs;
    this.process = new ProcessTime(machine);
    this.disk = new VirtualDisk({
      unit: () => random.disk.unit(),
      schedule: (callback) => this.process.schedule(this.latencyUs(), callback),
    });
  }

  private latencyUs(): number {
    const { nowUs } = this.machine.time;
    const factor = nowUs < this.stalledUntilUs ? stallFactor : 1;
    return this.random.disk.around(this.diskUs) * factor;
  }

  get shard(): LiveShard | null {
    return this.running?.shard ?? null;
  }

  get router(): ShardRouter | null {
    return this.service && (this.running?.router ?? null);
  }

  /** null unless the node accepts requests. */
  get service(): Service | null {
    return this.state === "up" ? (this.running?.service ?? null) : null;
  }

  get store(): VirtualStore {
    return this.disk.store(this.storePath);
  }

  monotonicMs(): number {
    return this.process.monotonicMs();
  }

  /** Starts a process. Its errors are reported to the listener. */
  start(): void {
    this.state = "starting";
    const proc = new ProcessTime(this.machine);
    this.process = proc;
    this.open(proc)
      .then((running) => {
        if (!proc.alive) return;
        this.running = running;
        this.state = "up";
        this.listener.trace("node is up");
        running.shard.start(running.router);
      })
      .catch((error: unknown) => this.died(proc, error));
  }

  private async open(proc: ProcessTime): Promise<Running> {
    const { disk, scenario } = this;
    const files = createMemoryFiles(disk);
    const random = this.random.node.source;
    const openStore = (path: string, options: { readonly createIfMissing: boolean }) =>
      createMemoryKv(disk, path, options);
    const directory = await openDataDirectory(
      { files, random, openStore },
      {
        root,
        expect: { nodeId: "n1", shardCount: 1, clusterNodes: [] },
        create: true,
        allowUnsafeFilesystem: false,
      },
    );
    const shardDirectory = directory.shards[0] as (typeof directory.shards)[0];
    const store = await openStore(shardDirectory.kvPath, { createIfMissing: false });
    checkStoreLog(files, shardDirectory.kvPath);
    await readAll(store);
    this.storePath = shardDirectory.kvPath;
    this.listener.storeOpened(this.store);
    const kv = new TappedKv(store, this.listener);
    const onFatal = (error: unknown) => this.died(proc, error);
    const metrics = {
      batchOps: noopHistogram,
      batchBytes: noopHistogram,
      syncSeconds: noopHistogram,
    };
    const deps: ShardDeps = {
      registry: moduleRegistry,
      kv,
      commit: new GroupCommit({ kv, clock: proc, metrics, onFatal }),
      vote: createVoteFile(files, shardDirectory.path),
      fence: createFenceFile(files, shardDirectory.path),
      clock: proc,
      timers: proc,
      random,
      logger: new TraceLogger((line) => this.listener.trace(line)),
      onFatal,
      levels: standaloneLevels("n1", newestLevels),
    };
    const shard = await LiveShard.open(deps, {
      ...shardOptions(scenario),
      storeId: shardDirectory.identity.storeId,
    });
    this.listener.shardOpened(proc);
    const router = new ShardRouter({
      registry: moduleRegistry,
      createHandler,
      shards: [shard],
      clock: proc,
      timers: proc,
      nodeId: "n1",
    });
    const shards = new ShardClient(router);
    const service = {
      name: "n1",
      router,
      admin: adminOf(router, proc),
      limits: new LimitService(shards),
      many: new BulkRouter({ shards, clock: proc, timers: proc }),
      wallMs: () => proc.wallMs(),
      get isAlive() {
        return proc.alive;
      },
      isUpToDate: ({ lastIndex }: ShardOracle) => shard.stats().applied === lastIndex,
    };
    return { shard, router, service, kv, directory };
  }

  /** Kills the process between two events. */
  crash(kind: CrashKind): void {
    this.exit(kind);
  }

  private exit(how: string): void {
    this.process.alive = false;
    this.running = null;
    this.state = "down";
    this.disk.crash(how === "power" ? "power" : "kill");
    this.listener.exited(how);
  }

  /** Exits the process on a fatal error. */
  private died(proc: ProcessTime, error: unknown): void {
    if (!proc.alive) return;
    this.listener.trace(`node ends: ${String(error)}`);
    if (!(error instanceof StorageError)) {
      this.listener.failed(error);
      return;
    }
    this.exit(`error ${error.code}`);
    if (error.code !== "io") this.state = "failed";
  }

  /** Shuts the node down gracefully, as SIGTERM does. */
  stop(): void {
    const { running, process: proc } = this;
    if (!running) return;
    this.state = "stopping";
    this.stopAll(running)
      .then(() => {
        if (!proc.alive) return;
        proc.alive = false;
        this.running = null;
        this.state = "down";
        this.listener.exited("stopped");
      })
      .catch((error: unknown) => this.died(proc, error));
  }

  private async stopAll({ router, shard, kv, directory }: Running): Promise<void> {
    router.drain();
    await shard.close();
    await kv.close();
    await directory.release();
  }
}

/** Creates the admin API of a node. */
export function adminOf(router: ShardRouter, proc: ProcessTime): AdminRouter {
  return new AdminRouter({
    settingsChecks,
    shards: new ShardClient(router),
    timers: proc,
    clock: proc,
    peers: () => [],
    self: {
      id: "",
      version: "",
      levels: newestLevels,
      timeZones: "",
      raftEnabled: false,
      raftAddr: "",
      httpUrl: "",
      grpcAddr: "",
    },
  });
}

function shardOptions(scenario: Scenario): Omit<ShardOptions, "storeId"> {
  const { settings, durability, readAhead } = scenario;
  return {
    shard: shardId,
    shardCount: 1,
    settings,
    durability,
    tickMs: 50,
    electionTicks: 6,
    checksJobs: true,
    readAhead,
  };
}

class TraceLogger implements Logger {
  private readonly trace: (line: string) => void;

  constructor(trace: (line: string) => void) {
    this.trace = trace;
  }

  debug(): void {
    // Raft's debug output is verbose and adds nothing to the trace.
  }

  info(text: string, fields: LogFields = {}): void {
    this.trace(`${text} ${JSON.stringify(fields)}`);
  }

  warn(text: string, fields: LogFields = {}): void {
    this.info(text, fields);
  }

  error(text: string, fields: LogFields = {}): void {
    throw new Violation(`logged as an error: ${text} ${JSON.stringify(fields)}`);
  }

  child(): Logger {
    return this;
  }
}
