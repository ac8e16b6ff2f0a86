/** The task list: filters and bulk actions. */

import { ListChecks } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { stateDetail } from "../../common/base/task/state-summary.ts";
import { call, canManage, hasRole } from "../api.ts";
import { changeMatches, changes, changesFor, type Match } from "../match-actions.ts";
import { filterBy, route } from "../navigation.ts";
import { changeOrder } from "../order-actions.tsx";
import {
  Button,
  EmptyState,
  failureReasonWords,
  Loading,
  PageHead,
  Panel,
  QueueLink,
  RelativeTime,
  StateBadge,
  stateWord,
  TaskIdLink,
} from "../parts/basic.tsx";
import { run } from "../parts/dialog.tsx";
import { QueueFilter, SearchField, SelectFilter, StateFilter } from "../parts/filters.tsx";
import { type Column, PolledTable, Table } from "../parts/table.tsx";
import { usePolling } from "../polling.ts";
import { writeExact } from "../pure/exact-json.ts";
import { bytes, count, plural } from "../pure/format.ts";
import { headline, shownException } from "../pure/stack.ts";
import { isFinishedState } from "../pure/timeline.ts";
import {
  countedTaskStates,
  displayedTaskStates,
  type TaskJson,
  type TaskPageJson,
  type TaskStateJson,
} from "../pure/types.ts";
import { summary } from "../summary.ts";
import { actOnTasks, type Bulk, createTask } from "../task-actions.tsx";
import { findByExternalId, findById, findByIdempotencyKey } from "../task-search.ts";

const pageTasks = 200;
/** The server may return short pages; keep reading until there are this many tasks. */
const enoughTasks = 50;
const maxCalls = 10;
const everyMs = 5_000;
const previewChars = 160;
/** Longer payloads are omitted, because a page of them could be hundreds of megabytes. */
const payloadBytes = 2_000;

type Filter = Readonly<Record<string, string | undefined>>;

/** The options of the filter by creation time, and their durations in ms. */
const spanTitles = {
  "": "Created at any time",
  hour: "Created in the last hour",
  day: "Created in the last day",
  week: "Created in the last week",
};
const spans: Readonly<Record<string, number>> = {
  hour: 3_600_000,
  day: 86_400_000,
  week: 7 * 86_400_000,
};

/** Resolves the relative time filter to an absolute one. */
function filterNow({ made, ...filter }: Filter): Filter {
  const span = made === undefined ? undefined : spans[made];
  return span === undefined
    ? filter
    : { ...filter, from: new Date(Date.now() - span).toISOString() };
}

/**
 * Lists the tasks with the id that was searched for, or else those that match the filter. A task whose
 * idempotency key or external id is the text comes first, because a short one also occurs in many other tasks.
 */
async function search(
  filter: Filter,
  order: string,
  signal: AbortSignal,
): Promise<TaskPageJson & { isById?: true }> {
  const { queue, state, text = "", ...others } = filter;
  const tasks = await findById(text, signal);
  if (tasks.length > 0) return { tasks: [...tasks], isById: true };
  const mayBeName = text !== "" && !Object.values(others).some(Boolean);
  const [keyed, named, page] = await Promise.all([
    mayBeName ? findByIdempotencyKey(text, signal) : [],
    mayBeName && queue ? findByExternalId(queue, text, signal) : [],
    readPage(filter, order, undefined, signal),
  ]);
  const first = [...keyed, ...named].filter(
    (task) => (!queue || task.queue === queue) && (!state || task.state === state),
  );
  return { ...page, tasks: [...first, ...page.tasks] };
}

async function readPage(
  filter: Filter,
  order: string,
  after?: string,
  signal?: AbortSignal,
): Promise<TaskPageJson> {
  const tasks: TaskJson[] = [];
  let cursor = after;
  let isExact = true;
  for (let i = 0; i < maxCalls; i++) {
    const query = { ...filterNow(filter), order, payloadBytes, limit: pageTasks, cursor };
    const page: TaskPageJson = await call<TaskPageJson>("tasks", {
      query,
      ...(signal && { signal }),
    });
    tasks.push(...page.tasks);
    cursor = page.cursor;
    isExact &&= page.isExact !== false;
    if (cursor === undefined || tasks.length >= enoughTasks) break;
  }
  return { tasks, isExact, ...(cursor !== undefined && { cursor }) };
}

/** Shows a failed task's error, otherwise its payload. */
function Preview({ task }: { readonly task: TaskJson }) {
  const exception = task.state === "completed" ? null : shownException(task);
  if (exception)
    return <span class="preview error">{headline(exception).slice(0, previewChars)}</span>;
  if (task.payloadBytes !== undefined) {
    return <span class="preview">{`${bytes(Number(task.payloadBytes))} of payload`}</span>;
  }
  const text = task.payloadBase64 ?? writeExact(task.payload, 0);
  return <code class="preview">{text.slice(0, previewChars)}</code>;
}

/** The time column's title and value for each state. */
const times: Readonly<Record<string, readonly [string, (task: TaskJson) => string | undefined]>> = {
  ready: ["Created", ({ createdAt }) => createdAt],
  delayed: ["Runs", ({ runAt }) => runAt],
  waiting: ["At most until", ({ runAt }) => runAt],
  leased: ["Started", ({ updatedAt }) => updatedAt],
};
const ended = ["Finished", ({ updatedAt }: TaskJson) => updatedAt] as const;

function timeColumn(state: string | undefined): Column<TaskJson> {
  const [title, timeOf] = state === undefined ? ["Changed", ended[1]] : (times[state] ?? ended);
  const cell = (task: TaskJson) => {
    const at = timeOf(task);
    return at === undefined ? "–" : <RelativeTime at={at} />;
  };
  return { title, isNumber: true, isExtra: true, cell };
}

/** Omits the columns that the filter makes constant. */
function columnsFor(
  hasDetails: boolean,
  queue?: string,
  state?: string,
): readonly Column<TaskJson>[] {
  const all: readonly (Column<TaskJson> | false)[] = [
    {
      title: "Task",
      cell: (task) => (
        <>
          <TaskIdLink id={task.id} />
          {task.externalId && (
            <small class="external-id soft" title={`External id ${task.externalId}`}>
              {task.externalId}
            </small>
          )}
          {!queue && (
            <small class="narrow soft" title={task.queue}>
              {task.queue}
            </small>
          )}
        </>
      ),
    },
    !queue && {
      title: "Queue",
      isExtra: true,
      cell: (task) => <QueueLink name={task.queue} />,
    },
    !state && { title: "State", cell: (task) => <StateBadge of={task.state} /> },
    hasDetails && { title: "Step", cell: stateDetail },
    {
      title: state === "failed" ? "Error" : "Payload or error",
      isWide: true,
      cell: (task) => <Preview task={task} />,
    },
    state === "failed" && {
      title: "Reason",
      isExtra: true,
      cell: ({ failureReason }) => failureReason && failureReasonWords[failureReason],
    },
    state === "leased" && {
      title: "Worker",
      isExtra: true,
      cell: ({ workerId }) => workerId ?? "–",
    },
    state !== "waiting" && {
      title: "Attempts",
      isNumber: true,
      isExtra: true,
      cell: (task) => (task.state === "waiting" ? "–" : `${task.attempts} of ${task.maxAttempts}`),
    },
    timeColumn(state),
  ];
  return all.filter((column) => column !== false);
}

/** Describes the order, and the number of matching tasks if the queue list provides it. */
function describe({ queue, state, ...others }: Filter, order: string): string {
  const queues = (summary.value?.list ?? []).filter((stats) => !queue || stats.queue === queue);
  const counted = countedTaskStates.find((one) => one === state);
  if (Object.values(others).some(Boolean) || counted === undefined || queues.length === 0) {
    return order === "oldest" ? "Oldest first" : "Newest first";
  }
  const all = queues.reduce((sum, stats) => sum + stats[counted], 0);
  return `${count(all)} ${stateWord(counted).toLowerCase()}, ${order} first`;
}

const newestCount = 8;

/** The newest tasks of a queue, for its page. */
export function NewestTasks({ queue }: { readonly queue: string }) {
  const query = { queue, order: "newest", payloadBytes, limit: newestCount };
  const load = (signal: AbortSignal) => call<TaskPageJson>("tasks", { query, signal });
  const { data, error } = usePolling(load, queue, everyMs);
  const columns = useMemo(() => columnsFor(false, queue), [queue]);
  return (
    <Panel title="Newest tasks">
      <PolledTable
        label="Newest tasks"
        columns={columns}
        rows={data?.tasks}
        keyOf={({ id }) => id}
        error={error}
      >
        <p class="soft">This queue has no tasks.</p>
      </PolledTable>
    </Panel>
  );
}

export function TasksPage() {
  const {
    queue,
    state,
    tag,
    text,
    step,
    made,
    reason: failureReason,
    error: errorFingerprint,
    order = "newest",
  } = route.value.query;
  const filter: Filter = { queue, state, tag, text, step, made, failureReason, errorFingerprint };
  const about = JSON.stringify([filter, order]);
  const { data, error, reload } = usePolling(
    (signal) => search(filter, order, signal),
    about,
    everyMs,
  );
  const isById = data?.isById === true;
  const [more, setMore] = useState<TaskPageJson | null>(null);
  const [selected, setSelected] = useState<readonly string[]>([]);
  useEffect(() => setMore(null), [about]);
  const tasks = useMemo(() => {
    const all = [...(data?.tasks ?? []), ...(more?.tasks ?? [])];
    return [...new Map(all.map((task) => [task.id, task])).values()];
  }, [data, more]);
  const cursor = more === null ? data?.cursor : more.cursor;
  const readMore = () =>
    run(async () => {
      const next = await readPage(filter, order, cursor);
      setMore({ ...next, tasks: [...(more?.tasks ?? []), ...next.tasks] });
      return `${plural(next.tasks.length, "more task")}`;
    });
  const hasDetails = tasks.some((task) => stateDetail(task) !== "");
  const shown = useMemo(
    () => (isById ? columnsFor(hasDetails) : columnsFor(hasDetails, queue, state)),
    [hasDetails, queue, state, isById],
  );
  const chosen = tasks.filter(({ id }) => selected.includes(id));
  const onSelect = canManage() ? setSelected : undefined;
  return (
    <>
      <PageHead title="Tasks" about={isById ? "Found by id" : describe(filter, order)}>
        {hasRole("producer") && <Button onClick={() => createTask({ queue })}>New task</Button>}
      </PageHead>
      <Filters>
        {chosen.length === 0 && tasks.length > 0 && !isById && (
          <MatchBar filter={filter} onDone={reload} />
        )}
      </Filters>
      {data?.isExact === false && (
        <p class="soft caveat">
          There are too many tasks to sort them all, so some may be missing. Narrow the filter.
        </p>
      )}
      {data === null && <Loading error={error} />}
      {tasks.length > 0 && (
        <Table
          key={about}
          label="Tasks"
          columns={shown}
          rows={tasks}
          keyOf={({ id }) => id}
          onSelect={onSelect}
        />
      )}
      {chosen.length > 0 && <BulkBar tasks={chosen} onDone={reload} />}
      {data !== null && tasks.length === 0 && (
        <EmptyState icon={ListChecks} title="No such task">
          <p>
            {cursor === undefined
              ? "No tasks match. New ones appear automatically."
              : "None so far; there are more tasks to search."}
          </p>
        </EmptyState>
      )}
      {cursor !== undefined && (
        <button type="button" class="button more" onClick={readMore}>
          Show more
        </button>
      )}
    </>
  );
}

function Filters({ children }: { readonly children: ComponentChildren }) {
  const { state, error } = route.value.query;
  return (
    <div class="filters">
      <QueueFilter />
      <SearchField label="Tag" name="tag" />
      <SearchField label="Step" name="step" />
      <SearchField label="Id, idempotency key, or text" name="text" />
      <SelectFilter label="Created" name="made" options={spanTitles} />
      <SelectFilter
        label="Order"
        name="order"
        options={{ "": "Newest first", oldest: "Oldest first" }}
      />
      <StateFilter states={displayedTaskStates} />
      {state === "failed" && (
        <SelectFilter
          label="Reason"
          name="reason"
          options={{ "": "Any reason", ...failureReasonWords }}
        />
      )}
      {error && (
        <Button onClick={() => filterBy({ error: undefined })}>Only one error: show all</Button>
      )}
      {children}
    </div>
  );
}

function matchOf(filter: Filter, state: TaskStateJson): Match {
  const given = Object.entries(filterNow(filter)).filter(([, value]) => value);
  return { ...Object.fromEntries(given), state };
}

/** Actions on all tasks that match the filter. */
function MatchBar(props: { readonly filter: Filter; readonly onDone: () => void }) {
  const { filter, onDone } = props;
  const state = displayedTaskStates.find((one) => one === filter.state);
  if (state === undefined || !hasRole("admin")) return null;
  return (
    <section class="matching" aria-label="All that match">
      {changesFor(state).map((change) => (
        <Button
          key={change}
          onClick={() => void changeMatches(change, matchOf(filter, state), onDone)}
        >
          {changes[change].button}
        </Button>
      ))}
      {(state === "ready" || state === "delayed") && (
        <Button onClick={() => changeOrder(matchOf(filter, state), onDone)}>
          Priority and time of all
        </Button>
      )}
    </section>
  );
}

function BulkBar(props: { readonly tasks: readonly TaskJson[]; readonly onDone: () => void }) {
  const { tasks, onDone } = props;
  const ended = tasks.filter(({ state }) => isFinishedState(state) && state !== "completed");
  const unfinished = tasks.filter(({ state }) => !isFinishedState(state));
  const all: readonly (readonly [Bulk, string, readonly TaskJson[], boolean])[] = [
    ["retry", "Retry", ended, hasRole("admin")],
    ["cancel", "Cancel", unfinished, canManage()],
    ["purge", "Delete", tasks, hasRole("admin")],
  ];
  return (
    <section class="bulk" aria-label="Selected tasks">
      <span>{plural(tasks.length, "task")} selected</span>
      {all
        .filter(([, , those, isAllowed]) => isAllowed && those.length > 0)
        .map(([kind, text, those]) => (
          <Button key={kind} onClick={() => actOnTasks(kind, those, onDone)}>
            {those.length === tasks.length ? text : `${text} (${those.length})`}
          </Button>
        ))}
      {hasRole("admin") && unfinished.length > 0 && (
        <Button onClick={() => changeOrder(unfinished, onDone)}>Priority and time</Button>
      )}
    </section>
  );
}
