/** The dialog that changes the priority and run time of unfinished tasks. */
import { changeAll, type Match } from "./match-actions.ts";
import { openDialog } from "./parts/dialog.tsx";
import { plural } from "./pure/format.ts";
import type { TaskJson } from "./pure/types.ts";
import { localZone } from "./pure/zones.ts";
import { refreshSummary } from "./summary.ts";

const idsAtOnce = 1_000;
const priorities = Array.from({ length: 10 }, (_, i) => 9 - i);

/** @param which - tasks, or a filter that matches them */
export function changeOrder(which: readonly TaskJson[] | Match, onDone: () => void): void {
  const tasks = Array.isArray(which) ? (which as readonly TaskJson[]) : null;
  const one = tasks?.length === 1 ? tasks[0] : undefined;
  openDialog({
    title: `Priority and time of ${tasks === null ? "all matching tasks" : plural(tasks.length, "task")}`,
    text: "Tasks with a higher priority run first. Running tasks are not interrupted.",
    action: "Change",
    fields: (
      <div class="fields">
        <label class="field">
          Priority
          <select name="priority">
            <option value="">
              {one === undefined ? "Unchanged" : `Unchanged, ${one.priority}`}
            </option>
            {priorities.map((priority) => (
              <option key={priority} value={priority}>
                {priority === 9 ? "9, first" : priority === 0 ? "0, last" : priority}
              </option>
            ))}
          </select>
        </label>
        <label class="field">
          {`Not before, in ${localZone()}`}
          <input name="runAt" type="datetime-local" />
        </label>
      </div>
    ),
    run: async (form, report) => {
      const [priority, runAt] = [String(form.get("priority")), String(form.get("runAt"))];
      const reportCount = (number: number) => report(`${plural(number, "task")} …`);
      const done: string[] = [];
      const change = async (body: object, words: string): Promise<void> => {
        let changed = 0;
        for (const part of partsOf(which)) {
          changed += await changeAll(Object.assign({}, part, body), reportCount);
        }
        done.push(`${plural(changed, "task")} ${words}`);
      };
      if (priority !== "") {
        const body = { action: "priority", priority: Number(priority) };
        await change(body, `set to priority ${priority}`);
      }
      if (runAt !== "") {
        const body = { action: "run-at", runAt: new Date(runAt).toISOString() };
        await change(body, `delayed until ${runAt.replace("T", " ")} ${localZone()}`);
      }
      refreshSummary();
      onDone();
      return done.join(", ") || "Nothing was changed";
    },
  });
}

function partsOf(which: readonly TaskJson[] | Match): readonly object[] {
  if (!Array.isArray(which)) return [which];
  const ids = (which as readonly TaskJson[]).map(({ id }) => id);
  const starts = Array.from({ length: Math.ceil(ids.length / idsAtOnce) }, (_, i) => i * idsAtOnce);
  return starts.map((from) => ({ ids: ids.slice(from, from + idsAtOnce) }));
}
