/**
 * Shares scarce permits among the waiting claims of different queues. A claim leaves the permits
 * alone that are due to another queue with a waiting claim, on this node or on any other.
 */
import type { Timers } from "../../../common/base/effects.ts";
import type { WorkQueue, WorkSource } from "./work-source.ts";

export interface TurnDeps {
  readonly timers: Timers;
  nowMs(): number;
  wallMs(): number;
  /** Returns the number of tasks that claims want from a queue now. */
  wanted(queue: WorkQueue): number;
  wake(source: WorkSource, queue: WorkQueue): void;
}

/** How often a queue that has yielded tries again, in ms. Demand changes without an event. */
const retryMs = 20;
/**
 * How long a queue yields to others that start nothing, in ms. Their worker may be gone, or its node
 * may see another order. The same bound applies to a key's permit that they leave unused while they serve others.
 */
const yieldMsMax = 250;
/** The last chance of an idle queue that waits on this node, in ms. It may itself be yielding to an idle one. */
const localChanceMs = 3 * retryMs;

interface Yield {
  readonly source: WorkSource;
  readonly sinceMs: number;
  /** The latest lease token at that time. A higher one shows that another queue has started a task. */
  readonly token: number;
  /** By the pool of a key: since when the queue has yielded its permits, and its `lastToken` then. */
  readonly keys: WeakMap<object, Pick<Yield, "sinceMs" | "token">> | undefined;
  /** Whether the queue has yielded since the last retry. */
  isCurrent: boolean;
}

/** A queue that has started nothing while another yielded. The others share its permits as if it had no worker. */
interface Idle {
  /** Its `lastToken` then. Its next start makes it a rival again. */
  readonly token: number;
  /** The end of its first chance to start a task. */
  readonly ignoredFromMs: number;
  /** Whether another queue has competed with it since the last retry. */
  isCurrent: boolean;
}

const lastTokenOf = (queue: WorkQueue) => queue.limiter?.lastToken ?? 0;

export class Turns {
  private readonly deps: TurnDeps;
  private readonly yielding = new Map<WorkQueue, Yield>();
  private readonly idle = new Map<WorkQueue, Idle>();
  private isScheduled = false;

  constructor(deps: TurnDeps) {
    this.deps = deps;
  }

  /**
   * Returns how many tasks claims may take from a queue now; Infinity if no other queue competes.
   * With 0, the queue is woken again later.
   * @param own - the queues that the claim names, among which the claim command chooses; null = all
   * @param skippedKeys - see `QueueLimiter.share`
   */
  share(
    source: WorkSource,
    queue: WorkQueue,
    own: readonly string[] | null,
    skippedKeys?: string[],
  ): number {
    if (!queue.limiter || own === null) return Number.POSITIVE_INFINITY;
    const nowMs = this.deps.nowMs();
    const known = this.yielding.get(queue);
    let keys = known?.keys;
    let rivalToken = 0;
    // Before it takes its rivals for idle, it makes sure that none of them has started a task.
    const isLong = known !== undefined && nowMs - known.sinceMs >= yieldMsMax - localChanceMs;
    const rivals = isLong ? new Set<WorkQueue>() : undefined;
    // An idle queue that is not visited would be forgotten.
    const visitsAll = isLong || (known !== undefined && this.idle.size > 0);
    const wantedOf = (other: WorkQueue) => {
      const wanted = own.includes(other.name) ? 0 : this.deps.wanted(other);
      if (wanted <= 0 || this.isIgnored(other, nowMs)) return 0;
      rivalToken = Math.max(rivalToken, lastTokenOf(other));
      rivals?.add(other);
      return wanted;
    };
    const overdue: object[] = [];
    const watch = (pool: { readonly lastToken: number }, turn: number) => {
      const wait = keys?.get(pool);
      if (turn > 0) keys?.delete(pool);
      else if (wait?.token !== pool.lastToken) {
        keys ??= new WeakMap();
        keys.set(pool, { sinceMs: nowMs, token: pool.lastToken });
      } else if (nowMs - wait.sinceMs >= yieldMsMax) overdue.push(pool);
      return turn;
    };
    let share = queue.limiter.share({ wantedOf, allow: watch, visitsAll }, skippedKeys);
    // A queue takes a key out of turn only if it has no other to serve.
    if (share <= 0 && overdue.length > 0) {
      const allow = (pool: object, turn: number) => (overdue.includes(pool) ? 1 : turn);
      skippedKeys?.splice(0);
      share = queue.limiter.share({ wantedOf, allow }, skippedKeys);
    }
    if (share === Number.POSITIVE_INFINITY) return share;
    const isStalled = known !== undefined && rivalToken <= known.token;
    const { sinceMs, token } = isStalled
      ? known
      : { sinceMs: nowMs, token: Math.max(rivalToken, queue.limiter.lastSharedToken) };
    this.yielding.set(queue, { source, sinceMs, token, keys, isCurrent: true });
    this.schedule();
    for (const rival of share <= 0 && isStalled ? (rivals ?? []) : []) {
      if (this.idle.has(rival)) continue;
      const ignoredFromMs = nowMs + this.chanceMs(rival);
      this.idle.set(rival, { token: lastTokenOf(rival), ignoredFromMs, isCurrent: true });
    }
    return share;
  }

  private isIgnored(queue: WorkQueue, nowMs: number): boolean {
    const idle = this.idle.get(queue);
    if (!idle) return false;
    if (idle.token !== lastTokenOf(queue)) {
      this.idle.delete(queue);
      return false;
    }
    idle.isCurrent = true;
    // Without further chances, a queue whose worker has come back might never win a permit. All idle
    // queues get theirs at the same time, so that the pauses do not add up, and on all nodes, or one of
    // these would take the permits that another leaves.
    return nowMs >= idle.ignoredFromMs && this.deps.wallMs() % yieldMsMax >= this.chanceMs(queue);
  }

  private chanceMs(queue: WorkQueue): number {
    return this.yielding.has(queue) ? localChanceMs : retryMs;
  }

  private schedule(): void {
    if (this.isScheduled) return;
    this.isScheduled = true;
    this.deps.timers.after(retryMs, () => {
      this.isScheduled = false;
      // A report to another node asks for the share only after the retry has returned.
      for (const entries of [this.yielding, this.idle]) {
        for (const [queue, one] of entries) {
          if (one.isCurrent) one.isCurrent = false;
          else entries.delete(queue);
        }
      }
      if (this.yielding.size + this.idle.size > 0) this.schedule();
      this.retry();
    });
  }

  /** Wakes the queues that have yielded. */
  retry(): void {
    if (this.yielding.size === 0) return;
    for (const [queue, { source }] of [...this.yielding]) this.deps.wake(source, queue);
  }
}
