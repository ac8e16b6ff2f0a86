/**
 * Makes a suspect (engine/queue/suspects.ts) the only task of a worker stream. This is done here because
 * only the stream knows a worker's leases in all shards, and so that it holds for every client.
 *
 * A stream's ordinary claims leave suspects in their queue, and report the one that stopped them.
 *
 *   idle ──► emptying ──► running ──► idle
 *
 * - emptying: the stream waits for its tasks to end, and then claims the suspect. Meanwhile it
 *   checks now and then whether the suspect is still there, since any other worker may take it.
 * - running: the worker has the suspect.
 *
 * In both phases the stream claims nothing else.
 *
 * A worker that reconnects announces its tasks with heartbeats. If one is a suspect, only the worker
 * knows that, and sends no Ready (`TaskBatch.is_suspect`). codeQ's clients do neither.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import type { ClaimRequest, Grant, SuspectLocation } from "../../router/router.ts";
import { StreamLeases } from "./stream-leases.ts";

export interface IsolationDeps extends Pick<Effects, "clock" | "timers"> {
  readonly held: StreamLeases;
  /** Returns whether settles or heartbeats have arrived that are not decoded yet. */
  hasUnread(): boolean;
  /** Called when the stream may be able to claim. */
  resume(): void;
}

type Phase =
  | { readonly kind: "emptying"; readonly location: SuspectLocation; readonly sinceMs: number }
  | { readonly kind: "running"; readonly id: Buffer };

/** The interval between two checks doubles from the first of these to the second, in ms. */
const tickMsMin = 50;
const tickMsMax = 1000;

export class SuspectIsolation {
  private readonly deps: IsolationDeps;
  /**
   * Leases whose handler may be running, although the stream does not hold them: they have ended, or
   * are only announced. They expire in wall clock time.
   */
  private readonly unheld = new StreamLeases();
  private phase: Phase | null = null;
  private timer: TimerHandle | null = null;
  private isCheckDue = false;
  /** Whether the last claim for a suspect found none. The next one then waits for a tick. */
  private hasMissed = false;
  private ignoresLeases = false;
  /** Queue time, in which leases expire, minus monotonic time, in ms. */
  private queueOffsetMs: number;

  constructor(deps: IsolationDeps) {
    this.deps = deps;
    this.queueOffsetMs = deps.clock.wallMs() - deps.clock.monotonicMs();
  }

  get isActive(): boolean {
    return this.phase !== null;
  }

  /** Records that a claim stopped at a suspect. */
  met(location: SuspectLocation): void {
    if (this.phase !== null) return;
    this.enter({ kind: "emptying", location, sinceMs: this.deps.clock.monotonicMs() });
  }

  /** Records that the claim from `nextClaim` found no task, or failed. */
  missed(): void {
    this.hasMissed = true;
    this.stop();
  }

  /**
   * Records that the token lacks the scope for a settle or heartbeat. The stream then holds leases
   * without handlers, and must not wait for them to expire.
   */
  denied(): void {
    this.ignoresLeases = true;
  }

  /** Records the first grant of a claim. */
  granted({ isSuspect, ids, updatedAtMs }: Grant): void {
    this.queueOffsetMs = updatedAtMs - this.deps.clock.monotonicMs();
    this.hasMissed = false;
    if (isSuspect) this.enter({ kind: "running", id: ids });
    else this.stop();
  }

  /**
   * Returns the claim to make now for the Ready that met the suspect, or null. It is addressed to
   * the suspect's shard and queue, because other tasks would make the stream busy again.
   */
  nextClaim(request: ClaimRequest): ClaimRequest | null {
    const { phase } = this;
    if (phase?.kind !== "emptying" || (this.hasMissed && !this.isCheckDue)) return null;
    const { clock, held } = this.deps;
    const isOverdue = clock.monotonicMs() - phase.sinceMs >= constants.suspectWaitMs;
    const isBusy = held.hasLeaseAt(this.queueMs) || this.unheld.hasLeaseAt(clock.wallMs());
    const leavesSuspects = !isOverdue && !this.ignoresLeases && (isBusy || this.deps.hasUnread());
    if (leavesSuspects && !this.isCheckDue) return null;
    this.isCheckDue = false;
    this.hasMissed = false;
    const { shard, queue } = phase.location;
    return { ...request, shard, queues: [queue], waitMs: 0, leavesSuspects };
  }

  /** Ends a held lease, whose handler may still be running. */
  revoke(id: Uint8Array): void {
    const token = this.deps.held.token(id, 0);
    this.deps.held.delete(id, 0);
    this.presumeRunning(id, token);
  }

  /** Records a pending or failed heartbeat. The lease of an earlier stream is held only once renewed. */
  announce(id: Uint8Array, token: number): void {
    const hasRoom = this.unheld.size <= constants.clientHeldTasks;
    if (hasRoom && token !== this.deps.held.token(id, 0)) this.presumeRunning(id, token);
  }

  /** Records that a lease was settled, or is held from now on. Token 0 matches any lease of the task. */
  confirm(id: Uint8Array, token: number): void {
    if (this.unheld.size === 0) return;
    if (token === 0 || token === this.unheld.token(id, 0)) this.unheld.delete(id, 0);
  }

  /** Advances if possible. Call it whenever a lease of the stream has ended. */
  check(): void {
    const { phase, deps } = this;
    if (phase === null) return;
    if (phase.kind === "running") {
      const mayRun =
        deps.held.endMs(phase.id, 0) > this.queueMs ||
        this.unheld.endMs(phase.id, 0) > deps.clock.wallMs();
      if (mayRun && !this.ignoresLeases) return;
      this.stop();
    }
    deps.resume();
  }

  stop(): void {
    this.phase = null;
    this.isCheckDue = false;
    this.timer?.cancel();
    this.timer = null;
  }

  private get queueMs(): number {
    return this.deps.clock.monotonicMs() + this.queueOffsetMs;
  }

  /** Keeps the stream busy until `confirm` or the end of the grace period. */
  private presumeRunning(id: Uint8Array, token: number): void {
    if (token === 0) return;
    const nowMs = this.deps.clock.wallMs();
    this.unheld.set(id, 0, { token, untilMs: nowMs + constants.revocationGraceMs, nowMs });
  }

  private enter(phase: Phase): void {
    this.stop();
    this.phase = phase;
    this.scheduleTick(tickMsMin);
  }

  private scheduleTick(delayMs: number): void {
    this.timer = this.deps.timers.after(delayMs, () => {
      this.scheduleTick(Math.min(2 * delayMs, tickMsMax));
      this.isCheckDue = true;
      this.check();
    });
  }
}
