/**
 * Shares the event loop fairly between tenants, and each tenant's share between its clients. Work
 * whose size a client controls is submitted in slices. Slices that do not fit in the current
 * quantum continue in later event-loop iterations, starting with the tenant that has used the least
 * time. A light tenant thus waits for at most one slice of another tenant, however much the others
 * have queued.
 *
 * While nothing is queued, work runs synchronously. While only one tenant is active, quanta are
 * longer because they delay nobody else. Short quanta cost 25% more CPU per task, since log entries
 * and socket writes get smaller.
 *
 * Taking turns is not enough for latency, because a command cannot be interrupted, and a light
 * tenant's request waits at every stage. So a tenant that uses more than its share of the time is
 * paused while a light tenant is active (`TimeShares`).
 */

import { constants } from "./constants/index.ts";
import type { Clock, Timers } from "./effects.ts";

/** Does less than a millisecond of work. Returns true when the work is complete. */
export type WorkSlice = () => boolean;

/**
 * The same as a generator, which yields after each slice and returns the result. State that it reads
 * may change at every `yield`.
 */
export type Slices<Result> = Generator<undefined, Result, undefined>;

/** Runs all slices at once. Only for work that is known to be small, and for offline tools. */
export function finishSlices<Result>(slices: Slices<Result>): Result {
  for (;;) {
    const { done, value } = slices.next();
    if (done) return value;
  }
}

/** Returns slices for work that takes only one. */
// biome-ignore lint/correctness/useYield: the only slice ends with the return
export function* oneSlice<Result>(work: () => Result): Slices<Result> {
  return work();
}

/** Like `Array.map`, with one slice per item. */
export function* mapInSlices<Item, Result>(
  items: Iterable<Item>,
  map: (item: Item, index: number) => Result,
): Slices<Result[]> {
  const results: Result[] = [];
  for (const item of items) {
    results.push(map(item, results.length));
    yield;
  }
  return results;
}

/** Visits items that each take less than a microsecond, `constants.scanSliceItems` per slice. */
export function* scanInSlices<Item>(
  items: Iterable<Item>,
  visit: (item: Item) => void,
): Slices<void> {
  let visited = 0;
  for (const item of items) {
    visit(item);
    if (++visited % constants.scanSliceItems === 0) yield;
  }
}

/**
 * Returns the first `limit` items whose names sort after `after`, in order, without sorting all of
 * them. Of the items with the same name, one is kept.
 * @param nameOf - returns "" to skip an item
 */
export function* firstByName<Item>(
  items: Iterable<Item>,
  nameOf: (item: Item) => string,
  { after, limit }: { readonly after: string; readonly limit: number },
): Slices<Item[]> {
  const found = new Map<string, Item>();
  let end: string | undefined;
  const cut = (): string[] => {
    const names = [...found.keys()].sort();
    const excess = names.splice(limit);
    for (const name of excess) found.delete(name);
    end = excess[0];
    return names;
  };
  yield* scanInSlices(items, (item) => {
    const name = nameOf(item);
    if (name <= after || (end !== undefined && name >= end)) return;
    if (found.set(name, item).size > limit + constants.scanSliceItems) cut();
  });
  return cut().map((name) => found.get(name) as Item);
}

/** One client's pending work, in order. */
class ClientWork {
  readonly key: object;
  readonly slices: WorkSlice[] = [];

  constructor(key: object) {
    this.key = key;
  }
}

class TenantWork {
  /** Time used so far. A tenant that becomes active starts at the current virtual time. */
  usedMs: number;
  /** In round-robin order. Invariant: none is empty. */
  readonly clients = new Map<object, ClientWork>();

  constructor(usedMs: number) {
    this.usedMs = usedMs;
  }
}

/**
 * Limits a heavy tenant to a share of the event loop's time while a light tenant is active. As in
 * anticipatory disk scheduling, a light tenant stays active briefly after each request, since its next
 * one is likely to follow. Without a light tenant nobody is paused.
 */
export class TimeShares {
  private readonly clock: Pick<Clock, "monotonicMs">;
  /** The monotonic time at which each tenant's past work is paid off at its share (GCRA). */
  private readonly paidOffMs = new Map<string, number>();
  private lightTenant = "";
  /** The time since the light tenant's last work in which it could have sent another request. */
  private idleMs = 0;
  private polledMs = 0;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.clock = clock;
  }

  /**
   * Records work that has just ended.
   * @param tenant - "" for the node's own work, which can be paused but never counts as light
   */
  charge(tenant: string, ms: number): void {
    const nowMs = this.clock.monotonicMs();
    const fromMs = Math.max(this.paidOffMs.get(tenant) ?? 0, nowMs - ms);
    let paidOffMs = fromMs + ms / constants.heavyShare;
    const isLight = paidOffMs - nowMs < constants.heavyDebtMs / 2;
    if (isLight && tenant !== "") {
      this.lightTenant = tenant;
      this.idleMs = 0;
      this.polledMs = nowMs;
    } else if (tenant === this.lightTenant) this.lightTenant = "";
    // The heavy tenants divide one share among them.
    if (!isLight) paidOffMs += (ms / constants.heavyShare) * this.countHeavy(tenant, nowMs);
    if (this.paidOffMs.size >= constants.chargedTenants) this.paidOffMs.clear();
    this.paidOffMs.set(tenant, Math.min(paidOffMs, nowMs + constants.heavyDebtMsMax));
  }

  /** Counts the heavy tenants other than `tenant`, and forgets those without debt. */
  private countHeavy(tenant: string, nowMs: number): number {
    let count = 0;
    for (const [name, paidOffMs] of this.paidOffMs) {
      if (paidOffMs <= nowMs) this.paidOffMs.delete(name);
      else if (name !== tenant && paidOffMs - nowMs >= constants.heavyDebtMs / 2) count++;
    }
    return count;
  }

  /** Returns whether the tenant's work must wait. Poll again after `constants.pausePollMs`. */
  isPaused(tenant: string): boolean {
    if (this.lightTenant === "" || this.lightTenant === tenant) return false;
    const nowMs = this.clock.monotonicMs();
    // In a longer interval the event loop was busy, and could not have read a request.
    this.idleMs += Math.min(nowMs - this.polledMs, constants.pausePollMs);
    this.polledMs = nowMs;
    if (this.idleMs > constants.lightActiveMs) {
      this.lightTenant = "";
      return false;
    }
    return (this.paidOffMs.get(tenant) ?? 0) - nowMs > constants.heavyDebtMs;
  }
}

export class FairScheduler {
  readonly shares: TimeShares;
  private readonly clock: Pick<Clock, "monotonicMs">;
  private readonly timers: Pick<Timers, "soon" | "after">;
  /** Tenants with pending work. */
  private readonly tenants = new Map<string, TenantWork>();
  /** The `usedMs` of the most recently served tenant. */
  private virtualTimeMs = 0;
  private spentMs = 0;
  private isScheduled = false;
  private isPolling = false;
  private lastTenant = "";
  /** Remaining iterations with short quanta because several tenants are active. */
  private sharedLeft = 0;

  constructor({ clock, timers }: { readonly clock: Clock; readonly timers: Timers }) {
    this.clock = clock;
    this.timers = timers;
    this.shares = new TimeShares(clock);
  }

  /** Records that a tenant is active. Call it for all work, including small requests. */
  recordActivity(tenant: string): void {
    if (this.isShared) this.shares.charge(tenant, 0);
    if (tenant === this.lastTenant || tenant === "") return;
    if (this.lastTenant !== "") this.sharedLeft = constants.sharedIterations;
    this.lastTenant = tenant;
  }

  /**
   * Returns whether the client's small requests can bypass the scheduler: its tenant is the only
   * active one, and the client has no pending work. request-budget.ts limits such requests.
   */
  canRunInline(tenant: string, client: object): boolean {
    return !this.isShared && !this.hasPending(tenant, client);
  }

  /** Whether several tenants are active. */
  get isShared(): boolean {
    return this.sharedLeft > 0;
  }

  private get quantumMs(): number {
    if (!this.isShared) return constants.singleTenantQuantumMs;
    return this.tenants.size > 1 ? constants.quantumMs : constants.shortQuantumMs;
  }

  /**
   * Runs work now, or in the tenant's next quantum. Slices must not throw.
   * @param client - each client's work runs in the order of these calls
   */
  run(tenant: string, client: object, slice: WorkSlice): void {
    this.recordActivity(tenant);
    this.runQuietly(tenant, client, slice);
  }

  /** Like `run`, for work that the node may start by itself, which makes no tenant active. */
  runQuietly(tenant: string, client: object, slice: WorkSlice): void {
    const mayRun = this.spentMs < this.quantumMs && !this.hasPending(tenant, client);
    if (mayRun && !this.shares.isPaused(tenant) && this.runSlice(tenant, slice)) return;
    let work = this.tenants.get(tenant);
    if (!work) {
      work = new TenantWork(this.virtualTimeMs);
      this.tenants.set(tenant, work);
    }
    let pending = work.clients.get(client);
    if (!pending) {
      pending = new ClientWork(client);
      work.clients.set(client, pending);
    }
    pending.slices.push(slice);
    this.schedule();
  }

  hasPending(tenant: string, client: object): boolean {
    return this.tenants.size > 0 && this.tenants.get(tenant)?.clients.has(client) === true;
  }

  /** @returns whether the work is complete */
  private runSlice(tenant: string, slice: WorkSlice): boolean {
    const fromMs = this.clock.monotonicMs();
    const untilMs = fromMs + constants.shortQuantumMs;
    let isDone = slice();
    let nowMs = this.clock.monotonicMs();
    while (!isDone && nowMs < untilMs) {
      isDone = slice();
      nowMs = this.clock.monotonicMs();
    }
    this.spentMs += nowMs - fromMs;
    if (this.isShared) this.shares.charge(tenant, nowMs - fromMs);
    this.schedule();
    return isDone;
  }

  private schedule(): void {
    if (this.isScheduled) return;
    this.isScheduled = true;
    this.timers.soon(() => this.runIteration());
  }

  /** Runs once in each event-loop iteration that had work. */
  private runIteration(): void {
    this.isScheduled = false;
    this.spentMs = 0;
    if (this.sharedLeft > 0) this.sharedLeft--;
    while (this.tenants.size > 0 && this.spentMs < this.quantumMs) {
      const next = this.next();
      if (next === null) {
        this.pollLater();
        return;
      }
      this.serve(...next);
    }
    if (this.tenants.size > 0) this.schedule();
  }

  private pollLater(): void {
    if (this.isPolling) return;
    this.isPolling = true;
    this.timers.after(constants.pausePollMs, () => {
      this.isPolling = false;
      this.schedule();
    });
  }

  private serve(tenant: string, work: TenantWork): void {
    const [pending] = work.clients.values() as Iterable<ClientWork> as [ClientWork];
    if (this.isShared) this.recordActivity(tenant);
    const before = this.spentMs;
    const isDone = this.runSlice(tenant, pending.slices[0] as WorkSlice);
    work.usedMs += this.spentMs - before;
    if (isDone) pending.slices.shift();
    // Move the client to the end of the round robin if it has more work.
    work.clients.delete(pending.key);
    if (pending.slices.length > 0) work.clients.set(pending.key, pending);
    if (work.clients.size === 0) this.tenants.delete(tenant);
  }

  /** Returns the tenant that has used the least time, or null if all are paused. */
  private next(): [string, TenantWork] | null {
    let min: [string, TenantWork] | null = null;
    for (const entry of this.tenants) {
      if (min !== null && entry[1].usedMs >= min[1].usedMs) continue;
      if (!this.shares.isPaused(entry[0])) min = entry;
    }
    if (min !== null) this.virtualTimeMs = Math.max(this.virtualTimeMs, min[1].usedMs);
    return min;
  }
}
