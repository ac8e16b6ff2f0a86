/**
 * An election timeout that adapts to the network. On a lossy link, TCP head-of-line blocking makes
 * a healthy leader fall silent at times, and a shorter timeout would replace it needlessly. The
 * timeout grows with the observed gaps between messages and decays over time.
 *
 * The second longest gap is used, because a single one may have been a stalled process.
 */
import { assert } from "../../common/base/assert.ts";

/** The timeout is this many quarters of the observed gap. */
const marginQuarters = 6;
/** The observed gaps decay by a quarter after this many ticks. */
const decayTicks = 200;

export class AdaptiveTimeout {
  /** The current minimum election timeout in ticks, from `base` to `max`. */
  timeout: number;
  private readonly base: number;
  private readonly max: number;
  private longest = 0;
  private second = 0;
  private ticks = 0;

  /** @param max - in ticks; a longer gap is an outage and does not change the timeout */
  constructor(base: number, max: number) {
    assert(max >= base, "timeouts grow", base, max);
    this.base = base;
    this.max = max;
    this.timeout = base;
  }

  tick(): void {
    if (this.longest === 0 || ++this.ticks < decayTicks) return;
    this.ticks = 0;
    this.longest = Math.floor((this.longest * 3) / 4);
    this.second = Math.floor((this.second * 3) / 4);
    this.update();
  }

  /** Records a gap of `ticks` between two messages from the leader or from a follower. */
  observeGap(ticks: number): void {
    if (ticks <= this.second || ticks > this.max) return;
    this.second = Math.min(ticks, this.longest);
    this.longest = Math.max(ticks, this.longest);
    this.update();
  }

  private update(): void {
    const wanted = Math.ceil((this.second * marginQuarters) / 4);
    this.timeout = Math.min(Math.max(wanted, this.base), this.max);
  }
}
