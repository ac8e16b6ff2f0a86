/** The operator's actions on tasks: cancel, purge, retry, reschedule and priority. */
import { timeOf } from "../protocol.ts";
import type { Call, Expected, Feature, Model } from "./model.ts";
import {
  type FailureReason,
  isEnding,
  isFinished,
  isQueued,
  isUnfinished,
  isWaiting,
  type State,
  type Task,
} from "./task.ts";
import { parentOf, stepsOf, wouldRepeat } from "./task-steps.ts";

/** Selects tasks by name, or else by state. */
interface Selection {
  readonly ids?: readonly string[];
  readonly states?: readonly State[];
  readonly failureReason?: FailureReason;
}

/** When the tasks finished. */
interface Period {
  readonly from?: string;
  readonly to?: string;
}

interface Change {
  readonly action: "retry" | "cancel" | "run-now" | "run-at" | "priority" | "delete";
  readonly ids?: readonly string[];
  readonly queue?: string;
  readonly state?: State;
  readonly runAt?: string;
  readonly priority?: number;
  readonly force?: boolean;
}

/** The tasks that a purge has removed, although the model delays their move. */
const purgedLast = new WeakSet<Task>();

/** @param force - whether to skip or end the cleanup */
export function cancel(model: Model, task: Task, force = false): void {
  if (!isUnfinished(task) || purgedLast.has(task)) return;
  if (force) model.move(task, "cancel", "canceled");
  else model.end(task, "cancel", "canceled");
}

/** Notes that a child in its cleanup may or may not have been canceled by more than its parent. */
function doubtRevival({ origin, ending }: Task): void {
  if (origin === "child" && ending?.isRevivable !== undefined) ending.isRevivable = "unknown";
}

function purge(model: Model, tasks: readonly Task[]): number {
  // The cancel that a purged task sends takes longer to a grandchild than the purge itself.
  const distant = tasks.filter((task) => {
    const [parent] = parentOf(model, task) ?? [];
    return parent && !tasks.includes(parent) && parentOf(model, parent);
  });
  // A workflow reacts to the purge of its tasks before their siblings hear of children that were purged later.
  const last = tasks.filter(
    (task, i) =>
      isUnfinished(task) &&
      parentOf(model, task)?.[0].origin === "workflow" &&
      tasks.slice(0, i).some((one) => one.origin === "workflow" && one.shard === task.shard),
  );
  for (const task of last) purgedLast.add(task);
  for (const task of new Set([...distant, ...tasks]))
    if (!purgedLast.has(task)) model.move(task, "purge", "deleted");
  if (last.length > 0) model.update();
  for (const task of last) if (task.state !== "deleted") model.move(task, "purge", "deleted");
  return tasks.length;
}

/** Makes a finished task start over. @param due - see `Model.enqueue` */
export function startOver(model: Model, task: Task, due: number | null): void {
  task.attempts = 0;
  task.hasStarted = false;
  task.result = undefined;
  model.enqueue(task, "retry", due);
}

/** Reruns finished tasks, which the rules judge together. Returns how many they allow. */
export function rerun(model: Model, tasks: readonly Task[], force = false): number {
  // ordering.md: they take their positions in the order of their creation.
  const selected = model.tasks
    .filter((task) => tasks.includes(task))
    .filter((task) => !model.rules.some((one) => one.excludes?.(task)))
    .filter((task) => force || !model.rules.some((one) => one.needsResultOf?.(task)));
  const verdicts = selected.map((task) => model.rules.map((one) => one.reruns?.(task, selected)));
  return selected.filter((task, i) => {
    if (verdicts[i]?.includes("never")) return false;
    startOver(model, task, verdicts[i]?.includes("afterOtherTasks") ? null : model.now);
    return true;
  }).length;
}

/** Reruns one finished task. Returns the error if the rules do not allow it. */
export function rerunOne(model: Model, task: Task, force = false): Expected | undefined {
  if (rerun(model, [task], force) > 0) return undefined;
  const [code] = model.rules.flatMap((rules) => rules.refusesRetry?.(task) ?? []);
  return { code: code ?? "precondition_failed" };
}

type Counts = Partial<Record<"retried" | "changed" | "rejected", number | undefined>>;

/** Returns the product's count if it is within `doubtful` of the model's. */
const countNear = (count: number, shown: number | undefined, doubtful: number) =>
  Math.abs((shown ?? 0) - count) <= doubtful ? (shown ?? 0) : count;

/** Returns whether the change of a task or of its selected parent may reach the other's shard before the selection. */
const mayComeLate = (model: Model, tasks: readonly Task[], task: Task) =>
  model.shards > 1 && tasks.some((other) => other === parentOf(model, task)?.[0]);

/** Returns whether the cancel of another selected task fails the workflow of a task. */
function failsByOther(model: Model, selected: readonly Task[], task: Task): boolean {
  const members = model.tasks.filter(
    ({ origin, fields }) => origin === "workflow" && fields.workflowId === task.fields.workflowId,
  );
  const edges = members.flatMap(({ fields }) => ("after" in fields ? fields.after : []));
  return selected.some(
    (one) => one !== task && members.includes(one) && edges.includes(`${one.name}=fail`),
  );
}

/** Returns the response of a bulk retry, which names its count `name`. */
function rerunMany(
  model: Model,
  tasks: readonly Task[],
  name: "retried" | "changed",
  shown: Counts,
) {
  const doubtful = tasks.filter((task) => mayComeLate(model, tasks, task)).length;
  // steps.md: only the retry of a single task can repeat the steps of a completed one.
  const count = rerun(
    model,
    tasks.filter((task) => !wouldRepeat(task)),
  );
  return {
    [name]: countNear(count, shown[name], doubtful),
    rejected: countNear(tasks.length - count, shown.rejected, doubtful) || undefined,
  };
}

export const isRetriable = (task: Task): boolean => isFinished(task) && task.state !== "completed";

function reschedule(model: Model, task: Task, due: number, wakes: boolean): boolean {
  if (!isQueued(task)) return false;
  if (model.rules.some((rules) => rules.reschedules?.(task, wakes) === false)) return false;
  if (task.state === "ready" ? due <= model.now : isWaiting(task)) return false;
  model.enqueue(task, "reschedule", due);
  return true;
}

function setPriority(model: Model, task: Task, priority: number): boolean {
  if (!isUnfinished(task) || task.priority === priority) return false;
  task.priority = priority;
  if (task.state === "ready") task.step = model.step;
  return true;
}

export const admin: Feature = (model) => {
  /** Returns the selected tasks, ordered by id. */
  function select(queue: string | undefined, { ids, states, failureReason }: Selection): Task[] {
    return model.tasks
      .filter((task) => (queue ?? task.queue) === task.queue)
      .filter(
        (task) => (ids?.includes(task.name) ?? true) && (states?.includes(task.state) ?? true),
      )
      .filter((task) => failureReason === undefined || task.failureReason === failureReason)
      .sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  /**
   * Returns the tasks that an action has also removed or canceled, because it had changed their state in
   * a shard that it had yet to visit.
   * @param before - the tasks that existed before the action, and their states then
   */
  function selectLater(
    queue: string | undefined,
    selection: Selection,
    before: ReadonlyMap<Task, State>,
  ): Task[] {
    if (model.shards === 1 || selection.ids) return [];
    model.update();
    return select(queue, selection).filter((task) => {
      if ((before.get(task) ?? task.state) === task.state) return false;
      const shown = model.shown(task);
      const isCanceled = shown?.state === "canceled" || shown?.ending === "canceled";
      return !shown || (isCanceled && isUnfinished(task) && !isEnding(task));
    });
  }

  const currentStates = () => new Map(model.tasks.map((task) => [task, task.state]));

  function cancelForClient(task: Task, force?: boolean): void {
    if (task.state === "canceled" || isEnding(task))
      for (const rules of model.rules) rules.canceledAgain?.(task);
    cancel(model, task, force);
  }

  /**
   * http.md: a purge selects a task by its state when it reaches it. Before it reaches a later shard, the
   * cancel of a purged task may move its descendant there, or the task that waits for that one's key.
   * The report of a purged child may likewise resume its parent.
   */
  function stillSelected(selected: readonly Task[]): Task[] {
    const isCanceledFirst = (task: Task, shard: number): boolean => {
      const [parent] = parentOf(model, task) ?? [];
      if (!isUnfinished(task) || !parent) return false;
      return (parent.shard < shard && selected.includes(parent)) || isCanceledFirst(parent, shard);
    };
    return selected.filter((task) => {
      const { state = task.state } = model.shown(task) ?? {};
      if (state === task.state) return true;
      const resumes = (child: Task) =>
        child.shard < task.shard && isUnfinished(child) && parentOf(model, child)?.[0] === task;
      if (stepsOf(task).suspension && selected.some(resumes)) return false;
      const key = model.settings(task.queue).ordered ? task.fields.fairnessKey : undefined;
      const sameKey = model.tasks.filter(
        (one) => key !== undefined && one.queue === task.queue && one.fields.fairnessKey === key,
      );
      return ![task, ...sameKey].some((one) => isCanceledFirst(one, task.shard));
    });
  }

  function change(tasks: Task[], body: Change, shown: Counts): Counts & { doubtful?: number } {
    const { action, ids, state, runAt, priority = 0 } = body;
    const count = (act: (task: Task) => boolean) => ({ changed: tasks.filter(act).length });
    const due = runAt === undefined ? model.now : timeOf(runAt);
    if (action === "retry")
      return rerunMany(model, tasks.filter(state ? isFinished : isRetriable), "changed", shown);
    if (action === "delete")
      return { changed: purge(model, state && !ids ? stillSelected(tasks) : tasks) };
    if (action === "priority") return count((task) => setPriority(model, task, priority));
    const wakes = action === "run-now" && (ids !== undefined || state === "waiting");
    if (action !== "cancel") return count((task) => reschedule(model, task, due, wakes));
    const wereEnding = model.tasks.filter(isEnding);
    // A child's report usually reaches its parent only after the request has canceled that too. It may come
    // first from another shard, or from an ordered queue, whose last tasks are canceled first.
    for (const task of model.tasks.filter((one) => tasks.includes(one))) {
      const [parent, step] = parentOf(model, task) ?? [];
      const mayBeFirst = model.shards > 1 || model.settings(task.queue).ordered;
      if (parent && step && mayBeFirst && tasks.includes(parent)) step.mayHaveFailed = true;
      cancelForClient(task, body.force);
    }
    // A selection by state may find a child before or after its parent's cancel has moved it.
    if (model.shards > 1 && !ids) {
      for (const task of model.tasks.filter((one) => one.queue === body.queue))
        if (!wereEnding.includes(task)) doubtRevival(task);
    }
    // A child is not counted if its parent's cancel has removed it, or has begun its cleanup. Nor is it if
    // that cancel reaches its shard before the selection does. The failure of a workflow may begin a cleanup too.
    const mayBeGone = (task: Task) =>
      task.origin === "child"
        ? !model.shown(task) || isEnding(task) || (!ids && mayComeLate(model, tasks, task))
        : task.origin === "workflow" && isEnding(task) && failsByOther(model, tasks, task);
    const { changed } = count(
      (task) => task.state === "canceled" || (isEnding(task) && !wereEnding.includes(task)),
    );
    return { changed, doubtful: tasks.length > 1 ? tasks.filter(mayBeGone).length : 0 };
  }

  return {
    routes: {
      "POST /tasks/:id/cancel"({ params, body }: Call<Pick<Change, "force">>) {
        const task = model.task(params.id);
        if (task.state === "deleted") return { code: "not_found" };
        cancelForClient(task, body.force);
        if (isEnding(task)) return { ending: task.ending?.state };
        return task.state === "canceled" ? { state: "canceled" } : { code: "already_settled" };
      },
      "POST /queues/:queue/purge"({ params, body }: Call<Selection>) {
        const before = currentStates();
        const selected = select(params.queue, body);
        const purged = purge(model, body.states && !body.ids ? stillSelected(selected) : selected);
        return { purged: purged + purge(model, selectLater(params.queue, body, before)) };
      },
      "POST /queues/:queue/retry"({ params, body, response }: Call<Selection & Period, Counts>) {
        const { from, to } = body;
        const selected = select(params.queue, { states: ["failed"], ...body })
          .filter(({ since }) => from === undefined || since >= timeOf(from))
          .filter(({ since }) => to === undefined || since <= timeOf(to));
        return rerunMany(model, selected, "retried", response);
      },
      "POST /tasks/change"({ body, response }: Call<Change, Counts>) {
        const { queue, ids, state } = body;
        const selection = ids ? { ids } : state ? { states: [state] } : {};
        const before = currentStates();
        const { doubtful = 0, ...first } = change(select(queue, selection), body, response);
        const later = ["cancel", "delete"].includes(body.action)
          ? selectLater(queue, selection, before)
          : [];
        const second = change(later, body, {});
        const count = (first.changed ?? 0) + (second.changed ?? 0);
        const changed = countNear(count, response.changed, doubtful + (second.doubtful ?? 0));
        return { ...first, changed };
      },
    },
  };
};
