/** The schedule pages: next run times, and the outcome of recent runs. */
import { CalendarClock } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { shortTaskId } from "../../common/base/task/id.ts";
import { call, canManage, hasRole, pathOf, send } from "../api.ts";
import { navigate } from "../navigation.ts";
import {
  Button,
  EmptyState,
  Facts,
  LoadingPage,
  Name,
  PageHead,
  Panel,
  PlannedTime,
  QueueLink,
  RelativeTime,
  StateBadge,
  TaskIdLink,
} from "../parts/basic.tsx";
import { openDialog, run } from "../parts/dialog.tsx";
import { useList } from "../parts/pagination.ts";
import { type Column, PolledTable, stateColumn } from "../parts/table.tsx";
import { Tree } from "../parts/tree.tsx";
import { usePath, usePolling } from "../polling.ts";
import type { FieldValues } from "../pure/form.ts";
import { count, plural, span } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { runOptionFields, scheduledTaskFields } from "../pure/schedule-form.ts";
import type { ScheduleJson as ScheduleData, TaskJson } from "../pure/types.ts";
import { settingText } from "../queue-settings.tsx";
import { createSchedule, editSchedule } from "../schedule-editor.tsx";

const everyMs = 3_000;
/** Poll interval for the states of recent runs. */
const statesMs = 10_000;

/** The rule as it was given. */
function ruleOf(schedule: ScheduleData): string {
  const { cron, rrule, everySeconds, times } = schedule;
  if (everySeconds !== undefined) return `every ${span(everySeconds * 1_000)}`;
  return cron ?? rrule ?? plural(times?.length ?? 0, "single time");
}

function runNow(name: string, reload: () => void): Promise<void> {
  return run(async () => {
    const path = `schedules/${pathOf(name)}/run`;
    const { outcome, taskId } = await send<{ outcome: string; taskId?: string }>(path);
    reload();
    if (taskId !== undefined) return `Task ${shortTaskId(taskId)} created`;
    return `The run is ${outcome}, because an earlier run is unfinished`;
  });
}

function toggle({ name, state }: ScheduleData, reload: () => void): Promise<void> {
  const isPaused = state === "paused";
  return run(async () => {
    await send(`schedules/${pathOf(name)}/${isPaused ? "resume" : "pause"}`);
    reload();
    return `${name} ${isPaused ? "resumed" : "is paused"}`;
  });
}

function remove(name: string): void {
  openDialog({
    title: `Delete the schedule ${name}?`,
    text: "It creates no more tasks. Existing tasks are kept.",
    action: "Delete",
    isDangerous: true,
    run: async () => {
      await send(`schedules/${pathOf(name)}`, undefined, "DELETE");
      navigate(routeHref(["schedules"]));
      return `${name} deleted`;
    },
  });
}

const columnsFor = (reload: () => void): readonly Column<ScheduleData>[] => [
  {
    title: "Schedule",
    sort: ({ name }) => name,
    cell: ({ name }) => <Name of={name} href={routeHref(["schedules", name])} />,
  },
  stateColumn,
  {
    title: "When",
    isExtra: true,
    cell: (schedule) => <code class="rule">{ruleOf(schedule)}</code>,
  },
  {
    title: "Next run",
    sort: ({ nextAt }) => (nextAt === null ? Number.MAX_VALUE : Date.parse(nextAt)),
    cell: ({ nextAt, timeZone }) =>
      nextAt === null ? "–" : <PlannedTime at={nextAt} zone={timeZone} />,
  },
  {
    title: "Last",
    isNumber: true,
    isExtra: true,
    cell: ({ lastRuns: [last] }) => (last ? <RelativeTime at={last.scheduledAt} /> : "–"),
  },
  {
    title: "Queue",
    isExtra: true,
    sort: ({ queue }) => queue,
    cell: ({ queue }) => <QueueLink name={queue} />,
  },
  {
    title: "Runs",
    isNumber: true,
    isMinor: true,
    sort: ({ runCount }) => runCount,
    cell: ({ runCount }) => count(runCount),
  },
  {
    title: "",
    isExtra: true,
    cell: (schedule) =>
      canManage() && (
        <span class="row-actions">
          {schedule.state !== "finished" && (
            <Button variant="link" onClick={() => toggle(schedule, reload)}>
              {schedule.state === "paused" ? "Resume" : "Pause"}
            </Button>
          )}
          {hasRole("producer") && (
            <>
              <Button variant="link" onClick={() => editSchedule(schedule.name, reload)}>
                Edit
              </Button>
              <Button variant="link" onClick={() => runNow(schedule.name, reload)}>
                Run now
              </Button>
            </>
          )}
        </span>
      ),
  },
];

export function SchedulesPage() {
  const { data, error, reload } = useList<ScheduleData>("schedules", everyMs);
  const columns = useMemo(() => columnsFor(reload), [reload]);
  return (
    <>
      <PageHead title="Schedules" about={data && plural(data.length, "schedule")}>
        {hasRole("producer") && <Button onClick={createSchedule}>New schedule</Button>}
      </PageHead>
      <PolledTable
        label="Schedules"
        columns={columns}
        rows={data}
        keyOf={({ name }) => name}
        sortBy={{ id: "Next run", desc: false }}
        error={error}
      >
        <EmptyState icon={CalendarClock} title="No schedule yet">
          <p>A schedule creates a task at each of its run times, even if nodes fail.</p>
        </EmptyState>
      </PolledTable>
    </>
  );
}

/** The recent runs with their states. A finished task is removed after its retention. */
function Runs({ of: { lastRuns: runs, timeZone } }: { readonly of: ScheduleData }) {
  const ids = runs.map(({ taskId }) => taskId);
  const load = async (signal: AbortSignal): Promise<ReadonlyMap<string, string>> => {
    const states = ids.map(async (id): Promise<[string, string]> => {
      const task = await call<TaskJson>(`tasks/${pathOf(id)}`, { signal }).catch(() => null);
      return [id, task?.state ?? "removed"];
    });
    return new Map(await Promise.all(states));
  };
  const { data } = usePolling(load, ids.join(), statesMs);
  if (runs.length === 0) return <p class="soft">None yet.</p>;
  return (
    <ul class="rows">
      {runs.map(({ taskId, scheduledAt, manual }) => (
        <li key={taskId}>
          <PlannedTime at={scheduledAt} zone={timeZone} />
          {data?.has(taskId) && <StateBadge of={data.get(taskId) ?? ""} />}
          {manual && <span class="soft">manual</span>}
          <span class="number">
            <TaskIdLink id={taskId} />
          </span>
        </li>
      ))}
    </ul>
  );
}

export function ScheduleDetailPage({ name }: { readonly name: string }) {
  const { data, error, reload } = usePath<ScheduleData>(`schedules/${pathOf(name)}`, everyMs);
  const up = ["Schedules", routeHref(["schedules"])] as const;
  if (data === null) {
    return <LoadingPage title={name} up={up} error={error} />;
  }
  const timeOf = (at?: string | null) => at && <PlannedTime at={at} zone={data.timeZone} />;
  return (
    <>
      <PageHead title={name} up={up} about={<StateBadge of={data.state} />}>
        {canManage() && (
          <>
            <Button onClick={() => remove(name)}>Delete</Button>
            {data.state !== "finished" && (
              <Button onClick={() => toggle(data, reload)}>
                {data.state === "paused" ? "Resume" : "Pause"}
              </Button>
            )}
          </>
        )}
        {hasRole("producer") && (
          <>
            <Button onClick={() => editSchedule(name, reload)}>Edit</Button>
            <Button variant="main" onClick={() => runNow(name, reload)}>
              Run now
            </Button>
          </>
        )}
      </PageHead>
      <div class="columns">
        <Panel title="When">
          <Facts
            of={[
              ["Rule", <code key="rule">{ruleOf(data)}</code>],
              ["Next run", timeOf(data.nextAt)],
              ["Not before", timeOf(data.startAt)],
              ["Not after", timeOf(data.endAt)],
              ["Blocked because", data.blockedReason],
              ["Time zone", data.timeZone],
              ["Queue", <QueueLink key="queue" name={data.queue} />],
              ["Runs", count(data.runCount)],
            ]}
          />
        </Panel>
        <Panel title="Last runs">
          <Runs of={data} />
        </Panel>
      </div>
      {data.payload !== undefined && (
        <Panel title="Payload">
          <Tree value={data.payload} />
        </Panel>
      )}
      <Options of={{ ...data }} />
    </>
  );
}

function Options({ of: schedule }: { readonly of: FieldValues }) {
  const set = [...runOptionFields, ...scheduledTaskFields].filter(({ name }) => schedule[name]);
  return (
    <Panel title="Options">
      <Facts of={set.map((field) => [field.label, settingText(field, schedule[field.name])])} />
    </Panel>
  );
}
