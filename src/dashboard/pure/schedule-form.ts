/** The fields of the schedule form, and the requests that its texts result in. */
import { rawMember, withRawMember } from "./exact-json.ts";
import { type FieldTexts, type FieldValues, type FormField, textsOf, valuesOf } from "./form.ts";
import { inheritedOptionFields, newTaskFormFields } from "./task-options.ts";
import type { ScheduleJson } from "./types.ts";

/** A schedule has exactly one of these. */
export const ruleFields: readonly (FormField & { readonly title: string })[] = [
  {
    title: "Cron",
    name: "cron",
    label: "Cron expression",
    kind: "text",
    placeholder: "0 6 * * MON-FRI",
    hint: "Minute, hour, day of month, month, day of week",
  },
  { title: "Interval", name: "everySeconds", label: "Every", kind: "duration", placeholder: "5m" },
  {
    title: "RRULE",
    name: "rrule",
    label: "Recurrence rule",
    kind: "text",
    placeholder: "FREQ=MONTHLY;BYDAY=-1FR",
    hint: "RFC 5545, counted from “Not before”",
  },
  {
    title: "Fixed times",
    name: "times",
    label: "Times, one per line",
    kind: "times",
    placeholder: "2030-01-31 09:00",
  },
];

export const zoneField: FormField = {
  name: "timeZone",
  label: "Time zone",
  kind: "text",
  placeholder: "UTC",
};

export const periodFields: readonly FormField[] = [
  { name: "startAt", label: "Not before", kind: "time", placeholder: "YYYY-MM-DD hh:mm" },
  { name: "endAt", label: "Not after", kind: "time", placeholder: "YYYY-MM-DD hh:mm" },
];

/** Only for rules in local time. */
export const clockChangeFormFields: readonly FormField[] = [
  {
    name: "skippedTime",
    label: "If a clock change skips a time",
    kind: "text",
    choices: ["run", "skip"],
  },
  {
    name: "repeatedTime",
    label: "If a clock change repeats a time",
    kind: "text",
    choices: ["once", "twice"],
  },
];

export const runOptionFields: readonly FormField[] = [
  {
    name: "overlap",
    label: "If the previous run is unfinished",
    kind: "text",
    choices: ["allow", "skip", "wait", "cancel"],
  },
  { name: "missed", label: "Make up missed runs", kind: "text", choices: ["once", "all", "skip"] },
  { name: "missedWithinSeconds", label: "Skip missed runs older than", kind: "duration" },
  { name: "spreadSeconds", label: "Delay runs by up to", kind: "duration" },
  { name: "maxRuns", label: "Maximum runs", kind: "number" },
];

export const scheduledTaskFields: readonly FormField[] = [
  newTaskFormFields.priority,
  { name: "timeLimitSeconds", label: "Time limit of an attempt", kind: "duration" },
  { name: "fairnessKey", label: "Fairness key", kind: "text" },
  { name: "tags", label: "Tags", kind: "list" },
  { name: "webhook", label: "Webhook", kind: "text" },
  { name: "cost", label: "Cost in rate limits", kind: "number" },
  ...inheritedOptionFields,
];

export const timingFields = [...ruleFields, zoneField, ...periodFields, ...clockChangeFormFields];
const allFields = [
  ...timingFields,
  newTaskFormFields.queue,
  newTaskFormFields.payload,
  ...runOptionFields,
  ...scheduledTaskFields,
];

/**
 * Returns the part of a schedule that `PUT` accepts. The payload is its original text.
 * @param response - the body of `GET /schedules/:name`
 */
export function editableSchedule(response: string): FieldValues {
  const schedule = JSON.parse(response) as ScheduleJson;
  const { name, state, blockedReason, nextAt, runCount, waitingRuns, lastRuns, ...rest } = schedule;
  const { inheritsMaxAttempts, maxAttempts, ...definition } = rest;
  return {
    ...definition,
    // Sending the inherited value would detach the schedule from its queue's setting.
    maxAttempts: inheritsMaxAttempts ? undefined : maxAttempts,
    payload: rawMember(response, "payload"),
  };
}

export function scheduleTexts(definition: FieldValues): FieldTexts {
  return textsOf(allFields, definition, String(definition["timeZone"]));
}

export function zoneOfTexts(texts: FieldTexts): string {
  return texts["timeZone"]?.trim() || "UTC";
}

/** Returns the body of a preview request. @throws ApiError invalid_argument */
export function timingOf(texts: FieldTexts): FieldValues {
  return valuesOf(timingFields, texts, zoneOfTexts(texts));
}

/**
 * Returns the body that saves a form. Only edited fields replace those of `current`, so that fields
 * without an input and someone else's changes are kept.
 * @param initial - the texts with which the form was opened; none for a new schedule
 * @throws ApiError invalid_argument
 */
export function scheduleBody(
  texts: FieldTexts,
  initial: FieldTexts = {},
  current: FieldValues = {},
): string {
  // Browsers change the line breaks of a text area.
  const normal = (text = "") => text.replace(/\r\n?/gu, "\n");
  const edited = allFields.filter(({ name }) => normal(texts[name]) !== normal(initial[name]));
  const { payload, ...others } = { ...current, ...valuesOf(edited, texts, zoneOfTexts(texts)) };
  return withRawMember(others, "payload", String(payload ?? null));
}
