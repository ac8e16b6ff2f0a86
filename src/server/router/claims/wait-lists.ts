/** The claims waiting on this node, indexed by tenant and queue. */
import { type BufferBudget, defaultBudget } from "../../../common/base/constants/budget.ts";
import { TenantShares } from "../tenant-shares.ts";
import { anyQueue } from "./work-source.ts";

interface ClaimSize {
  readonly count?: number;
  readonly freeSlots?: number | undefined;
}

/** Returns the number of tasks that a claim would take from a limited queue. */
export function tasksWantedBy({ count = 1, freeSlots = count }: ClaimSize): number {
  return Math.min(count, freeSlots);
}

export interface ListedClaim<W extends WaitingClaim> extends WaitingClaim {
  readonly request: ClaimSize & {
    readonly tenant: string;
    readonly queues: readonly string[] | null;
  };
  /** The lists that contain the claim while it waits. */
  lists: WaitList<W>[];
}

interface TenantLists<W extends WaitingClaim> {
  readonly any: WaitList<W>;
  readonly byQueue: Map<string, WaitList<W>>;
}

export class WaitLists<W extends ListedClaim<W>> {
  private readonly claims: TenantShares;
  /** The number of list entries and, in `lists`, of per-queue lists. */
  private readonly entries: TenantShares;
  private readonly lists: TenantShares;
  private readonly tenants = new Map<string, TenantLists<W>>();

  constructor(bounds: BufferBudget = defaultBudget.buffers, isLowOnMemory?: () => boolean) {
    this.claims = new TenantShares(bounds.waitingClaims);
    this.entries = new TenantShares(bounds.waitingQueueRefs);
    this.lists = new TenantShares(bounds.waitingQueues, isLowOnMemory);
  }

  /** The number of waiting claims. */
  get count(): number {
    return this.claims.total;
  }

  /**
   * Returns whether another claim may wait. Clients choose the queue names, up to 1,000 per claim.
   */
  hasCapacity({ request: { tenant, queues } }: W): boolean {
    const names = queues?.length ?? 1;
    return (
      this.claims.hasCapacity(tenant) &&
      this.entries.hasCapacity(tenant, names) &&
      this.lists.hasCapacity(tenant, names)
    );
  }

  isWaiting(tenant: string): boolean {
    const lists = this.tenants.get(tenant);
    return lists !== undefined && (lists.byQueue.size > 0 || lists.any.live > 0);
  }

  /** Returns the number of tasks that claims wait for. @param queue - a name, or `anyQueue` */
  tasksFor(tenant: string, queue: string): number {
    const lists = this.tenants.get(tenant);
    return (queue === anyQueue ? lists?.any : lists?.byQueue.get(queue))?.tasks ?? 0;
  }

  add(claim: W): void {
    const { tenant, queues } = claim.request;
    const lists = this.of(tenant);
    const listsBefore = lists.byQueue.size;
    const wanted = queues ? queues.map((name) => this.listOf(lists, name)) : [lists.any];
    claim.lists = wanted;
    for (const list of wanted) {
      list.add(claim);
      list.tasks += tasksWantedBy(claim.request);
    }
    this.claims.add(tenant, 1);
    this.entries.add(tenant, wanted.length);
    this.lists.add(tenant, lists.byQueue.size - listsBefore);
  }

  /** Removes a claim whose state is no longer `waiting`. */
  remove(claim: W): void {
    const { tenant, queues } = claim.request;
    this.claims.add(tenant, -1);
    this.entries.add(tenant, -claim.lists.length);
    for (const list of claim.lists) {
      list.left();
      list.tasks -= tasksWantedBy(claim.request);
    }
    claim.lists = [];
    if (!queues) return;
    // Drop empty lists.
    const { byQueue } = this.of(tenant);
    for (const name of queues) {
      if (byQueue.get(name)?.live !== 0) continue;
      byQueue.delete(name);
      this.lists.add(tenant, -1);
    }
  }

  /**
   * Returns the claim that has waited longest for this queue.
   * @param named - ignores claims that wait for any queue
   */
  first(tenant: string, queue: string, named: boolean): W | undefined {
    const lists = this.tenants.get(tenant);
    const first = lists?.byQueue.get(queue)?.first();
    return named ? first : earlier(first, lists?.any.first());
  }

  /** Yields every claim. The caller must remove each one before requesting the next. */
  *drained(): Iterable<W> {
    for (const lists of this.tenants.values()) {
      for (const list of [lists.any, ...lists.byQueue.values()]) {
        for (let claim = list.first(); claim; claim = list.first()) yield claim;
      }
    }
  }

  private of(tenant: string): TenantLists<W> {
    let lists = this.tenants.get(tenant);
    if (!lists) {
      lists = { any: new WaitList(), byQueue: new Map() };
      this.tenants.set(tenant, lists);
    }
    return lists;
  }

  private listOf({ byQueue }: TenantLists<W>, name: string): WaitList<W> {
    let list = byQueue.get(name);
    if (!list) {
      list = new WaitList();
      byQueue.set(name, list);
    }
    return list;
  }
}

export interface WaitingClaim {
  readonly state: string;
  /** The arrival sequence number. */
  readonly order: number;
}

/** The claims that wait for one queue, or for any queue, in arrival order. */
export class WaitList<W extends WaitingClaim> {
  private items: W[] = [];
  private head = 0;
  live = 0;
  /** The sum of `tasksWantedBy` over the live claims. */
  tasks = 0;

  add(waiter: W): void {
    const last = this.items[this.items.length - 1];
    this.live++;
    if (!last || last.order < waiter.order) {
      this.items.push(waiter);
      return;
    }
    // A claim that found nothing returns to its old position, near the front.
    let at = this.head;
    while (at < this.items.length && (this.items[at] as W).order < waiter.order) at++;
    this.items.splice(at, 0, waiter);
  }

  first(): W | undefined {
    for (;;) {
      const waiter = this.items[this.head];
      if (!waiter) return undefined;
      if (waiter.state === "waiting") return waiter;
      this.head++;
    }
  }

  /** Records that a claim has left. Its entry is removed lazily. */
  left(): void {
    this.live--;
    if (this.items.length - this.head > 2 * this.live + 32 || this.head > 1024) {
      this.items = this.items.slice(this.head).filter((waiter) => waiter.state === "waiting");
      this.head = 0;
    }
  }
}

/** Returns the claim that arrived first. */
export function earlier<W extends WaitingClaim>(a: W | undefined, b: W | undefined): W | undefined {
  if (!a || !b) return a ?? b;
  return a.order < b.order ? a : b;
}
