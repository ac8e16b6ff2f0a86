/** limits.md: the sliding window of one rate, overall or for one key. */
import { type Hold, type Model, mayWait, mustWait } from "./model.ts";
import { type Lease, toMs } from "./task.ts";

export interface LimitRule {
  readonly concurrency?: number | undefined;
  readonly rate?: number | undefined;
  readonly periodSeconds?: number | undefined;
  readonly burst?: number | undefined;
}

/** Permits that were used at one time. */
interface Use {
  readonly lease: Lease;
  readonly at: number;
  /** The number that certainly counts, and the number that may count. */
  min: number;
  readonly max: number;
  /** By how many ms the product may have rounded the time up, under earlier rules. */
  slackMs: number;
  /** Whether an earlier rule has charged a part of it to later periods. */
  hasDebt?: boolean;
}

/** The product rounds times up, to at most this part of a window. */
const resolution = 0.01;

export class RateWindow {
  private readonly model: Model;
  private rule: LimitRule = {};
  private uses: Use[] = [];

  constructor(model: Model) {
    this.model = model;
  }

  get hasRate(): boolean {
    return this.rule.rate !== undefined;
  }

  /** The number of permits. Each is free again `windowMs` after its use. */
  private get permits(): number {
    return this.rule.burst ?? this.rule.rate ?? Number.POSITIVE_INFINITY;
  }

  private get windowMs(): number {
    const { rate = 1, periodSeconds = 1, burst = rate } = this.rule;
    return Math.ceil((toMs(periodSeconds) * burst) / rate);
  }

  /** Whether the rate is spread evenly, so that a period can have the rate plus one burst. */
  private get isSpread(): boolean {
    return this.permits < (this.rule.rate ?? 0);
  }

  /** Returns when a use has certainly left the window. An excess is charged to later periods. */
  private latestEnd({ at, max, slackMs, lease }: Use): number {
    const excess = at === lease.startedAt ? Math.max(0, max - this.permits) : max;
    const windows = 1 + Math.ceil(excess / this.permits);
    return at + slackMs + Math.ceil(windows * this.windowMs * (1 + resolution));
  }

  /** The starts that still count are measured against the new rule. */
  setRule(rule: LimitRule): void {
    const { now } = this.model;
    const { rate, periodSeconds, burst } = this.rule;
    if (rule.rate === rate && rule.periodSeconds === periodSeconds && rule.burst === burst) return;
    this.uses = this.uses.filter((use) => rule.rate !== undefined && this.latestEnd(use) > now);
    const isSpread = this.isSpread || (rule.burst ?? Number.POSITIVE_INFINITY) < (rule.rate ?? 0);
    const debts = new Map<Use, number>();
    for (const use of this.uses) {
      if (use.at + this.windowMs <= now || isSpread) use.min = 0;
      const laterMs = this.latestEnd(use) - now - this.windowMs;
      use.hasDebt = (use.hasDebt || use.max > this.permits) && laterMs > 0;
      if (use.hasDebt) debts.set(use, (laterMs / this.windowMs) * this.permits);
      use.slackMs = this.latestEnd(use) - use.at - this.windowMs;
    }
    this.rule = rule;
    // What was charged to later periods is paid off at the new rate.
    for (const [use, debt] of debts) {
      const payingMs = Math.ceil((debt / this.permits) * this.windowMs);
      use.slackMs = Math.max(use.slackMs, now - use.at + payingMs);
    }
  }

  use(lease: Lease, cost: number): void {
    if (this.rule.rate === undefined) return;
    this.uses.push({ lease, at: this.model.now, min: cost, max: cost, slackMs: 0 });
  }

  /** Replaces the estimated cost of an attempt by the actual one. */
  correct(lease: Lease, estimate: number, cost: number): void {
    const { now } = this.model;
    if (this.rule.rate === undefined) return;
    if (cost > estimate)
      this.uses.push({ lease, at: now, min: 0, max: cost - estimate, slackMs: 0 });
    // The reference does not say which permits a refund frees.
    else if (cost < estimate) for (const use of this.uses) use.min = 0;
  }

  /** @param savedFor - the highest cost that the limit may be saving up for */
  hold(what: string, cost: number, savedFor: number): Hold | undefined {
    const { model, permits, isSpread } = this;
    const { rate, periodSeconds = 1 } = this.rule;
    if (rate === undefined) return undefined;
    const [spanMs, allowed] = isSpread
      ? [toMs(periodSeconds), rate + permits]
      : [this.windowMs, permits];
    let [min, max] = [0, 0];
    for (const use of this.uses) {
      if (use.at + spanMs > model.now) min += Math.min(use.min, permits);
      if (!model.isDue(this.latestEnd(use))) max += use.max;
    }
    if (min + Math.min(cost, permits) > allowed) return mustWait(`${what} has used ${min} permits`);
    return max + Math.min(savedFor, permits) > permits
      ? mayWait(`${what} may be used up`)
      : undefined;
  }
}
