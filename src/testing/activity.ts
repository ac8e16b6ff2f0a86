/** Tracks the handlers that are running in the workers of a test server's clients. */
import {
  realClearTimeout,
  realMonotonicMs,
  realSetTimeout,
} from "../clients/typescript/real-time.ts";
import type { RunningHandler } from "../clients/typescript/system.ts";

export class HandlerActivity {
  private readonly running = new Set<RunningHandler>();
  /** The handlers that wait for their time limit, and for which time therefore passes. */
  private readonly blocked = new Set<RunningHandler>();
  private changedMs = 0;
  private waiter: (() => void) | null = null;

  /** @returns the function to call when the handler has ended */
  add(handler: RunningHandler): () => void {
    this.running.add(handler);
    this.notify();
    return () => {
      this.running.delete(handler);
      this.blocked.delete(handler);
      this.notify();
    };
  }

  /** The handlers for which the clock is paused. */
  get active(): readonly RunningHandler[] {
    return [...this.running].filter((handler) => !this.blocked.has(handler));
  }

  /** The real ms since the last `notify`. */
  get quietMs(): number {
    return realMonotonicMs() - this.changedMs;
  }

  /** Lets time pass for the handlers whose time limit ends by `timeMs`. */
  blockUntil(timeMs: number): void {
    for (const handler of this.running) if (handler.deadlineMs <= timeMs) this.blocked.add(handler);
  }

  /** Reports progress. */
  notify(): void {
    this.changedMs = realMonotonicMs();
    this.wake();
  }

  /** Ends `waitForChange`. */
  wake(): void {
    this.waiter?.();
  }

  /** Resolves at the next `notify` or `wake`, or after `limitMs` of real time. */
  async waitForChange(limitMs: number): Promise<void> {
    let timer: NodeJS.Timeout | undefined;
    await new Promise<void>((resolve) => {
      this.waiter = resolve;
      timer = realSetTimeout(resolve, Math.max(limitMs, 1));
    });
    realClearTimeout(timer);
    this.waiter = null;
  }
}
