/**
 * A memory budget shared by many holders. When it is exceeded, the largest holder of the tenant that
 * holds the most is evicted, so a greedy client loses its own work and others are unaffected.
 */

export interface BudgetHolder {
  /** Absent or "" before the client has authenticated. */
  readonly tenant?: string;
  /** Must free all held bytes. The budget has already removed the holder. */
  evict(): void;
}

export class ByteBudget<Holder extends BudgetHolder> {
  private total = 0;
  private readonly usage = new Map<Holder, number>();
  private readonly bytesMax: number;

  /** @param bytesMax - at least as much as a single holder may need */
  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  /** Total bytes held. */
  get bytes(): number {
    return this.total;
  }

  /** Sets a holder's current usage. This may evict any holder, including this one. */
  hold(holder: Holder, bytes: number): void {
    const before = this.usage.get(holder) ?? 0;
    if (bytes === before) return;
    this.total += bytes - before;
    if (bytes === 0) this.usage.delete(holder);
    else this.usage.set(holder, bytes);
    while (this.total > this.bytesMax) this.evict();
  }

  private evict(): void {
    const tenant = this.largestTenant();
    let largest: Holder | undefined;
    let bytes = 0;
    for (const [holder, part] of this.usage) {
      if (part <= bytes || holder.tenant !== tenant) continue;
      largest = holder;
      bytes = part;
    }
    if (largest === undefined) return;
    this.usage.delete(largest);
    this.total -= bytes;
    largest.evict();
  }

  private largestTenant(): string | undefined {
    const totals = new Map<string | undefined, number>();
    let largest: string | undefined;
    let most = 0;
    for (const [{ tenant }, bytes] of this.usage) {
      const total = (totals.get(tenant) ?? 0) + bytes;
      totals.set(tenant, total);
      if (total > most) [largest, most] = [tenant, total];
    }
    return largest;
  }
}
