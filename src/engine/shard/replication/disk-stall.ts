/**
 * Detects a stalled disk on the leader: an old write has not completed although another voter has
 * already persisted the same entries. That voter should take over, because clients wait for the
 * write and it may never complete. The detector counts ticks instead of time, so that a paused
 * process does not blame its disk.
 */
import type { LogIndex, StoreId } from "../../../common/base/brand.ts";
import { NO_ONE, type RaftNodeStatus } from "../../raft/types.ts";

export class DiskStallDetector {
  private readonly ticksMax: number;
  /** The last index of the oldest in-flight write, and for how many ticks it has been unchanged. */
  private oldest: LogIndex | null = null;
  private ticks = 0;

  constructor(ticksMax: number) {
    this.ticksMax = ticksMax;
  }

  /**
   * Call at every tick.
   * @param oldest - last index of the oldest in-flight write; null if there is none or this replica
   *   is not the leader
   * @returns the replica that should take over, or null
   */
  tick(oldest: LogIndex | null, status: () => RaftNodeStatus): StoreId | null {
    if (oldest === null || oldest !== this.oldest) {
      this.oldest = oldest;
      this.ticks = 0;
      return null;
    }
    this.ticks++;
    return this.ticks < this.ticksMax ? null : bestVoter(oldest, status());
  }
}

function bestVoter(index: LogIndex, status: RaftNodeStatus): StoreId | null {
  const voters = status.progress.filter(({ isLearner }) => !isLearner);
  const active = voters.filter(({ id, recentActive }) => id !== status.id && recentActive);
  // This replica's vote would wait for the same disk, so the others must form a quorum.
  if (active.length * 2 <= voters.length) return null;
  const bestId = mostUpToDateVoter(status);
  const best = active.find(({ id }) => id === bestId);
  return best && best.match >= index ? best.id : null;
}

/** Returns the most up-to-date active voter; null if there is none or a transfer is in progress. */
export function mostUpToDateVoter(status: RaftNodeStatus): StoreId | null {
  if (status.transferee !== NO_ONE) return null;
  const candidates = status.progress.filter(
    ({ id, isLearner, recentActive }) => id !== status.id && !isLearner && recentActive,
  );
  candidates.sort((a, b) => b.match - a.match || a.id - b.id);
  return candidates[0]?.id ?? null;
}
