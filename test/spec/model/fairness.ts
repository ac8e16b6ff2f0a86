/**
 * limits.md, "Sharing a limit between queues": scarce permits go to the highest priority, and within
 * a priority to the queues in round robin. Only queues with a waiting claim compete.
 */
import { Difference, type Feature } from "./model.ts";
import type { Task } from "./task.ts";

/** How long a waiting claim may leave a permit to another queue, in ms. One retry notices a new rule, and one the end. */
const yieldMs = 250 + 2 * 20;

const costOf = ({ fields }: Task) => fields.cost ?? 1;

export const fairness: Feature = (model) => {
  /** By queue: the round robins by which each other queue has taken a permit that it waited for, since its turn. */
  const passed = new Map<string, Map<string, readonly string[]>>();
  /** By queue: the cost of the task that has started last, which is expected of the next. */
  const lastCosts = new Map<string, number>();
  /** The tasks that have cost more than was expected, so that another task has used their turn. */
  const misjudged = new Set<Task>();

  /** Returns whether the tasks are in different queues with a common limit. */
  function compete(a: Task, b: Task): boolean {
    const { limits = [] } = model.settings(b.queue);
    return (
      a.queue !== b.queue && limits.some((name) => model.settings(a.queue).limits?.includes(name))
    );
  }

  function isNextOfKey(task: Task): boolean {
    const isAhead = (other: Task) =>
      other.state === "ready" &&
      other.queue === task.queue &&
      other.fields.fairnessKey === task.fields.fairnessKey &&
      other.priority === task.priority &&
      (other.isResumed === task.isResumed ? other.step < task.step : other.isResumed);
    return task.state === "ready" && !model.tasks.some(isAhead);
  }

  return {
    startDelay(task, isWaiting) {
      const hasRival = model.tasks.some((other) => other.state === "ready" && compete(task, other));
      return isWaiting && hasRival ? yieldMs : 0;
    },

    checkDelivery(task, _delivery, { queues, leftWaiting }) {
      // Between shards, fairness is a matter of time, which the liveness check bounds.
      // A waiting claim takes the first task that appears, even if a better one follows at once.
      // Only delays that end together are certain to make their tasks ready in one command.
      const isNew = ({ step }: Task) => step === model.step;
      const isJustDue = ({ cause, since }: Task) => cause === "delayEnd" && since === model.now;
      // Likewise, a failed task's permit is free before its dead letter is created.
      const mayFollow = (other: Task) =>
        ([task, other].every(isNew) && ![task, other].every(isJustDue)) ||
        (isNew(other) && other.origin === "deadLetter" && other.cause === "create");
      const isUnderestimated = (one: Task) =>
        costOf(one) > (lastCosts.get(one.queue) ?? 1) &&
        model.rules.some((rules) => rules.hasRate?.(one));
      const isForeseen = ({ queue }: Task) =>
        !model.tasks.some(
          (one) => one.queue === queue && isNextOfKey(one) && isUnderestimated(one),
        );
      // The same estimate may win a turn for a task that cannot start, but only once.
      const [winner] = model.tasks
        .filter((one) => one.queue === task.queue && one.priority > task.priority)
        .filter((one) => isNextOfKey(one) && isUnderestimated(one) && !misjudged.has(one))
        .sort((a, b) => b.priority - a.priority);
      if (winner) misjudged.add(winner);
      const isOutranked = ({ priority }: Task) => priority <= (winner?.priority ?? -1);
      const isRival = (other: Task) =>
        compete(task, other) &&
        model.rules.some((rules) => rules.sharePermits?.(task, other)) &&
        !mayFollow(other) &&
        isForeseen(other) &&
        !isOutranked(other);
      const isBehind = (other: Task) =>
        other.priority === task.priority &&
        model.rules.some((rules) => rules.isKeyDueElsewhere?.(other));
      const rivals =
        model.shards === 1 ? leftWaiting.filter((one) => isRival(one) && !isBehind(one)) : [];
      passed.delete(task.queue);
      lastCosts.set(task.queue, costOf(task));
      for (const queue of model.queues.keys()) {
        const rival = rivals.find(
          (other) => other.queue === queue && other.priority >= task.priority,
        );
        if (!rival) continue;
        const byQueue = passed.get(queue) ?? new Map<string, readonly string[]>();
        const roundRobin = !queues ? "all" : queues.includes(queue) ? "named" : "limit";
        const passes = [...(byQueue.get(task.queue) ?? []), roundRobin];
        passed.set(queue, byQueue.set(task.queue, passes));
        const isFair = passes.length <= 2 || new Set(passes).size === passes.length;
        if (rival.priority === task.priority && isFair) continue;
        throw new Difference(
          "fairness",
          `${task.name} took the permit that ${rival.name} waited for`,
        );
      }
    },
  };
};
