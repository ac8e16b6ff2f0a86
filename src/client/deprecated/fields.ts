/** The old names of task options and task fields. */
import type { TaskFieldValues } from "../../base/task/fields.ts";
import { invalidArgument } from "../errors.ts";
import type { TaskOptions } from "../producer/create-input.ts";

/** The old names of task fields. */
export interface DeprecatedTaskFields {
  /** @deprecated Use `fairnessKey`. */
  readonly key?: string;
  /** @deprecated Use `workflowId`. */
  readonly workflow?: string;
  /** @deprecated Use `workflowTask`. */
  readonly step?: string;
}

/** @deprecated Use `NewTaskOptions`. */
export interface OldTaskOptions extends Omit<TaskOptions, "uniqueFor"> {
  readonly key?: string | undefined;
  readonly workflow?: string | undefined;
  readonly step?: string | undefined;
  readonly uniqueFor?: TaskOptions["uniqueFor"] | "unended";
  readonly onRepeat?: "first" | "replace" | "postpone" | "refuse" | undefined;
  readonly latestSeconds?: number | undefined;
}

const optionNames = {
  key: "fairnessKey",
  workflow: "workflowId",
  step: "workflowTask",
  onRepeat: "onDuplicate",
  latestSeconds: "maxDelaySeconds",
};
const oldRules: Readonly<Record<string, string>> = { first: "keep", refuse: "reject" };

/**
 * Returns options with the current names.
 * @param names - the current names by the old ones
 * @throws QuorumQError invalid_argument if an option has different values under its two names
 */
export function withCurrentNames<T extends object>(
  options: T,
  names: Readonly<Record<string, string>>,
): T {
  let current = options as Record<string, unknown>;
  for (const old in names) {
    if (current?.[old] === undefined || current[old] === null) continue;
    const name = names[old] as string;
    const { [old]: value, ...others } = current;
    // A record that is sent back has some fields under both names.
    if ((others[name] ?? value) !== value) throw invalidArgument(`${old}: set only ${name}`);
    current = {
      ...others,
      [name]: old === "onRepeat" ? (oldRules[String(value)] ?? value) : value,
    };
  }
  return current as T;
}

/** Returns task options with the current names and values. See `withCurrentNames`. */
export function withCurrentTaskNames<T extends object>(options: T): T {
  const current: T & OldTaskOptions = withCurrentNames(options, optionNames);
  return current.uniqueFor === "unended" ? { ...current, uniqueFor: "unfinished" } : current;
}

/** Adds the old names of its fields to a task. */
export function withOldTaskFields<T extends TaskFieldValues>(task: T): T & DeprecatedTaskFields {
  const { fairnessKey: key, workflowId: workflow, workflowTask: step } = task;
  if (!key && !workflow && !step) return task;
  return Object.assign(task, key && { key }, workflow && { workflow }, step && { step });
}

/** The old names in the outcome of a task that another one waited for. */
export interface DeprecatedOutcomeFields {
  /** @deprecated Use `omitted`. */
  readonly isLeftOut: boolean;
}

export function withOldOutcomeFields<T extends { readonly omitted: boolean }>(
  outcome: T,
): T & DeprecatedOutcomeFields {
  return { ...outcome, isLeftOut: outcome.omitted };
}
