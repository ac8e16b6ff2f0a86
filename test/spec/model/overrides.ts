/** limits.md, "Overrides": the rule of one key of a limit. */
import type { Model } from "./model.ts";
import type { LimitRule } from "./rates.ts";
import { toMs } from "./task.ts";

const perSecond = ({ rate = Number.POSITIVE_INFINITY, periodSeconds = 1 }: LimitRule) =>
  rate / periodSeconds;
const burstOf = ({ rate = 0, burst = rate }: LimitRule) => burst;

export class Overrides {
  private readonly model: Model;
  private lasting: LimitRule = {};
  private readonly temporary: { readonly rule: LimitRule; readonly until: number }[] = [];

  constructor(model: Model) {
    this.model = model;
  }

  /** An override changes only the fields that it names. */
  add({ forSeconds, ...rule }: LimitRule & { readonly forSeconds?: number }): void {
    if (forSeconds) this.temporary.push({ rule, until: this.model.now + toMs(forSeconds) });
    else this.lasting = { ...this.lasting, ...rule };
  }

  /** Returns the rule that applies now. @param perKey - the limit's rule for all keys */
  applyTo(perKey: LimitRule): LimitRule {
    const base = { ...perKey, ...this.lasting };
    const active = this.temporary.filter(({ until }) => !this.model.isDue(until));
    const counts = active.flatMap(({ rule }) => rule.concurrency ?? []);
    const [slowest] = active
      .filter(({ rule }) => rule.rate !== undefined)
      .map(({ rule }) => ({ ...base, ...rule }))
      .sort((a, b) => (a.periodSeconds ?? 1) - (b.periodSeconds ?? 1))
      .sort((a, b) => burstOf(a) - burstOf(b))
      .sort((a, b) => perSecond(a) - perSecond(b));
    const isKept = counts.length === 0 || this.lasting.concurrency === 0;
    return { ...(slowest ?? base), concurrency: isKept ? base.concurrency : Math.min(...counts) };
  }
}
