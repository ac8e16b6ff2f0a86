/**
 * Where workers claim, for the queues that are subject to limits. Permits follow this demand: among
 * queues (turns.ts) and among shards (server/features/limits/allocation/). It is only advice, so it is not
 * replicated. Each node sends its own to the shards' leaders, which respond with that of the others.
 * In a large cluster, all nodes exchange it with one leader instead.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import { type Slices, scanInSlices } from "../../../common/base/fair-scheduler.ts";
import type { PeerRequest, RpcCallback } from "../remote/rpc-client.ts";
import type { ClaimRequest } from "../router.ts";
import { tasksWantedBy } from "./wait-lists.ts";
import { anyQueue, watchKey } from "./work-source.ts";

export interface QueueDemand {
  /** The number of tasks that claims wait for, or have just waited for. */
  readonly waiting: number;
  /** The time since the last claim, in ms; Infinity if there was none lately. */
  readonly idleMs: number;
}

/** Returns the demand for a queue on all nodes. */
export type DemandOf = (tenant: string, queue: string) => QueueDemand;

export interface DemandDeps {
  nowMs(): number;
  /** @param queue - a name, or `anyQueue` */
  hasLimits(tenant: string, queue: string): boolean;
  /** Returns the number of tasks that this node's claims wait for under this name. */
  waitingFor(tenant: string, queue: string): number;
}

/** Sends a report to a node, which passes it to `ClaimDemand.serve`. */
type SendReport = (to: StoreId, body: Buffer, callback: RpcCallback) => void;

/** A claim that ended empty counts as waiting for this many ms, because its worker polls again. */
const missedMs = 1_000;
/** A claim that had to wait counts for this many ms more, so that a periodic reader sees it. */
const waitedMs = 150;
/** How long the last claim of a queue is remembered, in ms. */
const rememberMs = 60_000;
/** How long the report of another node is valid, in ms. */
const reportMs = 1_000;
/** The maximum number of queues in a report; about 50 bytes each. */
const reportQueuesMax = 10_000;

interface Activity {
  claimedMs: number;
  missed: number;
  missedUntilMs: number;
  waited: number;
  waitedUntilMs: number;
}

/** One node's demand. Sent as JSON, with [key, waiting, idleMs] for each queue. */
interface Report {
  readonly node: string;
  readonly ageMs: number;
  readonly queues: readonly (readonly [string, number, number])[];
}

type ReportRow = Report["queues"][number];

/** The last report of another node. */
interface PeerDemand {
  readonly atMs: number;
  /** By `watchKey`. */
  readonly queues: ReadonlyMap<string, ReportRow>;
}

export class ClaimDemand {
  private readonly deps: DemandDeps;
  /** By `watchKey`. */
  private readonly recent = new Map<string, Activity>();
  /** The tasks of `addWaiting`, by `watchKey`. */
  private readonly watching = new Map<string, number>();
  private readonly peers = new Map<string, PeerDemand>();
  /** This node's last report. */
  private own: Report | null = null;
  private readonly calling = new Set<StoreId>();

  constructor(deps: DemandDeps) {
    this.deps = deps;
  }

  /** Records that a claim has arrived, has got its turn after waiting, or has ended empty. */
  record(
    request: Pick<ClaimRequest, "tenant" | "queues" | "count" | "freeSlots">,
    event: "arrived" | "waited" | "missed",
  ): void {
    const { tenant, queues } = request;
    if (!this.deps.hasLimits(tenant, anyQueue)) return;
    const nowMs = this.deps.nowMs();
    for (const queue of queues ?? [anyQueue]) {
      if (!this.deps.hasLimits(tenant, queue)) continue;
      const key = watchKey({ tenant, queue });
      let activity = this.recent.get(key);
      if (!activity) {
        activity = { claimedMs: 0, missed: 0, missedUntilMs: 0, waited: 0, waitedUntilMs: 0 };
        this.recent.set(key, activity);
      }
      activity.claimedMs = nowMs;
      // The poll that arrives now is missed again if it finds nothing.
      activity.missed = event === "missed" ? tasksWantedBy(request) : 0;
      activity.missedUntilMs = nowMs + missedMs;
      if (event !== "waited") continue;
      activity.waited = tasksWantedBy(request);
      activity.waitedUntilMs = nowMs + waitedMs;
    }
  }

  /**
   * Counts a worker that waits for a queue to become claimable, as if its claim waited.
   * @returns a function to call once when the wait ends, with whether the worker will now claim
   */
  addWaiting(tenant: string, queue: string, count: number): (isClaimable: boolean) => void {
    const [key, request] = [watchKey({ tenant, queue }), { tenant, queues: [queue], count }];
    this.record(request, "arrived");
    this.watching.set(key, (this.watching.get(key) ?? 0) + count);
    return (isClaimable) => {
      const left = (this.watching.get(key) ?? 0) - count;
      if (left > 0) this.watching.set(key, left);
      else this.watching.delete(key);
      this.record(request, isClaimable ? "waited" : "missed");
    };
  }

  readonly of: DemandOf = (tenant, queue) => this.sum(tenant, queue, true);

  /** Like `QueueDemand.waiting`, but without this node's claims that no longer wait. */
  waitingNow(tenant: string, queue: string): number {
    return this.sum(tenant, queue, false).waiting;
  }

  private sum(tenant: string, queue: string, countsWaited: boolean): QueueDemand {
    const nowMs = this.deps.nowMs();
    let [waiting, idleMs] = [0, Number.POSITIVE_INFINITY];
    for (const name of [queue, anyQueue]) {
      const here = this.local(tenant, name, nowMs, countsWaited);
      waiting += here.waiting;
      idleMs = Math.min(idleMs, here.idleMs);
      for (const { atMs, queues } of this.peers.values()) {
        const there = nowMs - atMs < reportMs && queues.get(watchKey({ tenant, queue: name }));
        if (!there) continue;
        waiting += there[1];
        idleMs = Math.min(idleMs, there[2] + nowMs - atMs);
      }
    }
    return { waiting, idleMs };
  }

  private local(tenant: string, queue: string, nowMs: number, countsWaited: boolean): QueueDemand {
    const key = watchKey({ tenant, queue });
    let waiting = this.deps.waitingFor(tenant, queue) + (this.watching.get(key) ?? 0);
    const activity = this.recent.get(key);
    const claimedMs = waiting > 0 ? nowMs : (activity?.claimedMs ?? Number.NEGATIVE_INFINITY);
    if (activity && nowMs < activity.missedUntilMs) waiting = Math.max(waiting, activity.missed);
    if (activity && countsWaited && nowMs < activity.waitedUntilMs)
      waiting = Math.max(waiting, activity.waited);
    return { waiting, idleMs: nowMs - claimedMs };
  }

  /** Drops what is out of date. Call it periodically. */
  sweep(): void {
    const nowMs = this.deps.nowMs();
    for (const [key, { claimedMs }] of this.recent)
      if (nowMs - claimedMs > rememberMs) this.recent.delete(key);
    for (const [node, { atMs }] of this.peers) if (nowMs - atMs > reportMs) this.peers.delete(node);
  }

  /**
   * Sends this node's demand to other nodes, unless it has none. Call it periodically.
   * @param queues - the queues that are subject to limits, by tenant
   * @param peers - returns the recipients; called only if there is a report to send
   * @param asks - whether to send even an empty report, to get the demand of the others
   */
  *publish(
    node: string,
    queues: ReadonlyMap<string, ReadonlySet<string>>,
    peers: () => Iterable<StoreId>,
    send: SendReport,
    asks = false,
  ): Slices<void> {
    const found: [string, number, number][] = [];
    yield* scanInSlices(namesOf(queues), ([tenant, name]) => {
      const { waiting, idleMs } = this.local(tenant, name, this.deps.nowMs(), true);
      if (idleMs <= rememberMs)
        found.push([watchKey({ tenant, queue: name }), waiting, Math.ceil(idleMs)]);
    });
    const wasEmpty = !this.own?.queues.length;
    found.sort((a, b) => a[2] - b[2]);
    this.own = { node, ageMs: 0, queues: found.slice(0, reportQueuesMax) };
    if (wasEmpty && found.length === 0 && !asks) return;
    const body = Buffer.from(JSON.stringify([this.own]));
    for (const peer of peers()) {
      if (this.calling.has(peer)) continue;
      this.calling.add(peer);
      send(peer, body, {
        done: (response) => {
          this.calling.delete(peer);
          this.accept(response);
        },
        failed: () => this.calling.delete(peer),
      });
    }
  }

  /** Handles another node's report. @throws DecodeError */
  serve(request: PeerRequest): void {
    const senders = this.accept(request.body);
    const nowMs = this.deps.nowMs();
    const reports = [...this.peers]
      .filter(([node]) => !senders.includes(node))
      .map(([node, { atMs, queues }]): Report => {
        return { node, ageMs: nowMs - atMs, queues: [...queues.values()] };
      });
    request.reply([Buffer.from(JSON.stringify(this.own ? [this.own, ...reports] : reports))]);
  }

  /** Returns the nodes whose reports the message has. @throws DecodeError */
  private accept(body: Buffer): string[] {
    try {
      const reports = JSON.parse(body.toString()) as Report[];
      for (const { node, ageMs, queues } of reports) {
        const atMs = this.deps.nowMs() - ageMs;
        const known = this.peers.get(node);
        if (node === this.own?.node || (known && known.atMs > atMs)) continue;
        const byKey = new Map<string, ReportRow>();
        for (const row of queues) byKey.set(row[0], row);
        this.peers.set(node, { atMs, queues: byKey });
      }
      return reports.map(({ node }) => node);
    } catch {
      throw new DecodeError("not a report of claims");
    }
  }
}

/** Lists each tenant's queues and its `anyQueue`. */
function* namesOf(queues: ReadonlyMap<string, ReadonlySet<string>>): Iterable<[string, string]> {
  for (const [tenant, names] of queues) {
    yield [tenant, anyQueue];
    for (const name of names) yield [tenant, name];
  }
}
