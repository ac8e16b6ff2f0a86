/** Formats numbers and times for display. */

/** 1,234,567. `Intl.NumberFormat` is avoided because its first use takes 0.2 s. */
export function wholeNumber(value: number): string {
  return String(Math.round(value)).replace(/\B(?=(?:\d{3})+$)/gu, ",");
}

const two = (value: number): string => String(value).padStart(2, "0");

/** A time zone at one instant. */
interface ZoneOffset {
  /** In minutes east of UTC. */
  readonly offset: number;
  readonly name: string;
}

/** The browser's zone at a time, named UTC, UTC+1 or UTC-3:30. This needs no `Intl` either. */
export function localOffset(date: Date): ZoneOffset {
  const offset = -date.getTimezoneOffset();
  const [hours, minutes] = [Math.floor(Math.abs(offset) / 60), Math.abs(offset) % 60];
  const distance = `${offset < 0 ? "-" : "+"}${hours}${minutes === 0 ? "" : `:${two(minutes)}`}`;
  return { offset, name: offset === 0 ? "UTC" : `UTC${distance}` };
}

/** Returns the date whose UTC fields are the wall clock of the zone. */
const wallClock = (date: Date, { offset }: ZoneOffset): Date =>
  new Date(date.getTime() + offset * 60_000);

/** 2026-12-31 13:05:09.120 */
const wallText = (date: Date, zone = localOffset(date)): string =>
  wallClock(date, zone).toISOString().slice(0, -1).replace("T", " ");

/** 13:05:09, in local time. The caller must name the zone. */
export function clockTime(date: Date): string {
  return wallText(date).slice(-12, -4);
}

/** 2026-12-31 13:05:09 UTC+1, in local time. */
export function localTime(date: Date): string {
  return `${wallText(date).slice(0, -4)} ${localOffset(date).name}`;
}

/** 13:05:09.120 UTC+1, in local time; with the date unless it is today. */
export function exactTime(date: Date, nowMs: number): string {
  const isToday = date.toDateString() === new Date(nowMs).toDateString();
  return `${wallText(date).slice(isToday ? -12 : 0)} ${localOffset(date).name}`;
}

const days = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];

/** Thu 2026-12-31 13:05 UTC+1, for scheduled times. */
export function plannedTime(date: Date, zone = localOffset(date)): string {
  const text = wallText(date, zone).replace(/(?::00)?\.\d+$/u, "");
  return `${days[wallClock(date, zone).getUTCDay()]} ${text} ${zone.name}`;
}

/** Splits a text after the separators in names, where a line may break. */
export function nameParts(text: string): readonly string[] {
  return text.split(/(?<=[._:/-])(?=[A-Za-z]|(?<!\d[.:])\d)/u);
}

/** 1,234; from 100,000 abbreviated as 123k or 1.23M. */
export function count(value: number): string {
  if (value < 100_000) return wholeNumber(value);
  const [size, letter] = value < 999_500 ? [1e3, "k"] : value < 999.5e6 ? [1e6, "M"] : [1e9, "G"];
  return `${Number((value / Number(size)).toPrecision(3))}${letter}`;
}

export { formatBytes as bytes } from "../../common/base/byte-size.ts";

/** Formats a rate, with one decimal below 10. */
export function rate(perSecond: number): string {
  if (perSecond === 0) return "0";
  if (perSecond < 0.1) return "<0.1";
  return perSecond < 10 ? perSecond.toFixed(1) : count(perSecond);
}

const units = [
  [86_400_000, "d"],
  [3_600_000, "h"],
  [60_000, "min"],
  [1_000, "s"],
] as const;

/** 240 ms, 1.5 s, 3 min 20 s, 2 d 4 h: the two largest units. */
export function span(ms: number): string {
  if (ms < 1_000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 10_000) return `${Number((ms / 1_000).toFixed(1))} s`;
  const i = units.findIndex(([size]) => ms >= size);
  const [size, unit] = units[i] ?? units[3];
  const first = Math.floor(ms / size);
  const next = units[i + 1];
  const rest = next === undefined ? 0 : Math.floor((ms - first * size) / next[0]);
  return rest === 0 || next === undefined
    ? `${first} ${unit}`
    : `${first} ${unit} ${rest} ${next[1]}`;
}

/** "3 min ago", "in 2 h", "now". */
export function relative(atMs: number, nowMs: number): string {
  const distance = nowMs - atMs;
  if (Math.abs(distance) < 1_000) return "now";
  // One unit is precise enough.
  const text = span(Math.abs(distance)).split(" ").slice(0, 2).join(" ");
  return distance > 0 ? `${text} ago` : `in ${text}`;
}

export function plural(number: number, one: string, more = `${one}s`): string {
  return `${count(number)} ${number === 1 ? one : more}`;
}
