/**
 * Surveys the replicas of all nodes, from which margin.ts computes the margins. A request of an
 * operator gets a survey that starts after it. Metrics, warnings and readiness use the last one.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { encodeJson } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { broadcast } from "../../router/remote/broadcast.ts";
import { type PeerRequest, replyWhenDone } from "../../router/remote/rpc-client.ts";
import { rpcKinds } from "../../router/remote/rpc-codec.ts";
import { isApplyingInTime } from "../../router/router-health.ts";
import type { ClusterMembership } from "../cluster.ts";
import type { ProcessPeers } from "../processes/peers.ts";
import {
  hasIntendedMargins,
  type Measurement,
  marginsOf,
  type Survey,
  type SurveyedNode,
  type SurveyedReplica,
  shardsBeingRebuilt,
} from "./margin.ts";
import { removedText, shardsText } from "./margin-texts.ts";

export interface MarginMonitorDeps extends Pick<Effects, "clock" | "timers"> {
  readonly cluster: ClusterMembership;
  readonly peers: Pick<ProcessPeers, "calls" | "list">;
  /** The usable replicas of this process, by shard. */
  readonly shards: readonly (Shard | null)[];
  readonly fatal: (error: unknown) => void;
}

/** How often a leader checks whether its followers have caught up, during a survey. */
const syncPollMs = 10;
const joiningReason = "the node has not surveyed its cluster yet";

export class MarginMonitor {
  /** The last measurement; null until this node has joined. */
  last: Measurement | null = null;
  private readonly deps: MarginMonitorDeps;
  private readonly startedAtMs: number;
  private rebuildReason = joiningReason;
  private running: Promise<unknown> = Promise.resolve();
  /** The measurement that starts when the running one ends. */
  private next: Promise<Measurement | null> | null = null;
  private timer: TimerHandle | null = null;
  private isStopped = false;

  constructor(deps: MarginMonitorDeps) {
    this.deps = deps;
    this.startedAtMs = deps.clock.wallMs();
  }

  /** Starts the periodic surveys. One process of a node calls it. */
  start(): void {
    if (this.isStopped) return;
    const isSafe = this.last !== null && hasIntendedMargins(this.last.margins);
    const { surveyMs, surveyShortMs, surveyJoiningMs } = constants;
    const usualMs = isSafe ? surveyMs : surveyShortMs;
    const isJoining = this.deps.cluster.hasNewStore;
    this.timer = this.deps.timers.after(isJoining ? surveyJoiningMs : usualMs, () => {
      this.measure().then(() => this.start(), this.deps.fatal);
    });
  }

  /** Call it when the node begins to stop. From then on, its replicas do not count. */
  stop(): void {
    this.isStopped = true;
    this.timer?.cancel();
  }

  /** Returns why a removed node, or one with a new store, is not ready; otherwise "". */
  unreadyReason(): string {
    if (this.deps.cluster.isRemoved) return removedText;
    return this.deps.cluster.hasNewStore ? this.rebuildReason : "";
  }

  /** Measures the margins. Concurrent calls share a survey. Resolves with null before joining. */
  measure(): Promise<Measurement | null> {
    this.next ??= this.running.then(() => {
      this.next = null;
      const measured = this.measureNow();
      this.running = measured.catch(() => undefined);
      return measured;
    });
    return this.next;
  }

  private async measureNow(mayRepeat = true): Promise<Measurement | null> {
    const { cluster } = this.deps;
    if (!cluster.map.table) return null;
    const survey = await this.survey();
    const { table } = cluster.map;
    const margins = { ...marginsOf(table, survey), isRemoved: cluster.isRemoved };
    // A change of leader or of the table that coincides with the survey is no failure.
    const isInTransit = margins.shards.some(
      ({ nodes, missing }) => nodes < 0 && missing.every((id) => margins.responding.has(id)),
    );
    if (mayRepeat && (isInTransit || margins.isOutdated)) {
      await this.sleep(constants.surveyRepeatMs);
      return this.measureNow(false);
    }
    this.last = { table, survey, margins };
    if (cluster.hasNewStore && !this.isStopped) this.checkRebuild(this.last);
    return this.last;
  }

  private async survey(): Promise<Survey> {
    const { peers, timers } = this.deps;
    const routes: Parameters<typeof broadcast>[0]["routes"] = {
      callNode: (to, kind, callback) => peers.calls.call(to, { shard: 0, kind }, [], callback),
    };
    const [own, others] = await Promise.all([
      this.describe(),
      broadcast<SurveyedNode>({ routes, timers, peers: () => peers.list() }, rpcKinds.survey),
    ]);
    return own ? [own, ...others] : others;
  }

  /** Ends the wait of a new store, once no shard that lacks its margin is being rebuilt. */
  private checkRebuild({ table, survey, margins }: Measurement): void {
    const { cluster } = this.deps;
    const { responding } = margins;
    const isDown = (id: StoreId) => survey.every(({ unreachable }) => unreachable.includes(id));
    const isKnown = table.nodes.every(({ storeId }) => responding.has(storeId) || isDown(storeId));
    const hasLeaders = margins.shards.some(({ nodes }) => nodes >= 0);
    if (!isKnown || !hasLeaders || margins.isOutdated) return;
    const shards = shardsBeingRebuilt(table, cluster.map, margins);
    if (shards.length === 0) cluster.recordRebuilt();
    else if (table.isPaused && !shards.some((shard) => table.shards[shard]?.isMoving))
      this.rebuildReason = `the copying of ${shardsText(shards)} is paused: run quorumq placement resume`;
    else this.rebuildReason = `the cluster is still copying ${shardsText(shards)}`;
  }

  /** Responds to the survey of another node or process. */
  handleRequest(request: PeerRequest): void {
    replyWhenDone(request, this.describe().then(encodeJson));
  }

  private async describe(): Promise<SurveyedNode | null> {
    const { cluster, shards } = this.deps;
    const inSync = await this.waitForFollowers();
    const { table } = cluster.map;
    if (this.isStopped || !table) return null;
    const { storeId } = cluster.self;
    const replicas = shards.flatMap((shard): SurveyedReplica[] => {
      if (!shard?.group.leaderId || !isApplyingInTime(shard)) return [];
      const { term, membership } = shard.group.status();
      const quorums = [membership.voters, membership.votersOutgoing].filter((ids) => ids.length);
      const members = shard.leads && inSync.get(shard);
      return [{ shard: shard.id, term, quorums, ...(members && { inSync: members }) }];
    });
    const others = cluster.members().map((member) => member.storeId);
    return {
      storeId,
      startedAtMs: this.startedAtMs,
      tableVersion: table.version,
      unreachable: others.filter((id) => !cluster.isConnected(id)),
      expectedNodes: cluster.expectedPeers().length,
      replicas,
    };
  }

  /**
   * Returns, for each shard that this process leads, the members that have stored the entries that
   * are in its log now. Connected voters get `constants.surveySyncMs` for that. Committed entries
   * would not do: a shard whose disks have stalled commits none.
   */
  private async waitForFollowers(): Promise<ReadonlyMap<Shard, readonly StoreId[]>> {
    const { cluster, shards, clock } = this.deps;
    const untilMs = clock.monotonicMs() + constants.surveySyncMs;
    const led = shards.flatMap((shard) => (shard?.leads ? shard : []));
    const pending = new Map(led.map((shard) => [shard, shard.stats().lastIndex]));
    const inSync = new Map<Shard, readonly StoreId[]>();
    for (;;) {
      for (const [shard, lastIndex] of pending) {
        const { group } = shard;
        const { progress } = group.status();
        const ids = progress.flatMap(({ id, match }) =>
          match >= lastIndex && (id === group.selfId || !group.isInactive(id)) ? id : [],
        );
        inSync.set(shard, ids);
        const awaited = progress.filter(({ id, isLearner }) => !isLearner && !ids.includes(id));
        if (!awaited.some(({ id }) => id === group.selfId || cluster.isConnected(id)))
          pending.delete(shard);
      }
      if (pending.size === 0 || clock.monotonicMs() >= untilMs) return inSync;
      await this.sleep(syncPollMs);
    }
  }

  private sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.deps.timers.after(ms, resolve));
  }
}
