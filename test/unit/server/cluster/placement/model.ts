/** A cluster in which a move finishes whenever the test says so, for tests of the planner. */
import assert from "node:assert/strict";
import { type StoreId, toStoreId } from "../../../../../src/common/base/brand.ts";
import type { NodeAnnouncement } from "../../../../../src/server/cluster/placement/cluster-map.ts";
import { addNode } from "../../../../../src/server/cluster/placement/edits.ts";
import { advanceTable, initialTable } from "../../../../../src/server/cluster/placement/planner.ts";
import {
  holdersOf,
  type PlacementTable,
  type ReplicaCount,
  type ShardAssignment,
} from "../../../../../src/server/cluster/placement/table.ts";
import { invalidFieldOf } from "../../../../../src/server/cluster/placement/table-codec.ts";

export const nameOf = (n: number) => `n${String(n).padStart(3, "0")}`;

/** Returns node number `n`, whose store id is `n` too. */
export function member(n: number, zone = "") {
  return { storeId: toStoreId(n), nodeId: nameOf(n), raft: `r${n}`, http: "", grpc: "", zone };
}

export function members(count: number, zones = 0) {
  return Array.from({ length: count }, (_, i) => member(i + 1, zones ? `z${i % zones}` : ""));
}

export const spread = (counts: readonly number[]) => Math.max(...counts) - Math.min(...counts);

export class Model {
  table: PlacementTable;
  readonly down = new Set<number>();
  readonly full = new Set<number>();
  concurrentMoves = 4;
  /** The replicas that have been assigned to a node which had none of that shard. */
  copies = 0;
  /** Decides whether a move that can finish does so in this step. */
  finishes: (shard: number) => boolean = () => true;
  /** The voters of each shard before its current move. */
  private readonly voters: (readonly StoreId[])[];

  constructor(nodes: number, shards: number, replicas: ReplicaCount, zones = 0) {
    this.table = { ...initialTable(members(nodes, zones), shards, replicas, "c"), version: 1 };
    this.voters = this.table.shards.map(({ voters }) => voters);
  }

  announcementOf(storeId: StoreId): NodeAnnouncement | null {
    if (this.down.has(storeId)) return null;
    const led = this.table.shards.flatMap((assignment, shard) => {
      if (this.leaderOf(shard) !== storeId) return [];
      const isReady = (id: number) => !this.down.has(id) && !this.full.has(id);
      const isDone = (assignment.joining ?? []).every(isReady) && this.finishes(shard);
      return [{ shard, term: 1, reachedVersion: isDone ? assignment.version : 0 }];
    });
    return { tableVersion: this.table.version, zone: "", isDiskFull: this.full.has(storeId), led };
  }

  private leaderOf(shard: number): StoreId | undefined {
    const former = this.voters[shard] ?? [];
    const up = former.filter((id) => !this.down.has(id));
    return 2 * up.length > former.length ? up[0] : undefined;
  }

  edit(change: (table: PlacementTable) => PlacementTable): this {
    this.table = { ...change(this.table), version: this.table.version + 1 };
    assert.equal(invalidFieldOf(this.table), null);
    return this;
  }

  add(n: number, zone = ""): this {
    return this.edit((table) => addNode(table, member(n, zone)));
  }

  /** Disconnects a node and marks it as dead, as the controller does. */
  kill(n: number): this {
    this.down.add(n);
    return this.markDead(n, true);
  }

  revive(n: number): this {
    this.down.delete(n);
    return this.markDead(n, false);
  }

  private markDead(n: number, isDead: boolean): this {
    const nodes = this.table.nodes.map((node) => (node.storeId === n ? { ...node, isDead } : node));
    return this.edit((table) => ({ ...table, nodes }));
  }

  /** Runs one step and checks the rules that hold for every step. Returns false if it did nothing. */
  step(): boolean {
    const before = this.table;
    const announced = new Map(before.nodes.map((n) => [n.storeId, this.announcementOf(n.storeId)]));
    const peers = { announcementOf: (id: StoreId) => announced.get(id) ?? null };
    for (const { shard, reachedVersion } of [...announced.values()].flatMap((a) => a?.led ?? [])) {
      if (reachedVersion > 0) this.voters[shard] = before.shards[shard]?.voters ?? [];
    }
    const next = advanceTable(before, peers, this.concurrentMoves);
    if (next === before) return false;
    this.edit(() => next);
    for (const [id, shard] of next.shards.entries()) {
      this.checkChange(before.shards[id] as ShardAssignment, shard);
    }
    const [held, holding] = [before, next].map(({ shards }) => new Set(shards.flatMap(holdersOf)));
    for (const { storeId, state, isDead } of next.nodes) {
      if (state !== "active" || isDead || !held?.has(storeId) || this.full.has(storeId)) continue;
      const wasJoining = before.shards.some((shard) => shard.leaving.includes(storeId));
      assert.ok(holding?.has(storeId) || wasJoining, `node ${storeId} loses its last replica`);
    }
    return true;
  }

  private checkChange(old: ShardAssignment, shard: ShardAssignment): void {
    for (const id of holdersOf(shard).filter((one) => !holdersOf(old).includes(one))) {
      this.copies++;
      const node = this.table.nodes.find(({ storeId }) => storeId === id);
      assert.ok(node?.state === "active" && !this.down.has(id), `node ${id} gets a replica`);
      assert.ok(!this.full.has(id) || this.table.replicas === "all", `full ${id} gets a replica`);
    }
    for (const id of [...old.voters, ...old.learners]) {
      assert.ok(holdersOf(shard).includes(id), `member ${id} is not listed as leaving`);
    }
    const count = shard.voters.length;
    assert.ok(count <= old.voters.length || count % 2 === 1, `the voters grow to ${count}`);
  }

  /** Steps until nothing changes. */
  settle(): this {
    for (let steps = 0; this.step(); steps++) assert.ok(steps < 2_000, "the planner converges");
    return this;
  }

  get moving(): ShardAssignment[] {
    return this.table.shards.filter(({ isMoving }) => isMoving);
  }

  /** Returns for each active node the number of shards that list it. */
  count(listOf: (shard: ShardAssignment) => readonly StoreId[]): number[] {
    const { nodes, shards } = this.table;
    const active = nodes.filter(({ state, isDead }) => state === "active" && !isDead);
    return active.map(({ storeId }) => shards.filter((s) => listOf(s).includes(storeId)).length);
  }

  get voterCounts(): number[] {
    return this.count(({ voters }) => voters);
  }

  get leaderCounts(): number[] {
    return this.count(({ leader }) => [leader]);
  }

  /** The different sizes of the shards, as "voters+learners". */
  get sizes(): string[] {
    return [...new Set(this.table.shards.map((s) => `${s.voters.length}+${s.learners.length}`))];
  }

  /** The number of shards of which one zone has most voters. */
  get zoneMajorities(): number {
    const zones = new Map(this.table.nodes.map((n) => [n.storeId, n.zone || n.nodeId]));
    const hasMajority = ({ voters }: ShardAssignment) =>
      voters.some(
        (a) => 2 * voters.filter((b) => zones.get(a) === zones.get(b)).length > voters.length,
      );
    return this.table.shards.filter(hasMajority).length;
  }
}
