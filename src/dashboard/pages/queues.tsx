/** The list of queues. */
import { Inbox, Pause, Play, RotateCcw } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { route } from "../navigation.ts";
import { EmptyState, IconButton, PageHead, QueueLink, stateWord } from "../parts/basic.tsx";
import { SearchField } from "../parts/filters.tsx";
import { QueueMarks } from "../parts/queue-marks.tsx";
import { QueueSpark } from "../parts/queue-spark.tsx";
import { type Column, PolledTable } from "../parts/table.tsx";
import { count, plural, rate, span } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { countedTaskStates, type QueueJson } from "../pure/types.ts";
import { pauseQueue, resumeQueue, retryQueue } from "../queue-actions.tsx";
import { pollError, summary } from "../summary.ts";

function TasksLink(props: { readonly queue: string; readonly state: string; readonly n: number }) {
  const { queue, state, n } = props;
  if (n === 0) return <span class="zero">0</span>;
  return (
    <a href={routeHref(["tasks"], { queue, state })} data-state={state}>
      {count(n)}
    </a>
  );
}

const columns: readonly Column<QueueJson>[] = [
  {
    title: "Queue",
    isWide: true,
    sort: ({ queue }) => queue,
    cell: (queue) => (
      <span class="with-marks">
        <QueueLink name={queue.queue} />
        <QueueMarks queue={queue} />
      </span>
    ),
  },
  {
    title: "Last hour",
    isMinor: true,
    cell: (queue) => <QueueSpark queue={queue} />,
  },
  ...countedTaskStates.map(
    (state): Column<QueueJson> => ({
      title: stateWord(state),
      isNumber: true,
      isExtra: ["leased", "delayed", "waiting", "completed"].includes(state),
      sort: (queue) => queue[state],
      cell: (queue) => <TasksLink queue={queue.queue} state={state} n={queue[state]} />,
    }),
  ),
  {
    title: "Oldest",
    isNumber: true,
    isExtra: true,
    sort: ({ oldestReadyAgeMs }) => oldestReadyAgeMs,
    cell: ({ oldestReadyAgeMs: age }) => (age === 0 ? <span class="zero">–</span> : span(age)),
  },
  {
    title: "In /s",
    isNumber: true,
    isExtra: true,
    sort: ({ createdPerSecond }) => createdPerSecond,
    cell: ({ createdPerSecond }) => rate(createdPerSecond),
  },
  {
    title: "Done /s",
    isNumber: true,
    isExtra: true,
    sort: ({ completedPerSecond }) => completedPerSecond,
    cell: ({ completedPerSecond }) => rate(completedPerSecond),
  },
  { title: "", isExtra: true, cell: (queue) => <QueueActions queue={queue} /> },
];

function QueueActions({ queue }: { readonly queue: QueueJson }) {
  const { queue: name, paused, failed } = queue;
  const [label, Icon, send] = paused
    ? ([`Resume ${name}`, Play, resumeQueue] as const)
    : ([`Pause ${name}`, Pause, pauseQueue] as const);
  return (
    <span class="row-actions">
      {failed > 0 && (
        <IconButton
          icon={RotateCcw}
          size={15}
          label={`Retry the failed tasks of ${name}`}
          title="Retry failed tasks"
          onClick={() => retryQueue(name, failed)}
        />
      )}
      <IconButton icon={Icon} size={15} label={label} onClick={() => send(name)} />
    </span>
  );
}

export function QueuesPage() {
  const current = summary.value;
  const text = route.value.query["text"] ?? "";
  const queues = current?.list;
  const shown = useMemo(() => {
    const wanted = text.toLowerCase();
    return (queues ?? []).filter(({ queue }) => queue.toLowerCase().includes(wanted));
  }, [queues, text]);
  const about = queues && `${plural(queues.length, "queue")}, live`;
  return (
    <>
      <PageHead title="Queues" about={about}>
        <SearchField label="Find a queue" name="text" />
      </PageHead>
      <PolledTable
        label="Queues"
        columns={columns}
        rows={queues && shown}
        keyOf={(queue) => queue.queue}
        error={pollError.value}
      >
        <EmptyState icon={Inbox} title={text === "" ? "No queue yet" : `No queue with “${text}”`}>
          <p>A queue is created with its first task.</p>
        </EmptyState>
      </PolledTable>
    </>
  );
}
