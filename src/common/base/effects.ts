/**
 * Interfaces for side effects, available to every layer. The real implementations are in common/platform/
 * and the simulated ones in test/sim/.
 */

export interface Clock {
  /** Milliseconds since an arbitrary origin, possibly fractional. Never decreases or jumps. */
  monotonicMs(): number;
  /** Wall clock time in integer Unix ms. May jump in either direction. */
  wallMs(): number;
}

export interface TimerHandle {
  cancel(): void;
  /** Lets the process exit while the timer is pending. Absent if the timer never keeps it alive. */
  unref?(): void;
}

export interface Timers {
  /** Calls back once, not before `delayMs` (0..3,600,000) have passed. */
  after(delayMs: number, callback: () => void): TimerHandle;
  /** Calls back in this event-loop iteration, after the current callbacks (setImmediate). */
  soon(callback: () => void): void;
}

export interface Random {
  /** Fills the bytes from a cryptographically secure source. */
  fill(bytes: Uint8Array): void;
  /** Uniform in 0 ≤ x < 1. */
  unit(): number;
}

export type LogFields = Readonly<Record<string, string | number | boolean | undefined>>;

export interface Logger {
  debug(text: string, fields?: LogFields): void;
  info(text: string, fields?: LogFields): void;
  warn(text: string, fields?: LogFields): void;
  error(text: string, fields?: LogFields): void;
  child(fields: LogFields): Logger;
}

/** Instruments are created once at startup. The hot path only calls add, set and observe. */
export interface Counter {
  add(value: number): void;
}

export interface Gauge {
  set(value: number): void;
}

export interface Histogram {
  /** @param value - in seconds, unless the metric's name gives another unit */
  observe(value: number): void;
}

export interface Metrics {
  counter(name: string, help: string, labels?: Readonly<Record<string, string>>): Counter;
  gauge(name: string, help: string, labels?: Readonly<Record<string, string>>): Gauge;
  /** Registers a gauge that is collected at each scrape. */
  gaugeFrom(name: string, help: string, collect: () => readonly GaugeSample[]): void;
  /** Registers a counter that is collected at each scrape. */
  counterFrom(name: string, help: string, collect: () => readonly GaugeSample[]): void;
  /** Registers a histogram that is collected at each scrape. */
  histogramFrom(
    name: string,
    help: string,
    buckets: readonly number[],
    collect: () => readonly HistogramSample[],
  ): void;
  histogram(
    name: string,
    help: string,
    buckets: readonly number[],
    labels?: Readonly<Record<string, string>>,
  ): Histogram;
}

export interface GaugeSample {
  readonly value: number;
  readonly labels?: Readonly<Record<string, string>>;
}

export interface HistogramSample {
  /** Counts per bucket, not cumulative. The last one is the +Inf bucket. */
  readonly counts: readonly number[];
  readonly sum: number;
  readonly labels: Readonly<Record<string, string>>;
}

/** All side effects in one object, for passing to constructors. */
export interface Effects {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly logger: Logger;
  readonly metrics: Metrics;
}

/** Returns a function that schedules `work` with `Timers.soon`, unless it is scheduled already. */
export function oncePerIteration(timers: Timers, work: () => void): () => void {
  let isScheduled = false;
  const run = () => {
    isScheduled = false;
    work();
  };
  return () => {
    if (isScheduled) return;
    isScheduled = true;
    timers.soon(run);
  };
}
