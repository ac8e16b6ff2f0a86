/**
 * Samples the data directory's free space and derives the node's write restrictions and leader
 * eligibility.
 */
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type { FreeSpace, SpaceLevel } from "../../engine/storage/free-space.ts";
import { type Eligibility, eligibilities } from "../cluster/leader-eligibility.ts";

const sampleMs = 1_000;
/**
 * Consecutive good samples before a node that was full is fully eligible again, to avoid flapping.
 */
const recoverySamples = 10;

export interface DiskMonitorDeps extends Pick<Effects, "logger" | "timers"> {
  readonly sample: () => FreeSpace;
  /** Returns whether the node is impaired for a reason other than disk space. */
  readonly isImpaired: () => boolean;
  /** @returns whether another node can take over leadership */
  readonly setEligibility: (condition: Eligibility) => boolean;
  readonly setLevel: (level: SpaceLevel, isTransferring: boolean, reserveBytes: number) => void;
}

export interface DiskMonitor extends TimerHandle {
  /** Samples ahead of time, and acts on the sample if its level has changed. */
  sampleNow(): void;
}

/** Starts monitoring and takes the first sample immediately. Cancel the returned handle to stop. */
export function startDiskMonitor(deps: DiskMonitorDeps): DiskMonitor {
  let lastLevel: SpaceLevel = "ok";
  let goodSamples = recoverySamples;
  let timer: TimerHandle;
  const check = (): void => {
    const { level, freeBytes, reserveBytes } = deps.sample();
    goodSamples = level === "ok" ? goodSamples + 1 : 0;
    const eligibility =
      goodSamples < recoverySamples || deps.isImpaired()
        ? eligibilities.impaired
        : eligibilities.eligible;
    const isTransferring = deps.setEligibility(level === "ok" ? eligibility : eligibilities.full);
    // Keep accepting creates until another node has taken over, and if this one is briefly
    // re-elected.
    const acceptsAll = isTransferring && level === "no_creates";
    deps.setLevel(acceptsAll ? "ok" : level, isTransferring, reserveBytes);
    if (level !== lastLevel)
      deps.logger.warn("free space of the data directory", { room: level, freeBytes });
    lastLevel = level;
    timer = deps.timers.after(sampleMs, check);
  };
  check();
  let isCanceled = false;
  return {
    cancel() {
      isCanceled = true;
      timer.cancel();
    },
    sampleNow() {
      if (isCanceled || deps.sample().level === lastLevel) return;
      timer.cancel();
      check();
    },
  };
}
