/** single-shard-queues.md, "Retention by count": only the newest finished tasks are retained. */
import { neededUntil } from "./children.ts";
import type { Feature } from "./model.ts";
import { deleteAfter } from "./retention.ts";
import { isFinished, type Task } from "./task.ts";

/** How long after its creation a task with an idempotency key is exempt, in ms. */
const retryMs = 600_000;

const sectionOf = ({ state }: Task) => (state === "completed" ? "completed" : "failed");
const shareSection = (a: Task, b: Task) =>
  a.queue === b.queue && a.shard === b.shard && sectionOf(a) === sectionOf(b);

const listRequest = (queue: string, section: string) =>
  [
    `${section} tasks of ${queue}`,
    { route: "GET /queues/:queue/tasks", params: { queue }, query: { section, limit: "1000" } },
  ] as const;

export const retentionByCount: Feature = (model) => {
  /** The finished tasks that newer ones have displaced. Each is deleted once no feature keeps it. */
  const displaced = new Set<Task>();
  /** Those of them that a failed child has needed. After its retry, time or the next edit removes them. */
  const parents = new Set<Task>();
  /** A count of 0 also removes a child that has finished before it was set, once its parent releases it. */
  const keptChildren = new Set<Task>();
  const retriedUntil = (task: Task) =>
    task.origin === "client" && task.fields.idempotencyKey !== undefined
      ? task.createdAt + retryMs
      : null;

  function maxFor({ queue, state }: Task): number | undefined {
    const { maxCompleted, maxFailed } = model.settings(queue);
    return state === "completed" ? maxCompleted : maxFailed;
  }

  const fits = (task: Task) =>
    model.tasks.filter((other) => isFinished(other) && shareSection(task, other)).length <=
    (maxFor(task) ?? Number.POSITIVE_INFINITY);

  const isKept = (task: Task) => model.rules.some((rules) => rules.keeps?.(task));

  /** Returns the position of a task in the product's list of its section; -1 if it is gone. */
  function rank(task: Task): number {
    const [name] = listRequest(task.queue, sectionOf(task));
    const { tasks = [] } = (model.watched.get(name) ?? {}) as { tasks?: { id: string }[] };
    return tasks.findIndex(({ id }) => id === task.id);
  }

  /** Of the tasks that finished at once, the product's list shows which is the oldest. */
  function displaceOldest(): void {
    const counted = model.tasks.filter((task) => isFinished(task) && !displaced.has(task));
    counted.sort((a, b) => a.step - b.step || rank(a) - rank(b));
    for (const [i, task] of counted.entries()) {
      if (!model.settings(task.queue).singleShard) continue;
      const newer = counted.slice(i + 1).filter((other) => shareSection(task, other));
      if (newer.length >= (maxFor(task) ?? Number.POSITIVE_INFINITY)) displaced.add(task);
    }
  }

  return {
    watches: () =>
      [...model.queues]
        .filter(([, one]) => one.singleShard && (one.maxCompleted || one.maxFailed))
        .flatMap(([queue]) => [listRequest(queue, "completed"), listRequest(queue, "failed")]),

    moved(task) {
      parents.delete(task);
      keptChildren.delete(task);
      if (isFinished(task) && maxFor(task) === 0) displaced.add(task);
      else displaced.delete(task);
    },

    update() {
      displaceOldest();
      for (const task of model.tasks) {
        if (task.origin !== "child" || !isFinished(task)) continue;
        if (isKept(task)) keptChildren.add(task);
        else if (keptChildren.delete(task) && maxFor(task) === 0) displaced.add(task);
      }
      // A unique task holds its key only while it exists, so only time removes it.
      for (const task of displaced) {
        if (isKept(task) || task.origin === "unique") continue;
        const isNeeded = neededUntil(task) > model.now;
        if (isNeeded) parents.add(task);
        if (isNeeded || (parents.has(task) && (model.shown(task) || fits(task)))) continue;
        // The request that ends a task's exemption may also remove or raise the setting.
        if (fits(task) && model.shown(task) && retriedUntil(task) === null) continue;
        const end = retriedUntil(task);
        if (end === null) model.move(task, "retentionEnd", "deleted");
        else deleteAfter(model, task, end);
      }
    },
  };
};
