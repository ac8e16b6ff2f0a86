/**
 * The tasks that a worker has prefetched by itself: the rest of its last response. They are not
 * decoded, renewed or reported in events until they are taken. The node is told before they start,
 * so it knows which ones a crash has not affected (server/edge/grpc/initial-leases.ts).
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { ClientEffects } from "../system.ts";
import type { PrefetchPolicy } from "./prefetch-policy.ts";
import type { Claim, DeliveredTasks, WorkerTransport } from "./transport.ts";

export class PrefetchBuffer {
  private readonly effects: ClientEffects;
  private readonly stream: WorkerTransport;
  private readonly policy: PrefetchPolicy;
  private readonly onExpired: () => void;
  /** Null if the buffer is empty. */
  private tasks: DeliveredTasks | null = null;
  /** The position of the first task that has not been taken. */
  private next = 0;
  private endsMs = 0;
  private timer: TimerHandle | null = null;
  /** Tasks that were released while there was no stream. */
  private readonly unsent: Claim[] = [];

  /** @param onExpired - called after tasks that have waited for too long were released */
  constructor(
    effects: ClientEffects,
    stream: WorkerTransport,
    policy: PrefetchPolicy,
    onExpired: () => void,
  ) {
    this.effects = effects;
    this.stream = stream;
    this.policy = policy;
    this.onExpired = onExpired;
  }

  get isEmpty(): boolean {
    return this.tasks === null;
  }

  /** Fills the empty buffer with the tasks from the position `from` on. */
  fill(tasks: DeliveredTasks, from: number, nowMs: number): void {
    this.tasks = tasks;
    this.next = from;
    this.endsMs = nowMs + constants.clientPrefetchMs;
    this.timer = this.effects.timers.after(constants.clientPrefetchMs, () => this.expire());
  }

  /** Takes up to `count` tasks and announces their start. Returns their range, or null for none. */
  take(count: number): { tasks: DeliveredTasks; from: number; to: number } | null {
    // The timer is late if a handler has blocked the event loop.
    if (this.tasks !== null && this.effects.clock.monotonicMs() >= this.endsMs) this.expire();
    const { tasks, next: from } = this;
    if (tasks === null) return null;
    this.next = Math.min(tasks.count, from + count);
    this.stream.reportStart(this.next);
    if (this.next === tasks.count) this.clear();
    return { tasks, from, to: this.next };
  }

  /** Returns whether the buffer has the task with this claim. */
  has({ id, leaseToken }: Claim): boolean {
    return this.claims().some((claim) => claim.id === id && claim.leaseToken === leaseToken);
  }

  /** Releases all tasks. Without a stream, that is sent by the next call. */
  release(): void {
    this.unsent.push(...this.claims());
    this.clear();
    if (this.stream.isOpen) for (const claim of this.unsent.splice(0)) this.stream.release(claim);
  }

  private expire(): void {
    this.release();
    this.policy.released();
    this.onExpired();
  }

  private claims(): Claim[] {
    const { tasks, next } = this;
    if (tasks === null) return [];
    return Array.from({ length: tasks.count - next }, (_, i) => tasks.claim(next + i));
  }

  private clear(): void {
    this.tasks = null;
    this.timer?.cancel();
    this.timer = null;
  }
}
