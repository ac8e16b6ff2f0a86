/**
 * Proposes how to divide a limit's permits among the shards, so that they follow the claims. The
 * ledger (state.ts) makes any proposal safe.
 *
 * 1. Fair shares: the permits go to the queues that are being claimed, by priority, and equally
 *    within a priority. Each queue's part is divided among its shards.
 * 2. Free permits go first to where claims wait, then to shards below their fair share, then to
 *    other ready tasks, and the rest is spread evenly. So no permit is idle while a claim waits.
 * 3. While a shard is below its fair share, the others may not reuse permits beyond theirs.
 */

import type { QueueDemand } from "../../../router/claims/demand.ts";
import { compareTurns } from "./key-planner.ts";
import { dividePermits, type Permits } from "./state.ts";

/** A queue's tasks in one shard. Serialized as JSON. */
export interface QueueBacklog {
  readonly name: string;
  /** The highest priority of its ready tasks. */
  readonly priority: number;
  /** The ready tasks of that priority that no key's limit and no breaker holds back. */
  readonly ready: number;
  readonly running: number;
  /** The queue time at which a task last started, in ms. */
  readonly startedMs: number;
  /** The cost of a recent task. */
  readonly cost: number;
  /** The queue's other limits. */
  readonly limits: readonly string[];
}

interface QueueLoad extends QueueBacklog, QueueDemand {
  /** Whether its next task waits while the rate of another limit saves up. */
  readonly isSaving?: boolean;
}

export interface ShardLoad {
  readonly used: Permits;
  readonly target: Permits;
  /** The rate permits that the next task needs. */
  readonly need: number;
  readonly queues: readonly QueueLoad[];
  /** Whether the shard did not report. It gets no spare permits, because it could not return them. */
  readonly isMissing?: boolean;
}

/** A queue keeps its share for this many ms after a claim, while its workers are busy. */
export const activeMs = 2_000;
/**
 * How long a queue, and a shard within a queue, keeps its turn if there are too few permits for all,
 * in ms. Moving a permit takes up to 100 ms.
 */
const queueTurnMs = 250;
const shardTurnMs = 1_000;
/** How long a queue keeps a permit that cannot be divided equally, in ms. */
const remainderTurnMs = 2_000;

type Kind = keyof Permits;
type Entry = QueueBacklog & QueueDemand & { readonly shard: number };
/** Returns whether the limit's concurrency lets the entry's shard start a task. */
type HasSlot = (entry: Entry) => boolean;

/** Returns the permits that each shard should have. */
export function planAllocations(total: Permits, reported: readonly ShardLoad[]): Permits[] {
  const loads = reported.map((load) => ({ ...load, need: permitsNeeded(load, total) }));
  const partsOf = (kind: Kind, hasSlot: HasSlot) => {
    if (!Number.isFinite(total[kind])) return [];
    // A rate saves up even while another does. If each waited for the other, neither would begin.
    const own = kind === "tasks" ? loads.map(withoutSavers) : loads;
    return new Division(kind, total[kind], own, inTurnOrder(own)).plan(hasSlot);
  };
  const tasks = partsOf("tasks", () => true);
  const permits = partsOf(
    "permits",
    ({ shard }) =>
      (tasks[shard] ?? Number.POSITIVE_INFINITY) > (loads[shard] as ShardLoad).used.tasks,
  );
  // Usage exceeds the limit if it was lowered, or attached to a queue with running tasks. A shard must
  // then not reuse the permit of a task that ends.
  const excess = sum(loads.map(({ used }) => used.tasks)) - total.tasks;
  return loads.map(({ used }, i) => ({
    tasks: Math.min(tasks[i] ?? 0, excess > 0 ? Math.max(0, used.tasks - excess) : total.tasks),
    permits: permits[i] ?? 0,
  }));
}

function withoutSavers(load: ShardLoad): ShardLoad {
  return { ...load, queues: load.queues.map((one) => (one.isSaving ? { ...one, ready: 0 } : one)) };
}

/**
 * Returns the rate permits that a shard needs for its next task. A shard reports a need only while it
 * lacks the permits, but must keep them while the task waits for those of another limit.
 */
function permitsNeeded({ need, queues }: ShardLoad, total: Permits): number {
  const shared = queues.filter(({ ready, limits }) => ready > 0 && limits.length > 0);
  return shared.reduce((max, { cost }) => Math.max(max, Math.min(cost, total.permits)), need);
}

/**
 * Groups the entries by queue and priority, in the order of their turns. All limits use the same
 * order, so that a queue with several limits gets their permits in the same shard.
 */
function inTurnOrder(loads: readonly ShardLoad[]): Entry[][] {
  const byName = new Map<string, Entry[]>();
  for (const [shard, { queues }] of loads.entries()) {
    for (const queue of queues)
      byName.set(queue.name, [...(byName.get(queue.name) ?? []), { ...queue, shard }]);
  }
  const groups = [...byName].flatMap(([name, all]) => {
    all.sort((a, b) => compareTurns(a.startedMs, b.startedMs, shardTurnMs));
    const top = Math.max(...all.map(({ priority }) => priority));
    const priorityOf = (entry: Entry) => (entry.ready > 0 ? entry.priority : top);
    const startedMs = Math.max(...all.map((entry) => entry.startedMs));
    return [...new Set(all.map(priorityOf))].map((priority) => {
      const entries = all.filter((entry) => priorityOf(entry) === priority);
      return { name, priority, startedMs, entries: entries.map((one) => ({ ...one, priority })) };
    });
  });
  groups.sort((a, b) => {
    const order = b.priority - a.priority || compareTurns(a.startedMs, b.startedMs, queueTurnMs);
    return order || (a.name < b.name ? -1 : 1);
  });
  return groups.map(({ entries }) => entries);
}

const sum = (counts: readonly number[]) => counts.reduce((all, count) => all + count, 0);

/** Divides one kind of permit. */
class Division {
  private readonly kind: Kind;
  private readonly total: number;
  private readonly loads: readonly ShardLoad[];
  private readonly groups: readonly Entry[][];
  private readonly used: readonly number[];
  /** By shard, the permits in use and the free ones given so far. */
  private readonly parts: number[];
  private free: number;

  constructor(kind: Kind, total: number, loads: readonly ShardLoad[], groups: readonly Entry[][]) {
    this.kind = kind;
    this.total = total;
    this.loads = loads;
    this.groups = groups;
    this.used = loads.map(({ used }) => used[kind]);
    this.parts = [...this.used];
    this.free = Math.max(0, total - sum(this.used));
  }

  plan(hasSlot: HasSlot): number[] {
    const { used, parts, loads } = this;
    const targets = loads.map(({ target }) => target[this.kind]);
    const ready = this.groups.flat().filter((entry) => entry.ready > 0);
    // Queues without workers get permits only if no queue has any.
    const claimed = ready.filter(({ idleMs }) => Number.isFinite(idleMs));
    const candidates = claimed.length > 0 ? claimed : ready;
    const isShort = ({ shard }: Entry) => this.nextTask(shard) > this.targetOf(shard);
    // A shard uses more than its target if a queue with running tasks has joined the limit.
    const isWithin = used.every((count, shard) => count <= this.targetOf(shard));
    if (isWithin && !candidates.some(isShort) && sum(targets) === this.total) return targets;

    const { fair, underserved, entitled } = this.fairShares();
    const waiting = ready.filter((entry) => entry.waiting > 0);
    waiting.sort((a, b) => Number(hasSlot(b)) - Number(hasSlot(a)));
    const fairOf = (shard: number) => fair[shard] as number;
    // A shard's share may be filled by another queue's tasks, or be meant for them. Going by shards
    // alone, two limits of a queue could then give their permits to different shards.
    const isBelowShare = ({ shard }: Entry) => fairOf(shard) > (used[shard] as number);
    const isDue = (entry: Entry) =>
      underserved.has(entry) || (entitled.has(entry) && isBelowShare(entry));
    // Shares differ between limits. Queues with several must not overtake each other, or each could
    // wait for a permit that the other holds.
    const last = waiting.findLastIndex((entry) => entry.limits.length > 0 && isDue(entry));
    // For the same reason, rate permits follow those of the concurrency.
    const isMisplaced = waiting.some((entry) => isDue(entry) && !hasSlot(entry));
    const due = waiting.filter(
      (entry, i) =>
        isDue(entry) || (entry.limits.length > 0 && i < last) || (isMisplaced && hasSlot(entry)),
    );
    this.give(due, fairOf);
    this.give(
      waiting,
      this.enoughFor(waiting, (entry) => Math.min(entry.ready, entry.waiting)),
    );
    const shards = loads.flatMap(({ isMissing }, shard) => (isMissing ? [] : shard));
    this.raise(shards, fairOf);
    if (shards.some((shard) => (parts[shard] as number) < fairOf(shard)))
      return parts.map((part, i) =>
        part > (used[i] as number) ? part : Math.min(part, fairOf(i)),
      );
    candidates.sort((a, b) => (a.idleMs === b.idleMs ? 0 : a.idleMs - b.idleMs));
    this.give(
      candidates,
      this.enoughFor(candidates, (entry) => entry.ready),
    );
    this.raise(shards, () => this.total);
    return parts;
  }

  private targetOf(shard: number): number {
    return (this.loads[shard] as ShardLoad).target[this.kind];
  }

  private needOf(shard: number): number {
    return this.kind === "tasks" ? 1 : (this.loads[shard] as ShardLoad).need;
  }

  /** Returns the permits with which the shard can start its next task. */
  private nextTask(shard: number): number {
    return (this.used[shard] as number) + this.needOf(shard);
  }

  private costOf({ cost }: Entry): number {
    return this.kind === "tasks" ? 1 : cost;
  }

  /** Returns the permits that each shard needs to start `count` more tasks of each entry. */
  private enoughFor(entries: readonly Entry[], count: (entry: Entry) => number) {
    const parts = [...this.used];
    for (const entry of entries)
      (parts[entry.shard] as number) += count(entry) * this.costOf(entry);
    return (shard: number) => parts[shard] as number;
  }

  /** Gives the entries' shards enough for one task each, in order, and then up to `max`. */
  private give(entries: readonly Entry[], max: (shard: number) => number): void {
    const shards = [...new Set(entries.map(({ shard }) => shard))];
    for (const shard of shards) this.raise([shard], () => this.nextTask(shard));
    this.raise(shards, max);
  }

  /** Gives free permits to the shards that have the fewest, up to `max`. */
  private raise(shards: readonly number[], max: (shard: number) => number): void {
    const partOf = (shard: number) => this.parts[shard] as number;
    while (this.free > 0) {
      const open = shards.filter((shard) => partOf(shard) < max(shard));
      if (open.length === 0) return;
      const level = Math.min(...open.map(partOf));
      const lowest = open.filter((shard) => partOf(shard) === level);
      // A permit that cannot be divided stays where it is.
      lowest.sort((a, b) => this.targetOf(b) - this.targetOf(a) || a - b);
      const next = Math.min(...open.map(partOf).filter((part) => part > level));
      const step = Math.min(next - level, Math.max(1, Math.floor(this.free / lowest.length)));
      for (const shard of lowest) {
        const more = Math.min(step, max(shard) - level, this.free);
        this.parts[shard] = level + more;
        this.free -= more;
      }
    }
  }

  private isActive({ idleMs, running }: QueueBacklog & QueueDemand): boolean {
    return idleMs < activeMs || (this.kind === "tasks" && running > 0);
  }

  /** Returns each shard's share, the entries that have a part of it, and those that use less than that. */
  private fairShares() {
    const fair = this.loads.map(() => 0);
    const [entitled, underserved] = [new Set<Entry>(), new Set<Entry>()];
    const active = this.groups.filter((entries) => entries.some((entry) => this.isActive(entry)));
    // A shard's used rate permits are attributed to its active queues in equal parts.
    const users = this.loads.map(() => 0);
    for (const { shard } of active.flat()) (users[shard] as number)++;
    const usedBy = ({ shard, running }: Entry) =>
      this.kind === "tasks"
        ? running
        : Math.ceil((this.used[shard] as number) / (users[shard] as number));
    const maxOf = (entry: Entry) =>
      usedBy(entry) +
      (entry.ready && Math.max(this.needOf(entry.shard), entry.ready * this.costOf(entry)));
    const wantOf = (entries: readonly Entry[]) => {
      const [{ waiting }, used] = [entries[0] as Entry, sum(entries.map(usedBy))];
      // A waiting worker can use any number of rate permits, one after another.
      const more = this.kind === "tasks" || waiting === 0 ? waiting : this.total;
      return Math.min(sum(entries.map(maxOf)), Math.max(1, used + more));
    };
    let left = this.total;
    for (let priority = 9; priority >= 0; priority--) {
      const groups = active.filter(([first]) => first?.priority === priority);
      const needs = groups.map(([first]) => this.needOf((first as Entry).shard));
      const parts = divideInOrder(left, groups.map(wantOf), needs, rotatingRanks(groups));
      left -= sum(parts);
      for (const [i, entries] of groups.entries()) {
        const own = entries.map(({ shard }) => this.needOf(shard));
        const shares = divideInOrder(
          parts[i] as number,
          entries.map(maxOf),
          own,
          entries.map(({ shard }) => shard),
        );
        for (const [j, entry] of entries.entries()) {
          const share = shares[j] as number;
          (fair[entry.shard] as number) += share;
          if (share > 0) entitled.add(entry);
          if (share > usedBy(entry)) underserved.add(entry);
        }
      }
    }
    return { fair, entitled, underserved };
  }
}

/**
 * Gives each item its minimum, in order, and divides the rest equally, up to what each wants.
 * @param ranks - the lowest get what cannot be divided. The order of turns changes with every start,
 *   and would keep those permits moving.
 */
function divideInOrder(
  total: number,
  wants: readonly number[],
  minimums: readonly number[],
  ranks: readonly number[],
): number[] {
  let left = total;
  const parts = wants.map((want, i) => {
    const part = Math.min(want, minimums[i] as number, left);
    left -= part;
    return part;
  });
  const order = wants.map((_, i) => i).sort((a, b) => (ranks[a] as number) - (ranks[b] as number));
  const unmet = order.map((i) => (wants[i] as number) - (parts[i] as number));
  const rest = dividePermits(Math.min(left, sum(unmet)), unmet);
  for (const [at, i] of order.entries()) (parts[i] as number) += rest[at] as number;
  return parts;
}

/** Ranks queues by name, starting at another one every `remainderTurnMs`. */
function rotatingRanks(groups: readonly Entry[][]): number[] {
  const names = groups.map(([first]) => first?.name ?? "");
  const positions = new Map(names.toSorted().map((name, i) => [name, i]));
  const latestMs = groups.flat().reduce((max, { startedMs }) => Math.max(max, startedMs), 0);
  const turn = Math.floor(latestMs / remainderTurnMs);
  return names.map((name) => ((positions.get(name) as number) + turn) % names.length);
}
