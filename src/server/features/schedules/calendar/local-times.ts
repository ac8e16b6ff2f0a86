/**
 * Evaluates cron expressions in local time, and isolates the cron library. It never sees a time
 * zone: a local time is represented as the UTC time with the same fields, so clock changes do not
 * affect it. calendar.ts converts the results to instants.
 */
import { CronDate, CronPattern } from "croner";
import { QueueError } from "../../../../common/base/errors.ts";
import { oneSlice, type Slices } from "../../../../common/base/fair-scheduler.ts";

/** A sequence of local times, in ms as if local time were UTC. */
export interface LocalTimes {
  /** Whether no hours are specified, so that it follows elapsed time rather than the wall clock. */
  readonly isEveryHour: boolean;
  /** Returns the first time after `after`, or 0 if none is found. */
  next(after: number): Slices<number>;
}

// biome-ignore lint/style/noRestrictedGlobals: used for calendar arithmetic, never as a clock
export const DateOf = Date;

const nicknames = ["yearly", "annually", "monthly", "weekly", "daily", "midnight", "hourly"];

/** @throws QueueError invalid_argument */
export function parseCron(text: string): LocalTimes {
  const expression = text.trim();
  const fields = expression.split(/\s+/u);
  const isNickname = nicknames.includes(expression.slice(1).toLowerCase()) && text.includes("@");
  if (!isNickname && fields.length !== 5 && fields.length !== 6) {
    const known = nicknames.map((name) => `@${name}`).join(", ");
    throw invalidSpec("cron", `must have five fields, or six with seconds first, or be ${known}`);
  }
  const pattern = compile(expression);
  // The library keeps a flag for each of 10,000 years, 80 KB, which it reads only with a year field.
  pattern.year = [];
  // It searches day by day. Days that depend on the weekday are much slower to test.
  const stepMs = (/[#LW]/iu.test(expression.replace(/[A-Z]{3}/giu, "")) ? 92 : 1461) * 86_400_000;
  const hour = isNickname ? "" : (fields.at(-4) ?? "");
  return {
    isEveryHour: hour.startsWith("*") || expression.toLowerCase() === "@hourly",
    *next(after) {
      const next = search(pattern, after);
      for (let searched = after + stepMs; searched < next; searched += stepMs) yield;
      return next;
    },
  };
}

/**
 * Rejects a valid expression that matches no day, such as 30 February. It tries 28 years, which
 * include every kind of year; the library would search a thousand, for up to 200 ms.
 * @throws QueueError invalid_argument
 */
export function* checkCronHasDay(text: string): Slices<void> {
  const fields = text.trim().split(/\s+/u);
  if (fields.length < 5) return;
  for (let year = 1972; year < 2000; year++) {
    if (search(compile(`0 0 0 ${fields.slice(-3).join(" ")} ${year}`), 0) !== 0) return;
    yield;
  }
  throw invalidSpec("cron", "has no time");
}

function search(pattern: CronPattern, after: number): number {
  return new CronDate(new DateOf(after), 0).increment(pattern, {}, false)?.getDate().getTime() ?? 0;
}

function compile(expression: string): CronPattern {
  try {
    return new CronPattern(expression, undefined, { sloppyRanges: true });
  } catch (error) {
    const reason = error instanceof Error ? error.message.replace(/^CronPattern: /u, "") : "";
    throw invalidSpec("cron", `cannot be read: ${reason}`);
  }
}

/** Counts from a fixed start, so that setting a schedule again does not postpone its runs. */
export function fixedIntervals(everyMs: number, start: number): Pick<LocalTimes, "next"> {
  return {
    next: (after) => oneSlice(() => start + (Math.floor((after - start) / everyMs) + 1) * everyMs),
  };
}

export function invalidSpec(field: string, rule: string): QueueError {
  return new QueueError("invalid_argument", `${field} ${rule}`, { field });
}
