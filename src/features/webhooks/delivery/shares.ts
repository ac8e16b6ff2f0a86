/**
 * Divides a resource of the node, such as its call slots, among tenants. With n tenants using it,
 * each may hold 1/(n + 1) of what the others leave. A single tenant gets half. If tenants take all
 * they can one after the other, 1/(n + 1) stays free; once their calls have been replaced, half does.
 */
export class Shares {
  readonly total: number;
  private used = 0;
  private readonly held = new Map<string, number>();

  constructor(total: number) {
    this.total = total;
  }

  get isFull(): boolean {
    return this.used >= this.total;
  }

  /** Returns how much more the tenant may take. */
  available(tenant: string): number {
    if (this.isFull) return 0;
    const own = this.held.get(tenant) ?? 0;
    const tenants = this.held.size + (own === 0 ? 1 : 0);
    const share = Math.floor((this.total - this.used + own) / (tenants + 1));
    return Math.max(Math.max(share, 1) - own, 0);
  }

  /** @param amount - negative to return it */
  add(tenant: string, amount: number): void {
    this.used += amount;
    const own = (this.held.get(tenant) ?? 0) + amount;
    if (own === 0) this.held.delete(tenant);
    else this.held.set(tenant, own);
  }
}
