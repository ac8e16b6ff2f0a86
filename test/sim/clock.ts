/**
 * Virtual time: a heap of events ordered by (virtual µs, sequence), and the clocks and timers of
 * the processes that use it. After each event all microtasks are drained, so the heap alone decides
 * the order.
 */
import { assert } from "../../src/common/base/assert.ts";
import type { Clock, TimerHandle, Timers } from "../../src/common/base/effects.ts";

interface Event {
  readonly atUs: number;
  readonly sequence: number;
  callback: (() => void) | null;
}

/** Maximum number of events in a run. Exceeding it is treated as an infinite loop. */
const eventsMax = 6_000_000;

export class VirtualTime {
  nowUs = 0;
  /** Number of events that have run. */
  events = 0;
  /** Machine that ran the last event; null if none or unknown. */
  ran: MachineClock | null = null;
  private readonly heap: Event[] = [];
  private sequence = 0;

  /** Calls back after `delayUs` virtual µs; 0 is allowed. */
  after(delayUs: number, callback: () => void): TimerHandle {
    assert(delayUs >= 0 && Number.isFinite(delayUs), "delay", delayUs);
    const atUs = this.nowUs + Math.round(delayUs);
    const event: Event = { atUs, sequence: this.sequence++, callback };
    this.push(event);
    return {
      cancel: () => {
        event.callback = null;
      },
    };
  }

  /** Runs events until `isOver` returns true after one of them, or no event is left. */
  async run(isOver: () => boolean): Promise<void> {
    // The caller's own microtasks must finish first.
    await Promise.resolve();
    while (!isOver()) {
      const event = this.pop();
      if (!event) return;
      if (!event.callback) continue;
      assert(event.atUs >= this.nowUs, "time is monotonic", event.atUs, this.nowUs);
      assert(++this.events <= eventsMax, "the run terminates", this.events);
      this.nowUs = event.atUs;
      this.ran = null;
      event.callback();
      await microtasksDrained();
    }
  }

  private push(event: Event): void {
    const { heap } = this;
    let at = heap.length;
    heap.push(event);
    while (at > 0) {
      const parent = (at - 1) >> 1;
      if (isBefore(heap[parent] as Event, event)) break;
      heap[at] = heap[parent] as Event;
      at = parent;
    }
    heap[at] = event;
  }

  private pop(): Event | undefined {
    const { heap } = this;
    const first = heap[0];
    const last = heap.pop();
    if (!last || last === first) return first;
    const size = heap.length;
    let at = 0;
    for (;;) {
      let child = 2 * at + 1;
      if (child >= size) break;
      if (child + 1 < size && isBefore(heap[child + 1] as Event, heap[child] as Event)) child++;
      if (isBefore(last, heap[child] as Event)) break;
      heap[at] = heap[child] as Event;
      at = child;
    }
    heap[at] = last;
    return first;
  }
}

function isBefore(a: Event, b: Event): boolean {
  return a.atUs < b.atUs || (a.atUs === b.atUs && a.sequence < b.sequence);
}

/**
 * Resolves once the microtask queue is empty: a tick scheduled from a microtask runs after all of
 * them.
 */
function microtasksDrained(): Promise<void> {
  return new Promise((resolve) => {
    process.nextTick(resolve);
  });
}

/** The clocks of a machine. They outlive the machine's processes. */
export class MachineClock {
  readonly time: VirtualTime;
  /** Wall clock at virtual time 0, ms; a jump of the clock changes this value. */
  private wallBaseMs: number;
  /** Clock speed relative to virtual time: 1 ± a few ppm. */
  readonly rate: number;
  pausedUntilUs = 0;

  constructor(time: VirtualTime, wallBaseMs: number, rate: number) {
    this.time = time;
    this.wallBaseMs = wallBaseMs;
    this.rate = rate;
  }

  wallMs(): number {
    return Math.floor(this.wallBaseMs + (this.time.nowUs / 1000) * this.rate);
  }

  jump(byMs: number): void {
    this.wallBaseMs += byMs;
  }

  /**
   * Pauses the machine's processes for `ms`. Callbacks that become due meanwhile run when the pause
   * ends.
   */
  pause(ms: number): void {
    this.pausedUntilUs = Math.max(this.pausedUntilUs, this.time.nowUs + ms * 1000);
  }
}

/** The clock and timers of one process. No callback runs after the process has exited. */
export class ProcessTime implements Clock, Timers {
  readonly machine: MachineClock;
  private readonly startUs: number;
  private readonly uncaught: ((error: unknown) => void) | null;
  alive = true;

  /** @param uncaught - receives errors thrown by callbacks, like an `uncaughtException` handler */
  constructor(machine: MachineClock, uncaught: ((error: unknown) => void) | null = null) {
    this.machine = machine;
    this.uncaught = uncaught;
    this.startUs = machine.time.nowUs;
  }

  monotonicMs(): number {
    const { time, rate } = this.machine;
    return ((time.nowUs - this.startUs) / 1000) * rate;
  }

  wallMs(): number {
    return this.machine.wallMs();
  }

  after(delayMs: number, callback: () => void): TimerHandle {
    assert(delayMs >= 0 && delayMs <= 3_600_000, "timer delay", delayMs);
    return this.schedule(Math.ceil((delayMs / this.machine.rate) * 1000), callback);
  }

  soon(callback: () => void): void {
    this.schedule(0, callback);
  }

  /** Calls back after `delayUs` µs or, if the machine is paused then, when the pause ends. */
  schedule(delayUs: number, callback: () => void): TimerHandle {
    let handle = this.machine.time.after(delayUs, () => fire());
    const fire = () => {
      if (!this.alive) return;
      const { pausedUntilUs, time } = this.machine;
      // Round up: a pause may end between two µs, and a delay of 0 would loop forever.
      if (pausedUntilUs > time.nowUs)
        handle = time.after(Math.ceil(pausedUntilUs - time.nowUs), fire);
      else {
        time.ran = this.machine;
        this.call(callback);
      }
    };
    return { cancel: () => handle.cancel() };
  }

  private call(callback: () => void): void {
    if (!this.uncaught) {
      callback();
      return;
    }
    try {
      callback();
    } catch (error) {
      this.uncaught(error);
    }
  }
}
