/**
 * Shares a bound, such as the number of waiting claims, between tenants. One tenant may use all of
 * it. A reserve on top is only for tenants that hold little: each may hold as much as it leaves free.
 * So the tenant that exhausts the bound is the one that is rejected.
 */

/** The size of the reserve, as a fraction of the bound. */
const shareReserve = 1 / 4;

export class TenantShares {
  readonly max: number;
  total = 0;
  private readonly held = new Map<string, number>();

  constructor(max: number) {
    this.max = max;
  }

  of(tenant: string): number {
    return this.held.get(tenant) ?? 0;
  }

  hasCapacity(tenant: string, amount = 1): boolean {
    const total = this.total + amount;
    return total <= this.max || this.of(tenant) + amount <= this.max * (1 + shareReserve) - total;
  }

  /** @param amount - negative to release */
  add(tenant: string, amount: number): void {
    const own = this.of(tenant) + amount;
    this.total += amount;
    if (own === 0) this.held.delete(tenant);
    else this.held.set(tenant, own);
  }

  /** Adds the amount if the tenant has capacity for it, and returns whether it had. */
  tryAdd(tenant: string, amount = 1): boolean {
    const hasCapacity = this.hasCapacity(tenant, amount);
    if (hasCapacity) this.add(tenant, amount);
    return hasCapacity;
  }
}
