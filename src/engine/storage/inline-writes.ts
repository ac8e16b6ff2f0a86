/**
 * Decides which parts of a journal write run on the event loop. A round trip through the thread
 * pool costs about 0.1 ms, and under load a whole event-loop iteration. A fast disk syncs in less.
 *
 *     disk     write        sync
 *     slow     thread pool  thread pool
 *     healthy  event loop   thread pool
 *     fast     event loop   event loop, if it is otherwise idle
 */
import type { Clock } from "../../common/base/effects.ts";
import type { SlotFileHandle } from "./files.ts";

export interface InlineWritesDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  /** Returns the total idle time of the event loop, ms. */
  readonly idleMs: () => number;
  /** Whether the event loop is allowed to block on a sync. */
  readonly maySync: boolean;
}

/** The mean synced-write latency below which a disk counts as fast, and as healthy, ms. */
const fastMs = 1;
const healthyMs = 25;
/** The weight of a sample in the mean. After a one-second stall, about 70 syncs use the pool. */
const weight = 1 / 16;
/** Less idle time than this between two writes is only polling overhead, ms. */
const idleMsMin = 0.02;

export class InlineWrites {
  readonly #deps: InlineWritesDeps;
  /** Starts above `fastMs`, so a disk has to prove that it is fast. */
  #meanMs = 2 * fastMs;
  #idleMs = 0;

  constructor(deps: InlineWritesDeps) {
    this.#deps = deps;
  }

  /** Writes and syncs. Returns undefined if that was done synchronously. @throws StorageError io */
  write(file: SlotFileHandle, at: number, bytes: Uint8Array): Promise<void> | undefined {
    const { clock, idleMs, maySync } = this.#deps;
    const fromMs = clock.monotonicMs();
    // A loop that has not been idle since the last write has other work to do during the sync. This
    // also keeps consecutive writes from starving the sockets.
    if (maySync && this.#meanMs < fastMs && idleMs() - this.#idleMs >= idleMsMin) {
      file.writeSync(at, bytes);
      this.#written(fromMs);
      return undefined;
    }
    const synced = this.#meanMs < healthyMs ? file.writeInline(at, bytes) : file.write(at, bytes);
    return synced.then(() => this.#written(fromMs));
  }

  #written(fromMs: number): void {
    const { clock, idleMs, maySync } = this.#deps;
    this.#meanMs += weight * (clock.monotonicMs() - fromMs - this.#meanMs);
    if (maySync) this.#idleMs = idleMs();
  }
}
