/**
 * Maintains one outbound connection to a peer, redialing with exponential backoff.
 *
 *   idle ── dial ──► dialing ─── welcome ──► open
 *    ▲ stop            │  ▲                   │
 *    │        failed   ▼  │ timer             │
 *    └───────────── waiting ◄──── closed ─────┘
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type {
  CloseCause,
  HandshakeResult,
  PeerConnection,
  PeerConnectionEvents,
} from "./connection.ts";

export interface DialerDeps extends Pick<Effects, "timers" | "random"> {
  /** Monotonic ms. */
  nowMs(): number;
  connect(events: PeerConnectionEvents): PeerConnection;
  opened(connection: PeerConnection, opened: HandshakeResult): void;
  /** The connection or the attempt failed. It is redialed unless this callback calls `stop`. */
  closed(wasOpen: boolean, cause: CloseCause): void;
}

export type DialState =
  | { readonly kind: "idle" }
  | { readonly kind: "waiting"; readonly timer: TimerHandle }
  | { readonly kind: "dialing"; readonly connection: PeerConnection }
  | { readonly kind: "open"; readonly connection: PeerConnection; readonly sinceMs: number };

export class Dialer {
  private state: DialState = { kind: "idle" };
  private readonly deps: DialerDeps;
  /** Consecutive failures; each one doubles the backoff. */
  private failures = 0;

  constructor(deps: DialerDeps) {
    this.deps = deps;
  }

  /** The connection, once frames can be sent on it. */
  get open(): PeerConnection | null {
    return this.state.kind === "open" ? this.state.connection : null;
  }

  /** Dials if idle. */
  start(): void {
    if (this.state.kind === "idle") this.dial();
  }

  /** Skips the remaining backoff, because the peer is known to be up. */
  dialNow(): void {
    if (this.state.kind !== "waiting") return;
    this.failures = 0;
    this.setState({ kind: "idle" });
    this.dial();
  }

  /** Closes the connection or cancels the attempt. */
  stop(): void {
    this.setState({ kind: "idle" });
  }

  /** Closes the connection and redials after the backoff, unless already waiting. */
  restart(): void {
    if (this.state.kind === "waiting") return;
    this.stop();
    this.backOff();
  }

  private setState(next: DialState): void {
    const previous = this.state;
    this.state = next;
    if (previous.kind === "waiting") previous.timer.cancel();
    if (previous.kind === "dialing" || previous.kind === "open") {
      const isKept = next.kind === "open" && next.connection === previous.connection;
      if (!isKept) previous.connection.close();
      if (previous.kind === "open") this.resetBackoffIfStable(previous.sinceMs);
    }
  }

  /** A short-lived connection counts as a failure, or two nodes could reconnect in a tight loop. */
  private resetBackoffIfStable(sinceMs: number): void {
    const lifetimeMs = this.deps.nowMs() - sinceMs;
    if (lifetimeMs >= constants.redialSteadyMs) this.failures = 0;
  }

  private dial(): void {
    const connection = this.deps.connect({
      opened: (own, opened) => {
        this.setState({ kind: "open", connection: own, sinceMs: this.deps.nowMs() });
        this.deps.opened(own, opened);
      },
      // Only pongs arrive on an outbound connection.
      frame: () => undefined,
      closed: (_own, cause) => this.failed(cause),
    });
    this.setState({ kind: "dialing", connection });
  }

  private failed(cause: CloseCause): void {
    const wasOpen = this.state.kind === "open";
    this.setState({ kind: "idle" });
    this.backOff();
    this.deps.closed(wasOpen, cause);
  }

  private backOff(): void {
    const backoffMs = Math.min(constants.redialMsMax, constants.redialMs * 2 ** this.failures);
    if (backoffMs < constants.redialMsMax) this.failures++;
    // Half of the delay is jitter, so that two disconnected nodes do not redial simultaneously.
    const delayMs = backoffMs * (0.5 + this.deps.random.unit() / 2);
    const timer = this.deps.timers.after(delayMs, () => {
      this.setState({ kind: "idle" });
      this.dial();
    });
    this.setState({ kind: "waiting", timer });
  }
}
