/** Translates the old names in a request, and the current names in the errors about it. */
import { fieldError, fieldPath } from "../validation.ts";
import { type OldName, type OldNames, oldPhrases } from "./names.ts";

type Values = Readonly<Record<string, unknown>>;

/**
 * How a request's current names are treated:
 * - `strict`: they are read, and one together with its old name is an error.
 * - `lenient`: they are read, but the old name takes precedence.
 * - `ignored`: they are dropped, like any field that codeQ does not know.
 */
export type CurrentNames = "strict" | "lenient" | "ignored";

/** Translates one kind of object in a request. */
export class RequestTranslator {
  private readonly rows: readonly (readonly [name: string, row: OldName])[];
  /** The rows by the name in an old request. */
  private readonly byOldName = new Map<string, readonly [name: string, row: OldName]>();
  /** The translators of the items of lists, by the list's current name. */
  private readonly lists: (readonly [name: string, items: RequestTranslator])[] = [];
  private readonly isStrict: boolean;
  private readonly ignored: readonly string[];

  constructor(names: OldNames, current: CurrentNames) {
    this.isStrict = current === "strict";
    this.rows = Object.entries(names).filter(([, { fields }]) => fields === undefined);
    this.ignored = this.rows.flatMap(([name, { oldName, isNew }]) =>
      current === "ignored" && (oldName || isNew) ? [name] : [],
    );
    for (const [name, row] of this.rows) this.byOldName.set(row.oldName ?? name, [name, row]);
    for (const [name, { fields }] of Object.entries(names)) {
      if (fields) this.lists.push([name, new RequestTranslator(fields, current)]);
    }
  }

  /**
   * Returns a copy with the current names, or the object itself if nothing changes.
   * @param path - the object's path in error messages
   * @throws QueueError invalid_argument
   */
  translate(sent: Values, path = ""): Values {
    let translated = this.needsRename(sent) ? this.rename(sent, path) : sent;
    for (const [name, items] of this.lists) {
      const list = sent[name];
      if (!Array.isArray(list) || !list.some((item) => items.needsRename(item))) continue;
      const translateItem = (item: Values, i: number) =>
        items.needsRename(item) ? items.translate(item, `${name}[${i}]`) : item;
      translated = { ...translated, [name]: list.map(translateItem) };
    }
    return translated;
  }

  private needsRename(sent: Values | null): boolean {
    if (typeof sent !== "object" || sent === null) return false;
    for (const [name, { oldName, values }] of this.rows) {
      if (oldName ? sent[oldName] !== undefined : currentValue(values, sent[name])) return true;
    }
    for (const name of this.ignored) if (sent[name] !== undefined) return true;
    return false;
  }

  private rename(sent: Values, path: string): Values {
    const renamed: Record<string, unknown> = {};
    for (const given in sent) {
      if (this.ignored.includes(given)) continue;
      const value = sent[given];
      const found = this.byOldName.get(given);
      if (found === undefined) {
        // The old name takes precedence.
        if (!Object.hasOwn(renamed, given)) renamed[given] = value;
        continue;
      }
      const [name, { oldName, values }] = found;
      if (oldName && this.isStrict && Object.hasOwn(sent, name)) {
        throw fieldError(
          fieldPath(path, oldName),
          `is the deprecated name of ${name}: send only ${name}`,
        );
      }
      // An old name accepts only the old values. The schema rejects the placeholder.
      const isInvalid = oldName && values && typeof value === "string" && value !== "";
      renamed[name] = currentValue(values, value) ?? (isInvalid ? "?" : value);
    }
    return renamed;
  }
}

function currentValue(values: OldName["values"], old: unknown): string | undefined {
  if (values === undefined || typeof old !== "string") return undefined;
  for (const value in values) if (values[value] === old) return value;
  return undefined;
}

/** An error response, or a failed item of a batch. */
export interface FieldFailure {
  readonly error: string;
  readonly field?: string;
}

/**
 * Makes an error name its field as the caller spelled it. A missing field gets its old name.
 * @param sent - the query parameters and the body before their translation
 */
export function translateError(failure: FieldFailure, names: OldNames, sent: Values): FieldFailure {
  const { field } = failure;
  if (field === undefined) return failure;
  let [rows, object]: [OldNames | undefined, Values | undefined] = [names, sent];
  let last: OldName | undefined;
  let isCurrent = false;
  const parts = field.split(".").map((part) => {
    const [, name = "", index] = /^(\w*)(?:\[(\d+)\])?/u.exec(part) ?? [];
    last = rows && Object.hasOwn(rows, name) ? rows[name] : undefined;
    const oldName = last?.oldName;
    isCurrent =
      oldName !== undefined && object?.[oldName] === undefined && object?.[name] !== undefined;
    const value = object?.[isCurrent ? name : (oldName ?? name)] as Values | undefined;
    [rows, object] = [last?.fields, index === undefined ? value : (value?.[index] as Values)];
    return isCurrent || oldName === undefined ? part : oldName + part.slice(name.length);
  });
  const oldField = parts.join(".");
  let { error } = failure;
  if (error.startsWith(`${field} `)) error = oldField + error.slice(field.length);
  const values = isCurrent ? undefined : last?.values;
  if (values && error.includes(" must be one of ")) {
    error = error.replace(/\w+(?=,|$)/gu, (value) => values[value] ?? value);
  }
  for (const [current, old] of oldPhrases) error = error.replace(current, old);
  return { ...failure, error, field: oldField };
}
