/** Encodes and decodes the fields of common/base/task/fields.ts in the CreateTask and Task messages. */
import type { ByteWriter } from "../../base/bytes.ts";
import {
  setFieldsOf,
  type TaskField,
  type TaskFields,
  type TaskFieldValue,
  taskFieldList,
  taskFieldOf,
} from "../../base/task/fields.ts";
import { doubleTag, putDoubleField, putTextField, sizedTag, type WireReader } from "./wire.ts";

type Message = "create" | "task";

export const createFieldsByTag = byTag("create");
export const taskFieldsByTag = byTag("task");

function byTag(message: Message): ReadonlyMap<number, TaskField> {
  return new Map(
    taskFieldList.map((field) => {
      const tag = field.form === "number" ? doubleTag(field[message]) : sizedTag(field[message]);
      return [tag, field];
    }),
  );
}

/** Writes the task fields that are set on an object, ignoring its other properties. */
export function putTaskFields(writer: ByteWriter, message: Message, from: TaskFields): void {
  for (const field of setFieldsOf(from)) putField(writer, field[message], taskFieldOf(from, field));
}

function putField(writer: ByteWriter, number: number, value: TaskFieldValue | undefined): void {
  if (value === undefined) return;
  if (typeof value === "string") putTextField(writer, number, value);
  else if (typeof value === "number") putDoubleField(writer, number, value);
  else for (const text of value) putTextField(writer, number, text);
}

/**
 * Reads the value after a field's tag. Default values ("" and 0) count as absent.
 * @param into - the fields that were read so far
 * @returns `into`, or a new object if it was null
 */
export function readTaskField(
  reader: WireReader,
  field: TaskField,
  into: TaskFields | null,
): TaskFields | null {
  let value: number | string;
  if (field.form === "number") value = reader.double();
  else value = field.form === "text" && field.isShared ? reader.name() : reader.text();
  if (value === "" || value === 0) return into;
  const fields = (into ?? {}) as Record<string, unknown>;
  const before = fields[field.name];
  if (field.form !== "texts") fields[field.name] = value;
  else if (Array.isArray(before)) before.push(value);
  else fields[field.name] = [value];
  return fields;
}
