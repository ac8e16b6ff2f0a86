/** Repeats an asynchronous step of connecting until it succeeds, and reports the outage meanwhile. */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { asQuorumQError } from "../error-text.ts";
import type { ClientErrorCode, QuorumQError } from "../errors.ts";
import { Outage } from "../grpc/outage.ts";
import { backoffMs } from "../retry.ts";
import type { TransportEvents, WorkerConnection } from "./transport.ts";

/** Errors that a retry would not fix. */
const fatalCodes: ReadonlySet<ClientErrorCode> = new Set<ClientErrorCode>([
  "unauthenticated",
  "permission_denied",
  "invalid_argument",
  "method_not_allowed",
]);

type Deps = Pick<WorkerConnection, "effects" | "logger">;

export class Connector {
  private readonly deps: Deps;
  private readonly events: TransportEvents;
  private readonly outage: Outage;
  /** Consecutive failures without progress in between. */
  private failures = 0;
  private failedMs = 0;
  private backoffMsMax: number = constants.clientBackoffMsMax;
  private backoff: { readonly timer: TimerHandle; readonly end: () => void } | null = null;
  /** Set from `run` until its step has succeeded or failed. */
  private attempt: AbortController | null = null;
  private isClosed = false;

  constructor(deps: Deps, events: TransportEvents) {
    this.deps = deps;
    this.events = events;
    const report = (error: QuorumQError) => events.outage?.(error);
    this.outage = new Outage({ effects: deps.effects, probe: async () => null, report });
  }

  /** Runs the step, after a backoff if there were failures. Does nothing while one is running. */
  run<Value>(step: (signal: AbortSignal) => Promise<Value>, done: (value: Value) => void): void {
    if (this.attempt !== null || this.isClosed) return;
    const attempt = new AbortController();
    this.attempt = attempt;
    this.outage.begin();
    const succeed = (value: Value) => {
      if (this.isClosed) return;
      this.attempt = null;
      if (this.failures === 0) this.outage.end();
      else this.outage.opened();
      done(value);
    };
    const fail = (cause: unknown) => {
      if (this.isClosed) return;
      this.attempt = null;
      if (this.failed(asQuorumQError(cause))) this.run(step, done);
    };
    this.afterBackoff(() => void step(attempt.signal).then(succeed, fail));
  }

  private afterBackoff(start: () => void): void {
    if (this.failures === 0) {
      start();
      return;
    }
    const { timers, random } = this.deps.effects;
    const end = () => {
      this.backoff?.timer.cancel();
      this.backoff = null;
      start();
    };
    const delayMs = Math.min(backoffMs(this.failures - 1, random), this.backoffMsMax);
    this.backoff = { timer: timers.after(delayMs, end), end };
  }

  /** Reports a failure, and returns whether connecting again may help. */
  failed(error: QuorumQError): boolean {
    const { effects, logger } = this.deps;
    if (fatalCodes.has(error.code)) {
      this.outage.end();
      logger.error({ code: error.code }, `cannot start: ${error.message}`);
      this.events.refused(error);
      return false;
    }
    const nowMs = effects.clock.monotonicMs();
    if (nowMs - this.failedMs >= constants.clientOutageReportMsMax) this.failures = 0;
    this.failures++;
    this.failedMs = nowMs;
    this.outage.failed("", error.message);
    logger.warn({}, `connection lost: ${error.message}`);
    this.events.lost(error);
    return true;
  }

  /** Records that the connection has made progress, which resets the backoff. */
  markHealthy(): void {
    this.failures = 0;
    this.outage.end();
  }

  /** Ends the current backoff and shortens all later ones. */
  beginShutdown(): void {
    this.backoffMsMax = constants.clientStopBackoffMsMax;
    this.backoff?.end();
  }

  close(): void {
    this.isClosed = true;
    this.backoff?.timer.cancel();
    this.backoff = null;
    this.attempt?.abort();
    this.outage.end();
  }
}
