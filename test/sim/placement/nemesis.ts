/** Faults and operator actions. They come in bursts, and mostly hit the nodes of a running move. */
import { QueueError } from "../../../src/common/base/errors.ts";
import {
  addNode,
  drainNode,
  editTable,
  removeNode,
  replaceStore,
  setPaused,
  setReplicas,
  undrainNode,
} from "../../../src/server/cluster/placement/edits.ts";
import { holdersOf, type PlacementTable } from "../../../src/server/cluster/placement/table.ts";
import type { SimNode, SimProcess } from "./node.ts";
import type { PlacementWorld } from "./world.ts";

const burstMs = 300_000;
const faultMs = 2_000;

export class PlacementNemesis {
  private readonly world: PlacementWorld;
  /** Ends each of the faults in effect. */
  private readonly remedies = new Set<() => void>();
  private editsInFlight = 0;
  private isStopped = false;
  /** Changing the number of replicas moves every shard, so only some runs do it. */
  private resizesLeft: number;

  constructor(world: PlacementWorld) {
    this.world = world;
    this.resizesLeft = world.random.pick([0, 0, 0, 1, 2]);
    this.after(10_000, () => this.burst());
  }

  stop(): void {
    this.isStopped = true;
    for (const remedy of this.remedies) remedy();
  }

  /** Returns whether no edit is in flight and moves may start. If paused, it resumes them. */
  hasResumed(): boolean {
    if (this.world.table.isPaused) this.edit("resume", (table) => setPaused(table, false));
    return this.editsInFlight === 0 && !this.world.table.isPaused;
  }

  private after(ms: number, action: () => void): void {
    this.world.time.after(1000 * ms, () => {
      if (!this.isStopped) action();
    });
  }

  private burst(): void {
    const { random } = this.world;
    this.after(burstMs / 2 + random.around(burstMs / 2), () => this.burst());
    this.operate();
    for (let count = random.between(3, 15), atMs = 0; count > 0; count--) {
      atMs += random.around(faultMs);
      this.after(atMs, () => (random.chance(0.15) ? this.operate() : this.injectFault()));
    }
  }

  private victim(): SimNode {
    const { random, table, groups, nodes } = this.world;
    const moving = table.shards.filter(({ isMoving }) => isMoving);
    const choice = random.unit();
    let id = random.pick(table.nodes).storeId;
    if (choice < 0.15) id = groups[0]?.leader?.selfId ?? id;
    else if (choice < 0.85 && moving.length > 0) id = random.pick(holdersOf(random.pick(moving)));
    return nodes.get(id) as SimNode;
  }

  private during(name: string, meanMs: number, set: (isOn: boolean) => void): void {
    const { world } = this;
    const remedy = () => {
      world.note(`ends: ${name}`);
      this.remedies.delete(remedy);
      set(false);
    };
    world.note(name);
    world.figures.faults++;
    set(true);
    this.remedies.add(remedy);
    this.after(world.random.around(meanMs), remedy);
  }

  private injectFault(): void {
    const { world } = this;
    const { random } = world;
    const node = this.victim();
    const choice = random.unit();
    if (choice < 0.35) this.crash(node);
    else if (choice < 0.55) this.partition(node);
    else if (choice < 0.65) {
      const other = this.victim();
      if (other === node) return;
      this.during(`${node.storeId} loses ${other.storeId}`, 20_000, (isOn) => {
        if (isOn) node.cutOff.add(other.storeId);
        else node.cutOff.delete(other.storeId);
        world.connectionsChanged([node]);
      });
    } else if (choice < 0.85) {
      const others = [...world.nodes.values()].filter(() => random.chance(0.3));
      const stale = [node, ...others];
      const delayMs = random.pick([3_000, 30_000]);
      this.during(`${stale.map((one) => one.storeId)} get tables late`, 30_000, (isOn) => {
        for (const one of stale) one.tableDelayMs = isOn ? delayMs : 0;
      });
      this.after(random.around(delayMs / 2), () => this.deposeFor(stale));
    } else if (choice < 0.95) {
      this.during(`the disk of ${node.storeId} is full`, 30_000, (isOn) => {
        node.isDiskFull = isOn;
        node.process?.announce();
      });
    } else this.destroy(node);
  }

  private crash(node: SimNode): void {
    const { world } = this;
    this.during(`${node.storeId} crashes`, world.random.pick([2_000, 10_000, 40_000]), (isOn) =>
      isOn ? world.crash(node) : world.start(node),
    );
  }

  /** Lets nodes compete for the leadership of shards whose last move they have not heard of. */
  private deposeFor(stale: readonly SimNode[]): void {
    const { table, groups, nodes } = this.world;
    const missed = groups.filter(({ id, voters }) => {
      const { version = 0, isMoving } = table.shards[id] ?? {};
      const unaware = stale.filter((node) => version > (node.table?.version ?? 0));
      return !isMoving && unaware.some(({ storeId }) => voters.includes(storeId));
    });
    for (const { leader } of missed.slice(0, 2)) {
      if (leader) this.crash(nodes.get(leader.selfId) as SimNode);
    }
  }

  private partition(node: SimNode): void {
    const { world } = this;
    const { random } = world;
    const share = random.pick([0, 0, 0, 0, 0.04, 0.04, 0.4]);
    const cut = [node, ...[...world.nodes.values()].filter(() => random.chance(share))];
    const side = ++world.figures.partitions;
    this.during(`${cut.map((one) => one.storeId)} are cut off`, 10_000, (isOn) => {
      for (const one of cut) one.side = isOn ? side : 0;
      world.connectionsChanged(cut);
    });
  }

  /** Whether the data of a destroyed node has yet to be rebuilt. */
  private get isRepairing(): boolean {
    const { table, nodes } = this.world;
    return table.shards.some((shard) => holdersOf(shard).some((id) => nodes.get(id)?.isGone));
  }

  /** Destroys a node's disk if every shard can survive that. The node may return with a new one. */
  private destroy(node: SimNode): void {
    const { world } = this;
    const { table, groups } = world;
    const sets = [...table.shards, ...groups.map(({ membership }) => membership)];
    const isJoint = groups.some(({ membership }) =>
      [1, 2].includes(membership.votersOutgoing.length),
    );
    const isRedundant = table.replicas !== 1 && sets.every(({ voters }) => voters.length >= 3);
    if (!isRedundant || isJoint || this.isRepairing || node.isGone || this.editsInFlight > 0)
      return;
    world.note(`${node.storeId} is destroyed`);
    world.figures.faults++;
    node.isGone = true;
    world.crash(node);
    if (world.random.chance(0.5)) return;
    this.after(world.random.around(20_000), () => {
      const next = world.createNode(node);
      world.start(next);
      this.edit(`replace ${node.storeId}`, (current) => replaceStore(current, next));
    });
  }

  private operate(): void {
    const { world } = this;
    const { random } = world;
    const { nodeId } = this.victim();
    const choice = random.unit();
    const later = (action: () => void) => this.after(random.around(8_000), action);
    if (this.resizesLeft > 0 && random.chance(0.3)) {
      const replicas = random.pick(this.isRepairing ? ([3, 5] as const) : ([1, 3, 3, 5] as const));
      this.resizesLeft--;
      this.edit(`set replicas to ${replicas}`, (table) => setReplicas(table, replicas));
    } else if (choice < 0.3) {
      const node = world.createNode();
      world.start(node);
      // The controller has to learn the zone from the node.
      this.edit(`add ${node.nodeId}`, (table) => addNode(table, { ...node, zone: "" }));
    } else if (choice < 0.7) {
      this.edit(`drain ${nodeId}`, (table) => drainNode(table, nodeId));
      if (random.chance(0.3)) return;
      later(() => this.edit(`undrain ${nodeId}`, (table) => undrainNode(table, nodeId)));
    } else if (choice < 0.9) {
      this.edit(`remove ${nodeId}`, (table, process) => removeNode(table, nodeId, process));
    } else {
      this.edit("pause", (table) => setPaused(table, true));
      later(() => this.edit("resume", (table) => setPaused(table, false)));
    }
  }

  /** Submits an edit through any running node. It may be refused, or lost in a fault. */
  private edit(
    name: string,
    change: (table: PlacementTable, process: SimProcess) => PlacementTable,
  ): void {
    const { world } = this;
    const process = world.random.pick([...world.nodes.values()].flatMap((n) => n.process ?? []));
    world.note(`operator: ${name}`);
    this.editsInFlight++;
    // The process may crash, and then its promise never settles.
    world.time.after(10_000_000, () => this.editsInFlight--);
    editTable(process, process, (table) => change(table, process)).catch((error: unknown) => {
      if (error instanceof QueueError) world.note(`operator: ${name} fails: ${error.message}`);
      else world.fail(error);
    });
  }
}
