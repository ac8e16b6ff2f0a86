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
  readonly names: string[];
}

/**
 * Computes a balanced assignment.
 * @param owners - the owner of each resource by name, or ""
 * @returns the new owner of each resource that moves; "" if no member has capacity
 */
export function assignResources(
  members: readonly Assignee[],
  owners: ReadonlyMap<string, string>,
): Map<string, string> {
  const assignments = new Map<string, Assignment>();
  for (const { id, weight, cap, isStandby } of [...members].sort(byId))
    assignments.set(id, { id, weight, cap, isStandby, names: [] });
  const free: string[] = [];
  for (const name of [...owners.keys()].sort()) {
    const member = assignments.get(owners.get(name) as string);
    if (member && !isFull(member)) member.names.push(name);
    else free.push(name);
  }
  const regular = [...assignments.values()].filter(({ isStandby }) => !isStandby);
  const standby = [...assignments.values()].filter(({ isStandby }) => isStandby);
  // Standbys give up resources for which a regular member has capacity.
  for (const member of standby) free.push(...member.names.splice(0));
  const left = spread(regular, free);
  const before = new Map(left.map((name) => [name, owners.get(name) as string]));
  for (const name of left) {
    const member = assignments.get(before.get(name) as string);
    if (member?.isStandby && !isFull(member)) member.names.push(name);
  }
  const kept = new Set(standby.flatMap(({ names }) => names));
  const unassigned = spread(
    standby,
    left.filter((name) => !kept.has(name)),
  );
  balance(regular);
  balance(standby);
  const changes = new Map<string, string>();
  for (const name of unassigned) if (owners.get(name) !== "") changes.set(name, "");
  for (const { id, names } of assignments.values()) {
    for (const name of names) if (owners.get(name) !== id) changes.set(name, id);
  }
  return changes;
}

function byId(a: Assignee, b: Assignee): number {
  return a.id < b.id ? -1 : 1;
}

function isFull({ cap, names }: Assignment): boolean {
  return cap > 0 && names.length >= cap;
}

/**
 * Assigns each resource in turn to the least loaded member.
 * @returns the resources for which no member has capacity
 */
function spread(assignments: readonly Assignment[], names: readonly string[]): string[] {
  const left: string[] = [];
  const targets = new Ranking(assignments, targetRank);
  for (const name of names) {
    const { first } = targets;
    const target = assignments[first];
    if (!target) left.push(name);
    else {
      target.names.push(name);
      targets.update(first);
    }
  }
  return left;
}

/** Moves one resource at a time for as long as that evens out the load. */
function balance(assignments: readonly Assignment[]): void {
  const targets = new Ranking(assignments, targetRank);
  const sources = new Ranking(assignments, (member) => -loadOf(member, 0));
  for (;;) {
    const [to, from] = [targets.first, sources.first];
    const [target, source] = [assignments[to], assignments[from]];
    if (!target || !source || loadOf(target, 1) >= loadOf(source, 0)) return;
    target.names.push(source.names.pop() as string);
    for (const ranking of [targets, sources]) {
      ranking.update(to);
      ranking.update(from);
    }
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

function loadOf({ names, weight }: Assignment, extra: number): number {
  return (names.length + extra) / weight;
}
