/** Bulk actions on all tasks that match a filter, including those that the page does not show. */

import { send } from "./api.ts";
import { openDialog, run } from "./parts/dialog.tsx";
import { plural } from "./pure/format.ts";
import type { TaskStateJson } from "./pure/types.ts";
import { refreshSummary } from "./summary.ts";
import { cancelText } from "./task-actions.tsx";

/** A filter as in `GET /tasks`. Actions always require a state. */
export type Match = Readonly<Record<string, string | undefined>> & {
  readonly state: TaskStateJson;
};

type Change = "retry" | "cancel" | "run-now" | "delete";

interface Labels {
  readonly button: string;
  /** The text before and after the number of tasks. */
  readonly title: readonly [string, string];
  readonly text: string;
  readonly done: string;
}

export const changes: Readonly<Record<Change, Labels>> = {
  retry: {
    button: "Retry all",
    title: ["Retry", "?"],
    text: "They become ready, and their attempts are reset.",
    done: "ready again",
  },
  "run-now": {
    button: "Run all now",
    title: ["Run", " now?"],
    text: "Their delays and sleeps end. Waits for a signal or a child task continue.",
    done: "ready",
  },
  cancel: {
    button: "Cancel all",
    title: ["Cancel", "?"],
    text: cancelText,
    done: "canceled",
  },
  delete: {
    button: "Delete all",
    title: ["Delete", "?"],
    text: "The tasks and their results are deleted permanently.",
    done: "deleted",
  },
};

/** Returns the actions that apply to tasks in a state. */
export function changesFor(state: TaskStateJson): readonly Change[] {
  if (state === "delayed" || state === "waiting") return ["run-now", "cancel"];
  if (state === "ready" || state === "leased") return ["cancel"];
  return state === "completed" ? ["delete"] : ["retry", "delete"];
}

/** Repeats a change until no task is left. @returns how many tasks were changed */
export async function changeAll(body: object, report: (number: number) => void): Promise<number> {
  let changed = 0;
  let cursor: string | undefined;
  do {
    const step = await send<{ changed: number; cursor?: string }>(
      "tasks/change",
      Object.assign({}, body, cursor !== undefined && { cursor }),
    );
    changed += step.changed;
    cursor = step.cursor;
    report(changed);
  } while (cursor !== undefined);
  return changed;
}

/** Counts the matching tasks, asks for confirmation, and applies the action. */
export function changeMatches(change: Change, match: Match, onDone: () => void): Promise<void> {
  return run(async () => {
    const { count, isExact } = await send<{ count: number; isExact: boolean }>(
      "tasks/count",
      match,
    );
    if (count === 0 && isExact) return "No task matches any more";
    const found = `${isExact ? "" : "over "}${plural(count, "task")}`;
    const { title, text, done, button } = changes[change];
    openDialog({
      title: `${title[0]} ${found}${title[1]}`,
      text,
      action: button,
      isDangerous: change === "cancel" || change === "delete",
      run: async (_, report) => {
        const body = { ...match, action: change };
        const changed = await changeAll(body, (number) => report(`${number} of ${found}`));
        refreshSummary();
        onDone();
        return `${plural(changed, "task")} ${done}`;
      },
    });
    return `${found} match`;
  });
}
