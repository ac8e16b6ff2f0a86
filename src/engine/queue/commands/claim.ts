/**
 * claim: chooses the tasks that a worker gets. Higher priorities come first. Within a priority the
 * queues are served in round robin. Each queue is FIFO. Named queues have their own turns, because
 * with one position for all, a worker of other queues would keep moving it.
 *
 * A claim is first planned from what is in memory, which changes nothing. If rows are missing, the
 * plan lists them. Only a complete plan is executed.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { initialLeaseOf } from "../../../common/base/task/provisional-lease.ts";
import type { ClaimCommand, ClaimedTasks, ClaimResult } from "../command.ts";
import type { Prefetch } from "../prefetch.ts";
import { effectiveRule, maxAttemptsAt, secondsToMs } from "../rules.ts";
import { col, type TaskBlock, taskState } from "../state/block.ts";
import type { Queue, Tenant } from "../state/queue.ts";
import { positionOf } from "../state/queue.ts";
import {
  type ClaimPick,
  type ClaimPlan,
  type QueueWalker,
  ReadyListWalker,
} from "../state/ready-walker.ts";
import type { State } from "../state/state.ts";
import { operations, Transition } from "../transition.ts";

/** The number of queues that `takeFromOthers` reads. Each may have to be loaded from the store. */
const otherQueuesMax = 64;

/** Plans one claim, again after each prefetch. */
export class ClaimPlanner {
  private readonly state: State;
  private readonly command: ClaimCommand;
  private last: ClaimPlan | null = null;
  /** The number of keys that the claim may still unpark. Some may turn out to be blocked. */
  private unparksLeft: number;

  constructor(state: State, command: ClaimCommand) {
    this.state = state;
    this.command = command;
    this.unparksLeft = command.count + constants.parkedKeysPerCommand;
  }

  /** The complete plan, once `prefetch` has returned null. */
  get plan(): ClaimPlan {
    return this.last as ClaimPlan;
  }

  /**
   * Returns what must be loaded; null = nothing. It unparks the keys that the claim reaches. That changes
   * the state, so it happens only for a plan without missing rows, which is the same on every replica.
   */
  prefetch(): Prefetch[] | null {
    for (;;) {
      const plan = planClaim(this.state, this.command);
      this.last = plan;
      if (plan.prefetch.length > 0) return plan.prefetch;
      if (!plan.limited?.needsKeys || this.unparksLeft === 0) return null;
      this.unparksLeft -= plan.limited.unparkKeys(this.unparksLeft);
    }
  }
}

function planClaim(state: State, command: ClaimCommand): ClaimPlan {
  const slots = command.freeSlots ?? command.count;
  const plan: ClaimPlan = {
    command,
    picks: [],
    prefetch: [],
    left: command.count,
    slotsLeft: slots,
    bytes: 0,
    full: false,
    hasSuspect: false,
    suspectQueue: null,
    last: null,
    rounds: [],
    limited: null,
  };
  const tenant = state.tenants.get(command.tenant);
  if (!tenant) return plan;
  for (let priority = 9; priority >= 0 && plan.left > 0 && !plan.full; priority--) {
    const queues = candidates(tenant, plan, priority);
    if (queues.length === 0) continue;
    const start = command.queues ? 0 : positionOf(queues, (tenant.cursors[priority] as number) + 1);
    const before = plan.picks.length;
    const first = rotated(queues, start, command.count);
    takeRoundRobin(state, plan, first, priority);
    if (first.length < queues.length && wantsMore(plan)) {
      const others = rotated(queues, start, queues.length).slice(first.length);
      takeFromOthers(state, plan, others, priority);
    }
    if (plan.prefetch.length > 0) return plan;
    if (queues.length > 1 && plan.picks.length > before)
      plan.rounds.push({ priority, queues, last: lastInTurn(plan, before, queues, start) });
    if (plan.limited?.needsKeys) break;
  }
  // The worker starts tasks in the order of the response, so limited ones get its free slots.
  if (plan.slotsLeft < slots) plan.picks.sort((a, b) => startRank(a) - startRank(b));
  return plan;
}

/**
 * Returns whether the claim's queues have enough ready tasks to fill it, and no limit, order or
 * breaker through which a settle could change what it may take.
 */
export function hasBacklog(state: State, { tenant: name, queues, count }: ClaimCommand): boolean {
  const tenant = state.tenants.get(name);
  if (!tenant) return false;
  if (queues === null) {
    return !tenant.hasSettings && tenant.claimable.some(([one]) => (one?.openTotal ?? 0) >= count);
  }
  let ready = 0;
  for (const queueName of queues) {
    const queue = tenant.queues.get(queueName);
    if (queue?.limiter && queue.settings) return false;
    if (queue && !queue.paused) ready += queue.openTotal;
  }
  return ready >= count;
}

const turnOf = ({ turns }: Queue, priority: number) => turns?.[priority] ?? 0;

/**
 * Returns the queue that was served last. If one got nothing after another was served, which may have
 * taken its permit, returns the queue before it, so that it goes first next time.
 * @param firstPick - the index of the first pick from these queues
 */
function lastInTurn(plan: ClaimPlan, firstPick: number, queues: readonly Queue[], start: number) {
  const served = new Set(plan.picks.slice(firstPick).map(({ block }) => block.queue));
  let previous: Queue | null = null;
  for (let i = 0; i < queues.length; i++) {
    const queue = queues[(start + i) % queues.length] as Queue;
    if (served.has(queue)) previous = queue;
    else if (previous) return previous;
  }
  return plan.last as Queue;
}

function wantsMore(plan: ClaimPlan): boolean {
  return plan.left > 0 && !plan.full && plan.prefetch.length === 0 && !plan.limited?.needsKeys;
}

function startRank({ block }: ClaimPick): number {
  return block.queue.isLimited ? 0 : 1;
}

/** Returns the queues to take from: named ones by turn, and otherwise by id. */
function candidates(tenant: Tenant, plan: ClaimPlan, priority: number): readonly Queue[] {
  const { queues } = plan.command;
  if (queues === null) {
    const all = tenant.claimable[priority] as Queue[];
    // Only settings make a queue limited, and the tenant may have very many queues.
    return tenant.hasSettings ? startable(plan, all) : all;
  }
  const found: Queue[] = [];
  for (const name of queues) {
    const queue = tenant.queues.get(name);
    if (queue && !queue.paused && (queue.open[priority] as number) > 0) found.push(queue);
  }
  if (found.length < 2) return found;
  found.sort((a, b) => turnOf(a, priority) - turnOf(b, priority) || a.id - b.id);
  const distinct = found.filter((queue, i) => queue !== found[i - 1]);
  return startable(plan, distinct);
}

/** Leaves out the limited queues if the worker has no free slot. */
function startable({ slotsLeft }: ClaimPlan, queues: Queue[]): Queue[] {
  return slotsLeft > 0 ? queues : queues.filter((queue) => !queue.isLimited);
}

/** Wraps the walker of a limited queue, whose tasks must not wait in the worker's buffer. */
function intoFreeSlots(walker: QueueWalker): QueueWalker {
  return {
    take(plan, count) {
      if (plan.slotsLeft === 0) return false;
      const before = plan.left;
      const hasMore = walker.take(plan, Math.min(count, plan.slotsLeft));
      plan.slotsLeft -= before - plan.left;
      return hasMore;
    },
  };
}

function walkerOf(state: State, plan: ClaimPlan, queue: Queue, priority: number): QueueWalker {
  if (queue.limiter === null) return new ReadyListWalker(state, state.list(queue, priority));
  const walker = state.limiters.createWalker(plan, queue, priority);
  return plan.slotsLeft < plan.command.count && queue.isLimited ? intoFreeSlots(walker) : walker;
}

/** Returns the first queues in round-robin order, from the index `start`. */
function rotated(queues: readonly Queue[], start: number, max: number): Queue[] {
  const after = queues.slice(start, start + max);
  return after.length < max ? after.concat(queues.slice(0, Math.min(start, max))) : after;
}

function takeRoundRobin(state: State, plan: ClaimPlan, queues: Queue[], priority: number): void {
  let walkers: QueueWalker[] = queues.map((queue) => walkerOf(state, plan, queue, priority));
  while (walkers.length > 0 && plan.left > 0 && !plan.full) {
    const share = Math.max(1, Math.floor(plan.left / walkers.length));
    const remaining: QueueWalker[] = [];
    for (const walker of walkers) {
      if (plan.left === 0 || plan.full) break;
      if (walker.take(plan, Math.min(share, plan.left))) remaining.push(walker);
      if (plan.prefetch.length > 0) return;
    }
    walkers = remaining;
  }
}

/**
 * Fills a claim whose first queues yielded too little, before a lower priority gets its turn. That
 * happens if they share a permit, or if a task costs more than is left.
 */
function takeFromOthers(state: State, plan: ClaimPlan, queues: Queue[], priority: number): void {
  let read = 0;
  for (const queue of queues) {
    if (!wantsMore(plan) || read === otherQueuesMax) return;
    if ((queue.isLimited && plan.slotsLeft === 0) || plan.limited?.hasUsedUp(queue)) continue;
    read++;
    walkerOf(state, plan, queue, priority).take(plan, plan.left);
  }
}

/** Executes a plan. All claimed tasks get the same lease token. */
export function claim(state: State, plan: ClaimPlan, leaseToken: number): ClaimResult {
  const { command } = plan;
  const grants: ClaimedTasks[] = [];
  for (const pick of plan.picks) grants.push(lease(state, plan, pick, leaseToken));
  plan.limited?.commit();
  advanceRoundRobins(state, plan);
  if (plan.suspectQueue)
    return { kind: "claimed", grants, count: 0, suspectQueue: plan.suspectQueue.name };
  return { kind: "claimed", grants, count: command.count - plan.left };
}

function advanceRoundRobins(state: State, { command, rounds }: ClaimPlan): void {
  for (const { priority, queues, last } of rounds) {
    if (command.queues === null) {
      last.tenant.cursors[priority] = last.id;
      state.touchTenant(last.tenant);
      continue;
    }
    let turn = queues.reduce((max, queue) => Math.max(max, turnOf(queue, priority)), 0);
    for (const queue of queues) {
      queue.turns ??= new Array<number>(10).fill(0);
      queue.turns[priority] = ++turn;
      state.touchQueue(queue);
      if (queue === last) break;
    }
  }
}

/** Returns the lease length that the worker requested, else the task's, else the queue's. */
function leaseMsOf({ usesDefaultLease, leaseMs }: ClaimCommand, block: TaskBlock): number {
  const seconds = usesDefaultLease ? effectiveRule(block, "leaseSeconds") : 0;
  if (seconds === 0) return leaseMs;
  return initialLeaseOf(leaseMs, secondsToMs(seconds));
}

function lease(
  state: State,
  { command, hasSuspect }: ClaimPlan,
  pick: ClaimPick,
  leaseToken: number,
): ClaimedTasks {
  const { block, segment, offsets } = pick;
  const leaseMs = leaseMsOf(command, block);
  const leaseUntil = state.counters.timeMs + leaseMs;
  const count = offsets.length;
  const attempts = new Array<number>(count);
  const worker = block.internWorker(command.workerId);
  const transition = new Transition(state, block);
  for (let i = 0; i < count; i++) {
    const offset = offsets[i] as number;
    block.set(col.TOKEN, offset, leaseToken);
    block.set(col.WORKER, offset, worker);
    block.set(col.LEASE, offset, leaseMs);
    block.set(col.MAX_ATTEMPTS, offset, maxAttemptsAt(block, offset));
    transition.move(operations.claim, offset, taskState.leased, leaseUntil);
    attempts[i] = block.get(col.ATTEMPTS, offset);
    if (block.ids !== null) state.ids.hint(block, offset);
  }
  segment.from = (offsets[count - 1] as number) + 1;
  transition.commit();
  const mayBeBuffered = command.freeSlots !== undefined && !block.queue.isLimited;
  if (mayBeBuffered && block.hasPlainPlace(offsets[0] as number)) {
    for (const offset of offsets) block.set(col.SEQ, offset, segment.seq);
    block.prefetchedReadyAt = segment.readyAt;
  }
  state.events.claimedFrom(pick.list);
  return { block, offsets, attempts, leaseToken, leaseUntil, isSuspect: hasSuspect };
}
