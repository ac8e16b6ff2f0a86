/** The base of tests that run seeded random operations on an engine. */
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { Engine } from "./engine.ts";
import type { Op, Outcome } from "./ops.ts";

export class RandomScenario {
  protected readonly engine: Engine;
  protected readonly random: { unit(): number };
  /** Queue time, ms. */
  protected now = 1_000_000;

  constructor(seed: number) {
    this.random = createSeededRandom(seed);
    const evictBytes = this.below(2) * 1_000_000;
    this.engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes });
  }

  /** Returns an integer in 0..max - 1. */
  protected below(max: number): number {
    return Math.floor(this.random.unit() * max);
  }

  protected run(...ops: readonly Op[]): Promise<readonly Outcome[]> {
    return this.engine.run(this.now, ops);
  }
}
