/**
 * Makes the processes of a cluster member one node. Each has its own `Network`, with a replica host
 * and a reconciler for its shards. Only the primary's joins the cluster, dials, announces and writes
 * the node's files. The coordinator mirrors what the others need of that, and collects the shards
 * that they lead.
 *
 * A replica changes processes in two steps, so that it is never open twice: its process closes it,
 * and only then does the next one become its owner.
 */
import { oncePerIteration, type Timers } from "../../../common/base/effects.ts";
import type { Network } from "../network.ts";
import type { LedShard } from "../placement/cluster-map.ts";
import type { ReplicaHost } from "../placement/replica-host.ts";
import type { PlacementTable } from "../placement/table.ts";
import { assignProcesses, type ProcessAssignment } from "./assignment.ts";
import type { MirroredState, ProcessReport } from "./channel.ts";
import type { ShardChild } from "./shard-child.ts";

export interface CoordinatorDeps {
  readonly timers: Timers;
  readonly network: Network;
  readonly replicas: ReplicaHost;
  readonly children: readonly ShardChild[];
  /** The process of each shard. Only the coordinator writes to it. */
  readonly owners: number[];
  /** Resolves when the shard processes take requests. */
  readonly ready: Promise<unknown>;
}

export class ProcessCoordinator {
  readonly released = new Set<number>();
  private readonly deps: CoordinatorDeps;
  private readonly reported = new Map<ShardChild, readonly LedShard[]>();
  private readonly schedule: () => void;
  private assignment: ProcessAssignment = new Map();
  private assigned: PlacementTable | null = null;

  /** Create it before the replicas open. */
  constructor(deps: CoordinatorDeps) {
    const { network, owners, timers } = deps;
    this.deps = deps;
    this.schedule = oncePerIteration(timers, () => void this.mirror());
    for (const [shard, process] of this.assign()) owners[shard] = process;
    network.peers.setOwners([...owners]);
    network.map.onChange(() => {
      for (const [shard, process] of this.assign()) {
        if (process !== owners[shard] && !this.released.has(shard)) void this.reassign(shard);
      }
      this.schedule();
    });
  }

  /** Returns the shards that the shard processes lead. */
  led(): LedShard[] {
    return [...this.reported.values()].flat();
  }

  report(child: ShardChild, { led, table }: ProcessReport): void {
    const { map } = this.deps.network;
    this.reported.set(child, led);
    if (table) map.adopt(table);
    map.refresh();
  }

  /** Resolves when the shard processes have the current state, and have opened their replicas. */
  async mirror(children = this.deps.children): Promise<void> {
    await this.deps.ready;
    await Promise.all(children.map((child) => child.mirror(() => this.state())));
  }

  /** Mirrors the contacts, by which the processes avoid a split brain. Call it periodically. */
  tick(): void {
    if (this.deps.network.cluster.file?.soleBootstrap) this.schedule();
  }

  private state(): MirroredState | null {
    const { network, owners } = this.deps;
    const { cluster, map, transport } = network;
    if (!cluster.file || !map.table?.version) return null;
    const led = map.announcementOf(cluster.self.storeId)?.led ?? [];
    const { file } = cluster;
    const { released } = this;
    return { file, table: map.table, contacts: transport.contacts(), owners, released, led };
  }

  /** Returns the assignment if the table has changed, and otherwise an empty one. */
  private assign(): ProcessAssignment {
    const { network, children } = this.deps;
    const { table } = network.map;
    if (table === this.assigned) return new Map();
    const self = network.cluster.self.storeId;
    this.assigned = table;
    this.assignment = assignProcesses(this.assignment, table, self, children.length + 1);
    return this.assignment;
  }

  private async reassign(shard: number): Promise<void> {
    const { network, replicas, children, owners } = this.deps;
    const from = owners[shard] ?? 0;
    const child = children[from - 1];
    this.released.add(shard);
    if (child) await this.mirror([child]);
    await (child ? child.channel.request("sync", shard) : replicas.sync(shard));
    owners[shard] = this.assignment.get(shard) ?? from;
    this.released.delete(shard);
    network.peers.setOwners([...owners]);
    this.schedule();
    await replicas.sync(shard);
  }
}
