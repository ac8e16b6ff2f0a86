/**
 * The backstop behind the node's budget. When the live heap or the resident memory nears its limit,
 * the admission step rejects new work, while claims, settles and purges continue and free memory.
 *
 *   normal ──above the high mark, also after a collection──► pressure ──below the low mark──► normal
 *
 * Below the critical mark, small tenants are exempt (server/router/admission.ts).
 *
 * A follower cannot reject what its leader logs. A member whose heap is nearly full therefore asks
 * the other members to reject new work too, for as long as it repeats the request.
 */

import { decodeJson } from "../../common/base/codec.ts";
import type { MachineLimits } from "../../common/base/constants/budget.ts";
import { MiB } from "../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import type { MemoryProbe } from "../../common/platform/memory.ts";
import type { PeerRequest } from "../router/remote/rpc-client.ts";

const sampleMs = 200;
/**
 * Fractions of the limits. V8 needs a fifth of the heap to collect efficiently. Connections, waits and
 * responses, which are not rejected under pressure, can take another fifth.
 */
const marks = {
  critical: { heap: 0.85, resident: 0.95 },
  high: { heap: 0.55, resident: 0.9 },
  low: { heap: 0.48, resident: 0.85 },
} as const;
/** About what an idle node needs. The heap's high and low marks are fractions of the remainder. */
const idleHeapBytes = 32 * MiB;
/**
 * The pause after a forced collection: this many times its duration, doubled for each further one
 * that does not end the pressure, and at most `collectPauseMsMax`.
 */
const collectPauseFactor = 10;
const collectPauseMsMin = 1_000;
const collectPauseMsMax = 20_000;
/**
 * Above the low mark, resident memory that grows by this fraction of its limit cancels the doubling.
 * V8 does not know the limit, and lets tens of megabytes of dead buffers accumulate.
 */
const collectGrowth = 0.02;
/** The interval between a member's reports of its pressure, and how long each one applies. */
const reportMs = 1_000;
const reportValidMs = 3_000;

/** The request `rpcKinds.memory`. */
export interface MemoryReport {
  readonly text: string;
  readonly isCritical: boolean;
}

export interface MemoryMonitorDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  readonly nodeId: string;
  readonly limits: Pick<MachineLimits, "heapBytes" | "memoryBytes">;
  readonly probe: MemoryProbe;
  /** @param reason - why new work is rejected, or null if it is accepted again */
  readonly setPressure: (reason: string | null, isCritical: boolean) => void;
  /** Sends a report to the nodes that replicate the same shards. */
  readonly report: (report: MemoryReport) => void;
}

interface Pressure extends MemoryReport {
  readonly isOfHeap: boolean;
}

export class MemoryMonitor {
  private readonly deps: MemoryMonitorDeps;
  private timer: TimerHandle;
  private own: Pressure | null = null;
  private reported = { text: "", isCritical: false, untilMs: Number.NEGATIVE_INFINITY };
  private reason: string | null = null;
  private isCritical = false;
  private nextCollectMs = Number.NEGATIVE_INFINITY;
  private collectPauseMs = 0;
  /** The end of the pause without doubling, and the resident bytes that justify a collection then. */
  private early = { fromMs: 0, residentBytes: Number.POSITIVE_INFINITY };
  private nextReportMs = Number.NEGATIVE_INFINITY;

  constructor(deps: MemoryMonitorDeps) {
    this.deps = deps;
    this.timer = deps.timers.after(sampleMs, () => this.sample());
  }

  /** The warning while this node is short of memory. */
  get warnings(): readonly HealthWarning[] {
    if (this.own === null) return [];
    const advice = "work off or purge tasks, delete unused objects, or give the node more memory";
    const text = `${this.own.text}, so new work is rejected: ${advice}`;
    return [{ kind: "low_memory", about: this.deps.nodeId, text }];
  }

  /** Receives another member's report. */
  handleRequest(request: PeerRequest): void {
    const { text, isCritical } = decodeJson<MemoryReport>(request.body);
    this.reported = { text, isCritical, untilMs: this.deps.clock.monotonicMs() + reportValidMs };
    this.update();
    request.reply([Buffer.from("null")]);
  }

  stop(): void {
    this.timer.cancel();
    this.deps.probe.close();
  }

  private sample(): void {
    const { clock, timers, report } = this.deps;
    this.timer = timers.after(sampleMs, () => this.sample());
    let found = this.measure();
    if (found === null) this.collectPauseMs = 0;
    else if (this.isCollectionDue()) {
      this.collect();
      found = this.measure();
      // Other threads return the freed pages to the kernel, so the next sample decides.
      if (this.own === null && found?.isOfHeap === false) found = null;
    }
    // The text keeps the numbers of its start, so that it is logged once.
    const { own } = this;
    this.own = found && own?.isOfHeap === found.isOfHeap ? { ...found, text: own.text } : found;
    if (this.own?.isOfHeap && clock.monotonicMs() >= this.nextReportMs) {
      this.nextReportMs = clock.monotonicMs() + reportMs;
      report({ text: this.own.text, isCritical: this.own.isCritical });
    }
    this.update();
  }

  private measure(): Pressure | null {
    const { nodeId, limits, probe } = this.deps;
    const { liveHeapBytes, residentBytes } = probe.read();
    const describe = (what: string, used: number, limit: number) =>
      `node ${nodeId} is low on memory (${what}: ${Math.round(used / MiB)} of ${Math.round(limit / MiB)} MiB)`;
    const isCritical =
      liveHeapBytes >= limits.heapBytes * marks.critical.heap ||
      residentBytes >= limits.memoryBytes * marks.critical.resident;
    const { heap } = marks[this.own?.isOfHeap ? "low" : "high"];
    if (liveHeapBytes >= idleHeapBytes + (limits.heapBytes - idleHeapBytes) * heap) {
      return {
        isOfHeap: true,
        isCritical,
        text: describe("heap", liveHeapBytes, limits.heapBytes),
      };
    }
    if (residentBytes < limits.memoryBytes * marks[this.own ? "low" : "high"].resident) return null;
    return {
      isOfHeap: false,
      isCritical,
      text: describe("resident", residentBytes, limits.memoryBytes),
    };
  }

  private isCollectionDue(): boolean {
    const { clock, probe } = this.deps;
    const nowMs = clock.monotonicMs();
    if (nowMs >= this.nextCollectMs) return true;
    return nowMs >= this.early.fromMs && probe.read().residentBytes >= this.early.residentBytes;
  }

  /** Removes garbage, which an idle process would otherwise keep for a long time. */
  private collect(): void {
    const { clock, probe, limits } = this.deps;
    const fromMs = clock.monotonicMs();
    probe.collect();
    const nowMs = clock.monotonicMs();
    const pauseMs = Math.max(collectPauseFactor * (nowMs - fromMs), collectPauseMsMin);
    this.collectPauseMs = Math.min(Math.max(pauseMs, 2 * this.collectPauseMs), collectPauseMsMax);
    this.nextCollectMs = nowMs + this.collectPauseMs;
    const grownBytes = probe.read().residentBytes + limits.memoryBytes * collectGrowth;
    const residentBytes = Math.max(grownBytes, limits.memoryBytes * marks.low.resident);
    this.early = { fromMs: nowMs + pauseMs, residentBytes };
  }

  private update(): void {
    const { clock, logger, setPressure } = this.deps;
    const isReported = clock.monotonicMs() < this.reported.untilMs;
    const text = this.own?.text ?? (isReported ? this.reported.text : null);
    const reason = text && `${text}: new work is rejected until memory is freed`;
    const isCritical = this.own?.isCritical === true || (isReported && this.reported.isCritical);
    if (reason === this.reason && isCritical === this.isCritical) return;
    if (reason === null) logger.info("memory pressure has ended");
    else if (this.reason === null) logger.warn(reason, { warning: "low_memory" });
    this.reason = reason;
    this.isCritical = isCritical;
    setPressure(reason, isCritical);
  }
}
