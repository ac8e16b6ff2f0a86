/**
 * Decides how much of each journal write the event loop does itself. Every way through the thread pool and back
 * costs about 0.1 ms, and under load a whole turn of the loop. A fast disk needs no longer for the sync.
 *
 *     disk     write        sync
 *     slow     thread pool  thread pool
 *     healthy  event loop   thread pool
 *     fast     event loop   event loop, if the loop has nothing else to do
 */
import type { Clock } from "../base/effects.ts";
import type { SlotFileHandle } from "./files.ts";

export interface InlineWritesDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  /** Ms that the event loop has spent waiting for events, in all. */
  readonly idleMs: () => number;
  /** Whether the event loop may ever wait for a sync. */
  readonly maySync: boolean;
}

/** Mean time of a synced write below which a disk counts as fast, and as healthy, ms. */
const fastMs = 1;
const healthyMs = 25;
/** Share of the newest write in the mean. After a stall of a second, about 70 syncs take the pool. */
const weight = 1 / 16;
/** A shorter wait between two writes is only the time of polling, ms. */
const idleMsMin = 0.02;

export class InlineWrites {
  readonly #deps: InlineWritesDeps;
  /** A disk does not count as fast before some writes have shown that. */
  #meanMs = 2 * fastMs;
  #idleMs = 0;

  constructor(deps: InlineWritesDeps) {
    this.#deps = deps;
  }

  /** Writes and syncs. @returns undefined if the bytes are durable already @throws StorageError io */
  write(file: SlotFileHandle, at: number, bytes: Uint8Array): Promise<void> | undefined {
    const { clock, idleMs, maySync } = this.#deps;
    const fromMs = clock.monotonicMs();
    // A loop that has not waited since the last write has work to do during the sync. So writes that follow
    // each other cannot keep the loop from its sockets either.
    if (maySync && this.#meanMs < fastMs && idleMs() - this.#idleMs >= idleMsMin) {
      file.writeSync(at, bytes);
      this.#written(fromMs);
      return undefined;
    }
    const synced = this.#meanMs < healthyMs ? file.writeAtOnce(at, bytes) : file.write(at, bytes);
    return synced.then(() => this.#written(fromMs));
  }

  #written(fromMs: number): void {
    const { clock, idleMs, maySync } = this.#deps;
    this.#meanMs += weight * (clock.monotonicMs() - fromMs - this.#meanMs);
    if (maySync) this.#idleMs = idleMs();
  }
}
