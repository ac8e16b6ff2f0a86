/**
 * Formats and parses RFC 3339 timestamps (UTC, with milliseconds) by arithmetic on the proleptic
 * Gregorian calendar. Internally, all times are integer Unix ms.
 */
const dayMs = 86_400_000;
/** Days from 0000-03-01 to 1970-01-01, and days in 400 years (the calendar's period). */
const epochShift = 719_468;
const eraDays = 146_097;

/**
 * Formats a time as `2026-03-05T08:09:10.011Z`.
 * @param ms - Unix ms, from 0 to the end of the year 9999
 */
export function formatTime(ms: number): string {
  const second = Math.floor(ms / 1000);
  const slot = second & (recentSeconds.length - 1);
  let recent = recentSeconds[slot];
  if (recent?.second !== second) {
    recent = { second, text: formatSecond(second * 1000) };
    recentSeconds[slot] = recent;
  }
  const fraction = Math.floor(ms - second * 1000);
  return `${recent.text}${fraction < 10 ? "00" : fraction < 100 ? "0" : ""}${fraction}Z`;
}

/**
 * Cache of formatted seconds. Most timestamps in responses are the current time or a lease expiry.
 */
const recentSeconds = new Array<{ readonly second: number; readonly text: string } | null>(16).fill(
  null,
);

/** Formats a time as `2026-03-05T08:09:10.` */
function formatSecond(ms: number): string {
  const days = Math.floor(ms / dayMs);
  const inDay = ms - days * dayMs;
  // Years count from March, so that the leap day is the last one.
  const shifted = days + epochShift;
  const era = Math.floor(shifted / eraDays);
  const dayOfEra = shifted - era * eraDays;
  const yearOfEra = Math.floor(
    (dayOfEra -
      Math.floor(dayOfEra / 1460) +
      Math.floor(dayOfEra / 36_524) -
      Math.floor(dayOfEra / 146_096)) /
      365,
  );
  const dayOfYear =
    dayOfEra - (365 * yearOfEra + Math.floor(yearOfEra / 4) - Math.floor(yearOfEra / 100));
  const monthFromMarch = Math.floor((5 * dayOfYear + 2) / 153);
  const day = dayOfYear - Math.floor((153 * monthFromMarch + 2) / 5) + 1;
  const month = monthFromMarch < 10 ? monthFromMarch + 3 : monthFromMarch - 9;
  const year = yearOfEra + era * 400 + (month <= 2 ? 1 : 0);
  const hour = Math.floor(inDay / 3_600_000);
  const minute = Math.floor(inDay / 60_000) % 60;
  const second = Math.floor(inDay / 1000) % 60;
  const date = `${year < 1000 ? String(year).padStart(4, "0") : year}-${pad2(month)}-${pad2(day)}`;
  // `join` returns a flat string; `+` would build a rope that every response has to traverse.
  return [date, "T", pad2(hour), ":", pad2(minute), ":", pad2(second), "."].join("");
}

function pad2(value: number): string {
  return value < 10 ? `0${value}` : String(value);
}

const timePattern =
  /^(\d{4})-(\d\d)-(\d\d)[Tt ](\d\d):(\d\d):(\d\d)(?:\.(\d{1,9}))?(?:[Zz]|([+-])(\d\d):(\d\d))$/u;

/**
 * Parses an RFC 3339 timestamp. Fractions of a millisecond are rounded up, so that nothing runs
 * early. A leap second (:60) is the start of the next minute.
 * @returns Unix ms (negative before 1970), or undefined if the string is invalid
 */
export function parseTime(text: string): number | undefined {
  const found = timePattern.exec(text);
  if (found === null) return undefined;
  const [, yearText, monthText, dayText, hourText, minuteText, secondText, fraction] = found;
  const year = Number(yearText);
  const month = Number(monthText);
  const day = Number(dayText);
  const hour = Number(hourText);
  const minute = Number(minuteText);
  const second = Number(secondText);
  const offsetHours = Number(found[9] ?? 0);
  const offsetMinutes = Number(found[10] ?? 0);
  if (month < 1 || month > 12 || day < 1 || day > daysInMonth(year, month)) return undefined;
  if (hour > 23 || minute > 59 || second > 60) return undefined;
  if (offsetHours > 23 || offsetMinutes > 59) return undefined;
  const sign = found[8] === "-" ? -1 : 1;
  const offsetMs = sign * (offsetHours * 60 + offsetMinutes) * 60_000;
  const fractionMs = fraction === undefined ? 0 : Math.ceil(Number(fraction.padEnd(9, "0")) / 1e6);
  const inDay = ((hour * 60 + minute) * 60 + second) * 1000 + fractionMs;
  return daysSince1970(year, month, day) * dayMs + inDay - offsetMs;
}

function daysInMonth(year: number, month: number): number {
  if (month === 2) return year % 4 === 0 && (year % 100 !== 0 || year % 400 === 0) ? 29 : 28;
  return month === 4 || month === 6 || month === 9 || month === 11 ? 30 : 31;
}

function daysSince1970(year: number, month: number, day: number): number {
  const fromMarch = month <= 2 ? year - 1 : year;
  const era = Math.floor(fromMarch / 400);
  const yearOfEra = fromMarch - era * 400;
  const dayOfYear = Math.floor((153 * (month > 2 ? month - 3 : month + 9) + 2) / 5) + day - 1;
  const dayOfEra =
    yearOfEra * 365 + Math.floor(yearOfEra / 4) - Math.floor(yearOfEra / 100) + dayOfYear;
  return era * eraDays + dayOfEra - epochShift;
}
