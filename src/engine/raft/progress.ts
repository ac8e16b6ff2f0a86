/**
 * The leader's view of one member, and its flow control state.
 *
 *   probe      one append at a time, to find where the logs match
 *   replicate  a window of pipelined appends
 *   snapshot   no appends until the in-flight snapshot has arrived or failed
 *
 * - probe → replicate: an append was accepted
 * - replicate → probe: an append was rejected, or the member was reported unreachable
 * - any → snapshot: the entries that it needs are compacted
 * - snapshot → probe: the transfer ended
 * - snapshot → replicate: the member acknowledged an index within the log
 */
import { assert } from "../../common/base/assert.ts";
import type { LogIndex, StoreId } from "../../common/base/brand.ts";
import { Inflights } from "./inflights.ts";
import type { ProgressState, ProgressStatus } from "./types.ts";

export interface InflightLimits {
  readonly maxInflightMsgs: number;
  readonly maxInflightBytes: number;
}

/** How often a probe is sent with entries. Further probes are empty. */
const probesMax = 2;

export class Progress {
  /** The highest index known to be durably replicated on the member. Invariant: match < next. */
  match = 0;
  /** First index of the next append. */
  next: number;
  state: ProgressState = "probe";
  /** The index of the in-flight snapshot in state `snapshot`; otherwise 0. */
  pendingSnapshot = 0;
  /** Whether the member has responded since the last quorum check. */
  recentActive = false;
  /** Ticks since its last response, or since the start of the term. */
  idleTicks = 0;
  /** Whether appends are paused until the next response. */
  flowPaused = false;
  isLearner: boolean;
  readonly inflights: Inflights;
  /** Probes with entries sent for the current `next`. */
  private probes = 0;
  /** The highest commit index sent. It is lowered when that message may have been lost. */
  private sentCommit = 0;

  constructor(next: number, isLearner: boolean, window: InflightLimits) {
    assert(next > 0, "match < next", next);
    this.next = next;
    this.isLearner = isLearner;
    this.inflights = new Inflights(window.maxInflightMsgs, window.maxInflightBytes);
  }

  /** Resets the progress at the start of a term. */
  restart(next: number, match: number): void {
    this.resetState("probe");
    this.match = match;
    this.next = next;
    this.recentActive = false;
    this.idleTicks = 0;
    this.sentCommit = 0;
  }

  becomeProbe(): void {
    if (this.state === "snapshot") {
      // Continue after the snapshot if it arrived. If it failed, `pendingSnapshot` is 0 by now.
      const pending = this.pendingSnapshot;
      this.resetState("probe");
      this.next = Math.max(this.match + 1, pending + 1);
    } else {
      this.resetState("probe");
      this.next = this.match + 1;
    }
    this.sentCommit = Math.min(this.sentCommit, this.next - 1);
  }

  becomeReplicate(): void {
    this.resetState("replicate");
    this.next = this.match + 1;
  }

  becomeSnapshot(index: LogIndex): void {
    this.resetState("snapshot");
    this.pendingSnapshot = index;
    this.next = index + 1;
    this.sentCommit = index;
  }

  /** An append with these entries has been sent. */
  sentEntries(count: number, bytes: number): void {
    assert(this.state !== "snapshot", "no append during a snapshot", this.next);
    if (this.state === "replicate") {
      if (count > 0) {
        this.next += count;
        this.inflights.add(this.next - 1, bytes);
      }
      // With a full window, pause until the next response.
      this.flowPaused = this.inflights.isFull();
    } else if (count > 0) {
      this.flowPaused = true;
      this.probes++;
    } else if (this.isProbed()) this.flowPaused = true;
  }

  /** Returns whether probes should be empty, because their entries may still be on a slow link. */
  isProbed(): boolean {
    return this.state === "probe" && this.probes >= probesMax;
  }

  /** Whether sending `commit` now could move the member's commit index. */
  canBumpCommit(commit: LogIndex): boolean {
    return commit > this.sentCommit && this.sentCommit < this.next - 1;
  }

  recordSentCommit(commit: LogIndex): void {
    this.sentCommit = commit;
  }

  /** Records that the member has all entries up to `index`. Returns whether `match` advanced. */
  maybeUpdate(index: LogIndex): boolean {
    if (index <= this.match) return false;
    this.match = index;
    this.next = Math.max(this.next, index + 1);
    this.flowPaused = false;
    return true;
  }

  /**
   * Moves `next` back after a rejected append.
   * @param rejected - the prevIndex that did not match
   * @param matchHint - an estimate of the highest matching index
   * @returns false if the rejection is stale
   */
  maybeDecrement(rejected: number, matchHint: number): boolean {
    if (this.state === "replicate") {
      // Each append of this window follows `match` or another one of them. Any other rejection is
      // from an earlier window, whose entries have been sent again and may still be on a slow link.
      if (rejected <= this.match || !this.inflights.hasEndAt(rejected)) return false;
      // The pipelined appends after it are lost too, so restart from the last match.
      this.next = this.match + 1;
    } else {
      // Probes are sent one at a time, so only the response to the latest one counts.
      if (this.next - 1 !== rejected) return false;
      this.next = Math.max(Math.min(rejected, matchHint + 1), this.match + 1);
      this.probes = 0;
      this.flowPaused = false;
    }
    this.sentCommit = Math.min(this.sentCommit, this.next - 1);
    assert(this.match < this.next, "match < next", this.match, this.next);
    return true;
  }

  isPaused(): boolean {
    return this.state === "snapshot" || this.flowPaused;
  }

  /** Returns this progress with the learner flag set, copying it if the flag changes. */
  withLearner(isLearner: boolean): Progress {
    if (isLearner === this.isLearner) return this;
    const copy: Progress = Object.assign(Object.create(Progress.prototype), this);
    copy.isLearner = isLearner;
    return copy;
  }

  status(id: StoreId): ProgressStatus {
    return {
      id,
      state: this.state,
      match: this.match as LogIndex,
      next: this.next as LogIndex,
      isLearner: this.isLearner,
      isPaused: this.isPaused(),
      recentActive: this.recentActive,
      pendingSnapshot: this.pendingSnapshot as LogIndex,
      inflightMsgs: this.inflights.count,
      inflightFull: this.inflights.isFull(),
    };
  }

  private resetState(state: ProgressState): void {
    this.probes = 0;
    this.flowPaused = false;
    this.pendingSnapshot = 0;
    this.state = state;
    this.inflights.reset();
  }
}
