/**
 * The cluster operator: replaces live or lost nodes, and grows and shrinks the cluster through any
 * node's member service. Makes one change at a time, so that no group loses more than one replica.
 */
import type { ShardId } from "../../../src/common/base/brand.ts";
import { QueueError } from "../../../src/common/base/errors.ts";
import type { MemberService } from "../../../src/server/cluster/member-service.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import type { SimNode } from "./sim-node.ts";

/** Request timeout in ms; longer than a member service keeps retrying. */
const timeoutMs = 25_000;
const pollMs = 50;
/** Delays after an election at which the leader is asked to update its members, in ms. */
const updateDelaysMs = [0, 20, 200];
/** How long a new member stays down, in ms: until the others have restarted and elected leaders. */
const absenceMs = 4_000;

export class MemberOperator {
  /** Nodes that should be members. */
  readonly members = new Set<SimNode>();
  isBusy = false;
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  /** A separate stream, so that regression seeds still reproduce their bugs. */
  private readonly targetRandom: Stream;
  private readonly rejoinRandom: Stream;
  private readonly upgradeRandom: Stream;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "member operator");
    this.targetRandom = new Stream(sim.scenario.seed, "member operator's node to ask");
    this.rejoinRandom = new Stream(sim.scenario.seed, "member operator's rejoins");
    this.upgradeRandom = new Stream(sim.scenario.seed, "member operator's upgrades");
  }

  /** Replaces a live, crashed or lost node with an empty one. */
  replace(): void {
    const { random, members } = this;
    if (members.size < 3) return;
    this.act(async () => {
      const node = random.pick([...members]);
      if (this.rejoinRandom.chance(this.sim.upgrades.isInProgress ? 0.5 : 0.15)) {
        await this.rejoin(node);
        return;
      }
      const loss = random.pick(["none", "none", "crashed", "wiped", "corrupt"] as const);
      node.isSupervised = loss === "none";
      if (loss === "crashed") node.crash("power");
      else if (loss === "wiped") node.wipe();
      else if (loss === "corrupt") await this.corrupt(node);
      await this.remove(node);
      await this.add(node);
    });
  }

  /** Replaces a node's disk and starts it with `--rejoin`. It remains an intended member. */
  private async rejoin(node: SimNode): Promise<void> {
    const { sim, members } = this;
    node.wipe();
    node.rejoins = true;
    if (sim.upgrades.isInProgress) sim.upgrades.upgradeAllBut(node);
    sim.trace(`${node.name} rejoins`);
    const isListed = (shard: ShardId) => {
      const listed = sim.leaderOf(shard)?.shards[shard]?.group.members ?? [];
      return listed.length === members.size && listed.some((one) => one.storeId === node.storeId);
    };
    while (!sim.shardIds.every(isListed)) {
      if (node.state === "down") node.start();
      sim.upgrades.replaceIfRejected(node);
      await sim.sleep(pollMs);
    }
    node.rejoins = false;
    sim.trace(`${node.name} has rejoined`);
  }

  /** Grows from three nodes to five, or shrinks from five to three. */
  resize(): void {
    const { members, sim } = this;
    this.act(async () => {
      if (members.size < 5) {
        for (const node of [sim.addNode(), sim.addNode()]) await this.add(node);
        return;
      }
      for (let i = 0; i < 2; i++) {
        const node = this.random.pick([...members]);
        await this.remove(node);
        sim.dropNode(node);
      }
    });
  }

  /**
   * Asks a new leader to record the addresses of all members again, at once. The reconciler waits
   * until a leader serves and makes one change at a time, so it never tests the shard's own guards.
   */
  elected(node: SimNode, shard: ShardId): void {
    const { sim } = this;
    if (!sim.scenario.hasMemberUpdates) return;
    for (const ms of updateDelaysMs) {
      sim.time.after(ms * 1000, () => {
        const group = node.shards[shard]?.group;
        if (!group || node.state !== "up" || sim.draining) return;
        sim.guard(() => {
          for (const member of group.members) {
            const update = { type: "update", id: member.storeId } as const;
            group.changeMembers([update], [member]).catch((error: unknown) => {
              if (!(error instanceof QueueError)) sim.fail(error);
            });
          }
        });
      });
    }
  }

  private act(action: () => Promise<void>): void {
    if (this.isBusy || !this.sim.isBootstrapped) return;
    this.isBusy = true;
    action()
      .then(() => this.waitUntilStable())
      .then(() => {
        this.isBusy = false;
      })
      .catch((error: unknown) => this.sim.fail(error));
  }

  /** Waits until new members are voters: only then may another node be lost. */
  private async waitUntilStable(): Promise<void> {
    while (!this.sim.isMembershipStable) await this.sim.sleep(pollMs);
    this.sim.trace("members are settled");
  }

  /** Crashes the node and corrupts its store. The node must then fail to start. */
  private async corrupt(node: SimNode): Promise<void> {
    const { sim, random } = this;
    node.crash("power");
    const shard = random.pick(sim.shardIds);
    if (!node.damage(shard, random.pick(["log", "table"]))) return;
    while (node.state !== "failed") {
      must(node.state !== "up", "a corrupt store is rejected", node.name);
      // Another fault may have interrupted the startup.
      if (node.state === "down") node.start();
      await sim.sleep(pollMs);
    }
  }

  private async remove(node: SimNode): Promise<void> {
    const { sim, members, random } = this;
    members.delete(node);
    sim.trace(`remove ${node.name}`);
    const own = node.members;
    const removesItself = own !== null && this.targetRandom.chance(0.5);
    const isDone =
      removesItself && (await this.isDone(node, own.remove(node.name, true).catch(ignoreNotFound)));
    if (!isDone)
      await this.retryOnAnyNode((service) => service.remove(node.name, true).catch(ignoreNotFound));
    sim.trace(`removed ${node.name}`);
    // The removed node may learn of its removal late, or never.
    await sim.sleep(random.pick([0, 0, 500, 3_000]));
    node.isSupervised = false;
    node.wipe();
  }

  private async add(node: SimNode): Promise<void> {
    const { sim, members } = this;
    node.isSupervised = true;
    sim.upgrades.install(node);
    node.start();
    sim.trace(`add ${node.name}`);
    await this.retryOnAnyNode((service) =>
      service.add(node.address).catch((error: QueueError) => {
        const isOld = error.code === "invalid_argument" && error.message.includes("release");
        if (isOld) sim.upgrades.replace(node);
        throw error;
      }),
    );
    members.add(node);
    sim.trace(`added ${node.name}`);
    if (sim.upgrades.isInProgress && this.upgradeRandom.chance(0.5)) await this.upgradeOthers(node);
  }

  /**
   * Upgrades all other nodes while a new member is down. It is not promoted in the meantime, so a
   * node without a vote is the only one that holds back the feature level.
   */
  private async upgradeOthers(node: SimNode): Promise<void> {
    const { sim } = this;
    sim.trace(`all nodes but ${node.name} get the new release`);
    node.isSupervised = false;
    node.crash("kill");
    sim.upgrades.upgradeAllBut(node);
    await sim.sleep(absenceMs);
    node.isSupervised = true;
    if (node.state === "down") node.start();
  }

  /** Retries the action on random nodes until it succeeds. */
  private async retryOnAnyNode(
    action: (service: MemberService) => Promise<unknown>,
  ): Promise<void> {
    const { sim, random, members } = this;
    for (;;) {
      const up = [...members].filter((node) => node.members !== null);
      const node = up.length > 0 ? random.pick(up) : null;
      if (node?.members && (await this.isDone(node, action(node.members)))) return;
      await sim.sleep(random.pick([50, 300]));
    }
  }

  private async isDone(node: SimNode, action: Promise<unknown>): Promise<boolean> {
    const { sim } = this;
    const { members: service } = node;
    let outcome: "waiting" | "done" | "failed" = "waiting";
    action.then(
      () => {
        outcome = "done";
      },
      (error: QueueError) => {
        outcome = "failed";
        sim.trace(`${node.name} says ${error.message}`);
      },
    );
    const endUs = sim.time.nowUs + timeoutMs * 1000;
    // A process that has exited never responds.
    while (outcome === "waiting" && sim.time.nowUs < endUs && node.members === service) {
      await sim.sleep(pollMs);
    }
    return (outcome as string) === "done";
  }
}

/** Ignores `not_found`: an earlier attempt may have succeeded although its response was lost. */
function ignoreNotFound(error: QueueError): void {
  if (error.code !== "not_found") throw error;
}
