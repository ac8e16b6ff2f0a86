/** Combines the groups of equal errors that the server reports for each state. */
import type { ErrorGroupJson } from "./types.ts";

/** The states of tasks whose last attempt failed. A delayed one waits for its next attempt. */
export const errorStates = ["delayed", "failed"] as const;
export type ErrorState = (typeof errorStates)[number];

export const errorStateWords = { delayed: "retrying", failed: "failed" } as const;

export interface MergedErrorGroup extends ErrorGroupJson {
  /** The number of tasks in each state that has any. */
  readonly counts: readonly (readonly [ErrorState, number])[];
}

export const groupKey = ({ queue, fingerprint }: ErrorGroupJson): string =>
  `${queue} ${fingerprint}`;

/** Returns the groups, newest first. Each has the message and task of its newest occurrence. */
export function mergeErrorGroups(
  parts: readonly (readonly [ErrorState, readonly ErrorGroupJson[]])[],
): readonly MergedErrorGroup[] {
  const newestFirst = (a: ErrorGroupJson, b: ErrorGroupJson) =>
    Date.parse(b.lastAt) - Date.parse(a.lastAt);
  const merged = new Map<string, MergedErrorGroup>();
  for (const [state, groups] of parts) {
    for (const group of groups) {
      const known = merged.get(groupKey(group)) ?? { ...group, count: 0, counts: [] };
      const isEarlier = Date.parse(group.firstAt) < Date.parse(known.firstAt);
      merged.set(groupKey(group), {
        ...(newestFirst(group, known) < 0 ? group : known),
        firstAt: isEarlier ? group.firstAt : known.firstAt,
        count: known.count + group.count,
        counts: [...known.counts, [state, group.count]],
      });
    }
  }
  return [...merged.values()].sort(newestFirst);
}
