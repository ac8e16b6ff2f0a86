/** Actions on one or several selected tasks. */
import { pathOf, send } from "./api.ts";
import { navigate } from "./navigation.ts";
import { openDialog } from "./parts/dialog.tsx";
import { Field, formTexts } from "./parts/field.tsx";
import { parseExact, writeExact } from "./pure/exact-json.ts";
import { type FormField, valuesOf } from "./pure/form.ts";
import { plural } from "./pure/format.ts";
import { routeHref } from "./pure/route.ts";
import { newTaskFormFields } from "./pure/task-options.ts";
import type { TaskJson } from "./pure/types.ts";
import { queueNames, refreshSummary } from "./summary.ts";

/** Maximum ids per request. */
const idsAtOnce = 1_000;
/** Concurrent cancel requests; each cancels one task. */
const callsAtOnce = 5;

export type Draft = Partial<
  Pick<
    TaskJson,
    | "queue"
    | "payload"
    | "priority"
    | "maxAttempts"
    | "tags"
    | "fairnessKey"
    | "attributes"
    | "rank"
  >
>;

const delayField: FormField = { name: "delaySeconds", label: "Delay", kind: "duration" };

const attributesField: FormField = {
  name: "attributes",
  label: "Attributes, as JSON",
  kind: "json",
  isWhole: true,
};

/** Returns a random key, with which a retried request takes effect once. */
export function newRequestKey(): string {
  return `dashboard-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
}

/** Opens the dialog for a new task, optionally prefilled from an existing one. */
export function createTask({ rank, ...draft }: Draft = {}): void {
  const { queue, priority, payload } = newTaskFormFields;
  const isCopy = draft.payload !== undefined;
  openDialog({
    title: isCopy ? "Create a copy" : "New task",
    text: isCopy
      ? `The original task is not changed.${rank ? " The copy does not keep its rank." : ""}`
      : undefined,
    action: "Create",
    fields: (
      <div class="fields">
        <Field field={{ ...queue, isWhole: true }} text={draft.queue} names={queueNames()} />
        <Field field={priority} text={draft.priority?.toString()} />
        <Field field={delayField} />
        <Field field={payload} text={isCopy ? writeExact(draft.payload) : "{}"} />
        {draft.attributes && <Field field={attributesField} text={writeExact(draft.attributes)} />}
      </div>
    ),
    run: async (form) => {
      const values = valuesOf(
        [queue, priority, delayField, payload, attributesField],
        formTexts(form),
      );
      const body = {
        ...draft,
        ...values,
        idempotencyKey: newRequestKey(),
        payload: parseExact(`${values["payload"]}`),
        attributes: values["attributes"] && parseExact(`${values["attributes"]}`),
      };
      const task = await send<TaskJson>("tasks", body);
      refreshSummary();
      navigate(routeHref(["tasks", task.id]));
      return `Task created in ${task.queue}`;
    },
  });
}

export interface TaskName {
  readonly id: string;
  readonly queue: string;
}

export type Bulk = "retry" | "cancel" | "purge";

export const cancelText =
  "Running tasks are canceled too, and their workers are notified. Tasks with steps first run their cleanup.";

const words = {
  retry: ["Retry", "They become ready, and their attempts are reset."],
  cancel: ["Cancel", cancelText],
  purge: ["Delete", "The tasks and their results are deleted permanently."],
} as const;
const doneWords = { retry: "ready again", cancel: "canceled", purge: "deleted" } as const;

/** Asks for confirmation, then applies the action to the tasks. */
export function actOnTasks(kind: Bulk, tasks: readonly TaskName[], onDone: () => void): void {
  const [verb, text] = words[kind];
  openDialog({
    title: `${verb} ${plural(tasks.length, "task")}?`,
    text: tasks.length === 1 && kind !== "purge" ? undefined : text,
    action: kind === "retry" ? "Retry" : kind === "cancel" ? "Cancel tasks" : "Delete",
    isDangerous: kind !== "retry",
    run: async (_, report) => {
      const done = await doAll(kind, tasks, (number) => report(`${number} of ${tasks.length}`));
      refreshSummary();
      onDone();
      const left = tasks.length - done;
      const why = kind === "retry" ? " or cannot run in their workflow" : "";
      const others = left === 0 ? "" : `; ${plural(left, "task")} had another state${why}`;
      return `${plural(done, "task")} ${doneWords[kind]}${others}`;
    },
  });
}

/** Asks for confirmation, then cancels a task. One that is in its cleanup ends without the rest of that. */
export function confirmCancel(task: TaskJson, onDone: () => void): void {
  const force = task.ending !== undefined;
  const action = force ? "Skip the cleanup" : "Cancel task";
  const forced =
    "The task is canceled at once. What its cleanup has not undone yet stays as it is.";
  openDialog({
    title: force ? "Skip the cleanup?" : "Cancel the task?",
    text: force ? forced : undefined,
    action,
    isDangerous: true,
    run: async () => {
      const { ending } = await send<TaskJson>(`tasks/${pathOf(task.id)}/cancel`, { force });
      refreshSummary();
      onDone();
      return ending ? "The task ends when a worker has run its cleanup" : "The task is canceled";
    },
  });
}

/** @returns the number of affected tasks; the others were in the wrong state */
async function doAll(
  kind: Bulk,
  tasks: readonly TaskName[],
  report: (number: number) => void,
): Promise<number> {
  let done = 0;
  if (kind === "cancel") {
    for (let i = 0; i < tasks.length; i += callsAtOnce) {
      const group = tasks.slice(i, i + callsAtOnce);
      const calls = group.map(({ id }) => send(`tasks/${pathOf(id)}/cancel`));
      const ends = await Promise.allSettled(calls);
      done += ends.filter(({ status }) => status === "fulfilled").length;
      report(Math.min(i + callsAtOnce, tasks.length));
    }
    return done;
  }
  const states = kind === "retry" ? { states: ["failed", "canceled", "expired"] } : undefined;
  for (const [queue, ids] of byQueue(tasks)) {
    for (let i = 0; i < ids.length; i += idsAtOnce) {
      const body = { ids: ids.slice(i, i + idsAtOnce), ...states };
      const path = `queues/${pathOf(queue)}/${kind}`;
      const response = await send<{ retried?: number; purged?: number }>(path, body);
      done += response.retried ?? response.purged ?? 0;
      report(done);
    }
  }
  return done;
}

function byQueue(tasks: readonly TaskName[]): ReadonlyMap<string, string[]> {
  const queues = new Map<string, string[]>();
  for (const { id, queue } of tasks) queues.set(queue, [...(queues.get(queue) ?? []), id]);
  return queues;
}
