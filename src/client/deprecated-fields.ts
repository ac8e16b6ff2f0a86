/** The old names of task options and task fields. */
import type { TaskFields } from "../base/task/fields.ts";
import { invalidArgument } from "./errors.ts";

/** The old names of task fields. */
export interface DeprecatedTaskFields {
  /** @deprecated Use `fairnessKey`. */
  readonly key?: string;
  /** @deprecated Use `workflowId`. */
  readonly workflow?: string;
  /** @deprecated Use `workflowTask`. */
  readonly step?: string;
}

const fieldNames = { key: "fairnessKey", workflow: "workflowId", step: "workflowTask" } as const;
const optionNames = Object.entries({
  ...fieldNames,
  onRepeat: "onDuplicate",
  latestSeconds: "maxDelaySeconds",
});
const oldRules: Readonly<Record<string, string>> = { first: "keep", refuse: "reject" };

/**
 * Returns task options with the current names and values.
 * @throws QuorumQError invalid_argument if an option is set under both of its names
 */
export function withCurrentTaskNames<T extends object>(options: T): T {
  let current = options as Record<string, unknown>;
  for (const [old, name] of optionNames) {
    if (current[old] === undefined) continue;
    if (current[name] !== undefined) throw invalidArgument(`${old}: set only ${name}`);
    const { [old]: value, ...others } = current;
    current = {
      ...others,
      [name]: old === "onRepeat" ? (oldRules[String(value)] ?? value) : value,
    };
  }
  return (
    current["uniqueFor"] === "unended" ? { ...current, uniqueFor: "unfinished" } : current
  ) as T;
}

/** Adds the old names of its fields to a task. */
export function withOldTaskFields<T extends TaskFields>(task: T): T {
  const { fairnessKey: key, workflowId: workflow, workflowTask: step } = task;
  return Object.assign(task, key && { key }, workflow && { workflow }, step && { step });
}
