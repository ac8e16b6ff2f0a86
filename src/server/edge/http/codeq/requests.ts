/** Translates codeQ's names in a request, and the native names in the errors about it. */
import { codeqPhrases, type Spelling, type Spellings } from "./operations.ts";

/** Returns a parsed body, or a part of one, with the native names and values. */
export function translateRequest(sent: unknown, names: Spellings): unknown {
  if (Array.isArray(sent)) return sent.map((item) => translateRequest(item, names));
  if (typeof sent !== "object" || sent === null) return sent;
  const translated: Record<string, unknown> = { ...sent };
  for (const native in names) {
    const { name = native, values, fields } = names[native] as Spelling;
    const value = translated[name];
    if (value === undefined) continue;
    if (name !== native) delete translated[name];
    translated[native] = fields ? translateRequest(value, fields) : nativeValue(values, value);
  }
  return translated;
}

function nativeValue(values: Spelling["values"], sent: unknown): unknown {
  if (values === undefined || typeof sent !== "string" || sent === "") return sent;
  for (const value in values) if (values[value] === sent) return value;
  // Only codeQ's values are accepted. The schema rejects this placeholder.
  return "?";
}

/** An error response, or a failed item of a list. */
export interface FieldFailure {
  readonly error: string;
  readonly field?: string;
}

/** Makes an error name its field and that field's values as codeQ spells them. */
export function translateError(failure: FieldFailure, names: Spellings): FieldFailure {
  const { field } = failure;
  if (field === undefined) return failure;
  let rows: Spellings | undefined = names;
  let values: Spelling["values"];
  const parts = field.split(".").map((part) => {
    const [native = ""] = /^\w*/u.exec(part) ?? [];
    const row = rows && Object.hasOwn(rows, native) ? rows[native] : undefined;
    [rows, values] = [row?.fields, row?.values];
    return (row?.name ?? native) + part.slice(native.length);
  });
  const translated = parts.join(".");
  let { error } = failure;
  if (error.startsWith(`${field} `)) error = translated + error.slice(field.length);
  if (error.includes(" must be one of ")) {
    error = error.replace(/\w+(?=,|$)/gu, (value) => values?.[value] ?? value);
  }
  for (const [native, codeq] of codeqPhrases) error = error.replace(native, codeq);
  return { ...failure, error, field: translated };
}
