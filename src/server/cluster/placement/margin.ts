/**
 * The margin of a shard: how many more failures of nodes and of zones it survives. Every statement
 * about the cluster's safety derives from `marginsOf`, which is pure.
 *
 * Its input is a survey (margin-monitor.ts), in which each node describes its own replicas. A voter
 * counts only if it has responded, follows the leader's term, and has stored every entry that the
 * leader had when the survey began. So whatever is unknown counts as failed, and no shard depends on another.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import type { Announcements } from "./layout.ts";
import { planMoves } from "./planner.ts";
import {
  formerVotersOf,
  holdersOf,
  type PlacementNode,
  type PlacementTable,
  type ShardAssignment,
  without,
} from "./table.ts";

type Voters = readonly StoreId[];

/** A replica that leads its shard or follows a leader. The property names are wire names. */
export interface SurveyedReplica {
  readonly shard: number;
  readonly term: number;
  /** The sets of voters of which it needs a majority: two in a joint configuration. */
  readonly quorums: readonly Voters[];
  /** Only on the leader: the members that have stored its log. */
  readonly inSync?: Voters;
}

/** The response of a node, or of one of its processes. */
export interface SurveyedNode {
  readonly storeId: StoreId;
  /** When the process started, by its own wall clock. */
  readonly startedAtMs: number;
  readonly tableVersion: number;
  /** The members to which it has no connection. */
  readonly unreachable: Voters;
  /** The number of configured nodes that have yet to join it after a restore. */
  readonly expectedNodes: number;
  readonly replicas: readonly SurveyedReplica[];
}

export type Survey = readonly SurveyedNode[];

export interface Margin {
  /** The number of voters that count. */
  readonly voters: number;
  /** How many more nodes may fail; -1 if the shard is not known to be available. */
  readonly nodes: number;
  /** The same for zones. A node without a zone is a zone of its own. */
  readonly zones: number;
}

export interface ShardMargin extends Margin {
  /** The voters that do not count. */
  readonly missing: Voters;
  /** The nodes without which the shard is unavailable, now or after its move's next step. */
  readonly needed: Voters;
}

export interface Margins {
  readonly intended: Margin;
  /** By shard number. */
  readonly shards: readonly ShardMargin[];
  /** The nodes that have responded. */
  readonly responding: ReadonlySet<StoreId>;
  /** Whether some node has a newer table, so that the intent is unknown. */
  readonly isOutdated: boolean;
  /** Whether the surveying node is no longer a member, so that the others do not respond to it. */
  readonly isRemoved?: boolean;
}

/** The margins, with the table and the survey that they refer to. */
export interface Measurement {
  readonly table: PlacementTable;
  readonly survey: Survey;
  readonly margins: Margins;
}

interface NodeReplica extends SurveyedReplica {
  readonly node: SurveyedNode;
}

/** @param stopped - nodes whose replicas do not count, although they have responded */
export function marginsOf(table: PlacementTable, survey: Survey, stopped: Voters = []): Margins {
  const domains = new Map(table.nodes.map((node) => [node.storeId, domainOf(node)]));
  const replicas = table.shards.map((): NodeReplica[] => []);
  for (const node of survey) {
    for (const replica of node.replicas) replicas[replica.shard]?.push({ ...replica, node });
  }
  const expectedNodes = Math.max(0, ...survey.map((node) => node.expectedNodes));
  const responding = new Set(survey.map(({ storeId }) => storeId));
  const silent = [...domains.keys()].filter((id) => !responding.has(id));
  const down = [...stopped, ...silent];
  return {
    intended: intendedMargin(table, expectedNodes),
    shards: table.shards.map((assignment, shard) =>
      shardMargin(assignment, replicas[shard] ?? [], down, (id) => domains.get(id) ?? id),
    ),
    responding,
    isOutdated: survey.some(({ tableVersion }) => tableVersion > table.version),
  };
}

type Domain = StoreId | string;

function domainOf({ zone, storeId }: PlacementNode): Domain {
  return zone || storeId;
}

function shardMargin(
  assignment: ShardAssignment,
  replicas: readonly NodeReplica[],
  stopped: Voters,
  zoneOf: (id: StoreId) => Domain,
): ShardMargin {
  const term = Math.max(...replicas.map((replica) => replica.term));
  const current = replicas.filter((replica) => replica.term === term);
  const leader = current.find(({ inSync }) => inSync);
  if (!leader) {
    return { voters: 0, nodes: -1, zones: -1, missing: formerVotersOf(assignment), needed: [] };
  }
  const inSync = current.filter(({ node }) => leader.inSync?.includes(node.storeId));
  const isVoter = ({ node }: NodeReplica) => leader.quorums.flat().includes(node.storeId);
  const counted = connectedAmong([
    leader,
    ...inSync.filter((one) => one !== leader && isVoter(one)),
  ]);
  // The leader itself is not in sync if its disk has stalled.
  const synced = counted
    .map(({ node }) => node.storeId)
    .filter((id) => leader.inSync?.includes(id));
  const up = without(synced, stopped);
  // A follower that has not applied a change yet would hold an election among the former voters.
  const quorums = counted.flatMap((replica) => replica.quorums);
  const voters = [...new Set(leader.quorums.flat())];

  // The leader may promote a member that has just stopped, and stays a voter until it has a successor.
  const upNext = [...up, ...without(assignment.voters, [...voters, ...stopped])];
  const withLeader = [...new Set([...assignment.voters, leader.node.storeId])];
  // The table is read after the survey, so it may also show a move that has finished meanwhile.
  const next = assignment.isMoving ? [assignment.voters, withLeader] : [assignment.voters];
  const needed = [
    ...quorums.flatMap((quorum) => neededOf(quorum, up)),
    ...next.flatMap((quorum) => neededOf(quorum, upNext)),
  ];
  const missing = without(voters, up);
  return {
    voters: voters.length - missing.length,
    nodes: Math.min(...quorums.map((quorum) => survivedBy(quorum, up))),
    zones: Math.min(...quorums.map((quorum) => survivedBy(quorum, up, zoneOf))),
    missing,
    needed: [...new Set(needed)],
  };
}

/** Omits each replica that cannot reach an earlier one: the two could not elect a leader. */
function connectedAmong(replicas: readonly NodeReplica[]): NodeReplica[] {
  const isCut = ({ node: a }: NodeReplica, { node: b }: NodeReplica) =>
    a.unreachable.includes(b.storeId) || b.unreachable.includes(a.storeId);
  const kept: NodeReplica[] = [];
  for (const replica of replicas) if (!kept.some((one) => isCut(one, replica))) kept.push(replica);
  return kept;
}

/** Returns how many domains may fail, largest first, while a majority is up; -1 if none is. */
function survivedBy(quorum: Voters, up: Voters, of: (id: StoreId) => Domain = (id) => id): number {
  const present = quorum.filter((id) => up.includes(id));
  const sizes = new Map<Domain, number>();
  for (const id of present) sizes.set(of(id), (sizes.get(of(id)) ?? 0) + 1);
  let left = present.length;
  let failures = -1;
  for (const size of [...sizes.values()].sort((a, b) => b - a)) {
    if (2 * left <= quorum.length) break;
    left -= size;
    failures++;
  }
  return failures;
}

function neededOf(quorum: Voters, up: Voters): Voters {
  return survivedBy(quorum, up) === 0 ? quorum.filter((id) => up.includes(id)) : [];
}

/**
 * Returns what the operator has asked for. A shard is meant to survive one zone if the members' zones
 * allow it. Members count until they are removed, so a failure or a drain does not lower the intent.
 */
function intendedMargin({ nodes, replicas }: PlacementTable, expectedNodes: number): Margin {
  const members = nodes.filter(({ state }) => state !== "removing");
  const all = members.filter(({ state }) => state === "active");
  const asked = replicas === "all" ? all.length + expectedNodes : replicas;
  // Two nodes survive no failure, so they are a cluster of three that lacks one.
  const count = asked === 2 ? 3 : asked;
  const failures = Math.max(0, (count - 1) >> 1);
  const sizes = new Map<Domain, number>();
  for (const node of replicas === "all" ? all : members) {
    sizes.set(domainOf(node), (sizes.get(domainOf(node)) ?? 0) + 1);
  }
  // With `all`, every node may vote, so no zone can be kept to a minority.
  const places = [...sizes.values()].reduce((sum, size) => sum + Math.min(size, failures), 0);
  return { voters: 2 * failures + 1, nodes: failures, zones: places >= count ? 1 : 0 };
}

/** Returns the numbers of the shards whose margin passes a test. */
export function shardsWhere({ shards }: Margins, test: (margin: ShardMargin) => boolean): number[] {
  return shards.flatMap((margin, shard) => (test(margin) ? shard : []));
}

function isShort({ nodes, zones }: Margin, intended: Margin): boolean {
  return nodes < intended.nodes || zones < intended.zones;
}

/** Returns whether every shard is known to have the intended margin. */
export function hasIntendedMargins({ shards, intended, isOutdated, isRemoved }: Margins): boolean {
  return !isOutdated && !isRemoved && !shards.some((margin) => isShort(margin, intended));
}

/** Returns the margins once all moves have finished, if the connected nodes stay up. */
export function projectMargins(table: PlacementTable, peers: Announcements): Margins {
  const plan = table.version === 0 ? [] : planMoves(table, peers);
  const planned = new Map(plan.map(({ shard, voters }) => [shard, voters]));
  const shards = table.shards.map((assignment, shard) => {
    return { ...assignment, voters: planned.get(shard) ?? assignment.voters, isMoving: false };
  });
  const up = table.nodes.map(({ storeId }) => storeId).filter((id) => peers.announcementOf(id));
  const survey = up.map((storeId) => {
    const replicas = shards.flatMap(({ voters }, shard) =>
      voters.includes(storeId) ? { shard, term: 0, quorums: [voters], inSync: up } : [],
    );
    const tableVersion = table.version;
    return { storeId, startedAtMs: 0, tableVersion, unreachable: [], expectedNodes: 0, replicas };
  });
  return marginsOf({ ...table, shards }, survey);
}

/**
 * Returns the shards whose rebuilding a new store waits for before its node is ready: those that lack
 * the intended margin, and are being moved or have a planned move, even a paused one. It never waits for a
 * node that is down.
 */
export function shardsBeingRebuilt(
  table: PlacementTable,
  peers: Announcements,
  margins: Margins,
): number[] {
  const { intended, responding } = margins;
  const plan = planMoves(table, peers);
  const replaced = table.nodes.filter(({ state }) => state === "removing");
  return margins.shards.flatMap((margin, shard) => {
    const assignment = table.shards[shard] as ShardAssignment;
    if (!isShort(margin, intended)) return [];
    const mayElect = survivedBy(formerVotersOf(assignment), [...responding]) >= 0;
    if (margin.nodes < 0) return mayElect ? shard : [];
    const isDue =
      plan.some((move) => move.shard === shard) ||
      replaced.some(({ storeId }) => holdersOf(assignment).includes(storeId));
    return assignment.isMoving || isDue ? shard : [];
  });
}
