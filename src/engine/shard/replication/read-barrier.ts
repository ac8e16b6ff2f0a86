/**
 * Makes reads linearizable (thesis 6.4). A read waits until a quorum has confirmed the leader and
 * this replica has applied everything that was committed when the read arrived. Reads that arrive
 * during a ReadIndex request share the next one.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { ReadState } from "../../raft/types.ts";

export interface ReadBarrierDeps extends Pick<Effects, "timers" | "random"> {
  /** Sends a ReadIndex request. Returns false if there will definitely be no response. */
  readonly requestReadIndex: (requestId: number) => boolean;
  readonly appliedIndex: () => number;
  /** The timeout of one request, ms, and the maximum number of attempts. */
  readonly retryMs: number;
  readonly tries: number;
}

/** The upper limit of the first request id. It leaves 2^52 ids for the process to use. */
const requestIdsMax = 2 ** 52;

interface Read {
  readonly resolve: () => void;
  readonly reject: (error: QueueError) => void;
}

interface Round {
  readonly reads: readonly Read[];
  triesLeft: number;
}

interface ConfirmedReads {
  readonly index: number;
  readonly reads: readonly Read[];
}

export class ReadBarrier {
  private readonly deps: ReadBarrierDeps;
  private waiting: Read[] = [];
  /** The in-flight request. Request ids are never reused (B46). */
  private round: Round | null = null;
  private requestId: number;
  private timer: TimerHandle | null = null;
  /** Confirmed reads that wait for their index to be applied, in ascending order. */
  private applying: ConfirmedReads[] = [];
  private scheduled = false;

  constructor(deps: ReadBarrierDeps) {
    this.deps = deps;
    // Start at a random id: the leader may still respond, with a stale index, to a request from
    // this replica's previous process.
    this.requestId = Math.floor(deps.random.unit() * requestIdsMax);
  }

  /** Resolves when a local read sees all acknowledged writes. @throws QueueError no_leader */
  wait(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.waiting.push({ resolve, reject });
      this.schedule();
    });
  }

  private schedule(): void {
    if (this.scheduled || this.round) return;
    this.scheduled = true;
    // All reads of this event-loop iteration share one request.
    this.deps.timers.soon(() => {
      this.scheduled = false;
      this.startRound();
    });
  }

  private startRound(): void {
    if (this.round || this.waiting.length === 0) return;
    const { waiting } = this;
    this.waiting = [];
    this.round = { reads: waiting, triesLeft: this.deps.tries };
    this.sendRequest(this.round);
  }

  private sendRequest(round: Round): void {
    if (round.triesLeft-- === 0) {
      this.round = null;
      fail(round.reads);
      this.startRound();
      return;
    }
    this.timer = this.deps.timers.after(this.deps.retryMs, () => this.sendRequest(round));
    // The request is dropped if no leader is known; the timer retries it.
    this.deps.requestReadIndex(++this.requestId);
  }

  onReadState({ requestId, index }: ReadState): void {
    const { round } = this;
    if (!round || requestId !== this.requestId) return;
    this.timer?.cancel();
    this.round = null;
    const at = this.applying.findIndex((waiting) => waiting.index > index);
    const confirmed = { index, reads: round.reads };
    this.applying.splice(at < 0 ? this.applying.length : at, 0, confirmed);
    this.applied();
    // A removed member gets a response but never the entries up to that index.
    if (this.applying.includes(confirmed)) {
      this.deps.timers.after(constants.readApplyMs, () => this.expire(confirmed));
    }
    this.startRound();
  }

  private expire(confirmed: ConfirmedReads): void {
    const at = this.applying.indexOf(confirmed);
    if (at < 0) return;
    this.applying.splice(at, 1);
    fail(confirmed.reads);
  }

  /** Calls back asynchronously once the entry at `index` has been applied locally. */
  whenApplied(index: number, callback: () => void): void {
    const read = { resolve: callback, reject: () => undefined };
    const at = this.applying.findIndex((waiting) => waiting.index > index);
    this.applying.splice(at < 0 ? this.applying.length : at, 0, { index, reads: [read] });
    this.deps.timers.soon(() => this.applied());
  }

  /** Releases the reads whose index has been applied. Call after each apply slice. */
  applied(): void {
    const applied = this.deps.appliedIndex();
    while (this.applying[0] && this.applying[0].index <= applied) {
      for (const read of this.applying.shift()?.reads ?? []) read.resolve();
    }
  }

  /** Fails the reads that no leader has confirmed. */
  failUnconfirmed(): void {
    const reads = [...(this.round?.reads ?? []), ...this.waiting.splice(0)];
    this.timer?.cancel();
    this.round = null;
    if (reads.length > 0) fail(reads);
  }

  stop(): void {
    for (const { reads } of this.applying.splice(0)) fail(reads);
    this.failUnconfirmed();
  }
}

function fail(reads: readonly Read[]): void {
  const error = new QueueError("no_leader", "no leader confirmed the read in time", {
    retryAfterSeconds: 1,
  });
  for (const read of reads) read.reject(error);
}
