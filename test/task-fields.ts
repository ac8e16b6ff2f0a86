/** Example values for every task field (src/common/base/task/fields.ts). */
import * as fc from "fast-check";
import {
  protoNameOf,
  type TaskField,
  type TaskFields,
  type TaskFieldValue,
  taskFieldList,
  taskFieldOf,
} from "../src/common/base/task/fields.ts";

/** A valid value for each field. */
export const exampleFields: TaskFields = Object.fromEntries(
  taskFieldList.map((field) => [field.name, exampleOf(field)]),
);

/** The fields that a task has, but that no request can set. */
export const serverFields: readonly string[] = ["parentId", "followsBatch", "externalId"];

/** @param variant - different variants give different values */
export function exampleOf(field: TaskField, variant = 1): TaskFieldValue {
  // Use values near the maximum, so that a test's task never times out or runs out of attempts.
  if (field.form === "number") return field.maximum - variant / (field.isInteger ? 1 : 4);
  if (field.form === "object") return `{"variant":${variant}}`;
  if (field.form === "text" && field.choices) return field.choices[variant] ?? "";
  if (field.name === "defaults") return [variant === 1 ? "maxCrashes" : "leaseSeconds"];
  const text = ["https://example.org/", `${field.name}-`].map((start) => start + variant);
  text.push(`2026-12-19T18:00:0${variant}Z`, `01890a5d-ac96-774b-bcce-b3020990000${variant}`);
  const allowed = text.find((one) => new RegExp(field.pattern, "u").test(one)) ?? "";
  return field.form === "text" ? allowed : [allowed, `${allowed}b`];
}

const text = fc.string({ unit: "grapheme", minLength: 1, maxLength: 40 });

/** Arbitrary field values, valid or not, for codec tests. */
export const anyFields = fc
  .record(
    Object.fromEntries(
      taskFieldList.map((field) => [field.name, valuesOf(field)] as const),
    ) as Record<string, fc.Arbitrary<unknown>>,
    { requiredKeys: [], noNullPrototype: true },
  )
  .map((fields) => fields as TaskFields);

function valuesOf({ form }: TaskField): fc.Arbitrary<TaskFieldValue> {
  if (form === "text" || form === "object") return text;
  if (form === "texts") return fc.array(text, { minLength: 1, maxLength: 5 });
  return fc.double({ noNaN: true, noDefaultInfinity: true }).filter((value) => value !== 0);
}

/** Returns the fields as proto-loader represents them: with .proto names and default values. */
export function protoFieldsOf(fields: TaskFields): Record<string, unknown> {
  const absent = { text: "", object: "", texts: [], number: 0 };
  return Object.fromEntries(
    taskFieldList.map((field) => [
      protoNameOf(field),
      taskFieldOf(fields, field) ?? absent[field.form],
    ]),
  );
}
