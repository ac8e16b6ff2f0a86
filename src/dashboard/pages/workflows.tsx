/** The workflow pages: the list with progress, and one workflow as a graph. */
import { Workflow as WorkflowIcon } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { canManage, pathOf, send } from "../api.ts";
import { route } from "../navigation.ts";
import {
  Button,
  EmptyState,
  LoadingPage,
  Name,
  PageHead,
  Panel,
  QueueLink,
  RelativeTime,
  StateBadge,
  stateWord,
} from "../parts/basic.tsx";
import { Completion, durationMs, ElapsedTime, lifetimeColumns } from "../parts/completion.tsx";
import { openDialog } from "../parts/dialog.tsx";
import { SearchField, StateFilter } from "../parts/filters.tsx";
import { useList } from "../parts/pagination.ts";
import { type Column, PolledTable, stateColumn, Table } from "../parts/table.tsx";
import { usePath } from "../polling.ts";
import { plural, span } from "../pure/format.ts";
import { layOut } from "../pure/graph-layout.ts";
import { routeHref } from "../pure/route.ts";
import type {
  WorkflowJson as WorkflowData,
  WorkflowSummaryJson,
  WorkflowTaskJson,
} from "../pure/types.ts";

const everyMs = 3_000;
/** Larger workflows are shown without a graph. */
const drawnTasks = 300;
const box = { width: 152, height: 48, gapX: 46, gapY: 18 };

const columns: readonly Column<WorkflowSummaryJson>[] = [
  {
    title: "Workflow id",
    sort: ({ id }) => id,
    cell: ({ id }) => <Name of={id} href={routeHref(["workflows", id])} />,
  },
  stateColumn,
  {
    title: "Tasks",
    isExtra: true,
    cell: ({ counts }) => <Completion {...counts} />,
  },
  {
    title: "Error",
    isWide: true,
    isExtra: true,
    cell: ({ error }) => error && <span class="preview error">{error}</span>,
  },
  ...lifetimeColumns,
];

export function WorkflowsPage() {
  const { state = "", text = "" } = route.value.query;
  const filter = { state, text: text.trim(), order: "newest" };
  const { data, error } = useList<WorkflowSummaryJson>("workflows", everyMs, filter);
  const isFiltered = state + text !== "";
  return (
    <>
      <PageHead title="Workflows" about={data && plural(data.length, "workflow")} />
      <div class="filters">
        <SearchField label="Text in the workflow id" name="text" />
        <StateFilter states={["active", "completed", "failed", "canceled", "expired"]} />
      </div>
      <PolledTable
        label="Workflows"
        columns={columns}
        rows={data}
        keyOf={({ id }) => id}
        sortBy={{ id: "Created", desc: true }}
        error={error}
      >
        <EmptyState icon={WorkflowIcon} title={isFiltered ? "No such workflow" : "No workflow yet"}>
          <p>A workflow is a set of tasks with dependencies.</p>
          <pre>quorumq workflow create video.json</pre>
        </EmptyState>
      </PolledTable>
    </>
  );
}

export function WorkflowDetailPage({ name }: { readonly name: string }) {
  const { data, error, reload } = usePath<WorkflowData>(`workflows/${pathOf(name)}`, 1_500);
  const up = ["Workflows", routeHref(["workflows"])] as const;
  if (data === null) {
    return <LoadingPage title={name} up={up} error={error} />;
  }
  const about = (
    <span class="with-marks">
      <StateBadge of={data.state} />
      {data.ending && <span>{`its tasks clean up, then ${data.ending}`}</span>}
      <Completion {...data.counts} />
      <span>
        created <RelativeTime at={data.createdAt} />
        {data.finishedAt &&
          `, took ${span(Date.parse(data.finishedAt) - Date.parse(data.createdAt))}`}
      </span>
    </span>
  );
  return (
    <>
      <PageHead title={name} up={up} about={about}>
        {canManage() && ["active", "failed"].includes(data.state) && (
          <Button onClick={() => change(name, "cancel", reload)}>Cancel workflow</Button>
        )}
        {canManage() && ["failed", "canceled", "expired"].includes(data.state) && (
          <Button variant="main" onClick={() => change(name, "retry", reload)}>
            Retry
          </Button>
        )}
      </PageHead>
      {data.tasks.length <= drawnTasks && (
        <Panel title="Dependencies">
          <Graph tasks={data.tasks} />
        </Panel>
      )}
      <Table label="Tasks" columns={taskColumns} rows={data.tasks} keyOf={(task) => task.name} />
    </>
  );
}

function change(name: string, action: "cancel" | "retry", reload: () => void): void {
  const isCancel = action === "cancel";
  openDialog({
    title: isCancel ? `Cancel ${name}?` : `Retry ${name}?`,
    text: isCancel
      ? "Its unfinished tasks are canceled, and retrying a queue no longer revives it."
      : "Tasks that did not complete run again; existing results are kept.",
    action: isCancel ? "Cancel workflow" : "Retry",
    isDangerous: isCancel,
    run: async () => {
      await send(`workflows/${pathOf(name)}/${action}`);
      reload();
      return isCancel ? `${name} canceled` : `${name} retried`;
    },
  });
}

function Graph({ tasks }: { readonly tasks: readonly WorkflowTaskJson[] }) {
  // The layout depends only on names and dependencies, not on states.
  const shape = JSON.stringify(tasks.map(({ name, after }) => [name, after]));
  const layout = useMemo(() => layOut(tasks), [shape]);
  const states = new Map(tasks.map(({ name, state }) => [name, state]));
  const left = (column: number) => column * (box.width + box.gapX) + 2;
  const top = (row: number) => row * (box.height + box.gapY) + 2;
  const width = left(layout.columns) - box.gapX + 2;
  const height = top(layout.rows) - box.gapY + 2;
  return (
    <div class="graph">
      <div style={{ width: `${width}px`, height: `${height}px` }}>
        <svg width={width} height={height} aria-hidden="true">
          {layout.edges.map(({ from, to }) => {
            const [x1, y1] = [left(from.column) + box.width, top(from.row) + box.height / 2];
            const [x2, y2] = [left(to.column), top(to.row) + box.height / 2];
            const bend = (x2 - x1) / 2;
            return (
              <path
                key={`${from.step.name} ${to.step.name}`}
                data-state={states.get(from.step.name)}
                d={`M${x1} ${y1} C${x1 + bend} ${y1} ${x2 - bend} ${y2} ${x2} ${y2}`}
              />
            );
          })}
        </svg>
        <ol>
          {layout.placed.map(({ step, column, row }) => (
            <li key={step.name} style={{ left: `${left(column)}px`, top: `${top(row)}px` }}>
              <Step task={step} state={states.get(step.name) ?? step.state} />
            </li>
          ))}
        </ol>
      </div>
    </div>
  );
}

function Step(props: {
  readonly task: WorkflowTaskJson;
  readonly state: WorkflowTaskJson["state"];
}) {
  const { task, state } = props;
  return (
    <a
      class="step"
      data-state={state}
      href={routeHref(["tasks", task.taskId])}
      title={`${task.name} in ${task.queue}: ${stateWord(state)}`}
    >
      <b>{task.name}</b>
      <small>
        {stateWord(state)}
        {task.startedAt &&
          task.finishedAt &&
          `, ${span(durationMs(task.startedAt, task.finishedAt))}`}
      </small>
    </a>
  );
}

const taskColumns: readonly Column<WorkflowTaskJson>[] = [
  {
    title: "Task",
    sort: ({ name }) => name,
    cell: ({ name, taskId }) => <Name of={name} href={routeHref(["tasks", taskId])} />,
  },
  { title: "Queue", isExtra: true, cell: ({ queue }) => <QueueLink name={queue} /> },
  stateColumn,
  {
    title: "Error",
    isWide: true,
    cell: ({ error, taskId, state }) =>
      error && (
        <a
          class={state === "canceled" ? "preview" : "preview error"}
          href={routeHref(["tasks", taskId])}
        >
          {error}
        </a>
      ),
  },
  {
    title: "Started",
    isNumber: true,
    isExtra: true,
    cell: ({ startedAt }) => (startedAt ? <RelativeTime at={startedAt} /> : "–"),
  },
  {
    title: "Duration",
    isNumber: true,
    isExtra: true,
    cell: ({ state, startedAt, finishedAt }) =>
      startedAt && (finishedAt || state === "leased") ? (
        <ElapsedTime from={startedAt} to={finishedAt} />
      ) : (
        "–"
      ),
  },
];
