/**
 * Recognizes the syntax of other schedulers. An expression that its author may mean differently
 * than QuorumQ would read it is rejected, and the error contains the fields to use instead. Only
 * new input is checked, so stored schedules keep their meaning.
 */
import type { ScheduleSpec } from "../../../../common/base/calendar.ts";
import { formatTime, parseTime } from "../../../../common/base/rfc3339.ts";
import { invalidSpec } from "./local-times.ts";

/** The fields of a request that express the same times. */
type Translation = ScheduleSpec & { readonly spreadSeconds?: number };

interface Diagnosis {
  /** Completes the sentence "cron …". */
  readonly problem: string;
  /** Each meaning that the expression may have, with its name if there are several. */
  readonly readings: readonly (readonly [Translation | null, string?])[];
}

interface CronFields {
  readonly second: string;
  readonly minute: string;
  readonly hour: string;
  readonly day: string;
  readonly month: string;
  readonly weekday: string;
  readonly year: string;
}

const weekdays = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const months = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC".split(" ");

/** The first value, the number of values, and the names of each field. */
const domains = {
  second: [0, 60, []],
  minute: [0, 60, []],
  hour: [0, 24, []],
  day: [1, 31, []],
  month: [1, 12, months],
  weekday: [0, 7, weekdays],
} as const;
type FieldName = keyof typeof domains;
const fieldNames = Object.keys(domains) as FieldName[];

/** Converts a local time, given as if it were UTC, to an instant. */
type ToInstant = (localMs: number, timeZone: string) => number;

/** @throws QueueError invalid_argument, with the translation if there is one */
export function rejectForeignSyntax({ cron, rrule }: ScheduleSpec, toInstant: ToInstant): void {
  const diagnosis =
    cron === undefined ? diagnoseRule(rrule ?? "", toInstant) : diagnoseCron(cron.trim());
  if (!diagnosis) return;
  const advice = diagnosis.readings.flatMap(([translation, name]) =>
    translation ? `${JSON.stringify(translation)}${name ? ` for ${name}` : ""}` : [],
  );
  const use = advice.length > 0 ? `; use ${advice.join(", or ")}` : "";
  throw invalidSpec(cron === undefined ? "rrule" : "cron", diagnosis.problem + use);
}

const found = (problem: string, only: Translation | null = null): Diagnosis => ({
  problem,
  readings: [[only]],
});

function diagnoseCron(text: string): Diagnosis | null {
  const [, timeZone, rest = ""] = /^(?:CRON_)?TZ=(\S+)\s+(.*)$/su.exec(text) ?? [];
  if (timeZone !== undefined) {
    const { readings } = diagnoseCron(rest) ?? found("", { cron: rest });
    return {
      problem: "cannot have a time zone prefix",
      readings: readings.map(([spec, ...name]) => [spec && { ...spec, timeZone }, ...name]),
    };
  }
  const upper = text.toUpperCase();
  const parts = (/^CRON\((.*)\)$/su.exec(upper)?.[1] ?? upper).trim().split(/\s+/u);
  const isEventBridge = parts[2] === "?" || parts[4] === "?" || /^\d{4}/u.test(parts[5] ?? "");
  if (parts.length === 6 && (upper.startsWith("CRON(") || isEventBridge)) {
    const problem = "is in AWS EventBridge's syntax, which begins with the minute";
    return found(`${problem} and ends with the year`, fromQuartz(fieldsOf(["0", ...parts])));
  }
  if (upper.includes("FREQ=")) return found("cannot be a recurrence rule", { rrule: text });
  const whole = diagnoseInterval(text) ?? diagnoseSystemd(text);
  if (whole || parts.length < 5 || parts.length > 7) return whole;
  const fields = fieldsOf(parts.length === 5 ? ["0", ...parts] : parts);
  if (parts.length === 7) return found("cannot have Quartz's year field", fromQuartz(fields));
  return (
    diagnoseJenkins(fields) ??
    diagnoseWeekdays(fields) ??
    diagnoseDays(fields, parts.length === 6) ??
    diagnoseRanges(fields)
  );
}

function fieldsOf(parts: readonly string[]): CronFields {
  const [second = "", minute = "", hour = "", day = "", month = "", weekday = ""] = parts;
  return { second, minute, hour, day, month, weekday, year: parts[6] ?? "*" };
}

const unitSeconds: Readonly<Record<string, number>> = { s: 1, m: 60, h: 3600, d: 86_400 };

/** EventBridge's `rate(…)` and `at(…)`, Go's `@every`, and `@reboot`. */
function diagnoseInterval(text: string): Diagnosis | null {
  if (/^@reboot$/iu.test(text)) {
    return found("cannot be @reboot; create a task when your application starts instead");
  }
  const time = /^at\((.*)\)$/iu.exec(text)?.[1];
  if (time !== undefined) return found("cannot be a single time", { times: [`${time}Z`] });
  const [, rate, every] = /^(?:rate\((.*)\)|@every\s+(.*))$/u.exec(text.toLowerCase()) ?? [];
  const duration = rate ?? every;
  if (duration === undefined) return null;
  let everySeconds = 0;
  const term = /([\d.]+)\s*(s(?:econds?)?|m(?:inutes?)?|h(?:ours?)?|d(?:ays?)?)/gu;
  const unread = duration.replace(term, (_, count: string, unit: string) => {
    everySeconds += Number(count) * (unitSeconds[unit.charAt(0)] ?? 0);
    return "";
  });
  const isWhole = unread.trim() === "" && Number.isInteger(everySeconds) && everySeconds > 0;
  return isWhole
    ? found("cannot be an interval", { everySeconds })
    : found("cannot be an interval; use everySeconds, which takes whole seconds");
}

const systemdShorthands = new Map([
  ["minutely", "* * * * *"],
  ["hourly", "0 * * * *"],
  ["daily", "0 0 * * *"],
  ["weekly", "0 0 * * MON"],
  ["monthly", "0 0 1 * *"],
  ["quarterly", "0 0 1 1,4,7,10 *"],
  ["semiannually", "0 0 1 1,7 *"],
  ["yearly", "0 0 1 1 *"],
  ["annually", "0 0 1 1 *"],
]);

/** `[weekdays] [[year-]month-day] [hour:minute[:second]] [zone]` */
function diagnoseSystemd(text: string): Diagnosis | null {
  const problem = "cannot be a systemd calendar event";
  const tokens = text.replace(/^OnCalendar=/iu, "").split(/\s+/u);
  if (tokens.length > 4) return text.includes(":") ? found("cannot contain a colon") : null;
  const take = (pattern: RegExp) => (pattern.test(tokens[0] ?? "") ? tokens.shift() : undefined);
  const shorthand = systemdShorthands.get(tokens[0]?.toLowerCase() ?? "");
  if (shorthand !== undefined) tokens.shift();
  const days = take(/^(sun|mon|tue|wed|thu|fri|sat)[a-z,.-]*$/iu);
  const date = take(/^[\d*][\d*,./]*([-~][\d*,./]+){1,2}$/u);
  const time = take(/^[\d*,./]+(:[\d*,./]+){1,2}$/u);
  const timeZone = take(/^[A-Z][\w/+-]+$/u);
  if (tokens.length > 0 || (shorthand ?? days ?? date ?? time) === undefined) return null;
  const split = (part: string, separator: RegExp) =>
    part.split(separator).map((item) => item.replaceAll("..", "-").replace(/\b0+(?=\d)/gu, ""));
  const [hour = "", minute = "", second = "0"] = split(time ?? "0:0", /:/u);
  const [last = "", month = "", year = "*"] = split(date ?? "*-*", /[-~]/u).reverse();
  const day = date?.includes("~") ? `L-${Number(last) - 1}`.replace("L-0", "L") : last;
  const names = days?.toUpperCase().replace(/([A-Z]{3})[A-Z]*/gu, "$1");
  const weekday = names?.replaceAll("..", "-").replace(/,$/u, "") ?? "*";
  const fields = requireBothDays({ second, minute, hour, day, month, weekday, year });
  const isExpressible = !day.includes("NaN") && !second.includes(".");
  const spec = shorthand ? { cron: shorthand } : isExpressible && translate(fields);
  return found(problem, spec ? { ...spec, ...(timeZone && { timeZone }) } : null);
}

/** `H` stands for a value that Jenkins derives from the job's name, as `spreadSeconds` does. */
function diagnoseJenkins(fields: CronFields): Diagnosis | null {
  const hash = /\bH\b(?:\((\d+)-(\d+)\))?(?:\/(\d+))?/gu;
  const widths = { minute: 0, hour: 0 };
  const plain = { ...fields };
  for (const name of fieldNames) {
    const [first, size] = domains[name];
    plain[name] = fields[name].replace(hash, (_, low?: string, high?: string, step?: string) => {
      const width = Number(step ?? (low ? Number(high) - Number(low) + 1 : size));
      if (name === "minute" || name === "hour") widths[name] = width;
      return step ? `${low ? `${low}-${high}` : "*"}/${step}` : (low ?? String(first));
    });
  }
  if (fieldNames.every((name) => plain[name] === fields[name])) return null;
  const isWholeHour = fields.minute === "H";
  const spreadSeconds = 60 * widths.minute * ((isWholeHour && widths.hour) || 1);
  const spec = translate(requireBothDays(plain));
  const spread = spreadSeconds > 0 && { spreadSeconds };
  return found("cannot have Jenkins's H", spec && { ...spec, ...spread });
}

function diagnoseWeekdays(fields: CronFields): Diagnosis | null {
  const { day, weekday } = fields;
  if (weekday === "L") return found("cannot have Quartz's L for Saturday", fromQuartz(fields));
  // Quartz requires a question mark, and has no day 0.
  const numbers = weekday.match(/(?<![#/\d])\d+/gu) ?? [];
  if (day === "?" && numbers.length > 0 && numbers.every((text) => Number(text) > 0)) {
    return {
      problem: "has a ? and a weekday number, which Quartz counts from 1 = Sunday and cron from 0",
      readings: [
        [fromQuartz(fields), "Quartz"],
        [translate({ ...fields, weekday: weekdayNames(weekday, 0) }), "Spring and cron"],
      ],
    };
  }
  // In 1/2, some implementations count up to 6 (Saturday) and others up to 7 (Sunday).
  const stepsUpTo = (last: number) =>
    weekday.replace(/(?<![-\w])(\w+)\/(\d+)/gu, (item, from: string, step: string) => {
      const first = numberOf(from, "weekday");
      const isAmbiguous = first > 0 && (7 - first) % Number(step) === 0;
      return isAmbiguous ? `${first}-${Math.max(first, last)}/${step}` : item;
    });
  if (stepsUpTo(6) === weekday) return null;
  return {
    problem: "has a weekday step that includes Sunday in some schedulers only",
    readings: [
      [translate({ ...fields, weekday: stepsUpTo(6) }), "a week that ends on Saturday"],
      [translate({ ...fields, weekday: stepsUpTo(7) }), "one that ends on Sunday"],
    ],
  };
}

const isAny = (field: string) => /^[*?](,|$)/u.test(field);

function requireBothDays(fields: CronFields): CronFields {
  if (isAny(fields.day) || isAny(fields.weekday)) return fields;
  return { ...fields, weekday: `+${fields.weekday}` };
}

/**
 * If both day fields are restricted, POSIX cron requires either to match. Vixie cron requires both
 * if one begins with an asterisk, and Spring, which has six fields, always does.
 */
function diagnoseDays(fields: CronFields, hasSeconds: boolean): Diagnosis | null {
  const { second, day, weekday } = fields;
  if (isAny(day) || isAny(weekday) || weekday.startsWith("+")) return null;
  if (!hasSeconds && !day.startsWith("*") && !weekday.startsWith("*")) return null;
  const either = { day: day.replace(/^\*/u, "1-31"), weekday: weekday.replace(/^\*/u, "0-6") };
  const dialect = hasSeconds ? "Spring" : "Vixie cron";
  return {
    problem:
      "restricts both the day of the month and the weekday, which schedulers combine differently",
    readings: [
      [translate(requireBothDays(fields)), `days that match both, as in ${dialect}`],
      [second === "0" ? translate({ ...fields, ...either }) : null, "days that match either"],
    ],
  };
}

function diagnoseRanges(fields: CronFields): Diagnosis | null {
  const { second, minute, hour, day, month } = fields;
  if ([second, minute, hour, month].some((field) => field.includes("?"))) {
    return found("can have a ? only for the day of the month or the weekday");
  }
  if (day.startsWith("L-")) return found("cannot have an offset from L", translate(fields));
  if (fieldNames.every((name) => unwrapped(fields[name], name) === fields[name])) return null;
  return found("cannot have a range that wraps around", translate(fields));
}

function fromQuartz(fields: CronFields): Translation | null {
  const weekday = fields.weekday === "L" ? "SAT" : weekdayNames(fields.weekday, 1);
  return translate({ ...fields, weekday: weekday.replace(/(?<![-\w])(\w+)\//gu, "$1-SAT/") });
}

/** Replaces weekday numbers with names. @param sunday - the number of Sunday */
function weekdayNames(field: string, sunday: number): string {
  return field.replace(/(?<![#/\d])\d+/gu, (text) =>
    Number(text) > 7 ? text : (weekdays[(Number(text) - sunday) % 7] ?? text),
  );
}

/** Writes fields in QuorumQ's syntax. Returns null if that is impossible. */
function translate(fields: CronFields): Translation | null {
  const [, firstYear, lastYear = firstYear] = /^(\d{4})(?:-(\d{4}))?$/u.exec(fields.year) ?? [];
  if (firstYear === undefined && !isAny(fields.year)) return null;
  const years = firstYear !== undefined && {
    startAt: `${firstYear}-01-01T00:00:00Z`,
    endAt: `${lastYear}-12-31T23:59:59Z`,
  };
  if (fields.day.startsWith("L-")) {
    const rrule = beforeLastDay(fields);
    return rrule === null ? null : { rrule, startAt: "2000-01-01T00:00:00Z", ...years };
  }
  const parts = fieldNames.map((name) => unwrapped(fields[name].replace("?", "*"), name));
  return { cron: parts.slice(parts[0] === "0" ? 1 : 0).join(" "), ...years };
}

/** Returns the recurrence rule for a day of the month such as `L-2`. */
function beforeLastDay(fields: CronFields): string | null {
  const list = (name: FieldName) => fields[name].split(",").flatMap((item) => valuesOf(item, name));
  const day = -1 - Number(fields.day.slice(2));
  const times = `BYHOUR=${list("hour")};BYMINUTE=${list("minute")};BYSECOND=${list("second")}`;
  const month = isAny(fields.month) ? "" : `BYMONTH=${list("month")};`;
  const isExpressible = isAny(fields.weekday) && !Number.isNaN(day);
  return isExpressible ? `FREQ=MONTHLY;${month}BYMONTHDAY=${day};${times}` : null;
}

/** Replaces each range that wraps around, such as 22-2, with a list. */
function unwrapped(field: string, name: FieldName): string {
  return field.replace(/(\w+)-(\w+)(\/\d+)?/gu, (item, from: string, to: string) => {
    // SUN is 7 at the end of a range.
    if (to === "SUN" || !(numberOf(from, name) > numberOf(to, name))) return item;
    const [first, , names] = domains[name];
    const values = valuesOf(item, name);
    return values.map((value) => names[value - first] ?? value).join(",") || item;
  });
}

/** Returns the values of one list item: a value, `*` or a range, with an optional step. */
function valuesOf(item: string, name: FieldName): number[] {
  const [first, size] = domains[name];
  const [range = "", step] = item.split("/");
  const [from = "", to] = range.split("-");
  const low = from === "*" ? first : numberOf(from, name);
  const isOpen = from === "*" || step !== undefined;
  const high = to === undefined ? (isOpen ? first + size - 1 : low) : numberOf(to, name);
  const values: number[] = [];
  if (Math.max(low, high) > first + size - (name === "weekday" ? 0 : 1)) return values;
  for (let i = 0; i <= (high - low + size) % size; i += Number(step) || 1) {
    values.push(first + ((low - first + i) % size));
  }
  return values;
}

/** Returns the value of a number or a name, or NaN. */
function numberOf(text: string, name: FieldName): number {
  const [first, , names] = domains[name];
  const index = (names as readonly string[]).indexOf(text);
  return index < 0 ? Number(text) : first + index;
}

/** iCalendar properties around a rule. `startAt` and `timeZone` replace DTSTART and TZID. */
function diagnoseRule(text: string, toInstant: ToInstant): Diagnosis | null {
  const unsupported = /\b(EXDATE|EXRULE|RDATE)\b/iu.exec(text)?.[1]?.toUpperCase();
  if (unsupported !== undefined) {
    return found(`cannot have ${unsupported}; list the run times in the field times instead`);
  }
  if (!/\b(DTSTART|TZID)\b/iu.test(text)) return null;
  const problem = "cannot have DTSTART or TZID, which belong in startAt and timeZone";
  const timeZone = /TZID="?([^:;\s"]+)/iu.exec(text)?.[1];
  const parts = text.match(/\b(FREQ|UNTIL|COUNT|INTERVAL|WKST|BY[A-Z]+)=[^;\s]*/giu) ?? [];
  const start = /DTSTART\S*?[:=](\d{4})(\d\d)(\d\d)(?:T(\d\d)(\d\d)(\d\d)(Z?))?/iu.exec(text);
  if (!start) return found(problem, { rrule: parts.join(";"), ...(timeZone && { timeZone }) });
  const [, year, month, day, hour = "00", minute = "00", second = "00", utc] = start;
  const localMs = parseTime(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`);
  if (localMs === undefined) return found(problem);
  const startAt = formatTime(timeZone && !utc ? toInstant(localMs, timeZone) : localMs);
  return found(problem, { rrule: parts.join(";"), startAt, ...(timeZone && { timeZone }) });
}
