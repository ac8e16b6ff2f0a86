/**
 * Finds the workers that are connected to any node, whether or not they hold tasks: those with a
 * gRPC stream, and those that claim over HTTP. Only a worker's own node knows it.
 */

import { decodeJson, encodeJson } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { type BroadcastDeps, broadcast } from "../remote/broadcast.ts";
import type { PeerRequest } from "../remote/rpc-client.ts";
import { rpcKinds } from "../remote/rpc-codec.ts";
import type { ClaimRequest } from "../router.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import type { HolderInfo, WorkerOrigin } from "./lease-holders.ts";

/** A gRPC stream, or the claims of one worker for the same queues over HTTP. */
export interface WorkerSession {
  readonly workerId: string;
  /** Null means all queues. */
  readonly queues: readonly string[] | null;
  /** When the worker last sent something, in monotonic time. */
  readonly seenMs: number;
  readonly origin: WorkerOrigin;
}

/** Sent between nodes as JSON, so the property names are wire names. */
export interface ConnectedWorker extends HolderInfo, Pick<WorkerSession, "workerId" | "queues"> {
  /** In ms since the epoch. */
  readonly lastSeenMs: number;
}

interface WorkersRequest {
  readonly tenant: string;
  readonly allowed: readonly string[] | null;
}

interface WorkersReport {
  readonly workers: readonly ConnectedWorker[];
  readonly isAll: boolean;
}

export interface ConnectedWorkersDeps extends BroadcastDeps {
  readonly nodeId: string;
  readonly clock: Clock;
  readonly routes: Pick<ShardRoutes, "callNode">;
  /** Returns the tenant's worker streams in this process. */
  readonly streams: (tenant: string) => Iterable<WorkerSession>;
}

/** How long a worker counts as connected after its last HTTP claim has ended. */
const pollerMs = 30_000;
/** The longest time until a worker that was evicted has claimed again or has left. */
const evictedMs = constants.claimWaitSecondsMax * 1000 + pollerMs;
/** The HTTP workers that a node remembers, and the workers that it reports. */
const pollersMax = 5_000;
const reportedMax = 1_000;
/** The queues that are kept of one connection. */
const queuesMax = 32;

interface Poller extends WorkerSession {
  readonly tenant: string;
  seenMs: number;
  untilMs: number;
  /** The number of its claims in progress. */
  claims: number;
}

export class ConnectedWorkers {
  private readonly deps: ConnectedWorkersDeps;
  /** By tenant, worker id and first queue, oldest first. */
  private readonly pollers = new Map<string, Poller>();
  /** When a connected worker of each tenant was last evicted, oldest first. */
  private readonly evictions = new Map<string, number>();

  constructor(deps: ConnectedWorkersDeps) {
    this.deps = deps;
  }

  /**
   * Records the start of an HTTP claim.
   * @returns a function to call once when it ends, with whether the worker has disconnected
   */
  claimStarted(
    { tenant, workerId, queues }: Pick<ClaimRequest, "tenant" | "workerId" | "queues">,
    originOf: () => WorkerOrigin,
  ): (isGone: boolean) => void {
    const { clock } = this.deps;
    const key = `${tenant}\0${workerId}\0${queues?.length} ${queues?.[0]}`;
    const seenMs = clock.monotonicMs();
    let known = this.pollers.get(key);
    if (!known || !isConnected(known, seenMs)) {
      this.pollers.delete(key);
      if (this.pollers.size === pollersMax) this.evict(seenMs);
      const kept = queues?.slice(0, queuesMax) ?? null;
      known = { tenant, workerId, queues: kept, origin: originOf(), seenMs, untilMs: 0, claims: 0 };
      this.pollers.set(key, known);
    }
    const poller = known;
    poller.seenMs = seenMs;
    poller.claims++;
    return (isGone) => {
      poller.claims--;
      poller.untilMs = isGone ? 0 : clock.monotonicMs() + pollerMs;
    };
  }

  /**
   * Forgets the workers that have left, and then the oldest ones of the tenants that have the most,
   * until a tenth of the space is free.
   */
  private evict(nowMs: number): void {
    const { pollers, evictions } = this;
    for (const [key, poller] of pollers) if (!isConnected(poller, nowMs)) pollers.delete(key);
    const counts = new Map<string, number>();
    const ranked = [...pollers].reverse().map(([key, { tenant }]) => {
      const rank = counts.get(tenant) ?? 0;
      counts.set(tenant, rank + 1);
      return { key, tenant, rank };
    });
    for (const { key, tenant } of ranked.sort((a, b) => a.rank - b.rank).slice(0.9 * pollersMax)) {
      pollers.delete(key);
      evictions.delete(tenant);
      evictions.set(tenant, nowMs);
    }
    for (const tenant of evictions.keys())
      if (evictions.size > pollersMax) evictions.delete(tenant);
  }

  /**
   * Returns the workers of all nodes that respond in time, by id. Never rejects.
   * @param queues - if not null, only workers of these queues, without their other queues
   */
  async list(tenant: string, queues: ReadonlySet<string> | null) {
    const request: WorkersRequest = { tenant, allowed: queues && [...queues] };
    const others = await broadcast<WorkersReport>(this.deps, rpcKinds.workers, request);
    const reports = [this.report(request), ...others];
    const workers = new Map<string, ConnectedWorker>();
    for (const worker of reports.flatMap((report) => report.workers)) addWorker(workers, worker);
    const hasAllReports =
      others.length >= this.deps.peers().filter((peer) => peer.connected).length;
    return { workers, isAll: hasAllReports && reports.every(({ isAll }) => isAll) };
  }

  /** Handles another node's request. */
  handleRequest(request: PeerRequest): void {
    request.reply([encodeJson(this.report(decodeJson<WorkersRequest>(request.body)))]);
  }

  private report({ tenant, allowed }: WorkersRequest): WorkersReport {
    const { clock, nodeId: node, streams } = this.deps;
    const nowMs = clock.monotonicMs();
    const visible = allowed && new Set(allowed);
    const pollers = [...this.pollers.values()].filter(
      (one) => one.tenant === tenant && isConnected(one, nowMs),
    );
    const workers = new Map<string, ConnectedWorker>();
    for (const { workerId, queues: all, seenMs, origin } of [...streams(tenant), ...pollers]) {
      const queues =
        all?.filter((name) => visible?.has(name) !== false).slice(0, queuesMax) ?? null;
      if (visible && queues?.length === 0) continue;
      if (workers.size === reportedMax) return { workers: [...workers.values()], isAll: false };
      const lastSeenMs = Math.round(clock.wallMs() - (nowMs - seenMs));
      addWorker(workers, { workerId, queues, lastSeenMs, node, ...origin });
    }
    const isAll = nowMs - (this.evictions.get(tenant) ?? Number.NEGATIVE_INFINITY) > evictedMs;
    return { workers: [...workers.values()], isAll };
  }
}

function isConnected({ claims, untilMs }: Poller, nowMs: number): boolean {
  return claims > 0 || untilMs > nowMs;
}

/** Merges the connections of a worker. The most recently used one gives its origin. */
function addWorker(workers: Map<string, ConnectedWorker>, worker: ConnectedWorker): void {
  const known = workers.get(worker.workerId) ?? worker;
  const queues =
    known.queues &&
    worker.queues &&
    [...new Set([...known.queues, ...worker.queues])].slice(0, queuesMax);
  workers.set(worker.workerId, {
    ...(known.lastSeenMs > worker.lastSeenMs ? known : worker),
    queues,
  });
}
