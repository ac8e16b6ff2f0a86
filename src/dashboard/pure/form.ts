/** Converts between the values of API fields and the texts of form fields. */
import { durationRule, parseDuration } from "../../common/base/task/duration.ts";
import { ApiError } from "../api-error.ts";
import { editableTime, parseZonedTime } from "./zones.ts";

export interface FormField {
  /** The field's name in the API. */
  readonly name: string;
  readonly label: string;
  /** `list` has words separated by commas; `times` has one time per line; `json` stays a text. */
  readonly kind: "text" | "number" | "duration" | "boolean" | "list" | "time" | "times" | "json";
  readonly choices?: readonly string[];
  readonly hint?: string;
  readonly placeholder?: string;
  readonly isRequired?: boolean;
  /** Takes the full width of the form. */
  readonly isWhole?: boolean;
}

export type FieldValues = Readonly<Record<string, unknown>>;
/** The texts of a form by field name. A missing field is empty. */
export type FieldTexts = Readonly<Record<string, string>>;

/** Returns an error that a dialog shows at the field, like those of the server. */
export function formFieldError(name: string, message: string): ApiError {
  return new ApiError("invalid_argument", 400, message, name);
}

const durationUnits = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["m", 60_000],
  ["s", 1_000],
  ["ms", 1],
] as const;

/** 1h30m; the number itself if no such text is exact. */
function durationText(seconds: number): string {
  let restMs = Math.round(seconds * 1_000);
  let text = "";
  for (const [unit, ms] of durationUnits) {
    if (restMs >= ms) text += `${Math.floor(restMs / ms)}${unit}`;
    restMs %= ms;
  }
  return parseDuration(text) === seconds ? text : String(seconds);
}

/** @param zone - the time zone in which times are written */
export function textsOf(
  fields: readonly FormField[],
  values: FieldValues,
  zone = "UTC",
): FieldTexts {
  const textOf = ({ name, kind }: FormField): string => {
    const value = values[name];
    if (value === undefined) return "";
    if (kind === "duration") return durationText(Number(value));
    if (kind === "list") return (value as string[]).join(", ");
    if (kind !== "time" && kind !== "times") return String(value);
    return [value as string | string[]]
      .flat()
      .map((at) => editableTime(at, zone))
      .join("\n");
  };
  return Object.fromEntries(fields.map((field) => [field.name, textOf(field)]));
}

/**
 * Parses the texts of `fields`. The value of an empty field is undefined.
 * @param zone - the time zone of times without an offset
 * @throws ApiError invalid_argument, which names the field
 */
export function valuesOf(
  fields: readonly FormField[],
  texts: FieldTexts,
  zone = "UTC",
): FieldValues {
  return Object.fromEntries(
    fields.map((field) => {
      const text = (texts[field.name] ?? "").trim();
      if (text === "" && field.isRequired)
        throw formFieldError(field.name, "This field is required.");
      return [field.name, text === "" ? undefined : parseField(field, text, zone)];
    }),
  );
}

function parseField({ name, kind }: FormField, text: string, zone: string): unknown {
  const reject = (rule: string): never => {
    throw formFieldError(name, `Enter ${rule}.`);
  };
  const number = /^-?\d*\.?\d+$/u.test(text) ? Number(text) : null;
  const time = (one: string) =>
    parseZonedTime(one.trim(), zone) ?? reject("a time such as 2030-01-31 09:00, in a valid zone");
  switch (kind) {
    case "text":
      return text;
    case "number":
      return number ?? reject("a number");
    case "duration":
      return number ?? parseDuration(text.replaceAll(" ", "")) ?? reject(durationRule);
    case "boolean":
      return text === "true";
    case "list":
      return text.split(/[\s,]+/u).filter(Boolean);
    case "time":
      return time(text);
    case "times":
      return text
        .split(/\s*[\n,]\s*/u)
        .filter(Boolean)
        .map(time);
    case "json":
      try {
        JSON.parse(text);
        return text;
      } catch (thrown) {
        return reject(`valid JSON: ${(thrown as Error).message}`);
      }
  }
}
