/**
 * queues.md, `startWithinSeconds`: a task expires unless it is first claimed within this time after
 * it becomes ready.
 */
import type { Feature } from "./model.ts";
import { type Cause, isQueued, isUnfinished, type Task, toMs } from "./task.ts";

/** The causes that give a task a new time at which it becomes ready. */
const restarts: readonly Cause[] = [
  "create",
  "retry",
  "reschedule",
  "predecessorRerun",
  "predecessorsFinished",
  "retryAccepted",
  "hold",
  "earlierTasksFinished",
];

export const startDeadlines: Feature = (model) => {
  const deadlines = new Map<Task, number>();
  /** The later deadline of a task, in case it was held during an outage. */
  const ifHeld = new Map<Task, number>();
  const spanOf = ({ fields }: Task) => toMs(model.option(fields, "startWithinSeconds"));

  /** Returns whether an outage has covered both the end of a task's delay and of its key's head. */
  function mayHaveBeenHeld(task: Task): boolean {
    const { queue, fields, cause, step } = task;
    if (cause !== "delayEnd" || step !== model.step || fields.fairnessKey === undefined)
      return false;
    const hasJustEnded = (other: Task) =>
      other.queue === queue &&
      other.fields.fairnessKey === fields.fairnessKey &&
      other.step === step &&
      !isUnfinished(other);
    return model.settings(queue).ordered === true && [...model.named.values()].some(hasJustEnded);
  }

  return {
    moved(task, _from, cause) {
      if (!restarts.includes(cause)) return;
      const readyAt = task.state === "ready" ? model.now : (task.due ?? Number.POSITIVE_INFINITY);
      deadlines.set(task, readyAt + spanOf(task));
      ifHeld.delete(task);
    },

    update() {
      for (const task of model.tasks) {
        if (!isQueued(task) || task.hasStarted) continue;
        // After an outage the end of a delay comes first, and an ordered queue may then hold the task.
        const isDelayed = task.state === "delayed" && model.shown(task)?.state !== "expired";
        if (isDelayed && model.settings(task.queue).ordered) continue;
        if (mayHaveBeenHeld(task)) ifHeld.set(task, model.now + spanOf(task));
        if (!model.isDue(deadlines.get(task) as number)) continue;
        // A claim at the very instant of the deadline may come first.
        if (deadlines.get(task) === model.now && model.shown(task)?.state === "leased") continue;
        const isAlive = ["delayed", "ready"].includes(model.shown(task)?.state ?? "");
        if (isAlive && mayHaveBeenHeld(task)) model.enqueue(task, "earlierTasksFinished");
        else if (isAlive && !model.isDue(ifHeld.get(task) ?? 0))
          deadlines.set(task, ifHeld.get(task) as number);
        else model.move(task, "missedStart", "expired");
      }
    },
  };
};
