/** The timer of a handler's time limit. */
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { StepLink } from "../steps/link.ts";

export class TimeLimit {
  readonly seconds: number;
  private readonly effects: StepLink["effects"];
  private readonly onExpiry: () => TimerHandle | null;
  private timer: TimerHandle | null = null;
  /** What was left of the limit at `sinceMs`; null if it is canceled or has expired. */
  private leftMs: number | null = null;
  private sinceMs = 0;
  private pauses = 0;
  private hasExpired = false;

  /** @param onExpiry - returns a timer that `cancel` ends too */
  constructor(seconds: number, effects: StepLink["effects"], onExpiry: () => TimerHandle | null) {
    this.seconds = seconds;
    this.effects = effects;
    this.onExpiry = onExpiry;
    this.restart();
  }

  cancel(): void {
    this.leftMs = null;
    this.timer?.cancel();
  }

  /** Starts the limit again from now. @param seconds - replaces its length this time */
  restart(seconds = this.seconds): void {
    if (this.hasExpired) return;
    this.cancel();
    this.leftMs = 1000 * seconds;
    this.start();
  }

  /** Stops the clock while the worker waits for the server, whose outage is no fault of the handler. */
  pauseFor(request: Promise<unknown>): void {
    if (this.pauses++ === 0 && this.leftMs !== null) {
      this.timer?.cancel();
      this.leftMs -= this.effects.clock.monotonicMs() - this.sinceMs;
    }
    request.then(this.resume, this.resume);
  }

  private readonly resume = (): void => {
    this.pauses--;
    this.start();
  };

  private start(): void {
    if (this.pauses > 0 || this.leftMs === null) return;
    this.sinceMs = this.effects.clock.monotonicMs();
    this.timer = this.effects.timers.after(Math.max(this.leftMs, 0), () => {
      this.leftMs = null;
      this.hasExpired = true;
      this.timer = this.onExpiry();
    });
    // A handler that never ends must not keep the process alive after its worker has stopped.
    this.timer.unref?.();
  }
}
