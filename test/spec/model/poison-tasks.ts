/** tasks.md, "Poison tasks": a task that one more crash would fail runs alone. */
import { Difference, type Feature, type Model } from "./model.ts";
import type { Task } from "./task.ts";

/** Returns the number of crashes in a row that fails a task. */
export const fatalCrashes = (model: Model, { fields }: Task): number =>
  model.option(fields, "maxCrashes");

export const poisonTasks: Feature = (model) => ({
  moved(task, from, cause) {
    if (cause === "retry" || (from === "leased" && cause !== "leaseExpiry")) task.crashes = 0;
  },

  checkDelivery(task, _delivery, { tasks }) {
    const { crashes, attempts, maxAttempts } = task;
    const usesAttempt = !model.settings(task.queue).requeueExpiredLeases;
    const isLastChance =
      (usesAttempt && attempts + 1 >= maxAttempts) || crashes + 1 >= fatalCrashes(model, task);
    if (crashes > 0 && isLastChance && tasks.length > 1) {
      throw new Difference("poison task", `${task.name} is a suspect, but does not run alone`);
    }
  },
});
