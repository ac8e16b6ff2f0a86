/**
 * The clock, timers and random number source that the SDK uses. Tests can inject their own through
 * the `effects` option. Fake timers have no effect on them (real-time.ts).
 */
import type { Clock, Random, Timers } from "../../common/base/effects.ts";
import {
  realClearTimeout,
  realMonotonicMs,
  realSetImmediate,
  realSetTimeout,
  realWallMs,
} from "./real-time.ts";

export interface ClientEffects {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  /** Set for the clients of a test server, which then use neither sockets nor gRPC. */
  readonly testServer?: TestServerLink | undefined;
}

/** A handler that a worker has started. */
export interface RunningHandler {
  readonly queue: string;
  readonly taskId: string;
  /** When its time limit ends, in ms since the epoch; Infinity if it has none. */
  readonly deadlineMs: number;
}

/** What a client needs of a test server in the same process (`quorumq-server/testing`). */
export interface TestServerLink {
  /** Serves an HTTP request. Rejects when the signal is aborted. */
  send(request: {
    readonly method: string;
    /** The absolute path, including the query. */
    readonly path: string;
    readonly headers: Readonly<Record<string, string>>;
    readonly body: string | Uint8Array | undefined;
    readonly signal: AbortSignal;
  }): Promise<{
    readonly status: number;
    readonly headers: Record<string, string>;
    readonly text: string;
    /** The body if it is binary, in place of `text`. */
    readonly bytes?: Uint8Array;
  }>;
  /** @returns the function to call when the handler has ended */
  trackHandler(handler: RunningHandler): () => void;
  /**
   * Reports that a caller waits for a task's result, or for a batch.
   * @param abort - called if the wait cannot end, because the clock is paused
   * @returns the function to call when the wait has ended
   */
  trackResultWait(
    id: string,
    abort: (reason: unknown) => void,
    kind?: "task" | "batch",
  ): () => void;
  /**
   * Registers a relay, which the server runs whenever it drains.
   * @param flush - relays all rows, and returns the number of tasks created
   * @returns the function to call when the relay has stopped
   */
  addRelay?(flush: () => Promise<number>): () => void;
  /** Runs the relays, and returns whether they have created a task. */
  flushRelays?(): Promise<boolean>;
}

/**
 * Returns the effects of the clients of each running test server, by URL. The map is global, so that
 * every copy of the SDK finds the servers.
 */
export function testServerEffects(): Map<string, ClientEffects> {
  const holder = globalThis as { [key: symbol]: Map<string, ClientEffects> | undefined };
  const key = Symbol.for("quorumq.testServers");
  holder[key] ??= new Map();
  return holder[key];
}

/** The longest delay of setTimeout, 24.8 days. Time limits and grace periods are far shorter. */
const timeoutMsMax = 2 ** 31 - 1;

/** Creates effects backed by the real clock, timers and random numbers. */
export function createClientEffects(): ClientEffects {
  return {
    clock: { monotonicMs: realMonotonicMs, wallMs: realWallMs },
    timers: {
      after(delayMs, callback) {
        const delay = Math.min(Math.max(Math.ceil(delayMs), 0), timeoutMsMax);
        const timeout = realSetTimeout(callback, delay);
        // In edge runtimes, a timer is a number.
        return { cancel: () => realClearTimeout(timeout), unref: () => timeout.unref?.() };
      },
      soon(callback) {
        realSetImmediate(callback);
      },
    },
    random: {
      fill(bytes) {
        globalThis.crypto.getRandomValues(bytes as Uint8Array<ArrayBuffer>);
      },
      unit: () => Math.random(),
    },
  };
}

/** For what takes real time also under the clock of a test server: a handler's work, and the network. */
export const { timers: realTimers, clock: realClock } = createClientEffects();
