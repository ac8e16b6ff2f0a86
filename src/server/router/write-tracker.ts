/**
 * Tracks the writes of one request. A request often continues after a write: it reads the result,
 * or writes to further shards. If such a step fails, its error would imply that nothing has
 * happened, so it is replaced with `unknown_outcome`.
 */
import { QueueError } from "../../common/base/errors.ts";
import type { CommandResult } from "../../engine/queue/registry.ts";
import type { CommandCallback } from "../../engine/shard/proposer.ts";
import type { ShardTarget } from "./remote/remote-shard.ts";

export class WriteTracker {
  /** The number of commands that have had an effect, or may still have one. */
  private possible = 0;
  private readonly applied = new Set<ShardTarget | null>();
  /** The queues to which the request's commands are confined; null for all. */
  readonly allowed: ReadonlySet<string> | null;

  constructor(allowed: ReadonlySet<string> | null = null) {
    this.allowed = allowed;
  }

  /**
   * Counts a command that is about to be submitted to `target`.
   * @param hasEffect - whether a result means that the command changed something
   * @returns the callback to submit it with
   */
  track(
    target: ShardTarget,
    callback: CommandCallback,
    hasEffect: (result: CommandResult) => boolean,
  ): CommandCallback {
    this.possible++;
    return {
      done: (result) => {
        this.applied.add(target);
        if (!hasEffect(result)) this.possible--;
        callback.done(result);
      },
      failed: (error) => {
        if (error.code !== "unknown_outcome") this.possible--;
        callback.failed(error);
      },
    };
  }

  /**
   * Returns whether this replica has applied one of the request's commands. It then has every write
   * that preceded the request, and can serve the request's reads even if a read barrier fails.
   */
  isAppliedBy(replica: ShardTarget | null): boolean {
    return this.applied.has(replica);
  }

  /** Whether the request has had an effect, or may still have one. */
  get mayHaveWritten(): boolean {
    return this.possible > 0;
  }

  /** Returns the error to report for a request that failed with `error`. */
  errorFor(error: QueueError): QueueError {
    return this.mayHaveWritten ? errorAfterWrite(error) : error;
  }
}

/** Returns the error to report for a step that failed after a write. */
export function errorAfterWrite(error: QueueError): QueueError {
  if (error.code === "unknown_outcome") return error;
  const reason = error.code === "internal" ? "internal error" : error.message;
  const text = `the request may have taken effect, but a later step failed: ${reason}`;
  return new QueueError("unknown_outcome", text, { cause: error });
}
