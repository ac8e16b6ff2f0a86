/** queues.md, "Dead-letter queues": each task that fails is copied to another queue. */
import { fieldsOfCopy } from "./copies.ts";
import type { Feature } from "./model.ts";

export const deadLetters: Feature = (model) => ({
  moved(task) {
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
  },
});
