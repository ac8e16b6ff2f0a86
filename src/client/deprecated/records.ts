/** The old shapes of the records that `createHttpClient` returns. */

import type { TaskRecord } from "../http/types/records.ts";
import { type DeprecatedTaskFields, withOldTaskFields } from "./fields.ts";

/** The old names of fields, wherever they occur. */
const oldNames = {
  attemptHistory: "attemptList",
  breakerOpenUntil: "restsUntil",
  deadNotifications: "deadNotices",
  finishedAt: "endedAt",
  manual: "asked",
  notifications: "notices",
  omitted: "isLeftOut",
  openKeyBreakers: "restingKeys",
  rejected: "refused",
  runCount: "runsMade",
} as const;

/** Fields that hold the application's own values. */
const opaque = ["payload", "result", "exception"];

type Names = Readonly<Record<string, string>>;
type OldNames = typeof oldNames;

/** A record that also has the old names of its fields. @typeParam More - old names in this record only */
export type OldRecord<Value, More extends Names = OldNames> = Value extends readonly (infer Item)[]
  ? readonly OldRecord<Item, More>[]
  : Value extends object
    ? {
        readonly [Name in keyof Value as
          | Name
          | (Name extends keyof More
              ? More[Name]
              : Name extends keyof OldNames
                ? OldNames[Name]
                : never)]: OldRecord<Value[Name], More>;
      } & (Value extends Pick<TaskRecord, "payload"> ? DeprecatedTaskFields : unknown)
    : Value;

/** @param more - old names that apply only to this kind of record */
export function toOld<Value, const More extends Names = OldNames>(
  value: Value,
  more?: More,
): OldRecord<Value, More> {
  return renamed(value, { ...oldNames, ...more }) as OldRecord<Value, More>;
}

function renamed(value: unknown, names: Names): unknown {
  if (Array.isArray(value)) return value.map((item) => renamed(item, names));
  if (typeof value !== "object" || value === null) return value;
  const record: Record<string, unknown> = {};
  for (const [name, field] of Object.entries(value)) {
    const convert = name === "results" ? renamedValues : renamed;
    const own = opaque.includes(name) ? field : convert(field, names);
    record[names[name] ?? name] = own;
    if (name in names) withHidden(record, { [name]: own });
  }
  if (record["outcome"] === "kept") record["outcome"] = "first";
  if (record["state"] === "finished") record["state"] = "ended";
  return "payload" in record ? withOldTaskFields(record) : record;
}

/** Adds the current names so that they can be read, but do not change the record's JSON. */
export function withHidden<Old extends object, Current extends object>(
  record: Old,
  current: Current,
) {
  for (const [name, value] of Object.entries(current))
    Object.defineProperty(record, name, { value });
  return record as Old & Current;
}

function renamedValues(map: object, names: Names): object {
  return Object.fromEntries(Object.entries(map).map(([key, one]) => [key, renamed(one, names)]));
}
