/** ordering.md: in an ordered queue, the tasks of a key run one at a time, in order. */
import { homeShardOfKey } from "../../../src/common/base/task/home-shard.ts";
import { sharesKeyWithAncestor } from "./children.ts";
import { type Call, Difference, type Feature, mustWait } from "./model.ts";
import { running } from "./running.ts";
import {
  isUnfinished,
  type QueueSettings,
  type Task,
  type TaskFields,
  unfinishedStates,
} from "./task.ts";

const isSameKey = (a: Task, b: Task) =>
  a.queue === b.queue && a.fields.fairnessKey === b.fields.fairnessKey;

type SettingsOf = (queue: string) => QueueSettings;

function leadsToOrdered(queue: string, settingsOf: SettingsOf): boolean {
  const { ordered = false, deadLetterQueue } = settingsOf(queue);
  return ordered || (deadLetterQueue !== undefined && leadsToOrdered(deadLetterQueue, settingsOf));
}

function needsKeyHome({ queue, fairnessKey }: TaskFields, settingsOf: SettingsOf): boolean {
  const targets = settingsOf(queue).copyTo?.map((text) => text.replace(/=.*/, "")) ?? [];
  return (
    fairnessKey !== undefined && [queue, ...targets].some((to) => leadsToOrdered(to, settingsOf))
  );
}

/** A workflow can revive a task that has not completed. */
const mayRun = (task: Task) =>
  isUnfinished(task) || (task.origin === "workflow" && task.state !== "completed");

export const ordering: Feature = (model) => {
  /** The tasks that have a position, in the order in which they took it. */
  let positions = new Set<Task>();
  /** When each task took its position, and whether its request gave it a defined order. */
  const joinedIn = new Map<Task, { readonly step: number; readonly isListed: boolean }>();
  /** For the tasks that took a position when they were created: whether a client listed them. */
  const createdInOrder = new Map<Task, boolean>();
  /** When each task was created, or last took a new position by a retry. */
  const arrivedIn = new Map<Task, number>();

  const isOrdered = ({ queue, fields }: Task) =>
    model.settings(queue).ordered === true && fields.fairnessKey !== undefined;

  const current: SettingsOf = (queue) => model.settings(queue);

  /** Returns whether a task could run in an ordered queue, outside the shard of its key's other tasks. */
  function isMisplaced({ queue, shard, fields: { fairnessKey: key } }: Task, settingsOf = current) {
    if (key === undefined || settingsOf(queue).singleShard) return false;
    return leadsToOrdered(queue, settingsOf) && shard !== homeShardOfKey(key, model.shards);
  }

  const hasTwoOrders = ({ origin, queue, fields }: Task, settingsOf = current) =>
    origin === "workflow" && fields.fairnessKey !== undefined && settingsOf(queue).ordered === true;

  const takesPosition = (task: Task) => isOrdered(task) && !sharesKeyWithAncestor(model, task);

  const headOf = (task: Task) => [...positions].find((other) => isSameKey(other, task));

  /** Of the tasks that took their positions at once, only those of a batch or a retry have a defined order. */
  function isTied(a: Task, b: Task): boolean {
    const [one, other] = [joinedIn.get(a), joinedIn.get(b)];
    return isSameKey(a, b) && one?.step === other?.step && !(one?.isListed && other?.isListed);
  }

  /** Returns how clearly the product treats a task as the head of its key. */
  function headScore(task: Task): number {
    const shown = model.shown(task);
    // It may have started before its queue became ordered.
    if (shown?.state === "waiting" || (shown?.state === "leased" && task.state === "leased"))
      return 1;
    return shown?.state !== "delayed" ? 2 : shown.due === null ? 0 : 1;
  }

  /** Follows the product's choice among the tasks that are tied for the head of a key. */
  function breakTies(): void {
    for (const task of [...positions].filter(isUnfinished)) {
      const head = headOf(task) as Task;
      const hasLeft = !unfinishedStates.some((state) => state === model.shown(task)?.state);
      if (hasLeft || !isTied(head, task) || headScore(task) <= headScore(head)) continue;
      positions = new Set([task, ...positions]);
    }
  }

  function blocks(task: Task): boolean {
    const hasFailed = task.state === "failed";
    return hasFailed && positions.has(task) && model.settings(task.queue).onFailure !== "skip";
  }

  const blockersIn = (queue: string) =>
    [...positions].filter((t) => t.queue === queue && blocks(t) && headOf(t) === t);

  return {
    routes: {
      "GET /queues/:queue/blocked-keys"({ params }: Call) {
        const keys = blockersIn(params.queue).map(({ id, fields }) => ({
          fairnessKey: fields.fairnessKey,
          taskId: id,
        }));
        return {
          keys: keys.sort((a, b) => String(a.fairnessKey).localeCompare(String(b.fairnessKey))),
        };
      },
      "POST /queues/:queue/skip"({ params, body }: Call<{ fairnessKey: string }>) {
        const task = blockersIn(params.queue).find(
          ({ fields }) => fields.fairnessKey === body.fairnessKey,
        );
        if (!task) return { code: "not_found" };
        positions.delete(task);
        return { taskId: task.id };
      },
    },

    needsHomeShard: (fields) => needsKeyHome(fields, current),

    forbidsSettings(changed, settings) {
      const next: SettingsOf = (queue) => (queue === changed ? settings : current(queue));
      if (model.tasks.some((task) => mayRun(task) && hasTwoOrders(task, next))) return true;
      if (!settings.ordered && blockersIn(changed).length > 0) return true;
      if (model.shards === 1) return false;
      return (
        model.futureTasks().some((fields) => needsKeyHome(fields, next)) ||
        model.tasks.some((task) => mayRun(task) && isMisplaced(task, next)) ||
        running(model, (task) => isMisplaced(task, next)).length > 0
      );
    },

    moved(task, _from, cause) {
      if (isUnfinished(task) && isMisplaced(task))
        throw new Difference("home shard", `${task.name} is not with its ordered key`);
      if (cause === "create") arrivedIn.set(task, model.step);
      const isNew = cause === "create" || cause === "retry";
      if (isNew && takesPosition(task) && !positions.has(task)) {
        positions.add(task);
        arrivedIn.set(task, model.step);
        if (cause === "create") createdInOrder.set(task, task.origin === "client");
        const isListed = createdInOrder.get(task) === true;
        joinedIn.set(task, { step: model.step, isListed });
      }
      if (!isUnfinished(task) && !blocks(task)) positions.delete(task);
    },

    settingsChanged(queue, before) {
      if (before.ordered === true) return;
      const stepOf = (task: Task) => arrivedIn.get(task) as number;
      const tasks = model.tasks.filter((one) => one.queue === queue && isUnfinished(one));
      for (const task of tasks.sort((a, b) => stepOf(a) - stepOf(b))) {
        if (!takesPosition(task)) continue;
        positions.add(task);
        joinedIn.set(task, { step: stepOf(task), isListed: false });
      }
    },

    keeps: blocks,

    excludes: (task) => isMisplaced(task) || hasTwoOrders(task),

    update() {
      const members = [...positions];
      positions = new Set(members.filter((t) => isOrdered(t) && (isUnfinished(t) || blocks(t))));
      breakTies();
      for (const task of members) {
        const isFree = !positions.has(task) || headOf(task) === task;
        if (isFree && task.cause === "hold") model.enqueue(task, "earlierTasksFinished");
        else if (!isFree && task.state === "ready") model.enqueue(task, "hold", null);
      }
    },

    holds(task) {
      const isBusy = isOrdered(task) && running(model, (one) => isSameKey(one, task)).length > 0;
      return isBusy ? mustWait("another task of its key is running") : undefined;
    },
  };
};
