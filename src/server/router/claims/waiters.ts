/**
 * The claims waiting on this node. A claim is woken when a queue has ready tasks, so no claim is
 * logged while there is no known work. Claims are served in FIFO order.
 *
 *   waiting ──► claiming ──► over
 *      ▲           │   (a claim command is in flight to one shard)
 *      └───────────┘   the command found nothing or met a moving leader, and no other work is ready
 *
 * A claim is never idle beside work that it may take, because of two rules:
 * 1. It starts to wait only right after `findWork` has found nothing.
 * 2. Whatever makes `findWork` skip ready tasks calls `wake` when it ends: the reservation of a
 *    claim in flight, another queue's turn (turns.ts), and the backoff after a shard's failure.
 */

import type { BufferBudget } from "../../../common/base/constants/budget.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle, Timers } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Grant } from "../../../common/base/task/grant.ts";
import type { ClaimCommand, ClaimedTasks } from "../../../engine/queue/command.ts";
import type { CommandResult } from "../../../engine/queue/registry.ts";
import type { QueueState } from "../../../engine/shard/queries/queue-counts.ts";
import type { PendingTasksOf, Shard } from "../../../engine/shard/shard-port.ts";
import type { RemoteClaim, RemoteShard } from "../remote/remote-shard.ts";
import type { ClaimHandle, ClaimOutcome, ClaimRequest } from "../router.ts";
import type { OperationMetrics, RouterMetrics } from "../router-metrics.ts";
import { ClaimDemand } from "./demand.ts";
import { Turns } from "./turns.ts";
import { tasksWantedBy, WaitLists } from "./wait-lists.ts";
import { Waiter, type WaiterOwner } from "./waiter.ts";
import {
  anyQueue,
  headPriority,
  type RemoteWork,
  type WorkQueue,
  type WorkSource,
} from "./work-source.ts";

export interface WaiterDeps {
  readonly timers: Timers;
  readonly metrics: OperationMetrics;
  readonly traces: RouterMetrics["traces"];
  /** Returns monotonic time in ms. */
  nowMs(): number;
  wallMs(): number;
  /** Returns the shards in which claims on this node may find work of a tenant. */
  sources(tenant: string): readonly WorkSource[];
  /** Returns false if the source has been replaced, or no longer serves claims. */
  serves(source: WorkSource): boolean;
  /** Returns the error that sends a claim to another node, or null if this one serves claims. */
  notLeader(request: ClaimRequest): QueueError | null;
  /** Returns a proxy for a shard's remote leader, or null if none is known. */
  remote(source: WorkSource): RemoteShard | null;
  /** Releases tasks that cannot be delivered. */
  release(grants: readonly Grant[]): void;
  /** Returns whether a queue has limits or, for `anyQueue`, whether one of the tenant's may. */
  hasLimits(tenant: string, queue: string): boolean;
  /** Defaults to those of `defaultBudget`. */
  readonly bounds?: BufferBudget;
  readonly isLowOnMemory?: () => boolean;
  /** Returns null while every shard has a local replica. */
  remoteWork(): RemoteWork | null;
  /** Reports a queue with ready tasks that no local claim wants. */
  reportSurplus(shard: Shard, queue: WorkQueue): void;
}

/** If both local and remote shards have work, each kind gets at least about one in this many claims. */
const fixedShareEvery = 16;
/** Other claims go to the remote shard while it has more than this many times as many ready tasks. */
const remoteBacklogFactor = 4;
/** The maximum number of times that a non-waiting claim polls the other nodes. */
const maxPolls = 3;
/** The maximum number of times that a claim that may not wait tries again after it got nothing. */
const maxRetries = 8;
/**
 * How long waiting claims skip a shard whose leader did not accept a claim, in ms. No event says
 * that a new leader has started to serve, or that a connection is back.
 */
const backoffMs = 50;

/**
 * Numbers from 0 to 1 that step by an irrational amount. They are spread evenly also for a worker that
 * gets only every nth of them, whereas a shared round robin could give it the same choice each time.
 */
class EvenDraws {
  private readonly step: number;
  private position = 0;

  constructor(step: number) {
    this.step = step;
  }

  next(): number {
    this.position = (this.position + this.step) % 1;
    return this.position;
  }
}

export class Waiters implements WaiterOwner {
  readonly demand: ClaimDemand;
  private readonly turns: Turns;
  private readonly deps: WaiterDeps;
  private readonly lists: WaitLists<Waiter>;
  /** The number of tasks requested by claims in flight, by the queue that triggered them. */
  private readonly reserved = new Map<WorkQueue, number>();
  /** The shards that waiting claims skip for now, each with the timer that ends its backoff. */
  private readonly backoffs = new Map<WorkSource, TimerHandle>();
  /** The error for claims that would have to wait, once the node is stopping. */
  private stopped: QueueError | null = null;
  private order = 0;
  private readonly shardDraws = new EvenDraws(Math.SQRT2);
  private readonly shareDraws = new EvenDraws(Math.sqrt(3));
  private readonly keyDraws = new EvenDraws((1 + Math.sqrt(5)) / 2);

  constructor(deps: WaiterDeps) {
    this.deps = deps;
    this.lists = new WaitLists(deps.bounds, deps.isLowOnMemory);
    const waitingFor = (tenant: string, queue: string) => this.lists.tasksFor(tenant, queue);
    this.demand = new ClaimDemand({ ...deps, waitingFor });
    this.turns = new Turns({
      ...deps,
      wanted: (queue) =>
        this.demand.waitingNow(queue.tenant.name, queue.name) + (this.reserved.get(queue) ?? 0),
      wake: (source, queue) => this.deps.serves(source) && this.wake(source, queue),
    });
  }

  get waiting(): number {
    return this.lists.count;
  }

  claim(request: ClaimRequest, done: (outcome: ClaimOutcome) => void): ClaimHandle {
    const waiter = new Waiter(this, request, done);
    waiter.order = this.order++;
    waiter.sinceMs = this.deps.nowMs();
    waiter.lastTry = request.waitMs <= 0;
    this.demand.record(request, "arrived");
    // Without fresh reports, the claim would prefer any local task to a more urgent remote one.
    const isStale = this.deps.remoteWork()?.keepWatching(request.tenant, request.queues) === false;
    if (isStale && request.shard === undefined) this.pollRemote(waiter);
    else this.serve(waiter, waiter.sinceMs);
    return waiter;
  }

  /** Serves the waiting claims again, so that they watch the shards that are no longer local. */
  restart(): void {
    const all: Waiter[] = [];
    for (const waiter of this.lists.drained()) {
      this.leaveLists(waiter);
      all.push(waiter);
    }
    for (const waiter of all.sort((a, b) => a.order - b.order)) this.retry(waiter);
  }

  /** Serves the claim once the other nodes have reported their work. */
  private pollRemote(waiter: Waiter): void {
    const { tenant, queues, shard } = waiter.request;
    waiter.state = "claiming";
    waiter.polls++;
    const done = () => {
      const error = this.deps.notLeader(waiter.request);
      if (waiter.canceled) waiter.state = "over";
      else if (error) this.finish(waiter, { kind: "failed", error });
      else this.serve(waiter, this.deps.nowMs());
    };
    const remoteWork = this.deps.remoteWork();
    if (remoteWork) remoteWork.poll(tenant, queues, done, shard);
    else this.deps.timers.soon(done);
  }

  private serve(waiter: Waiter, nowMs: number): void {
    const { remoteWork, timers } = this.deps;
    const found = this.findWork(waiter.request, waiter.lastTry);
    if (found) {
      this.send(waiter, found, nowMs);
    } else if (waiter.lastTry) {
      if (waiter.polls === 0 && remoteWork()) this.pollRemote(waiter);
      else timers.soon(() => this.finish(waiter, { kind: "empty" }));
    } else if (!this.lists.hasCapacity(waiter)) {
      const error = new QueueError("overloaded", "too many claims are waiting");
      timers.soon(() => this.finish(waiter, { kind: "failed", error }));
    } else {
      this.wait(waiter);
    }
  }

  private setTimer(waiter: Waiter): void {
    const { waitMs } = waiter.request;
    const endMs = waiter.sinceMs + waitMs;
    const delay = Math.max(0, endMs - this.deps.nowMs());
    waiter.timer = this.deps.timers.after(delay, () => {
      waiter.timer = null;
      waiter.lastTry = true;
      if (waiter.state !== "waiting") return;
      this.leaveLists(waiter);
      this.retry(waiter);
    });
  }

  /**
   * Finds a queue with ready tasks that no claim in flight will take. The highest priority wins.
   * Ties go to shards that this node leads, and are spread evenly among them.
   */
  private findWork(request: ClaimRequest, evenIfReserved: boolean): Candidate | null {
    let best: Candidate[] | null = null;
    for (const source of this.deps.sources(request.tenant)) {
      if (request.shard !== undefined && request.shard !== source.id) continue;
      if (!evenIfReserved && this.backoffs.has(source)) continue;
      const found = this.findQueue(source, request, evenIfReserved);
      if (!found) continue;
      const priority: number = best?.[0]?.priority ?? -1;
      if (!best || found.priority > priority) best = [found];
      else if (found.priority === priority) best.push(found);
    }
    if (!best || best.length === 1) return best?.[0] ?? null;
    // The spread is even only over a fixed order.
    best.sort((a, b) => a.source.id - b.source.id);
    const draw = this.shardDraws.next();
    const pick = (some: Candidate[]) => some[Math.floor(draw * some.length)];
    const local = pick(best.filter(({ source }) => source.leads));
    const remote = pick(best.filter(({ source }) => !source.leads));
    const first = local && remote ? this.choose(local, remote) : ((local ?? remote) as Candidate);
    return this.chooseByKeys(first, best);
  }

  /**
   * Chooses between a local and a remote shard. A local task needs no messages between nodes to be
   * claimed and settled: four shards on three nodes reach 72% of the rate of one, against 58% with
   * plain round robin. A remote shard is preferred only while its backlog is much larger. Both
   * kinds get a fixed share, so that no shard starves when all workers use one node.
   */
  private choose(local: Candidate, remote: Candidate): Candidate {
    const turn = Math.floor(this.shareDraws.next() * fixedShareEvery);
    if (turn === 0) return remote;
    if (turn === fixedShareEvery / 2) return local;
    return this.available(remote.queue) > remoteBacklogFactor * this.available(local.queue)
      ? remote
      : local;
  }

  /** Weights each shard by its number of active keys, because most tasks of a key are in one shard. */
  private chooseByKeys(first: Candidate, candidates: readonly Candidate[]): Candidate {
    // Tasks without a key count as one key.
    const equal = candidates.filter((one) => one === first || one.queue.keyCount);
    if (equal.length < 2) return first;
    const sum = equal.reduce((all, { queue }) => all + (queue.keyCount || 1), 0);
    let left = this.keyDraws.next() * sum;
    for (const found of equal) {
      left -= found.queue.keyCount || 1;
      if (left < 0) return found;
    }
    return first;
  }

  private findQueue(
    source: WorkSource,
    request: ClaimRequest,
    evenIfReserved: boolean,
  ): Candidate | null {
    const tenant = source.tenant(request.tenant);
    if (!tenant) return null;
    if (request.queues === null)
      return this.findAny(source, request, tenant.claimable, evenIfReserved);
    let best: Candidate | null = null;
    for (const name of request.queues) {
      const queue: WorkQueue | undefined = tenant.queues.get(name);
      if (!queue || !(evenIfReserved ? isClaimable(queue) : this.available(queue) > 0)) continue;
      if (lacksSlot(request, queue)) continue;
      const priority = headPriority(queue);
      if (best && priority <= best.priority) continue;
      // A claim that cannot wait does not yield, because it would miss permits that are free.
      const skippedKeys = queue.limiter ? [] : undefined;
      const share = evenIfReserved
        ? request.count
        : this.shareOf(source, queue, request.queues, skippedKeys);
      if (share > 0) best = { source, queue, priority, share, skippedKeys };
    }
    return best;
  }

  private findAny(
    source: WorkSource,
    request: ClaimRequest,
    claimable: readonly (readonly WorkQueue[])[],
    evenIfReserved: boolean,
  ): Candidate | null {
    for (let priority = 9; priority >= 0; priority--) {
      for (const queue of claimable[priority] as readonly WorkQueue[]) {
        if (lacksSlot(request, queue)) continue;
        if (evenIfReserved || this.available(queue) > 0) return { source, queue, priority };
      }
    }
    return null;
  }

  /** Returns whether one of the claim's queues is limited and has a task that could start. */
  private hasLimitedWork({ tenant: name, queues }: ClaimRequest): boolean {
    if (!this.deps.hasLimits(name, anyQueue)) return false;
    const isWaiting = (queue: WorkQueue | undefined) =>
      queue?.isLimited === true && this.available(queue) > 0;
    return this.deps.sources(name).some((source) => {
      const tenant = source.tenant(name);
      if (!tenant) return false;
      if (queues !== null) return queues.some((queue) => isWaiting(tenant.queues.get(queue)));
      return tenant.claimable.some((list: readonly WorkQueue[]) => list.some(isWaiting));
    });
  }

  /** Returns the number of claimable tasks that no claim in flight has requested. */
  available(queue: WorkQueue): number {
    return isClaimable(queue) ? queue.openTotal - (this.reserved.get(queue) ?? 0) : 0;
  }

  /** Returns how many more tasks claims may take without depriving other queues of their turn. */
  private shareOf(
    source: WorkSource,
    queue: WorkQueue,
    own: readonly string[] | null,
    skippedKeys?: string[],
  ): number {
    return this.turns.share(source, queue, own, skippedKeys) - (this.reserved.get(queue) ?? 0);
  }

  /** Like `available`, for claims on nodes that have no replica and so cannot take turns. */
  availableRemotely(source: WorkSource, queue: WorkQueue): number {
    const available = this.available(queue);
    const skippedKeys = queue.limiter ? [] : undefined;
    return available > 0
      ? Math.min(available, this.shareOf(source, queue, [], skippedKeys))
      : available;
  }

  /** Chooses the keys that a claim from a node without a replica must skip. */
  withSkippedKeys(source: WorkSource, command: ClaimCommand): ClaimCommand {
    const { tenant, queues, count } = command;
    if (queues === null || command.skippedKeys?.length !== 0) return command;
    for (const name of queues) {
      const queue: WorkQueue | undefined = source.tenant(tenant)?.queues.get(name);
      if (!queue?.limiter || !isClaimable(queue)) continue;
      const skippedKeys: string[] = [];
      const share = this.shareOf(source, queue, queues, skippedKeys);
      if (skippedKeys.length === 0) continue;
      // The command skips keys only in its first queue, so it leaves out the others that must yield.
      const isInTurn = (other: string) => {
        const rest = source.tenant(tenant)?.queues.get(other);
        return other !== name && (!rest || this.shareOf(source, rest, queues) > 0);
      };
      const ordered = [name, ...queues.filter(isInTurn)];
      return {
        ...command,
        queues: ordered,
        count: Math.max(1, Math.min(count, share)),
        skippedKeys,
      };
    }
    return command;
  }

  private wait(waiter: Waiter): void {
    if (this.stopped) {
      this.finish(waiter, { kind: "failed", error: this.stopped });
      return;
    }
    const { tenant, queues, freeSlots } = waiter.request;
    if (freeSlots === 0 && this.hasLimitedWork(waiter.request)) {
      this.deps.timers.soon(() => this.finish(waiter, { kind: "empty" }));
      return;
    }
    waiter.state = "waiting";
    this.lists.add(waiter);
    waiter.watched = this.deps.remoteWork();
    waiter.watched?.watch(tenant, queues);
    // Start the timer here: a claim that first found work waits only after losing a race.
    if (!waiter.timer && Number.isFinite(waiter.request.waitMs)) this.setTimer(waiter);
  }

  private leaveLists(waiter: Waiter): void {
    const { tenant, queues } = waiter.request;
    waiter.state = "over";
    this.lists.remove(waiter);
    waiter.watched?.unwatch(tenant, queues);
  }

  /** Submits waiting claims for a queue that has ready tasks. */
  wake(source: WorkSource, queue: WorkQueue): void {
    // A remote node reports named queues and "any queue" separately, so a report about a named
    // queue wakes only claims that name it.
    const named = queue.isReported === true && queue.name !== anyQueue;
    while (this.available(queue) > 0 && !this.backoffs.has(source)) {
      const waiter = this.lists.first(queue.tenant.name, queue.name, named);
      if (!waiter) {
        if (source.leads) this.deps.reportSurplus(source, queue);
        return;
      }
      const { request } = waiter;
      const own = tasksWantedBy(request) > 0 ? request.queues : null;
      const skippedKeys = queue.limiter ? [] : undefined;
      const share = this.shareOf(source, queue, own, skippedKeys);
      if (share <= 0) return;
      if (queue.limiter !== null) this.demand.record(request, "waited");
      this.leaveLists(waiter);
      if (lacksSlot(waiter.request, queue)) this.finish(waiter, { kind: "empty" });
      else this.send(waiter, { source, queue, share, skippedKeys });
    }
  }

  /** Ends a shard's backoff, and offers all its ready tasks to the waiting claims. */
  private wakeAll(source: WorkSource): void {
    this.backoffs.get(source)?.cancel();
    this.backoffs.delete(source);
    if (this.deps.serves(source)) for (const queue of source.queues()) this.wake(source, queue);
  }

  private backOff(source: WorkSource): void {
    if (this.stopped || this.backoffs.has(source)) return;
    const timer = this.deps.timers.after(backoffMs, () => this.wakeAll(source));
    this.backoffs.set(source, timer);
  }

  /**
   * Handles a change of a shard's leader. Claims in flight to a leader that hangs return only when
   * they time out, so their reservations end now.
   */
  leaderChanged(shard: WorkSource): void {
    for (const queue of shard.queues()) this.reserved.delete(queue);
    this.wakeAll(shard);
  }

  /**
   * Adds waiting claims to the log entry that creates tasks for them. If those tasks are rejected,
   * the claims find nothing and wait again.
   */
  claimPending(shard: Shard, pendingTasksOf: PendingTasksOf): void {
    if (this.lists.count === 0) return;
    const counts = new Map<QueueState, number>();
    for (const { tenant, queue: name, count } of pendingTasksOf((one) =>
      this.lists.isWaiting(one),
    )) {
      const queue = shard.tenant(tenant)?.queues.get(name);
      if (!queue || queue.paused || isHeldBack(queue)) continue;
      counts.set(queue, (counts.get(queue) ?? 0) + count);
    }
    for (const [queue, count] of counts) {
      for (let left = count; left > 0;) {
        const waiter = this.lists.first(queue.tenant.name, queue.name, false);
        if (!waiter) break;
        this.leaveLists(waiter);
        this.send(waiter, { source: shard, queue, isLast: true });
        left -= waiter.request.count;
      }
    }
  }

  /**
   * Returns a claim's queues without those that must leave their permits to others, and lowers its count
   * so that it stays within the shares of the rest. The command takes from all of them, by priority.
   */
  private queuesInTurn(waiter: Waiter, source: WorkSource, chosen: WorkQueue) {
    const { tenant, queues } = waiter.request;
    if (queues === null || queues.length === 1 || waiter.lastTry) return queues;
    if (!this.deps.hasLimits(tenant, anyQueue)) return queues;
    return queues.filter((name) => {
      const queue: WorkQueue | undefined = source.tenant(tenant)?.queues.get(name);
      if (!queue?.limiter || queue === chosen || this.available(queue) <= 0) return true;
      const share = this.shareOf(source, queue, queues);
      if (share <= 0 || share >= this.available(queue)) return share > 0;
      const notAhead = chosen.open.slice(0, headPriority(queue) + 1).reduce((a, b) => a + b, 0);
      waiter.count = Math.min(waiter.count, share + Math.max(0, this.available(chosen) - notAhead));
      return true;
    });
  }

  private send(
    waiter: Waiter,
    {
      source,
      queue,
      share,
      skippedKeys,
      isLast = false,
    }: Omit<Candidate, "priority"> & { isLast?: boolean },
    nowMs = this.deps.nowMs(),
  ): void {
    const { request } = waiter;
    waiter.state = "claiming";
    waiter.sentMs = nowMs;
    waiter.source = source;
    waiter.queue = queue;
    waiter.count = Math.min(request.count, share ?? request.count);
    let queues = this.queuesInTurn(waiter, source, queue);
    if (queues && skippedKeys?.length) queues = [...new Set([queue.name, ...queues])];
    this.reserved.set(queue, (this.reserved.get(queue) ?? 0) + waiter.count);
    const asksLeader =
      queue.isReported && !waiter.lastTry && this.deps.hasLimits(request.tenant, anyQueue);
    const command: ClaimCommand = {
      kind: "claim",
      tenant: request.tenant,
      queues,
      count: waiter.count,
      bytesMax: request.bytesMax,
      leaseMs: request.leaseMs,
      workerId: request.workerId,
      usesDefaultLease: request.usesDefaultLease === true,
      freeSlots: request.freeSlots,
      leavesSuspects: request.leavesSuspects,
      skippedKeys: skippedKeys?.length ? skippedKeys : asksLeader ? [] : undefined,
    };
    const names =
      (request.queues?.length ?? 0) * constants.queueNameChars +
      (skippedKeys?.length ? skippedKeys.join().length : 0);
    if (!source.leads) this.forward(waiter, source, command);
    else source.submit(command, names, waiter.callback, isLast);
  }

  /**
   * Forwards a claim to the leader, whose state may be ahead of the local view that woke the claim.
   */
  private forward(waiter: Waiter, source: WorkSource, command: ClaimCommand): void {
    const remote = this.deps.remote(source);
    if (!remote) {
      // Back off at once, or `wake` would send every waiting claim the same way.
      this.backOff(source);
      const error = new QueueError("no_leader", "no leader is known", { retryAfterSeconds: 1 });
      this.deps.timers.soon(() => this.claimFailed(waiter, error));
      return;
    }
    remote.claim(command, (outcome) => this.claimedRemotely(waiter, source, outcome));
  }

  private claimedRemotely(waiter: Waiter, source: WorkSource, outcome: RemoteClaim): void {
    if (outcome.kind === "failed") {
      this.claimFailed(waiter, outcome.error);
      return;
    }
    const queue = waiter.queue as WorkQueue;
    const { count } = waiter;
    // Until this replica has applied the claim, its tasks would still count as ready here.
    const seen = () => {
      this.unreserve(queue, count);
      if (this.deps.serves(source)) this.offerRest(source, queue);
    };
    source.whenApplied(outcome.index, seen);
    if (outcome.grants.length > 0) this.deliver(waiter, outcome.grants);
    else if (outcome.suspectQueue !== undefined) this.metSuspect(waiter, outcome.suspectQueue);
    // No report follows when a leader's own workers take its tasks, and other shards may have work.
    else if (queue.isReported && waiter.lastTry && waiter.polls < maxPolls) this.pollRemote(waiter);
    else this.retry(waiter);
  }

  /** Wakes the claims that a reservation has kept waiting. */
  private offerRest(source: WorkSource, queue: WorkQueue): void {
    this.wake(source, queue);
    this.turns.retry();
  }

  private unreserve(queue: WorkQueue, count: number): void {
    const left = (this.reserved.get(queue) ?? 0) - count;
    if (left > 0) this.reserved.set(queue, left);
    else this.reserved.delete(queue);
  }

  claimed(waiter: Waiter, result: CommandResult): void {
    const shard = waiter.source as Shard;
    const queue = waiter.queue as WorkQueue;
    this.unreserve(queue, waiter.count);
    if (result.kind === "claimed" && result.count > 0) {
      this.collect(waiter, shard, result.grants);
    } else if (result.kind === "claimed" && result.suspectQueue !== undefined) {
      this.metSuspect(waiter, result.suspectQueue);
    } else this.retry(waiter);
    this.offerRest(shard, queue);
  }

  /** Ends a claim that stopped at a suspect. If it waited, the suspect would wake it again at once. */
  private metSuspect(waiter: Waiter, queue: string): void {
    const shard = (waiter.source as WorkSource).id;
    this.finish(waiter, { kind: "suspect", location: { shard, queue } });
  }

  /**
   * Continues a claim that has no tasks yet. Other queues or shards may have had tasks all along,
   * and no event would announce those.
   * @param outcome - the result if the claim finds no work and may not wait
   */
  private retry(waiter: Waiter, outcome: ClaimOutcome = { kind: "empty" }): void {
    const { request, canceled, lastTry } = waiter;
    const mayRetry = !canceled && !this.stopped && (!lastTry || waiter.retries++ < maxRetries);
    const found = mayRetry ? this.findWork(request, false) : null;
    if (found) this.send(waiter, found);
    else if (canceled) waiter.state = "over";
    else if (lastTry) this.finish(waiter, outcome);
    else {
      // If the node has lost its last shard while the command was in flight, nothing would wake it.
      const error = this.deps.notLeader(request);
      if (error) this.finish(waiter, { kind: "failed", error });
      else this.wait(waiter);
    }
  }

  private collect(waiter: Waiter, shard: Shard, claimed: readonly ClaimedTasks[]): void {
    const { workerId } = waiter.request;
    const grants: (Grant | Promise<Grant | null>)[] = [];
    let waits = false;
    for (const tasks of claimed) {
      const grant = shard.grant(tasks, workerId);
      if (grant instanceof Promise) waits = true;
      grants.push(grant);
    }
    if (!waits) {
      this.deliver(waiter, grants as Grant[]);
      return;
    }
    Promise.all(grants)
      .then((all) => this.deliver(waiter, all.filter(isGrant)))
      .catch((cause: unknown) => {
        shard.fail(cause);
        // The node survives only if this replica was replaced. The leases will expire.
        const error = new QueueError("unknown_outcome", "the claimed tasks could not be read");
        if (waiter.state === "claiming") this.finish(waiter, { kind: "failed", error });
      });
  }

  private deliver(waiter: Waiter, grants: readonly Grant[]): void {
    if (waiter.canceled) {
      waiter.state = "over";
      if (grants.length > 0) this.deps.release(grants);
      return;
    }
    if (grants.length === 0) {
      // All tasks were purged between the claim and the read of their payloads.
      this.retry(waiter);
      return;
    }
    let count = 0;
    for (const grant of grants) count += grant.count;
    this.deps.metrics.tasks.add(count);
    const durationMs = this.deps.nowMs() - waiter.sentMs;
    this.deps.metrics.seconds.observe(durationMs / 1000);
    this.deps.traces?.claimed(grants, durationMs);
    const { request } = waiter;
    const needsSlots = request.freeSlots !== undefined && this.hasLimitedWork(request);
    this.finish(waiter, { kind: "granted", grants, count, needsSlots });
  }

  claimFailed(waiter: Waiter, error: QueueError): void {
    const source = waiter.source as WorkSource;
    const queue = waiter.queue as WorkQueue;
    this.unreserve(queue, waiter.count);
    if (error.code === "no_leader" || error.code === "not_leader") {
      this.backOff(source);
      this.retry(waiter, { kind: "failed", error });
      return;
    }
    this.finish(waiter, { kind: "failed", error });
    if (this.deps.serves(source)) this.offerRest(source, queue);
  }

  private finish(waiter: Waiter, outcome: ClaimOutcome): void {
    waiter.state = "over";
    waiter.timer?.cancel();
    waiter.timer = null;
    if (outcome.kind === "empty") this.demand.record(waiter.request, "missed");
    if (!waiter.canceled) waiter.done(outcome);
  }

  cancel(waiter: Waiter): void {
    if (waiter.canceled) return;
    waiter.canceled = true;
    waiter.timer?.cancel();
    waiter.timer = null;
    if (waiter.state === "waiting") this.leaveLists(waiter);
  }

  /** Fails every waiting claim, and every claim in flight that returns without tasks. */
  stop(error: QueueError): void {
    this.stopped = error;
    this.failAll(() => error);
  }

  /** Fails every waiting claim. */
  failAll(errorOf: () => QueueError): void {
    for (const timer of this.backoffs.values()) timer.cancel();
    this.backoffs.clear();
    for (const waiter of this.lists.drained()) {
      this.leaveLists(waiter);
      this.finish(waiter, { kind: "failed", error: errorOf() });
    }
  }
}

interface Candidate {
  readonly source: WorkSource;
  readonly queue: WorkQueue;
  readonly priority: number;
  /** The maximum number of tasks to claim, if other queues compete for the permits. */
  readonly share?: number;
  /** See `ClaimCommand.skippedKeys`. */
  readonly skippedKeys?: readonly string[] | undefined;
}

/** The queue settings that can hold back ready tasks. */
const holds = ["limits", "keyWeights", "breakerFailures", "keyBreakerFailures"] as const;

function isHeldBack({ settings }: QueueState): boolean {
  return settings !== null && holds.some((name) => settings[name] !== undefined);
}

function lacksSlot({ freeSlots }: ClaimRequest, queue: WorkQueue): boolean {
  return freeSlots === 0 && queue.isLimited === true;
}

function isClaimable(queue: WorkQueue): boolean {
  return !queue.paused && queue.openTotal > 0;
}

function isGrant(grant: Grant | null): grant is Grant {
  return grant !== null;
}
