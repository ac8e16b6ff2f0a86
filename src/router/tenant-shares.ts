/**
 * Shares a bound, such as the number of waiting claims, between tenants. One tenant may use all of
 * it. A reserve on top is only for tenants that hold little: each may hold as much as it leaves free.
 * So the tenant that exhausts the bound is the one that is rejected.
 */
import { TenantCounts } from "../queue/pools.ts";

/** The size of the reserve, as a fraction of the bound. */
const shareReserve = 1 / 4;

export class TenantShares extends TenantCounts {
  readonly max: number;

  constructor(max: number) {
    super();
    this.max = max;
  }

  hasCapacity(tenant: string, amount = 1): boolean {
    const total = this.total + amount;
    return total <= this.max || this.of(tenant) + amount <= this.max * (1 + shareReserve) - total;
  }

  /** Adds the amount if the tenant has capacity for it, and returns whether it had. */
  tryAdd(tenant: string, amount = 1): boolean {
    const hasCapacity = this.hasCapacity(tenant, amount);
    if (hasCapacity) this.add(tenant, amount);
    return hasCapacity;
  }
}
