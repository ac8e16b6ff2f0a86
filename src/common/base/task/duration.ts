/** Durations and times as users write them in options, requests, flags and settings. */

type UnitName = "millisecond" | "second" | "minute" | "hour" | "day" | "week";
type DurationUnit = "ms" | "s" | "m" | "h" | "d" | "w" | UnitName;

/**
 * Numbers with units, such as `"500ms"`, `"1h30m"` or `"2 days"`. The units are `ms`, `s`, `m`, `h`,
 * `d` (24 hours) and `w` (7 days), or their names.
 */
export type DurationText = `${number}${DurationUnit}` | `${number}${string}${DurationUnit}`;

/** A number of seconds, or a text with units. */
export type Duration = number | DurationText;

/** A Date, Unix time in ms, or an RFC 3339 string with an offset, such as "2030-01-31T08:00:00Z". */
// biome-ignore lint/style/noRestrictedGlobals: a type of the caller's values, not a clock
export type TimeInput = Date | number | string;

/** Describes the valid values in an error message. */
export const durationRule = 'a number of seconds, or a duration such as "30s", "5m" or "1h30m"';

/** The units in descending order, with their lengths in ms. */
const units = { w: 604_800_000, d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

const unitNames = [
  "weeks?",
  "days?",
  "hours?",
  "minutes?|mins?",
  "seconds?|secs?",
  "milliseconds?",
];

/** Matches a duration string. It is valid in JSON Schema and in `RegExp` with the u flag. */
export const durationPattern = `^(?=.)${Object.keys(units)
  .map(
    (unit, i) => `(?:([0-9]{1,10}(?:\\.[0-9]{1,6})?) ?(?:${unit}|${unitNames[i]})(?: (?=[0-9]))?)?`,
  )
  .join("")}$`;

const durationRegExp = new RegExp(durationPattern, "u");

/** Returns whether a field with this name holds a duration, such as `delaySeconds` or `seconds`. */
export function isDurationName(name: string): boolean {
  return name.endsWith("Seconds") || name === "seconds";
}

/**
 * Parses a duration string. Each unit may appear once, and larger units come first.
 * @returns the number of seconds, or null if the text is not a duration
 */
export function parseDuration(text: string): number | null {
  const match = durationRegExp.exec(text);
  if (match === null) return null;
  const totalMs = Object.values(units).reduce(
    (sum, ms, i) => sum + Number(match[i + 1] ?? 0) * ms,
    0,
  );
  // Rounding to microseconds removes the error of binary fractions, as in 1.1h.
  return Math.round(totalMs * 1000) / 1_000_000;
}
