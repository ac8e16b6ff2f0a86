/**
 * The blocks whose tasks finished last, from which a list of completed tasks starts. An index in the
 * store would cost every task a row. Not replicated.
 */
import type { TaskBlock } from "./block.ts";

/** The blocks per shard, which take about 300 KB. */
const capacity = 4096;

export interface RecentFinish {
  readonly blockKey: string;
  readonly timeMs: number;
}

export class RecentFinishes {
  /** Tasks that finished up to this queue time may be missing; 0 = none are. */
  horizonMs = 0;
  /** The columns of a ring buffer. */
  private readonly blockKeys: string[] = [];
  private readonly queueIds: number[] = [];
  private readonly times: number[] = [];
  private next = 0;

  add({ key, queue }: TaskBlock, timeMs: number): void {
    const at = this.next;
    if (at < this.times.length) this.horizonMs = this.times[at] as number;
    this.blockKeys[at] = key;
    this.queueIds[at] = queue.id;
    this.times[at] = timeMs;
    this.next = (at + 1) % capacity;
  }

  /** Returns the finishes up to a time in the wanted queues, newest first. */
  upTo(untilMs: number, isWanted: (queueId: number) => boolean): RecentFinish[] {
    const found: RecentFinish[] = [];
    for (let age = 1; age <= this.times.length; age++) {
      const at = (this.next - age + capacity) % capacity;
      const timeMs = this.times[at] as number;
      if (timeMs > untilMs || !isWanted(this.queueIds[at] as number)) continue;
      found.push({ blockKey: this.blockKeys[at] as string, timeMs });
    }
    return found;
  }
}
