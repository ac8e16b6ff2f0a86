/**
 * Decides how long the requests of one BullMQ object wait for the server, whatever carries them. They
 * wait out an outage, as Redis commands do, unless BullMQ wants to stop or the object fails fast.
 */
import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle } from "../../common/base/effects.ts";
import { QuorumQError } from "../typescript/errors.ts";
import type { RequestObserver } from "../typescript/http/request.ts";
import { isPermanent } from "../typescript/retry.ts";
import type { ClientEffects } from "../typescript/system.ts";
import { connectionClosed } from "./errors.ts";
import { type FailFast, outcomeUnknown } from "./fail-fast.ts";

/**
 * Sends a request and repeats it, until it rejects with `timeout` or the signal is aborted. It
 * reports each failed attempt to the observer.
 */
export type Send<Response> = (signal: AbortSignal, observer: RequestObserver) => Promise<Response>;

/** What `Outages` needs of a connection. */
export interface OutageLink {
  readonly effects: ClientEffects;
  countEndpoints(): number;
  /** A request without an effect that succeeds only if the queue's shard is available. */
  readonly probe: Send<unknown>;
  /** Receives the errors that no call fails with. */
  report(error: unknown): void;
}

interface WaitingRequest {
  readonly abort: AbortController;
  readonly sinceMs: number;
  failures: number;
  timer?: TimerHandle | undefined;
}

interface Outage {
  readonly sinceMs: number;
  reportMs: number;
  /** Whether some node responds, so that an election may soon end the outage. */
  isReachable?: boolean;
  /** Set once requests are no longer sent: the error after which they were given up. */
  offlineCause?: QuorumQError;
}

export class Outages {
  /** The number of requests that have succeeded. */
  responses = 0;
  private readonly link: OutageLink;
  private readonly failFast: FailFast | undefined;
  /** The oldest request is the first. */
  private readonly waiting = new Set<WaitingRequest>();
  private state: "open" | "stopping" | "closing" | "closed" = "open";
  /** Null while requests succeed. */
  private outage: Outage | null = null;
  private probeTimer: TimerHandle | undefined;
  /** The errors of the requests that were given up and had no effect. */
  private readonly refusals = new WeakSet<object>();

  /** @param failFast - undefined for an object that always waits */
  constructor(link: OutageLink, failFast?: FailFast) {
    this.link = link;
    this.failFast = failFast;
  }

  /**
   * @throws BullMQ's error for a closed connection; if the object fails fast, ioredis' error for a
   *   request that had no effect, and otherwise QuorumQError unknown_outcome
   */
  send<Response>(send: Send<Response>, signal?: AbortSignal): Promise<Response> {
    const cause = this.state === "closed" ? undefined : this.outage?.offlineCause;
    return cause ? Promise.reject(this.refusalOf(cause)) : this.repeat(send, signal);
  }

  /** Returns whether this is the error of a request that was given up and had no effect. */
  isRefusal(error: unknown): error is Error {
    return this.refusals.has(error as object);
  }

  /**
   * Rejects once the call has lasted for `commandTimeout`, and some request has had no response for as
   * long. A call of many requests thus continues while the server responds.
   */
  withTimeout<Value>(call: Promise<Value>): Promise<Value> {
    const timeoutMs = this.failFast?.timeoutMs;
    if (timeoutMs === undefined) return call;
    const { clock, timers } = this.link.effects;
    return new Promise((resolve, reject) => {
      const check = () => {
        const [oldest] = this.waiting;
        const waitedMs = oldest && this.failsFast ? clock.monotonicMs() - oldest.sinceMs : 0;
        if (waitedMs > timeoutMs) reject(outcomeUnknown("Command timed out"));
        else timer = timers.after(timeoutMs - waitedMs, check);
      };
      let timer = timers.after(timeoutMs, check);
      void call.then(resolve, reject).finally(() => timer.cancel());
    });
  }

  /**
   * While stopping, a request is abandoned once it or the outage has lasted for a few seconds. While
   * closing, all later ones are abandoned with it.
   */
  setState(state: "open" | "stopping" | "closing"): void {
    if (this.state === "closing" || this.state === "closed") return;
    this.state = state;
    for (const waiting of this.waiting) {
      waiting.timer?.cancel();
      if (state !== "open") this.limit(waiting);
    }
  }

  close(): void {
    this.state = "closed";
    this.probeTimer?.cancel();
    for (const { abort } of this.waiting) abort.abort(connectionClosed());
  }

  /** As with Redis, calls wait for the first connection. */
  private get failsFast(): boolean {
    return this.failFast !== undefined && (this.responses > 0 || this.failFast.appliesAtStart);
  }

  private async repeat<Response>(send: Send<Response>, signal?: AbortSignal): Promise<Response> {
    if (this.state === "closed") throw connectionClosed();
    signal?.throwIfAborted();
    const sinceMs = this.link.effects.clock.monotonicMs();
    const waiting: WaitingRequest = { abort: new AbortController(), sinceMs, failures: 0 };
    const forward = () => waiting.abort.abort(signal?.reason);
    const observer: RequestObserver = {
      onAttempt: () => undefined,
      onFailure: (error, isInDoubt) => this.onFailure(waiting, error, isInDoubt),
    };
    signal?.addEventListener("abort", forward);
    this.waiting.add(waiting);
    if (this.state !== "open") this.limit(waiting);
    try {
      for (;;) {
        try {
          const response = await send(waiting.abort.signal, observer);
          this.outage = null;
          this.responses++;
          return response;
        } catch (error) {
          waiting.abort.signal.throwIfAborted();
          const code = error instanceof QuorumQError ? error.code : "";
          if (code === "unknown_outcome") throw connectionClosed(error);
          // After a timeout, the request is known to have had no effect.
          if (code !== "timeout") throw error;
        }
      }
    } finally {
      this.waiting.delete(waiting);
      waiting.timer?.cancel();
      signal?.removeEventListener("abort", forward);
    }
  }

  private limit(waiting: WaitingRequest): void {
    const { clock, timers } = this.link.effects;
    const nowMs = clock.monotonicMs();
    const leftMs = (this.outage?.sinceMs ?? nowMs) + constants.bullmqStopMs - nowMs;
    waiting.timer = timers.after(Math.max(leftMs, constants.clientProbeMs), () => {
      this.outage ??= { sinceMs: nowMs, reportMs: Number.POSITIVE_INFINITY };
      if (this.state === "closing") this.close();
      else waiting.abort.abort(connectionClosed());
    });
  }

  private onFailure(waiting: WaitingRequest, error: QuorumQError, isInDoubt: boolean): void {
    if (isPermanent(error)) {
      this.outage = null;
      return;
    }
    const nowMs = this.link.effects.clock.monotonicMs();
    this.outage ??= { sinceMs: nowMs, reportMs: nowMs + constants.clientOutageReportMs };
    const { outage } = this;
    const lastedMs = nowMs - outage.sinceMs;
    outage.isReachable ||= error.code !== "draining" && error.code !== "unknown_outcome";
    // One node that is down, or one connection that has broken, is not an outage.
    if (++waiting.failures > this.link.countEndpoints() && this.givesUp(outage, lastedMs)) {
      if (!outage.offlineCause) this.probeLater();
      outage.offlineCause = error;
      waiting.abort.abort(isInDoubt ? outcomeUnknown(error.message, error) : this.refusalOf(error));
    }
    if (nowMs < outage.reportMs || this.state !== "open") return;
    outage.reportMs = nowMs + Math.min(lastedMs, constants.clientOutageReportMsMax);
    this.link.report(error);
  }

  private givesUp(outage: Outage, lastedMs: number): boolean {
    if (outage.offlineCause) return true;
    if (outage.isReachable && lastedMs < constants.bullmqElectionMs) return false;
    return this.failsFast && this.failFast?.givesUpAfter(lastedMs) === true;
  }

  private refusalOf(cause: QuorumQError): Error {
    const error = this.failFast?.errorOf(cause) ?? cause;
    this.refusals.add(error);
    return error;
  }

  /** While no requests are sent, only a probe can find that the outage has ended. */
  private probeLater(): void {
    this.probeTimer?.cancel();
    if (this.state === "closed") return;
    this.probeTimer = this.link.effects.timers.after(constants.bullmqOfflineProbeMs, () => {
      this.repeat(this.link.probe).catch(() => this.outage?.offlineCause && this.probeLater());
    });
  }
}
