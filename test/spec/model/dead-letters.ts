/** queues.md, "Dead-letter queues": each task that fails is copied to another queue. */
import { isHealed, later } from "./children.ts";
import { fieldsOfCopy } from "./copies.ts";
import type { Feature, Model } from "./model.ts";
import type { Task } from "./task.ts";

function copyIfFailed(model: Model, task: Task): void {
  const queue = model.settings(task.queue).deadLetterQueue;
  if (task.state !== "failed" || queue === undefined || task.isSuperseded) return;
  const { startWithinSeconds, tags = [], ...kept } = task.fields;
  model.create({
    name: `${task.name}!${queue}`,
    origin: "deadLetter",
    fields: fieldsOfCopy(model, { ...kept, ...task.contents, tags: [...tags, task.id] }, queue),
    due: model.now,
    scheduledAt: task.scheduledAt,
  });
}

export const deadLetters: Feature = (model) => ({
  moved(task) {
    // A copy of a task that is retried at once would run its work twice.
    if (isHealed(model, task)) later(model, () => copyIfFailed(model, task));
    else copyIfFailed(model, task);
  },
});
