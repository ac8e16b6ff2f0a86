/**
 * A small cluster in virtual time: real shards and routers, stores in memory, and a network without
 * faults that tests can cut. For tests of one behaviour; the simulator combines all faults.
 */
import {
  type ShardId,
  type StoreId,
  toShardId,
  toStoreId,
} from "../../../../src/common/base/brand.ts";
import type { Logger } from "../../../../src/common/base/effects.ts";
import { bootstrapLogStart, emptyLogStart } from "../../../../src/engine/shard/recovery.ts";
import type { Durability } from "../../../../src/engine/shard/replication/append-writer.ts";
import type { GroupMembers } from "../../../../src/engine/shard/replication/members.ts";
import { PeerLink } from "../../../../src/engine/shard/replication/peer-link.ts";
import { Replica } from "../../../../src/engine/shard/replication/replica.ts";
import { createReplicaStores } from "../../../../src/engine/shard/replication/replica-stores.ts";
import { Ticker } from "../../../../src/engine/shard/replication/ticker.ts";
import type { LiveShard } from "../../../../src/engine/shard/shard.ts";
import { GroupCommit } from "../../../../src/engine/storage/group-commit.ts";
import { openDataDirectory } from "../../../../src/engine/storage/store-directory.ts";
import {
  type Channel,
  nodeGroup,
  type Transport,
  type TransportListener,
} from "../../../../src/engine/transport/transport.ts";
import { ShardLeaders } from "../../../../src/server/cluster/shard-leaders.ts";
import { createHandler, moduleRegistry } from "../../../../src/server/node/features.ts";
import { RpcClient } from "../../../../src/server/router/remote/rpc-client.ts";
import { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../../../sim/clock.ts";
import { liveShard } from "../../../sim/live-shard.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { createMemoryStoreCopier } from "../../../sim/memory-store-copy.ts";
import { Stream } from "../../../sim/random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const silent = { observe: () => undefined };
const metrics = { batchOps: silent, batchBytes: silent, syncSeconds: silent };
const quiet: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
  child: () => quiet,
};
const settings = {
  backoffPolicy: "fixed",
  backoffBaseMs: 1000,
  backoffMaxMs: 10_000,
  doneRetentionMs: 3_600_000,
  failedRetentionMs: 3_600_000,
} as const;

export class LabNode {
  readonly storeId: StoreId;
  readonly name: string;
  readonly machine: MachineClock;
  readonly disk: VirtualDisk;
  life: ProcessTime;
  replicas: Replica[] = [];
  router: ShardRouter | null = null;
  link: PeerLink | null = null;
  shards: LiveShard[] = [];
  replacements = 0;
  /** The duration of each operation on its disk. */
  diskUs = 300;
  private readonly lab: Lab;
  private readonly random: Stream;

  constructor(lab: Lab, number: number) {
    this.lab = lab;
    this.storeId = toStoreId(number);
    this.name = `n${number}`;
    this.machine = new MachineClock(lab.time, 1_800_000_000_000 + number * 1_000_000, 1);
    this.life = new ProcessTime(this.machine);
    this.random = new Stream(number, "lab");
    this.disk = new VirtualDisk({
      unit: () => this.random.unit(),
      schedule: (callback) => this.life.schedule(this.diskUs, callback),
    });
  }

  get shard(): LiveShard {
    return this.shards[0] as LiveShard;
  }

  async start(initialMembers: GroupMembers | null): Promise<void> {
    const { disk, lab } = this;
    const life = new ProcessTime(this.machine);
    this.life = life;
    const files = createMemoryFiles(disk);
    const openStore = (path: string, options: { readonly createIfMissing: boolean }) =>
      createMemoryKv(disk, path, options);
    const random = this.random.source;
    const directory = await openDataDirectory(
      { files, random, openStore },
      {
        root: "/data",
        expect: { nodeId: this.name, shardCount: lab.shardIds.length, clusterNodes: [] },
        create: true,
        allowUnsafeFilesystem: true,
      },
    );
    const onFatal = (error: unknown) => {
      if (life.alive) this.lab.errors.push(error);
    };
    const transport = lab.transport(this);
    const link = new PeerLink({ transport, timers: life });
    const calls = new RpcClient({ transport, timers: life, random, isConnected: () => false });
    this.link = link;
    link.setNode({
      frame: (from, type, body) => calls.frame(from, type, body),
      peerConnected: () => undefined,
      peerDisconnected: (storeId) => calls.peerGone(storeId),
      rejected: () => undefined,
    });
    const ids = initialMembers?.map(({ storeId }) => storeId) ?? [];
    const founding = initialMembers ? bootstrapLogStart(ids, initialMembers) : emptyLogStart;
    const ticker = new Ticker(life, 50);
    this.replicas = [];
    this.shards = [];
    for (const place of directory.shards) {
      const stores = createReplicaStores({
        files,
        path: place.path,
        openKv: (path) => createMemoryKv(disk, path, { createIfMissing: false }),
        createCommit: (kv) => new GroupCommit({ kv, clock: life, metrics, onFatal }),
        hasSpace: () => true,
      });
      const replica = await Replica.open(
        {
          registry: moduleRegistry,
          stores,
          clock: life,
          timers: life,
          random,
          logger: quiet,
          peers: link,
          ticker,
          onFatal,
          copier: createMemoryStoreCopier(disk),
          replaced: (shard) => {
            this.shards[place.shard] = liveShard(shard);
            this.replacements++;
          },
        },
        {
          shard: place.shard,
          shardCount: lab.shardIds.length,
          storeId: this.storeId,
          settings,
          bootstrap: founding,
          tickMs: 50,
          electionTicks: 6,
          checksJobs: true,
          durability: lab.durability,
        },
      );
      this.replicas.push(replica);
      this.shards.push(liveShard(replica.shard));
    }
    const map = { table: null, announcementOf: () => null };
    const leaders = new ShardLeaders({ shards: this.shards, map, connected: new Map() });
    this.router = new ShardRouter({
      registry: moduleRegistry,
      createHandler,
      shards: this.shards,
      clock: life,
      timers: life,
      nodeId: this.name,
      cluster: {
        calls,
        forward: lab.forward,
        leaderOf: (shard) => leaders.leaderOf(shard),
        onRoutes: () => undefined,
      },
    });
    for (const replica of this.replicas) replica.start(this.router);
    lab.online(this);
  }

  /** Kills the process, which resets its connections. */
  crash(): void {
    this.life.alive = false;
    this.disk.crash("power");
    this.router = null;
    this.lab.offline(this);
  }
}

export interface LabOptions {
  readonly shards?: number;
  readonly forward?: boolean;
  readonly durability?: Durability;
}

export class Lab {
  readonly time = new VirtualTime();
  readonly nodes: LabNode[] = [];
  readonly errors: unknown[] = [];
  /** The types of the node-level frames that were sent. */
  readonly nodeFrames: number[] = [];
  readonly shardIds: readonly ShardId[];
  readonly forward: boolean;
  readonly durability: Durability;

  constructor({ shards = 1, forward = false, durability = { kind: "always" } }: LabOptions = {}) {
    this.shardIds = Array.from({ length: shards }, (_, i) => toShardId(i));
    this.forward = forward;
    this.durability = durability;
  }

  private readonly up = new Set<LabNode>();
  private readonly silenced = new Set<string>();

  add(): LabNode {
    const node = new LabNode(this, this.nodes.length + 1);
    this.nodes.push(node);
    return node;
  }

  members(): GroupMembers {
    return this.nodes.map(({ storeId, name }) => {
      return { storeId, nodeId: name, raft: "", http: `http://${name}`, grpc: name };
    });
  }

  online(node: LabNode): void {
    this.up.add(node);
  }

  offline(node: LabNode): void {
    this.up.delete(node);
    for (const other of this.up) {
      const { life, link } = other;
      life.after(1, () => link?.disconnected(node.storeId, true));
    }
  }

  /** Silently drops all further messages from `from` to `to`. */
  silence(from: LabNode, to: LabNode): void {
    this.silenced.add(`${from.name}>${to.name}`);
  }

  heal(): void {
    this.silenced.clear();
  }

  transport(node: LabNode): Transport {
    const deliver = (to: StoreId, channel: Channel, group: number, type: number, body: Buffer) => {
      if (group === nodeGroup) this.nodeFrames.push(type);
      const target = [...this.up].find(({ storeId }) => storeId === to);
      if (!target || !this.up.has(node)) return false;
      if (this.silenced.has(`${node.name}>${target.name}`)) return true;
      const { life, link } = target;
      life.schedule(200, () =>
        (link as TransportListener).frame(node.storeId, channel, group, type, body),
      );
      return true;
    };
    return {
      start: async () => undefined,
      setPeers: () => undefined,
      setClusterId: () => undefined,
      reject: () => undefined,
      unreachable: () => [],
      unlistedAt: () => new Set<string>(),
      contacts: () => new Map(),
      send: (to, channel, group, type, parts) =>
        deliver(to, channel, group, type, Buffer.concat(parts)),
      waitingBytes: () => 0,
      whenBelow: (_to, _channel, _bytes, callback) => node.life.soon(callback),
      peers: () => [],
      close: async () => undefined,
    };
  }

  /** Advances time until the condition holds. @throws after `withinMs` of virtual time */
  async until(what: string, condition: () => boolean, withinMs = 10_000): Promise<void> {
    const end = this.time.nowUs + withinMs * 1000;
    const beat = () => this.time.after(1_000, beat);
    const first = beat();
    let reached = false;
    await this.time.run(() => {
      reached = condition();
      return reached || this.time.nowUs > end;
    });
    first.cancel();
    if (this.errors.length > 0) throw this.errors[0];
    if (!reached) throw new Error(`${what}: not within ${withinMs} ms`);
  }

  /** Calls back when the promise is fulfilled; a rejection fails the test. */
  watch(promise: Promise<void>, done: () => void): void {
    promise.then(done).catch((error: unknown) => this.errors.push(error));
  }

  start(node: LabNode, initialMembers: GroupMembers | null, done: () => void): void {
    this.watch(node.start(initialMembers), done);
  }

  leader(shard = 0): LabNode | undefined {
    return [...this.up].find((node) => node.shards[shard]?.leads);
  }

  /** Starts a group of `count` voters and waits for its leader. */
  static async bootstrap(count: number, options: LabOptions = {}): Promise<Lab> {
    const lab = new Lab(options);
    for (let i = 0; i < count; i++) lab.add();
    const initialMembers = lab.members();
    let started = 0;
    for (const node of lab.nodes) lab.start(node, initialMembers, () => started++);
    await lab.until("all start", () => started === count);
    await lab.until("every shard has a leader", () =>
      lab.shardIds.every((shard) => lab.leader(shard) !== undefined),
    );
    return lab;
  }
}
