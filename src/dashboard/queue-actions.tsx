/** Actions on queues. Irreversible ones ask for confirmation. */
import { pathOf, send } from "./api.ts";
import { openDialog, run } from "./parts/dialog.tsx";
import { plural } from "./pure/format.ts";
import { refreshSummary } from "./summary.ts";

export interface ActionOutcome {
  readonly more?: boolean;
}

/** Tasks per retry or purge request; small enough to show progress. */
export const sliceTasks = 10_000;

/** Repeats an action until nothing is left. @returns the number of affected tasks */
export async function repeatAction<T extends ActionOutcome>(
  step: () => Promise<T>,
  numberOf: (response: T) => number,
  report: (progress: string) => void,
): Promise<number> {
  let all = 0;
  for (;;) {
    const response = await step();
    const done = numberOf(response);
    all += done;
    report(`${plural(all, "task")} …`);
    if (response.more !== true && done < sliceTasks) return all;
  }
}

export function pauseQueue(queue: string): void {
  openDialog({
    title: `Pause ${queue}?`,
    text: "Workers receive no more tasks from it. Running tasks continue, and new tasks are still accepted.",
    action: "Pause",
    fields: (
      <label class="field">
        Duration
        <select name="seconds">
          <option value="">Until resumed</option>
          <option value="300">5 minutes</option>
          <option value="3600">1 hour</option>
          <option value="86400">1 day</option>
        </select>
      </label>
    ),
    run: async (form) => {
      const seconds = Number(form.get("seconds"));
      await send(`queues/${pathOf(queue)}/pause`, seconds > 0 ? { seconds } : {});
      refreshSummary();
      return `${queue} is paused`;
    },
  });
}

export function resumeQueue(queue: string): Promise<void> {
  return run(async () => {
    await send(`queues/${pathOf(queue)}/resume`);
    refreshSummary();
    return `${queue} resumed`;
  });
}

export function retryQueue(queue: string, failed: number): void {
  openDialog({
    title: `Retry ${plural(failed, "failed task")} of ${queue}?`,
    text: "They become ready, and their attempts are reset.",
    action: "Retry",
    run: async (_, report) => {
      const path = `queues/${pathOf(queue)}/retry`;
      const step = () => send<{ retried: number } & ActionOutcome>(path, { limit: sliceTasks });
      const all = await repeatAction(step, ({ retried }) => retried, report);
      refreshSummary();
      return `${plural(all, "task")} of ${queue} ready again`;
    },
  });
}

export function purgeQueue(queue: string, state: string, number: number): void {
  openDialog({
    title: `Delete ${plural(number, `${state} task`)} of ${queue}?`,
    text: "The tasks and their results are deleted permanently.",
    action: "Delete",
    isDangerous: true,
    run: async (_, report) => {
      const path = `queues/${pathOf(queue)}/purge`;
      const body = { states: [state], limit: sliceTasks };
      const step = () => send<{ purged: number } & ActionOutcome>(path, body);
      const all = await repeatAction(step, ({ purged }) => purged, report);
      refreshSummary();
      return `${plural(all, "task")} of ${queue} deleted`;
    },
  });
}

export function closeQueue(queue: string, isClosed: boolean): Promise<void> {
  return run(async () => {
    await send(`queues/${pathOf(queue)}/${isClosed ? "open" : "close"}`);
    refreshSummary();
    return isClosed ? `${queue} accepts new tasks` : `${queue} rejects new tasks`;
  });
}
