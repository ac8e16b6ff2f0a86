/**
 * The router finds the shard of each request, admits it (admission.ts), forwards to remote
 * leaders, and wakes waiting requests. Tasks are routed by id. A create without an id goes to a
 * shard that this node leads.
 */

import { defaultBudget, type NodeBudget } from "../../common/base/constants/budget.ts";
import { constants } from "../../common/base/constants/index.ts";
import { defaultTenantQuotas, type TenantQuotas } from "../../common/base/constants/tenancy.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type { QueueError } from "../../common/base/errors.ts";
import { FairScheduler, type Slices, type TimeShares } from "../../common/base/fair-scheduler.ts";
import { RequestBudget } from "../../common/base/request-budget.ts";
import type { Grant } from "../../common/base/task/grant.ts";
import { formatTaskId } from "../../common/base/task/id.ts";
import { mayRemoveCanceled, type QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { KeptLease } from "../../engine/queue/command.ts";
import type { ModuleRegistry } from "../../engine/queue/registry.ts";
import { settingsTopic } from "../../engine/queue/state/state.ts";
import type { Query } from "../../engine/shard/queries/query.ts";
import type { QueueState } from "../../engine/shard/queries/queue-counts.ts";
import type { TaskRead } from "../../engine/shard/queries/task-reads.ts";
import type {
  JobTicket,
  PendingTasksOf,
  Shard,
  ShardListener,
} from "../../engine/shard/shard-port.ts";
import { Admission } from "./admission.ts";
import type { ClaimDemand } from "./claims/demand.ts";
import { Waiters } from "./claims/waiters.ts";
import { WorkExchange } from "./claims/work-exchange.ts";
import { anyQueue, ReportedShard, WorkIndex, type WorkSource } from "./claims/work-source.ts";
import { CreateBatchBuilder, type CreateHandler } from "./create-batch.ts";
import { DeferredSends } from "./deferred-sends.ts";
import { IdempotentIds } from "./idempotent-ids.ts";
import { activityTopics, ClusterActivity } from "./remote/activity.ts";
import {
  QueryServer,
  readRemoteTask,
  serveTaskRead,
  type TaskReadArgs,
} from "./remote/remote-queries.ts";
import type { PeerRequest } from "./remote/rpc-client.ts";
import { nodeRpcKinds, rpcKinds } from "./remote/rpc-codec.ts";
import { executeForwarded, rejectUnknownKind } from "./remote/rpc-server.ts";
import type {
  ClaimHandle,
  ClaimOutcome,
  ClaimRequest,
  CreateBatch,
  LeaseCancellation,
  ReadConsistency,
  ResultOptions,
  Router,
  RouterHealth,
  SettleBatch,
  TaskResultView,
  TaskView,
} from "./router.ts";
import { CatchUpTracker, healthOf, leaderName } from "./router-health.ts";
import { type RouterMetrics, silentRouterMetrics } from "./router-metrics.ts";
import { runSliced, type SliceRunner } from "./scheduled-work.ts";
import { changeAllShards } from "./settings-delivery.ts";
import { SettingsMirror } from "./settings-mirror.ts";
import { SettleBatchBuilder } from "./settle-batch.ts";
import { QueueFinder } from "./settle-guard.ts";
import { ShardClient } from "./shard-client.ts";
import {
  type ClusterView,
  type ForwardPolicy,
  noLeader,
  type PeerFrames,
  ShardRoutes,
} from "./shard-routes.ts";
import { locateTask, TaskReads } from "./task-reads.ts";
import { UsageExchange } from "./usage-exchange.ts";
import { TopicWatches } from "./watches.ts";
import type { WriteTracker } from "./write-tracker.ts";

export interface RouterDeps extends Pick<Effects, "clock" | "timers"> {
  readonly registry: ModuleRegistry;
  readonly createHandler: CreateHandler;
  /** All shards by number, with null where this node has no replica. */
  readonly shards: readonly (Shard | null)[];
  readonly nodeId: string;
  readonly metrics?: RouterMetrics;
  /** The features' queries, which other nodes may run here. */
  readonly queries?: readonly Query[];
  /** Defaults to `defaultTenantQuotas`. */
  readonly tenants?: TenantQuotas;
  /** Defaults to `defaultBudget`. */
  readonly nodeBudget?: NodeBudget;
  /** Absent on a standalone node. */
  readonly cluster?: ClusterView;
  /** Handles peer requests that concern the node instead of a shard. */
  readonly otherRequests?: (request: PeerRequest) => void;
  /** Returns why the node's replicas are suspended, or "". */
  readonly suspension?: () => string;
  /** Returns why the node is not ready whatever its replicas do, or "". */
  readonly unreadyReason?: () => string;
  /** Returns the health of the shards that other processes of this node run. */
  readonly otherProcesses?: () => readonly Pick<RouterHealth, "reason" | "shards">[];
}

type ChangeListener = (shard: Shard, topics: ReadonlySet<string>) => void;

export class ShardRouter implements Router, ShardListener {
  readonly shardCount: number;
  readonly metrics: RouterMetrics;
  readonly routes: ShardRoutes;
  readonly admission: Admission;
  readonly createHandler: CreateHandler;
  readonly idempotentIds: IdempotentIds;
  readonly deferredSends: DeferredSends;
  readonly scheduler: FairScheduler;
  readonly budget: RequestBudget;
  readonly nodeBudget: NodeBudget;
  readonly isLowOnMemory = () => this.admission.isLowOnMemory;
  readonly watches: TopicWatches;
  readonly activity: ClusterActivity;
  /** The writes of the request that this view serves (`trackingRouter`), or null. */
  readonly writes: WriteTracker | null = null;
  private readonly queryServer: QueryServer;
  private readonly deps: RouterDeps;
  private readonly waiters: Waiters;
  readonly finder: QueueFinder;
  private readonly reads: TaskReads;
  private readonly exchange: WorkExchange | null;
  private readonly usageExchange: UsageExchange | null;
  private readonly cancelListeners = new Set<(event: LeaseCancellation) => void>();
  private readonly changeListeners = new Set<ChangeListener>();
  private readonly leadershipListeners = new Set<() => void>();
  private readonly readyListeners = new Map<string, (shard: Shard, queue: QueueState) => void>();
  private readonly caughtUp = new CatchUpTracker();
  private readonly index = new WorkIndex((shard) => this.sourceOf(shard));
  /** The result of `sourceOf` for each shard at the last change of the routes. */
  private readonly knownSources: (WorkSource | null)[] = [];
  private nextRedirect = 0;
  /** Runs while no shard has a known leader, and then sets `isCutOff`. */
  private leaderlessTimer: TimerHandle | null = null;
  private isCutOff = false;

  constructor(deps: RouterDeps) {
    const { clock, timers } = deps;
    this.deps = deps;
    this.createHandler = deps.createHandler;
    this.nodeBudget = deps.nodeBudget ?? defaultBudget;
    const { buffers } = this.nodeBudget;
    this.scheduler = new FairScheduler({ clock, timers });
    this.budget = new RequestBudget(deps, () =>
      this.scheduler.isShared ? constants.requestBudgetMs : constants.requestBudgetSingleTenantMs,
    );
    const { registry, shards, tenants: quotas = defaultTenantQuotas } = deps;
    this.admission = new Admission({
      registry,
      shards,
      quotas,
      poolBytes: this.nodeBudget.poolBytes,
      knowsSettings: () => this.routes.settings() !== null,
    });
    this.shardCount = deps.shards.length;
    this.metrics = deps.metrics ?? silentRouterMetrics;
    const inSlices: SliceRunner = (tenant, slices) => runSliced(this.scheduler, tenant, slices);
    this.routes = new ShardRoutes({
      inSlices,
      mirror: new SettingsMirror(),
      registry: deps.registry,
      shards: deps.shards,
      cluster: deps.cluster ?? null,
    });
    this.activity = new ClusterActivity(this.routes, clock);
    this.idempotentIds = new IdempotentIds(this.routes, timers, (tenant) =>
      changeAllShards(new ShardClient(this), { kind: "markDisplacing", tenant }, {}),
    );
    this.deferredSends = new DeferredSends(this.scheduler);
    this.watches = new TopicWatches(clock, timers, buffers.watchedElections, this.isLowOnMemory);
    this.queryServer = new QueryServer(deps.queries ?? [], inSlices, this.watches);
    this.reads = new TaskReads({
      waitsMax: buffers.waitingReads,
      routes: this.routes,
      clock,
      timers,
      isDraining: () => this.admission.isDraining,
      readRemote: (shard, args) => this.readRemote(shard, args),
    });
    this.finder = new QueueFinder({
      routes: this.routes,
      remoteQueueOf: async (shard, args) => (await this.readRemote(shard, args)).queue,
    });
    this.exchange = deps.cluster?.peers ? this.createExchange(deps.cluster.peers) : null;
    const shared = { clock, timers, routes: this.routes, usage: this.admission.usage, quotas };
    this.usageExchange = this.exchange && new UsageExchange(shared);
    this.waiters = new Waiters({
      bounds: buffers,
      isLowOnMemory: this.isLowOnMemory,
      timers,
      metrics: this.metrics.claim,
      traces: this.metrics.traces,
      nowMs: () => clock.monotonicMs(),
      wallMs: () => clock.wallMs(),
      sources: (tenant) => this.sources(tenant),
      serves: (source) =>
        this.sourceOf(source.id) === source && (source.leads || this.forwardsClaims),
      notLeader: (request) => this.redirect(request),
      remote: (source) => this.routes.remote(source.id),
      release: (grants) => this.release(grants),
      hasLimits: (tenant, queue) =>
        queue === anyQueue
          ? this.routes.settings()?.tenant(tenant)?.hasSettings === true
          : this.queueSettings(tenant, queue)?.limits !== undefined,
      remoteWork: () => (this.exchange?.routes.lacksShards ? this.exchange.subscriber : null),
      reportSurplus: (shard, queue) => this.exchange?.reportSurplus(shard, queue),
    });
    deps.cluster?.calls.handle((request) => this.handleRequest(request));
    deps.cluster?.onRoutes(() => this.routesChanged());
    if (this.exchange) deps.cluster?.peers?.handle(this.exchange);
  }

  private createExchange(peers: PeerFrames): WorkExchange {
    const { clock, timers, shards, cluster } = this.deps;
    return new WorkExchange({
      clock,
      timers,
      shards,
      self: peers.self,
      addressOf: peers.addressOf.bind(peers),
      send: (to, type, parts) => peers.send(to, type, parts),
      leaderOf: (shard) => cluster?.leaderOf(shard)?.storeId,
      available: (shard, queue) => this.waiters.availableRemotely(shard, queue),
      wake: (source, queue) => {
        if (this.sourceOf(source.id) !== source) return;
        this.index.add(source, queue);
        this.waiters.wake(source, queue);
      },
      canceled: (notice) => this.notifyCancel(notice),
      peersChanged: () => this.updateSources(),
    });
  }

  private readRemote(shard: number, args: TaskReadArgs): Promise<TaskRead> {
    const remote = this.routes.remote(shard);
    if (!remote) return Promise.reject<TaskRead>(this.routes.notLeader(shard));
    return this.routes.order.remote(shard, readRemoteTask(remote, args));
  }

  // Creates and settles

  createBatch(
    tenant: string,
    forwardPolicy: ForwardPolicy = "ifLeading",
    queues: ReadonlySet<string> | null = null,
  ): CreateBatch {
    this.scheduler.recordActivity(tenant);
    return new CreateBatchBuilder(this, tenant, forwardPolicy, queues);
  }

  settleBatch(
    tenant: string,
    workerId: string,
    forwardPolicy: ForwardPolicy = "ifLeading",
    queues: ReadonlySet<string> | null = null,
  ): SettleBatch {
    this.scheduler.recordActivity(tenant);
    return new SettleBatchBuilder(this, { tenant, workerId, forwardPolicy, queues });
  }

  queueSettings(tenant: string, queue: string): QueueSettings | null {
    const queues = this.routes.settings()?.tenant(tenant);
    if (!queues?.hasSettings) return null;
    return queues.queues.get(queue)?.settings ?? null;
  }

  nowMs(): number {
    return this.deps.clock.monotonicMs();
  }

  soon(callback: () => void): void {
    this.deps.timers.soon(callback);
  }

  // Claims

  /** Returns a shard's local replica, or else its leader's reports. */
  private sourceOf(shard: number): WorkSource | null {
    return this.deps.shards[shard] ?? this.exchange?.subscriber.sourceOf(shard) ?? null;
  }

  /** Whether claims on this node are served from shards that it does not lead. */
  private get forwardsClaims(): boolean {
    return !this.isCutOff && this.routes.shouldForward([], "ifLeading");
  }

  private get servesClaims(): boolean {
    return this.routes.leadsAny || (this.forwardsClaims && this.routes.settings() !== null);
  }

  private sources(tenant: string): readonly WorkSource[] {
    const found = this.index.of(tenant);
    return this.forwardsClaims ? found : found.filter(({ leads }) => leads);
  }

  claim(request: ClaimRequest, done: (outcome: ClaimOutcome) => void): ClaimHandle {
    const error = this.admission.checkClaim(request.tenant) ?? this.redirect(request);
    if (error) {
      this.soon(() => done({ kind: "failed", error }));
      return { cancel: () => undefined };
    }
    this.scheduler.recordActivity(request.tenant);
    return this.waiters.claim(request, done);
  }

  /**
   * Returns null if this node serves claims. Otherwise it redirects to a shard that has work, as far
   * as the local replicas show, and spreads workers over the leaders by round robin.
   */
  private redirect({ tenant, queues }: ClaimRequest): QueueError | null {
    if (this.servesClaims) return null;
    const withWork = this.index.of(tenant).filter((source) => {
      const known = source.tenant(tenant)?.queues;
      return queues?.some((name) => known?.get(name)?.openTotal) ?? true;
    });
    return (
      this.nextLeader(withWork.map(({ id }) => id)) ?? this.nextLeader() ?? this.routes.notLeader(0)
    );
  }

  private nextLeader(shards = [...this.deps.shards.keys()]): QueueError | null {
    const led = shards.filter((shard) => this.deps.cluster?.leaderOf(shard));
    const shard = led[this.nextRedirect % led.length];
    if (shard === undefined) return null;
    this.nextRedirect++;
    return this.routes.notLeader(shard);
  }

  pausedQueues(tenant: string, queues: readonly string[] | null): readonly string[] {
    const mirrored = this.routes.mirror.tenants.get(tenant)?.queues;
    const found = new Set(mirrored && queues?.filter((name) => mirrored.get(name)?.paused));
    for (const shard of this.routes.replicas()) {
      const known = shard.tenant(tenant)?.queues;
      if (known === undefined) continue;
      let checked = 0;
      for (const name of queues ?? known.keys()) {
        if (++checked > constants.pausedQueuesChecked) break;
        const queue = known.get(name);
        if (queue?.paused && (queues !== null || queue.readyTotal > 0)) found.add(name);
      }
    }
    return [...found];
  }

  mayPrefetch(tenant: string, name: string): boolean {
    const queue = this.routes.settings()?.tenant(tenant)?.queues.get(name);
    return !queue || !(queue.paused || queue.isLimited);
  }

  get demand(): ClaimDemand {
    return this.waiters.demand;
  }

  /** Sends the demand for these queues, by tenant, to the leaders of the shards. */
  *publishDemand(findQueues: Slices<ReadonlyMap<string, ReadonlySet<string>>>): Slices<void> {
    const { cluster, nodeId } = this.deps;
    if (!cluster) return;
    const queues = yield* findQueues;
    const hub = this.exchange?.routes.directoryOf("");
    const leaders = () => {
      const all = hub ? [hub] : this.deps.shards.map((_, id) => cluster.leaderOf(id)?.storeId);
      return new Set(all.flatMap((one) => (one && one !== cluster.peers?.self ? one : [])));
    };
    // The processes of one node have the same node id, and different shards.
    const sender = `${nodeId} ${this.routes.any()?.id ?? cluster.peers?.self}`;
    yield* this.demand.publish(
      sender,
      queues,
      leaders,
      (to, body, callback) => this.routes.callNode(to, rpcKinds.demand, callback, [body]),
      hub !== undefined && queues.size > 0,
    );
  }

  /** Runs slices in a tenant's quanta. @param tenant - "" for the node's own work */
  inSlices<Result>(tenant: string, slices: Slices<Result>): Promise<Result> {
    return runSliced(this.scheduler, tenant, slices);
  }

  get shares(): TimeShares {
    return this.scheduler.shares;
  }

  /** The number of claims waiting on this node. */
  get waitingClaims(): number {
    return this.waiters.waiting;
  }

  private release(grants: readonly Grant[]): void {
    for (const grant of grants) {
      const batch = this.settleBatch(grant.tenant, grant.workerId, "always");
      for (let i = 0; i < grant.count; i++) batch.release(grant.ids, 16 * i, grant.leaseToken);
      // If the release fails too, the leases expire.
      batch.send(() => undefined);
    }
  }

  // Single tasks

  async cancel(tenant: string, id: Uint8Array, force?: boolean): Promise<TaskView> {
    const { shard, blockKey, offset } = locateTask(id, this.shardCount);
    const command = { kind: "cancel", tenant, blockKey, offset, force } as const;
    const options = { forward: "ifConcerned", errors: cancelErrors } as const;
    // Retention by count may remove the task at once, so that it can be read only beforehand.
    const mayRemove = this.routes.settings()?.tenant(tenant)?.removesCanceled === true;
    const before =
      mayRemove && (await this.reads.task(tenant, id, "linearizable").catch(() => null));
    await new ShardClient(this).submit(shard, command, options);
    if (!before || !mayRemoveCanceled(this.queueSettings(tenant, before.queue)))
      return this.task(tenant, id, "linearizable");
    const after = await this.reads.task(tenant, id, "linearizable").catch(() => null);
    return after ?? asCanceled(before, this.deps.clock.wallMs());
  }

  async update(...[tenant, id, update]: Parameters<Router["update"]>): Promise<TaskView> {
    const { shard, blockKey, offset } = locateTask(id, this.shardCount);
    const command = { kind: "updateTask", tenant, blockKey, offset, ...update } as const;
    const bytes = (update.payload?.length ?? 0) + (update.attributes?.length ?? 0);
    const options = { forward: "ifConcerned", errors: updateErrors, bytes } as const;
    await new ShardClient(this).submit(shard, command, options);
    return this.task(tenant, id, "linearizable");
  }

  task(tenant: string, id: Uint8Array, consistency: ReadConsistency): Promise<TaskView> {
    const { reads, routes, writes } = this;
    const read = reads.task(tenant, id, consistency);
    if (!writes) return read;
    return read.catch((error: unknown) => {
      const replica = routes.replica(locateTask(id, this.shardCount).shard);
      if (!writes.isAppliedBy(replica)) throw error;
      return reads.task(tenant, id, "stale");
    });
  }

  result(tenant: string, id: Uint8Array, options: ResultOptions): Promise<TaskResultView> {
    return this.reads.result(tenant, id, options);
  }

  // Requests from other nodes

  private handleRequest(request: PeerRequest): void {
    executeForwarded(
      {
        leader: (shard) => {
          const replica = this.routes.replica(shard);
          if (!replica?.leads) throw this.routes.notLeader(shard);
          return replica;
        },
        registry: this.deps.registry,
        admission: this.admission,
        release: (grants) => this.release(grants),
        withSkippedKeys: (shard, command) => this.waiters.withSkippedKeys(shard, command),
        claimed: (from, command) => this.exchange?.publisher.claimed(from, command),
        other: (other) => this.otherRequest(other),
      },
      request,
    );
  }

  private otherRequest(request: PeerRequest): void {
    const { deps, reads, routes } = this;
    if (request.kind === rpcKinds.read) {
      serveTaskRead(request, (args) => reads.servePeer(args));
    } else if (request.kind === rpcKinds.query) {
      if (!routes.replica(request.shard)) throw routes.notLeader(request.shard);
      this.queryServer.serve(routes.reads(request.shard), request);
    } else if (request.kind === rpcKinds.demand) {
      this.demand.serve(request);
    } else if (request.kind === rpcKinds.activity) {
      this.activity.serve(request);
    } else if (request.kind === rpcKinds.usage && this.usageExchange) {
      this.usageExchange.serve(request);
    } else if (deps.otherRequests && nodeRpcKinds.includes(request.kind)) {
      deps.otherRequests(request);
    } else rejectUnknownKind(request);
  }

  // Shard events

  readonly openTicket = (shard: Shard): JobTicket => this.admission.openTicket(shard);

  readonly beforeEntry = (shard: Shard, pendingTasksOf: PendingTasksOf): void => {
    this.activity.record(activityTopics.log);
    // Claims that share an entry with their tasks have been measured only without replication.
    if (shard.group.members.length <= 1) this.waiters.claimPending(shard, pendingTasksOf);
  };

  ready(shard: Shard, queues: Iterable<QueueState>): void {
    const isServed = shard.leads || this.routes.shouldForward([], "ifLeading");
    for (const queue of queues) {
      this.index.add(shard, queue);
      if (queue.index?.isEnabled) this.watches.changed([queue.index.claimableTopic]);
      if (!isServed || this.deps.shards[shard.id] !== shard) continue;
      this.waiters.wake(shard, queue);
      this.readyListeners.get(queue.tenant.name)?.(shard, queue);
    }
  }

  /**
   * Sets the listener for a tenant's queues that have gained ready tasks, and returns a function
   * that removes it. Tasks that are ready when a leader changes are not reported.
   */
  onReady(tenant: string, listener: (shard: Shard, queue: QueueState) => void): () => void {
    this.readyListeners.set(tenant, listener);
    return () => this.readyListeners.delete(tenant);
  }

  finished(blockKeys: Iterable<string>): void {
    this.reads.finished(blockKeys);
  }

  changed(shard: Shard, topics: ReadonlySet<string>): void {
    this.watches.changed(topics);
    for (const listener of this.changeListeners) listener(shard, topics);
  }

  /** Subscribes to the topics that local replicas change, and returns a function that unsubscribes. */
  onChanged(listener: ChangeListener): () => void {
    this.changeListeners.add(listener);
    return () => this.changeListeners.delete(listener);
  }

  leaseCanceled(
    shard: Shard,
    id: Buffer,
    queue: QueueState,
    leaseToken: number,
    workerId: string,
    keptFor?: KeptLease,
  ): void {
    const lease = { tenant: queue.tenant.name, taskId: formatTaskId(id), leaseToken, workerId };
    const event = keptFor ? { ...lease, keptFor } : lease;
    this.notifyCancel(event);
    if (shard.leads) this.exchange?.leaseCanceled(shard, event);
  }

  private notifyCancel(event: LeaseCancellation): void {
    for (const listener of this.cancelListeners) listener(event);
  }

  leadership(shard: Shard): void {
    if (leaderName(this.deps, shard) !== "") this.caughtUp.has(shard);
    this.routesChanged();
    this.offerAll(shard);
  }

  private routesChanged(): void {
    for (const listener of this.leadershipListeners) listener();
    this.updateSources();
  }

  /** Lets claims follow the leaders and the local replicas. */
  private updateSources(): void {
    const { exchange, knownSources, waiters } = this;
    const lackedShards = exchange?.routes.lacksShards;
    exchange?.update();
    this.activity.routesChanged();
    this.watchLeaderless();
    if (!this.servesClaims) waiters.failAll(() => this.nextLeader() ?? noLeader());
    let hasOtherReplicas = false;
    for (let id = 0; id < this.shardCount; id++) {
      const [last = null, source] = [knownSources[id], this.sourceOf(id)];
      if (source === last) continue;
      knownSources[id] = source;
      hasOtherReplicas ||= [last, source].some((one) => one && !(one instanceof ReportedShard));
      if (source) this.offerAll(source);
    }
    if (!lackedShards && exchange?.routes.lacksShards) waiters.restart();
    if (!hasOtherReplicas) return;
    // A replica reports neither the changes in its snapshot, nor any after it was dropped.
    this.reads.wakeAll();
    this.watches.wakeAll();
  }

  /** Offers claims the tasks that were ready before a shard got its leader or its local replica. */
  private offerAll(source: WorkSource): void {
    for (const queue of source.queues()) if (queue.openTotal > 0) this.index.add(source, queue);
    this.waiters.leaderChanged(source);
  }

  /**
   * A node that forwards everything keeps its claims through an election. If it is cut off from the
   * cluster, it must end them, so that their workers go to a node that learns of new tasks.
   */
  private watchLeaderless(): void {
    const { shards, cluster } = this.deps;
    if (shards.some((shard, id) => (shard ? shard.group.leaderId !== 0 : cluster?.leaderOf(id)))) {
      this.leaderlessTimer?.cancel();
      this.leaderlessTimer = null;
      this.isCutOff = false;
    } else if (!this.routes.redirects && !this.admission.isDraining) {
      this.leaderlessTimer ??= this.deps.timers.after(constants.leaderlessClaimMs, () => {
        this.isCutOff = true;
        this.waiters.failAll(noLeader);
      });
    }
  }

  /**
   * Subscribes to changes of any shard's leader and of the local replicas, and returns a function
   * that unsubscribes.
   */
  onLeadership(listener: () => void): () => void {
    this.leadershipListeners.add(listener);
    return () => this.leadershipListeners.delete(listener);
  }

  onSettings(listener: () => void): () => void {
    return this.onChanged((_, topics) => {
      if (topics.has(settingsTopic)) listener();
    });
  }

  onCancel(listener: (event: LeaseCancellation) => void): () => void {
    this.cancelListeners.add(listener);
    return () => this.cancelListeners.delete(listener);
  }

  // Health and shutdown

  health(): RouterHealth {
    const { deps, routes, caughtUp } = this;
    const diskFull = this.admission.isDiskFull ? "the disk is full" : "";
    return healthOf(
      { ...deps, routes, caughtUp },
      this.admission.isDraining ? "the node is draining" : deps.suspension?.() || diskFull,
    );
  }

  drain(): void {
    const error = this.admission.drain();
    this.leaderlessTimer?.cancel();
    this.exchange?.stop();
    this.usageExchange?.stop();
    this.waiters.stop(error);
    this.reads.wakeAll();
  }
}

/** Returns what a cancel makes of a task. */
function asCanceled(before: TaskView, nowMs: number): TaskView {
  const { waitsFor, step, stepAttempts, ending, ...task } = before;
  if (task.state === "canceled") return task;
  const ended = { leaseToken: 0, leaseUntilMs: 0, runAtMs: 0, updatedAtMs: nowMs };
  return { ...task, ...ended, state: "canceled", error: "CANCELED" };
}

const updateErrors = {
  not_found: "no such task",
  payload_too_large: `the attributes would exceed ${constants.attributesBytes} bytes, or the tasks that were created with this one ${constants.blockBytes} bytes`,
};

const cancelErrors = {
  already_settled: "the task has already finished",
  not_found: "no such task",
};

/**
 * Returns a view of the router that always forwards instead of redirecting, as with `routing:
 * forward`. It serves callers such as browsers, which drop their token on a redirect. Claims go to
 * the original router, because the wait lists belong to the node.
 */
export function forwardingRouter(router: ShardRouter): ShardRouter {
  const claim: ShardRouter["claim"] = (request, done) => router.claim(request, done);
  return Object.create(router, {
    routes: { value: router.routes.forwarding() },
    claim: { value: claim },
  }) as ShardRouter;
}

/** Returns a view of the router for one request, which records the request's commands in `writes`. */
export function trackingRouter(router: ShardRouter, writes: WriteTracker): ShardRouter {
  return Object.create(router, { writes: { value: writes } }) as ShardRouter;
}
