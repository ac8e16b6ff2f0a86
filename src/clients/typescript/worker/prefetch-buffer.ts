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
  private readonly onReleased: () => void;
  /** Null if the buffer is empty. */
  private tasks: DeliveredTasks | null = null;
  /** The position of the first task that has not been taken. */
  private next = 0;
  /** The number of tasks from `next` on whose start the node has yet to confirm. */
  announced = 0;
  private endsMs = 0;
  private timer: TimerHandle | null = null;
  /** Tasks that were released while there was no stream. */
  private readonly unsent: Claim[] = [];

  /** @param onReleased - called after `release` */
  constructor(
    effects: ClientEffects,
    stream: WorkerTransport,
    policy: PrefetchPolicy,
    onReleased: () => void,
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

  /** Takes the tasks before the confirmed position. Returns null if they have been released. */
  take(to: number): { tasks: DeliveredTasks; from: number } | null {
    const [tasks, from] = [this.unexpired(), this.next];
    if (tasks === null) return null;
    this.announced -= to - from;
    this.next = to;
    if (to === tasks.count) this.clear();
    return { tasks, from };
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
    this.onReleased();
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

  private claims(): Claim[] {
    const { tasks, next } = this;
    if (tasks === null) return [];
    return Array.from({ length: tasks.count - next }, (_, i) => tasks.claim(next + i));
  }

  private clear(): void {
    this.tasks = null;
    this.announced = 0;
    this.timer?.cancel();
    this.timer = null;
  }
}
