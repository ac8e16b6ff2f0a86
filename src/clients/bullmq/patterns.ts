/**
 * Reads cron patterns and time zones as BullMQ 6 does (cron-parser 5), and writes them so that the
 * server computes the same times. What cannot be read is left for the server to reject.
 */

/** The first value, the last value, and the names of each field. */
const domains = {
  second: [0, 59, []],
  minute: [0, 59, []],
  hour: [0, 23, []],
  day: [1, 31, []],
  month: [1, 12, "jan feb mar apr may jun jul aug sep oct nov dec".split(" ")],
  weekday: [0, 7, "sun mon tue wed thu fri sat".split(" ")],
} as const;
export type FieldName = keyof typeof domains;
export const fieldNames = Object.keys(domains) as FieldName[];

/** An element of a field's list. */
export interface PatternItem {
  /** In the server's syntax. */
  readonly text: string;
  /** None for the last day or the last weekday of a month. */
  readonly values: readonly number[];
  /** The upper bound of a range, which its step may miss. */
  readonly end?: number;
}

export interface PatternField {
  /** As it was written. */
  readonly text: string;
  readonly items: readonly PatternItem[];
  /** The n of `#n`. */
  readonly week: number | undefined;
}

export type Pattern = Readonly<Record<FieldName, PatternField>>;

/** The nicknames that the server lacks. */
const nicknames: ReadonlyMap<string, string> = new Map([
  ["@secondly", "* * * * * *"],
  ["@minutely", "* * * * *"],
  ["@weekdays", "0 0 * * 1-5"],
  ["@weekends", "0 0 * * 0,6"],
]);

/**
 * Returns the server's cron expression for a pattern.
 * @param schedulerId - decides the value of `H`, which BullMQ chooses at random
 */
export function cronOf(text: string, schedulerId: string): string {
  const seed = [...schedulerId].reduce((sum, char) => (sum * 31 + char.charCodeAt(0)) >>> 0, 0);
  const pattern = parsePattern(text, seed);
  if (pattern === undefined) return nicknames.get(text) ?? text;
  return fieldNames.map((name) => cronFieldOf(pattern[name], name)).join(" ");
}

/** An asterisk decides how the day fields combine, and how the hours pass a clock change. */
function cronFieldOf({ text, items, week }: PatternField, name: FieldName): string {
  const [first, last] = domains[name];
  const isAny =
    name === "day" || name === "weekday"
      ? text === "*" || text === "?"
      : new Set(items.flatMap(({ values }) => values)).size > last - first;
  return isAny ? "*" : items.map((item) => item.text).join() + (week ? `#${week}` : "");
}

/** Returns undefined for a nickname, and for what is no cron pattern. Leading fields are optional. */
export function parsePattern(text: string, seed = 0): Pattern | undefined {
  const given = text.trim().split(/\s+/u);
  if (given.length > fieldNames.length) return undefined;
  const texts = [..."0*****".slice(0, fieldNames.length - given.length), ...given];
  const fields = fieldNames.map((name, i) => [name, parseField(texts[i] ?? "", name, seed)]);
  return fields.every(([, field]) => field) ? Object.fromEntries(fields) : undefined;
}

function parseField(text: string, name: FieldName, seed: number): PatternField | undefined {
  const [first, , names] = domains[name];
  const numeric = text.replace(/[a-z]{3}/giu, (word) => {
    const index = (names as readonly string[]).indexOf(word.toLowerCase());
    return index < 0 ? word : `${first + index}`;
  });
  const [, list = numeric, week] = (name === "weekday" && /^(.)#([1-5])$/u.exec(numeric)) || [];
  const items = list.split(",").map((item) => parseItem(withoutHash(item, name, seed), name));
  if (!items.every((item) => item !== undefined)) return undefined;
  return { text, items, week: week === undefined ? undefined : Number(week) };
}

function withoutHash(item: string, name: FieldName, seed: number): string {
  const match = /^H(?:\((\d+)-(\d+)\))?(?:\/(\d+))?$/u.exec(item);
  if (match === null) return item;
  const [first, last] = domains[name];
  // Every month has 28 days.
  const [, from = first, to = name === "day" && !match[3] ? 28 : last, step] = match;
  const [low, high] = [Math.max(Number(from), first), Math.min(Number(to), last)];
  const value = low + (seed % Math.min(high - low + 1, Number(step ?? last + 1)));
  return step === undefined ? `${value}` : `${value}-${high}/${step}`;
}

function parseItem(text: string, name: FieldName): PatternItem | undefined {
  if (name === "day" ? text === "L" : name === "weekday" && /^[0-7]L$/u.test(text))
    return { text, values: [] };
  const [first, last] = domains[name];
  const match = /^(\d+)(?:-(\d+))?(?:\/(\d+))?$/u.exec(text.replace(/^[*?]/u, `${first}-${last}`));
  if (match === null) return undefined;
  const [, start, bound, stride] = match;
  const end = bound === undefined && stride === undefined ? undefined : Number(bound ?? last);
  const [from, to, step] = [Number(start), end ?? Number(start), Number(stride ?? 1)];
  if (from < first || from > to || to > last || step === 0) return undefined;
  const length = Math.floor((to - from) / step) + 1;
  return {
    text: length === 1 ? `${from}` : `${from}-${to}${step === 1 ? "" : `/${step}`}`,
    values: Array.from({ length }, (_, i) => from + i * step),
    ...(end !== undefined && { end }),
  };
}

/** IANA names only offsets of whole hours. These zones have the others all year. */
const zonesByOffset: ReadonlyMap<string, string> = new Map([
  ["-9:30", "Pacific/Marquesas"],
  ["+3:30", "Asia/Tehran"],
  ["+4:30", "Asia/Kabul"],
  ["+5:30", "Asia/Kolkata"],
  ["+5:45", "Asia/Kathmandu"],
  ["+6:30", "Asia/Yangon"],
  ["+8:45", "Australia/Eucla"],
  ["+9:30", "Australia/Darwin"],
]);

/** Returns the IANA name for a `tz`. Without one, BullMQ uses the time zone of its process. */
export function timeZoneOf(tz: string | undefined): string {
  if (!tz || /^(local|system|default)$/iu.test(tz))
    return Intl.DateTimeFormat().resolvedOptions().timeZone;
  const [, sign, hours, minutes = "00"] = /^(?:utc)?([+-])0?(\d\d?)(?::(\d\d))?$/iu.exec(tz) ?? [];
  if (sign !== undefined) {
    if (minutes !== "00") return zonesByOffset.get(`${sign}${hours}:${minutes}`) ?? tz;
    // These names have the opposite sign.
    return `Etc/GMT${sign === "+" ? "-" : "+"}${hours}`;
  }
  try {
    return Intl.DateTimeFormat("en", { timeZone: tz }).resolvedOptions().timeZone;
  } catch {
    return tz;
  }
}
