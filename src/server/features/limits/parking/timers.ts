/** The times at which blocked keys and evicted pools must be examined again. Stored on disk. */
import type { LimiterHost } from "../../../../engine/queue/limiters.ts";
import { DueIndex } from "../../../../engine/queue/state/due-index.ts";
import { parkingPrefixes } from "./parked-keys.ts";

const noValue = Buffer.alloc(0);

export class KeyTimers {
  /** In place of a block key, each entry has the key of the row to examine. */
  readonly index = new DueIndex(parkingPrefixes.timer, false);
  /** Whether the shard has ever had a timer. Until then, nothing needs to be read. */
  isUsed = false;
  private readonly host: LimiterHost;

  constructor(host: LimiterHost) {
    this.host = host;
  }

  /** A lower bound on the queue time of the next timer, in ms; Infinity = none. */
  get nextMs(): number {
    return this.isUsed ? this.index.nextDue() : Number.POSITIVE_INFINITY;
  }

  add(dueMs: number, rowKey: string): void {
    const { overlay } = this.host;
    if (!this.isUsed) overlay.put(parkingPrefixes.lists, noValue);
    this.isUsed = true;
    this.index.add(overlay, dueMs, rowKey);
  }

  remove(dueMs: number, rowKey: string): void {
    this.index.remove(this.host.overlay, dueMs, rowKey);
  }
}
