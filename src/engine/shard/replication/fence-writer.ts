/**
 * Advances the fence file after the log: a durable entry is covered within one second, even if no
 * other entry follows. Durability `interval` has no fence, because it may lose the log's tail.
 */
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import type { Entry } from "../../raft/types.ts";
import type { FenceFile } from "../../storage/fence-file.ts";

/** The minimum interval between fence writes, ms. Each one costs an fsync. */
const intervalMs = 1_000;

export interface FenceWriterDeps extends Pick<Effects, "clock" | "timers"> {
  readonly fence: FenceFile;
  readonly fatal: (error: unknown) => void;
}

export class FenceWriter {
  private readonly deps: FenceWriterDeps;
  /** The newest durable entry that the fence does not cover. */
  private uncovered: Entry | null = null;
  private saving: Promise<void> | null = null;
  private savedMs = Number.NEGATIVE_INFINITY;
  private timer: TimerHandle | null = null;
  private failure: { readonly error: unknown } | null = null;

  constructor(deps: FenceWriterDeps) {
    this.deps = deps;
  }

  /** Records that all entries up to `last` are durable. */
  synced(last: Entry): void {
    if (this.failure) return;
    this.uncovered = last;
    if (this.saving || this.timer) return;
    const wait = this.savedMs + intervalMs - this.deps.clock.monotonicMs();
    if (wait <= 0) {
      this.save();
      return;
    }
    this.timer = this.deps.timers.after(wait, () => {
      this.timer = null;
      this.save();
    });
  }

  private save(): void {
    const { uncovered, deps } = this;
    if (!uncovered) return;
    this.uncovered = null;
    this.savedMs = deps.clock.monotonicMs();
    this.saving = deps.fence
      .save({ term: uncovered.term, index: uncovered.index })
      .then(() => {
        this.saving = null;
        if (this.uncovered) this.synced(this.uncovered);
      })
      .catch((error: unknown) => {
        // Clear `saving`, or the loop in `close` would spin forever and starve the event loop.
        this.saving = null;
        this.failure = { error };
        deps.fatal(error);
      });
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }

  /**
   * Waits for an in-flight write, covers all durable entries and closes the file.
   * @throws StorageError io, also if an earlier write failed
   */
  async close(): Promise<void> {
    while (this.saving) await this.saving;
    this.stop();
    if (this.failure) throw this.failure.error;
    const { fence } = this.deps;
    if (this.uncovered) fence.saveSync({ term: this.uncovered.term, index: this.uncovered.index });
    fence.closeSync();
  }
}
