/**
 * Evaluates RFC 5545 recurrence rules in local time (see local-times.ts).
 *
 * The days that a rule's BY parts admit depend only on the kind of year: its first weekday, and
 * which years around it are leap years. They are computed once per kind, and the search jumps from
 * one admitted day to the next. The Gregorian calendar repeats after 400 years, so a search that
 * has covered one cycle of periods proves that the rule has no further time.
 */
import type { Slices } from "../../../../common/base/fair-scheduler.ts";
import { parseTime } from "../../../../common/base/rfc3339.ts";
import { DateOf, fixedIntervals, invalidSpec, type LocalTimes } from "./local-times.ts";

const dayMs = 86_400_000;
const weekdays = ["MO", "TU", "WE", "TH", "FR", "SA", "SU"];
const lastYear = 9999;

/** The number of periods in 400 years, by frequency. */
const cyclePeriods = { YEARLY: 400, MONTHLY: 4800, WEEKLY: 20_871, DAILY: 146_097 };
type Frequency = keyof typeof cyclePeriods;
const subDailyMs: Readonly<Record<string, number>> = {
  HOURLY: 3_600_000,
  MINUTELY: 60_000,
  SECONDLY: 1000,
};

/** The minimum and maximum of each numeric rule part. */
const ranges: Readonly<Record<string, readonly [number, number]>> = {
  BYSECOND: [0, 59],
  BYMINUTE: [0, 59],
  BYHOUR: [0, 23],
  BYMONTH: [1, 12],
  BYMONTHDAY: [-31, 31],
  BYYEARDAY: [-366, 366],
  BYWEEKNO: [-53, 53],
  BYSETPOS: [-366, 366],
  INTERVAL: [1, 100_000],
  COUNT: [1, 1000],
};
const patterns: Readonly<Record<string, RegExp>> = {
  FREQ: /^(YEARLY|MONTHLY|WEEKLY|DAILY|HOURLY|MINUTELY|SECONDLY)$/u,
  WKST: /^(MO|TU|WE|TH|FR|SA|SU)$/u,
  UNTIL: /^\d{8}(T\d{6}Z?)?$/u,
  BYDAY: /^([+-]?\d{1,2})?(MO|TU|WE|TH|FR|SA|SU)(,([+-]?\d{1,2})?(MO|TU|WE|TH|FR|SA|SU))*$/u,
};

/** The maximum times of day in a rule, which are held in a list. */
const timesOfDayMax = 1440;

/** The work of one step of a search. A unit takes about 100 ns. */
const stepWork = 1000;

/** The values of a rule's parts, by name. */
type RuleParts = ReadonlyMap<string, string>;

/** @throws QueueError invalid_argument */
function partsOf(text: string): RuleParts {
  const parts = new Map<string, string>();
  const rule = text.trim().toUpperCase();
  for (const part of rule.replace(/^RRULE:/u, "").split(";")) {
    const [name = "", value = ""] = part.split("=");
    if (parts.has(name)) throw invalidSpec("rrule", `${name} appears twice`);
    parts.set(name, value);
    const range = ranges[name];
    if (range === undefined) {
      if (patterns[name]?.test(value)) continue;
      throw invalidSpec("rrule", `cannot read ${part || "an empty part"}`);
    }
    const [low, high] = range;
    for (const item of value.split(",")) {
      const isIn = /^[+-]?\d+$/u.test(item) && Number(item) >= low && Number(item) <= high;
      if (isIn && (low >= 0 || Number(item) !== 0)) continue;
      const advice = name === "COUNT" ? "; use maxRuns for more" : "";
      throw invalidSpec("rrule", `${name} must be ${low} to ${high}${advice}`);
    }
  }
  if (!parts.has("FREQ")) throw invalidSpec("rrule", "needs FREQ");
  return parts;
}

/** Returns the distinct numbers of a part in ascending order, or null if it is absent. */
function numbersOf(parts: RuleParts, name: string): number[] | null {
  const items = parts.get(name)?.split(",");
  return items ? [...new Set(items.map(Number))].sort((a, b) => a - b) : null;
}

/**
 * Rejects what RFC 5545 forbids, but what stored rules may contain.
 * @throws QueueError invalid_argument
 */
export function checkNewRule(text: string): void {
  const parts = partsOf(text);
  const isMonthlyOrYearly = /^(MONTHLY|YEARLY)$/u.test(parts.get("FREQ") ?? "");
  if (!isMonthlyOrYearly && /\d/u.test(parts.get("BYDAY") ?? "")) {
    throw invalidSpec("rrule", "can number a weekday in BYDAY only with FREQ=MONTHLY or YEARLY");
  }
  if (/(?<!\d)0+[A-Z]/u.test(parts.get("BYDAY") ?? "")) {
    throw invalidSpec("rrule", "numbers the weekdays in BYDAY from 1 or -1");
  }
  for (const name of ["INTERVAL", "COUNT"]) {
    if (parts.get(name)?.includes(",")) throw invalidSpec("rrule", `${name} must be one number`);
  }
  const until = parts.get("UNTIL");
  const asTime = `${until}T000000`.replace(/^(....)(..)(..)T(..)(..)(..).*/u, "$1-$2-$3T$4:$5:$6Z");
  if (until !== undefined && parseTime(asTime) === undefined) {
    throw invalidSpec("rrule", "UNTIL must be a valid date");
  }
}

/** Returns a rule's UNTIL with its fields read as UTC, or null if it has none. */
export function untilOf(text: string): { ms: number; isUtc: boolean; isDate: boolean } | null {
  const match = /UNTIL=(\d{4})(\d\d)(\d\d)(?:T(\d\d)(\d\d)(\d\d)(Z)?)?/iu.exec(text);
  if (!match) return null;
  const at = (group: number) => Number(match[group] ?? 0);
  const ms = DateOf.UTC(at(1), at(2) - 1, at(3), at(4), at(5), at(6));
  return { ms, isUtc: match[7] !== undefined, isDate: match[4] === undefined };
}

/**
 * Parses a recurrence rule. The caller applies UNTIL, which may be an instant.
 * @param start - DTSTART, in local time
 * @throws QueueError invalid_argument
 */
export function parseRule(text: string, start: number): LocalTimes {
  const parts = partsOf(text);
  const unitMs = subDailyMs[parts.get("FREQ") ?? ""];
  if (unitMs !== undefined && [...parts.keys()].some((name) => name.startsWith("BY"))) {
    const advice = "use FREQ=DAILY and list the times with BYHOUR, BYMINUTE and BYSECOND";
    throw invalidSpec("rrule", `cannot have BY parts with FREQ=${parts.get("FREQ")}; ${advice}`);
  }
  const [interval = 1] = numbersOf(parts, "INTERVAL") ?? [];
  const times = unitMs ? fixedIntervals(unitMs * interval, start) : new RuleTimes(parts, start);
  const [count] = numbersOf(parts, "COUNT") ?? [];
  const all = count === undefined ? times : firstTimes(times, start, count);
  return {
    isEveryHour: unitMs !== undefined,
    next: (after) => all.next(Math.max(after, start - 1)),
  };
}

/** Returns the first `count` times from `start`. They are counted once, and only as far as needed. */
function firstTimes(times: Pick<LocalTimes, "next">, start: number, count: number): typeof times {
  let left = count;
  let last = start - 1;
  return {
    *next(after) {
      while (left > 0 && last <= after) {
        const from = last;
        const next = yield* times.next(from);
        // A concurrent search may have counted this time.
        if (last !== from) continue;
        left = next === 0 ? 0 : left - 1;
        last = next || last;
      }
      return after < last ? yield* times.next(after) : 0;
    },
  };
}

/** Days are numbered from 1 January 1970, and weekdays from Monday. */
const firstDayOf = (year: number, month = 0) => DateOf.UTC(year, month, 1) / dayMs;
const dateOf = (day: number) => new DateOf(day * dayMs);
const weekdayOf = (day: number) => (((day + 3) % 7) + 7) % 7;
const weekStartOf = (parts: RuleParts) => weekdays.indexOf(parts.get("WKST") ?? "MO");

/** Returns whether `positions`, which count from 1 or backwards from -1, name the item `index`. */
function hasPosition(positions: readonly number[] | null, index: number, length: number): boolean {
  return positions === null || positions.includes(index + 1) || positions.includes(index - length);
}

/** The days that a rule's BY parts admit. */
class AdmittedDays {
  /** The units of work since the search last yielded. */
  work = 0;
  private readonly months: readonly number[] | null;
  private readonly monthDays: readonly number[] | null;
  private readonly yearDays: readonly number[] | null;
  private readonly weeks: readonly number[] | null;
  /** The positions of each weekday in its month or year; null for all of them. */
  private readonly weekdays: readonly (readonly number[] | null)[];
  private readonly countsInYear: boolean;
  private readonly weekStart: number;
  /** By kind of year and day of the year: the next admitted day of that year, or -1. */
  private readonly kinds = new Map<number, Int16Array>();
  /** The year of the last lookup. */
  private year: { firstDay: number; table: Int16Array } = { firstDay: 0, table: new Int16Array() };

  constructor(parts: RuleParts, startDay: number) {
    const frequency = parts.get("FREQ");
    const isYearly = frequency === "YEARLY";
    const isLong = isYearly || frequency === "MONTHLY";
    // Without a part that selects days, RFC 5545 derives them from DTSTART.
    const isDerived = !["BYWEEKNO", "BYYEARDAY", "BYMONTHDAY", "BYDAY"].some((n) => parts.has(n));
    const start = dateOf(startDay);
    const startMonth = isDerived && isYearly ? [start.getUTCMonth() + 1] : null;
    this.months = numbersOf(parts, "BYMONTH") ?? startMonth;
    this.monthDays = isDerived && isLong ? [start.getUTCDate()] : numbersOf(parts, "BYMONTHDAY");
    this.yearDays = numbersOf(parts, "BYYEARDAY");
    this.weeks = numbersOf(parts, "BYWEEKNO");
    const isStartWeekday = isDerived && frequency === "WEEKLY";
    const items = (isStartWeekday ? weekdays[weekdayOf(startDay)] : parts.get("BYDAY"))?.split(",");
    this.weekdays = weekdays.map((name) => {
      const own = items?.filter((item) => item.endsWith(name));
      const positions = own?.map((item) => (isLong ? Number(item.slice(0, -2)) : 0));
      return positions === undefined || positions.includes(0) ? null : positions;
    });
    this.countsInYear = isYearly && this.months === null;
    this.weekStart = weekStartOf(parts);
  }

  /** Returns the first admitted day in [from, end), or `end` if there is none. */
  first(from: number, end: number): number {
    this.work++;
    for (let day = from; day < end;) {
      if (this.year.table[day - this.year.firstDay] === undefined) this.enterYear(day);
      const { firstDay, table } = this.year;
      const found = table[day - firstDay] ?? -1;
      if (found >= 0) return Math.min(firstDay + found, end);
      day = firstDay + table.length;
    }
    return end;
  }

  private enterYear(day: number): void {
    const year = dateOf(day).getUTCFullYear();
    const firstDay = firstDayOf(year);
    // Week numbers also depend on the lengths of the adjacent years.
    const isLeap = (offset: number) =>
      firstDayOf(year + offset + 1) - firstDayOf(year + offset) > 365;
    const leapYear = (this.weeks ? [0, -1, 1] : [0]).findIndex(isLeap);
    const kind = 7 * leapYear + weekdayOf(firstDay);
    this.work += 8;
    let table = this.kinds.get(kind);
    if (!table) {
      this.work += stepWork;
      table = new Int16Array(firstDayOf(year + 1) - firstDay);
      for (let month = 11; month >= 0; month--) this.fillMonth(table, year, month);
      this.kinds.set(kind, table);
    }
    this.year = { firstDay, table };
  }

  private fillMonth(table: Int16Array, year: number, month: number): void {
    const [yearStart, monthStart] = [firstDayOf(year), firstDayOf(year, month)];
    const length = firstDayOf(year, month + 1) - monthStart;
    const isMonthAdmitted = hasPosition(this.months, month, 12);
    const weekOnes = this.weeks ? [-1, 0, 1, 2].map((offset) => this.weekOne(year + offset)) : [];
    for (let inMonth = length - 1; inMonth >= 0; inMonth--) {
      const day = monthStart + inMonth;
      const inYear = day - yearStart;
      const index = this.countsInYear ? inYear : inMonth;
      const before = Math.floor(index / 7);
      const after = Math.floor(((this.countsInYear ? table.length : length) - 1 - index) / 7);
      const isAdmitted =
        isMonthAdmitted &&
        hasPosition(this.monthDays, inMonth, length) &&
        hasPosition(this.yearDays, inYear, table.length) &&
        hasPosition(this.weekdays[weekdayOf(day)] ?? null, before, before + after + 1) &&
        (this.weeks === null || this.isInWeeks(day, weekOnes));
      table[inYear] = isAdmitted ? inYear : (table[inYear + 1] ?? -1);
    }
  }

  /** Returns the first day of week 1, the first week with at least four days in the year. */
  private weekOne(year: number): number {
    const fourth = firstDayOf(year) + 3;
    return fourth - ((weekdayOf(fourth) - this.weekStart + 7) % 7);
  }

  /** @param weekOnes - the first days of consecutive years' week 1, around `day` */
  private isInWeeks(day: number, weekOnes: readonly number[]): boolean {
    const i = weekOnes.findLastIndex((first) => first <= day);
    const [first, end] = [weekOnes[i] ?? 0, weekOnes[i + 1] ?? 0];
    return hasPosition(this.weeks, Math.floor((day - first) / 7), (end - first) / 7);
  }
}

/** The times of a daily or less frequent rule. */
class RuleTimes {
  private readonly frequency: Frequency;
  private readonly interval: number;
  private readonly days: AdmittedDays;
  /** In ms since midnight, ascending. */
  private readonly timesOfDay: readonly number[];
  private readonly setPositions: readonly number[] | null;
  /** A day on which a week begins. */
  private readonly weekOrigin: number;
  private readonly firstPeriod: number;

  constructor(parts: RuleParts, start: number) {
    const startDay = Math.floor(start / dayMs);
    const date = new DateOf(start);
    const hours = numbersOf(parts, "BYHOUR") ?? [date.getUTCHours()];
    const minutes = numbersOf(parts, "BYMINUTE") ?? [date.getUTCMinutes()];
    const seconds = numbersOf(parts, "BYSECOND") ?? [date.getUTCSeconds()];
    if (hours.length * minutes.length * seconds.length > timesOfDayMax) {
      throw invalidSpec("rrule", `must name at most ${timesOfDayMax} times of a day`);
    }
    this.timesOfDay = hours.flatMap((hour) =>
      minutes.flatMap((minute) => seconds.map((s) => 1000 * (3600 * hour + 60 * minute + s))),
    );
    this.frequency = parts.get("FREQ") as Frequency;
    this.interval = numbersOf(parts, "INTERVAL")?.[0] ?? 1;
    this.days = new AdmittedDays(parts, startDay);
    // Leave out positions that no period has, so that they cost nothing.
    const periodDays = Math.ceil(cyclePeriods.DAILY / cyclePeriods[this.frequency]);
    const isPossible = (position: number) =>
      Math.abs(position) <= periodDays * this.timesOfDay.length;
    this.setPositions = numbersOf(parts, "BYSETPOS")?.filter(isPossible) ?? null;
    this.weekOrigin = 4 + weekStartOf(parts);
    this.firstPeriod = this.periodOf(startDay);
  }

  *next(after: number): Slices<number> {
    const { interval, days } = this;
    if (this.setPositions?.length === 0) return 0;
    let day = Math.floor(after / dayMs);
    const cycleEnd = this.periodOf(day) + (cyclePeriods[this.frequency] + 1) * interval;
    const lastPeriod = this.periodOf(firstDayOf(lastYear + 1) - 1);
    const end = this.firstDayIn(Math.min(cycleEnd, lastPeriod) + 1);
    while (day < end) {
      for (; days.work >= stepWork; days.work -= stepWork) yield;
      const yearLater = Math.min(day + 366, end);
      day = days.first(day, yearLater);
      if (day === yearLater) continue;
      const period = this.periodOf(day);
      const skipped = (((period - this.firstPeriod) % interval) + interval) % interval;
      const time = skipped === 0 ? this.timeIn(period, day, after) : undefined;
      if (time !== undefined) return time;
      if (period - skipped + interval > lastPeriod) break;
      day = this.firstDayIn(period - skipped + interval);
    }
    return 0;
  }

  /** Returns the period's first time after `after`. No day before `fromDay` has one. */
  private timeIn(period: number, fromDay: number, after: number): number | undefined {
    const { setPositions, timesOfDay } = this;
    const end = this.firstDayIn(period + 1);
    this.days.work += 2 + (setPositions?.length ?? timesOfDay.length) / 8;
    const days: number[] = [];
    const begin = setPositions ? this.firstDayIn(period) : fromDay;
    for (let day = this.days.first(begin, end); day < end; day = this.days.first(day + 1, end)) {
      days.push(day);
      const time = setPositions ? undefined : timesOfDay.find((ms) => day * dayMs + ms > after);
      if (time !== undefined) return day * dayMs + time;
    }
    const count = days.length * timesOfDay.length;
    let first: number | undefined;
    for (const position of setPositions ?? []) {
      const index = position > 0 ? position - 1 : count + position;
      if (index < 0 || index >= count) continue;
      const day = days[Math.floor(index / timesOfDay.length)] ?? 0;
      const time = day * dayMs + (timesOfDay[index % timesOfDay.length] ?? 0);
      if (time > after) first = Math.min(first ?? time, time);
    }
    return first;
  }

  private periodOf(day: number): number {
    if (this.frequency === "DAILY") return day;
    if (this.frequency === "WEEKLY") return Math.floor((day - this.weekOrigin) / 7);
    const date = dateOf(day);
    const year = date.getUTCFullYear();
    return this.frequency === "YEARLY" ? year : 12 * year + date.getUTCMonth();
  }

  private firstDayIn(period: number): number {
    if (this.frequency === "DAILY") return period;
    if (this.frequency === "WEEKLY") return 7 * period + this.weekOrigin;
    if (this.frequency === "YEARLY") return firstDayOf(period);
    return firstDayOf(Math.floor(period / 12), period % 12);
  }
}
