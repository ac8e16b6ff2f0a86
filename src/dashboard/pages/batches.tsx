/** The batch pages: the list with progress, and one batch with its counts and results. */
import { Boxes } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { call, canManage, pathOf, send } from "../api.ts";
import { navigate, route } from "../navigation.ts";
import {
  Button,
  EmptyState,
  Facts,
  Loading,
  LoadingPage,
  Name,
  PageHead,
  Panel,
  QueueLink,
  RelativeTime,
  StateBadge,
  stateWord,
  TaskIdLink,
} from "../parts/basic.tsx";
import { Completion, ElapsedTime, lifetimeColumns } from "../parts/completion.tsx";
import { openDialog } from "../parts/dialog.tsx";
import { SearchField, StateFilter } from "../parts/filters.tsx";
import { useList } from "../parts/pagination.ts";
import { type Column, PolledTable, stateColumn, Table } from "../parts/table.tsx";
import { usePath, usePolling } from "../polling.ts";
import {
  batchActions,
  batchCompletion,
  type OfferedBatchAction,
  retriableTasks,
} from "../pure/batches.ts";
import { writeExact } from "../pure/exact-json.ts";
import { count, plural } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { type BatchJson, type BatchResultPageJson, displayedTaskStates } from "../pure/types.ts";

const everyMs = 3_000;
/** Polling interval of one batch's counts. */
const countsMs = 1_500;
/** Polling interval of its results, which are also read whenever the counts change. */
const resultsMs = 60_000;
const pageResults = 100;
/** The server may return empty pages; this many are read in search of a result. */
const maxCalls = 10;
const previewChars = 160;

const columns: readonly Column<BatchJson>[] = [
  {
    title: "Batch id",
    sort: ({ id }) => id,
    cell: ({ id }) => <Name of={id} href={routeHref(["batches", id])} />,
  },
  stateColumn,
  {
    title: "Completed",
    sort: ({ total }) => total,
    cell: (batch) => <Completion {...batchCompletion(batch)} />,
  },
  ...lifetimeColumns.map((column) => ({ ...column, isExtra: true })),
];

export function BatchesPage() {
  const { state = "", text = "" } = route.value.query;
  const { data, error } = useList<BatchJson>("batches", everyMs, { state });
  const batches = useMemo(() => data?.filter(({ id }) => id.includes(text.trim())), [data, text]);
  return (
    <>
      <PageHead title="Batches" about={batches && plural(batches.length, "batch", "batches")} />
      <div class="filters">
        <SearchField label="Text in the batch id" name="text" />
        <StateFilter states={["open", "closed", "completed", "failed", "canceled"]} />
      </div>
      <PolledTable
        label="Batches"
        columns={columns}
        rows={batches}
        keyOf={({ id }) => id}
        sortBy={{ id: "Created", desc: true }}
        error={error}
      >
        <EmptyState icon={Boxes} title={state + text === "" ? "No batch yet" : "No such batch"}>
          <p>
            A batch counts any number of tasks, and runs a follow-up task when all have finished.
          </p>
          <pre>quorumq batch create --id import-7</pre>
        </EmptyState>
      </PolledTable>
    </>
  );
}

export function BatchDetailPage({ name }: { readonly name: string }) {
  const { data: batch, error, reload } = usePath<BatchJson>(`batches/${pathOf(name)}`, countsMs);
  const up = ["Batches", routeHref(["batches"])] as const;
  if (batch === null || error?.code === "not_found") {
    return <LoadingPage title={name} up={up} error={error} />;
  }
  const { state = "" } = route.value.query;
  const about = (
    <span class="with-marks">
      <StateBadge of={batch.state} />
      {stateNotes[batch.state]}
    </span>
  );
  return (
    <>
      <PageHead title={name} up={up} about={about}>
        {canManage() &&
          batchActions(batch).map((action) => (
            <Button
              key={action}
              variant={action === "retry" ? "main" : undefined}
              onClick={() => confirmAction(batch, action, reload)}
            >
              {actionLabels[action]}
            </Button>
          ))}
      </PageHead>
      <section class="progress" aria-label="Progress">
        <Completion {...batchCompletion(batch)} />
      </section>
      <Counts batch={batch} />
      <Panel title="Details">
        <Details batch={batch} />
      </Panel>
      <div class="filters">
        <StateFilter label="State of the tasks" states={displayedTaskStates} />
      </div>
      <Results key={state} batch={batch} state={state} />
    </>
  );
}

const stateNotes: Readonly<Record<BatchJson["state"], string>> = {
  open: "It accepts tasks, and cannot finish until it is closed.",
  closed: "It finishes with its last task.",
  completed: "All its tasks have completed.",
  failed: "All its tasks have finished, but some did not complete.",
  canceled: "It accepts no more tasks, and its unfinished tasks are canceled.",
};

/** Shows the states in which the batch has tasks, and always the three main ones. */
function Counts({ batch: { id, counts } }: { readonly batch: BatchJson }) {
  const shown = displayedTaskStates.filter(
    (state) => counts[state] > 0 || ["ready", "leased", "completed"].includes(state),
  );
  return (
    <div class="tiles">
      {shown.map((state) => (
        <a key={state} class="tile" data-state={state} href={routeHref(["batches", id], { state })}>
          <span>{stateWord(state)}</span>
          <b>{count(counts[state])}</b>
        </a>
      ))}
      {counts.purged > 0 && (
        <div class="tile" data-state="purged">
          <span>{stateWord("purged")}</span>
          <b>{count(counts.purged)}</b>
        </div>
      )}
    </div>
  );
}

function Details({ batch }: { readonly batch: BatchJson }) {
  const { createdAt, closedAt, finishedAt, onSuccessTaskId, onFinishTaskId } = batch;
  return (
    <Facts
      of={[
        ["In progress", batch.pending],
        ["Created", <RelativeTime key="created" at={createdAt} />],
        ["Closed", closedAt && <RelativeTime at={closedAt} />],
        ["Duration", <ElapsedTime key="duration" from={createdAt} to={finishedAt} />],
        ["Follow-up on success", onSuccessTaskId && <TaskIdLink id={onSuccessTaskId} />],
        ["Follow-up on finish", onFinishTaskId && <TaskIdLink id={onFinishTaskId} />],
      ]}
    />
  );
}

const actionLabels: Readonly<Record<OfferedBatchAction, string>> = {
  delete: "Delete",
  cancel: "Cancel batch",
  close: "Close batch",
  retry: "Retry",
};

function confirmAction(batch: BatchJson, action: OfferedBatchAction, reload: () => void): void {
  const { id } = batch;
  const [title, text, done] = {
    delete: [
      `Delete ${id}?`,
      "The batch, its tasks and their results are deleted permanently.",
      "deleted",
    ],
    cancel: [
      `Cancel ${id}?`,
      "It accepts no more tasks, and its unfinished tasks are canceled.",
      "canceled",
    ],
    close: [
      `Close ${id}?`,
      "Producers can no longer add tasks to it. This cannot be undone.",
      "closed",
    ],
    retry: [
      `Retry ${plural(retriableTasks(batch), "task")} of ${id}?`,
      batch.state === "canceled"
        ? "The batch can then complete and create its follow-up task. If it was canceled while open, check that it has all its tasks."
        : "Tasks that did not complete run again; existing results are kept.",
      "retried",
    ],
  }[action] as [string, string, string];
  openDialog({
    title,
    text,
    action: actionLabels[action],
    isDangerous: action !== "retry",
    run: async () => {
      if (action === "delete") {
        await send(`batches/${pathOf(id)}`, {}, "DELETE");
        navigate(routeHref(["batches"]));
      } else {
        await send(`batches/${pathOf(id, action)}`);
        reload();
      }
      return `${id} ${done}`;
    },
  });
}

type Result = BatchResultPageJson["results"][number];

function Outcome({ of: { taskId, state, result, error, omitted } }: { readonly of: Result }) {
  if (error && state !== "completed") {
    const kind = state === "canceled" ? "preview" : "preview error";
    return <span class={kind}>{error.slice(0, previewChars)}</span>;
  }
  if (omitted) return <a href={routeHref(["tasks", taskId])}>Show the result</a>;
  if (result === undefined) return null;
  return <code class="preview">{writeExact(result, 0).slice(0, previewChars)}</code>;
}

const resultColumns: readonly Column<Result>[] = [
  { title: "Task", cell: ({ taskId }) => <TaskIdLink id={taskId} /> },
  { title: "Queue", isExtra: true, cell: ({ queue }) => <QueueLink name={queue} /> },
  { title: "State", cell: ({ state }) => <StateBadge of={state} /> },
  { title: "Result or error", isWide: true, cell: (row) => <Outcome of={row} /> },
];

async function readResults(id: string, state: string, from: string, signal: AbortSignal) {
  let page: BatchResultPageJson = { results: [], cursor: from };
  for (let i = 0; i < maxCalls && page.results.length === 0 && page.cursor !== undefined; i++) {
    const query = { state, limit: pageResults, cursor: page.cursor };
    page = await call<BatchResultPageJson>(`batches/${pathOf(id)}/results`, { query, signal });
  }
  return page;
}

/** One page of the batch's tasks. */
function Results({ batch, state }: { readonly batch: BatchJson; readonly state: string }) {
  /** The cursors of the pages after the first, up to the current one. */
  const [cursors, setCursors] = useState<readonly string[]>([]);
  const from = cursors.at(-1) ?? "";
  const load = (signal: AbortSignal) => readResults(batch.id, state, from, signal);
  const { data, error } = usePolling(load, from, resultsMs, JSON.stringify(batch.counts));
  if (data === null) return <Loading error={error} />;
  const { results, cursor } = data;
  return (
    <>
      {results.length > 0 ? (
        <Table
          label="Tasks"
          columns={resultColumns}
          rows={results}
          keyOf={({ taskId }) => taskId}
        />
      ) : (
        <EmptyState icon={Boxes} title={cursor === undefined ? "No such task" : "None so far"}>
          {cursor !== undefined && <p>There are more tasks to search on the next page.</p>}
        </EmptyState>
      )}
      <div class="actions pager">
        {cursors.length > 0 && (
          <Button onClick={() => setCursors(cursors.slice(0, -1))}>Previous page</Button>
        )}
        {cursor !== undefined && (
          <Button onClick={() => setCursors([...cursors, cursor])}>Next page</Button>
        )}
      </div>
    </>
  );
}
