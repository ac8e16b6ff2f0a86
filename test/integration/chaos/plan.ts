/** The faults of a chaos run, as a pure function of its seed and length. */
import { createSeededRandom } from "../../sim/seeded-random.ts";

/** Seeded choices. */
export class Dice {
  readonly unit: () => number;

  constructor(seed: number) {
    this.unit = createSeededRandom(seed).unit;
  }

  chance(probability: number): boolean {
    return this.unit() < probability;
  }

  /** Returns an integer from `min` to `max`, inclusive. */
  between(min: number, max: number): number {
    return min + Math.floor(this.unit() * (max - min + 1));
  }

  pick<T>(items: readonly T[]): T {
    return items[this.between(0, items.length - 1)] as T;
  }

  shuffle<T>(items: readonly T[]): T[] {
    const ranked = items.map((item) => ({ item, rank: this.unit() }));
    return ranked.sort((a, b) => a.rank - b.rank).map(({ item }) => item);
  }
}

/** The faults of one group exclude each other. Those of different groups can coincide. */
const groups = {
  process: ["kill", "killAll", "pause"],
  /** Cuts all links of a node, only what it sends, or only its link to one other node. */
  network: ["isolate", "mute", "cutLink"],
  clock: ["clockAhead", "clockBehind"],
} as const;

export type FaultKind = (typeof groups)[keyof typeof groups][number];
export const faultKinds: readonly FaultKind[] = Object.values(groups).flat();

export interface Fault {
  readonly kind: FaultKind;
  readonly node: string;
}

export type Step =
  | {
      readonly kind: "faults";
      readonly faults: readonly Fault[];
      readonly durationMs: number;
      /** The size of a clock jump. */
      readonly jumpSeconds: number;
    }
  | { readonly kind: "restart"; readonly node: string; readonly losesDisk: boolean }
  | { readonly kind: "backup"; readonly node: string }
  /** Starts a change of the placement, whose moves coincide with the faults of the next step. */
  | { readonly kind: "drain" | "undrain" | "add"; readonly node: string }
  | { readonly kind: "replicas"; readonly count: number }
  /** Restores the backup on `node`, and starts all nodes in `order`. */
  | { readonly kind: "restore"; readonly node: string; readonly order: readonly string[] };

/** The initial nodes of a run with partial placement. One more is added during the run. */
export const placedNodes = 4;

const namesOf = (count: number) => Array.from({ length: count }, (_, i) => `n${i + 1}`);
/** About the time that the restarts, the backup and the restore take together. */
const operationsSeconds = 15;
/** About the time that a step with faults takes, including the recovery. */
const stepSeconds = 4.5;
/** The calm before each step, ms. */
export const calmMs = 700;

/**
 * Returns steps that take about `seconds` on an idle machine. Every plan restarts each node
 * gracefully, the first with an empty disk, contains every kind of fault, and restores a backup once or twice. Clocks jump only on
 * one node at a time, because a cluster rightly believes a majority.
 */
export function planFaults(seed: number, seconds: number): readonly Step[] {
  const dice = new Dice(seed);
  const nodes = namesOf(3);
  const stepOf = (kinds: readonly FaultKind[]) => faultStep(dice, nodes, kinds);
  const randomStep = (from: readonly (readonly FaultKind[])[]) => {
    const chosen = dice.shuffle(from).slice(0, dice.between(1, 2));
    return stepOf(chosen.map((group) => dice.pick(group)));
  };
  const restore = (): Step => ({
    kind: "restore",
    node: dice.pick(nodes),
    order: dice.shuffle(nodes),
  });

  const restarts = dice
    .shuffle(nodes)
    .map((node, i): Step => ({ kind: "restart", node, losesDisk: i === 0 }));
  restarts.splice(dice.between(1, 2), 0, randomStep([groups.process, groups.network]));

  const columns = Object.values(groups).map((group) => dice.shuffle<FaultKind>(group));
  const steps = [0, 1, 2].map((row) => stepOf(columns.flatMap((kinds) => kinds[row] ?? [])));
  while ((steps.length + 2) * stepSeconds + operationsSeconds <= seconds) {
    steps.splice(dice.between(0, steps.length), 0, randomStep(Object.values(groups)));
  }
  const backupAt = dice.between(0, steps.length - 2);
  const restoreAt = backupAt + 1;
  if (dice.chance(0.3)) steps.splice(dice.between(restoreAt, restoreAt + 1), 0, restore());
  steps.splice(restoreAt, 0, restore());
  steps.splice(backupAt, 0, { kind: "backup", node: dice.pick(nodes) });
  return [...restarts, ...steps];
}

/**
 * Returns the steps of a run in which no node holds every shard. Each change of the placement is
 * followed by faults. No clock jumps, because the sole replica of a shard has to believe its own.
 * @param replicas - the initial number, 1 or 3; the run changes it to the other
 */
export function planMovesAndFaults(
  seed: number,
  seconds: number,
  replicas: number,
): readonly Step[] {
  const dice = new Dice(seed);
  const nodes = namesOf(placedNodes);
  const drained = dice.pick(nodes);
  const changes: Step[] = [
    { kind: "drain", node: drained },
    { kind: "add", node: `n${placedNodes + 1}` },
    { kind: "undrain", node: drained },
    { kind: "replicas", count: 4 - replicas },
  ];
  const faults = () => {
    const chosen = dice.shuffle([groups.process, groups.network]).slice(0, dice.between(1, 2));
    return faultStep(
      dice,
      nodes,
      chosen.map((group) => dice.pick<FaultKind>(group)),
    );
  };
  const length = Math.max(1, Math.round(seconds / stepSeconds / changes.length));
  return changes.flatMap((change) => [change, ...Array.from({ length }, faults)]);
}

function faultStep(dice: Dice, nodes: readonly string[], kinds: readonly FaultKind[]): Step {
  return {
    kind: "faults",
    faults: kinds.map((kind) => ({ kind, node: dice.pick(nodes) })),
    durationMs: dice.between(1_500, 4_000),
    jumpSeconds: dice.pick([600, 8 * 3_600, 86_400]),
  };
}

export function describeStep(step: Step): string {
  if (step.kind === "replicas") return `replicas ${step.count}`;
  if (step.kind === "faults") {
    const faults = step.faults.map(({ kind, node }) => `${kind} ${node}`);
    return `${faults.join(" + ")} for ${step.durationMs} ms`;
  }
  if (step.kind === "restart" && step.losesDisk) return `restart ${step.node} with an empty disk`;
  const order = step.kind === "restore" ? `, start ${step.order.join(" ")}` : "";
  return `${step.kind} ${step.node}${order}`;
}
