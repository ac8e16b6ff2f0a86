import assert from "node:assert/strict";
import { test } from "node:test";
import type { StoreId } from "../../../../../src/common/base/brand.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import type {
  ClusterMap,
  PlacementStore,
} from "../../../../../src/server/cluster/placement/cluster-map.ts";
import { PlacementController } from "../../../../../src/server/cluster/placement/controller.ts";
import {
  addNode,
  editTable,
  setPaused,
} from "../../../../../src/server/cluster/placement/edits.ts";
import type {
  PlacementTable,
  ReplicaCount,
} from "../../../../../src/server/cluster/placement/table.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../../../../sim/clock.ts";
import { Model, member } from "./model.ts";

const repairMs = 10_000;
const ignore = () => undefined;
const measure = async () => null;
const logger = { debug: ignore, info: ignore, warn: ignore, error: ignore, child: () => logger };

/** The map and the store of a node that runs the controller, starting at version 0. */
class ControlledCluster implements ClusterMap, PlacementStore {
  readonly model: Model;
  readonly time = new VirtualTime();
  stored: PlacementTable | null = null;
  term: number | null = 1;
  isUnavailable = false;
  peerVersion = 0;
  zone = "";
  calls = 0;
  changed: () => void = ignore;

  constructor(replicas: ReplicaCount = 3) {
    this.model = new Model(4, 4, replicas);
    this.model.table = { ...this.model.table, version: 0 };
    const clock = new ProcessTime(new MachineClock(this.time, 0, 1));
    const deps = { map: this, store: this, clock, timers: clock, logger, repairMs, measure };
    new PlacementController({ ...deps, leaderTerm: () => this.term, concurrentMoves: 4 });
  }

  get table(): PlacementTable {
    return this.model.table;
  }

  adopt(table: PlacementTable): void {
    if (table.version <= this.table.version) return;
    this.model.table = table;
    this.changed();
  }

  announcementOf(storeId: StoreId) {
    const announced = this.model.announcementOf(storeId);
    return announced && { ...announced, zone: this.zone, tableVersion: this.peerVersion };
  }

  onChange(listener: () => void): () => void {
    this.changed = listener;
    return ignore;
  }

  async read(): Promise<PlacementTable | null> {
    this.calls++;
    if (this.isUnavailable) throw new QueueError("no_leader", "no leader");
    return this.stored;
  }

  async write(table: PlacementTable, storedVersion: number): Promise<boolean> {
    this.calls++;
    if (storedVersion !== (this.stored?.version ?? 0)) return false;
    this.stored = table;
    return true;
  }

  async run(ms: number): Promise<this> {
    let isOver = false;
    this.time.after(ms * 1000, () => {
      isOver = true;
    });
    await this.time.run(() => isOver);
    return this;
  }

  get dead(): number[] {
    return this.table.nodes.filter(({ isDead }) => isDead).map(({ storeId }) => storeId);
  }
}

test("the controller commits version 1 without a move, and then leaves the store alone", async () => {
  const cluster = new ControlledCluster();
  const { shards } = cluster.table;
  await cluster.run(60_000);
  assert.deepEqual(
    [cluster.stored?.version, cluster.stored?.shards, cluster.calls],
    [1, shards, 2],
  );
});

test("it waits while version 0 is incomplete or a peer has a newer table", async () => {
  const cluster = new ControlledCluster();
  const { table } = cluster;
  cluster.zone = "a";
  cluster.model.table = { ...table, nodes: table.nodes.slice(1) };
  assert.equal((await cluster.run(3_000)).stored, null);
  cluster.model.table = table;
  cluster.peerVersion = 7;
  assert.equal((await cluster.run(3_000)).stored, null);
  cluster.adopt({ ...table, version: 7 });
  const { version, nodes } = (await cluster.run(1)).table;
  assert.deepEqual([version, cluster.stored?.version, nodes[0]?.zone], [8, 8, "a"]);
});

test("moves follow each other without waiting for a tick", async () => {
  const cluster = await new ControlledCluster().run(1);
  await editTable(cluster, cluster, (table) => addNode(addNode(table, member(5)), member(6)));
  assert.deepEqual((await cluster.run(1)).model.voterCounts, [2, 2, 3, 3, 2, 2]);
  assert.deepEqual(cluster.model.moving, []);
});

test("a node is dead after the repair time under one controller, and alive when it returns", async () => {
  const cluster = await new ControlledCluster().run(1);
  cluster.model.down.add(4);
  cluster.changed();
  await cluster.run(repairMs - 2_000);
  cluster.term = 2;
  assert.deepEqual((await cluster.run(repairMs - 2_000)).dead, []);
  assert.deepEqual((await cluster.run(4_000)).dead, [4]);
  assert.deepEqual(cluster.model.voterCounts, [4, 4, 4]);
  cluster.term = 3;
  assert.deepEqual((await cluster.run(2_000)).dead, [4]);
  cluster.model.down.clear();
  assert.deepEqual((await cluster.run(2_000)).model.voterCounts, [3, 3, 3, 3]);
});

test("with all, no node is ever dead", async () => {
  const cluster = new ControlledCluster("all");
  cluster.model.down.add(4);
  assert.deepEqual((await cluster.run(3 * repairMs)).dead, []);
});

test("it acts only while it leads, and retries once per tick while the store fails", async () => {
  const cluster = new ControlledCluster();
  cluster.isUnavailable = true;
  assert.equal((await cluster.run(2_500)).calls, 3);
  cluster.isUnavailable = false;
  cluster.term = null;
  assert.equal((await cluster.run(5_000)).calls, 3);
  cluster.term = 2;
  assert.equal((await cluster.run(1_000)).stored?.version, 1);
});

test("concurrent edits are all committed, and none before the first table", async () => {
  const cluster = new ControlledCluster();
  const pause = () => editTable(cluster, cluster, (table) => setPaused(table, true));
  await assert.rejects(pause(), { code: "no_leader" });
  await cluster.run(1);
  const add = (n: number) => editTable(cluster, cluster, (table) => addNode(table, member(n)));
  await Promise.all([add(5), pause(), add(6)]);
  assert.deepEqual([cluster.stored?.nodes.length, cluster.stored?.isPaused], [6, true]);
});
