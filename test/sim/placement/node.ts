/** A machine, and its process with the real controller, reconciler and replica host. */
import { type ShardId, type StoreId, toStoreId } from "../../../src/common/base/brand.ts";
import type { Logger, Timers } from "../../../src/common/base/effects.ts";
import { QueueError } from "../../../src/common/base/errors.ts";
import type { Replica } from "../../../src/engine/shard/replication/replica.ts";
import type { Shard, ShardListener } from "../../../src/engine/shard/shard-port.ts";
import type { Tombstone } from "../../../src/engine/storage/replica-file.ts";
import type {
  ReplicaDirectories,
  ShardDirectory,
} from "../../../src/engine/storage/store-directory.ts";
import type {
  ClusterMap,
  NodeAnnouncement,
  PlacementStore,
} from "../../../src/server/cluster/placement/cluster-map.ts";
import { PlacementController } from "../../../src/server/cluster/placement/controller.ts";
import { Reconciler } from "../../../src/server/cluster/placement/reconciler.ts";
import { ReplicaHost } from "../../../src/server/cluster/placement/replica-host.ts";
import type { PlacementTable } from "../../../src/server/cluster/placement/table.ts";
import { MachineClock, ProcessTime } from "../clock.ts";
import type { SimGroup } from "./group.ts";
import { ReplicaDisk, SimReplica, type SimShard } from "./replica.ts";
import type { PlacementWorld } from "./world.ts";

const callMs = 5_000;
/** How late the periodic timers of a process fire once nothing has happened to it for that long. */
const idleMs = 5_000;

const ignore = () => undefined;
const logger: Logger = {
  debug: ignore,
  info: ignore,
  warn: ignore,
  error: ignore,
  child: () => logger,
};

export class SimNode {
  readonly storeId: StoreId;
  readonly nodeId: string;
  readonly zone: string;
  readonly raft = "";
  readonly http = "";
  readonly grpc = "";
  /** The shards on disk. A value is null until the replica is first opened. */
  readonly disks = new Map<number, ReplicaDisk | null>();
  readonly tombstones = new Map<number, Tombstone>();
  table: PlacementTable | null = null;
  process: SimProcess | null = null;
  isDiskFull = false;
  /** Whether it never starts again. */
  isGone = false;
  /** Nodes reach each other if they are on the same side, and neither has cut the other off. */
  side = 0;
  readonly cutOff = new Set<StoreId>();
  /** The delay of the tables that its peers send. */
  tableDelayMs = 0;

  constructor(storeId: number, nodeId: string, zone: string) {
    this.storeId = toStoreId(storeId);
    this.nodeId = nodeId;
    this.zone = zone;
  }
}

export class SimProcess implements ClusterMap, PlacementStore {
  readonly world: PlacementWorld;
  readonly node: SimNode;
  readonly storeId: StoreId;
  readonly time: ProcessTime;
  /** The newest version that is on its way to this process. */
  private expectedVersion = 0;
  private announced: NodeAnnouncement;
  private isAnnouncing = false;
  private activeMs = 0;
  private readonly shards: (Shard | null)[];
  private readonly listeners: (() => void)[] = [];
  private readonly reconciler: Reconciler;

  constructor(world: PlacementWorld, node: SimNode) {
    const { storeId, zone, isDiskFull } = node;
    const { repairMs, concurrentMoves, groups } = world;
    const clock = new ProcessTime(new MachineClock(world.time, 0, 1));
    this.world = world;
    this.node = node;
    this.storeId = storeId;
    this.time = clock;
    this.shards = groups.map(() => null);
    this.announced = { tableVersion: node.table?.version ?? 0, zone, isDiskFull, led: [] };
    const timers: Timers = {
      after: (ms, callback) => clock.after(this.isIdle ? Math.max(ms, idleMs) : ms, callback),
      soon: (callback) => clock.soon(callback),
    };
    const deps = { map: this, store: this, shards: this.shards, clock, timers, logger };
    const leaderTerm = () => (this.shards[0]?.leads ? this.shards[0].group.term : null);
    const measure = async () => null;
    new PlacementController({ ...deps, leaderTerm, measure, repairMs, concurrentMoves });
    this.reconciler = new Reconciler({
      ...deps,
      peers: {
        isEligible: (id) => this.announcementOf(id)?.isDiskFull === false,
        isStopping: () => false,
      },
      onReached: () => this.announce(),
    });
    const host = new ReplicaHost({
      ...deps,
      timers: clock,
      storeId,
      directories: this.directories(),
      open: async ({ shard, tombstone }, start, changed) => {
        await this.diskDelay();
        const disk = node.disks.get(shard) ?? new ReplicaDisk(start, tombstone);
        node.disks.set(shard, disk);
        return new SimReplica(this, groups[shard] as SimGroup, disk, changed) as unknown as Replica;
      },
      listener: () => ({ leadership: ignore }) as unknown as ShardListener,
      fatal: (error) => world.fail(error),
    });
    host.follow(this);
    host
      .open((shard) => {
        const { start } = groups[shard] as SimGroup;
        return start.membership.voters.includes(storeId) ? start : null;
      })
      .catch((error: unknown) => world.fail(error));
  }

  private get isIdle(): boolean {
    return this.time.monotonicMs() - this.activeMs > idleMs && !this.shards[0]?.leads;
  }

  private diskDelay(): Promise<void> {
    return new Promise((resolve) => this.time.after(this.world.random.around(20), resolve));
  }

  private directories(): ReplicaDirectories {
    const { disks, tombstones } = this.node;
    const tombstoneOf = (shard: ShardId) => tombstones.get(shard) ?? null;
    const directoryOf = (shard: ShardId) =>
      ({ shard, tombstone: tombstoneOf(shard) }) as ShardDirectory;
    return {
      tombstoneOf,
      find: (shard) => (disks.has(shard) ? directoryOf(shard) : null),
      create: async (shard) => {
        await this.diskDelay();
        disks.set(shard, null);
        return directoryOf(shard);
      },
      remove: async (shard, tombstone) => {
        tombstones.set(shard, tombstone);
        disks.delete(shard);
        await this.diskDelay();
      },
    };
  }

  reaches(storeId: StoreId): boolean {
    const { node } = this;
    const peer = this.world.nodes.get(storeId);
    if (!peer?.process || !this.time.alive || peer.side !== node.side) return false;
    return !node.cutOff.has(storeId) && !peer.cutOff.has(node.storeId);
  }

  // The cluster map

  get table(): PlacementTable | null {
    return this.node.table;
  }

  adopt(table: PlacementTable): void {
    if (table.version <= (this.table?.version ?? 0) || !this.time.alive) return;
    this.node.table = table;
    this.notify();
    this.announce();
    this.passTableOn();
  }

  passTableOn(): void {
    const { table, world } = this;
    for (const { process: peer, storeId, tableDelayMs, table: known } of world.nodes.values()) {
      if (!table || !peer || table.version <= peer.expectedVersion) continue;
      if (table.version <= (known?.version ?? 0) || !this.reaches(storeId)) continue;
      peer.expectedVersion = table.version;
      peer.time.after(tableDelayMs + world.random.around(20), () => peer.adopt(table));
    }
  }

  announcementOf(storeId: StoreId): NodeAnnouncement | null {
    return this.reaches(storeId)
      ? (this.world.nodes.get(storeId)?.process?.announced ?? null)
      : null;
  }

  onChange(listener: () => void): () => void {
    this.listeners.push(listener);
    return ignore;
  }

  notify(): void {
    for (const listener of this.listeners) listener();
  }

  /** Publishes this node's state after a delay. Only controllers act on the notification. */
  announce(): void {
    this.activeMs = this.time.monotonicMs();
    if (this.isAnnouncing) return;
    this.isAnnouncing = true;
    this.time.after(this.world.random.around(30), () => {
      const { zone, isDiskFull, disks } = this.node;
      const led = [...disks.keys()]
        .filter((shard) => this.shards[shard]?.leads)
        .map((shard) => ({
          shard,
          term: this.shards[shard]?.group.term ?? 0,
          reachedVersion: this.reconciler.reachedVersion(shard),
        }));
      this.isAnnouncing = false;
      this.announced = { tableVersion: this.table?.version ?? 0, zone, isDiskFull, led };
      this.world.notifyControllers();
    });
  }

  // The placement store

  read(): Promise<PlacementTable | null> {
    return this.call((leader, reply) => {
      leader.reads.barrier().then(() => reply(leader.table), ignore);
    });
  }

  write(table: PlacementTable, storedVersion: number): Promise<boolean> {
    const data = Buffer.alloc(4);
    data.writeUInt32BE(this.world.tableWrites.push({ table, storedVersion }) - 1);
    return this.call((leader, reply) => leader.propose(data, reply));
  }

  /** Runs a request on any reachable replica that considers itself the leader of shard 0. */
  private call<T>(run: (leader: SimShard, reply: (result: T) => void) => void): Promise<T> {
    const { time, world } = this;
    return new Promise((resolve, reject) => {
      const timeout = time.after(callMs, () => reject(new QueueError("no_leader", "no response")));
      time.after(world.random.around(5), () => {
        const replicas = [...(world.groups[0] as SimGroup).replicas.values()];
        const leader = replicas.find(
          ({ shard }) => shard.leads && this.reaches(shard.selfId),
        )?.shard;
        if (!leader) return;
        run(leader, (result) => {
          if (!this.reaches(leader.selfId)) return;
          timeout.cancel();
          time.after(world.random.around(5), () => resolve(result));
        });
      });
    });
  }
}
