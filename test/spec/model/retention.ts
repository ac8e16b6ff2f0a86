/** tasks.md: finished tasks are deleted when their retention ends. */
import type { Feature, Model } from "./model.ts";
import { isFinished, type Task, toMs } from "./task.ts";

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

  return {
    moved: (task) => void ends.delete(task),

    update() {
      for (const task of model.tasks) {
        if (!isFinished(task) || model.rules.some((rules) => rules.keeps?.(task))) continue;
        const option = task.state === "failed" ? "failedRetentionSeconds" : "doneRetentionSeconds";
        const end = ends.get(task) ?? model.now + toMs(model.option(task.fields, option));
        ends.set(task, end);
        deleteAfter(model, task, end);
      }
    },
  };
};
