/**
 * Runs the health checks (health-warnings.ts) every few seconds, and logs and exports the warnings.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import { systemTenant } from "../../common/base/webhooks.ts";
import { durationBoundsMs } from "../../engine/queue/state/activity.ts";
import type { QueueActivity, Shard } from "../../engine/shard/shard-port.ts";
import type { FreeSpace } from "../../engine/storage/free-space.ts";
import type { PeerState, UnreachablePeer } from "../../engine/transport/transport.ts";
import { PeerClocks, type PeerClocksDeps } from "../cluster/peer-clocks.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import type { HealthCheck } from "../router/periodic-job.ts";
import {
  ExpiredLeaseCounter,
  findClockSetBack,
  findHungWorker,
  findLostLeases,
  findLowSpace,
  findMissingLimits,
  findSlowDisk,
  findSlowNodes,
  findUndeliveredSettings,
  findUnreachableNodes,
  findWrongClocks,
  WarningDebouncer,
} from "./health-warnings.ts";

export const syncMetric = "quorumq_commit_sync_seconds";

const pollMs = 5_000;
/** A larger change between two polls is a clock step; slewing never moves a clock this far. */
const clockJumpMs = 1_000;
/** Assumed duration of a task in the histogram's last, unbounded bucket: one day. */
const longestMs = 86_400_000;

export interface HealthMonitorDeps {
  readonly effects: NodeEffects;
  readonly nodeId: string;
  readonly shards: () => readonly Shard[];
  readonly peers: () => readonly PeerState[];
  /** Returns the warnings about peers in another cluster, which are not debounced. */
  readonly foreignClusters?: () => readonly HealthWarning[];
  /** Returns the warning about memory pressure, which is not debounced either. */
  readonly lowMemory?: () => readonly HealthWarning[];
  /** Returns null before the first sample. */
  readonly space: () => FreeSpace | null;
  readonly unreachable: () => readonly UnreachablePeer[];
  /** Returns why the node is not ready, or "". */
  readonly unreadyReason: () => string;
  /** Requests another node's wall clock time. */
  readonly queryClock: PeerClocksDeps["request"];
}

export class HealthMonitor {
  private readonly deps: HealthMonitorDeps;
  private readonly debouncer = new WarningDebouncer();
  /** Logs the warnings that have a threshold of their own. */
  private readonly immediate = new WarningDebouncer(1);
  /** Logs the violations that persist. A deployment may, for example, set a queue before its limit. */
  private readonly lasting = new WarningDebouncer();
  /** Totals of the fsync histogram at the last poll. */
  private syncs = { count: 0, sum: 0 };
  private readonly clocks: PeerClocks;
  private readonly expiredLeases = new ExpiredLeaseCounter(pollMs);
  /**
   * Wall clock minus monotonic clock at the last poll. It is constant unless the wall clock jumps.
   */
  private clockMs: number;
  private readonly checks: HealthCheck[] = [];
  private readonly violationChecks: (() => readonly HealthWarning[])[] = [];
  /** Why the node was not ready at the last poll, and the reason that was logged last. */
  private readonly unready = { polled: "", logged: "" };
  private stopped = false;

  constructor(deps: HealthMonitorDeps) {
    this.deps = deps;
    const { clock } = deps.effects;
    this.clocks = new PeerClocks({ clock, peers: deps.peers, request: deps.queryClock });
    this.clockMs = clock.wallMs() - clock.monotonicMs();
    const { metrics } = deps.effects;
    metrics.gaugeFrom("quorumq_health_warnings", "Active health warnings", () => [
      // A metric without series would be absent from alert rules and dashboards.
      { value: 0, labels: { kind: "none", about: deps.nodeId } },
      ...this.warnings.map(({ kind, about }) => ({ value: 1, labels: { kind, about } })),
    ]);
    metrics.gaugeFrom("quorumq_peer_connected", "Whether this node is connected to a peer", () => [
      { value: 1, labels: { peer: deps.nodeId } },
      ...deps.peers().map(({ nodeId, connected }) => {
        return { value: connected ? 1 : 0, labels: { peer: nodeId } };
      }),
    ]);
    metrics.gaugeFrom(
      "quorumq_peer_delay_seconds",
      "A peer's response time in excess of its best observed time",
      () => [...this.delays()].map(([peer, ms]) => ({ value: ms / 1000, labels: { peer } })),
    );
    this.schedule();
  }

  /**
   * The measured warnings that have persisted for half a minute, and every violation and
   * clock that was set back, because those already break a guarantee.
   */
  get warnings(): readonly HealthWarning[] {
    const shards = this.deps.shards();
    const measured = this.debouncer.current;
    const foreign = this.deps.foreignClusters?.() ?? [];
    const broken = this.violations();
    const setBack = findClockSetBack(this.deps.nodeId, shards);
    const memory = this.deps.lowMemory?.() ?? [];
    return [...foreign, ...memory, ...this.unreachable(), ...measured, ...broken, ...setBack];
  }

  private unreachable(): HealthWarning[] {
    return findUnreachableNodes(this.deps.nodeId, this.deps.unreachable());
  }

  private violations(): HealthWarning[] {
    const missing = findMissingLimits(this.deps.shards()[0]);
    return [...missing, ...this.violationChecks.flatMap((check) => check())];
  }

  /** Adds a check whose warnings are reported at once. */
  addViolationCheck(check: () => readonly HealthWarning[]): void {
    this.violationChecks.push(check);
  }

  /** Adds a check to every poll. */
  addCheck(check: HealthCheck): void {
    this.checks.push(check);
  }

  stop(): void {
    this.stopped = true;
  }

  private schedule(): void {
    this.deps.effects.timers.after(pollMs, () => {
      if (!this.stopped) void this.poll().then(() => this.schedule());
    });
  }

  private async poll(): Promise<void> {
    const { effects, nodeId, shards } = this.deps;
    const syncs = effects.metrics.totals(syncMetric);
    const count = syncs.count - this.syncs.count;
    const meanMs = ((syncs.sum - this.syncs.sum) * 1000) / count;
    this.syncs = syncs;
    this.checkClock();
    this.logReadiness();
    const found: HealthWarning[] = [];
    for (const shard of shards()) found.push(...(await this.checkQueues(shard)));
    for (const check of this.checks) if (!this.stopped) found.push(...(await check()));
    this.report(this.immediate, this.unreachable());
    this.report(this.lasting, this.violations());
    this.report(this.debouncer, [
      ...findLowSpace(nodeId, this.deps.space()),
      ...findSlowDisk(nodeId, { count, meanMs }),
      ...findSlowNodes(this.delays()),
      ...findWrongClocks(nodeId, this.clocks.ahead),
      ...found,
      ...shards().flatMap(findUndeliveredSettings),
    ]);
  }

  private report(debouncer: WarningDebouncer, found: readonly HealthWarning[]): void {
    const { logger } = this.deps.effects;
    const { raised, cleared } = debouncer.update(found);
    for (const { kind, text } of raised) logger.warn(text, { warning: kind });
    for (const { kind, about } of cleared)
      logger.info("health warning cleared", { warning: kind, about });
  }

  /** Logs why the node is not ready, from the second poll on, and when that changes or ends. */
  private logReadiness(): void {
    const { logger } = this.deps.effects;
    const reason = this.deps.unreadyReason();
    const isNew = reason !== "" && this.unready.polled === "";
    this.unready.polled = reason;
    if (isNew || reason === this.unready.logged) return;
    this.unready.logged = reason;
    if (reason === "") logger.info("node is ready");
    else logger.warn("node is not ready", { reason });
  }

  /** Logs a wall clock jump. The shards follow it only if it lasts (engine/shard/timekeeper.ts). */
  private checkClock(): void {
    const { clock, logger } = this.deps.effects;
    const clockMs = clock.wallMs() - clock.monotonicMs();
    const byMs = Math.round(clockMs - this.clockMs);
    this.clockMs = clockMs;
    if (Math.abs(byMs) > clockJumpMs) {
      logger.warn("the machine's clock jumped: it was set, or the machine was paused", { byMs });
    }
    this.clocks.poll();
  }

  /** Checks a shard's queues. Only the shard's leader reports warnings about them. */
  private async checkQueues(shard: Shard): Promise<HealthWarning[]> {
    const { activities } = shard.stats();
    const now = shard.now();
    const found: HealthWarning[] = [];
    let scanned = 0;
    for (const activity of activities.all()) {
      if (++scanned % constants.queuesPerIteration === 0) {
        await new Promise<void>((resolve) => this.deps.effects.timers.soon(resolve));
      }
      // Followers sample too, or a new leader would see all earlier expirations as recent.
      const recent = this.expiredLeases.sample(activity);
      activities.pruneReports(activity, ({ blockKey, offset, token }) =>
        shard.isLeased(blockKey, offset, token),
      );
      const { queue } = activity;
      const [tenant, name] = [queue.tenant.name, queue.name];
      // The workers of webhook deliveries are the nodes, whose failures are reported as such.
      if (!shard.leads || tenant === systemTenant) continue;
      found.push(...findLostLeases(tenant, name, recent));
      if (queue.leased === 0) continue;
      const ageMs = now - activities.silentSinceMs(activity);
      const results = activity.working.counts.reduce((sum, count) => sum + count, 0);
      const longestMs = longestOf(activity);
      found.push(...findHungWorker({ tenant, queue: name, ageMs, results, longestMs }));
    }
    return found;
  }

  private delays(): Map<string, number> {
    const delays = new Map<string, number>();
    for (const { nodeId, connected, delayMs } of this.deps.peers()) {
      if (connected && delayMs !== undefined) delays.set(nodeId, delayMs);
    }
    return delays;
  }
}

function longestOf({ working: { counts } }: QueueActivity): number {
  const last = counts.findLastIndex((count) => count > 0);
  return last < 0 ? 0 : (durationBoundsMs[last] ?? longestMs);
}
