/**
 * The executions of handlers whose tasks a worker has given up. They are kept because they may hold
 * something that the process shares, such as the permit of a limiter, which only they can release. If the
 * worker receives such a task again, its execution continues in place.
 *
 * A handler that neither calls a step nor ends may be waiting for such a permit. It is *stalled*. The
 * parked executions then receive the outcomes that other workers have stored for them.
 *
 * Some calls never end, such as those that a handler leaves behind when it throws. They are *stranded*. If
 * a stall lasts, they throw, which is the only way left to make their callers return a permit.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { isMemoryTight } from "../host.ts";
import { warnOnce } from "../logger.ts";
import { realClock, realTimers } from "../steps/execution.ts";
import type { LeasedTask } from "./leased-task.ts";

export interface ParkingDeps {
  /** The number of executions to keep. */
  readonly capacity: number;
  readonly live: ReadonlyMap<string, LeasedTask>;
  /** Called after each check, with the number of stalled handlers. */
  onStalled(count: number): void;
}

export class ParkedExecutions {
  size = 0;
  private readonly deps: ParkingDeps;
  /** By queue and task id, from the oldest. Each task has the link and execution of its last lease. */
  private readonly byQueue = new Map<string, Map<string, LeasedTask>>();
  /** When the handlers that have not called a step were first seen. */
  private readonly seenMs = new WeakMap<LeasedTask, number>();
  /** From the oldest. */
  private stranded: { readonly queue: string; release(): void }[] = [];
  private timer: TimerHandle | null = null;
  private isFollowing = false;
  /** The earliest time of the next `sweep`. */
  private sweepMs = 0;

  constructor(deps: ParkingDeps) {
    this.deps = deps;
  }

  has({ task }: LeasedTask): boolean {
    return this.byQueue.get(task.queue)?.has(task.id) === true;
  }

  hasQueue(queue: string): boolean {
    return this.byQueue.has(queue);
  }

  add(held: LeasedTask): void {
    const { queue, id } = held.task;
    this.take(held);
    const own = this.byQueue.get(queue) ?? new Map<string, LeasedTask>();
    this.byQueue.set(queue, own.set(id, held));
    this.size++;
    const excess = isMemoryTight() ? 2 : this.size - this.deps.capacity;
    for (let i = 0; i < excess; i++) this.evict();
    this.watch();
  }

  /** See `StepLink.strand`. */
  strand(queue: string, release: () => void): void {
    if (this.stranded.push({ queue, release }) > this.deps.capacity) this.stranded.shift();
    this.watch();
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

  clear(): void {
    this.timer?.cancel();
    this.byQueue.clear();
    this.stranded = [];
    this.size = 0;
  }

  /** A queue whose executions have exhausted a limiter parks no more, so the busy queues give way. */
  private evict(): void {
    const [largest] = [...this.byQueue.values()].sort((a, b) => b.size - a.size);
    const [oldest] = largest?.values() ?? [];
    if (oldest) this.take(oldest);
  }

  private watch(): void {
    if (this.timer !== null || this.size + this.stranded.length === 0) return;
    this.timer = realTimers.after(constants.clientHandlerStallCheckMs, () => {
      this.timer = null;
      this.check();
      this.watch();
    });
    this.timer.unref?.();
  }

  private check(): void {
    const nowMs = realClock.monotonicMs();
    const queues = new Set([...this.byQueue.keys(), ...this.stranded.map(({ queue }) => queue)]);
    let stalled = 0;
    let isLasting = false;
    for (const held of this.deps.live.values()) {
      const execution = held.currentExecution();
      if (!held.hasSlot || !queues.has(held.task.queue) || execution?.isElsewhere === false)
        continue;
      if (!this.seenMs.has(held)) this.seenMs.set(held, nowMs);
      const idleMs = nowMs - (execution?.activeMs ?? (this.seenMs.get(held) as number));
      if (idleMs >= constants.clientHandlerStallMs) stalled++;
      if (idleMs < constants.clientHandlerStallWarningMs) continue;
      warnOfStall(held.task);
      isLasting = true;
    }
    if (isLasting) for (const { release } of this.stranded.splice(0)) release();
    if (isLasting && nowMs >= this.sweepMs) void this.sweep();
    if (stalled > 0 && !this.isFollowing) void this.follow();
    this.deps.onStalled(stalled);
  }

  /** Ends the executions whose tasks have finished elsewhere, without steps that they still wait for. */
  private async sweep(): Promise<void> {
    this.sweepMs = Number.POSITIVE_INFINITY;
    for (const held of [...this.byQueue.values()].flatMap((own) => [...own.values()])) {
      const hasEnded = await held.steps?.hasTaskEnded();
      if (hasEnded && this.byQueue.get(held.task.queue)?.get(held.task.id) === held)
        this.take(held)?.currentExecution()?.dispose();
    }
    this.sweepMs = realClock.monotonicMs() + constants.clientHandlerStallWarningMs;
  }

  private async follow(): Promise<void> {
    this.isFollowing = true;
    const all = [...this.byQueue.values()].flatMap((own) => [...own.values()]);
    const follow = async ({ steps }: LeasedTask) => steps?.local?.follow(await steps.peek());
    await Promise.allSettled(all.map(follow));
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
