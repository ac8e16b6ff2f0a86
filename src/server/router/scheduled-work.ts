/** Per-tenant fairness for asynchronous work. */
import type { FairScheduler, Slices } from "../../common/base/fair-scheduler.ts";

/**
 * Runs slices in the tenant's quanta, beginning at once if the current quantum has time left.
 * @param tenant - "" for the node's own work
 */
export function runSliced<Result>(
  scheduler: FairScheduler,
  tenant: string,
  slices: Slices<Result>,
): Promise<Result> {
  return new Promise((resolve, reject) => {
    scheduler.runQuietly(tenant, slices, () => {
      try {
        const { done = false, value } = slices.next();
        if (done) resolve(value as Result);
        return done;
      } catch (error) {
        reject(error);
        return true;
      }
    });
  });
}

/** Runs slices in a tenant's quanta. */
export type SliceRunner = <Result>(tenant: string, slices: Slices<Result>) => Promise<Result>;

/** Runs the first slice at once, and only the others in quanta. For work that is mostly small. */
export function runSlicedIfLong<Result>(
  inSlices: SliceRunner,
  tenant: string,
  slices: Slices<Result>,
): Result | Promise<Result> {
  const { done, value } = slices.next();
  return done ? value : inSlices(tenant, slices);
}

interface TenantSlots {
  running: number;
  readonly waiting: (() => void)[];
}

/** Limits each tenant's concurrent long-running operations. The rest wait in FIFO order. */
export class TenantSemaphore {
  private readonly max: number;
  private readonly tenants = new Map<string, TenantSlots>();

  constructor(max: number) {
    this.max = max;
  }

  async run<T>(tenant: string, work: () => Promise<T>): Promise<T> {
    const slots = this.tenants.get(tenant) ?? { running: 0, waiting: [] };
    this.tenants.set(tenant, slots);
    // A finishing call passes its slot to the next waiter.
    if (slots.running === this.max)
      await new Promise<void>((resolve) => slots.waiting.push(resolve));
    else slots.running++;
    try {
      return await work();
    } finally {
      const next = slots.waiting.shift();
      if (next) next();
      else if (--slots.running === 0) this.tenants.delete(tenant);
    }
  }
}
