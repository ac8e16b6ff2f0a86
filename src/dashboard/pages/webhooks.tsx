/** The webhooks page: pending, failed and delivered calls. */
import { Webhook } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { call, pathOf, send } from "../api.ts";
import { ApiError } from "../api-error.ts";
import { changeAll } from "../match-actions.ts";
import { route } from "../navigation.ts";
import {
  Button,
  EmptyState,
  PageHead,
  QueueLink,
  RelativeTime,
  StateBadge,
  TaskIdLink,
} from "../parts/basic.tsx";
import { openDialog, run } from "../parts/dialog.tsx";
import { QueueFilter, SearchField, StateFilter } from "../parts/filters.tsx";
import { type Column, PolledTable } from "../parts/table.tsx";
import { usePolling } from "../polling.ts";
import { count, plural } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import type { QueueJson, TaskJson } from "../pure/types.ts";
import { type ActionOutcome, repeatAction, sliceTasks } from "../queue-actions.tsx";
import { findById } from "../task-search.ts";

/** The API's name for the queue in which each delivery is a task. */
const calls = "$webhook";
const pageCalls = 200;
const everyMs = 2_000;

/** The fields of the webhook body that the page shows. */
interface Body {
  readonly taskId?: string;
  readonly queue?: string;
}

const bodyOf = ({ payload }: TaskJson): Body => (payload ?? {}) as Body;

const words: Readonly<Record<string, string>> = {
  ready: "Due",
  leased: "Calling",
  delayed: "Retrying",
  failed: "Failed",
  completed: "Delivered",
};

interface Deliveries {
  readonly tasks: readonly TaskJson[];
  /** Null if no webhook was called recently. */
  readonly totals: QueueJson | null;
}

async function load(signal: AbortSignal): Promise<Deliveries> {
  const { state, queue, task } = route.value.query;
  const text = queue && `"queue":"${queue}"`;
  // A call is tagged with its task's full id.
  const tag = task && ((await findById(task, signal))[0]?.id ?? task);
  // Without a state filter, undelivered calls come first.
  const wanted = state ? [state] : ["failed", "delayed", undefined];
  const pages = wanted.map((one) => {
    const query = { queue: calls, state: one, tag, order: "newest", text, limit: pageCalls };
    return call<{ tasks: readonly TaskJson[] }>("tasks", { query, signal });
  });
  const totals = call<QueueJson>(`queues/${pathOf(calls)}/stats`, { signal }).catch((thrown) => {
    if (thrown instanceof ApiError && thrown.code === "not_found") return null;
    throw thrown;
  });
  const [all, ...found] = await Promise.all([totals, ...pages]);
  const tasks = found.flatMap((page) => page.tasks);
  return { tasks: [...new Map(tasks.map((one) => [one.id, one])).values()], totals: all };
}

function retry(task: TaskJson, reload: () => void): Promise<void> {
  return run(async () => {
    const action = task.state === "delayed" ? "run-now" : "retry";
    await changeAll({ queue: calls, action, ids: [task.id] }, () => undefined);
    reload();
    return "The call will be retried";
  });
}

function retryAll(failed: number, reload: () => void): void {
  openDialog({
    title: `Retry ${plural(failed, "call")}?`,
    text: "The attempts of each call are reset.",
    action: "Retry",
    run: async (_, report) => {
      const path = `queues/${pathOf(calls)}/retry`;
      const step = () => send<{ retried: number } & ActionOutcome>(path, { limit: sliceTasks });
      const all = await repeatAction(step, ({ retried }) => retried, report);
      reload();
      return `${plural(all, "call")} queued for retry`;
    },
  });
}

/** Shows only a URL's host and path, because the credentials and the query may be secret. */
function Receiver({ url = "" }: { readonly url?: string }) {
  const [, host = url, path = ""] = /^https?:\/\/(?:[^/?#]*@)?([^/?#]*)([^?#]*)/u.exec(url) ?? [];
  return (
    <span class="receiver">
      <b>{host}</b>
      {path}
    </span>
  );
}

/** Why the last attempt failed. */
function LastError({ task }: { readonly task: TaskJson }) {
  if (task.error === undefined) return <span class="zero">–</span>;
  return <span class="preview error">{task.error}</span>;
}

function When({ task }: { readonly task: TaskJson }) {
  if (task.state !== "delayed" || task.runAt === undefined)
    return <RelativeTime at={task.updatedAt} />;
  return (
    <>
      next <RelativeTime at={task.runAt} />
    </>
  );
}

function columnsFor(reload: () => void): readonly Column<TaskJson>[] {
  return [
    {
      title: "Call",
      cell: ({ state }) => <StateBadge of={state} word={words[state]} />,
    },
    { title: "Receiver", cell: ({ webhook }) => <Receiver url={webhook} /> },
    {
      title: "Finished task",
      isExtra: true,
      cell: (task) => <TaskIdLink id={bodyOf(task).taskId ?? ""} />,
    },
    {
      title: "Queue",
      isExtra: true,
      cell: (task) => <QueueLink name={bodyOf(task).queue ?? ""} />,
    },
    {
      title: "Last error",
      isWide: true,
      isExtra: true,
      cell: (task) => <LastError task={task} />,
    },
    {
      title: "Attempts",
      isNumber: true,
      isExtra: true,
      cell: ({ id, attempts, maxAttempts }) => (
        <a href={routeHref(["tasks", id])}>{`${attempts} of ${maxAttempts}`}</a>
      ),
    },
    {
      title: "When",
      isNumber: true,
      isExtra: true,
      cell: (task) => <When task={task} />,
    },
    {
      title: "",
      cell: (task) =>
        (task.state === "failed" || task.state === "delayed") && (
          <span class="row-actions">
            <Button variant="link" onClick={() => retry(task, reload)}>
              {task.state === "failed" ? "Retry" : "Call now"}
            </Button>
          </span>
        ),
    },
  ];
}

export function WebhooksPage() {
  const { state = "", queue = "", task = "" } = route.value.query;
  const { data, error, reload } = usePolling(load, `webhooks ${state} ${queue} ${task}`, everyMs);
  const columns = useMemo(() => columnsFor(reload), [reload]);
  const totals = data?.totals;
  const waiting = totals ? totals.ready + totals.leased + totals.delayed : 0;
  const about = totals && `${count(waiting)} pending, ${count(totals.failed)} failed`;
  const isFiltered = state + queue + task !== "";
  return (
    <>
      <PageHead title="Webhooks" about={about}>
        {totals && totals.failed > 0 && (
          <Button onClick={() => retryAll(totals.failed, reload)}>Retry all failed calls</Button>
        )}
      </PageHead>
      {(isFiltered || (data?.tasks.length ?? 0) > 0) && <Filters />}
      <PolledTable
        label="Calls"
        columns={columns}
        rows={data?.tasks}
        keyOf={({ id }) => id}
        error={error}
      >
        <EmptyState
          icon={Webhook}
          title={isFiltered ? "No such call" : "No webhook was called yet"}
        >
          <p>A webhook calls a URL when a task finishes:</p>
          <pre>quorumq queue set mail --webhook https://example.org/finished</pre>
        </EmptyState>
      </PolledTable>
    </>
  );
}

function Filters() {
  return (
    <div class="filters">
      <QueueFilter />
      <SearchField label="Task id" name="task" />
      <StateFilter states={["failed", "delayed", "completed"]} wordOf={(one) => words[one]} />
    </div>
  );
}
