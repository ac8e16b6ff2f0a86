/**
 * The calendar converts local times (local-times.ts) to instants using time-zone rules
 * (zone-rules.ts), and applies the schedule's policy to times that a clock change skips or repeats.
 */
import type { Calendar, ScheduleSpec } from "../../../../common/base/calendar.ts";
import { oneSlice, type Slices } from "../../../../common/base/fair-scheduler.ts";
import { formatTime, parseTime } from "../../../../common/base/rfc3339.ts";
import { rejectForeignSyntax } from "./foreign-syntax.ts";
import {
  checkCronHasDay,
  fixedIntervals,
  invalidSpec,
  type LocalTimes,
  parseCron,
} from "./local-times.ts";
import { checkNewRule, parseRule, untilOf } from "./recurrence.ts";
import type { Zone, ZoneRules } from "./zone-rules.ts";

/** The maximum number of cached timetables. Each takes a few KiB. */
const timetablesMax = 1024;

/** A sequence of instants, in ms since 1970. */
interface Timetable {
  /** Returns the first instant after `after`, or 0 if there is none. */
  next(after: number): Slices<number>;
}

/** A timetable with its last result, which is valid for any time in [after, next). */
interface CachedTimetable {
  readonly table: Timetable;
  after: number;
  next: number;
}

export class ZoneCalendar implements Calendar {
  computed = 0;
  private readonly zones: ZoneRules;
  /** An LRU cache by normalized spec, least recently used first. */
  private readonly tables = new Map<string, CachedTimetable>();
  private lastSpec = "";

  constructor(zones: ZoneRules) {
    this.zones = zones;
  }

  get rules(): string {
    return this.zones.version;
  }

  *normalize(when: ScheduleSpec, isPlainCron = false): Slices<string> {
    const given = (["cron", "rrule", "everySeconds", "times"] as const).filter(
      (name) => when[name] !== undefined,
    );
    if (given.length === 0) {
      throw invalidSpec("cron", "is required, or one of rrule, everySeconds, times");
    }
    if (given.length > 1) {
      throw invalidSpec(
        given[1] ?? "cron",
        "must be the only one of cron, rrule, everySeconds, times",
      );
    }
    if (!isPlainCron)
      rejectForeignSyntax(when, (local, name) => instantOf(this.zones.zone(name), local));
    const startMs = timeOf(when, "startAt");
    const endMs = timeOf(when, "endAt");
    if (startMs !== null && endMs !== null && endMs < startMs) {
      throw invalidSpec("endAt", "must not be before startAt");
    }
    const { timeZone = "UTC" } = when;
    const zone = this.zones.zone(timeZone);
    const isLocal = when.cron !== undefined || when.rrule !== undefined;
    for (const name of ["skippedTime", "repeatedTime"] as const) {
      if (!isLocal && when[name] !== undefined)
        throw invalidSpec(name, "belongs to cron and rrule");
    }
    const local = isLocal ? localTimes(when, zone, startMs) : null;
    if (when.cron !== undefined) yield* checkCronHasDay(when.cron);
    if (when.rrule !== undefined) checkNewRule(when.rrule);
    const text = JSON.stringify({
      cron: when.cron?.trim(),
      rrule: when.rrule?.trim(),
      everySeconds: when.everySeconds,
      times: when.times && sortedTimes(when.times).map(formatTime),
      timeZone,
      startAt: startMs === null ? undefined : formatTime(startMs),
      endAt: endMs === null ? undefined : formatTime(endMs),
      ...(local && {
        skippedTime: when.skippedTime ?? (local.isEveryHour ? "skip" : "run"),
        repeatedTime: when.repeatedTime ?? (local.isEveryHour ? "twice" : "once"),
      }),
    });
    if ((yield* this.next(text, Math.max(startMs ?? 0, 1) - 1)) === 0)
      throw invalidSpec(given[0] ?? "", "has no time");
    return text;
  }

  *next(text: string, afterMs: number): Slices<number> {
    const cached = this.tableOf(text);
    if (cached.after <= afterMs && (afterMs < cached.next || cached.next === 0)) return cached.next;
    const search = cached.table.next(afterMs);
    for (;;) {
      const { done, value } = search.next();
      this.computed++;
      yield;
      if (!done) continue;
      cached.next = value;
      cached.after = afterMs;
      return value;
    }
  }

  private tableOf(text: string): CachedTimetable {
    let cached = this.tables.get(text);
    // Thousands of consecutive schedules may use the same timetable.
    if (cached && text === this.lastSpec) return cached;
    this.lastSpec = text;
    if (cached) this.tables.delete(text);
    else {
      cached = { table: this.build(text), after: Number.POSITIVE_INFINITY, next: 0 };
      // Parsing a list of 1,000 times takes as long as a dozen steps.
      this.computed += text.length >> 11;
    }
    this.tables.set(text, cached);
    for (const oldest of this.tables.keys()) {
      if (this.tables.size <= timetablesMax) break;
      this.tables.delete(oldest);
    }
    return cached;
  }

  private build(text: string): Timetable {
    const when = JSON.parse(text) as ScheduleSpec;
    const startMs = timeOf(when, "startAt");
    const endMs = timeOf(when, "endAt") ?? Number.POSITIVE_INFINITY;
    const all = upTo(this.allTimes(when, startMs), endMs);
    return { next: (after) => all.next(startMs === null ? after : Math.max(after, startMs - 1)) };
  }

  private allTimes(when: ScheduleSpec, startMs: number | null): Timetable {
    const { everySeconds, times, timeZone = "UTC" } = when;
    if (everySeconds !== undefined) return fixedIntervals(everySeconds * 1000, startMs ?? 0);
    if (times !== undefined) {
      const sorted = sortedTimes(times);
      return { next: (after) => oneSlice(() => sorted.find((time) => time > after) ?? 0) };
    }
    const zone = this.zones.zone(timeZone);
    const local = localTimes(when, zone, startMs);
    const until = untilOf(when.rrule ?? "");
    if (!until) return new ZonedTimes(local, zone, when);
    if (until.isUtc) return upTo(new ZonedTimes(local, zone, when), until.ms);
    // A date includes the whole local day.
    const lastMs = until.ms + (until.isDate ? 86_400_000 - 1 : 0);
    return new ZonedTimes(upTo(local, lastMs), zone, when);
  }
}

function upTo(times: Timetable, lastMs: number): Timetable {
  return {
    *next(after) {
      const next = yield* times.next(after);
      return next > lastMs ? 0 : next;
    },
  };
}

/** Converts a local time to an instant. Near a clock change, either offset may be used. */
function instantOf(zone: Zone, local: number): number {
  const offsetAt = (time: number) => zone.offsets[periodAt(zone, time)] ?? 0;
  return local - offsetAt(local - offsetAt(local));
}

function sortedTimes(texts: readonly string[]): number[] {
  const times = texts.map((text, i) => {
    const time = parseTime(text);
    if (time === undefined || time <= 0)
      throw invalidSpec(`times[${i}]`, "must be an RFC 3339 time");
    return time;
  });
  return [...new Set(times)].sort((a, b) => a - b);
}

function localTimes(when: ScheduleSpec, zone: Zone, startMs: number | null): LocalTimes {
  if (when.cron !== undefined) return parseCron(when.cron);
  if (startMs === null)
    throw invalidSpec("startAt", "is required with rrule, which counts from there");
  const offset = zone.offsets[periodAt(zone, startMs)] ?? 0;
  return parseRule(when.rrule ?? "", startMs + offset);
}

/** Returns the index of the UTC offset that is in effect at `time`. */
function periodAt({ ends }: Zone, time: number): number {
  let low = 0;
  let high = ends.length - 1;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (time < (ends[middle] ?? 0)) high = middle;
    else low = middle + 1;
  }
  return low;
}

/**
 * Between two clock changes, an instant is its local time minus a fixed offset. At a change,
 * `skippedTime` and `repeatedTime` decide.
 */
class ZonedTimes implements Timetable {
  private readonly local: Timetable;
  private readonly zone: Zone;
  private readonly runsSkipped: boolean;
  private readonly runsOnce: boolean;

  constructor(local: Timetable, zone: Zone, { skippedTime, repeatedTime }: ScheduleSpec) {
    this.local = local;
    this.zone = zone;
    this.runsSkipped = skippedTime === "run";
    this.runsOnce = repeatedTime === "once";
  }

  *next(after: number): Slices<number> {
    const { ends, offsets } = this.zone;
    let from = after;
    let [asked, next] = [0, 0];
    for (let i = periodAt(this.zone, after); ; i++) {
      const offset = offsets[i] ?? 0;
      const end = ends[i] ?? Number.POSITIVE_INFINITY;
      // West of Greenwich, 1970 begins before the local time 0, which would read as no time.
      const localFrom = Math.max(from + offset, this.repeatedUntil(i), 0);
      // A distant time is searched once, not again after every clock change before it.
      if (localFrom < asked || localFrom >= next) {
        // Every time may be skipped, in each of hundreds of years.
        if (next !== 0) yield;
        [asked, next] = [localFrom, yield* this.local.next(localFrom)];
      }
      if (next === 0) return 0;
      if (next - offset < end) return next - offset;
      // The clock changes first. A skipped local time runs at the change, if at all.
      const isSkipped = next < end + (offsets[i + 1] ?? offset);
      if (isSkipped && this.runsSkipped) return end;
      from = end - 1;
    }
  }

  /** Returns the local time up to which period `i` repeats the previous period. */
  private repeatedUntil(i: number): number {
    const begin = this.zone.ends[i - 1];
    const before = this.zone.offsets[i - 1];
    if (!this.runsOnce || begin === undefined || before === undefined) return 0;
    return begin + before - 1;
  }
}

function timeOf(when: ScheduleSpec, name: "startAt" | "endAt"): number | null {
  const text = when[name];
  if (text === undefined) return null;
  const time = parseTime(text);
  if (time === undefined || time < 0)
    throw invalidSpec(name, "must be an RFC 3339 time from 1970 on");
  return time;
}
