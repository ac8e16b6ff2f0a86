/** The task fields of base/task/fields.ts as options of a command. */
import { Option } from "commander";
import {
  describeFieldRule,
  fieldValuesOf,
  findInvalidField,
  type TaskField,
  type TaskFieldValues,
  taskFieldList,
} from "../base/task/fields.ts";
import { usageError } from "./exit-codes.ts";
import { parseSeconds } from "./flags.ts";
import type { Registry } from "./registry.ts";

/** Returns a field's flag: its name in kebab case, without `Seconds`. */
export function flagOf({ name }: TaskField): string {
  // `--backoff` once took the policy.
  const short = name === "backoffSeconds" ? name : name.replace(/Seconds$/u, "");
  return `--${short.replace(/[A-Z]/gu, (letter) => `-${letter.toLowerCase()}`)}`;
}

function isDuration({ name }: TaskField): boolean {
  return name.endsWith("Seconds");
}

function optionOf(field: TaskField): Option {
  const flag = flagOf(field);
  if (field.form === "texts") {
    const doc = `${field.doc}; comma-separated or repeated`;
    return new Option(`${flag} <list>`, doc).argParser(append);
  }
  if (field.form === "object") return new Option(`${flag} <json>`, field.doc);
  if (isDuration(field)) {
    return new Option(`${flag} <duration>`, field.doc.replace(/,? in seconds/u, ""));
  }
  return new Option(`${flag} ${field.form === "number" ? "<n>" : "<text>"}`, field.doc);
}

function append(text: string, before: readonly string[] = []): readonly string[] {
  return [...before, ...text.split(",")];
}

/** The fields that a producer can set. Only the server sets the others. */
export const producerFields = taskFieldList.filter(
  ({ name }) => name !== "parentId" && name !== "followsBatch" && name !== "externalId",
);

/** Adds an option for each field. */
export function addTaskOptions(
  command: Registry["program"],
  fields: readonly TaskField[] = producerFields,
): Registry["program"] {
  for (const field of fields) command.addOption(optionOf(field));
  return command;
}

/**
 * Returns the task fields that were given as flags.
 * @param flags - parsed options, under Commander's attribute names
 * @throws CliError usage
 */
export function taskFieldsOf(flags: object): TaskFieldValues {
  const fields: Record<string, unknown> = {};
  for (const field of taskFieldList) {
    const given = (flags as Readonly<Record<string, unknown>>)[optionOf(field).attributeName()];
    if (given === undefined) continue;
    if (field.form !== "number") fields[field.name] = given;
    else if (!isDuration(field)) fields[field.name] = Number(given);
    else {
      const range = { min: field.minimum, max: field.maximum };
      fields[field.name] = parseSeconds(flagOf(field), String(given), range);
    }
  }
  const broken = findInvalidField(fields);
  if (broken !== null) throw usageError(`${flagOf(broken)}: ${describeFieldRule(broken)}`);
  return fieldValuesOf(fields);
}
