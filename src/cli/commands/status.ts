/** `quorumq status`: nodes, shards, leaders and lag on one page. */

import type { Client } from "../../clients/typescript/client.ts";
import type {
  ClusterNodeRecord,
  PlacementRecord,
  RaftGroupRecord,
  RaftStatusRecord,
  UsageRecord,
} from "../../common/api/generated/types.ts";
import { formatAge } from "../../common/base/age.ts";
import {
  compareTimeZones,
  findDownNodes,
  findPartitions,
  isDrained,
  leaderViews,
  type NodeView,
} from "../../common/base/cluster-problems.ts";
import {
  type HealthWarning,
  isAboutMargins,
  isQueueWarning,
} from "../../common/base/health-warning.ts";
import { cliExitCodes } from "../exit-codes.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { marginText, movesText, placementCells, placementColumns } from "./placement.ts";

/**
 * @returns 0, or 1 if a node is unreachable, or is neither ready nor drained, or a shard lacks
 *   its intended margin
 */
export async function runStatus(session: CliSession): Promise<number> {
  const { output, terminal } = session;
  const client = await session.viewClient();
  // Find a responding node first; the client sends later requests to the same one.
  const { nodes, leader } = await client.cluster.getNodes();
  const { enabled, groups, notReady, views, warnings } = await queryNodes(session, nodes);
  const hasLeader = groups.some(({ leaderId }) => leaderId !== "");
  const work = hasLeader ? await queryWork(client) : undefined;
  // The placement is unavailable until the node has joined.
  const placement = await client.cluster.getPlacement().catch(() => undefined);
  const placed = (id: string) => placement?.nodes.findLast((node) => node.id === id);
  const cuts = findPartitions(views);
  const { zones, problems: differing } = compareTimeZones(nodes);
  // To a removed node, all members seem to be down.
  const removal = placement?.problems.find(({ kind }) => kind === "removed");
  const problems = removal
    ? [removal.text]
    : [
        ...notReady,
        ...cuts.problems,
        ...findDownNodes(nodes, cuts.nodes),
        ...marginProblemsOf(placement),
        ...textsOf(warnings.filter((warning) => !isQueueWarning(warning))),
        ...differing,
      ];
  // An election may have ended between the queries, but the output shows these groups.
  const leaderless = groups.filter(({ leaderId }) => leaderId === "");
  if (problems.length === 0 && leaderless.length > 0)
    problems.push(`${leaderless.length} of ${groups.length} shards have no leader`);
  const level = featureLevelOf(groups);
  const queueWarnings = textsOf(warnings.filter(isQueueWarning));
  const queueProblems = [...new Set([...queueWarnings, ...(work?.problems ?? [])])];
  const verdict = `nothing is wrong${queueProblems.length === 0 ? "" : " with the nodes"}`;
  const value = {
    ok: problems.length === 0,
    problems,
    leader,
    nodes,
    raft: enabled,
    groups,
    placement,
    ...level,
    tasks: work?.tasks,
    usage: work?.usage,
    missingShards: work?.missingShards,
    queueProblems,
  };
  output.print(value, () => [
    output.table(
      [...nodeColumns, ...placementColumns],
      nodes.map((node) => [...nodeRow(node), ...placementCells(placed(node.id))]),
    ),
    "",
    output.table(groupColumns, groups.map(groupRow)),
    ...levelLines(level),
    ...(placement?.version
      ? [
          `replicas ${placement.replicas}: ${movesText(placement)}`,
          `survives ${marginText(placement)}`,
          ...placement.problems.flatMap(({ kind, text }) => (kind === "stop_reserved" ? text : [])),
        ]
      : []),
    ...(zones.length === 0 ? [] : [`time-zone rules ${zones.join(", ")}`]),
    ...(work === undefined ? [] : ["", tasksLine(work.tasks), ...quotaLines(work.usage)]),
    "",
    ...(problems.length === 0 ? [verdict] : []),
    ...problems.map((problem) => terminal.style("red", problem)),
    ...queueProblems.map((problem) => terminal.style("yellow", printable(problem))),
  ]);
  return problems.length === 0 ? cliExitCodes.ok : cliExitCodes.failed;
}

const textsOf = (warnings: readonly HealthWarning[]) => warnings.map(({ text }) => text);

function marginProblemsOf(placement: PlacementRecord | undefined): readonly string[] {
  if (!placement)
    return ["the margins of the shards are unknown: the queried node has no placement"];
  const isCause = (problem: { kind: string }) =>
    isAboutMargins(problem) || problem.kind === "starting";
  return placement.isSafe ? [] : placement.problems.filter(isCause).map(({ text }) => text);
}

/** Timeout per node, so that an unresponsive node does not delay the others. */
const nodeMs = 2000;
const recheckMs = 1000;

/**
 * Returns the task counts of the token's tenant and the problems of its queues, which do not affect
 * the exit code. Returns undefined if the token may not see them, or no shard is available.
 */
async function queryWork({ cluster }: Client) {
  const overview = await cluster.getOverview().catch(() => undefined);
  if (overview === undefined) return undefined;
  const { ready, delayed, waiting, leased, completed, failed, canceled } = overview;
  const problems = overview.problems.filter((problem) => problem.startsWith("queue "));
  const usage = await cluster.getUsage().catch(() => undefined);
  const tasks = { ready, delayed, waiting, leased, completed, failed, canceled };
  return { tasks, usage, problems, missingShards: overview.missingShards };
}

/** Returns a line for each quota that is set. */
function quotaLines(usage: UsageRecord | undefined): string[] {
  if (usage === undefined) return [];
  const { tasks, storedBytes } = usage;
  return Object.entries({ tasks, storedBytes }).flatMap(([name, { used, max }]) =>
    max === null ? [] : `quota tenants.${name}: ${used} of ${max}`,
  );
}

function tasksLine(counts: Readonly<Record<string, number>>): string {
  const parts = Object.entries(counts).map(([state, count]) => `${count} ${state}`);
  return `tasks: ${parts.join(", ")}`;
}

interface ClusterReport extends RaftStatusRecord {
  /** One line for each node that is neither ready nor drained. */
  readonly notReady: readonly string[];
  /** Each responding node's view of the others. */
  readonly views: readonly NodeView<ClusterNodeRecord>[];
  /** The nodes' health warnings, each with a remedy. */
  readonly warnings: readonly HealthWarning[];
}

interface NodeClient {
  /** "" for the configured endpoint, which may not know its external address. */
  readonly id: string;
  readonly name: string;
  readonly client: Client;
}

/** Queries every node. Only a shard's leader knows the progress of its followers. */
async function queryNodes(
  session: CliSession,
  nodes: readonly ClusterNodeRecord[],
): Promise<ClusterReport> {
  const endpoint = await session.client();
  const others: NodeClient[] = [];
  // Include nodes that the first one cannot reach: they may still be running.
  for (const { id, http: url } of nodes) {
    if (url === "") continue;
    others.push({
      id,
      name: `node ${id}`,
      client: await session.client({ url, timeoutMs: nodeMs }),
    });
  }
  const first = await endpoint.cluster.getRaftStatus();
  const responding = await respondingNodes(others);
  // Advertised addresses may be private to the cluster's network. Fall back to the endpoint.
  if (responding.length === 0)
    responding.push({ id: "", name: "the queried node", client: endpoint });
  const clients = responding.map(({ client }) => client);
  const [statuses, views, readiness, warnings] = await Promise.all([
    settled(clients.map((client) => client.cluster.getRaftStatus())),
    settled(
      responding.map(async ({ id, client }) => ({ id, ...(await client.cluster.getNodes()) })),
    ),
    Promise.all(
      responding.map(async (one) => ({ ...one, reason: await notReadyReason(session, one) })),
    ),
    collectWarnings(clients),
  ]);
  const groups = leaderViews([first, ...statuses].flatMap((status) => status.groups));
  const notReady = readiness.filter((node) => node.reason !== "" && !isDrained(node, groups));
  return {
    ...first,
    groups,
    notReady: notReady.map(({ name, reason }) => `${name} is not ready: ${reason}`),
    views,
    warnings,
  };
}

/**
 * Returns the nodes that respond to one health check, so that a dead node costs no retries later.
 */
async function respondingNodes(others: readonly NodeClient[]): Promise<NodeClient[]> {
  const found = await settled(others.map((one) => one.client.cluster.getHealth().then(() => one)));
  return [...found];
}

/** Returns the values of the fulfilled promises. */
async function settled<T>(promises: readonly Promise<T>[]): Promise<readonly T[]> {
  const all = await Promise.allSettled(promises);
  return all.flatMap((one) => (one.status === "fulfilled" ? [one.value] : []));
}

/**
 * Returns why a node is not ready, or "". Checks twice, so that a brief election is not reported.
 */
async function notReadyReason(session: CliSession, { client }: NodeClient): Promise<string> {
  // A node that does not respond is reported as unreachable elsewhere.
  const check = () => client.cluster.getReadiness().catch(() => ({ isReady: true, reason: "" }));
  if ((await check()).isReady) return "";
  await session.sleep(recheckMs);
  const { isReady, reason } = await check();
  return isReady ? "" : (reason ?? "no reason given");
}

/** Collects the health warnings of all nodes, without duplicates. */
async function collectWarnings(clients: readonly Client[]): Promise<readonly HealthWarning[]> {
  const healths = await settled(clients.map((client) => client.cluster.getHealth()));
  const found = new Map<string, HealthWarning>();
  for (const { warnings } of healths) {
    // The placement has a newer measurement of the margins.
    const others = warnings.filter((warning) => !isAboutMargins(warning));
    for (const warning of others) found.set(`${warning.kind} ${warning.about}`, warning);
  }
  return [...found.values()];
}

interface FeatureLevel {
  /** The lowest level of all shards; 0 if no node reports one. */
  readonly featureLevel: number;
  /** What blocks the next level. It is raised automatically, so this is not a problem. */
  readonly heldBackBy: readonly string[];
}

function featureLevelOf(groups: readonly RaftGroupRecord[]): FeatureLevel {
  const levels = groups.map(({ featureLevel }) => featureLevel).filter((level) => level > 0);
  return {
    featureLevel: levels.length === 0 ? 0 : Math.min(...levels),
    heldBackBy: [...new Set(groups.flatMap(({ heldBackBy }) => heldBackBy))].sort(),
  };
}

function levelLines({ featureLevel, heldBackBy }: FeatureLevel): string[] {
  if (featureLevel === 0) return [];
  const waits =
    heldBackBy.length === 0 ? "" : `; the next level is held back: ${heldBackBy.join(", ")}`;
  return ["", `feature level ${featureLevel}${waits}`];
}

export const nodeColumns = [
  "NODE",
  "REACHABLE",
  "LEADS SHARDS",
  "HTTP",
  "GRPC",
  "LAST CONTACT",
  "VERSION",
];

export function nodeRow(node: ClusterNodeRecord): readonly Cell[] {
  const leads = node.shardsLed.length === 0 ? "-" : shardsText(node.shardsLed);
  const { id, reachable, http, grpc, version } = node;
  return [id, reachable ? "yes" : "no", leads, http, grpc, formatAge(node.lastContactMs), version];
}

/** Formats shard numbers as ranges: 0-3,7. */
function shardsText(shards: readonly number[]): string {
  const parts: string[] = [];
  for (let i = 0; i < shards.length;) {
    let to = i;
    while (shards[to + 1] === (shards[to] ?? 0) + 1) to++;
    parts.push(to === i ? `${shards[i]}` : `${shards[i]}-${shards[to]}`);
    i = to + 1;
  }
  return parts.join(",");
}

const groupColumns = [
  "SHARD",
  "LEADER",
  "TERM",
  "COMMIT",
  "APPLIED",
  "VOTERS",
  "LEARNERS",
  "BEHIND",
];

function groupRow(group: RaftGroupRecord): readonly Cell[] {
  const { shard, leaderId, term, commitIndex, appliedIndex, voters, learners } = group;
  // A leader knows nothing about a follower that has not responded in its term.
  const behind = group.followers
    .map(
      ({ id, matchIndex }) =>
        `${id}:${matchIndex === 0 ? "?" : Math.max(0, group.lastIndex - matchIndex)}`,
    )
    .join(" ");
  const leader = leaderId === "" ? "none" : leaderId;
  return [
    shard,
    leader,
    term,
    commitIndex,
    appliedIndex,
    voters.join(" "),
    learners.join(" "),
    behind,
  ];
}
