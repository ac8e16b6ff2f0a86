/**
 * The single permit of a key in an ordered queue. Order alone already makes only one task of a key
 * ready (features/ordering). The lock covers what has no position: a canceled task whose handler is
 * still running, and a task that started before the queue was ordered.
 */

/** A key queue (limiter.ts). */
interface Holder {
  readonly leased: number;
}

export class KeyLock<T extends Holder> {
  /** The key's key queues, one per priority. */
  keyQueues: readonly T[] = [];
  /** The claim that is being planned, and the last one that took the permit. */
  private plan = 0;
  private takenBy = 0;

  get isBlocked(): boolean {
    return this.keyQueues.some(({ leased }) => leased > 0);
  }

  fits(plan: number): boolean {
    this.plan = plan;
    return this.takenBy !== plan && !this.isBlocked;
  }

  reserve(): void {
    this.takenBy = this.plan;
  }
}
