/** Times in a named time zone, such as a schedule's. The rules are the browser's. */
import { plannedTime } from "./format.ts";

const formats = new Map<string, Intl.DateTimeFormat | null>();
/** Bounds the cache, which gets an entry for each prefix of a name that is being typed. */
const formatsMax = 200;
const dayMs = 86_400_000;

/** Returns the IANA name of the browser's time zone. */
export function localZone(): string {
  return new Intl.DateTimeFormat().resolvedOptions().timeZone;
}

function formatOf(timeZone: string): Intl.DateTimeFormat | null {
  if (formats.size >= formatsMax) formats.clear();
  if (!formats.has(timeZone)) {
    try {
      formats.set(
        timeZone,
        new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" }),
      );
    } catch {
      formats.set(timeZone, null);
    }
  }
  return formats.get(timeZone) ?? null;
}

/** Returns the zone's offset from UTC at a time, in minutes; null if the zone is unknown. */
function offsetAt(atMs: number, zone: string): number | null {
  const text = formatOf(zone)?.format(atMs);
  if (text === undefined) return null;
  const [, sign, hours = 0, minutes = 0] = /GMT([+-])(\d\d):(\d\d)/u.exec(text) ?? [];
  return (sign === "-" ? -1 : 1) * (Number(hours) * 60 + Number(minutes));
}

/** Thu 2026-12-31 13:05 Europe/Berlin; in UTC if the zone is unknown. */
export function zonedTime(date: Date, zone: string): string {
  const offset = offsetAt(date.getTime(), zone);
  return plannedTime(date, { offset: offset ?? 0, name: offset === null ? "UTC" : zone });
}

/** 2026-12-31 13:05 +01:00, for a form. The offset keeps a time that occurs twice unambiguous. */
export function editableTime(at: string, zone: string): string {
  const atMs = Date.parse(at);
  const offset = offsetAt(atMs, zone) ?? 0;
  const wall = new Date(atMs + offset * 60_000).toISOString().replace(/(?::00)?\.000Z$|Z$/u, "");
  const distance = new Date(Math.abs(offset) * 60_000).toISOString().slice(11, 16);
  return `${wall.replace("T", " ")} ${offset < 0 ? "-" : "+"}${distance}`;
}

const timePattern =
  /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d(?:\.\d{1,3})?)?)? ?(Z|[+-]\d\d:\d\d)?$/u;

/**
 * Parses a date with an optional time and offset. Without an offset, it is a local time in `zone`.
 * As in a cron rule, a repeated time means its first occurrence, and a skipped one is moved forward.
 * @returns RFC 3339; null if the text is not a time, or needs a zone that is unknown
 */
export function parseZonedTime(text: string, zone: string): string | null {
  const [, day, clock = "00:00", seconds = ":00", given] = timePattern.exec(text) ?? [];
  const wallMs = Date.parse(`${day}T${clock}${seconds}Z`);
  // Date.parse accepts 30 February.
  if (day === undefined || !new Date(wallMs).toJSON()?.startsWith(day)) return null;
  if (given !== undefined) return new Date(`${day}T${clock}${seconds}${given}`).toJSON();
  const [before, after] = [offsetAt(wallMs - dayMs, zone), offsetAt(wallMs + dayMs, zone)];
  if (before === null || after === null) return null;
  const fits = (offset: number) => offsetAt(wallMs - offset * 60_000, zone) === offset;
  return new Date(wallMs - ([before, after].find(fits) ?? before) * 60_000).toJSON();
}
