/**
 * The scrub verifies every table of a store once a day, slowly. Without it, damage in rows that are
 * rarely read would be found only when they are needed. Before a store is opened its newest tables
 * are verified, within a budget of bytes, because a compaction could hide the damage.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Clock, TimerHandle, Timers } from "../../common/base/effects.ts";
import type { Slices } from "../../common/base/fair-scheduler.ts";
import type { StorageEngine, StorePart } from "./engine.ts";
import { StorageError } from "./kv.ts";

/**
 * Verifies the newest tables of a closed store.
 * @param yieldToLoop - awaited after each slice, so that other shards keep running during a
 *   snapshot install
 * @throws StorageError corrupt
 */
export async function checkAtStart(
  engine: StorageEngine,
  path: string,
  bytesMax: number,
  yieldToLoop: () => Promise<void>,
): Promise<void> {
  let bytes = 0;
  for (const part of [...engine.parts(path)].reverse()) {
    bytes += part.bytes;
    if (bytes > bytesMax) return;
    for (const _ of engine.check(part)) await yieldToLoop();
    await yieldToLoop();
  }
}

export interface ScrubDeps {
  readonly engine: StorageEngine;
  readonly clock: Clock;
  readonly timers: Timers;
  /** A damaged part was found: the store must not be used any more. */
  readonly onCorrupt: (error: unknown) => void;
}

/** Scrubs the stores at the given paths, one after another, repeatedly. */
export class Scrub {
  private readonly deps: ScrubDeps;
  private readonly paths: () => readonly string[];
  private waiting: StorePart[] = [];
  private roundStartedMs = 0;
  private timer: TimerHandle | null = null;
  /** The bytes verified and the rounds completed since the start. */
  bytes = 0;
  rounds = 0;

  constructor(deps: ScrubDeps, paths: () => readonly string[]) {
    this.deps = deps;
    this.paths = paths;
    this.startRound(constants.scrubDelayMs);
  }

  private startRound(delayMs: number): void {
    this.sleep(delayMs, () => {
      this.roundStartedMs = this.deps.clock.monotonicMs();
      this.waiting = this.paths().flatMap((path) => this.deps.engine.parts(path));
      this.next();
    });
  }

  private sleep(ms: number, then: () => void): void {
    this.timer = this.deps.timers.after(Math.min(ms, constants.timerMsMax), () => {
      if (ms > constants.timerMsMax) this.sleep(ms - constants.timerMsMax, then);
      else then();
    });
  }

  private next(): void {
    const part = this.waiting.pop();
    if (part === undefined) {
      this.rounds++;
      const tookMs = this.deps.clock.monotonicMs() - this.roundStartedMs;
      this.startRound(Math.max(0, constants.scrubRoundMs - tookMs));
      return;
    }
    this.check(this.slices(part));
  }

  /** Runs one slice per event-loop iteration, and then pauses in proportion to the part's size. */
  private check(slices: Slices<number>): void {
    const { done, value: size } = slices.next();
    if (!done) this.sleep(1, () => this.check(slices));
    else if (size >= 0) {
      this.bytes += size;
      this.sleep((size / constants.scrubBytesPerSecond) * 1000 + 1, () => this.next());
    }
  }

  /** Returns the part's size; 0 if the store has deleted it; -1 if it is damaged. */
  private *slices(part: StorePart): Slices<number> {
    const { engine, onCorrupt } = this.deps;
    try {
      yield* engine.check(part);
      return part.bytes;
    } catch (error) {
      // A compaction may delete a part at any time, after moving its rows to another one.
      if (error instanceof StorageError && error.code === "missing") return 0;
      onCorrupt(error);
      return -1;
    }
  }

  stop(): void {
    this.timer?.cancel();
  }
}
