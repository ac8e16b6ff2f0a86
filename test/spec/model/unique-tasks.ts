/** unique-tasks.md: a task is created unless another one holds its unique key. */

import { cancel } from "./admin.ts";
import { hasCompensated } from "./children.ts";
import type { Call, Expected, Feature } from "./model.ts";
import { isEnding, isQueued, isUnfinished, type Task, type TaskFields, toMs } from "./task.ts";

interface UniqueFields extends TaskFields {
  readonly uniqueKey: string;
  readonly uniqueFor?: "waiting" | "unfinished";
  readonly uniqueSeconds?: number;
  readonly onDuplicate?: "keep" | "replace" | "postpone" | "reject";
  readonly maxDelaySeconds?: number;
}

/** A task as the holder of its unique key. */
interface Holder {
  readonly key: string;
  readonly task: Task;
  /** When the first task was created that this one has replaced, directly or not. */
  readonly firstAt: number;
  /** The end of `uniqueSeconds`. */
  readonly until: number;
}

const isUnclaimed = (task: Task) => isQueued(task) && task.leases.length === 0;

export const uniqueTasks: Feature = (model) => {
  /** By key, the task that was created or retried last. */
  const holders = new Map<string, Holder>();
  /** What each task becomes when it takes its key back from another. */
  const retakers = new Map<Task, Holder>();
  const superseded = new Set<Task>();

  const keyOf = ({ queue, uniqueKey }: UniqueFields) => `${queue}/${uniqueKey}`;

  function holds({ task, until }: Holder, { uniqueFor }: Pick<UniqueFields, "uniqueFor">): boolean {
    if (isEnding(task)) return false;
    if (model.now < until && (isUnfinished(task) || task.state === "completed")) return true;
    return uniqueFor === "waiting" ? isUnclaimed(task) : isUnfinished(task);
  }

  function dueOf({ delaySeconds, maxDelaySeconds }: UniqueFields, firstAt: number): number {
    const latest = firstAt + toMs(maxDelaySeconds ?? Number.POSITIVE_INFINITY);
    return Math.min(model.now + toMs(delaySeconds), latest);
  }

  /** A retention that is shorter than `uniqueSeconds` is extended to it. */
  function retained(fields: UniqueFields): TaskFields {
    const { uniqueSeconds = 0 } = fields;
    const names = ["doneRetentionSeconds", "failedRetentionSeconds"] as const;
    const short = names.filter((name) => model.option(fields, name) < uniqueSeconds);
    return { ...fields, ...Object.fromEntries(short.map((name) => [name, uniqueSeconds])) };
  }

  function create(fields: UniqueFields, firstAt: number): Task {
    const previous = holders.get(keyOf(fields))?.task;
    const due = dueOf(fields, firstAt);
    const task = model.create({
      name: fields.payload,
      origin: "unique",
      fields: retained(fields),
      due,
    });
    const holder = { key: keyOf(fields), task, until: model.now + toMs(fields.uniqueSeconds) };
    holders.set(holder.key, { ...holder, firstAt });
    retakers.set(task, { ...holder, firstAt: model.now });
    if (previous && (fields.onDuplicate === "replace" || fields.onDuplicate === "postpone")) {
      previous.isSuperseded = true;
      superseded.add(previous);
    }
    return task;
  }

  function repeat({ task, firstAt }: Holder, fields: UniqueFields): Expected {
    const { onDuplicate = "keep" } = fields;
    if (onDuplicate === "reject") return { code: "idempotency_conflict" };
    if (onDuplicate === "keep" || !isUnclaimed(task)) return { id: task.id, outcome: "kept" };
    if (onDuplicate === "postpone") {
      const due = dueOf(fields, firstAt);
      if (due > model.now) model.enqueue(task, "reschedule", due);
      return { id: task.id, outcome: "postponed" };
    }
    const code = model.rejection(fields);
    if (code) return { code };
    const { state, step } = task;
    const replacement = create(fields, firstAt);
    if (state === "ready" && replacement.state === "ready") replacement.step = step;
    return { id: replacement.id, outcome: "replaced" };
  }

  function isHeldByOther(task: Task): boolean {
    const holder = holders.get(retakers.get(task)?.key ?? "");
    return holder !== undefined && holder.task !== task && holds(holder, {});
  }

  const mayRetake = (task: Task) => !task.isSuperseded && !isHeldByOther(task);

  return {
    routes: {
      "POST /tasks/unique"({ body }: Call<UniqueFields>) {
        if (model.needsHomeShard(body, true)) return { code: "invalid_argument" };
        const holder = holders.get(keyOf(body));
        if (holder && holds(holder, body)) return repeat(holder, body);
        const code = model.rejection(body);
        return code ? { code } : { id: create(body, model.now).id, outcome: "created" };
      },
    },

    reruns(task, selected) {
      const key = retakers.get(task)?.key;
      if (key === undefined) return undefined;
      const rivals = selected.filter((one) => retakers.get(one)?.key === key && mayRetake(one));
      return mayRetake(task) && rivals.every(({ id }) => id <= task.id) ? undefined : "never";
    },

    refusesRetry(task) {
      // These refusals outlast the holder, and so come first.
      if (task.isSuperseded || hasCompensated(model, task) || task.isAbandoned) return undefined;
      return isHeldByOther(task) ? "idempotency_conflict" : undefined;
    },

    moved(task, _from, cause) {
      const own = cause === "retry" ? retakers.get(task) : undefined;
      if (own && holders.get(own.key)?.task !== task) holders.set(own.key, own);
    },

    update() {
      for (const task of superseded) if (isQueued(task)) cancel(model, task);
    },
  };
};
