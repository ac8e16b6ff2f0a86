/** CPU and memory of another process, from /proc (proc(5)); Linux only. */
import { existsSync, readFileSync } from "node:fs";
import { parseProcStatus } from "../../src/common/platform/process-metrics.ts";

/** Duration of a USER_HZ tick. USER_HZ is 100 on every Linux that Node supports. */
const msPerTick = 10;

/** Returns a process's total CPU time (user and system, all threads) in ms, at 10 ms resolution. */
export function cpuMs(pid: number): number {
  const stat = readFileSync(`/proc/${pid}/stat`, "latin1");
  return parseCpuTicks(stat) * msPerTick;
}

/** Like `cpuMs`, but includes the process's descendants, both running and ended. */
export function treeCpuMs(pid: number): number {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "latin1");
    const children =
      readFileSync(`/proc/${pid}/task/${pid}/children`, "latin1").match(/\d+/g) ?? [];
    // utime, stime, cutime and cstime
    const ticks = stat
      .slice(stat.lastIndexOf(")") + 2)
      .split(" ")
      .slice(11, 15);
    const own = ticks.map((field) => Number(field) * msPerTick);
    return [...own, ...children.map(Number).map(treeCpuMs)].reduce((sum, ms) => sum + ms);
  } catch (error) {
    if (hasExited(pid)) return 0;
    throw error;
  }
}

/**
 * Returns utime + stime. Fields are counted from the end of the process name, which may contain any
 * character.
 */
export function parseCpuTicks(stat: string): number {
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return Number(fields[11]) + Number(fields[12]);
}

/** Resource usage over a period. */
export interface Usage {
  readonly cpuMs: number;
  /** Peak anonymous + shared memory, and peak size of mapped files, in bytes. */
  readonly rssMax: number;
  readonly mappedMax: number;
  /**
   * Longest time between two samples. A value far above `watchEveryMs` means that the machine was
   * paused.
   */
  readonly longestGapMs: number;
}

const watchEveryMs = 100;

/** Samples a process's resource usage until `stop` is called. */
export class UsageSampler {
  private readonly pid: number;
  private readonly cpuMsBefore: number;
  private readonly timer: NodeJS.Timeout;
  /** Peak anonymous + shared memory so far, in bytes. */
  rssMax = 0;
  private mappedMax = 0;
  private longestGapMs = 0;
  private sampledMs = performance.now();

  constructor(pid: number) {
    this.pid = pid;
    this.cpuMsBefore = cpuMs(pid);
    this.timer = setInterval(() => {
      // The exit of the process is reported elsewhere.
      if (hasExited(pid)) this.cancel();
      else this.sample();
    }, watchEveryMs);
  }

  /** @throws Error if the process has exited */
  stop(): Usage {
    clearInterval(this.timer);
    this.sample();
    const { rssMax, mappedMax, longestGapMs } = this;
    return { cpuMs: cpuMs(this.pid) - this.cpuMsBefore, rssMax, mappedMax, longestGapMs };
  }

  /** Stops sampling without a result. Safe to call after the process has exited. */
  cancel(): void {
    clearInterval(this.timer);
  }

  private sample(): void {
    const nowMs = performance.now();
    this.longestGapMs = Math.max(this.longestGapMs, nowMs - this.sampledMs);
    this.sampledMs = nowMs;
    const status = readFileSync(`/proc/${this.pid}/status`, "latin1");
    const { anonymous, shared, mappedFiles } = parseProcStatus(status);
    this.rssMax = Math.max(this.rssMax, anonymous + shared);
    this.mappedMax = Math.max(this.mappedMax, mappedFiles);
  }
}

function hasExited(pid: number): boolean {
  return !existsSync(`/proc/${pid}/status`);
}
