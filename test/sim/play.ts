/** Runs one seed in one environment: a node, a cluster, a large one, whole nodes, or a long run. */
import { simulateCluster } from "./cluster/cluster-sim.ts";
import { clusterScenario, longScenario } from "./cluster/scenario.ts";
import { MarginWorld } from "./nodes/margin-world.ts";
import { simulateMoving } from "./nodes/moving-world.ts";
import { PlacementWorld } from "./placement/world.ts";
import { createScenario } from "./scenario.ts";
import { simulate } from "./simulation.ts";

export const worlds = ["node", "cluster", "placement", "margin", "moving", "long"] as const;
export type WorldName = (typeof worlds)[number];

export interface Job {
  readonly world: WorldName;
  /** u32 */
  readonly seed: number;
}

/** Coverage counters of a run. */
export interface Figures {
  readonly simulatedMs: number;
  readonly events: number;
  /** Operations that received a response. */
  readonly acknowledged: number;
  readonly faults: number;
  /** Faults that began while a replicated group was quiescent. */
  readonly quiescentFaults: number;
  /** Crashes of processes and machines. */
  readonly crashes: number;
  readonly partitions: number;
  /** Snapshots installed by replicas. */
  readonly snapshots: number;
  readonly memberChanges: number;
  readonly leaders: number;
  /** Nodes that were stopped because the cluster said that they may. */
  readonly stops?: number;
  /** Tasks with steps, and batches, that were checked to their end. */
  readonly stepTasks?: number;
  readonly batches?: number;
}

export type Outcome =
  | {
      readonly kind: "passed";
      readonly job: Job;
      /** Hash of the trace; identical runs have the same hash. */
      readonly hash: string;
      readonly figures: Figures;
    }
  | { readonly kind: "failed"; readonly job: Job; readonly text: string };

/** Runs a job. A failure message includes the command that reproduces it. */
export async function play(job: Job, log: ((line: string) => void) | null): Promise<Outcome> {
  const rejections: unknown[] = [];
  const onRejection = (error: unknown) => void rejections.push(error);
  process.on("unhandledRejection", onRejection);
  try {
    const { hash, ...figures } = await run(job, log);
    // Node reports unhandled rejections after the current event-loop iteration.
    await new Promise((resolve) => setImmediate(resolve));
    if (rejections.length > 0) throw rejections[0];
    return { kind: "passed", job, hash, figures };
  } catch (error) {
    const what = error instanceof Error ? (error.stack ?? error.message) : String(error);
    const text = `${nameOf(job)} fails: ${what}\n  again: npm run sim -- ${argumentsOf(job)}`;
    return { kind: "failed", job, text };
  } finally {
    process.off("unhandledRejection", onRejection);
  }
}

function run({ world, seed }: Job, log: ((line: string) => void) | null) {
  switch (world) {
    case "node":
      return simulate(createScenario(seed), log);
    case "cluster":
      return simulateCluster(clusterScenario(seed), log);
    case "placement":
      return new PlacementWorld(seed, log).run();
    case "margin":
      return new MarginWorld(seed, log).run();
    case "moving":
      return simulateMoving(seed, log);
    case "long":
      return simulateCluster(longScenario(seed), log);
  }
}

function seedText(seed: number): string {
  return `0x${seed.toString(16)}`;
}

export function nameOf({ world, seed }: Job): string {
  return `${world} ${seedText(seed)}`;
}

export function argumentsOf({ world, seed }: Job): string {
  return `--world ${world} --seed ${seedText(seed)}`;
}
