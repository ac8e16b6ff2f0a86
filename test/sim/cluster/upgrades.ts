/**
 * Decides which release each node runs: this one, as the previous release, or the next one
 * (next-release.ts). Nodes are upgraded and downgraded in any order until the feature level is
 * raised. After that, a node on the previous release is rejected and must be upgraded.
 */
import { localLevels } from "../../../src/common/base/feature-level.ts";
import { UnsupportedFormatError } from "../../../src/common/base/unsupported-format.ts";
import { StorageError } from "../../../src/engine/storage/kv.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import { nextLevel, nextLevels } from "./next-release.ts";
import type { SimNode } from "./sim-node.ts";

const previous = localLevels();

export class Upgrades {
  private readonly sim: ClusterSim;
  private readonly random: Stream;
  private readonly hasMixedReleases: boolean;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "upgrades");
    this.hasMixedReleases = sim.scenario.faults.has("upgrade");
  }

  /** Installs a release on a new node; possibly the previous one during the fault phase. */
  install(node: SimNode): void {
    const isOld = this.hasMixedReleases && !this.sim.draining && this.random.chance(0.7);
    node.levels = isOld ? previous : nextLevels;
  }

  /** Switches a node to the other release, through a graceful shutdown or a crash. */
  inject(node: SimNode): void {
    node.levels = node.levels === nextLevels ? previous : nextLevels;
    this.sim.trace(`${node.name} gets the release of level ${node.levels.reads}`);
    if (node.state === "up" && this.random.chance(0.7)) node.stop();
    else node.crash("kill");
  }

  /** @returns whether the node ran the previous release, which cannot read the current data */
  startFailed(node: SimNode, error: Error): boolean {
    const isUnsupported =
      error instanceof UnsupportedFormatError ||
      (error instanceof StorageError && error.code === "unsupported_format");
    if (!isUnsupported) return false;
    must(node.levels === previous, "the new release reads everything", node.name);
    this.replace(node);
    return true;
  }

  /** Upgrades a node whose previous release was rejected by the cluster or failed to start. */
  replace(node: SimNode): void {
    node.levels = nextLevels;
    this.sim.trace(`${node.name} gets the new release`);
    if (node.state === "failed") node.restart();
    else node.crash("kill");
  }

  /** Whether nodes may still run the previous release. */
  get isInProgress(): boolean {
    return this.hasMixedReleases && !this.sim.draining && !this.isRaised;
  }

  private get isRaised(): boolean {
    const shards = this.sim.nodes.flatMap((node) => node.shards);
    return shards.some((shard) => shard?.state.counters.featureLevel === nextLevel);
  }

  /** Upgrades a node that asks to join with a release that the cluster no longer accepts. */
  replaceIfRejected(node: SimNode): void {
    if (node.levels !== nextLevels && this.isRaised) this.replace(node);
  }

  /** Leaves one node, which is down, as the last one with the previous release. */
  upgradeAllBut(last: SimNode): void {
    this.end();
    last.levels = previous;
  }

  /** Upgrades all nodes. */
  end(): void {
    for (const node of this.sim.nodes) {
      const { runningLevels } = node;
      node.levels = nextLevels;
      if (runningLevels !== null && runningLevels !== nextLevels) node.crash("kill");
    }
  }
}
