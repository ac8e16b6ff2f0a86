/** What a named limit allows: a number of concurrent tasks, and a number of tasks per period. */

/** An absent field means unlimited. */
export interface LimitRule {
  /** Maximum number of leased tasks. With 0, no task starts. */
  readonly concurrency?: number;
  /** Maximum number (or total cost) of tasks that start per period, 1..1,000,000,000. */
  readonly rate?: number;
  /** Length of the period, 0.01..2,678,400 s; default 1. */
  readonly periodSeconds?: number;
  /**
   * How many tasks may start at once; the rest are spread evenly. Defaults to the rate. With a
   * smaller burst, a period admits at most the rate plus one burst. A larger burst accumulates
   * while nothing starts.
   */
  readonly burst?: number;
}

export interface LimitSettings extends LimitRule {
  /** A rule that applies to each task key separately. */
  readonly perKey?: LimitRule;
}

/** A limit in its flat API format, where per-key fields have the prefix `key`. */
export interface LimitFields extends LimitRule {
  /** Maximum number of leased tasks per key. */
  readonly keyConcurrency?: number;
  /** Maximum number (or total cost) of tasks that start per key and period. */
  readonly keyRate?: number;
  /** Length of that period, 0.01..2,678,400 s; default 1. */
  readonly keyPeriodSeconds?: number;
  /** How many tasks of one key may start at once. Defaults to the key's rate. */
  readonly keyBurst?: number;
}

export function limitOfFields(fields: LimitFields): LimitSettings {
  const perKey = pickLimitRule({
    concurrency: fields.keyConcurrency,
    rate: fields.keyRate,
    periodSeconds: fields.keyPeriodSeconds,
    burst: fields.keyBurst,
  } as LimitRule);
  return { ...pickLimitRule(fields), ...(Object.keys(perKey).length > 0 && { perKey }) };
}

export function fieldsOfLimit({ perKey = {}, ...rule }: LimitSettings): LimitFields {
  const fields: Record<string, number> = { ...rule };
  for (const [name, value] of Object.entries(perKey)) fields[keyFieldOf(name)] = value;
  return fields;
}

/** Returns the per-key name of a field: `keyRate` for `rate`. */
export function keyFieldOf(name: string): string {
  return `key${name.charAt(0).toUpperCase()}${name.slice(1)}`;
}

export const limitRanges = {
  concurrency: { minimum: 0, maximum: 1_000_000_000 },
  rate: { minimum: 1, maximum: 1_000_000_000 },
  periodSeconds: { minimum: 0.01, maximum: 31 * 86_400 },
  burst: { minimum: 1, maximum: 1_000_000_000 },
} as const;

const names = ["concurrency", "rate", "periodSeconds", "burst"] as const;

/**
 * Minimum length of a sliding window, so that clock resolution costs less than a tenth of the rate.
 */
const windowMsMin = 10;

/** Extracts the rule's fields from an object. */
export function pickLimitRule(from: LimitRule): LimitRule {
  const rule: Record<string, number> = {};
  for (const name of names) {
    const value = from[name];
    if (value !== undefined) rule[name] = value;
  }
  return rule;
}

/** Returns the field that is inconsistent with the others and why, or null if the rule is valid. */
export function validateLimitRule(
  rule: LimitRule,
): { readonly field: string; readonly text: string } | null {
  const { rate, periodSeconds, burst } = rule;
  if (rate === undefined) {
    if (burst !== undefined) return { field: "burst", text: "needs a rate" };
    if (periodSeconds !== undefined) return { field: "periodSeconds", text: "needs a rate" };
    return null;
  }
  if (windowMsOf(rule) >= windowMsMin) return null;
  const min = Math.ceil((rate * windowMsMin) / (1000 * (periodSeconds ?? 1)));
  const field = burst === undefined ? "rate" : "burst";
  const text = `must be at least ${min} for this rate, the number that starts in ${windowMsMin} ms`;
  return { field, text };
}

/**
 * Returns the number of permits in the rule's sliding window. A used permit becomes available again
 * after `windowMsOf`, so no period admits more than the rate, plus the burst if that is smaller.
 */
export function permitsOf({ rate = Number.POSITIVE_INFINITY, burst }: LimitRule): number {
  return burst ?? rate;
}

/** Returns the length of the sliding window. */
export function windowMsOf({ rate = 1, periodSeconds = 1, burst = rate }: LimitRule): number {
  return Math.ceil((1000 * periodSeconds * burst) / rate);
}

/**
 * Returns how late a permit may be used and still count as used on time
 * (server/features/limits/sliding-window.ts).
 */
export function slackMsOf(rule: LimitRule): number {
  const { rate = 1, burst = rate } = rule;
  return burst < rate ? windowMsOf(rule) : 0;
}
