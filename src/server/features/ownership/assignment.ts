/**
 * Assigns the resources of a group to its members. Weighted loads differ by at most one, as few
 * resources as possible move, and every replica computes the same result.
 */

export interface Assignee {
  readonly id: string;
  /** At least 1. A member of weight 2 gets twice as many resources as one of weight 1. */
  readonly weight: number;
  /** The maximum number of resources; 0 for no limit. */
  readonly cap: number;
  /** A standby gets only the resources for which regular members have no capacity. */
  readonly isStandby: boolean;
}

interface Assignment extends Assignee {
  /** The indexes of its resources. */
  readonly resources: number[];
}

/**
 * Computes a balanced assignment. It runs once per command of a rebalance, on up to 10,000
 * resources, so it works with their indexes.
 * @param owners - the owner of each resource, or "", ordered by the resources' names
 * @param max - the maximum number of moves to return
 * @returns the new owner of each resource that moves, by its index; "" if no member has capacity
 */
export function assignResources(
  members: readonly Assignee[],
  owners: readonly string[],
  max = Number.POSITIVE_INFINITY,
): Map<number, string> {
  const assignments = new Map<string, Assignment>();
  for (const { id, weight, cap, isStandby } of [...members].sort(byId))
    assignments.set(id, { id, weight, cap, isStandby, resources: [] });
  const free: number[] = [];
  owners.forEach((owner, i) => {
    const member = assignments.get(owner);
    if (member && !isFull(member)) member.resources.push(i);
    else free.push(i);
  });
  const regular = [...assignments.values()].filter(({ isStandby }) => !isStandby);
  const standby = [...assignments.values()].filter(({ isStandby }) => isStandby);
  // Standbys give up resources for which a regular member has capacity.
  for (const member of standby) free.push(...member.resources.splice(0));
  const left = spread(regular, free).filter((i) => {
    const member = assignments.get(owners[i] as string);
    const isKept = member?.isStandby && !isFull(member);
    if (isKept) member.resources.push(i);
    return !isKept;
  });
  const unassigned = spread(standby, left);
  balance(regular);
  balance(standby);
  const moves = new Map<number, string>();
  for (const { id, resources } of [{ id: "", resources: unassigned }, ...assignments.values()]) {
    for (let n = 0; n < resources.length && moves.size < max; n++) {
      const i = resources[n] as number;
      if (owners[i] !== id) moves.set(i, id);
    }
  }
  return moves;
}

function byId(a: Assignee, b: Assignee): number {
  return a.id < b.id ? -1 : 1;
}

function isFull({ cap, resources }: Assignment): boolean {
  return cap > 0 && resources.length >= cap;
}

/**
 * Assigns each resource in turn to the least loaded member.
 * @returns the resources for which no member has capacity
 */
function spread(assignments: readonly Assignment[], resources: readonly number[]): number[] {
  const targets = new Ranking(assignments, targetRank);
  let count = 0;
  for (let to = targets.first; to >= 0 && count < resources.length; to = targets.first) {
    assignments[to]?.resources.push(resources[count++] as number);
    targets.update(to);
  }
  return resources.slice(count);
}

/** Moves one resource at a time for as long as that evens out the load. */
function balance(assignments: readonly Assignment[]): void {
  const targets = new Ranking(assignments, targetRank);
  const sources = new Ranking(assignments, (member) => -loadOf(member, 0));
  for (;;) {
    const to = targets.first;
    const from = sources.first;
    const target = assignments[to];
    const source = assignments[from];
    if (!target || !source || loadOf(target, 1) >= loadOf(source, 0)) return;
    target.resources.push(source.resources.pop() as number);
    targets.update(to);
    targets.update(from);
    sources.update(to);
    sources.update(from);
  }
}

/** The least loaded member that has capacity gets the next resource. */
function targetRank(member: Assignment): number {
  return isFull(member) ? Number.POSITIVE_INFINITY : loadOf(member, 1);
}

/** A tournament tree, which finds the first member with the lowest rank in logarithmic time. */
class Ranking {
  private readonly members: readonly Assignment[];
  private readonly rankOf: (member: Assignment) => number;
  private readonly ranks: Float64Array;
  /** The index of the winner below each node. The root is node 1, and the leaves come last. */
  private readonly winners: Int32Array;

  constructor(members: readonly Assignment[], rankOf: (member: Assignment) => number) {
    const leaves = 2 ** Math.ceil(Math.log2(members.length + 1));
    this.members = members;
    this.rankOf = rankOf;
    this.ranks = new Float64Array(leaves).fill(Number.POSITIVE_INFINITY);
    this.winners = new Int32Array(2 * leaves);
    for (const [i, member] of members.entries()) this.ranks[i] = rankOf(member);
    for (let i = 0; i < leaves; i++) this.winners[leaves + i] = i;
    for (let node = leaves - 1; node > 0; node--) this.play(node);
  }

  /** The member's index, or -1 if all ranks are infinite. */
  get first(): number {
    const winner = this.winners[1] as number;
    return this.ranks[winner] === Number.POSITIVE_INFINITY ? -1 : winner;
  }

  update(index: number): void {
    this.ranks[index] = this.rankOf(this.members[index] as Assignment);
    for (let node = (this.ranks.length + index) >> 1; node > 0; node >>= 1) this.play(node);
  }

  private play(node: number): void {
    const { ranks, winners } = this;
    const left = winners[2 * node] as number;
    const right = winners[2 * node + 1] as number;
    winners[node] = (ranks[right] as number) < (ranks[left] as number) ? right : left;
  }
}

function loadOf({ resources, weight }: Assignment, extra: number): number {
  return (resources.length + extra) / weight;
}
