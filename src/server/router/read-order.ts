/**
 * Keeps a node's reads of a shard from going back in time when a replica arrives. The replica may
 * lack what the leader has already returned, so even a stale read then waits for a barrier.
 */
import type { Shard } from "../../engine/shard/shard-port.ts";

export class ReadOrder {
  /** By shard, the number of remote reads that have finished. */
  private readonly finished: number[] = [];
  /** By shard, how many of them had finished when a successful local barrier began. */
  private readonly covered: number[] = [];

  /** Records a read that another node serves. */
  remote<Result>(shard: number, read: Promise<Result>): Promise<Result> {
    return read.finally(() => {
      this.finished[shard] = (this.finished[shard] ?? 0) + 1;
    });
  }

  /**
   * Returns what a read of the replica must wait for, or null.
   * @throws (rejects) QueueError no_leader
   */
  catchUp({ id, reads }: Shard): Promise<void> | null {
    const count = this.finished[id] ?? 0;
    if (count <= (this.covered[id] ?? 0)) return null;
    return reads.barrier().then(() => {
      this.covered[id] = Math.max(count, this.covered[id] ?? 0);
    });
  }
}
