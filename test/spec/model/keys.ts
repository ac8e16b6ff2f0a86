/** limits.md, "Keys": a queue serves its keys round robin, and a weight of 0 pauses a key. */
import { Difference, type Feature, mustWait } from "./model.ts";
import type { Task } from "./task.ts";

export const keys: Feature = (model) => {
  /** By queue, priority and key: the starts since each other key's tasks last had to wait. */
  let streaks = new Map<string, Map<string | undefined, number>>();

  const homeShards = new Map<string, number>();

  function weightOf({ queue, fields: { fairnessKey: key } }: Task): number {
    const entry = model.settings(queue).keyWeights?.find((text) => text.startsWith(`${key}=`));
    return Number(entry?.split("=")[1] ?? 1);
  }

  const lineOf = ({ shard, queue, priority, fields }: Task) =>
    `${shard} ${queue} ${priority} ${fields.fairnessKey}`;

  /** A key that has nothing to deliver leaves the round, and returns at its end. */
  function leaveRound(task: Task): void {
    const { queue, fields } = task;
    const isNext = (one: Task) => one.state === "ready" && lineOf(one) === lineOf(task);
    const isOrdered = model.settings(queue).ordered && fields.fairnessKey !== undefined;
    if (!isOrdered && model.tasks.some(isNext)) return;
    const round = `${task.shard} ${queue} ${task.priority} `;
    for (const [line, streak] of streaks)
      if (line.startsWith(round)) streak.delete(fields.fairnessKey);
  }

  return {
    holds: (task) => (weightOf(task) === 0 ? mustWait("its key has the weight 0") : undefined),

    /** tasks.md, "Ordering": the tasks of a key are stored in its home shard. */
    moved(task, from, cause) {
      const { name, queue, origin, shard } = task;
      const { fairnessKey: key } = task.fields;
      if (from === "ready" && cause !== "hold") leaveRound(task);
      if (cause !== "create" || origin !== "client" || key === undefined) return;
      if (model.settings(queue).singleShard) return;
      if ((homeShards.get(key) ?? shard) !== shard)
        throw new Difference("home shard", `${name} is not with its key`);
      homeShards.set(key, shard);
    },

    settingsChanged() {
      streaks = new Map();
    },

    restarted() {
      streaks = new Map();
    },

    /** While one key waits, another gets at most the rest of its turn and one more. */
    checkDelivery(task, _delivery, { tasks, passedOver }) {
      const { fairnessKey: key } = task.fields;
      const before = streaks.get(lineOf(task));
      const streak = new Map<string | undefined, number>();
      for (const other of passedOver) {
        const otherKey = other.fields.fairnessKey;
        if (other.queue !== task.queue || other.priority !== task.priority) continue;
        if (otherKey === key || tasks.some((one) => lineOf(one) === lineOf(other))) continue;
        if (model.rules.some((rules) => rules.isKeyDueElsewhere?.(other))) continue;
        const count = (before?.get(otherKey) ?? 0) + 1;
        streak.set(otherKey, count);
        if (count <= 2 * weightOf(task)) continue;
        throw new Difference("round robin", `${count} tasks of key ${key} passed ${other.name}`);
      }
      streaks.set(lineOf(task), streak);
      for (const other of model.tasks) streaks.get(lineOf(other))?.delete(key);
    },
  };
};
