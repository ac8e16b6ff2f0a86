/**
 * The tasks that a worker has prefetched by itself: the rest of its last response. They are not
 * decoded, renewed or reported in events until they are taken. They start only with the node's
 * confirmation, so it can release the others if the worker falls silent (server/edge/grpc/initial-leases.ts).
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
  private readonly onReleased: (tasks: DeliveredTasks, from: number) => void;
  /** Null if the buffer is empty. */
  private tasks: DeliveredTasks | null = null;
  /** The position of the first task that has not been taken. */
  private next = 0;
  /** The number of tasks from `next` on whose start the node has yet to confirm. */
  announced = 0;
  private endsMs = 0;
  private timer: TimerHandle | null = null;

  /** @param onReleased - releases the tasks from the position `from` on */
  constructor(
    effects: ClientEffects,
    stream: WorkerTransport,
    policy: PrefetchPolicy,
    onReleased: (tasks: DeliveredTasks, from: number) => void,
  ) {
    this.effects = effects;
    this.stream = stream;
    this.policy = policy;
    this.onReleased = onReleased;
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

  /** Asks the node to confirm the start of up to `count` further tasks. */
  announce(count: number): void {
    const left = (this.unexpired()?.count ?? 0) - this.next - this.announced;
    if (left <= 0 || count <= 0) return;
    this.announced += Math.min(left, count);
    this.stream.reportStart(this.next + this.announced);
  }

  /**
   * Takes the tasks before the confirmed position. Returns null if they have been released.
   * @param to - 0 if the node has refused the start
   */
  take(to: number): { tasks: DeliveredTasks; from: number } | null {
    const [tasks, from] = [this.unexpired(), this.next];
    if (tasks === null) return null;
    if (to === 0) {
      this.expire();
      return null;
    }
    this.announced -= to - from;
    this.next = to;
    if (to === tasks.count) this.clear();
    return { tasks, from };
  }

  /** Returns whether the buffer has the task with this claim. */
  has({ id, leaseToken }: Claim): boolean {
    for (let i = this.next; this.tasks !== null && i < this.tasks.count; i++) {
      const claim = this.tasks.claim(i);
      if (claim.id === id && claim.leaseToken === leaseToken) return true;
    }
    return false;
  }

  /** Releases all tasks. */
  release(): void {
    const { tasks, next } = this;
    this.clear();
    if (tasks !== null) this.onReleased(tasks, next);
  }

  private unexpired(): DeliveredTasks | null {
    // The timer is late if a handler has blocked the event loop.
    if (this.tasks !== null && this.effects.clock.monotonicMs() >= this.endsMs) this.expire();
    return this.tasks;
  }

  private expire(): void {
    this.release();
    this.policy.released();
  }

  private clear(): void {
    this.tasks = null;
    this.announced = 0;
    this.timer?.cancel();
    this.timer = null;
  }
}
