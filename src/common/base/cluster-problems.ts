/**
 * Diagnoses cluster problems from the nodes' views of each other, for `quorumq status` and the
 * overview route. Each message states the problem and the next step.
 */

/** A node as seen by another node. */
export interface ObservedNode {
  readonly id: string;
  readonly reachable: boolean;
  /** Peer address (host:port), or "". */
  readonly address: string;
  /** Version of its time zone database, or "" if unknown. */
  readonly timeZones: string;
}

/** A shard's Raft group as seen by one node. */
export interface ObservedGroup {
  readonly shard: number;
  readonly isLeader: boolean;
  readonly term: number;
  readonly lastIndex: number;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
}

export interface NodeView<N extends ObservedNode = ObservedNode> {
  /** The observing node. */
  readonly id: string;
  readonly nodes: readonly N[];
}

/**
 * Returns one view per shard, sorted by shard. Prefers the leader's, which includes follower
 * progress.
 */
export function leaderViews<G extends ObservedGroup>(groups: readonly G[]): readonly G[] {
  const best = new Map<number, G>();
  for (const group of groups) {
    const known = best.get(group.shard);
    const isNewer = known !== undefined && group.isLeader && group.term >= known.term;
    // A node without a replica knows nothing of the log.
    if (!known?.lastIndex && !known?.isLeader && group.lastIndex > 0) best.set(group.shard, group);
    if (known === undefined || isNewer) best.set(group.shard, group);
  }
  return [...best.values()].sort((a, b) => a.shard - b.shard);
}

/** Finds pairs of nodes that are running but cannot reach each other. */
export function findPartitions(views: readonly NodeView[]): {
  readonly problems: readonly string[];
  /** The affected nodes, which need no restart or replacement. */
  readonly nodes: ReadonlySet<string>;
} {
  const problems = new Map<string, string>();
  const nodes = new Set<string>();
  for (const view of views) {
    for (const { id, reachable, address } of view.nodes) {
      if (reachable || !views.some((other) => other.id === id)) continue;
      nodes.add(id);
      const pair = [view.id, id].sort();
      const text = `nodes ${pair.join(" and ")} are running but cannot reach each other: check the network and firewalls between them in both directions`;
      problems.set(pair.join(" "), address === "" ? text : `${text} (${id} listens on ${address})`);
    }
  }
  return { problems: [...problems.values()], nodes };
}

/** Why a member without replicas is not ready. */
export const noShardReason = "the node holds no shard";

/** Returns whether a node is not ready only because it was drained, which needs no operator. */
export function isDrained(
  { id, reason }: { readonly id: string; readonly reason: string },
  groups: readonly ObservedGroup[],
): boolean {
  const isMember = groups.some(({ voters, learners }) => [...voters, ...learners].includes(id));
  return reason === noShardReason && !isMember;
}

/** Returns a problem for each node that is down. */
export function findDownNodes(
  nodes: readonly Pick<ObservedNode, "id" | "reachable">[],
  /** Nodes that are running although the queried node cannot reach them. */
  running: ReadonlySet<string> = new Set(),
): string[] {
  const down = nodes.filter(({ id, reachable }) => !reachable && !running.has(id));
  return down.map(
    ({ id }) =>
      `node ${id} is not reachable: start it, correct its address in raft.peers, or replace it (quorumq member --help)`,
  );
}

/** Returns the nodes' time zone database versions, and a problem if they differ. */
export function compareTimeZones(nodes: readonly Pick<ObservedNode, "timeZones">[]): {
  readonly zones: readonly string[];
  readonly problems: readonly string[];
} {
  const zones = [...new Set(nodes.map(({ timeZones }) => timeZones).filter((one) => one !== ""))];
  const text = `the nodes' time-zone rules differ (${zones.join(", ")}): schedules use the leader's`;
  return { zones, problems: zones.length > 1 ? [text] : [] };
}
