/**
 * Shares a bound, such as the number of waiting claims, between tenants. One tenant may use all of
 * it. A reserve on top is only for tenants that hold little: each may hold as much as it leaves free.
 * So the tenant that exhausts the bound is the one that is rejected.
 */
import { TenantCounts } from "../../engine/queue/pools.ts";

/** The size of the reserve, as a fraction of the bound. */
const shareReserve = 1 / 4;
/** The fraction of the bound that one tenant may hold while the node is low on memory. */
const pressureShare = 1 / 4;

export class TenantShares extends TenantCounts {
  readonly max: number;
  private readonly isLowOnMemory: () => boolean;

  /** @param isLowOnMemory - for bounds that stand for much memory, which shrink under pressure */
  constructor(max: number, isLowOnMemory = () => false) {
    super();
    this.isLowOnMemory = isLowOnMemory;
    this.max = max;
  }

  hasCapacity(tenant: string, amount = 1): boolean {
    if (this.isLowOnMemory() && this.of(tenant) + amount > this.max * pressureShare) return false;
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
