/**
 * Proposes how to divide a key's permits among the shards. The ledger (state.ts) makes any proposal
 * safe.
 *
 * The shards wait in one order, and the first always gets what its next task needs. That order does not
 * depend on the limit, so a task with several per-key limits gets all their permits in one shard. A
 * shard stays first until it has started a task, so a permit cannot arrive after its turn.
 */
import { dividePermits, type Permits } from "./state.ts";

/** A key's ready tasks in one queue and priority. Serialized as JSON. */
export interface KeyBacklog {
  readonly queue: string;
  readonly priority: number;
  readonly ready: number;
  /** The rate permits that the next task needs. */
  readonly need: number;
  /** The wall time at which one of them last started, or else the first arrived, in ms. */
  readonly sinceMs: number;
  /** Whether the queue's own `maxLeased` holds them back. */
  readonly isFull?: boolean;
}

/** The claims of a queue. */
export interface KeyClaims {
  /** The number of tasks that they wait for. */
  readonly waiting: number;
  /** The time since the last one, in ms; Infinity if there was none lately. */
  readonly idleMs: number;
  /** Whether another limit of the queue has too few permits for the key in all shards together. */
  readonly isHeld: boolean;
}

/** A shard that waits for permits of a key. Serialized as JSON. */
export interface KeyDemand {
  readonly shard: number;
  readonly waiting: number;
  readonly need: number;
}

/** Serialized as JSON. */
export interface KeyTurns {
  /** In the order in which they are served. */
  readonly demands: readonly KeyDemand[];
  /** The shard that gets the permits which no shard needs. */
  readonly spareTo: number;
}

/** How long a shard that starts tasks keeps a permit that others wait for, in ms. */
const turnMs = 500;

/** Whoever started a task in an earlier turn is first. Within a turn, the latest starter stays. */
export function compareTurns(aMs: number, bMs: number, turnMs: number): number {
  return Math.floor(aMs / turnMs) - Math.floor(bMs / turnMs) || bMs - aMs;
}

/** Ranks tasks by whether they are claimed at all, can start, and have claims waiting; then by priority. */
function rankOf({ priority, isFull }: KeyBacklog, { idleMs, isHeld, waiting }: KeyClaims): number {
  if (!Number.isFinite(idleMs) && waiting === 0) return 0;
  return (isHeld || isFull ? 0 : 100) + (waiting > 0 ? 2 + priority : 1);
}

/**
 * Returns the shards whose tasks should start first.
 * @param backlogs - by shard
 */
export function planTurns(
  home: number,
  backlogs: readonly (readonly KeyBacklog[])[],
  claimsOf: (queue: string) => KeyClaims,
): KeyTurns {
  const all = backlogs.flatMap((own, shard) =>
    own.map((backlog) => {
      const claims = claimsOf(backlog.queue);
      return { ...backlog, shard, wanted: claims.waiting, rank: rankOf(backlog, claims) };
    }),
  );
  all.sort((a, b) => b.rank - a.rank || compareTurns(a.sinceMs, b.sinceMs, turnMs));
  const [first] = all;
  const demands = new Map<number, KeyDemand>();
  for (const { shard, rank, ready, wanted, need } of all) {
    if (rank !== first?.rank) break;
    const before = demands.get(shard);
    const waiting = (before?.waiting ?? 0) + Math.min(ready, wanted || ready);
    demands.set(shard, { shard, waiting, need: Math.max(before?.need ?? 1, need) });
  }
  // The home shard must not use spare permits for tasks that have just been passed over.
  const spareTo = first?.wanted && !demands.has(home) ? first.shard : home;
  return { demands: [...demands.values()], spareTo };
}

/**
 * Returns the permits that each shard should have.
 * @param used - by shard
 */
export function divideKey(total: Permits, used: readonly Permits[], turns: KeyTurns): Permits[] {
  const order = [...new Set([...turns.demands.map(({ shard }) => shard), ...used.keys()])];
  const partsOf = (kind: keyof Permits) => {
    if (total[kind] === Number.POSITIVE_INFINITY) return [];
    const inOrder = order.map((shard, i) => {
      const { waiting = 0, need = 0 } = turns.demands[i] ?? {};
      const own = Math.min(total[kind], kind === "tasks" ? Math.min(need, 1) : need);
      const usage = (used[shard] as Permits)[kind];
      const want = usage + waiting * own;
      // A worker uses rate permits one after another, so their demand is rounded up.
      const isRounded = kind === "permits" && waiting > 0;
      return { usage, need: own, want: isRounded ? 2 ** Math.ceil(Math.log2(want)) : want };
    });
    return divideInTurn(total[kind], inOrder, order.indexOf(turns.spareTo));
  };
  const [tasks, permits] = [partsOf("tasks"), partsOf("permits")];
  return used.map((_, shard) => {
    const at = order.indexOf(shard);
    return { tasks: tasks[at] ?? 0, permits: permits[at] ?? 0 };
  });
}

interface Contender {
  readonly usage: number;
  readonly need: number;
  readonly want: number;
}

/** Divides one kind of permit equally. A shard below its share gets only permits that are free. */
function divideInTurn(total: number, all: readonly Contender[], spareTo: number): number[] {
  const first = all[0] as Contender;
  let free = all.reduce((left, { usage }) => left - usage, total);
  // No other shard may reuse its permits while the first saves up for a costly task.
  const isSaving = first.need > 1 && free < first.need;
  const wants = all.map(({ want }) => want);
  const shares = isSaving ? [total] : dividePermits(total, wants, spareTo);
  if (free >= first.need) shares[0] = Math.max(shares[0] as number, first.usage + first.need);
  return all.map(({ usage }, i) => {
    const share = shares[i] ?? 0;
    // Negative if the rule was lowered below the usage: that many permits must not be reused.
    const more = Math.min(Math.max(0, share - usage), free);
    free -= Math.max(0, more);
    return Math.max(0, Math.min(share, usage + more));
  });
}
