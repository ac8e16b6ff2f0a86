/**
 * Rewrites a cron pattern of BullMQ 5 or Bull 4 (cron-parser 4) for BullMQ 6 (cron-parser 5). The old
 * parser differs in four ways:
 * - A day field counts as `*` if it lists enough values, whichever they are.
 * - A range of weekdays that ends at 7 includes Sunday, whatever its step.
 * - `#n` also restricts the days of the month.
 * - A field may list a value twice.
 */
import {
  type FieldName,
  fieldNames,
  type Pattern,
  type PatternField,
  parsePattern,
} from "../../clients/bullmq/patterns.ts";

const monthDays = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

type Value = number | string;

/** Returns a pattern with the same times, unchanged if possible, or undefined if there is none. */
export function upgradePattern(text: string): string | undefined {
  const pattern = parsePattern(text);
  if (pattern === undefined) return text;
  const days = dayFieldsOf(pattern);
  if (days === undefined) return undefined;
  const changed: Partial<Record<FieldName, string>> = days;
  const fields = fieldNames.map((name) => changed[name] ?? withoutRepeats(pattern[name]));
  if (fieldNames.every((name, i) => fields[i] === pattern[name].text)) return text;
  return fields.slice(fields[0] === "0" ? 1 : 0).join(" ");
}

function dayFieldsOf(pattern: Pattern): { day: string; weekday: string } | undefined {
  const { week } = pattern.weekday;
  const months = valuesOf(pattern.month).map((month) => monthDays[Number(month) - 1] ?? 0);
  const days = valuesOf(pattern.day).filter(
    (day) => months.length > 1 || day === "L" || Number(day) <= (months[0] ?? 0),
  );
  const weekdays = weekdaysOf(pattern.weekday);
  const isAnyWeekday = weekdays.length === 8;
  const fullMonths = months.filter((length) => days.length >= length).length;
  const weekday = isAnyWeekday ? anyOf(pattern.weekday) : weekdayField(pattern.weekday, weekdays);
  if (!isAnyWeekday && fullMonths === months.length) return { day: anyOf(pattern.day), weekday };
  // The days of the month count in some months only.
  if (!isAnyWeekday && fullMonths > 0) return undefined;
  if (week === undefined) return { day: withoutRepeats(pattern.day), weekday };
  if (week >= 4 && days.includes("L")) return undefined;
  const inWeek = new Set(days.filter((day) => Math.ceil(Number(day) / 7) === week));
  return { day: [...inWeek].join() || "*", weekday };
}

/** Returns the values as the old parser lists them, with Sunday twice in `*`. */
function weekdaysOf({ items }: PatternField): Value[] {
  return items.flatMap(({ text, values, end }): readonly Value[] => {
    if (end === undefined) return values.length === 0 ? [text] : values.map((day) => day % 7);
    return end === 7 && values[0] !== 0 ? [0, ...values] : values;
  });
}

function weekdayField(field: PatternField, weekdays: readonly Value[]): string {
  const distinct = new Set(weekdays.map((day) => (day === 7 ? 0 : day)));
  const written = valuesOf(field).map((day) => (day === 7 ? 0 : day));
  const isSame = written.length === distinct.size && new Set(written).size === distinct.size;
  return isSame ? field.text : [...distinct].join();
}

function anyOf({ text }: PatternField): string {
  return text === "?" ? text : "*";
}

function valuesOf({ items }: PatternField): Value[] {
  return items.flatMap(({ text, values }): readonly Value[] =>
    values.length > 0 ? values : [text],
  );
}

function withoutRepeats(field: PatternField): string {
  const values = valuesOf(field);
  const distinct = new Set(values);
  return distinct.size === values.length ? field.text : [...distinct].join();
}
