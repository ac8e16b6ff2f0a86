/**
 * The overrides of one key: a permanent one, and temporary ones that stack on it. Each changes only
 * the fields that it names.
 */
import { type LimitRule, permitsOf } from "../../../common/base/limit-rules.ts";

/** Serialized as JSON. */
export interface OverrideLayer {
  readonly rule: LimitRule;
  /** The queue time at which the layer expires, in ms; 0 = never. */
  readonly untilMs: number;
}

/** Serialized as JSON. */
export interface KeyOverride {
  /** The earliest expiry of the layers, in ms of queue time; 0 = never. */
  readonly untilMs: number;
  /** The permanent layer first, then the others by expiry. */
  readonly layers: readonly OverrideLayer[];
}

export function layersOf(override: KeyOverride | null): readonly OverrideLayer[] {
  return override?.layers ?? [];
}

function stack(unsorted: readonly OverrideLayer[]): KeyOverride | null {
  if (unsorted.length === 0) return null;
  const layers = [...unsorted].sort((a, b) => a.untilMs - b.untilMs);
  return { untilMs: layers.find(({ untilMs }) => untilMs > 0)?.untilMs ?? 0, layers };
}

/** Permanent layers are merged, and so are temporary layers with the same rule. */
export function withLayer(override: KeyOverride | null, added: OverrideLayer): KeyOverride | null {
  const layers = layersOf(override);
  const same = layers.find(({ rule, untilMs }) =>
    added.untilMs === 0 ? untilMs === 0 : untilMs > 0 && isSameRule(rule, added.rule),
  );
  const rule = { ...same?.rule, ...added.rule };
  const untilMs = Math.max(same?.untilMs ?? 0, added.untilMs);
  return stack([...layers.filter((layer) => layer !== same), { rule, untilMs }]);
}

function isSameRule(a: LimitRule, b: LimitRule): boolean {
  const isSameRate = a.rate === b.rate && a.periodSeconds === b.periodSeconds;
  return isSameRate && a.burst === b.burst && a.concurrency === b.concurrency;
}

export function withoutExpired(override: KeyOverride, nowMs: number): KeyOverride | null {
  return stack(layersOf(override).filter(({ untilMs }) => untilMs === 0 || untilMs > nowMs));
}

/** Compares two rates by their average, then by their burst, then by their period. */
function isSlower(a: LimitRule, b: LimitRule): boolean {
  const speedOf = ({ rate = 0, periodSeconds = 1 }: LimitRule) => rate / periodSeconds;
  const byPeriod = (a.periodSeconds ?? 1) - (b.periodSeconds ?? 1);
  return (speedOf(a) - speedOf(b) || permitsOf(a) - permitsOf(b) || byPeriod) < 0;
}

/**
 * Returns the fields that the override sets now. Temporary layers take precedence over the permanent
 * one, except that they cannot lift its pause. Among them, the lowest concurrency and the slowest
 * rate apply.
 */
export function overriddenFields(override: KeyOverride, perKey: LimitRule = {}): LimitRule {
  const layers = layersOf(override);
  const permanent = layers.find(({ untilMs }) => untilMs === 0)?.rule ?? {};
  const applied = (rule: LimitRule) => ({ ...perKey, ...permanent, ...rule });
  let slowest: LimitRule | null = null;
  let lowest = permanent.concurrency === 0 ? 0 : Number.POSITIVE_INFINITY;
  for (const { rule, untilMs } of layers) {
    if (untilMs === 0) continue;
    lowest = Math.min(lowest, rule.concurrency ?? lowest);
    if (rule.rate === undefined) continue;
    if (slowest === null || isSlower(applied(rule), applied(slowest))) slowest = rule;
  }
  return { ...permanent, ...slowest, ...(Number.isFinite(lowest) && { concurrency: lowest }) };
}

/** Returns the rule that applies to a key. */
export function keyRuleOf(override: KeyOverride | null, perKey: LimitRule = {}): LimitRule {
  if (override === null) return perKey;
  return { ...perKey, ...overriddenFields(override, perKey) };
}
