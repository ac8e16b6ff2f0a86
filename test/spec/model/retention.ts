/** tasks.md: finished tasks are deleted when their retention ends. */
import { neededUntil } from "./children.ts";
import type { Feature, Model } from "./model.ts";
import { isFinished, type Task, toMs } from "./task.ts";
import { parentOf } from "./task-steps.ts";

/** How long after the end of a short retention the product may still have the task, in ms. */
const deletionMs = 1000;

/** Deletes a task whose retention ends at `end`, when the product does or should have. */
export function deleteAfter(model: Model, task: Task, end: number): void {
  if (!model.isDue(end)) return;
  if (model.isDue(end + deletionMs) || !model.shown(task)) {
    model.move(task, "retentionEnd", "deleted");
  }
}

export const retention: Feature = (model) => {
  const ends = new Map<Task, number>();
  /** The tasks whose parent was the last to keep them. Their retention counts from their finish. */
  const children = new Set<Task>();

  return {
    moved: (task) => void ends.delete(task),

    update() {
      for (const task of model.tasks) {
        if (!isFinished(task)) continue;
        if (model.rules.some((rules) => rules.keeps?.(task))) {
          if (parentOf(model, task)) children.add(task);
          else children.delete(task);
          continue;
        }
        const option = task.state === "failed" ? "failedRetentionSeconds" : "doneRetentionSeconds";
        const from = children.has(task) ? task.since : model.now;
        const own = Math.max(from + toMs(model.option(task.fields, option)), model.now);
        const known = ends.get(task);
        // After a downtime, the retention may end before a child fails.
        const hasEnded = known !== undefined && known < model.now && !model.shown(task);
        const end = hasEnded ? known : Math.max(known ?? own, neededUntil(task));
        ends.set(task, end);
        deleteAfter(model, task, end);
      }
    },
  };
};
