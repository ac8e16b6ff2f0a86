/** Closed queues in the naive model. */
import type { Op, Outcome } from "../ops.ts";

export class ClosedQueues {
  /** Tenant and queue name. An empty queue name stands for all of the tenant's queues. */
  private readonly names = new Set<string>();

  set({ tenant, queue, closed }: Extract<Op, { kind: "closeQueue" }>): Outcome {
    const name = `${tenant} ${queue}`;
    if (closed) this.names.add(name);
    else this.names.delete(name);
    return { kind: "queueClosed" };
  }

  has(tenant: string, queue: string): boolean {
    return this.names.has(`${tenant} ${queue}`) || this.names.has(`${tenant} `);
  }
}
