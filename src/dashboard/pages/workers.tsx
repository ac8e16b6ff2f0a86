/** The workers page. Workers with the oldest leases come first, because they may be stuck. */

import { Users } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { call } from "../api.ts";
import {
  EmptyState,
  Name,
  PageHead,
  Panel,
  QueueLink,
  RelativeTime,
  TaskIdLink,
} from "../parts/basic.tsx";
import { type Column, PolledTable } from "../parts/table.tsx";
import { usePolling } from "../polling.ts";
import { count, plural, span } from "../pure/format.ts";
import type { WorkersJson } from "../pure/types.ts";

type Worker = WorkersJson["workers"][number];

/** Leases older than this are highlighted. */
const longMs = 600_000;
/** Number of oldest tasks shown per worker. */
const shownTasks = 2;
const shownQueues = 3;

const sinceMs = ({ oldest: [first] }: Worker): number =>
  first === undefined ? -1 : Date.now() - Date.parse(first.since);

const columns: readonly Column<Worker>[] = [
  {
    title: "Worker",
    isWide: true,
    sort: ({ workerId }) => workerId,
    cell: ({ workerId }) => <Name of={workerId || "without a name"} />,
  },
  {
    title: "Tasks",
    isExtra: true,
    isNumber: true,
    sort: ({ tasks }) => tasks,
    cell: ({ tasks }) => tasks,
  },
  {
    title: "Busy for",
    isNumber: true,
    sort: sinceMs,
    cell: (worker) =>
      worker.tasks === 0 ? (
        <span class="soft">idle</span>
      ) : (
        <span class={sinceMs(worker) > longMs ? "mark" : ""}>{span(sinceMs(worker))}</span>
      ),
  },
  {
    title: "Queues",
    cell: ({ queues }) =>
      queues === undefined ? (
        <span class="soft">all</span>
      ) : (
        <span class="with-marks">
          {queues.slice(0, shownQueues).map((name) => (
            <QueueLink key={name} name={name} />
          ))}
          {queues.length > shownQueues && (
            <span
              class="soft"
              title={queues.join(", ")}
            >{`and ${queues.length - shownQueues}`}</span>
          )}
        </span>
      ),
  },
  {
    title: "Works on",
    isExtra: true,
    cell: ({ oldest, tasks }) => (
      <span class="with-marks">
        {oldest.slice(0, shownTasks).map(({ id }) => (
          <TaskIdLink key={id} id={id} />
        ))}
        {tasks > shownTasks && <span class="soft">{`and ${tasks - shownTasks}`}</span>}
      </span>
    ),
  },
  {
    title: "Connected to",
    isMinor: true,
    cell: ({ node, address, client }) => (
      <span title={address && `From ${address} ${client}`}>{node ?? "–"}</span>
    ),
  },
  {
    title: "Lease ends",
    isNumber: true,
    isExtra: true,
    cell: ({ oldest: [first] }) => first && <RelativeTime at={first.leaseUntil} />,
  },
];

const loadWorkers = (signal: AbortSignal) =>
  call<WorkersJson>("admin/workers", { query: { limit: 1_000 }, signal });

const queueWorkersMs = 5_000;

/** The workers that claim from a queue, for its page. Their tasks include those of other queues. */
export function QueueWorkers({ queue }: { readonly queue: string }) {
  const { data, error } = usePolling(loadWorkers, "workers", queueWorkersMs);
  const rows = useMemo(
    () => data?.workers.filter(({ queues }) => queues?.includes(queue) !== false),
    [data, queue],
  );
  const more = data?.isComplete === false && <span class="soft">There may be more</span>;
  return (
    <Panel title="Workers" side={more}>
      <PolledTable
        label="Workers of the queue"
        columns={columns}
        rows={rows}
        keyOf={({ workerId }) => workerId}
        sortBy={{ id: "Busy for", desc: true }}
        error={error}
      >
        <p class="soft">No worker holds a task of this queue or waits for one.</p>
      </PolledTable>
    </Panel>
  );
}

export function WorkersPage() {
  const { data, error } = usePolling(loadWorkers, "workers");
  const tasks = (data?.workers ?? []).reduce((sum, worker) => sum + worker.tasks, 0);
  const idle = (data?.workers ?? []).filter((worker) => worker.tasks === 0).length;
  const all =
    data &&
    `${plural(data.workers.length, "worker")}, ${count(idle)} idle, with ${plural(tasks, "task")}`;
  return (
    <>
      <PageHead title="Workers" about={data?.isComplete === false ? `${all}, and more` : all} />
      <PolledTable
        label="Workers"
        columns={columns}
        rows={data?.workers}
        keyOf={({ workerId }) => workerId}
        sortBy={{ id: "Busy for", desc: true }}
        error={error}
      >
        <EmptyState icon={Users} title="No workers">
          <p>A worker is listed while it holds a task or waits for one. Start one from a shell:</p>
          <pre>quorumq work mail --exec 'cat'</pre>
        </EmptyState>
      </PolledTable>
    </>
  );
}
