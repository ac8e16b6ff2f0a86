/** Runs many seeds on a pool of worker threads (player.ts). */
import { rmSync } from "node:fs";
import { availableParallelism } from "node:os";
import { fileURLToPath } from "node:url";
import { Worker } from "node:worker_threads";
import { build } from "esbuild";
import type { Figures, Job, Outcome } from "./play.ts";

export interface Totals {
  readonly passed: number;
  /** In the order of the jobs. */
  readonly failures: readonly string[];
  readonly figures: Figures;
}

/** After this many failures no further seed starts. */
const failuresMax = 20;

export const noFigures: Figures = {
  simulatedMs: 0,
  events: 0,
  acknowledged: 0,
  faults: 0,
  quiescentFaults: 0,
  crashes: 0,
  partitions: 0,
  snapshots: 0,
  memberChanges: 0,
  leaders: 0,
};

export function range(world: Job["world"], first: number, count: number): Job[] {
  return Array.from({ length: count }, (_, i) => ({ world, seed: (first + i) >>> 0 }));
}

/**
 * Bundles the simulator into one file. The TypeScript loader for tests names every closure with a
 * call when it is created, which costs a fifth of the simulator's time.
 */
async function buildPlayer(): Promise<string> {
  // Inside node_modules, so that packages resolve from there.
  const folder = new URL("../../node_modules/.cache/quorumq/", import.meta.url);
  const outfile = fileURLToPath(new URL(`player-${process.pid}.mjs`, folder));
  await build({
    entryPoints: [fileURLToPath(new URL("player.ts", import.meta.url))],
    outfile,
    bundle: true,
    platform: "node",
    format: "esm",
    target: "node26",
    packages: "external",
    logLevel: "error",
  });
  return outfile;
}

/**
 * @param ended - called with each outcome, in the order of completion
 * @param options - `seconds`: the time after which no further seed starts
 */
export async function playAll(
  jobs: readonly Job[],
  ended: (outcome: Outcome) => void = () => undefined,
  { seconds = Number.POSITIVE_INFINITY, threads = availableParallelism() } = {},
): Promise<Totals> {
  const outcomes: (Outcome | undefined)[] = [];
  const player = await buildPlayer();
  const begin = performance.now();
  let next = 0;
  let failed = 0;
  const takeTurns = () =>
    new Promise<void>((resolve, reject) => {
      const worker = new Worker(player);
      const give = () => {
        const isTime = performance.now() - begin < seconds * 1000;
        const job = isTime && failed < failuresMax ? jobs[next] : undefined;
        if (job) worker.postMessage({ number: next++, job });
        else worker.postMessage(null);
      };
      worker.on("message", (message: { number: number; outcome: Outcome } | "ready") => {
        if (message !== "ready") {
          outcomes[message.number] = message.outcome;
          if (message.outcome.kind === "failed") failed++;
          ended(message.outcome);
        }
        give();
      });
      worker.on("error", reject);
      worker.on("exit", resolve);
    });
  try {
    await Promise.all(Array.from({ length: Math.min(threads, jobs.length) }, takeTurns));
  } finally {
    rmSync(player, { force: true });
  }
  return sumOutcomes(outcomes);
}

export function sumOutcomes(outcomes: readonly (Outcome | undefined)[]): Totals {
  const figures: Record<string, number> = { ...noFigures };
  const failures: string[] = [];
  let passed = 0;
  for (const outcome of outcomes) {
    if (outcome?.kind === "failed") failures.push(outcome.text);
    if (outcome?.kind !== "passed") continue;
    passed++;
    for (const [name, value] of Object.entries(outcome.figures)) {
      figures[name] = (figures[name] ?? 0) + value;
    }
  }
  return { passed, failures, figures: figures as unknown as Figures };
}
