/** Seeds that once revealed a bug, in one file per environment. */
import { createRequire } from "node:module";
import { type Job, worlds } from "./play.ts";

export interface Regression {
  readonly seed: number;
  /** The bug, in one sentence. */
  readonly found: string;
}

export interface RegressionJob {
  readonly job: Job;
  readonly found: string;
  /** Whether `npm run sim` runs the seed instead of `npm run test:slow`. */
  readonly isSlow: boolean;
}

export function regressions(): RegressionJob[] {
  const read = createRequire(import.meta.url);
  return worlds.flatMap((world) => {
    const kept = read(`./regressions/${world}.json`) as Regression[];
    return kept.map(({ seed, found }) => ({
      job: { world, seed },
      found,
      isSlow: world !== "node",
    }));
  });
}
