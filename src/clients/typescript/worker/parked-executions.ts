/**
 * The executions of handlers whose tasks a worker has given up. They are kept because they may hold
 * something that the process shares, such as the permit of a limiter, which only they can release. If the
 * worker receives such a task again, its execution continues in place.
 *
 * A handler that neither calls a step nor ends may be waiting for such a permit. It is *stalled*. The
 * parked executions then receive the outcomes that other workers have stored for them.
 *
 * Some calls never end, such as those that a handler leaves behind when it throws, and those of an
 * execution that is no longer kept. They are *stranded*. If a stall lasts, they throw, which is the only way
 * left to make their callers return a permit.
 *
 * A parked execution that asks for a lease may never get one, because a stalled handler holds it: on another
 * worker, whose parked execution waits for a task that is stalled here, or through a limit of the queue. Such
 * an execution is *starved*. It is ended, and its task goes on by a replay.
 *
 * A limiter can be shared by any queues and workers of the process. In a queue without parked executions,
 * only a stall that lasts counts, because most such handlers are simply working.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { isMemoryTight } from "../host.ts";
import { warnOnce } from "../logger.ts";
import { realClock, realTimers } from "../system.ts";
import type { LeasedTask } from "./leased-task.ts";

export interface ParkingDeps {
  /** The number of executions to keep. */
  readonly capacity: number;
  readonly live: ReadonlyMap<string, LeasedTask>;
  /** The link to a test server, whose workers stand for a process of their own. */
  readonly host: object | undefined;
  /** Resolves to whether a task has stored steps. */
  hasSteps(taskId: string): Promise<boolean>;
  /** Called after each check, with the number of stalled handlers. */
  onStalled(count: number): void;
}

/** What the workers of a process share. */
class Process {
  readonly workers = new Set<ParkedExecutions>();
  /** Releases the stranded calls, from the oldest. */
  readonly stranded: (() => void)[] = [];
  /** Whether one has been discarded, so that only a warning is left. */
  hasDiscarded = false;

  get mayHoldPermits(): boolean {
    if (this.hasDiscarded || this.stranded.length > 0) return true;
    return [...this.workers].some(({ size }) => size > 0);
  }
}

const processes = new WeakMap<object, Process>();

export class ParkedExecutions {
  size = 0;
  private readonly deps: ParkingDeps;
  /** By queue and task id, from the oldest. Each task has the link and execution of its last lease. */
  private readonly byQueue = new Map<string, Map<string, LeasedTask>>();
  /** When the handlers that have not called a step were first seen. */
  private readonly seenMs = new WeakMap<LeasedTask, number>();
  /** The `activeMs` of the executions that asked for a lease at the last sweep. */
  private readonly askedMs = new WeakMap<LeasedTask, number>();
  private readonly shared: Process;
  /** The queues that had a stalled handler at the last check. */
  private readonly stalledQueues = new Set<string>();
  private timer: TimerHandle | null = null;
  private isFollowing = false;
  /** The earliest time of the next `sweep`. */
  private sweepMs = 0;

  constructor(deps: ParkingDeps) {
    this.deps = deps;
    const host = deps.host ?? globalThis;
    this.shared = processes.get(host) ?? new Process();
    processes.set(host, this.shared);
  }

  start(): void {
    this.shared.workers.add(this);
    if (this.shared.mayHoldPermits) this.watch();
  }

  stop(): void {
    this.shared.workers.delete(this);
    this.timer?.cancel();
    for (const held of this.all()) this.evict(held);
  }

  has({ task }: LeasedTask): boolean {
    return this.byQueue.get(task.queue)?.has(task.id) === true;
  }

  /** Returns whether a new handler in a queue is likely to wait for what the stalled ones do. */
  mayStall(queue: string): boolean {
    return this.byQueue.has(queue) || this.stalledQueues.has(queue);
  }

  add(held: LeasedTask): void {
    const { queue, id } = held.task;
    this.take(held);
    const own = this.byQueue.get(queue) ?? new Map<string, LeasedTask>();
    this.byQueue.set(queue, own.set(id, held));
    this.size++;
    const isTight = isMemoryTight();
    const excess = isTight ? 2 : this.size - this.deps.capacity;
    for (let i = 0; i < excess; i++) this.evict(this.leastNeeded());
    if (isTight) this.discard(0);
    for (const worker of this.shared.workers) worker.watch();
  }

  /** See `StepLink.strand`. */
  strand(release: () => void): void {
    this.shared.stranded.push(release);
    this.discard(Math.max(this.deps.capacity, constants.clientParkedMin));
    for (const worker of this.shared.workers) worker.watch();
  }

  /** Removes and returns the earlier lease of a task. */
  take({ task }: LeasedTask): LeasedTask | undefined {
    const own = this.byQueue.get(task.queue);
    const parked = own?.get(task.id);
    if (!own?.delete(task.id)) return undefined;
    this.size--;
    if (own.size === 0) this.byQueue.delete(task.queue);
    return parked;
  }

  private all(): LeasedTask[] {
    return [...this.byQueue.values()].flatMap((own) => [...own.values()]);
  }

  /** A queue whose executions have exhausted a limiter parks no more, so the busy queues give way. */
  private leastNeeded(): LeasedTask | undefined {
    const [largest] = [...this.byQueue.values()].sort((a, b) => b.size - a.size);
    const [oldest] = largest?.values() ?? [];
    return oldest;
  }

  /** Until it is released, the execution can still end its suspension. */
  private evict(held: LeasedTask | undefined): void {
    const execution = held && this.take(held)?.currentExecution();
    if (execution) this.strand(() => execution.dispose());
  }

  private discard(kept: number): void {
    const { shared } = this;
    if (shared.stranded.length <= kept) return;
    shared.stranded.splice(0, shared.stranded.length - kept);
    shared.hasDiscarded = true;
  }

  private watch(): void {
    if (this.timer !== null) return;
    this.timer = realTimers.after(constants.clientHandlerStallCheckMs, () => {
      this.timer = null;
      this.check();
      if (this.shared.mayHoldPermits) this.watch();
      else this.deps.onStalled(0);
    });
    this.timer.unref?.();
  }

  private check(): void {
    const nowMs = realClock.monotonicMs();
    const { workers, stranded } = this.shared;
    const count = { beside: 0, elsewhere: 0 };
    const lasting: LeasedTask[] = [];
    let expectsCall = false;
    this.stalledQueues.clear();
    for (const held of this.deps.live.values()) {
      const execution = held.currentExecution();
      expectsCall ||= execution?.expectsCall === true && this.byQueue.has(held.task.queue);
      const isElsewhere = execution?.isElsewhere !== false;
      if (!held.hasSlot || !(isElsewhere || execution?.expectsCall)) continue;
      if (!this.seenMs.has(held)) this.seenMs.set(held, nowMs);
      const idleMs = nowMs - (execution?.activeMs ?? (this.seenMs.get(held) as number));
      const isBeside = this.byQueue.has(held.task.queue);
      if (isElsewhere && isBeside && idleMs >= constants.clientHandlerStallMs) count.beside++;
      if (idleMs < constants.clientHandlerStallWarningMs) continue;
      if (!isBeside) count.elsewhere++;
      this.stalledQueues.add(held.task.queue);
      warnOfStall(held.task);
      lasting.push(held);
    }
    const isLasting = lasting.length > 0;
    // The calls of an evicted execution are stranded by its release.
    while (isLasting && stranded.length > 0) for (const release of stranded.splice(0)) release();
    if (isLasting) for (const worker of workers) void worker.sweep(() => this.mayStarve(lasting));
    if (count.beside > 0 || expectsCall) void this.follow();
    const needsSlot = () => this.all().some((held) => held.currentExecution()?.needsLease);
    this.deps.onStalled(count.beside + (count.elsewhere > 0 && needsSlot() ? count.elsewhere : 0));
  }

  /** Resolves to whether a stalled handler may hold a lease, or a limit's permit, that an execution needs. */
  private async mayStarve(stalled: readonly LeasedTask[]): Promise<boolean> {
    if (stalled.some(({ task }) => this.byQueue.has(task.queue))) return true;
    const answers = await Promise.allSettled(
      stalled.map(({ task }) => this.deps.hasSteps(task.id)),
    );
    return answers.some((answer) => answer.status === "fulfilled" && answer.value);
  }

  /** Returns whether an execution has done nothing but ask for a lease since the last sweep. */
  private keepsAsking(held: LeasedTask): boolean {
    const execution = held.currentExecution();
    if (!execution?.needsLease) return false;
    const isUnchanged = this.askedMs.get(held) === execution.activeMs;
    this.askedMs.set(held, execution.activeMs);
    return isUnchanged;
  }

  /** Ends the starved executions, and those whose tasks have finished without steps that they still wait for. */
  private async sweep(mayStarve: () => Promise<boolean>): Promise<void> {
    if (realClock.monotonicMs() < this.sweepMs) return;
    this.sweepMs = Number.POSITIVE_INFINITY;
    await this.follow();
    const asking = this.all().filter((held) => this.keepsAsking(held));
    const starved = new Set(asking.length > 0 && (await mayStarve()) ? asking : []);
    for (const held of this.all()) {
      const isOver = starved.has(held) || (await held.steps?.hasTaskEnded());
      if (isOver && this.byQueue.get(held.task.queue)?.get(held.task.id) === held)
        this.take(held)?.currentExecution()?.dispose();
    }
    this.sweepMs = realClock.monotonicMs() + constants.clientHandlerStallWarningMs;
  }

  private async follow(): Promise<void> {
    if (this.isFollowing) return;
    this.isFollowing = true;
    const follow = async ({ steps }: LeasedTask) => steps?.local?.follow(await steps.peek());
    await Promise.allSettled(this.all().map(follow));
    this.isFollowing = false;
  }
}

export function warnOfStall(task: { readonly id: string; readonly queue: string }): void {
  const subject = `the handler of the task ${task.id} in ${task.queue}`;
  const seconds = constants.clientHandlerStallWarningMs / 1000;
  const advice =
    "If it waits for a limiter or lock that handlers share, a suspended task may be holding it: use that " +
    "inside step.run, or use a limit of the queue. If it is working, move the work into step.run";
  warnOnce(
    `stall ${task.queue}`,
    `step: ${subject} has not called a step for ${seconds} s. ${advice}`,
  );
}
