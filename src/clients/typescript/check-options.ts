/**
 * Reads the options of every call and constructor. Unknown names are errors, because no compiler
 * checks plain JavaScript: `delay: 60_000`, an option of other queue libraries, would otherwise be
 * ignored, and the task would start immediately.
 */

import { type Duration, durationRule, parseDuration } from "../../common/base/task/duration.ts";
import { invalidArgument, QuorumQError } from "./errors.ts";
import { suggestionFor } from "./suggestions.ts";
import { isThenable } from "./tasks/validate.ts";

/** Fails to compile, and names the missing options, unless `Names` has all of `All`. */
export type AllNames<All, Names extends readonly unknown[]> = [
  Exclude<All, Names[number]>,
] extends [never]
  ? unknown
  : { readonly missing: Exclude<All, Names[number]> };

/** Options after `checkOptions`, in which durations are numbers of seconds. */
export type InSeconds<Options> = {
  [Name in keyof Options]: Name extends `${string}Seconds` | "seconds"
    ? Exclude<Options[Name], Exclude<Duration, number>>
    : Options[Name];
};

/** Returns a function that accepts a list only if it has every property name of a type. */
export function namesOf<Options>() {
  return <const Names extends readonly (keyof Options & string)[]>(
    names: Names & AllNames<keyof Options, Names>,
  ): ReadonlySet<string> => new Set(names);
}

/**
 * Returns a copy of the options with durations in seconds. Options that are undefined or null are
 * not set, as in data from JSON files and databases, and are omitted. A payload or result stays.
 * @param path - the name of a nested object, for messages
 * @throws QuorumQError invalid_argument for an unknown name or a malformed duration
 */
export function checkOptions<Options extends object>(
  given: Options | null | undefined,
  known: ReadonlySet<string>,
  path = "",
): InSeconds<Options> {
  const options: Record<string, unknown> = {};
  if (given === undefined || given === null) return options as InSeconds<Options>;
  if (typeof given !== "object" || Array.isArray(given)) {
    throw invalidArgument(`${path || "options"}: must be an object`);
  }
  for (const name in given) {
    const value: unknown = given[name];
    if (value === undefined) continue;
    if (!known.has(name)) {
      if (value === null) continue;
      throw optionError(path, name, `unknown option${suggestionFor(name, [...known])}`);
    }
    if (value === null && name !== "payload" && name !== "result") continue;
    const isDuration =
      (typeof value === "string" || typeof value === "object") &&
      (name.endsWith("Seconds") || name === "seconds");
    options[name] = isDuration ? secondsOfDuration(name, value as string, path) : value;
  }
  // Methods and getters of a class are not enumerable.
  if (Object.getPrototypeOf(Object.getPrototypeOf(given) ?? {}) === null) return options as never;
  if (isThenable(given)) throw invalidArgument(`${path || "options"}: is a Promise; await it`);
  for (const name of known) options[name] ??= (given as typeof options)[name] ?? undefined;
  return options as InSeconds<Options>;
}

/** @throws QuorumQError invalid_argument */
export function secondsOfDuration(name: string, duration: Duration | string, path = ""): number {
  const seconds = typeof duration === "string" ? parseDuration(duration) : duration;
  if (typeof seconds !== "number") throw optionError(path, name, `must be ${durationRule}`);
  return seconds;
}

function optionError(path: string, name: string, rule: string): QuorumQError {
  const field = path === "" ? name : `${path}.${name}`;
  return new QuorumQError("invalid_argument", `${field}: ${rule}`, { field });
}

/** @throws QuorumQError invalid_argument */
export function checkList(name: string, value: unknown): void {
  if (!Array.isArray(value)) throw invalidArgument(`${name}: must be an array`);
}

/**
 * Calls the function of an `update`. A missing return value would otherwise erase all settings.
 * @throws QuorumQError invalid_argument
 */
export async function applyChange<Current, Next>(
  change: (current: Current) => Next | PromiseLike<Next>,
  current: Current,
): Promise<Next> {
  if (typeof change !== "function") {
    throw invalidArgument("change: must be a function, such as (current) => ({ ...current })");
  }
  const next = await change(current);
  if (typeof next === "object" && next !== null) return next;
  throw invalidArgument("change: must return an object with the new settings");
}

/** Returns `options` without those that are null. A payload or result is a value, and stays. */
export function withoutNulls<T>(options: T): T {
  let copy: Record<string, unknown> | undefined;
  for (const name in options) {
    if (options[name] !== null || name === "payload" || name === "result") continue;
    copy ??= { ...(options as object) };
    delete copy[name];
  }
  return (copy ?? options) as T;
}
