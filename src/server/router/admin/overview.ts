/**
 * The operator's overview: the cluster's problems with their remedies, the backlog, the most
 * failing queues, and the active workers. Any node can build it by requesting the status of the
 * others.
 */

import { formatAge } from "../../../common/base/age.ts";
import {
  compareTimeZones,
  findDownNodes,
  findPartitions,
  isDrained,
  leaderViews,
} from "../../../common/base/cluster-problems.ts";
import { encodeJson } from "../../../common/base/codec.ts";
import type { Timers } from "../../../common/base/effects.ts";
import { scanInSlices } from "../../../common/base/fair-scheduler.ts";
import {
  type HealthWarning,
  isAboutMargins,
  isWarningVisible,
} from "../../../common/base/health-warning.ts";
import {
  queueCountsQuery,
  totalsQuery,
  workersQuery,
} from "../../../engine/shard/queries/core-queries.ts";
import { failureKind, recentFailuresQuery } from "../../../engine/shard/queries/failing-queues.ts";
import {
  outcomeNames,
  type QueueOutcomes,
  sumFields,
} from "../../../engine/shard/queries/queue-counts.ts";
import {
  longestHeld,
  maxListedQueues,
  type TenantTotals,
  type WaitingQueue,
  type Workers,
  type WorkerTasks,
} from "../../../engine/shard/queries/tenant-stats.ts";
import type { PeerState } from "../../../engine/transport/transport.ts";
import { broadcast } from "../remote/broadcast.ts";
import type { PeerRequest } from "../remote/rpc-client.ts";
import { rpcKinds } from "../remote/rpc-codec.ts";
import type { RouterHealth } from "../router.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { type MissingShards, ShardSurvey } from "../shard-survey.ts";
import type { Admin, ClusterNodesView, ClusterNodeView, RaftGroupView } from "./admin.ts";
import { readRemoteLoads } from "./queue-feed.ts";

export type { TenantTotals, Workers, WorkerTasks };

/** The queues that a caller may see. Null means all. */
export type AllowedQueues = ReadonlySet<string> | null;

export interface ClusterOverview extends ClusterNodesView {
  /** The problems, each with its remedy. Empty if the cluster is healthy. */
  readonly problems: readonly string[];
  readonly groups: readonly RaftGroupView[];
  /** The disks of the nodes that responded. */
  readonly disks: readonly (DiskUsage & { readonly node: string })[];
  readonly totals: TenantTotals;
}

/** The filesystem of a node's data directory. */
export interface DiskUsage {
  readonly freeBytes: number;
  readonly totalBytes: number;
}

/** Methods reject with QueueError: no_leader, overloaded. */
export type OverviewReader = Pick<OverviewRouter, "overview" | "workers">;

/** A node's status, sent to its peers as JSON. The property names are wire names. */
interface NodeReport {
  readonly id: string;
  /** Why the node cannot serve, or "". */
  readonly reason: string;
  readonly warnings: readonly HealthWarning[];
  readonly nodes: readonly ClusterNodeView[];
  readonly groups: readonly RaftGroupView[];
  readonly disk: DiskUsage | null;
}

export interface OverviewDeps {
  readonly nodeId: string;
  readonly routes: ShardRoutes;
  readonly admin: Pick<Admin, "raftStatus" | "clusterNodes">;
  readonly health: () => Pick<RouterHealth, "reason">;
  readonly warnings: () => readonly HealthWarning[];
  readonly peers: () => readonly PeerState[];
  readonly disk: () => DiskUsage | null;
  /** Measures the margins of the shards, and returns what they lack. */
  readonly marginProblems?: () => Promise<readonly string[]>;
  readonly timers: Timers;
}

export class OverviewRouter {
  private readonly deps: OverviewDeps;

  constructor(deps: OverviewDeps) {
    this.deps = deps;
  }

  async overview(
    tenant: string,
    allowed: AllowedQueues,
    missing?: MissingShards,
  ): Promise<ClusterOverview> {
    const [reports, totals, margins = []] = await Promise.all([
      this.reports(),
      this.totals(tenant, allowed, missing),
      this.deps.marginProblems?.(),
    ]);
    const { nodes, leader } = this.deps.admin.clusterNodes();
    const groups = leaderViews(reports.flatMap((report) => report.groups));
    // The warnings about margins are older than the measurement.
    const mayKnow = (warning: HealthWarning) =>
      !isAboutMargins(warning) && isWarningVisible(warning, tenant, allowed);
    const problems = [
      ...clusterProblems(reports, nodes, groups),
      ...margins,
      ...new Set(
        reports.flatMap(({ warnings }) => warnings.filter(mayKnow).map(({ text }) => text)),
      ),
      ...totals.unserved.map(unservedText),
      ...(await this.failingProblems(tenant, totals.mostlyFailing, missing)),
    ];
    const disks = reports.flatMap(({ id, disk }) =>
      disk ? [{ node: id, freeBytes: disk.freeBytes, totalBytes: disk.totalBytes }] : [],
    );
    return { problems, nodes, leader, groups, disks, totals };
  }

  /** Evaluates the queues that fail in some shard by their outcomes in all shards. */
  private async failingProblems(
    tenant: string,
    queues: readonly string[],
    missing?: MissingShards,
  ): Promise<string[]> {
    const survey = await this.survey(missing);
    const problems: string[] = [];
    for (const queue of queues) {
      const args = { tenant, queue };
      const all = await survey.results(queueCountsQuery, args);
      const outcomes = sumFields(
        all.map((counts) => counts?.outcomes),
        ...outcomeNames,
        "failures",
        "successes",
      );
      // Nothing is left to fix if the tasks that failed have since completed, or were deleted.
      if (sumFields(all, "tasks").tasks === outcomes.completed) continue;
      const recent =
        failureKind(outcomes) === "tasks" ? await survey.results(recentFailuresQuery, args) : [];
      const text = failingText(queue, {
        ...outcomes,
        failed: recent.reduce((sum, count) => sum + count, 0),
      });
      if (text !== null && problems.push(text) === maxListedQueues) break;
    }
    return problems;
  }

  /** Returns up to `limit` workers that hold tasks of the tenant, oldest lease first. */
  async workers(
    tenant: string,
    allowed: AllowedQueues,
    limit: number,
    missing?: MissingShards,
  ): Promise<Workers> {
    const args = { tenant, allowed: allowed && [...allowed] };
    const all = await (await this.survey(missing)).results(workersQuery, args);
    const byName = new Map<string, WorkerTasks>();
    for (const one of all.flatMap(({ workers }) => workers)) {
      const known = byName.get(one.worker);
      byName.set(one.worker, known ? joinWorkers(known, one) : one);
    }
    const since = ({ oldest: [first] }: WorkerTasks) => first?.sinceMs ?? 0;
    const workers = [...byName.values()].sort((a, b) => since(a) - since(b));
    const isAll = workers.length <= limit && !missing?.size && all.every((one) => one.isAll);
    return { workers: workers.slice(0, limit), isAll };
  }

  /** Handles another node's request for this node's status. */
  handleRequest(request: PeerRequest): void {
    request.reply([encodeJson(this.report())]);
  }

  async totals(
    tenant: string,
    allowed: AllowedQueues,
    missing?: MissingShards,
  ): Promise<TenantTotals> {
    const args = { tenant, allowed: allowed && [...allowed] };
    const all = await (await this.survey(missing)).results(totalsQuery, args);
    const [only] = all;
    if (all.length === 1 && only) return only;
    const { names, busy } = await this.findQueues(tenant, allowed, missing);
    const totals = joinTotals(all, names.size);
    // A queue's workers may all be busy with tasks of other shards.
    return { ...totals, unserved: totals.unserved.filter(({ queue }) => !busy.has(queue)) };
  }

  /**
   * Finds the distinct names, because a queue exists in every shard that has had its tasks, and
   * those with leased tasks.
   */
  private async findQueues(tenant: string, allowed: AllowedQueues, missing?: MissingShards) {
    const { routes } = this.deps;
    const [names, busy] = [new Set<string>(), new Set<string>()];
    const add = (name: string, leased: number) => {
      if (allowed?.has(name) !== false) names.add(name);
      if (leased > 0) busy.add(name);
    };
    for (const shard of routes.replicas()) {
      const queues = shard.tenant(tenant)?.queues.values() ?? [];
      await shard.inSlices(
        tenant,
        scanInSlices(queues, ({ name, leased }) => add(name, leased)),
      );
    }
    for (const { queue, leased } of (await readRemoteLoads(routes, tenant, missing)).flat())
      add(queue, leased);
    return { names, busy };
  }

  /** A local replica without a leader is read, but counts as missing, since it may be outdated. */
  private survey(missing: MissingShards | undefined): Promise<ShardSurvey> {
    const { routes } = this.deps;
    for (const { id } of routes.replicas()) if (!routes.hasLeader(id)) missing?.add(id);
    return ShardSurvey.open(routes, { missing, isStale: true });
  }

  private report(): NodeReport {
    const { nodeId, admin, health, warnings, disk } = this.deps;
    return {
      id: nodeId,
      disk: disk(),
      reason: health().reason,
      warnings: warnings(),
      nodes: admin.clusterNodes().nodes,
      groups: admin.raftStatus().groups,
    };
  }

  /** Returns the reports of this node and of the peers that respond in time. */
  private async reports(): Promise<readonly NodeReport[]> {
    const others = await broadcast<NodeReport>(this.deps, rpcKinds.node);
    return [this.report(), ...others];
  }
}

function clusterProblems(
  reports: readonly NodeReport[],
  nodes: readonly ClusterNodeView[],
  groups: readonly RaftGroupView[],
): readonly string[] {
  // A node that any peer can reach is running, even if this node cannot reach it.
  const seen = reports.flatMap((report) => report.nodes.filter(({ reachable }) => reachable));
  const views = [...reports, ...seen.map(({ id }) => ({ id, nodes: [] }))];
  const partitions = findPartitions(views);
  const notReady = reports.filter((report) => report.reason !== "" && !isDrained(report, groups));
  return [
    ...notReady.map(({ id, reason }) => `node ${id} is not ready: ${reason}`),
    ...partitions.problems,
    ...findDownNodes(nodes, partitions.nodes),
    ...compareTimeZones(nodes).problems,
  ];
}

function unservedText({ queue, ready, ageMs }: WaitingQueue): string {
  const waits = ready === 1 ? "a task has waited" : `${ready} tasks are waiting, the oldest`;
  return `queue ${queue}: ${waits} for ${formatAge(ageMs)}, and no worker is claiming: start a worker (quorumq work ${queue})`;
}

function failingText(queue: string, outcomes: QueueOutcomes): string | null {
  const kind = failureKind(outcomes);
  if (kind === null) return null;
  const { completed, failed, failures, successes } = outcomes;
  const fact =
    kind === "tasks"
      ? `${failed} of ${failed + completed} finished tasks have failed`
      : `${Math.round((100 * failures) / (failures + successes))}% of the recent attempts have failed`;
  return `queue ${queue}: ${fact}: check their errors (quorumq task errors --queue ${queue})`;
}

function joinWorkers(a: WorkerTasks, b: WorkerTasks): WorkerTasks {
  return { ...a, tasks: a.tasks + b.tasks, oldest: longestHeld([...a.oldest, ...b.oldest]) };
}

/** @param queues - the number of distinct names */
function joinTotals(all: readonly TenantTotals[], queues: number): TenantTotals {
  const failed = new Map<string, number>();
  for (const { queue, failedPerMinute } of all.flatMap(({ failing }) => failing)) {
    failed.set(queue, (failed.get(queue) ?? 0) + failedPerMinute);
  }
  const [oldest = null] = all.flatMap((one) => one.oldest ?? []).sort((a, b) => b.ageMs - a.ageMs);
  const mostlyFailing = [...new Set(all.flatMap((one) => one.mostlyFailing))];
  return {
    ...sumFields(all, ...outcomeNames),
    mostlyFailing: mostlyFailing.slice(0, 4 * maxListedQueues),
    queues,
    paused: Math.max(0, ...all.map((one) => one.paused)),
    ...sumFields(
      all,
      "ready",
      "delayed",
      "waiting",
      "leased",
      "createdPerSecond",
      "settledPerSecond",
    ),
    oldest,
    failing: [...failed]
      .sort(([, a], [, b]) => b - a)
      .slice(0, maxListedQueues)
      .map(([queue, failedPerMinute]) => ({ queue, failedPerMinute })),
    unserved: joinUnserved(all),
  };
}

function joinUnserved(all: readonly TenantTotals[]): readonly WaitingQueue[] {
  const byQueue = new Map<string, WaitingQueue>();
  for (const one of all.flatMap(({ unserved }) => unserved)) {
    const known = byQueue.get(one.queue);
    const ready = one.ready + (known?.ready ?? 0);
    byQueue.set(one.queue, { ...one, ready, ageMs: Math.max(one.ageMs, known?.ageMs ?? 0) });
  }
  return [...byQueue.values()].sort((a, b) => b.ageMs - a.ageMs).slice(0, maxListedQueues);
}
