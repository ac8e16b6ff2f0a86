/**
 * Process metrics: CPU, memory and event-loop delay.
 *
 * Memory is reported by type because LevelDB maps its tables. Anonymous and shared pages belong to
 * the process; mapped files belong to the page cache, and the kernel can drop them at any time.
 */

import { readFileSync } from "node:fs";
import { monitorEventLoopDelay } from "node:perf_hooks";
import { getHeapStatistics } from "node:v8";
import type { GaugeSample, Metrics } from "../base/effects.ts";
import { cpuMs } from "./system.ts";

export interface ProcessMetrics {
  /** Stops measuring. */
  close(): void;
}

/** Bytes of resident memory, as the kernel counts them. */
export interface ResidentMemory {
  readonly anonymous: number;
  readonly shared: number;
  readonly mappedFiles: number;
}

/**
 * CPU utilization (of one core) below which the process counts as idle. It must exceed that of an
 * idle node with many shards plus that of the sampling, or the sampling would keep itself running.
 */
const idleUtilization = 0.1;
const pollMs = 500;

/**
 * Samples the event loop every millisecond, but only while the process is busy: the sampling alone
 * would keep an idle process at 2% of a core.
 */
class LoopMonitor {
  /** Covers the current or last busy period. A paused monitor would count its pause as a delay. */
  delays = startedMonitor();
  private isSampling = true;
  private readonly timer: NodeJS.Timeout;
  private cpuMs = cpuMs();

  constructor() {
    this.timer = setInterval(() => this.poll(), pollMs);
    this.timer.unref();
  }

  private poll(): void {
    const now = cpuMs();
    const utilization = (now - this.cpuMs) / pollMs;
    this.cpuMs = now;
    const isBusy = utilization > idleUtilization;
    if (isBusy === this.isSampling) return;
    this.isSampling = isBusy;
    if (isBusy) this.delays = startedMonitor();
    else this.delays.disable();
  }

  close(): void {
    clearInterval(this.timer);
    this.delays.disable();
  }
}

function startedMonitor(): ReturnType<typeof monitorEventLoopDelay> {
  const monitor = monitorEventLoopDelay({ resolution: 1 });
  monitor.enable();
  return monitor;
}

/** Registers the process's metrics and starts measuring the event loop. */
export function startProcessMetrics(metrics: Metrics): ProcessMetrics {
  const watch = new LoopMonitor();
  metrics.gaugeFrom(
    "quorumq_event_loop_delay_seconds",
    "Event-loop delay in the current period",
    () => [
      { value: excessSeconds(watch.delays.mean), labels: { stat: "mean" } },
      { value: excessSeconds(watch.delays.percentile(99)), labels: { stat: "p99" } },
      { value: excessSeconds(watch.delays.max), labels: { stat: "max" } },
    ],
  );
  metrics.gaugeFrom(
    "quorumq_process_resident_bytes",
    "Resident memory: anonymous and shared pages, and mapped files",
    memorySamples,
  );
  metrics.gaugeFrom("quorumq_process_cpu_seconds", "CPU time used so far", () => {
    const { user, system } = process.cpuUsage();
    return [
      { value: user / 1e6, labels: { mode: "user" } },
      { value: system / 1e6, labels: { mode: "system" } },
    ];
  });
  metrics.gaugeFrom(
    "quorumq_process_start_time_seconds",
    "Start time of the process, in Unix seconds",
    () => [{ value: performance.timeOrigin / 1000 }],
  );
  metrics.gaugeFrom("quorumq_process_heap_bytes", "JavaScript heap in use", () => [
    { value: getHeapStatistics().used_heap_size },
  ]);
  return watch;
}

/** Subtracts the monitor's own 1 ms interval. Its values are NaN before the first sample. */
function excessSeconds(nanoseconds: number): number {
  return Number.isFinite(nanoseconds) ? Math.max(nanoseconds / 1e6 - 1, 0) / 1000 : 0;
}

function memorySamples(): GaugeSample[] {
  let memory: ResidentMemory;
  try {
    memory = readResidentMemory();
  } catch {
    return []; // On Linux, Node.js itself needs /proc for the resident size.
  }
  return [
    { value: memory.anonymous, labels: { kind: "anonymous" } },
    { value: memory.shared, labels: { kind: "shared" } },
    { value: memory.mappedFiles, labels: { kind: "mapped_files" } },
  ];
}

/** Reads /proc/self/status. On systems other than Linux, all memory counts as anonymous. */
export function readResidentMemory(): ResidentMemory {
  let status: string;
  try {
    status = readFileSync("/proc/self/status", "latin1");
  } catch {
    // Without /proc, only the total resident size is available.
    return { anonymous: process.memoryUsage.rss(), shared: 0, mappedFiles: 0 };
  }
  return parseProcStatus(status);
}

/** Parses the three components of VmRSS from /proc/<pid>/status (proc(5); values in kB). */
export function parseProcStatus(status: string): ResidentMemory {
  const bytes = (name: string) => {
    const found = new RegExp(`^${name}:\\s+(\\d+) kB$`, "mu").exec(status);
    return Number(found?.[1] ?? 0) * 1024;
  };
  return {
    anonymous: bytes("RssAnon"),
    shared: bytes("RssShmem"),
    mappedFiles: bytes("RssFile"),
  };
}
