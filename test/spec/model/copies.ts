/** queues.md, "Fan-out": `copyTo` copies each new task to other queues. */
import type { Feature, Model } from "./model.ts";
import type { TaskFields } from "./task.ts";

/**
 * The original's own settings apply to a copy only where the copy's queue has none. `Model.create`
 * resolves `maxAttempts`.
 */
export function fieldsOfCopy(model: Model, original: TaskFields, queue: string): TaskFields {
  const settings = model.settings(queue);
  const kept = Object.entries(original).filter(
    ([name]) => name === "maxAttempts" || !(name in settings),
  );
  return { ...(Object.fromEntries(kept) as unknown as TaskFields), queue };
}

export const copies: Feature = (model) => ({
  moved(task, _from, cause) {
    if (cause !== "create" || !["client", "schedule", "batch"].includes(task.origin)) return;
    for (const target of model.settings(task.queue).copyTo ?? []) {
      const [queue = "", tag] = target.split("=");
      if (tag !== undefined && !task.fields.tags?.includes(tag)) continue;
      model.create({
        name: `${task.name}>${queue}`,
        origin: "copy",
        fields: fieldsOfCopy(model, task.fields, queue),
        due: task.due ?? model.now,
        scheduledAt: task.scheduledAt,
      });
    }
  },
});
