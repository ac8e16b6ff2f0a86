/** Handler slots that the workers of several clusters share. */
export class SharedSlots {
  private readonly size: number;
  private readonly sharers: number;
  private taken = 0;
  private readonly listeners = new Set<() => void>();

  constructor(size: number, sharers: number) {
    this.size = size;
    this.sharers = sharers;
  }

  /**
   * The number of tasks that one worker may request. It is only a share of the free slots, because
   * the other workers request at the same time and surplus tasks would wait here under their
   * leases.
   */
  get share(): number {
    return Math.ceil((this.size - this.taken) / this.sharers);
  }

  /** Takes a slot and returns true, or returns false if none is free. */
  take(): boolean {
    if (this.taken === this.size) return false;
    this.taken++;
    return true;
  }

  release(): void {
    this.taken--;
    for (const listener of this.listeners) listener();
  }

  onFree(listener: () => void): void {
    this.listeners.add(listener);
  }
}
