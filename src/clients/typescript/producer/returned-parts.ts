/**
 * The tasks that a stream has returned, because their shard has no leader. They wait here for their
 * retry, outside the window. Those that were returned equally often share a timer, and then frames.
 */
import type { TimerHandle } from "../../../common/base/effects.ts";
import { backoffMs } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import type { CallPart, WaitingParts } from "./create-call.ts";
import { keyedGroup } from "./create-input.ts";

interface Retry {
  readonly parts: CallPart[];
  readonly timer: TimerHandle;
}

export class ReturnedParts {
  private readonly effects: ClientEffects;
  private readonly waiting: WaitingParts;
  private readonly wake: () => void;
  /** By the number of refusals. */
  private readonly retries = new Map<number, Retry>();

  /** @param wake - called when parts are queued again */
  constructor(effects: ClientEffects, waiting: WaitingParts, wake: () => void) {
    this.effects = effects;
    this.waiting = waiting;
    this.wake = wake;
  }

  /** Adds the parts of one frame. Those of one key wait together, and keep their order. */
  add(parts: readonly CallPart[]): void {
    const refusalsOfKey = new Map<string, number>();
    const immediate: CallPart[] = [];
    for (const part of parts) {
      const { orderKey } = part.options;
      const refusals = refusalsOfKey.get(orderKey) ?? part.refusals;
      if (orderKey !== "") refusalsOfKey.set(orderKey, refusals);
      this.waiting.count(part);
      // The first retry of a task without an idempotency key is immediate, because it goes to another shard.
      if (refusals === 1 && part.options.group !== keyedGroup) immediate.push(part);
      else {
        this.waiting.stall(orderKeysOf([part]));
        (this.retries.get(refusals) ?? this.schedule(refusals)).parts.push(part);
      }
    }
    this.waiting.resume(immediate, []);
  }

  /** Queues all parts now, and stops the timers. */
  flush(): void {
    for (const refusals of this.retries.keys()) this.resume(refusals);
  }

  private schedule(refusals: number): Retry {
    const { timers, random } = this.effects;
    const timer = timers.after(backoffMs(Math.max(refusals - 2, 0), random), () => {
      this.resume(refusals);
      this.wake();
    });
    const retry = { parts: [], timer };
    this.retries.set(refusals, retry);
    return retry;
  }

  private resume(refusals: number): void {
    const { parts, timer } = this.retries.get(refusals) as Retry;
    this.retries.delete(refusals);
    timer.cancel();
    this.waiting.resume(parts, orderKeysOf(parts));
  }
}

export function orderKeysOf(parts: readonly CallPart[]): string[] {
  return parts.map(({ options }) => options.orderKey).filter((key) => key !== "");
}
