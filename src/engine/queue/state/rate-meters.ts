/**
 * Exponentially decaying rates of created and finished tasks and of attempts per queue, in queue time. They are not
 * replicated. There may be a million queues, so each takes just five numbers in a typed array.
 */

/** The time constant in ms. A change of rate shows within seconds. */
const decayMs = 10_000;
/** The queues per array. Queue ids are consecutive. */
const queuesPerChunk = 512;
const valuesPerQueue = 5;

/** The indexes of a queue's numbers: the counts, and the time of their last update. */
const created = 0;
const settled = 1;
const completed = 2;
const failed = 3;
const at = 4;

export interface QueueRates {
  /** Rounded to two decimals. */
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  readonly completedPerSecond: number;
  /** Failed attempts, including those that are retried. */
  readonly failedPerSecond: number;
}

export class RateMeters {
  private readonly chunks: (Float64Array | undefined)[] = [];

  addCreated(queueId: number, count: number, nowMs: number): void {
    this.add(queueId, created, count, nowMs);
  }

  addSettled(queueId: number, count: number, nowMs: number): void {
    this.add(queueId, settled, count, nowMs);
  }

  addCompleted(queueId: number, count: number, nowMs: number): void {
    this.add(queueId, completed, count, nowMs);
  }

  addFailed(queueId: number, count: number, nowMs: number): void {
    this.add(queueId, failed, count, nowMs);
  }

  of(queueId: number, nowMs: number): QueueRates {
    const chunk = this.chunks[Math.floor(queueId / queuesPerChunk)];
    const from = (queueId % queuesPerChunk) * valuesPerQueue;
    const perSecond = (which: number): number => {
      if (!chunk) return 0;
      const count = (chunk[from + which] as number) * weightAt(chunk[from + at] as number, nowMs);
      return Math.round((count * 100_000) / decayMs) / 100;
    };
    return {
      createdPerSecond: perSecond(created),
      settledPerSecond: perSecond(settled),
      completedPerSecond: perSecond(completed),
      failedPerSecond: perSecond(failed),
    };
  }

  private add(queueId: number, which: number, count: number, nowMs: number): void {
    const index = Math.floor(queueId / queuesPerChunk);
    this.chunks[index] ??= new Float64Array(queuesPerChunk * valuesPerQueue);
    const chunk = this.chunks[index];
    const from = (queueId % queuesPerChunk) * valuesPerQueue;
    const weight = weightAt(chunk[from + at] as number, nowMs);
    if (weight < 1) for (let i = 0; i < at; i++) (chunk[from + i] as number) *= weight;
    chunk[from + at] = Math.max(chunk[from + at] as number, nowMs);
    (chunk[from + which] as number) += count;
  }
}

/** Returns the current weight of an event at `atMs`. */
function weightAt(atMs: number, nowMs: number): number {
  return atMs >= nowMs ? 1 : Math.exp((atMs - nowMs) / decayMs);
}
