/**
 * Divides a shard's free permits among the queues whose workers wait for them: the highest priority
 * first, and within a priority the queue that was served longest ago. The result only tells the
 * router which claims to submit (server/router/claims/turns.ts); `apply` never reads it.
 */
import type { Rivalry } from "../../../engine/queue/state/queue.ts";
import type { KeyQueue, Limiter, PermitPool } from "./limiter.ts";

/** A queue, or one key of it, that competes for a pool. */
interface Contender {
  readonly limiter: Limiter;
  readonly priority: number;
  /** The number of tasks at that priority that could start. */
  readonly open: number;
  readonly lastToken: number;
}

/** Returns the highest priority with a count above 0; -1 if there is none. */
export function topPriority(counts: readonly number[]): number {
  return counts.findLastIndex((count) => count > 0);
}

function queueContender(limiter: Limiter): Contender {
  const priority = topPriority(limiter.open);
  return { limiter, priority, open: limiter.open[priority] ?? 0, lastToken: limiter.lastToken };
}

function keyContender({ limiter, priority, available, lastToken }: KeyQueue): Contender {
  return { limiter, priority, open: limiter.isBlocked ? 0 : available, lastToken };
}

type WantedOf = Rivalry["wantedOf"];

/** See `QueueLimiter.share`. */
export function shareOf(limiter: Limiter, rivalry: Rivalry, skippedKeys?: string[]): number {
  let share = Number.POSITIVE_INFINITY;
  if (!limiter.limits.some(({ limiters }) => limiters.size > 1)) return share;
  const { wantedOf } = rivalry;
  const own = queueContender(limiter);
  for (const { limiters } of rivalry.visitsAll ? limiter.limits : [])
    Array.from(rivalsOf(own, limiters, queueContender, wantedOf));
  const lowest = limiter.open.findIndex((count) => count > 0);
  const hasHigherRivals = isOutranked(own, lowest, wantedOf);
  const maySkip = !hasHigherRivals || !isOutranked(own, own.priority, wantedOf);
  const skipped = maySkip ? keysDueToOthers(own, rivalry) : [];
  if (skipped === null || (skipped.length > 0 && !skippedKeys)) return 0;
  if (skipped.length > 0) share = skipped.reduce((open, key) => open - key.available, own.open);
  // A rival that has left all its keys to others would not use its turn.
  const wantedOfAll: WantedOf = (queue) => (queue === limiter.queue ? 1 : wantedOf(queue));
  const canStart = (rival: Contender) => keysDueToOthers(rival, { wantedOf: wantedOfAll }) !== null;
  for (const pool of limiter.pools) {
    const rivals = rivalsOf(own, pool.limit.limiters, queueContender, wantedOf, canStart);
    share = Math.min(share, shareOfPool(pool, own, rivals, wantedOf));
  }
  skippedKeys?.push(...skipped.map(({ key }) => key));
  if (hasHigherRivals) share = Math.min(share, own.open);
  const count =
    (limiter.roundRobins[own.priority]?.size ?? 0) +
    (limiter.parked[own.priority]?.waiting.size ?? 0);
  if (maySkip) return Math.min(share, shareOfKeys(own, count, rivalry));
  // A claim takes a task of each key in turn. It stops before it could exceed the share of a key.
  let before = 0;
  for (const keyQueue of limiter.firstKeyQueues(own.priority)) {
    const ofKey = shareOfKey(own, keyQueue, rivalry);
    if (ofKey < keyQueue.available) share = Math.min(share, before + ofKey);
    if (++before >= share) return share;
  }
  return before < count ? Math.min(share, Math.max(1, before)) : share;
}

/** Returns the sum of a queue's shares of its `count` open keys; Infinity if none is short, or they are many. */
function shareOfKeys(own: Contender, count: number, rivalry: Rivalry): number {
  const keyQueues = [...own.limiter.firstKeyQueues(own.priority)];
  if (keyQueues.length < count) return Number.POSITIVE_INFINITY;
  let share = own.open;
  for (const keyQueue of keyQueues)
    share -= Math.max(0, keyQueue.available - shareOfKey(own, keyQueue, rivalry));
  return share < own.open ? share : Number.POSITIVE_INFINITY;
}

function shareOfKey(own: Contender, keyQueue: KeyQueue, { wantedOf, allow }: Rivalry): number {
  return keyQueue.pools.reduce((least, pool) => {
    const rivals = rivalsOf(own, pool.keyQueues, keyContender, wantedOf);
    const turn = shareOfPool(pool, keyContender(keyQueue), rivals, wantedOf);
    return Math.min(least, allow?.(pool, turn) ?? turn);
  }, Number.POSITIVE_INFINITY);
}

/** Returns the next keys of a queue whose permits are due to other queues; null if no other key follows. */
function keysDueToOthers(own: Contender, rivalry: Rivalry): KeyQueue[] | null {
  const due: KeyQueue[] = [];
  for (const keyQueue of own.limiter.firstKeyQueues(own.priority)) {
    if (shareOfKey(own, keyQueue, rivalry) > 0) return due;
    due.push(keyQueue);
  }
  return due.length === 0 ? due : null;
}

/** Returns whether a queue above this priority may want the permits of a key. */
function isOutranked(own: Contender, ownPriority: number, wantedOf: WantedOf): boolean {
  const { keyQueues, limits } = own.limiter;
  for (const { settings, limiters } of keyQueues.size > 0 ? limits : []) {
    if (settings?.perKey === undefined) continue;
    for (const { priority } of rivalsOf(own, limiters, queueContender, wantedOf))
      if (priority > ownPriority) return true;
  }
  return false;
}

/** Yields the contenders from other queues, with `open` capped by what their claims want. */
function* rivalsOf<T>(
  own: Contender,
  all: Iterable<T>,
  contenderOf: (item: T) => Contender,
  wantedOf: WantedOf,
  canStart: (rival: Contender) => boolean = () => true,
): Iterable<Contender> {
  for (const item of all) {
    const rival = contenderOf(item);
    const { queue } = rival.limiter;
    if (rival.limiter === own.limiter || rival.open === 0 || queue.paused) continue;
    const open = Math.min(rival.open, wantedOf(queue));
    if (open > 0 && canStart(rival)) yield { ...rival, open };
  }
}

function isAhead(a: Contender, b: Contender): boolean {
  const order = b.priority - a.priority || a.lastToken - b.lastToken;
  return (order || a.limiter.queue.id - b.limiter.queue.id) < 0;
}

function shareOfPool(
  pool: PermitPool,
  own: Contender,
  contenders: Iterable<Contender>,
  wantedOf: WantedOf,
): number {
  const rivals: Contender[] = [];
  let ahead = 0;
  for (const rival of contenders) {
    // With many queues, most stop here after a few steps.
    if (isAhead(rival, own) && ++ahead >= pool.free) {
      // These may be waiting too, so the caller must also learn of the queue that uses the permits.
      if (pool.lastQueue && pool.lastQueue !== own.limiter.queue) wantedOf(pool.lastQueue);
      return 0;
    }
    rivals.push(rival);
  }
  if (rivals.length === 0) return Number.POSITIVE_INFINITY;
  const byTasks = shareOfFree(pool.tasks - pool.leased, own, rivals, () => 1, 1);
  const permits = pool.permits - pool.window.total;
  const costMax = Math.max(own.limiter.lastCost, own.limiter.peakCost);
  const byRate = shareOfFree(permits, own, rivals, ({ limiter }) => limiter.lastCost, costMax);
  // The queue's tasks of lower priority compete separately.
  return Math.min(byTasks, byRate, own.open);
}

/** @param costMax - the most that one of the own tasks may cost */
function shareOfFree(
  free: number,
  own: Contender,
  rivals: readonly Contender[],
  costOf: (contender: Contender) => number,
  costMax: number,
): number {
  if (free === Number.POSITIVE_INFINITY) return free;
  let left = free;
  for (const rival of rivals) if (rival.priority > own.priority) left -= rival.open * costOf(rival);
  const tasksMax = left < free ? Math.floor(left / costMax) : Number.POSITIVE_INFINITY;
  const equals = rivals.filter(({ priority }) => priority === own.priority);
  const part = Math.floor(left / (equals.length + 1));
  let afterTurns = left;
  // The remainder of the division goes to the first queues in turn, one permit each.
  let remainder = left - part * (equals.length + 1);
  if (equals.filter((rival) => isAhead(rival, own)).length < remainder) remainder--;
  for (const rival of equals) {
    const cost = costOf(rival);
    const due = Math.min(rival.open * cost, Math.max(part + Math.sign(remainder), cost));
    if (due > part && remainder > 0) remainder--;
    left -= due;
    if (isAhead(rival, own)) afterTurns -= cost;
  }
  return afterTurns > 0 ? Math.min(tasksMax, Math.max(1, Math.floor(left / costOf(own)))) : 0;
}
