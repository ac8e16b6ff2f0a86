/** The shares of tenants in the outgoing calls of a node. */
import { TenantCounts } from "../../../../engine/queue/pools.ts";

/**
 * Divides a resource of the node, such as its call slots, among tenants. With n tenants using it,
 * each may hold 1/(n + 1) of what the others leave. A single tenant gets half. If tenants take all
 * they can one after the other, 1/(n + 1) stays free; once their calls have been replaced, half does.
 */
export class Shares extends TenantCounts {
  readonly max: number;

  constructor(max: number) {
    super();
    this.max = max;
  }

  get isFull(): boolean {
    return this.total >= this.max;
  }

  /** Returns how much more the tenant may take. */
  available(tenant: string): number {
    if (this.isFull) return 0;
    const own = this.of(tenant);
    const tenants = this.tenants + (own === 0 ? 1 : 0);
    const share = Math.floor((this.max - this.total + own) / (tenants + 1));
    return Math.max(Math.max(share, 1) - own, 0);
  }
}
