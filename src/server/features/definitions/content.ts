/** What a definition declares, and how that is merged with the changes of operators. */
import type { LimitFields } from "../../../common/base/limit-rules.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import type { ScheduleDefinition } from "../schedules/state.ts";

/** A limit, in the parts that an operator can override separately. */
export interface LimitParts {
  readonly concurrency: Pick<LimitFields, "concurrency">;
  readonly rate: Pick<LimitFields, "rate" | "periodSeconds" | "burst">;
  readonly keyConcurrency: Pick<LimitFields, "keyConcurrency">;
  readonly keyRate: Pick<LimitFields, "keyRate" | "keyPeriodSeconds" | "keyBurst">;
}

/** The same for a schedule. */
export interface ScheduleParts
  extends Omit<ScheduleDefinition, "tenant" | "name" | "when" | "shiftMs" | "record"> {
  /** As `Calendar.normalize` returns it. */
  readonly timing: string;
  /** Absent if the queue's applies. */
  readonly maxAttempts: number | undefined;
  /** In base64, like the metadata in `options`. */
  readonly payload: string;
  readonly options: string;
}

export interface DefinitionContent {
  readonly settings: QueueSettings;
  readonly limits: Readonly<Record<string, LimitParts>>;
  readonly schedules: Readonly<Record<string, ScheduleParts>>;
}

export const emptyContent = JSON.stringify({ settings: {}, limits: {}, schedules: {} });

export function parseContent(text: string): DefinitionContent {
  return JSON.parse(text);
}

/** Returns the name of the limit that a definition declares for its own queue. */
export const ownLimitName = (queue: string) => `queue:${queue}`;

export function partsOfLimit(fields: LimitFields): LimitParts {
  const pick = (...names: (keyof LimitFields)[]) =>
    Object.fromEntries(names.flatMap((name) => (name in fields ? [[name, fields[name]]] : [])));
  return {
    concurrency: pick("concurrency"),
    rate: pick("rate", "periodSeconds", "burst"),
    keyConcurrency: pick("keyConcurrency"),
    keyRate: pick("keyRate", "keyPeriodSeconds", "keyBurst"),
  };
}

export function fieldsOfParts(parts: LimitParts): LimitFields {
  return Object.assign({}, ...Object.values(parts));
}

/**
 * Without workers, a schedule leaves one task in the queue, and its further runs line up behind that. The
 * schedule of a definition that was deleted from the code thus stops, and an outage loses no run.
 */
export function whileUnserved(text: string): string {
  const content = parseContent(text);
  const schedules = Object.entries(content.schedules).map(([name, one]) => [
    name,
    one.overlap === "skip" ? one : { ...one, overlap: "wait" },
  ]);
  return JSON.stringify({ ...content, schedules: Object.fromEntries(schedules) });
}

export const isEqual = (a: unknown, b: unknown) => JSON.stringify(a) === JSON.stringify(b);

/** Returns the names of the parts in which an object differs from all that were declared for it. */
export function changedParts<Parts extends object>(actual: Parts, declared: readonly Parts[]) {
  const names = new Set([actual, ...declared].flatMap((one) => Object.keys(one)));
  return ([...names] as (keyof Parts & string)[]).filter(
    (name) => !declared.some((one) => isEqual(one[name], actual[name])),
  );
}

/**
 * Returns what a limit or schedule becomes; null if it stays deleted. A part that has none of its earlier
 * declared values was changed by an operator, and is kept. So is a deletion.
 * @param earlier - undefined for a content that did not declare the object
 */
export function merged<Parts extends object>(
  actual: Parts | null,
  declared: Parts,
  earlier: readonly (Parts | undefined)[],
): Parts | null {
  const values = earlier.filter((one) => one !== undefined);
  if (values.length === 0) return declared;
  if (actual === null) return values.length < earlier.length ? declared : null;
  const kept = changedParts(actual, values).map((name) => [name, actual[name]]);
  return { ...declared, ...Object.fromEntries(kept) };
}
