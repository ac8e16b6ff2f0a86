/**
 * Formats and parses RFC 3339 timestamps (UTC, with milliseconds). Internally, all times are integer
 * Unix ms. `Date` serves only as a calendar here.
 */

/**
 * Formats a time as `2026-03-05T08:09:10.011Z`.
 * @param ms - Unix ms, from 0 to the end of the year 9999
 */
export function formatTime(ms: number): string {
  const second = Math.floor(ms / 1000);
  const slot = second & (recentSeconds.length - 1);
  let recent = recentSeconds[slot];
  if (recent?.second !== second) {
    recent = { second, text: new Date(second * 1000).toISOString().slice(0, -"000Z".length) };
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
  const month = Number(monthText) - 1;
  const hour = Number(hourText);
  const minute = Number(minuteText);
  const second = Number(secondText);
  const offsetHours = Number(found[9] ?? 0);
  const offsetMinutes = Number(found[10] ?? 0);
  const date = new Date(0);
  const dayMs = date.setUTCFullYear(Number(yearText), month, Number(dayText));
  // A day or a month that does not exist overflows into another month.
  if (date.getUTCMonth() !== month) return undefined;
  if (hour > 23 || minute > 59 || second > 60) return undefined;
  if (offsetHours > 23 || offsetMinutes > 59) return undefined;
  const sign = found[8] === "-" ? -1 : 1;
  const offsetMs = sign * (offsetHours * 60 + offsetMinutes) * 60_000;
  const fractionMs = fraction === undefined ? 0 : Math.ceil(Number(fraction.padEnd(9, "0")) / 1e6);
  const inDay = ((hour * 60 + minute) * 60 + second) * 1000 + fractionMs;
  return dayMs + inDay - offsetMs;
}
